//! The outcome of each kind of step in a scripted session.

use ids::{ScopeId, StepId};
use machine::{
    Failure, FailureClass, Pause, Read as _, Report, Resolution, ResolveStep, ScopeKind, StepDetail,
    StepStatus, Usage, Work,
};
use providers::{MALFORMED_OUTPUT, ToolCall, Turn};
use serde_json::{Value, json};
use workflow::{
    Agent, Format, Memory, MemoryOperation, Spec, Task,
    evaluate::{self, Template},
};

use super::{Answer, Reply, Session, Visit, lists_tools, names};
use crate::{evaluation, model_call::output, steps::memory_texts};

/// The name under which a script has the answers for all other steps.
const OTHERS: &str = "*";

/// What a step needs.
enum Need {
    Nothing(Resolution),
    /// An answer to this request; or else there may be a default.
    Answer(Value, Option<Value>),
}

fn completed(value: &Value) -> Resolution {
    Resolution::Completed(value.to_string().into())
}

fn failed(failure: Failure) -> Resolution {
    // The middle of the range, so that retries have no jitter.
    Resolution::Failed { failure, random: 500, pause: Pause::default() }
}

fn permanent(code: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(FailureClass::Permanent, code, error.to_string())
}

impl Session {
    /// The outcome of a piece of work, and after how many milliseconds it is known; `None` if it is no longer needed.
    pub(super) fn resolve(&mut self, work: Work) -> Result<Option<(u64, ResolveStep)>, String> {
        let Work { session, step, dispatch, .. } = work;
        let row = self.tables.step(session, step);
        let Some(row) = row.filter(|row| row.status == StepStatus::Ready && row.dispatch == dispatch) else {
            return Ok(None);
        };
        let node = &self.definition.nodes[usize::from(step.node)];
        let (timeout_ms, path) = (node.timeout_ms, self.values().path(step));
        let spec = Spec::parse(&node.spec).map_err(|error| error.to_string())?;
        let (mut delay_ms, mut report) = (0, None);
        let resolution = match self.need(step, row.detail, &spec) {
            Err(failure) => {
                failed(Failure { message: format!("step {path}: {}", failure.message), ..failure })
            }
            Ok(Need::Nothing(resolution)) => resolution,
            Ok(Need::Answer(request, default)) => {
                let answer = self.answer(step, &path, default)?;
                self.requests.push(Visit { node: step.node, path, value: request });
                let is_late = timeout_ms > 0 && answer.delay_ms > timeout_ms;
                delay_ms = if is_late { timeout_ms } else { answer.delay_ms };
                report = Some(Box::new(Report { usage: answer.usage, ..Report::default() }));
                match (answer.reply, &spec.task) {
                    _ if is_late => {
                        failed(Failure::new(FailureClass::Transient, "timeout", "the answer is late"))
                    }
                    (Reply::Failure(failure), _) => failed(failure),
                    (Reply::Value(value), Task::Agent(agent)) => {
                        written(&agent.output, &value).unwrap_or_else(failed)
                    }
                    (Reply::Value(value), _) => completed(&value),
                    (Reply::Calls(calls), Task::Agent(agent)) => {
                        self.calls(agent, (step, row.detail), calls).unwrap_or_else(failed)
                    }
                    (Reply::Calls(_), _) => return Err("only an agent can answer with `calls`".to_owned()),
                }
            }
        };
        Ok(Some((
            delay_ms,
            ResolveStep { session, step, dispatch, started_at: self.now, resolution, report },
        )))
    }

    fn answer(&mut self, step: StepId, path: &str, default: Option<Value>) -> Result<Answer, String> {
        let others = default.is_none().then(|| OTHERS.to_owned());
        let mut names = [path.to_owned()].into_iter().chain(names(&self.definition, step.node)).chain(others);
        let answers =
            names.find(|name| self.answers.contains_key(name)).and_then(|name| self.answers.get_mut(&name));
        let answer =
            answers.and_then(
                |answers| if answers.len() > 1 { answers.pop_front() } else { answers.front().cloned() },
            );
        let default =
            default.map(|value| Answer { reply: Reply::Value(value), delay_ms: 0, usage: Usage::default() });
        answer.or(default).ok_or_else(|| format!("no answer for step `{path}`: add one to `answers`"))
    }

