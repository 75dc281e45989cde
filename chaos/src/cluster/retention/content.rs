//! What the sessions contain, and whether a response shows all of one and nothing else.
//!
//! The input names the session's number, from which all its values follow. So each response is checked by itself.

use anyhow::{Context as _, ensure};
use ids::Timestamp;
use machine::Durability;
use serde_json::{Value, json};
use testkit::checks;

use crate::noise;

pub(super) const WORKFLOW: &str = "chaos-brief";
pub(super) const RETENTION_MS: u64 = 3_000;

/// The values of a session, as counts and sizes in bytes. Storage treats sessions and rows differently by their size.
const SIZES: [&[(usize, usize)]; 4] =
    [&[(1, 12)], &[(24, 12)], &[(4, 4_096)], &[(18, 12), (1, 4_096), (1, 30_000)]];
/// No session has more values.
const VALUES_MAX: usize = 32;

/// Every session ends by itself, because its client may lose track of it. After a retry, a signal opens the gate.
const STEPS: &str = "\
steps:
  - id: copies
    map:
      items: input.items
      steps:
        - {id: copy, value: item}
  - {id: gate, when: input.fails, wait: {signal: open, timeout: 500ms}}
  - {id: last, value: steps.copies.output}
";

pub(super) fn workflow(durability: Durability) -> String {
    format!("name: {WORKFLOW}\ndurability: {}\nretention: {RETENTION_MS}ms\n{STEPS}", durability.name())
}

/// The input of the session with a number. No two sessions have a value in common.
pub(super) fn input(seed: u64, number: usize, fails: bool) -> Value {
    let sizes = SIZES[number % SIZES.len()].iter().flat_map(|(count, len)| std::iter::repeat_n(*len, *count));
    let items = sizes.enumerate().map(|(index, len)| noise::text(seed, number * VALUES_MAX + index, len));
    json!({"n": number, "fails": fails, "items": items.collect::<Vec<_>>()})
}

/// The state of a session that one response has shown.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    pub(super) number: usize,
    pub(super) created_at: Timestamp,
    /// The time of its end, or else of its latest change.
    pub(super) changed_at: Timestamp,
    pub(super) has_ended: bool,
    pub(super) events: usize,
    /// The hashes of its events, if the response has them.
    pub(super) hashes: Vec<Value>,
}

fn time(value: &Value) -> anyhow::Result<Timestamp> {
    value.as_str().and_then(Timestamp::parse).with_context(|| format!("{value} is not a time"))
}

fn count(value: &Value) -> anyhow::Result<usize> {
    Ok(usize::try_from(value.as_u64().with_context(|| format!("{value} is not a number"))?)?)
}

/// Returns the number of the session, and its values.
fn check_input(seed: u64, found: &Value) -> anyhow::Result<(usize, &[Value])> {
    let number = count(&found["n"]).context("it has no input")?;
    ensure!(*found == input(seed, number, found["fails"] == true), "its input is not what was sent");
    Ok((number, found["items"].as_array().context("its input has no items")?.as_slice()))
}

/// Checks the response to `GET /v1/sessions/ID`.
pub(super) fn check_session(seed: u64, session: &Value) -> anyhow::Result<Seen> {
    let (number, items) = check_input(seed, &session["input"])?;
    let (status, has_ended) = (&session["status"], !session["ended_at"].is_null());
    if status == "completed" {
        ensure!(session["output"] == session["input"]["items"], "its output is not what was sent");
    } else if has_ended {
        let is_planned = session["input"]["fails"] == true && session["error"]["code"] == "wait_timeout";
        ensure!(is_planned, "it has ended as {status}, with the error {}", session["error"]);
    }
    let steps = session["steps"].as_array().context("it has no steps")?;
    let is_copy = |step: &&Value| step["id"].as_str().is_some_and(|path| path.ends_with("/copy"));
    let copies = steps.iter().filter(is_copy).count();
    let is_right = if has_ended { copies == items.len() } else { copies <= items.len() };
    ensure!(is_right, "it has {copies} steps for {} values", items.len());
    Ok(Seen {
        number,
        created_at: time(&session["created_at"])?,
        changed_at: time(&session[if has_ended { "ended_at" } else { "updated_at" }])?,
        has_ended,
        events: count(&session["events"])?,
        hashes: Vec::new(),
    })
}

