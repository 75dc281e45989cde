//! Tests of the facts in the events of an agent's tools.

use std::sync::Arc;

use machine::{
    Admission, Command, Durability, Effect, Failure, FailureClass, Input, MemoryTables, Pause, Resolution,
    ResolveStep, SessionLimits, StartSession, Work,
};
use serde_json::json;

use super::*;
use crate::counting::id;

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
";

/// Applies a command, and returns the work that follows.
fn apply(tables: &mut MemoryTables, command: Command) -> Vec<Work> {
    let effects = machine::apply(tables, &Input { now: Timestamp::from_millis(1_000), command }).effects;
    let work = |effect| if let Effect::Dispatch(work) = effect { Some(work) } else { None };
    effects.into_iter().filter_map(work).collect()
}

fn resolve(tables: &mut MemoryTables, work: &Work, resolution: Resolution) -> Vec<Work> {
    let (&Work { session, step, dispatch, .. }, started_at) = (work, Timestamp::from_millis(900));
    let resolve = ResolveStep { session, step, dispatch, started_at, resolution, report: None };
    apply(tables, Command::ResolveStep(resolve))
}

/// Lets the model call a tool, and returns the first work of that.
fn call(tables: &mut MemoryTables, agent: &Work, (index, tool): (u16, &str)) -> Work {
    let call = providers::ToolCall {
        id: String::new(),
        tool: tool.into(),
        arguments: "{}".into(),
        vendor_data: json!(null),
    };
    let answer = serde_json::to_vec(&Turn { calls: vec![call], ..Turn::default() }).unwrap().into();
    resolve(tables, agent, Resolution::Called { answer, calls: vec![index] }).remove(0)
}

#[test]
fn the_tools_of_an_agent_are_called_end_fail_and_wait_for_approval() {
    let (definition, mut tables) =
        (Arc::new(workflow::compile("w", SOURCE).unwrap()), MemoryTables::default());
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
    let mut agent = apply(&mut tables, Command::StartSession(Arc::new(start))).remove(0);
    let failure = Failure::new(FailureClass::Permanent, "gone", "no such order");
    let failed = Resolution::Failed { failure, random: 0, pause: Pause::default() };
    for resolution in [Resolution::Completed(r#""shipped""#.into()), failed] {
        let tool = call(&mut tables, &agent, (0, "lookup"));
        agent = resolve(&mut tables, &tool, resolution).remove(0);
    }
    let shown = call(&mut tables, &agent, (1, "refund"));
    resolve(&mut tables, &shown, Resolution::Completed("20".into()));

    let facts = Facts { rows: &tables, id: id(0), definition: &definition, redactor: &Redactor::default() };
    let mut items = Vec::new();
    for event in (0..).map_while(|seq| tables.event(id(0), Seq(seq))) {
        for entry in event.step.into_iter().flat_map(|step| facts.of(&event, step).unwrap()) {
            let Entry::Fact(item) = entry else { panic!("{entry:?}") };
            assert_eq!(item.agent.as_deref(), Some("desk"));
            items.push(*item);
        }
    }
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
