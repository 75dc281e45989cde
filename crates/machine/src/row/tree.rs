//! A session's place among its parent and children, and the state of its budget. Since feature level 4.

use alloc::{format, string::String, sync::Arc, vec::Vec};

use ids::{Seq, SessionId, StepId, Timestamp};

use super::{SessionRow, SessionUsage};
use crate::{Failure, FailureClass, Read, SessionLimits, Usage, limits};

/// What only those sessions have that are related to others, or that their budget has held back.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tree {
    /// The step that started the session. It is in the same shard.
    pub parent: Option<Parent>,
    /// Number of children that the session has started.
    pub children: u32,
    /// Number of its children, their children, and so on.
    pub descendants: u32,
    /// What its descendants have used. No event shows this, so a copy of the session does not have it.
    pub below: SessionUsage,
    /// Whether steps may be ready whose work has not been given out.
    pub holds: bool,
    /// Set while it is paused.
    pub paused: Option<Paused>,
    /// The limits that its start or its last correction has set, once it has been resumed.
    pub first_limits: Option<SessionLimits>,
    /// When its retention ends, if that was postponed for its parent, or because it is a dead letter.
    pub kept_until: Option<Timestamp>,
    /// Whether it was retried by itself, so that only the limits of its ancestors bind it. Since feature level 5.
    pub is_independent: bool,
}

/// The step that started a child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parent {
    /// Its session.
    pub session: SessionId,
    /// The step.
    pub step: StepId,
}

/// The pause of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paused {
    /// The event that began it, by which a decision names it.
    pub event: Seq,
    /// When it began.
    pub since: Timestamp,
    /// When the session fails without a decision; `None` if the pause is that of its parent.
    pub until: Option<Timestamp>,
    /// Why.
    pub reason: PauseReason,
}

/// Why a session pauses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PauseReason {
    /// One of the session's limits: `steps`, `iterations`, `tokens`, `cost` or `duration`. Or one of the
    /// constants of this type.
    pub code: String,
    /// The limit, in its unit.
    pub limit: u64,
    /// What was spent of it.
    pub spent: u64,
}

impl PauseReason {
    /// The code of a session that pauses because its parent does.
    pub const PARENT: &'static str = "parent";
    /// The code of a session whose tenant has reached its monthly limit of cost.
    pub const TENANT_COST: &'static str = "tenant_cost";
    /// The code of a session whose tenant has reached its monthly limit of tokens.
    pub const TENANT_TOKENS: &'static str = "tenant_tokens";
    /// The code of a session whose budget key has reached its limit of cost.
    pub const KEY_COST: &'static str = "key_cost";
    /// The code of a session whose budget key has reached its limit of tokens.
    pub const KEY_TOKENS: &'static str = "key_tokens";

    pub(crate) fn new(code: &str, limit: u64, spent: u64) -> Self {
        Self { code: code.into(), limit, spent }
    }

    /// Whether the pause is that of the session's parent, and ends with it.
    #[must_use]
    pub fn is_inherited(&self) -> bool {
        self.code == Self::PARENT
    }

    /// Whether the limit is that of the session's tenant, which no decision about the session can raise.
    #[must_use]
    pub fn is_tenant_budget(&self) -> bool {
        [Self::TENANT_COST, Self::TENANT_TOKENS].contains(&self.code.as_str())
    }

    /// Whether the limit is that of a [budget key](crate::KeyBudget).
    #[must_use]
    pub fn is_key_budget(&self) -> bool {
        [Self::KEY_COST, Self::KEY_TOKENS].contains(&self.code.as_str())
    }

    /// The reason of a key, if this one comes from its [ceiling](crate::KeyBudget::ceiling).
    #[must_use]
    pub fn for_key(self) -> Self {
        let code = if self.code == Self::TENANT_COST { Self::KEY_COST } else { Self::KEY_TOKENS };
        Self::new(code, self.limit, self.spent)
    }

