#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use super::*;

/// The warnings about a workflow in which `request` is approved as `decision`, between these steps.
fn warnings(request: &str, before: &str, behind: &str) -> Vec<String> {
    let source = format!(
        "{{name: w, steps: [{{id: all, map: {{items: input.all, steps: [{{id: request, value: '{request}'}}, {before}
          {{id: decision, wait: {{approval: request}}}}, {behind}]}}}}]}}"
    );
    assert_eq!(crate::compile("w", &source).err(), None);
    crate::warnings("w", &source).into_iter().map(|warning| warning.message).collect()
}

#[test]
fn reading_around_an_approval_is_reported() {
    let copy = "{id: copy, value: steps.request.output.amount},";
    let reported = [
        ("1", "", "{id: a, task: {queue: q, input: steps.request.output}}", "steps.request.output"),
        (
            "1",
            "",
            "{id: a, value: '[steps.request.output.n, steps.decision.status]'}",
            "steps.request.output.n",
        ),
        (
            "1",
            "",
            "{id: a, agent: {role: r, prompt: 'Pay {{ steps.request.output }}'}}",
            "steps.request.output",
        ),
        ("1", "", "{id: a, map: {items: '[1]', steps: [{id: b, value: steps.request}]}}", "steps.request"),
        ("1", "", "{id: second, wait: {approval: request}}", "steps.request.output"),
        ("1", copy, "{id: a, value: steps.copy.output}", "steps.copy.output"),
        ("item", "", "{id: a, value: 'item[\"amount\"]'}", "item.amount"),
        ("item", "", "{id: a, value: '[item.amount, steps.decision.output]'}", "item.amount"),
        (
            "item",
            "{id: fee, task: {queue: q, input: item.amount}},",
            "{id: a, value: steps.fee.output}",
            "steps.fee.output",
        ),
        ("item", "", "{id: a, http: {post: 'https://h.example/{{ item.amount }}'}}", "item.amount"),
        ("{\"n\": input.n}", "", "{id: a, value: input}", "input"),
    ];
    for (request, before, behind, path) in reported {
        let found = warnings(request, before, behind);
        let expected = format!("warning: `{path}` ignores what a person edits in the approval `decision`");
        assert!(matches!(&found[..], [only] if only.starts_with(&expected)), "{behind}: {found:?}");
    }
}

#[test]
fn other_reads_are_not_reported() {
    let silent = [
        ("1", "{id: a, value: steps.decision.output}"),
        (
            "1",
            "{id: a, value: 'steps.decision.status == \"skipped\" ? steps.request.output : steps.decision.output'}",
        ),
        ("1", "{id: a, when: steps.decision.status == 'skipped', value: steps.request.output}"),
        ("1", "{id: a, template: '{{ steps.decision.output }} instead of {{ steps.request.output }}'}"),
        ("1", "{id: a, value: steps.request.status}"),
        ("1", "{id: a, after: [request], value: steps.request.output}"),
        (
            "1",
            "{id: a, map: {items: '[1]', steps: [{id: request, value: '2'}, {id: b, value: steps.request}]}}",
        ),
        ("item", "{id: a, map: {items: steps.decision.output, steps: [{id: b, value: item}]}}"),
        ("input.n", "{id: a, value: input.other}"),
        ("input", "{id: a, value: '{\"input\": [1][0].input}'}"),
        ("input", "{id: a, agent: {role: r, prompt: 'Check the input {{ steps.decision.status }}'}}"),
    ];
    for (request, behind) in silent {
        assert_eq!(warnings(request, "", behind), [""; 0], "{behind}");
    }
    for (name, source) in crate::BUILTIN {
        assert_eq!(crate::warnings(name, source), [], "{name}");
    }
}

fn reach(steps: &str) -> EditReach {
    let definition = crate::compile("w", &format!("{{name: w, steps: [{steps}]}}")).unwrap();
    let edits = Edits::new(&definition);
    (0..).take(definition.nodes.len()).find_map(|node| edits.reach(node)).unwrap()
}