    fn evaluate<T>(
        &self,
        scope: ScopeId,
        text: &str,
        evaluate: impl Fn(&str, &Value) -> Result<T, evaluate::Error>,
    ) -> Result<T, Failure> {
        let variables = self.values().variables(scope, [text]);
        let variables = variables.map_err(|error| permanent("value_unavailable", &error))?;
        let variables =
            serde_json::from_slice(&variables).map_err(|error| permanent("value_unavailable", &error))?;
        evaluate(text, &variables).map_err(|error| permanent(evaluation::code(&error), &error))
    }

    fn render_all(&self, scope: ScopeId, templates: &[Template]) -> Result<Vec<String>, Failure> {
        let render = |template: &Template| {
            self.evaluate(scope, &template.source, |_, variables| template.render(variables))
        };
        templates.iter().map(render).collect()
    }

    fn need(&self, step: StepId, detail: StepDetail, spec: &Spec) -> Result<Need, Failure> {
        let scope = if let StepDetail::Iteration { scope, .. } = detail { scope } else { step.scope };
        let is_true = |text: &str| self.evaluate(scope, text, evaluate::condition);
        let value = |text: &str| self.evaluate(scope, text, evaluate::value);
        let render = |text: &str| self.evaluate(scope, text, evaluate::render);
        let items = |text: &str| -> Result<Vec<String>, Failure> {
            Ok(self.evaluate(scope, text, evaluate::list)?.iter().map(Value::to_string).collect())
        };
        let expand = |items: Vec<String>| Resolution::Items(items.into_iter().map(Into::into).collect());
        if let (Some(when), StepDetail::None) = (&spec.when, detail)
            && !is_true(when)?
        {
            return Ok(Need::Nothing(Resolution::Skipped));
        }
        if let Some(output) = self.reused(step) {
            return Ok(Need::Nothing(Resolution::Completed(output)));
        }
        Ok(Need::Nothing(match &spec.task {
            Task::Agent(agent) => {
                if let Some(request) = &agent.request {
                    return Ok(Need::Answer(value(request)?, None));
                }
                agent.messages.iter().chain(&agent.files).try_for_each(|text| value(text).map(drop))?;
                let texts = [render(&agent.system)?, render(&agent.prompt)?];
                return Ok(Need::Answer(texts.join("\n").trim_start_matches('\n').into(), None));
            }
            Task::External(input) | Task::Child { input, .. } => {
                // Only a real model reads the list of a worker's tools.
                let name = &self.definition.nodes[usize::from(step.node)].name;
                let default = lists_tools(&self.definition, name).then(|| json!({}));
                return Ok(Need::Answer(value(input)?, default));
            }
            Task::Mcp(call) => return Ok(Need::Answer(value(&call.arguments)?, None)),
            Task::Http(call) => {
                let last = self.render_all(scope, &call.templates())?.pop();
                let body = last.filter(|_| call.text.is_some()).map(Value::from);
                let body = body.or(call.json.as_deref().map(value).transpose()?);
                return Ok(Need::Answer(body.unwrap_or_default(), None));
            }
            Task::Memory(memory) => return self.remember(scope, memory),
            Task::Value(text) => completed(&value(text)?),
            Task::Template(template) => {
                let templates =
                    workflow::edits::Purposes::new(&self.definition).templates(step.node, template);
                let (rendered, mut template) = (self.render_all(scope, &templates)?, template.clone());
                for (text, rendered) in workflow::texts_of(&mut template).into_iter().zip(rendered) {
                    *text = rendered;
                }
                completed(&template)
            }
            Task::Branch(conditions) => {
                let mut results =
                    (0..).zip(conditions).map(|(case, when)| Ok(is_true(when)?.then_some(case)));
                Resolution::Chosen(results.find_map(Result::<_, Failure>::transpose).transpose()?)
            }
            Task::Map(text) => expand(items(text)?),
            Task::Batches { items: text, size } => expand(workflow::batches(&items(text)?, *size)),
            Task::Loop(until) if matches!(detail, StepDetail::Iteration { .. }) => {
                Resolution::Again(!is_true(until)?)
            }
            Task::Loop(_) | Task::Nothing => Resolution::Entered,
        }))
    }

