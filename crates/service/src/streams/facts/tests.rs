//! Tests of what the events of a session say about its tools, approvals and pauses.

use std::sync::Arc;

use machine::{
    Admission, Approval, Command, Decision, Durability, Effect, Failure, FailureClass, Input, MemoryTables,
    NewWait, Opening, Pause, PauseReason, Resolution, ResolveStep, Resume, SessionLimits, StartSession, Work,
};
use serde_json::json;

use super::*;
use crate::{
    counting::id,
    streams::{open_approvals::OpenApprovals, page::is_taken_for_pause},
};

const SOURCE: &str = "
name: w
steps:
  - id: desk
    agent:
      role: r
      prompt: p
      tools:
        - {name: lookup, description: d, task: {queue: q}}
        - name: refund
          description: d
          steps:
            - {id: shown, value: arguments}
            - {id: ok, wait: {approval: shown}}
        - {name: ship, description: d, steps: [{id: a, value: '1'}, {id: b, after: [], value: '2'}]}
";

/// Applies a command, and returns the work that follows.
fn apply_at(tables: &mut MemoryTables, now_ms: u64, command: Command) -> Vec<Work> {
    let effects = machine::apply(tables, &Input { now: Timestamp::from_millis(now_ms), command }).effects;
    let work = |effect| if let Effect::Dispatch(work) = effect { Some(work) } else { None };
    effects.into_iter().filter_map(work).collect()
}

fn apply(tables: &mut MemoryTables, command: Command) -> Vec<Work> {
    let latest = tables.session(id(0)).map(|row| row.updated_at.0 / 1_000);
    apply_at(tables, latest.unwrap_or(1_000), command)
}

fn resolve(tables: &mut MemoryTables, work: &Work, resolution: Resolution) -> Vec<Work> {
    let (&Work { session, step, dispatch, .. }, started_at) = (work, Timestamp::from_millis(900));
    let resolve = ResolveStep { session, step, dispatch, started_at, resolution, report: None };
    apply(tables, Command::ResolveStep(resolve))
}

/// Lets the model call a tool, and returns the first work of that.
fn call(tables: &mut MemoryTables, agent: &Work, (index, tool): (u16, &str)) -> Vec<Work> {
    let call = providers::ToolCall {
        id: String::new(),
        tool: tool.into(),
        arguments: "{}".into(),
        vendor_data: json!(null),
    };
    let answer = serde_json::to_vec(&Turn { calls: vec![call], ..Turn::default() }).unwrap().into();
    resolve(tables, agent, Resolution::Called { answer, calls: vec![index] })
}

fn failed() -> Resolution {
    let failure = Failure::new(FailureClass::Permanent, "gone", "no such order");
    Resolution::Failed { failure, random: 0, pause: Pause::default() }
}

/// Starts a session, and returns its first work.
fn start(source: &str) -> (MemoryTables, Vec<Work>) {
    let (definition, mut tables) =
        (Arc::new(workflow::compile("w", source).unwrap()), MemoryTables::default());
    apply(&mut tables, Command::Finalize { machine_version: machine::MACHINE_VERSION });
    apply(&mut tables, Command::PutDefinition(Arc::clone(&definition)));
    let start = StartSession {
        session: id(0),
        tenant: "t".into(),
        workflow: "w".into(),
        version: 0,
        definition: definition.hash,
        input: "null".into(),
        labels: Vec::new(),
        limits: SessionLimits::default(),
        durability: Durability::Local,
        idempotency: None,
        admission: Admission::default(),
    };
    let work = apply(&mut tables, Command::StartSession(Arc::new(start)));
    (tables, work)
}

fn events(tables: &MemoryTables) -> Vec<Event> {
    (0..).map_while(|seq| tables.event(id(0), Seq(seq))).collect()
}

/// The facts so far. Also checks that the open approvals follow from the events since the oldest.
fn items(tables: &MemoryTables) -> Vec<StreamItem> {
    let definition = tables.definition(tables.session(id(0)).unwrap().definition).unwrap();
    let facts = Facts { rows: tables, id: id(0), definition: &definition, redactor: &Redactor::default() };
    let (values, events) = (facts.values(), events(tables));
    let (mut approvals, mut items) = (OpenApprovals::default(), Vec::new());
    for event in &events {
        let mut resumed = OpenApprovals::default();
        let unseen = approvals.oldest().unwrap_or(event.seq)..event.seq;
        for earlier in events.iter().filter(|earlier| unseen.contains(&earlier.seq)) {
            resumed.pass(&values, earlier);
        }
        let ended = approvals.pass(&values, event);
        assert_eq!(resumed.pass(&values, event), ended);
        items.extend(ended);
        for entry in facts.of(event).unwrap() {
            let Entry::Fact(item) = entry else { panic!("{entry:?}") };
            items.push(*item);
        }
    }
    items
}

