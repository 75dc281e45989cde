//! Failed sessions that go on with a corrected workflow.

use std::collections::BTreeSet;

use ids::{StepId, Timestamp};
use machine::{
    DefinitionSearch, EventData, Key, NodeKind, Read as _, Row, ScopeRow, SessionStatus, StepDetail, StepRow,
    StepStatus, pending_effects,
};

use crate::{
    script::Script,
    stages::{history, import, session},
};

/// A workflow with these steps. A word such as `a!` is a step that yields a value.
fn source(steps: &str) -> String {
    let expand = |word: &str| match word.split_once('!') {
        Some((id, rest)) => format!("{{id: {id}, value: '1'}}{rest}"),
        None => word.to_owned(),
    };
    format!("name: w\nsteps: [ {} ]", steps.split(' ').map(expand).collect::<Vec<_>>().join(" "))
}

fn started(steps: &str) -> Script {
    let mut script = Script::new();
    for (line, body) in [("finalize", String::new()), ("define", source(steps)), ("start 1", String::new())] {
        script.run(line, &body);
    }
    script
}

fn correct(script: &mut Script, steps: &str) -> String {
    script.run("define", &source(steps));
    script.run("correct 1", "")
}

fn status(script: &Script) -> SessionStatus {
    script.tables.session(session(1)).unwrap().status
}

/// Resolves pending work until the session ends, and fails the piece with the number `failing`. Maps have two items,
/// loops two iterations, and agents one turn with two calls. Returns the names of the steps that yielded a value.
fn drive(script: &mut Script, failing: Option<usize>) -> Vec<String> {
    let (mut names, mut count) = (Vec::new(), 0);
    while let Some(work) = pending_effects(&script.tables, None, 1).0.first().copied() {
        let definition =
            script.tables.definition(script.tables.session(work.session).unwrap().definition).unwrap();
        let (node, step) = (&definition.nodes[usize::from(work.step.node)], work.step);
        let line = match (&node.kind, script.tables.step(work.session, step).unwrap().detail) {
            _ if failing == Some(count) => format!("fail 1 {step} limit"),
            (NodeKind::Map { .. }, _) => format!("items 1 {step} 1,2"),
            (NodeKind::Branch { .. }, _) => format!("choose 1 {step} 0"),
            (NodeKind::Agent { .. }, StepDetail::None) => format!("call 1 {step} 0,0"),
            (NodeKind::Loop { .. }, StepDetail::Iteration { iteration, .. }) => {
                format!("again 1 {step} {}", iteration < 2)
            }
            _ => {
                names.push(node.name.clone());
                format!("complete 1 {step} 1")
            }
        };
        let result = script.run(&line, "");
        assert!(result.starts_with("done"), "{line}: {result}");
        count += 1;
    }
    names
}

fn completed(script: &Script) -> Vec<(StepId, StepRow)> {
    let rows = script.tables.iter().filter_map(|(key, row)| match (key, row) {
        (Key::Step(_, step), Row::Step(row)) if row.status == StepStatus::Completed => {
            Some((*step, (**row).clone()))
        }
        _ => None,
    });
    rows.collect()
}

/// Checks that every scope that has ended has an output, and that a copy arrives at the same rows.
fn check_ended(script: &Script) {
    let (id, tables) = (session(1), &script.tables);
    let definition = tables.definition(tables.session(id).unwrap().definition).unwrap();
    for (key, row) in tables.iter() {
        if let (Key::Scope(_, scope), Row::Scope(ScopeRow { block, open: 0, .. })) = (key, row) {
            let last = *definition.blocks[usize::from(*block)].nodes.last().unwrap();
            assert_eq!(tables.step(id, StepId::new(*scope, last)).unwrap().status, StepStatus::Completed);
        }
    }
    let (original, mut copied) = (history(tables, id), tables.clone());
    let completions =
        original.events.iter().filter(|event| matches!(event.data, EventData::StepCompleted { .. }));
    let mut seen = BTreeSet::new();
    assert!(completions.into_iter().all(|event| seen.insert(event.step)), "a step has completed twice");
    let (new, _) = import(&mut copied, Timestamp::from_millis(2_000_000), &original, 3);
    assert_eq!(copied.session(new).unwrap().definition, definition.hash);
    for (step, row) in completed(script) {
        assert_eq!(copied.step(new, step), Some(row), "{step}");
    }
}