    /// The result that a tool with `reuse` has had for the same arguments.
    fn reused(&self, step: StepId) -> Option<machine::Value> {
        let scope = self.tables.scope(self.id, step.scope)?;
        let (Some(parent), ScopeKind::Call { place, .. }) = (scope.parent, scope.kind) else { return None };
        let spec = Spec::parse(&self.definition.nodes[usize::from(parent.node)].spec).ok()?;
        let (Task::Agent(agent), values) = (spec.task, self.values()) else { return None };
        agent.tools.iter().find(|tool| tool.reuse && tool.name == values.tool(parent, scope.block))?;
        values.output_of_same_call(parent, scope.block, place).ok()?
    }

    /// Without an answer, the memory is empty and stays so.
    fn remember(&self, scope: ScopeId, memory: &Memory) -> Result<Need, Failure> {
        let (templates, metadata) = memory_texts(memory);
        metadata.map(|text| self.evaluate(scope, text, evaluate::value)).transpose()?;
        let texts = self.render_all(scope, &templates)?;
        memory::check_namespace(&texts[0]).map_err(|error| permanent("invalid_memory", &error))?;
        let default = match &memory.operation {
            MemoryOperation::Write { key: Some(_), .. } => json!({"key": texts[2]}),
            MemoryOperation::Write { key: None, .. } => json!({"key": format!("{:032x}", self.commands)}),
            MemoryOperation::Delete(_) => json!({"key": texts[1]}),
            MemoryOperation::Read(_) => Value::Null,
            MemoryOperation::Search { .. } => json!([]),
        };
        Ok(Need::Answer(texts[1].as_str().into(), Some(default)))
    }

    fn calls(
        &self,
        agent: &Agent,
        (step, detail): (StepId, StepDetail),
        calls: Vec<(String, Value)>,
    ) -> Result<Resolution, Failure> {
        let turns =
            self.values().turns(step, detail).map_err(|error| permanent("value_unavailable", &error))?;
        let count = turns.iter().map(|turn| turn.calls.len()).sum::<usize>() + calls.len();
        if let Some(max) = agent.calls_max.filter(|max| count > *max as usize) {
            return Err(permanent("calls_exhausted", &format!("more than {max} tool calls")));
        }
        let (mut turn, mut places) = (Turn::default(), Vec::new());
        for (name, arguments) in calls {
            let found = (0..).zip(&agent.tools).find(|(_, tool)| tool.name == name);
            let (place, tool) = found.ok_or_else(|| malformed(&format!("unknown tool `{name}`")))?;
            // The schemas of children and MCP servers are not known here.
            if !tool.arguments.is_null() {
                evaluate::check_schema(&tool.arguments, &arguments).map_err(|error| malformed(&error))?;
            }
            let (id, arguments) = (places.len().to_string(), arguments.to_string());
            turn.calls.push(ToolCall { id, tool: name, arguments, vendor_data: Value::Null });
            places.push(place);
        }
        Ok(Resolution::Called { answer: serde_json::to_vec(&turn).unwrap_or_default().into(), calls: places })
    }
}

fn malformed(reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(FailureClass::Transient, MALFORMED_OUTPUT, reason.to_string())
}

/// The outcome of an agent whose model writes this.
fn written(format: &Format, answer: &Value) -> Result<Resolution, Failure> {
    let value = output(format, &answer.as_str().map_or_else(|| answer.to_string(), str::to_owned))?;
    if let Format::Schema(schema) = format {
        evaluate::check_schema(schema, &value).map_err(|error| malformed(&error))?;
    }
    Ok(completed(&value))
}
