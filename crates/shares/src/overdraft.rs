//! What the turns of a conversation may spend beyond the limits of their keys.
//!
//! At the limit itself, a turn would lose an answer that is paid for, and nobody could take back a request that waits
//! for approval. The overdraft belongs to the key, so more messages do not make it larger.

use ids::SessionId;
use machine::{Read, TenantBudget, Usage, unfinished_turns};

/// A limit is this many times its overdraft.
const LIMIT_PER_OVERDRAFT: u64 = 4;

/// The right of a session to go on beyond the limits of its keys.
#[derive(Debug, Clone, Copy)]
pub struct Overdraft {
    /// What does not count against it.
    exempt: Usage,
}

impl Overdraft {
    /// A turn and its descendants have it once they have called a model, and while another turn waits for a person.
    ///
    /// `reported` are calls that a worker has just saved. Their answers are kept if they began within the overdraft.
    pub fn of(view: &impl Read, session: SessionId, reported: &[Usage]) -> Option<Self> {
        let own = view.session(session)?;
        let turn = own.superiors(view).pop().map_or(own, |(_, root)| root);
        let name = turn.conversation()?;
        let is_entitled = turn.total_usage().models != Usage::default()
            || !unfinished_turns(view, &turn.tenant, name, 1).is_empty();
        let mut exempt = Usage::default();
        for call in reported {
            exempt += *call;
        }
        is_entitled.then_some(Self { exempt })
    }

    /// The limits in effect. Once the overdraft is spent too, they are the given ones, so that a refusal names those.
    pub(crate) fn widen(self, ceiling: TenantBudget, spent: Usage) -> TenantBudget {
        let Usage { tokens_in, tokens_out, cost_microusd } = self.exempt;
        let add = |limit: u64, exempt: u64| match limit {
            0 => 0,
            _ => limit.saturating_add(limit / LIMIT_PER_OVERDRAFT).saturating_add(exempt),
        };
        let wider = TenantBudget {
            cost_microusd: add(ceiling.cost_microusd, cost_microusd),
            tokens: add(ceiling.tokens, tokens_in.saturating_add(tokens_out)),
            ..ceiling
        };
        if wider.exceeded_by(spent).is_some() { ceiling } else { wider }
    }
}

#[cfg(test)]
mod tests {
    use machine::OnExceeded;

    use super::*;

    #[test]
    fn it_ends_a_quarter_above_the_limit_and_a_refusal_names_the_limit() {
        let ceiling = TenantBudget { cost_microusd: 0, tokens: 100, on_exceeded: OnExceeded::Stop };
        let usage = |tokens_in| Usage { tokens_in, tokens_out: 0, cost_microusd: 7 };
        let refused_at = |(spent, exempt)| {
            let limits = Overdraft { exempt: usage(exempt) }.widen(ceiling, usage(spent));
            limits.exceeded_by(usage(spent)).map(|reason| reason.limit)
        };
        assert_eq!(
            [(124, 0), (125, 0), (624, 500), (625, 500)].map(refused_at),
            [None, Some(100), None, Some(100)]
        );
    }
}