/// Checks the response to `GET /v1/sessions/ID/events`. One page has room for all of them.
pub(super) fn check_events(seed: u64, page: &Value) -> anyhow::Result<Seen> {
    let events = page["events"].as_array().context("the response has no events")?;
    let (first, last) = events.first().zip(events.last()).context("it has no events")?;
    let disorder = checks::events_are_in_sequence("its events", events);
    ensure!(disorder.is_empty(), "{}", disorder.join("; "));
    let input = &first["data"]["input"];
    let (number, items) = check_input(seed, input)?;
    let has_failed = last["type"] == "session_failed";
    ensure!(!has_failed || input["fails"] == true, "it has ended with {last}");
    let has_ended = has_failed || last["type"] == "session_completed";
    ensure!(
        page["ended"] == has_ended,
        "`ended` is {}, but its last event is {}",
        page["ended"],
        last["type"]
    );
    for (index, item) in items.iter().enumerate() {
        let path = format!("copies[{index}]/copy");
        let is_copy = |event: &&Value| event["type"] == "step_completed" && event["step"] == path.as_str();
        let outputs: Vec<_> = events.iter().filter(is_copy).map(|event| &event["data"]["output"]).collect();
        let is_right = outputs == [item] || (outputs.is_empty() && !has_ended);
        ensure!(is_right, "{path} has {} outputs, and not just the one that was sent", outputs.len());
    }
    Ok(Seen {
        number,
        created_at: time(&first["at"])?,
        changed_at: time(&last["at"])?,
        has_ended,
        events: events.len(),
        hashes: events.iter().map(|event| event["hash"].clone()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number whose session has one value, and the next such number.
    const SMALL: usize = 0;
    const OTHER: usize = SIZES.len();

    /// Checks `response` after the part at `pointer` was replaced.
    fn error_after(
        check: fn(u64, &Value) -> anyhow::Result<Seen>,
        response: &Value,
        (pointer, value): (&str, Value),
    ) -> String {
        let mut changed = response.clone();
        *changed.pointer_mut(pointer).unwrap() = value;
        check(1, &changed).unwrap_err().to_string()
    }

    #[test]
    fn a_session_that_lacks_something_or_has_a_part_of_another_is_caught() {
        let (own, other) = (input(1, SMALL, false), input(1, OTHER, false));
        let at = Timestamp(7).to_string();
        let session = json!({
            "status": "completed", "input": own, "output": own["items"], "steps": [{"id": "copies[0]/copy"}],
            "created_at": at, "ended_at": at, "events": 3,
        });
        assert!(check_session(1, &session).unwrap().has_ended);
        for (change, violation) in [
            (("/input/items", other["items"].clone()), "its input"),
            (("/output", other["items"].clone()), "its output"),
            (("/status", json!("failed")), "it has ended as"),
            (("/steps", json!([])), "0 steps"),
            (("/steps", json!([{"id": "copies[0]/copy"}, {"id": "copies[1]/copy"}])), "2 steps"),
        ] {
            let error = error_after(check_session, &session, change);
            assert!(error.contains(violation), "{error}");
        }
    }

    #[test]
    fn events_with_a_gap_without_their_end_or_of_another_session_are_caught() {
        let (own, other) = (input(1, SMALL, false), input(1, OTHER, false));
        let (at, copy) = (Timestamp(7).to_string(), json!({"output": own["items"][0]}));
        let page = json!({"ended": true, "events": [
            {"seq": 0, "at": at, "type": "session_started", "data": {"input": own}},
            {"seq": 1, "at": at, "type": "step_completed", "step": "copies[0]/copy", "data": copy},
            {"seq": 2, "at": at, "type": "session_completed"},
        ]});
        assert_eq!(check_events(1, &page).unwrap().events, 3);
        for (change, violation) in [
            (("/events/2/seq", json!(3)), "at position 2"),
            (("/events/2/type", json!("step_skipped")), "`ended` is true"),
            (("/events/2/type", json!("session_failed")), "it has ended with"),
            (("/events/1/type", json!("step_skipped")), "0 outputs"),
            (("/events/1/data/output", other["items"][0].clone()), "1 outputs"),
        ] {
            let error = error_after(check_events, &page, change);
            assert!(error.contains(violation), "{error}");
        }
    }
}
