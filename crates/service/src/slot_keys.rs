//! The idempotency keys with which schedules start sessions in other shards.

use machine::hash;

/// Labels of a session that a schedule has started: the name of the schedule, and the slot.
pub(crate) const LABELS: [&str; 2] = ["schedule", "slot"];
const PREFIX: &str = "schedule/";

/// The key of a slot if the parts are the name of its schedule and its time.
pub(crate) fn key(parts: &[&str]) -> String {
    format!("{PREFIX}{:032x}", hash(parts))
}

/// Whether a start has the key of the slot that its labels name. The starts of clients must not.
pub(crate) fn is_slot<'a>(
    candidate: &str,
    labels: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> bool {
    if !candidate.starts_with(PREFIX) {
        return false;
    }
    let labels: Vec<_> = labels.into_iter().collect();
    let values =
        LABELS.map(|wanted| labels.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value));
    matches!(values, [Some(name), Some(slot)] if candidate == key(&[name, slot]))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn only_the_key_of_the_labelled_slot_counts() {
        let labels = |slot: &str| -> BTreeMap<String, String> {
            BTreeMap::from([("schedule".into(), "daily".into()), ("slot".into(), slot.into())])
        };
        assert!(is_slot(&key(&["daily", "noon"]), &labels("noon")));
        assert!(!is_slot(&key(&["daily", "noon"]), &labels("dusk")));
        assert!(!is_slot("schedule/mine", &labels("noon")));
        assert!(!is_slot(&key(&["daily", "manual", "key"]), &labels("manual")));
    }
}