#[test]
fn a_session_fails_anywhere_and_goes_on_with_any_correction_or_is_refused_unchanged() {
    let map = |steps: &str| format!("{{id: m, map: {{items: input, parallel: 1, steps: [ {steps} ]}}}}");
    let repeat =
        |steps: &str| format!("{{id: l, loop: {{until: 'true', max_iterations: 3, steps: [ {steps} ]}}}}");
    let fork = |steps: &str| format!("{{id: f, fork: {{x: [ {steps} ], y: [ d! ]}}}}");
    let branch =
        |steps: &str| format!("{{id: s, branch: {{cases: [{{when: 'true', steps: [ {steps} ]}}]}}}}");
    let root = |steps: &str| steps.to_owned();
    let containers: [&dyn Fn(&str) -> String; 5] = [&root, &map, &repeat, &fork, &branch];
    let joined = "a!, b!, {id: n, value: '1', after: []}, {id: c, value: '1', after: [b, n]}";
    let edits =
        ["a!, b!, c!, n!", "a!, b!, n!, c!", "a!, b!, n!", "a!, b!", "n!, a!, b!, c!", "a!, c!, b!", joined];
    let (mut corrected, mut refused) = (0, 0);
    for (container, edit) in containers.iter().flat_map(|container| edits.map(|edit| (container, edit))) {
        for failing in 0.. {
            let mut script = started(&format!("first!, {}, final!", container("a!, b!, c!")));
            drive(&mut script, Some(failing));
            if status(&script) == SessionStatus::Completed {
                break;
            }
            let (before, row) = (completed(&script), script.tables.session(session(1)));
            let result = correct(&mut script, &format!("first!, {}, final!", container(edit)));
            if result.starts_with("refused: NotCorrectable") {
                assert_eq!(script.tables.session(session(1)), row);
                script.run("retry 1", "");
                refused += 1;
            } else {
                assert!(result.starts_with("done"), "{result}");
                corrected += 1;
            }
            drive(&mut script, None);
            assert_eq!(status(&script), SessionStatus::Completed, "{}, failing {failing}", container(edit));
            let after = completed(&script);
            assert!(before.iter().all(|step| after.contains(step)), "{}, failing {failing}", container(edit));
            check_ended(&script);
        }
    }
    assert!(corrected > refused && refused > 0, "{corrected} corrected, {refused} refused");
}

#[test]
fn an_agent_keeps_its_turns_and_its_fencing_token_behind_a_new_step() {
    let agent = "{id: g, agent: {role: r, prompt: p, tools: [{name: t, description: d, steps: [ t! ]}]}}";
    let mut script = started(&format!("a!, {agent}"));
    assert_eq!(drive(&mut script, Some(4)), ["a", "t", "t"]);
    let step: StepId = "0.1".parse().unwrap();
    let failed = script.tables.step(session(1), step).unwrap();
    assert!(correct(&mut script, &format!("a!, n!, {agent}")).starts_with("done"));
    assert_eq!(drive(&mut script, None), ["n", "g"]);
    let done = script.tables.step(session(1), step).unwrap();
    assert!(done.dispatch > failed.dispatch && done.detail == failed.detail, "{failed:?} became {done:?}");
    check_ended(&script);
}

#[test]
fn a_refusal_names_the_step() {
    for (edit, expected) in
        [("x!, b!", "\"a\", reason: \"has completed"), ("n!, a!, b!", "cannot wait for `n`")]
    {
        let mut script = started("a!, b!");
        drive(&mut script, Some(1));
        let result = correct(&mut script, edit);
        assert!(result.contains(expected), "{result}");
    }
}

#[test]
fn limits_follow_the_workflow_unless_the_start_set_them_and_old_definitions_stay() {
    let limited = |limits: &str| format!("name: w\nlimits: {limits}\nsteps: [{{id: a, value: '1'}}]");
    let mut script = Script::new();
    script.run("finalize", "");
    script.run("define", &limited("{tokens: 10, steps: 50}"));
    for line in ["start 1 steps=5", "fail 1 0.0 permanent"] {
        script.run(line, "");
    }
    script.run("define", &limited("{tokens: 99, steps: 60}"));
    script.run("correct 1", "");
    let row = script.tables.session(session(1)).unwrap();
    assert_eq!(
        (row.limits.tokens, row.limits.steps, history(&script.tables, session(1)).limits.tokens),
        (99, 5, 10)
    );
    let (unreferenced, _) = DefinitionSearch::new(&script.tables).advance(&script.tables, 100).unwrap();
    assert_eq!((row.definitions().count(), unreferenced), (2, Vec::new()));
}
