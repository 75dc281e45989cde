//! The cases of a test file: their scripts, and what they expect.

use engine::scripted::{self, Answer, Event, Reply, Run, Script, Visit};
use machine::{Decision, Definition, Failure, FailureClass, Usage};
use serde_json::{Value, json};
use workflow::yaml::Node;

const STATUSES: [&str; 5] = ["completed", "failed", "canceled", "waiting", "paused"];
/// The fields that make a mapping the description of an answer, instead of the answer itself.
const REPLIES: [&str; 4] = ["text", "value", "calls", "error"];
const OPTIONS: [&str; 4] = ["delay", "permanent", "tokens", "cost_usd"];

pub(super) struct Case {
    pub(super) name: String,
    pub(super) profile: Option<String>,
    pub(super) script: Script,
    pub(super) expected: Expected,
}

pub(super) struct Expected {
    status: String,
    error: Option<String>,
    output: Option<Value>,
    elapsed_ms: Option<u64>,
    path: Vec<String>,
    not_run: Vec<String>,
    outputs: Vec<(String, Value)>,
    requests: Vec<(String, Value)>,
}

impl Case {
    /// Whatever is wrong stays unread.
    pub(super) fn read(case: &Node, number: usize) -> Self {
        let answers = case.get("answers").entries().iter().chain(case.get("tasks").entries());
        let answers =
            answers.map(|(name, answers)| (name.clone(), answers.items().iter().map(answer).collect()));
        let mut events = Vec::new();
        for (time, actions) in case.get("at").entries() {
            match workflow::duration_ms(time) {
                Some(ms) => events.extend(actions.items().iter().filter_map(event).map(|event| (ms, event))),
                None => drop(actions.scalar("a key such as 90s or 2h", |_| None::<()>)),
            }
        }
        events.sort_by_key(|(ms, _)| *ms);
        let input = case.get("input");
        let input = if input.exists() { input.json() } else { json!({}) };
        Self {
            name: case.get("name").text().map_or_else(|| format!("case {number}"), str::to_owned),
            profile: case.get("profile").text().map(str::to_owned),
            script: Script { input, answers: answers.collect(), events },
            expected: Expected::read(case.get("expect")),
        }
    }

    /// The first name that is not one of the workflow, which would let a misspelt test pass.
    pub(super) fn unknown_name(&self, definition: &Definition) -> Option<String> {
        let known: Vec<String> =
            (0..).zip(&definition.nodes).flat_map(|(node, _)| scripted::names(definition, node)).collect();
        let mut names = self.script.answers.keys().chain(&self.expected.not_run);
        let id = |name: &'_ str| name.rsplit('/').next().unwrap_or_default().to_owned();
        let name = names.find(|name| *name != "*" && !known.contains(&id(name)))?;
        Some(workflow::unknown("step, tool, role or queue", name, known.iter().map(String::as_str)))
    }
}

fn duration(node: &Node) -> Option<u64> {
    node.scalar("a duration such as 90s or 2h", workflow::duration_ms)
}

fn answer(node: &Node) -> Answer {
    let keys = || node.entries().iter().map(|(key, _)| key.as_str());
    let is_description = keys().any(|key| REPLIES.contains(&key))
        && keys().all(|key| REPLIES.contains(&key) || OPTIONS.contains(&key));
    if !is_description {
        return Answer { reply: Reply::Value(node.json()), delay_ms: 0, usage: Usage::default() };
    }
    let reply = if let Some(code) = node.get("error").text() {
        let is_permanent = node.get("permanent").flag() == Some(true);
        let class = if is_permanent { FailureClass::Permanent } else { FailureClass::Transient };
        Reply::Failure(Failure::new(class, code, "as the test says"))
    } else if node.get("calls").exists() {
        let calls = node.get("calls").items().iter().flat_map(Node::entries);
        Reply::Calls(calls.map(|(tool, arguments)| (tool.clone(), arguments.json())).collect())
    } else {
        Reply::Value(node.get("text").text().map_or_else(|| node.get("value").json(), Value::from))
    };
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    let cost_microusd = (node.get("cost_usd").number().unwrap_or(0.0) * 1e6).round() as u64;
    let usage = Usage { tokens_in: 0, tokens_out: node.get("tokens").whole().unwrap_or(0), cost_microusd };
    Answer { reply, delay_ms: duration(node.get("delay")).unwrap_or(0), usage }
}

