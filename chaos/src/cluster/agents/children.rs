//! No child starts twice.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde_json::Value;

/// Checks the events of a parent whose `steps` child steps have one attempt each. `listed` are the sessions that name
/// it as their parent, without those that have been removed.
pub(super) fn check(events: &[Value], listed: &[String], steps: usize) -> anyhow::Result<()> {
    let mut started = BTreeMap::new();
    // After a retry of the parent, `again` marks a child that goes on.
    let is_start = |event: &&Value| event["type"] == "child_started" && event["data"]["again"] != true;
    for event in events.iter().filter(is_start) {
        let start = event["step"].as_str().zip(event["data"]["child"].as_str());
        let (step, child) = start.with_context(|| format!("{event} lacks its step or its child"))?;
        if let Some(first) = started.insert(step, child) {
            anyhow::bail!("step {step} has started a child twice: {first} and {child}");
        }
    }
    let known: BTreeSet<&str> = started.into_values().collect();
    ensure!(known.len() == steps, "{steps} steps have started the children {known:?}");
    for child in listed {
        ensure!(known.contains(child.as_str()), "no step has started the child {child}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn start(step: &str, child: &str, again: bool) -> Value {
        json!({"type": "child_started", "step": step, "data": {"child": child, "again": again}})
    }

    #[test]
    fn a_child_that_starts_twice_is_caught() {
        let good = || vec![start("a", "1", false), start("b", "2", false)];
        let with = |event: Value| [good(), vec![event]].concat();
        check(&with(start("a", "1", true)), &["1".to_owned()], 2).unwrap();
        for (events, listed, violation) in [
            (with(start("a", "3", false)), "1", "twice: 1 and 3"),
            (with(start("a", "1", false)), "1", "twice: 1 and 1"),
            (good(), "3", "no step has started the child 3"),
            (vec![start("a", "1", false), start("b", "1", false)], "1", "2 steps have started"),
            (Vec::new(), "1", "2 steps have started"),
        ] {
            let error = check(&events, &[listed.to_owned()], 2).unwrap_err().to_string();
            assert!(error.contains(violation), "{error}");
        }
    }
}
