//! Runs one session in memory, for the tests of workflows: the state machine and the expressions are those of a node,
//! but a script stands in for models, workers and people, and time jumps to whatever is due next.

mod steps;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use ids::{RegionId, Seq, SessionId, ShardId, StepId, Timestamp};
use machine::{
    Admission, Approval, Approver, Command, Decision, Definition, Durability, Effect, EventData, Failure,
    Input, Key, MemoryTables, NodeKind, Outcome, Read as _, Refusal, StartSession, StepStatus, TimerKind,
    Usage, Work,
};
use serde_json::Value;
use workflow::{
    DeclaredAdmission,
    evaluate::{self, Template},
};

use crate::values::Values;

/// When every session starts: 2030-01-01T00:00:00Z.
const START: Timestamp = Timestamp(1_893_456_000_000_000);
/// Maximum number of commands of a session.
const COMMANDS_MAX: u32 = 1_000_000;

/// What the world does in a session.
#[derive(Debug, Default)]
pub struct Script {
    /// The input of the session.
    pub input: Value,
    /// The answers, one for each request, by one of the [`names`] of a step. The last one is repeated.
    pub answers: BTreeMap<String, Vec<Answer>>,
    /// What happens how many milliseconds after the start, in that order.
    pub events: Vec<(u64, Event)>,
}

/// The answer of a model, a worker or anything else that a step asks.
#[derive(Debug, Clone)]
pub struct Answer {
    /// What it says.
    pub reply: Reply,
    /// How long it takes.
    pub delay_ms: u64,
    /// What it counts towards the limits of the session.
    pub usage: Usage,
}

/// The content of an [`Answer`].
#[derive(Debug, Clone)]
pub enum Reply {
    /// A result. A model writes a string as it is, and anything else as JSON.
    Value(Value),
    /// A model calls these tools with these arguments.
    Calls(Vec<(String, Value)>),
    /// The attempt fails.
    Failure(Failure),
}

/// Something that a client does.
#[derive(Debug, Clone)]
pub enum Event {
    /// Sends a signal with this name and payload.
    Signal(String, Value),
    /// Decides about the approval of this step or tool.
    Decide(String, Decision),
    /// Cancels the session.
    Cancel,
}

/// A step that was asked or has completed, and its request or output.
#[derive(Debug)]
pub struct Visit {
    /// Its number in the definition.
    pub node: u16,
    /// Such as `files[2]/write`.
    pub path: String,
    /// The request, or the output.
    pub value: Value,
}

/// How a session went.
#[derive(Debug)]
pub struct Run {
    /// Its status once it has ended, or nothing more can happen.
    pub status: &'static str,
    /// Why it has failed.
    pub failure: Option<Failure>,
    /// Its output.
    pub output: Value,
    /// The time that has passed for it.
    pub elapsed_ms: u64,
    /// The steps that have completed, in that order.
    pub completed: Vec<Visit>,
    /// What its steps have asked, in that order.
    pub requests: Vec<Visit>,
}

/// The names under which a script may have the answers for a step, in the order in which they are tried.
#[must_use]
pub fn names(definition: &Definition, node: u16) -> Vec<String> {
    let node = &definition.nodes[usize::from(node)];
    // An answer under the name of the queue is meant for a tool.
    if lists_tools(definition, &node.name) {
        return vec![node.name.clone()];
    }
    let tool = definition.nodes.iter().find_map(|agent| match &agent.kind {
        NodeKind::Agent { tools, .. } => tools.iter().find(|(_, block)| *block == node.block),
        _ => None,
    });
    let other = match (workflow::Spec::parse(&node.spec).map(|spec| spec.task), &node.kind) {
        (Ok(workflow::Task::Agent(agent)), _) => Some(agent.role),
        (Ok(workflow::Task::Child { workflow, .. }), _) => Some(workflow),
        (_, NodeKind::Task { queue }) => Some(queue.clone()),
        _ => None,
    };
    [Some(node.name.clone()), tool.map(|(name, _)| name.clone()), other].into_iter().flatten().collect()
}

/// Whether the compiler has added the step with this id, to ask a worker for the tools of an agent.
fn lists_tools(definition: &Definition, id: &str) -> bool {
    !crate::listings::listed_tools(definition, id).is_empty()
}