    /// The failure of a session that stops at this limit.
    #[must_use]
    pub fn failure(&self) -> Failure {
        let (limit, unit, spent) = (self.limit, self.unit(), self.spent);
        let message = if self.is_tenant_budget() {
            format!(
                "the tenant's monthly limit of {limit} {unit} is reached, with {spent} spent: retry the session next \
                 month, or once an administrator has raised the budget"
            )
        } else {
            format!("the session's limit of {limit} {unit} is reached")
        };
        Failure::new(FailureClass::Limit, &format!("limit_{}", self.code), message)
    }

    /// What its numbers count.
    #[must_use]
    pub fn unit(&self) -> &str {
        match self.code.as_str() {
            "cost" | Self::TENANT_COST | Self::KEY_COST => "millionths of a US dollar",
            Self::TENANT_TOKENS | Self::KEY_TOKENS => "tokens",
            "duration" => "milliseconds",
            "iterations" => "loop iterations",
            code => code,
        }
    }
}

/// What a session does at a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnExceeded {
    /// It fails.
    Stop,
    /// It asks a person for more.
    Pause,
}

impl OnExceeded {
    /// All options.
    pub const ALL: [Self; 2] = [Self::Stop, Self::Pause];

    /// The name in the API and in workflows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Pause => "pause",
        }
    }
}

impl SessionUsage {
    /// The sum of both.
    #[must_use]
    pub fn plus(mut self, more: Self) -> Self {
        self.steps = self.steps.saturating_add(more.steps);
        self.iterations = self.iterations.saturating_add(more.iterations);
        self.models += more.models;
        self
    }

    /// What has been added to an earlier usage.
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            steps: self.steps.saturating_sub(before.steps),
            iterations: self.iterations.saturating_sub(before.iterations),
            models: Usage {
                tokens_in: self.models.tokens_in.saturating_sub(before.models.tokens_in),
                tokens_out: self.models.tokens_out.saturating_sub(before.models.tokens_out),
                cost_microusd: self.models.cost_microusd.saturating_sub(before.models.cost_microusd),
            },
            // Each session has its own limit of bytes.
            ..Self::default()
        }
    }
}

impl SessionLimits {
    /// Whether they say what happens at a limit.
    #[must_use]
    pub fn has_policy(&self) -> bool {
        self.on_exceeded.is_some() || self.decide_within_ms > 0
    }

    /// The limits after a person has added to them. Where there is no limit, there remains none.
    #[must_use]
    pub fn raised(mut self, by: &Self) -> Self {
        for (limit, more) in [(&mut self.steps, by.steps), (&mut self.iterations, by.iterations)] {
            *limit = if *limit == 0 { 0 } else { limit.saturating_add(more) };
        }
        for (limit, more) in [
            (&mut self.tokens, by.tokens),
            (&mut self.cost_microusd, by.cost_microusd),
            (&mut self.duration_ms, by.duration_ms),
        ] {
            *limit = if *limit == 0 { 0 } else { limit.saturating_add(more) };
        }
        self
    }

    /// What has been added to earlier limits.
    pub(crate) fn raised_since(&self, before: &Self) -> Self {
        Self {
            steps: self.steps.saturating_sub(before.steps),
            iterations: self.iterations.saturating_sub(before.iterations),
            tokens: self.tokens.saturating_sub(before.tokens),
            cost_microusd: self.cost_microusd.saturating_sub(before.cost_microusd),
            duration_ms: self.duration_ms.saturating_sub(before.duration_ms),
            ..Self::default()
        }
    }