#[test]
fn a_read_depends_on_a_part_of_the_value_also_behind_the_block_of_the_approval() {
    let reach = reach(
        "{id: order, value: input.order},
         {id: check, fork: {main: [
            {id: request, value: steps.order.output}, {id: decision, wait: {approval: request}}]}},
         {id: pay, task: {queue: q, input: input.order.amount}}",
    );
    let found: Vec<_> = reach.unedited.iter().map(|read| (read.path.as_str(), read.part.join("."))).collect();
    assert_eq!(found, [("input.order.amount", "amount".to_owned())]);
}

#[test]
fn an_output_that_no_later_step_reads_is_unused() {
    let asked = "{id: plan, agent: {role: r, prompt: '{{ input }}'}}, {id: decision, wait: {approval: plan}}";
    assert!(reach(asked).is_output);
    assert!(reach(&format!("{asked}, {{id: pay, value: steps.decision.output.n}}")).is_used);
    assert!(!reach(&format!("{asked}, {{id: pay, value: input}}")).is_used);
}

#[test]
fn an_edit_is_followed_out_of_maps_branches_and_children() {
    let review =
        |value| format!("{{id: request, value: {value}}}, {{id: decision, wait: {{approval: request}}}}");
    let paths = |reach: &EditReach| reach.unedited.iter().map(|read| read.path.clone()).collect::<Vec<_>>();
    let map = format!("{{id: all, map: {{items: input.all, steps: [{}]}}}}", review("item"));
    let branch =
        format!("{{id: all, branch: {{cases: [{{when: 'true', steps: [{}]}}]}}}}", review("input.all"));
    for block in [map, branch] {
        let ignored =
            reach(&format!("{{id: copy, value: input.all}}, {block}, {{id: pay, value: steps.copy.output}}"));
        assert_eq!(
            (ignored.is_used, ignored.is_output, paths(&ignored)),
            (false, false, vec!["steps.copy.output".into()])
        );
        let used = reach(&format!("{block}, {{id: pay, value: steps.all.output}}"));
        assert!(used.is_used && used.unedited.is_empty());
    }
    let parent = "{name: w, steps: [{id: review, child: {workflow: review, input: input.refund}},
        {id: pay, value: '[steps.review.output, input.refund.amount, input.other]'}]}";
    let parent = crate::compile("w", parent).unwrap();
    let in_parent = Edits::new(&parent).reach_from_child(0, &reach(&review("input.amount")));
    assert_eq!((in_parent.is_used, paths(&in_parent)), (true, vec!["input.refund.amount".into()]));
}

#[test]
fn a_template_is_as_strict_as_the_name_that_it_ends_in() {
    let text = "{id: text, template: 'c-{{ input.id }}'}";
    let read = |path: &str| format!("{{id: read, memory: {{namespace: '{{{{ {path} }}}}', read: k}}}}");
    let fork = format!("{{id: b, fork: {{one: [{text}], two: [{{id: other, value: '1'}}]}}}}");
    for (steps, is_strict) in [
        (format!("{text}, {}", read("input.other")), false),
        (format!("{text}, {}", read("steps.text.output")), true),
        (
            format!(
                "{{id: b, branch: {{cases: [{{when: 'true', steps: [{text}]}}]}}}}, {}",
                read("steps.b.output")
            ),
            true,
        ),
        (format!("{fork}, {}", read("steps.b.output.one")), true),
        (format!("{fork}, {}", read("steps.b.output.two")), false),
        (
            format!("{text}, {{id: m, map: {{items: '[steps.text.output]', steps: [{}]}}}}", read("item")),
            true,
        ),
    ] {
        let definition = crate::compile("w", &format!("{{name: w, steps: [{steps}]}}")).unwrap();
        let (node, _) = (0..).zip(&definition.nodes).find(|(_, node)| node.name == "text").unwrap();
        let templates = Purposes::new(&definition).templates(node, &"c-{{ input.id }}".into());
        assert_eq!(
            templates[0].render(&serde_json::json!({"input": {"id": null}})).is_err(),
            is_strict,
            "{steps}"
        );
    }
}