/// Runs a session until it has ended, or nothing more can happen.
///
/// # Errors
///
/// The script does not fit the session: for example, it has no answer for a step.
pub fn run(definition: &Definition, script: Script) -> Result<Run, String> {
    let mut definition = definition.clone();
    // The script has the output of a child, so there is no other session.
    for node in definition.nodes.iter_mut().filter(|node| node.kind == NodeKind::Child) {
        node.kind = NodeKind::Work;
    }
    let declared = workflow::declared(&definition.source);
    let input = declared.inputs.complete(script.input).map_err(|mismatch| mismatch.to_string())?;
    check_keys(&declared.admission, &input).map_err(|error| error.to_string())?;
    let mut session = Session {
        id: SessionId::new(RegionId(0), ShardId(0), 1),
        definition: Arc::new(definition),
        tables: MemoryTables::default(),
        now: START,
        commands: 0,
        ready: VecDeque::new(),
        answers: script.answers.into_iter().map(|(name, answers)| (name, answers.into())).collect(),
        requests: Vec::new(),
    };
    session.start(&input)?;
    session.proceed(script.events.into())?;
    session.finish()
}

/// Refuses an input of which a node could not make the workflow's keys.
fn check_keys(admission: &DeclaredAdmission, input: &Value) -> Result<(), evaluate::Error> {
    let field = if admission.is_conversation { "conversation.name" } else { "lock.key" };
    let lock = admission.lock.iter().map(|lock| Template::name(field, &lock.key));
    let fairness = admission.fairness.iter().map(|(key, _)| Template::name("fairness.key", key));
    let variables = serde_json::json!({"input": input});
    // A start may bring its own keys, and then needs no input for them.
    let mut errors = lock.chain(fairness).filter_map(|template| template.render(&variables).err());
    errors.find(|error| matches!(error, evaluate::Error::Unfit { .. })).map_or(Ok(()), Err)
}

struct Session {
    id: SessionId,
    definition: Arc<Definition>,
    tables: MemoryTables,
    now: Timestamp,
    commands: u32,
    ready: VecDeque<Work>,
    answers: BTreeMap<String, VecDeque<Answer>>,
    requests: Vec<Visit>,
}

