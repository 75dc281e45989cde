//! The variables of a step: where their values are, and their JSON text.

use bytes::Bytes;
use ids::{ScopeId, Seq, StepId};
use machine::{EventData, Key, OutputRef, Read, Row, ScopeKind, ScopeRow, StepDetail, StepRow, StepStatus};
use serde_json::{Value, json};

use super::{Error, NULL, Part, Values};

impl<'a, R: Read> Values<'a, R> {
    /// The variables for `texts` in `scope`, with the outputs of the steps that they name, as a JSON object.
    ///
    /// # Errors
    ///
    /// The value is too large, or part of it is missing.
    pub fn variables<'t>(
        &self,
        scope: ScopeId,
        texts: impl IntoIterator<Item = &'t str>,
    ) -> Result<Vec<u8>, Error> {
        let texts: Vec<&str> = texts.into_iter().collect();
        let mut json = self.writer();
        self.write_part(&self.named(scope, &texts)?, &mut json)?;
        Ok(json.text)
    }

    /// The variables that `texts` may refer to, as the fields of an object.
    pub(super) fn named(&self, scope: ScopeId, texts: &[&str]) -> Result<Part<'a>, Error> {
        let mut fields = Vec::new();
        for name in workflow::VARIABLES {
            if name == "steps" {
                fields.push((name, self.steps(scope, texts)));
            // A text that does not contain a name cannot refer to it.
            } else if texts.iter().any(|text| text.contains(name))
                && let Some(part) = self.variable(scope, name)?
            {
                fields.push((name, part));
            }
        }
        Ok(Part::Fields(fields))
    }

    /// A variable other than `steps`; `None` if there is none of this name here.
    fn variable(&self, scope: ScopeId, name: &str) -> Result<Option<Part<'a>>, Error> {
        let of_value = |value: Value| Part::Stored(value.to_string().into());
        match name {
            "input" => return self.resolve(OutputRef::Event(Seq(0))).map(Some),
            "session" => {
                let mut session = json!({"id": self.session.to_string(), "workflow": self.definition.name});
                if self.definition.uses_level_4()
                    && let Some(row) = self.view.session(self.session)
                {
                    session["now"] = row.updated_at.to_string().into();
                }
                return Ok(Some(of_value(session)));
            }
            // In a workflow of an older release, the name stays undefined until a template binds it.
            "error" if !self.definition.uses_level_4() => return Ok(None),
            "error" | "item" | "index" | "iteration" | "last" | "arguments" => {}
            _ => return Ok(None),
        }
        for (_, row) in self.scopes(scope) {
            let Some(parent) = row.parent else { break };
            return Ok(Some(match (name, row.kind) {
                ("index", ScopeKind::Item(number)) | ("iteration", ScopeKind::Iteration(number)) => {
                    of_value(number.into())
                }
                ("item", ScopeKind::Item(index)) => {
                    match self.view.get(&Key::Item(self.session, parent, index)) {
                        Some(Row::Item(item)) => Part::Stored(item),
                        _ => Part::Stored(NULL),
                    }
                }
                ("last", ScopeKind::Iteration(_)) => {
                    match self.view.step(self.session, parent).map(|row| row.detail) {
                        Some(StepDetail::Iteration { previous: Some(previous), .. }) => {
                            Part::Output(OutputRef::Scope(previous))
                        }
                        _ => Part::Stored(NULL),
                    }
                }
                ("arguments", ScopeKind::Call { place, .. }) => Part::Stored(match self.arguments {
                    Some(approved) => approved.clone(),
                    None => self.arguments(parent, place)?.into(),
                }),
                ("error", ScopeKind::Recovery(recovery)) => of_value(self.cause(parent, recovery)),
                _ => continue,
            }));
        }
        Ok((name != "error").then_some(Part::Stored(NULL)))
    }

    /// The failure from which a step recovers, which may be that of a step inside it.
    fn cause(&self, step: StepId, recovery: u32) -> Value {
        let failed = self.view.step(self.session, step).and_then(|row| row.failed);
        let Some(event) = failed.and_then(|seq| self.view.event(self.session, seq)) else {
            return Value::Null;
        };
        let EventData::StepFailed { failure, attempt, .. } = event.data else { return Value::Null };
        json!({
            "code": failure.code,
            "message": failure.message,
            "step": self.path(event.step.unwrap_or(step)),
            "attempt": attempt.0,
            "recovery": recovery,
        })
    }

    /// A scope and those around it.
    pub fn scopes(&self, scope: ScopeId) -> impl Iterator<Item = (ScopeId, ScopeRow)> {
        let mut next = Some(scope);
        std::iter::from_fn(move || {
            let scope = next.take()?;
            let row = self.view.scope(self.session, scope)?;
            next = row.parent.map(|parent| parent.scope);
            Some((scope, row))
        })
    }

    /// The steps that `texts` name, as expressions see them.
    fn steps(&self, scope: ScopeId, texts: &[&str]) -> Part<'a> {
        let mut names: Vec<&str> = texts.iter().flat_map(|text| workflow::steps_used(text)).collect();
        names.sort_unstable();
        names.dedup();
        let found = names.into_iter().filter_map(|name| self.step_named(scope, name));
        let fields = found.map(|(name, step)| {
            let status = step.as_ref().map_or(StepStatus::Blocked, |step| step.status);
            let status = Part::Stored(format!("\"{}\"", status.name()).into());
            (name, Part::Fields(vec![("output", Part::Output(output(step.as_ref()))), ("status", status)]))
        });
        Part::Fields(fields.collect())
    }

    /// The step of this name in `scope` or the nearest scope around it, and its row if it has one yet.
    fn step_named(&self, scope: ScopeId, name: &str) -> Option<(&'a str, Option<StepRow>)> {
        let definition = self.definition;
        self.scopes(scope).find_map(|(scope, row)| {
            let block = definition.blocks.get(usize::from(row.block))?;
            let node =
                block.nodes.iter().copied().find(|&node| definition.nodes[usize::from(node)].name == name)?;
            let row = self.view.step(self.session, StepId::new(scope, node));
            Some((definition.nodes[usize::from(node)].name.as_str(), row))
        })
    }

    /// The stored form of the value that an expression in `scope` names, if it is a reference to a stored value. That
    /// is JSON text or a manifest, which [`Self::content`] reads.
    ///
    /// Such a value is passed on without being parsed. `None` does not mean that the value does not exist.
    #[must_use]
    pub fn stored(&self, scope: ScopeId, text: &str) -> Option<Bytes> {
        let part = match workflow::plain::path(text)?[..] {
            ["input"] => return self.view.value(self.session, Seq(0)),
            [name @ ("item" | "last")] => self.variable(scope, name).ok()??,
            ["steps", name, "output"] => Part::Output(output(self.step_named(scope, name)?.1.as_ref())),
            _ => return None,
        };
        match part {
            Part::Stored(stored) => Some(stored),
            Part::Output(output) => self.stored_output(output),
            _ => None,
        }
    }

    /// The stored form of an output; `None` if it has none, or is put together from several.
    #[must_use]
    pub fn stored_output(&self, output: OutputRef) -> Option<Bytes> {
        match self.resolve(output) {
            Ok(Part::Stored(stored)) if output != OutputRef::None => Some(stored),
            _ => None,
        }
    }
}

fn output(step: Option<&StepRow>) -> OutputRef {
    step.filter(|step| step.status == StepStatus::Completed).map_or(OutputRef::None, |step| step.output)
}
