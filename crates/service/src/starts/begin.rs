//! When a session may begin, as its client asks for it: its lock, priority, delay, fairness key and budget key.

use api::{ApiError, Result, budget_keys::check_key, error};
use ids::Timestamp;
use machine::{Admission, IfLocked, KeyLimits, Lock, Priority, limits};
use serde_json::Value;

use crate::{conversations::check_name, times::parse_time};

/// Maximum number of tasks in one turn of a fairness key.
const WEIGHT_MAX: usize = 100;

/// When a session may begin, as its client asks for it.
#[derive(Debug, Clone, Default)]
pub struct Begin {
    pub(super) lock: Option<Lock>,
    /// Whether the client has named a conversation, whose lock that is.
    pub(super) has_conversation: bool,
    pub(super) priority: Priority,
    /// Whether the client has named the priority, so that the workflow's does not count.
    pub(super) has_priority: bool,
    pub(super) delay: Delay,
    pub(super) fairness_key: String,
    pub(super) fairness_weight: Option<u32>,
    pub(super) budget_key: Option<String>,
    pub(super) budget_period_ms: Option<u64>,
    pub(super) fixed_input: Option<Box<Value>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Delay {
    #[default]
    None,
    /// In milliseconds.
    For(u64),
    Until(Timestamp),
}

/// The fields of a request that say when the session may begin.
#[derive(Debug, Default)]
#[expect(missing_docs, reason = "`api::sessions::StartRequest` describes the fields")]
pub struct BeginFields {
    pub conversation: Option<String>,
    pub lock_key: Option<String>,
    pub lock_limit: Option<u64>,
    pub lock_hold_ms: Option<u64>,
    pub if_locked: Option<String>,
    pub priority: Option<String>,
    pub delay_ms: Option<u64>,
    pub start_at: Option<String>,
    pub fairness_key: Option<String>,
    pub fairness_weight: Option<u64>,
    pub budget_key: Option<String>,
    pub budget_period_ms: Option<u64>,
    /// If the holder of a conversation's token sends the start: the part of the input that the token fixes.
    pub fixed_input: Option<Box<Value>>,
}

impl BeginFields {
    /// Checks each field, and that they do not contradict each other.
    pub fn parse(mut self) -> Result<Begin> {
        let has_conversation = self.conversation.is_some();
        if let Some(name) = &self.conversation {
            if self.lock_key.is_some() || self.lock_limit.is_some() || self.lock_hold_ms.is_some() {
                return Err(invalid(
                    "lock_key, lock_limit, lock_hold_ms: the conversation is the lock; leave them out",
                ));
            }
            check_name(name).map_err(|detail| invalid(&detail))?;
            self.lock_key = Some(machine::conversation_lock(name));
        }
        let priority = option("priority", self.priority.as_deref(), &Priority::ALL, Priority::name)?;
        let delay = match (self.delay_ms.filter(|ms| *ms > 0), &self.start_at) {
            (None, None) => Delay::None,
            (Some(ms), None) => Delay::For(ms),
            (None, Some(at)) => Delay::Until(parse_time("start_at", at).map_err(|detail| invalid(&detail))?),
            (Some(_), Some(_)) => return Err(invalid("delay_ms, start_at: expected only one of them")),
        };
        let if_locked = option("if_locked", self.if_locked.as_deref(), &IfLocked::ALL, IfLocked::name)?;
        if if_locked == IfLocked::Refuse && delay != Delay::None {
            return Err(invalid("if_locked: a session that starts later cannot be refused"));
        }
        let needs_lock = self.lock_limit.is_some() || self.lock_hold_ms.is_some() || self.if_locked.is_some();
        let lock = match self.lock_key.filter(|key| !key.is_empty()) {
            Some(key) => {
                let limit = count("lock_limit", self.lock_limit.unwrap_or(1), limits::LOCK_HOLDERS_MAX)?;
                let hold_ms = lock_hold(self.lock_hold_ms)?;
                Some(Lock { key, limit, if_locked, hold_ms })
            }
            None if needs_lock => {
                return Err(invalid("lock_limit, lock_hold_ms, if_locked: they need a lock_key"));
            }
            None => None,
        };
        let fairness_key = self.fairness_key.unwrap_or_default();
        let weight =
            self.fairness_weight.map(|weight| count("fairness_weight", weight, WEIGHT_MAX)).transpose()?;
        if weight.is_some() && fairness_key.is_empty() {
            return Err(invalid("fairness_weight: it needs a fairness_key"));
        }
        check_budget_key(self.budget_key.as_deref(), self.budget_period_ms)?;
        let has_priority = self.priority.is_some();
        Ok(Begin {
            lock,
            has_conversation,
            priority,
            has_priority,
            delay,
            fairness_key,
            fairness_weight: weight,
            budget_key: self.budget_key,
            budget_period_ms: self.budget_period_ms,
            fixed_input: self.fixed_input,
        })
    }
}

fn check_budget_key(key: Option<&str>, period_ms: Option<u64>) -> Result<()> {
    match (key, period_ms) {
        (None, None) => Ok(()),
        (None, Some(_)) => Err(invalid("budget_period_ms: it needs a budget_key")),
        (_, Some(ms)) if !KeyLimits::PERIODS_MS.contains(&ms) => {
            Err(ApiError::invalid(format!("budget_period_ms: expected a second to 3660 days; found {ms}")))
        }
        (Some(key), _) => check_key("budget_key", key),
    }
}

/// The option with this name, or the default.
fn option<T: Copy + Default>(
    field: &str,
    name: Option<&str>,
    all: &[T],
    name_of: fn(T) -> &'static str,
) -> Result<T> {
    let Some(name) = name else { return Ok(T::default()) };
    all.iter().copied().find(|option| name_of(*option) == name).ok_or_else(|| {
        let known: Vec<&str> = all.iter().copied().map(name_of).collect();
        ApiError::invalid(format!("{field}: expected one of {}; found {name:?}", known.join(", ")))
    })
}

fn invalid(detail: &str) -> ApiError {
    ApiError::new(error::INVALID_START, detail)
}

/// Checks that a field is between 1 and `max`.
fn count(field: &str, number: u64, max: usize) -> Result<u32> {
    let valid = u32::try_from(number).ok().filter(|number| (1..=max).contains(&(*number as usize)));
    valid.ok_or_else(|| ApiError::invalid(format!("{field}: expected 1 to {max}; found {number}")))
}

fn lock_hold(ms: Option<u64>) -> Result<u64> {
    let (ms, max) = (ms.unwrap_or(0), limits::LOCK_HOLD_MS_MAX);
    if ms <= max {
        return Ok(ms);
    }
    Err(ApiError::invalid(format!("lock_hold_ms: expected at most {max}, which is a day; found {ms}")))
}

impl Begin {
    /// The lock key; empty for none.
    pub(crate) fn lock_key(&self) -> &str {
        self.lock.as_ref().map_or("", |lock| &lock.key)
    }