    /// The limit, other than that of time, that allows no more work after this usage.
    #[must_use]
    pub fn exceeded_by(&self, usage: SessionUsage) -> Option<PauseReason> {
        let tokens = usage.models.tokens_in.saturating_add(usage.models.tokens_out);
        let cost = usage.models.cost_microusd;
        // Steps and iterations are counted before their work, tokens and cost after it.
        let all: [(&str, u64, u64, bool); 4] = [
            ("cost", self.cost_microusd, cost, cost >= self.cost_microusd),
            ("tokens", self.tokens, tokens, tokens >= self.tokens),
            ("steps", self.steps.into(), usage.steps.into(), usage.steps > self.steps),
            (
                "iterations",
                self.iterations.into(),
                usage.iterations.into(),
                usage.iterations > self.iterations,
            ),
        ];
        let (code, limit, spent, _) = all.into_iter().find(|&(_, limit, _, is_over)| limit > 0 && is_over)?;
        Some(PauseReason::new(code, limit, spent))
    }
}

impl SessionRow {
    /// The step that started it, if it is a child.
    #[must_use]
    pub fn parent(&self) -> Option<Parent> {
        self.tree.as_ref()?.parent
    }

    /// Its pause, if it is paused.
    #[must_use]
    pub fn paused(&self) -> Option<&Paused> {
        self.tree.as_ref()?.paused.as_ref()
    }

    /// What it has used together with its descendants, which is what its limits bound.
    #[must_use]
    pub fn total_usage(&self) -> SessionUsage {
        let mut own = self.usage;
        own.models += self.stopped;
        self.tree.as_ref().map_or(own, |tree| own.plus(tree.below))
    }

    /// Whether its budget is checked before all work. For other sessions that happens only before steps and attempts,
    /// so that they get as far as they did in release 0.3.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.tree.is_some() || self.limits.on_exceeded.is_some()
    }

    /// Whether neither it nor its descendants may get work, after they have used this much more.
    #[must_use]
    pub fn is_blocked(&self, more: SessionUsage) -> bool {
        self.status.is_ended()
            || self.paused().is_some()
            || self.limits.exceeded_by(self.total_usage().plus(more)).is_some()
    }

    /// Its parent, that one's parent, and so on.
    pub fn ancestors(&self, tables: &impl Read) -> Vec<(SessionId, Arc<Self>)> {
        let read = |row: &Self| {
            let id = row.parent()?.session;
            // A child can outlive its parent, whose id a client may then use again.
            let is_parent = |parent: &Arc<Self>| parent.created_at <= row.created_at;
            Some((id, tables.session(id).filter(is_parent)?))
        };
        core::iter::successors(read(self), |(_, row)| read(row)).take(limits::CHILD_DEPTH_MAX).collect()
    }

    /// Those of its [`Self::ancestors`] that it pauses and ends with: none above a session that is independent.
    pub fn superiors(&self, tables: &impl Read) -> Vec<(SessionId, Arc<Self>)> {
        let mut ancestors = self.ancestors(tables);
        ancestors.truncate(self.superiors_among(&ancestors));
        ancestors
    }

    fn superiors_among(&self, ancestors: &[(SessionId, Arc<Self>)]) -> usize {
        let mut lineage = core::iter::once(self).chain(ancestors.iter().map(|(_, row)| &**row));
        lineage.position(Self::is_independent).unwrap_or(ancestors.len())
    }

    /// Whether its `ancestors` allow it no work, after it has used this much more.
    #[must_use]
    pub fn is_blocked_by(&self, ancestors: &[(SessionId, Arc<Self>)], more: SessionUsage) -> bool {
        let (superiors, others) = ancestors.split_at(self.superiors_among(ancestors));
        superiors.iter().any(|(_, row)| row.is_blocked(more))
            || others.iter().any(|(_, row)| row.limits.exceeded_by(row.total_usage().plus(more)).is_some())
    }

    pub(crate) fn is_independent(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.is_independent)
    }

    pub(crate) fn pauses_at_limits(&self) -> bool {
        self.limits.on_exceeded == Some(OnExceeded::Pause)
    }

    pub(crate) fn tree_mut(&mut self) -> &mut Tree {
        self.tree.get_or_insert_default()
    }
}