/// The step of each item about an approval, with its decision or `?`.
fn approvals(tables: &MemoryTables) -> Vec<String> {
    let about = items(tables).into_iter().filter(|item| item.r#type.starts_with("approval"));
    about.map(|item| format!("{} {}", item.step.unwrap(), item.decision.as_deref().unwrap_or("?"))).collect()
}

/// Lets all timeouts of these tests pass.
fn fire_timers(tables: &mut MemoryTables) -> Vec<Work> {
    apply_at(tables, 61_000, Command::FireTimers)
}

#[test]
fn the_tools_of_an_agent_are_called_end_fail_and_wait_for_approval() {
    let (mut tables, mut work) = start(SOURCE);
    let mut agent = work.remove(0);
    for resolution in [Resolution::Completed(r#""shipped""#.into()), failed()] {
        let tool = call(&mut tables, &agent, (0, "lookup")).remove(0);
        agent = resolve(&mut tables, &tool, resolution).remove(0);
    }
    let shown = call(&mut tables, &agent, (1, "refund")).remove(0);
    resolve(&mut tables, &shown, Resolution::Completed("20".into()));

    let items = items(&tables);
    assert!(items.iter().all(|item| item.agent.as_deref() == Some("desk")), "{items:?}");
    let [called, shipped, again, gone, refund, waiting] = &items[..] else { panic!("{items:?}") };
    for (call, next, r#type) in [
        (called, shipped, "tool_result"),
        (again, gone, "tool_result"),
        (refund, waiting, "approval_requested"),
    ] {
        assert_eq!((&*call.r#type, &*next.r#type), ("tool_called", r#type));
        assert_eq!((&call.tool, &call.tool_call), (&next.tool, &next.tool_call));
    }
    assert!(called.tool_call != again.tool_call && called.call != again.call);
    assert_eq!((shipped.result.as_deref(), shipped.failed), (Some("shipped"), Some(false)));
    assert!(gone.failed == Some(true) && gone.result.as_ref().unwrap().contains("no such order"));
    assert_eq!(waiting.step.as_deref(), Some("desk#3[0].refund/ok"));
    assert!(waiting.value.as_deref() == Some("20") && waiting.digest.is_some());
}

#[test]
fn a_tool_has_one_result_once_all_its_steps_have_ended() {
    for (last, is_failure) in [(Resolution::Completed("1".into()), false), (failed(), true)] {
        let (mut tables, work) = start(SOURCE);
        let [first, second]: [Work; 2] = call(&mut tables, &work[0], (2, "ship")).try_into().unwrap();
        resolve(&mut tables, &second, Resolution::Completed("2".into()));
        assert_eq!(items(&tables).len(), 1);
        resolve(&mut tables, &first, last);
        let failures: Vec<_> = items(&tables).iter().map(|item| item.failed).collect();
        assert_eq!(failures, [None, Some(is_failure)]);
    }
}

#[test]
fn an_approval_ends_with_its_time_a_step_beside_it_or_its_session() {
    let (mut tables, work) = start(
        "
name: w
steps:
  - id: both
    fork:
      x: [{id: a, value: '1'}, {id: ok, wait: {approval: a}}]
      y: [{id: b, value: '1'}, {id: late, wait: {approval: b, timeout: 1s}}]
    recover: {steps: [{id: c, value: '1'}, {id: again, wait: {approval: c}}]}
",
    );
    for work in &work {
        resolve(&mut tables, work, Resolution::Completed("1".into()));
    }
    let recovery = fire_timers(&mut tables).remove(0);
    resolve(&mut tables, &recovery, Resolution::Completed("1".into()));
    apply(&mut tables, Command::Cancel { session: id(0), reason: String::new() });
    let told = approvals(&tables);
    let expected = ["both.y/late expired", "both.x/ok canceled", "both!1/again ?", "both!1/again canceled"];
    assert_eq!(told[2..], expected, "{told:?}");
}

#[test]
fn a_question_ends_once_when_it_expires_or_is_dropped_decided_or_left() {
    let (mut tables, work) = start("{name: w, steps: [{id: t, task: {queue: q}}]}");
    for (name, for_ms) in [("late", 1_000), ("dropped", 0), ("decided", 0), ("left", 0)] {
        let (kind, value) = (WaitKind::Question, Some("1".into()));
        let wait = NewWait { name: name.into(), kind, for_ms, title: "Pay?".into(), value, role: None };
        resolve(&mut tables, &work[0], Resolution::Opened(Box::new(Opening { wait, child: None })));
    }
    resolve(&mut tables, &work[0], Resolution::Waiting { closed: vec!["dropped".into()] });
    let task = fire_timers(&mut tables).remove(0);
    let question = tables.step(id(0), task.step).unwrap().questions().next().map(|question| question.opened);
    let approval = Approval { decision: Decision::Approve, by: "t".into(), approver: None, question };
    apply(&mut tables, Command::Approve { session: id(0), step: Some(task.step), approval });
    resolve(&mut tables, &task, Resolution::Completed("1".into()));
    let told = approvals(&tables);
    let expected = ["t/dropped canceled", "t/late expired", "t/decided approve", "t/left canceled"];
    assert_eq!(told[4..], expected, "{told:?}");
}

#[test]
fn a_task_is_taken_for_a_pause_whatever_has_happened_since_that_began() {
    let (mut tables, work) = start("{name: w, steps: [{id: t, task: {queue: q}}]}");
    let (session, reason) = (id(0), PauseReason { code: "tokens".into(), limit: 1, spent: 1 });
    let redispatch = || Command::Redispatch(vec![(session, work[0].step)]);
    for command in [
        Command::Pause { session, reason },
        Command::Signal { session, name: "go".into(), payload: "1".into(), id: 1 },
        redispatch(),
        Command::Resume(Box::new(Resume {
            session,
            pause: None,
            raise: SessionLimits::default(),
            by: "t".into(),
        })),
        redispatch(),
    ] {
        apply(&mut tables, command);
    }
    let mut taken = events(&tables);
    taken.retain(|event| matches!(event.data, EventData::StepRedispatched { .. }));
    let for_pause: Vec<_> = taken.iter().map(|event| is_taken_for_pause(&tables, session, event)).collect();
    assert_eq!(for_pause, [true, false]);
    let told = items(&tables);
    let told: Vec<_> = told.iter().map(|item| (&*item.r#type, item.reason.as_deref())).collect();
    assert_eq!(told, [("paused", Some("tokens")), ("resumed", None)]);
}