impl Session {
    fn values(&self) -> Values<'_, MemoryTables> {
        Values::new(&self.tables, self.id, &self.definition)
    }

    fn apply(&mut self, command: Command) -> Result<(), String> {
        self.commands += 1;
        if self.commands > COMMANDS_MAX {
            return Err(format!("the session has not ended after {COMMANDS_MAX} steps and timers"));
        }
        let output = machine::apply(&mut self.tables, &Input { now: self.now, command });
        let work = |effect| if let Effect::Dispatch(work) = effect { Some(work) } else { None };
        self.ready.extend(output.effects.into_iter().filter_map(work));
        match output.outcome {
            // A step may be recalled while its answer is on the way.
            Outcome::Refused(Refusal::Stale { .. }) => Ok(()),
            Outcome::Refused(Refusal::TooLarge { what, limit }) => {
                Err(format!("{what} exceeds {limit} in a test"))
            }
            Outcome::Refused(refusal) => Err(format!("the session has refused that: {refusal:?}")),
            _ => Ok(()),
        }
    }

    fn start(&mut self, input: &Value) -> Result<(), String> {
        self.apply(Command::Finalize { machine_version: machine::MACHINE_VERSION })?;
        self.apply(Command::PutDefinition(Arc::clone(&self.definition)))?;
        self.apply(Command::StartSession(Arc::new(StartSession {
            session: self.id,
            tenant: "default".into(),
            workflow: self.definition.name.clone(),
            version: 0,
            definition: self.definition.hash,
            input: input.to_string().into(),
            labels: Vec::new(),
            limits: self.definition.limits,
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        })))
    }

    /// At the same time, answers come first, then timers, then the script's events.
    fn proceed(&mut self, mut events: VecDeque<(u64, Event)>) -> Result<(), String> {
        let (mut outcomes, mut sent) = (BTreeMap::new(), 0_u32);
        while self.tables.session(self.id).is_some_and(|row| !row.status.is_ended()) {
            while let Some(work) = self.ready.pop_front() {
                if let Some((delay_ms, outcome)) = self.resolve(work)? {
                    outcomes.insert((self.now.plus_millis(delay_ms), sent), outcome);
                    sent += 1;
                }
            }
            let key = |at| Key::Timer(Timestamp(at), SessionId::default(), TimerKind::Deadline);
            let timer = match self.tables.scan(&key(0), &key(u64::MAX), 1).pop() {
                Some((Key::Timer(at, ..), _)) => Some(at),
                _ => None,
            };
            let outcome = outcomes.first_key_value().map(|((at, _), _)| *at);
            let event = events.front().map(|(after_ms, _)| START.plus_millis(*after_ms));
            let Some(next) = [outcome, timer, event].into_iter().flatten().min() else { break };
            self.now = self.now.max(next);
            if let Some(entry) = outcomes.first_entry().filter(|_| outcome == Some(next)) {
                self.apply(Command::ResolveStep(entry.remove()))?;
            } else if timer == Some(next) {
                self.apply(Command::FireTimers)?;
            } else if let Some((_, event)) = events.pop_front() {
                self.happen(event)?;
            }
        }
        let late = |(_, event): (u64, Event)| Err(format!("the session has ended before {event:?}"));
        // A failure says more than what it has prevented.
        let has_failed = self.tables.session(self.id).is_some_and(|row| row.error.is_some());
        events.pop_front().filter(|_| !has_failed).map_or(Ok(()), late)
    }

    fn happen(&mut self, event: Event) -> Result<(), String> {
        let session = self.id;
        let command = match event {
            Event::Signal(name, payload) => Command::Signal {
                session,
                name,
                payload: payload.to_string().into(),
                id: self.commands.into(),
            },
            Event::Cancel => Command::Cancel { session, reason: String::new() },
            Event::Decide(name, decision) => {
                let waiting = machine::inbox(&self.tables, "default", None, COMMANDS_MAX as usize);
                let step = waiting.iter().map(|entry| entry.step).find(|step| self.is_named(*step, &name));
                let step =
                    step.ok_or_else(|| format!("`{name}` does not wait for an approval at that time"))?;
                // Each decision is that of another person.
                let by = format!("person-{}", self.commands);
                let approver =
                    Approver { subject: by.clone(), role: String::new(), credential: String::new() };
                let approver = Some(Box::new(approver));
                Command::Approve {
                    session,
                    step: Some(step),
                    approval: Approval { decision, by, approver, question: None },
                }
            }
        };
        self.apply(command)
    }

    fn is_named(&self, step: StepId, name: &str) -> bool {
        self.values().is_approval(step)
            && (self.values().path(step) == name
                || names(&self.definition, step.node).iter().any(|of| of == name))
    }

    fn finish(mut self) -> Result<Run, String> {
        let requests = std::mem::take(&mut self.requests);
        let (values, row) = (self.values(), self.tables.session(self.id).ok_or("the session is gone")?);
        let (mut completed, mut failure) = (Vec::new(), None);
        for event in (0..row.next_seq.0).filter_map(|seq| self.tables.event(self.id, Seq(seq))) {
            match (event.data, event.step) {
                (EventData::SessionFailed { failure: found }, _) => failure = Some(found),
                (EventData::StepCompleted { .. }, Some(step)) => {
                    let row =
                        self.tables.step(self.id, step).filter(|row| row.status == StepStatus::Completed);
                    let value = row.and_then(|row| values.output(row.output).ok()).unwrap_or_default();
                    completed.push(Visit { node: step.node, path: values.path(step), value });
                }
                _ => {}
            }
        }
        Ok(Run {
            status: row.status.name(),
            failure,
            output: values.session_output().map_err(|error| error.to_string())?,
            elapsed_ms: self.now.as_millis() - START.as_millis(),
            completed,
            requests,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_tools_of_a_worker_need_only_their_own_answers() {
        let source = "name: w
steps:
  - id: desk
    agent: {role: r, prompt: p, tools: [{mcp: {queue: shop, tools: [track]}}]}
";
        let definition = workflow::compile("w", source).unwrap();
        let answer = |reply| Answer { reply, delay_ms: 0, usage: Usage::default() };
        let say = |text: &str| answer(Reply::Value(text.into()));
        for name in ["track", "shop"] {
            let desk = vec![answer(Reply::Calls(vec![("track".into(), json!({}))])), say("done")];
            let answers = [("desk".to_owned(), desk), (name.to_owned(), vec![say("first"), say("second")])];
            let script = Script { input: json!({}), answers: answers.into(), events: Vec::new() };
            let run = run(&definition, script).unwrap();
            assert_eq!(run.status, "completed");
            assert!(run.completed.iter().any(|visit| visit.value == "first" && visit.path != "desk_tools_1"));
        }
    }

    #[test]
    fn a_null_in_a_name_or_a_request_fails_as_on_a_node() {
        let run = |rest: &str| {
            let definition = workflow::compile("w", &format!("name: w\n{rest}")).unwrap();
            run(&definition, Script { input: json!({"id": null}), ..Script::default() })
        };
        for (step, code) in [
            ("http: {get: 'https://h.example/{{ input.id }}'}", "invalid_request"),
            ("memory: {namespace: 'c-{{ input.id }}', read: k}", "invalid_memory"),
        ] {
            assert_eq!(run(&format!("steps: [{{id: a, {step}}}]")).unwrap().failure.unwrap().code, code);
        }
        let refusal = run("lock: {key: '{{ input.id }}'}\nsteps: [{id: a, value: '1'}]").unwrap_err();
        assert!(refusal.starts_with("lock.key: "), "{refusal}");
    }
}