fn event(node: &Node) -> Option<Event> {
    if let Some(name) = node.get("signal").text() {
        return Some(Event::Signal(name.to_owned(), node.get("value").json()));
    }
    if let Some(name) = node.get("approve").text() {
        let edit = node.get("edit");
        let decision =
            if edit.exists() { Decision::Edit(edit.json().to_string().into()) } else { Decision::Approve };
        return Some(Event::Decide(name.to_owned(), decision));
    }
    if let Some(name) = node.get("reject").text() {
        let reason = node.get("reason").text().unwrap_or_default().to_owned();
        return Some(Event::Decide(name.to_owned(), Decision::Reject { reason }));
    }
    node.get("cancel").flag()?.then_some(Event::Cancel)
}

impl Expected {
    fn read(node: &Node) -> Self {
        let names = |name| node.get(name).texts().into_iter().map(str::to_owned).collect();
        let by_step =
            |name| node.get(name).entries().iter().map(|(step, of)| (step.clone(), of.json())).collect();
        let status = node.get("status").scalar("completed, failed, canceled, waiting or paused", |status| {
            STATUSES.contains(&status).then_some(status)
        });
        let error = node.get("error").text().map(str::to_owned);
        let has_output = node.entries().iter().any(|(key, _)| key == "output");
        Self {
            status: status.or_else(|| error.as_ref().map(|_| "failed")).unwrap_or("completed").to_owned(),
            error,
            output: has_output.then(|| node.get("output").json()),
            elapsed_ms: duration(node.get("elapsed")),
            path: names("path"),
            not_run: names("not_run"),
            outputs: by_step("outputs"),
            requests: by_step("requests"),
        }
    }

    /// How a session differs from what is expected.
    pub(super) fn mismatches(&self, definition: &Definition, run: &Run) -> Vec<String> {
        let is_named = |visit: &Visit, name: &str| {
            visit.path == name || scripted::names(definition, visit.node).iter().any(|known| known == name)
        };
        let failure = run.failure.as_ref();
        if run.status != self.status
            || self.error.is_some() && self.error.as_ref() != failure.map(|of| &of.code)
        {
            let code = self.error.as_ref().map(|code| format!(" with {code}")).unwrap_or_default();
            let reason = failure.map(|of| format!(" with {}: {}", of.code, of.message)).unwrap_or_default();
            return vec![format!("status: expected {}{code}; found {}{reason}", self.status, run.status)];
        }
        let mut found = Vec::new();
        if let Some(output) = self.output.as_ref().filter(|output| !has(&run.output, output)) {
            found.push(format!("output: expected {output}; found {}", run.output));
        }
        if let Some(ms) = self.elapsed_ms.filter(|ms| *ms != run.elapsed_ms) {
            found.push(format!("elapsed: expected {}; found {}", span(ms), span(run.elapsed_ms)));
        }
        let mut visits = run.completed.iter();
        if let Some(name) = self.path.iter().find(|name| !visits.any(|visit| is_named(visit, name))) {
            let path: Vec<&str> = run.completed.iter().map(|visit| visit.path.as_str()).take(100).collect();
            found.push(format!("path: `{name}` has not completed at its place; found {}", path.join(", ")));
        }
        for name in &self.not_run {
            if run.completed.iter().chain(&run.requests).any(|visit| is_named(visit, name)) {
                found.push(format!("not_run: `{name}` has run"));
            }
        }
        for (what, expected, visits) in
            [("outputs", &self.outputs, &run.completed), ("requests", &self.requests, &run.requests)]
        {
            for (name, expected) in expected {
                let last = visits.iter().rfind(|visit| is_named(visit, name)).map(|visit| &visit.value);
                let matches = |value: &Value| match (value.as_str(), expected.as_str()) {
                    (Some(text), Some(part)) if what == "requests" => text.contains(part),
                    _ => has(value, expected),
                };
                if !last.is_some_and(matches) {
                    let last = last.map_or_else(|| "none".to_owned(), Value::to_string);
                    found.push(format!("{what}.{name}: expected {expected}; found {last}"));
                }
            }
        }
        found
    }
}

/// Whether a value is the expected one. Its objects may have further fields.
fn has(value: &Value, expected: &Value) -> bool {
    match (value, expected) {
        (Value::Object(fields), Value::Object(expected)) => {
            expected.iter().all(|(name, expected)| fields.get(name).is_some_and(|field| has(field, expected)))
        }
        (Value::Array(items), Value::Array(expected)) => {
            items.len() == expected.len()
                && items.iter().zip(expected).all(|(item, expected)| has(item, expected))
        }
        _ if value.is_f64() || expected.is_f64() => value.as_f64() == expected.as_f64(),
        _ => value == expected,
    }
}

/// A duration in the largest unit that gives a whole number.
pub(super) fn span(ms: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| ms > 0 && ms.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}
