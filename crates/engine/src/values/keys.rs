//! The idempotency keys of effects.
//!
//! A key follows from the place of its step, and not from the number of its scope: a recovery, a copy of the session
//! and the child of another attempt number their scopes anew. Outside systems keep these keys, so they never change.

use bytes::Bytes;
use ids::{Seq, StepId};
use machine::{EffectKeys, Key, Read, Row, ScopeKind, ScopeRow, SessionRow, chunk_digest, hash};

use super::{Error, Values};

impl<R: Read> Values<'_, R> {
    /// The key of an HTTP request or an MCP call.
    pub(crate) fn call_key(&self, row: &SessionRow, step: StepId) -> Result<String, Error> {
        let keys = self.keys(row);
        if step.scope.0 < keys.numbered_scopes {
            return Ok(format!("{}/{step}", keys.root));
        }
        Ok(format!("{}/{:032x}", keys.root, self.place(keys, step)?))
    }

    /// The key of a task, which may have started over with the input of an event.
    pub(crate) fn task_key(
        &self,
        row: &SessionRow,
        step: StepId,
        renewal: Option<&(Seq, Bytes)>,
    ) -> Result<String, Error> {
        let keys = self.keys(row);
        if step.scope.0 < keys.numbered_scopes {
            return Ok(workers::numbered_key(keys.root, step, renewal.map(|(seq, _)| seq.0)));
        }
        let mut place = self.place(keys, step)?;
        if let Some((_, input)) = renewal {
            // With the input, because a copy may take another way to the same number of renewals.
            let renewals = self.view.step(self.session, step).map_or(0, |row| row.renewals);
            place = hash(&[&place.to_string(), &renewals.to_string(), &chunk_digest(input).to_string()]);
        }
        Ok(format!("{}/{place:032x}", keys.root))
    }

    fn keys(&self, row: &SessionRow) -> EffectKeys {
        let numbered = EffectKeys { root: self.session, branch: 0, numbered_scopes: u32::MAX };
        row.keys.as_deref().copied().unwrap_or(numbered)
    }

    /// A hash of the names of a step and of those around it, and of what sets each of its scopes apart.
    fn place(&self, keys: EffectKeys, step: StepId) -> Result<u128, Error> {
        let name =
            |step: StepId| self.definition.nodes.get(usize::from(step.node)).map(|node| node.name.clone());
        let mut parts = vec![keys.branch.to_string(), name(step).unwrap_or_default()];
        for (_, ScopeRow { parent, kind, block, .. }) in self.scopes(step.scope) {
            let Some(parent) = parent else { break };
            // A copy may get other items or other calls than its original, and those are other effects.
            let scope = match kind {
                ScopeKind::Root | ScopeKind::Case | ScopeKind::Branch(_) => {
                    let blocks = self.definition.blocks_of(parent.node);
                    format!("block {}", blocks.iter().position(|other| *other == block).unwrap_or_default())
                }
                ScopeKind::Item(index) => match self.view.get(&Key::Item(self.session, parent, index)) {
                    Some(Row::Item(item)) => format!("item {index} {}", chunk_digest(&item)),
                    _ => format!("item {index}"),
                },
                ScopeKind::Iteration(iteration) => format!("iteration {iteration}"),
                ScopeKind::Recovery(_) => "recovery".to_owned(),
                ScopeKind::Call { place, .. } => format!("call {}", self.call_identity(parent, place)?),
            };
            parts.extend([scope, name(parent).unwrap_or_default()]);
        }
        Ok(hash(&parts.iter().map(String::as_str).collect::<Vec<_>>()))
    }
}
