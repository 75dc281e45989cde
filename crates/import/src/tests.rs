//! What an import cannot carry has a note, also where a value is missing.

use crate::{File, Kind, Note, Settings, System};

fn notes(system: System, text: &str) -> Vec<Note> {
    crate::workflow(system, &[File { name: "a.yaml", text }], &mut Settings::default()).unwrap().notes
}

fn assert_noted(system: System, text: &str, kind: Kind, reason: &str) {
    let notes = notes(system, text);
    assert!(notes.iter().any(|note| note.kind == kind && note.message.contains(reason)), "{text}: {notes:?}");
}

#[test]
fn an_edge_that_leads_nowhere_is_lost() {
    let source = |edge: &str| {
        format!(
            "nodes: [{{id: a, prompt: p}}, {{id: b, prompt: p}}]\n\
             edges: [{{from: START, to: a}}, {{from: b, to: END}}, {edge}]"
        )
    };
    let routes = |last: &str| format!("{{from: a, routes: [{{condition: 'a == 1', to: b}}, {last}]}}");
    assert_eq!(notes(System::ConfigurableAgents, &source(&routes("{condition: default, to: END}"))), []);
    for (edge, reason) in [
        (routes("{condition: {logic: default}}"), "expected `to`"),
        (routes("{condition: default, to: []}"), "expected `to`"),
        (routes("null"), "expected `to`"),
        ("{from: a}".into(), "expected `to`"),
        ("{from: a, routes: []}".into(), "expected `to`"),
        ("{from: a, parallel: {items_field: a}}".into(), "expected `to`"),
        ("{to: b}".into(), "expected `from`"),
        ("{from: a, loop: {max_iterations: 2}}".into(), "expected `exit_to`"),
        ("{from: a, to: [a, b], loop: {exit_to: b}}".into(), "only the first"),
        (routes("{to: END}") + ", {from: a, parallel: {target_node: b}}", "the only way on"),
    ] {
        assert_noted(System::ConfigurableAgents, &source(&edge), Kind::Lost, reason);
    }
}

#[test]
fn nodes_and_settings_lose_nothing_in_silence() {
    let levels =
        "observability: {logging: {level: info}}\nconfig: {observability: {logging: {level: debug}}}";
    for (node, more, kind, reason) in [
        ("{id: a}", "", Kind::Lost, "a `prompt` or `code`"),
        ("{id: a, code: c, outputs: [x, y]}", "", Kind::Lost, "only the first"),
        ("{id: a, prompt: p, llm: {provider: openai}}", "", Kind::Setup, "no `model`"),
        ("{id: a, prompt: p}", "config: {llm: {temperature: hot}}", Kind::Lost, "expected a number"),
        ("{id: a, prompt: p}", "config: {ab_test: {variants: [{name: v}]}}", Kind::Lost, "a `prompt`"),
        (
            "{id: a, prompt: p}",
            "state: {fields: {x: {type: str, enum: [y]}}}",
            Kind::Lost,
            "only for its type",
        ),
        ("{id: a, prompt: p}", levels, Kind::Lost, "only one `log.level`"),
    ] {
        assert_noted(System::ConfigurableAgents, &format!("nodes: [{node}]\n{more}"), kind, reason);
    }
}

#[test]
fn an_agent_of_orka_that_lacks_its_parts_is_lost() {
    let inner = "internal_workflow: {agents: [{id: c, type: openai-answer}]}";
    for (fields, reason) in [
        ("type: router, params: {decision_key: a}".into(), "`params.routing_map`"),
        ("type: router, params: {decision_key: a, routing_map: {x: null}}".into(), "names no agent"),
        ("type: fork".into(), "`targets`"),
        ("type: loop".into(), "`internal_workflow`"),
        (format!("type: loop, score_extraction_pattern: '(', {inner}"), "not valid here"),
        ("type: memory, config: {operation: write}".into(), "expected a preset"),
    ] {
        let text = format!(
            "orchestrator: {{id: w, agents: [a, b], memory_preset: eternal}}\n\
             agents: [{{id: a, type: openai-answer}}, {{id: b, {fields}}}]"
        );
        assert_noted(System::Orka, &text, Kind::Lost, reason);
    }
}
