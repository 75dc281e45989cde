//! Fingerprints, by which a start is recognized when it is repeated under its idempotency key.
//!
//! They are stored, and compared with those that later releases compute. So the bytes below never change, although some
//! of them look like Rust's debug output. A new field of a request adds bytes only if the request sets it.

use ids::Digest;
use machine::{Durability, IfLocked, SessionLimits};
use sha2::Digest as _;

use super::{
    Start,
    begin::{Begin, Delay},
};

/// The fingerprint of a start. `input` is the session's input with its defaults.
pub(super) fn start(definition: &Digest, input: &[u8], start: &Start) -> Digest {
    // A new field must not go unnoticed here.
    let Start {
        workflow: _,
        input: _,
        idempotency_key: _,
        trace: _,
        is_outside_home_region: _,
        starter: _,
        id,
        begin,
        labels,
        limits,
        durability,
    } = start;
    let id = id.map(|id| id.to_string()).unwrap_or_default();
    let labels = serde_json::to_vec(labels).unwrap_or_default();
    let durability = if *durability == Some(Durability::Geo) { "geo" } else { "" };
    let options = budget(limits) + durability + &admission(begin) + &budget_key(begin);
    let mut hash = sha2::Sha256::new();
    hash.update(definition.0);
    for part in [input, id.as_bytes(), begin.lock_key().as_bytes(), &labels, options.as_bytes()] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    Digest(hash.finalize().into())
}

fn budget(limits: &SessionLimits) -> String {
    let SessionLimits {
        steps,
        tokens,
        cost_microusd,
        iterations,
        duration_ms,
        on_exceeded,
        decide_within_ms,
        // No request sets a limit of bytes.
        bytes: _,
    } = limits;
    let policy = match limits.has_policy() {
        true => format!(" {} {decide_within_ms} ", on_exceeded.map_or("", machine::OnExceeded::name)),
        false => String::new(),
    };
    format!(
        "SessionLimits {{ steps: {steps}, tokens: {tokens}, cost_microusd: {cost_microusd}, \
         iterations: {iterations}, duration_ms: {duration_ms} }}{policy}"
    )
}

fn budget_key(begin: &Begin) -> String {
    let period_ms = begin.budget_period_ms.unwrap_or(0);
    begin.budget_key.as_ref().map(|key| format!("\0budget {period_ms} {key}")).unwrap_or_default()
}

/// When the session may begin, apart from its lock key; empty if nothing else is set.
fn admission(begin: &Begin) -> String {
    if begin.is_lock_key_only() {
        return String::new();
    }
    let Begin {
        lock,
        has_conversation: _,
        priority,
        has_priority: _,
        delay,
        fairness_key,
        fairness_weight,
        budget_key: _,
        budget_period_ms: _,
        fixed_input: _,
    } = begin;
    let weight = fairness_weight.map(|weight| format!("{weight} ")).unwrap_or_default();
    let hold_ms = lock.as_ref().map_or(0, |lock| lock.hold_ms);
    let lock = match lock.as_ref().map(|lock| (lock.limit, lock.if_locked)) {
        None | Some((1, IfLocked::Wait)) => "None".to_owned(),
        Some((limit, IfLocked::Wait)) => format!("Some(({limit}, Wait))"),
        Some((limit, IfLocked::Refuse)) => format!("Some(({limit}, Refuse))"),
        Some((limit, IfLocked::Replace)) => format!("Some(({limit}, Replace))"),
        Some((limit, IfLocked::ReplaceQueued)) => format!("Some(({limit}, ReplaceQueued))"),
    };
    let delay = match delay {
        Delay::None => "None".to_owned(),
        Delay::For(ms) => format!("For({ms})"),
        Delay::Until(at) => format!("Until(Timestamp({}))", at.0),
    };
    format!("{weight}{lock} {hold_ms} {} {delay} {fairness_key}", priority.name())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use ids::{RegionId, SessionId, ShardId};
    use serde_json::Value;

    use super::*;
    use crate::{starts::BeginFields, workflows::WorkflowRef};

    fn locked() -> BeginFields {
        BeginFields { lock_key: Some("k".into()), ..BeginFields::default() }
    }

    #[test]
    fn options_of_admission_keep_their_bytes() {
        let text = |text: &str| Some(text.to_owned());
        let pinned = [
            (locked(), ""),
            (BeginFields { lock_limit: Some(2), ..locked() }, "Some((2, Wait)) 0 normal None "),
            (BeginFields { if_locked: text("refuse"), ..locked() }, "Some((1, Refuse)) 0 normal None "),
            (BeginFields { if_locked: text("replace"), ..locked() }, "Some((1, Replace)) 0 normal None "),
            (
                BeginFields { if_locked: text("replace_queued"), delay_ms: Some(9), ..locked() },
                "Some((1, ReplaceQueued)) 0 normal For(9) ",
            ),
            (BeginFields { lock_hold_ms: Some(5), ..locked() }, "None 5 normal None "),
            (BeginFields { priority: text("high"), ..locked() }, "None 0 high None "),
            (
                BeginFields { start_at: text("1970-01-01T00:00:01Z"), ..locked() },
                "None 0 normal Until(Timestamp(1000000)) ",
            ),
            (
                BeginFields { fairness_key: text("f"), fairness_weight: Some(3), ..locked() },
                "3 None 0 normal None f",
            ),
        ];
        for (fields, expected) in pinned {
            assert_eq!(admission(&fields.parse().unwrap()), expected);
        }
    }

    #[test]
    fn starts_keep_their_fingerprints() {
        let plain = Start {
            workflow: WorkflowRef::Name("w".into()),
            input: Value::Null.into(),
            id: None,
            idempotency_key: Some("key".into()),
            begin: Begin::default(),
            labels: [].into(),
            limits: SessionLimits::default(),
            durability: None,
            trace: None,
            is_outside_home_region: false,
            starter: None,
        };
        let full = Start {
            id: Some(SessionId::new(RegionId(0), ShardId(1), 2)),
            begin: BeginFields { lock_limit: Some(2), ..locked() }.parse().unwrap(),
            labels: [("team".into(), "ö".into())].into(),
            limits: SessionLimits {
                steps: 1,
                tokens: 2,
                cost_microusd: 3,
                iterations: 4,
                duration_ms: 5,
                ..SessionLimits::default()
            },
            durability: Some(Durability::Geo),
            ..plain.clone()
        };
        assert_eq!(
            [plain, full].map(|request| start(&Digest([7; 32]), b"{}", &request).to_string()),
            [
                "59ec8d6a3220354f31319dbb502313ed81d8e427695462822e7c0bbd63ec57ed",
                "c61d13b34224d51992bb2893a4add81967e44e58df46531725419fe22259fc9d"
            ]
        );
    }
}