    /// Whether everything but the lock key is the default.
    pub(super) fn is_lock_key_only(&self) -> bool {
        let is_plain = |lock: &Lock| (lock.limit, lock.if_locked, lock.hold_ms) == (1, IfLocked::Wait, 0);
        self.lock.as_ref().is_none_or(is_plain)
            && (self.priority, self.delay) == (Priority::default(), Delay::None)
            && self.fairness_key.is_empty()
    }

    /// What the shard lets the session wait for.
    pub(crate) fn admission(&self, budgets: Vec<machine::KeyBudget>) -> Admission {
        let (not_before, delay_ms) = match self.delay {
            Delay::None => (None, 0),
            Delay::For(ms) => (None, ms),
            Delay::Until(at) => (Some(at), 0),
        };
        let (lock, fairness_key) = (self.lock.clone(), self.fairness_key.clone());
        Admission {
            priority: self.priority,
            not_before,
            delay_ms,
            lock,
            fairness_key,
            fairness_weight: self.fairness_weight,
            budgets,
            trial: None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    fn fields() -> BeginFields {
        BeginFields { lock_key: Some("k".into()), ..BeginFields::default() }
    }

    #[test]
    fn starts_say_when_the_session_may_begin() {
        let begin =
            BeginFields { lock_limit: Some(2), start_at: Some("1970-01-01T00:00:01Z".into()), ..fields() };
        let begin = begin.parse().unwrap();
        assert_eq!(
            begin.lock,
            Some(Lock { key: "k".into(), limit: 2, if_locked: IfLocked::Wait, hold_ms: 0 })
        );
        assert_eq!(begin.delay, Delay::Until(Timestamp(1_000_000)));
    }

    #[test]
    fn impossible_starts_are_refused() {
        let text = |text: &str| Some(text.to_owned());
        let refused = [
            (BeginFields { fairness_weight: Some(2), ..fields() }, "it needs a fairness_key"),
            (
                BeginFields { budget_key: text(""), ..fields() },
                "budget_key: expected 1 to 128 bytes; found 0",
            ),
            (BeginFields { budget_period_ms: Some(1_000), ..fields() }, "it needs a budget_key"),
            (
                BeginFields { budget_key: text("c"), budget_period_ms: Some(0), ..fields() },
                "expected a second",
            ),
            (BeginFields { fairness_weight: Some(101), ..fields() }, "expected 1 to 100; found 101"),
            (BeginFields { lock_key: text(""), lock_limit: Some(1), ..fields() }, "they need a lock_key"),
            (BeginFields { lock_limit: Some(0), ..fields() }, "lock_limit: expected 1 to 1000; found 0"),
            (BeginFields { lock_limit: Some(1 << 40), ..fields() }, "lock_limit: expected 1 to 1000"),
            (BeginFields { lock_limit: Some(1), ..BeginFields::default() }, "they need a lock_key"),
            (BeginFields { lock_hold_ms: Some(1), ..BeginFields::default() }, "they need a lock_key"),
            (
                BeginFields { lock_hold_ms: Some(1 << 40), ..fields() },
                "lock_hold_ms: expected at most 86400000",
            ),
            (BeginFields { if_locked: text("refuse"), ..BeginFields::default() }, "they need a lock_key"),
            (
                BeginFields { if_locked: text("retry"), ..fields() },
                "expected one of wait, refuse, replace, replace_queued; found \"retry\"",
            ),
            (BeginFields { if_locked: text("refuse"), delay_ms: Some(1), ..fields() }, "cannot be refused"),
            (
                BeginFields { priority: text("5"), ..fields() },
                "expected one of highest, high, normal, low, lowest",
            ),
            (BeginFields { start_at: text("tomorrow"), ..fields() }, "such as 2026-12-31T08:30:00Z"),
            (
                BeginFields { start_at: text("2026-12-31T08:30:00Z"), delay_ms: Some(1), ..fields() },
                "only one",
            ),
        ];
        for (fields, expected) in refused {
            let error = fields.parse().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
