//! The workflow language: what compiles, and the message for each error.

mod calls;
mod fuzz;
mod large;
mod profiles;
mod reference;
mod schema;

use workflow::{BUILTIN, compile};

const HEAD: &str = "name: w\nsteps:\n";

fn errors_of(source: &str) -> String {
    match compile("w.yaml", source) {
        Ok(_) => panic!("compiles:\n{source}"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn the_built_in_workflows_compile() {
    for (name, source) in BUILTIN {
        let definition = compile(name, source).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(definition.name, name);
        definition.check().unwrap_or_else(|invalid| panic!("{invalid:?}"));
    }
}

#[test]
fn the_digest_depends_only_on_the_source() {
    let source = format!("{HEAD}  - id: a\n    value: \"1\"\n");
    let (one, two) = (compile("x", &source).unwrap(), compile("y", &source).unwrap());
    assert_eq!(one.hash, two.hash);
    assert_ne!(one.hash, compile("x", &format!("{source}\n")).unwrap().hash);
}

#[test]
fn errors_have_their_line_and_a_message() {
    let cases = [
        ("  - id: a\n    valeu: \"1\"\n", "w.yaml:4:", "valeu"),
        ("  - id: a\n    value: \"1 +\"\n", "w.yaml:4:", "expression"),
        ("  - id: a\n    value: \"steps.b.output\"\n", "w.yaml:4:", "unknown step `b` (did you mean `a`?)"),
        ("  - id: a\n    value: \"x\"\n", "w.yaml:4:", "unknown variable `x`"),
        ("  - {id: a, task: {queue: q, imput: '1'}}\n", "w.yaml:3:", "imput"),
        ("  - {id: a, task: {queue: 'a b'}}\n", "w.yaml:3:", "a queue's name must be"),
        ("  - {id: a, task: {queue: q, input: steps.x.output}}\n", "w.yaml:3:", "unknown step `x`"),
        ("  - id: a\n  - id: b\n    value: \"1\"\n", "w.yaml:3:", "must have one of agent, task, value"),
        ("  - id: a\n    value: \"1\"\n    wait: {for: 1s}\n", "w.yaml:3:", "found value and wait"),
        ("  - id: a\n    value: \"1\"\n  - id: a\n    value: \"1\"\n", "w.yaml:5:", "duplicate step id"),
        ("  - id: a-b\n    value: \"1\"\n", "w.yaml:3:", "must not contain `-`"),
        ("  - id: a\n    wait: {for: 5 minutes}\n", "w.yaml:4:", "expected a duration"),
        ("  - id: a\n    after: [c]\n    value: \"1\"\n", "w.yaml:4:", "unknown step `c`"),
        (
            "  - id: a\n    map: {items: input.x, parallel: 0, steps: [{id: b, value: \"1\"}]}\n",
            "w.yaml:4:",
            "1 and 256",
        ),
        ("  - id: a\n    loop: {until: \"true\", steps: []}\n", "w.yaml:4:", "must not be empty"),
        ("  - id: a\n    agent: {role: r, prompt: \"{{ nope }}\"}\n", "w.yaml:4:", "unknown variable `nope`"),
        (
            "  - id: a\n    agent: {role: r, prompt: p, cache: 4 hours}\n",
            "w.yaml:4:",
            "cache must be true, false or",
        ),
        ("  - id: a\n    agent: {role: r, prompt: \"{% for %}\"}\n", "w.yaml:4:", "template"),
        ("  - id: a\n    retry: {max_attempts: 0}\n    value: \"1\"\n", "w.yaml:4:", "between 1 and 1000"),
        ("  - id: [a]\n    value: \"1\"\n", "w.yaml:3:", ""),
    ];
    for (steps, place, message) in cases {
        let error = errors_of(&format!("{HEAD}{steps}"));
        assert!(
            error.lines().count() == 1 && error.starts_with(place) && error.contains(message),
            "{steps}\n→ {error}\nexpected {place}…{message}"
        );
    }
}

/// Each error would otherwise only appear at run time, after earlier steps were paid for.
#[test]
fn all_errors_are_reported_at_once() {
    let source = r#"name: w
inputs: {files: {type: list, default: 1_000}}
steps:
  - {id: plan, value: '1'}
  - {id: b, agent: {role: r, prompt: "{{ steps.plan.output | tojsn }} {{ steps.late }} {{ item }}"}}
  - {id: c, value: 'lenght(input.file)', retry: {max_attempt: 2, jitter: 3}}
  - {id: d, agent: {role: r, prompt: Read steps.md, output: {schema: {type: strng}}}}
  - {id: e, agent: {role: r, prompt: x, output: {schema: {type: string, pattern: '('}}}}
  - {id: f, wait: {approval: late}}
  - {id: late, loop: {until: last.x && iteration > 1, steps: [{id: g, value: steps.late.output}]}}
"#;
    let errors = compile("w.yaml", source).unwrap_err();
    let expected = [
        (2, "input `files`: expected a list as default, found \"1_000\""),
        (5, "template: unknown filter `tojsn` (did you mean `tojson`?)"),
        (5, "template: step `late` may not have run yet"),
        (5, "template: `item` and `index` are only available in a map"),
        (6, "expression: unknown function `lenght`"),
        (6, "expression: unknown input `file` (did you mean `files`?)"),
        (6, "unknown field `max_attempt` (did you mean `max_attempts`?)"),
        (6, "jitter must be between 0 and 1"),
        (7, "invalid JSON Schema: at \"/type\""),
        (8, "invalid JSON Schema: at \"/pattern\""),
        (9, "approval: step `late` may not have run yet"),
        (10, "expression: step `late` cannot refer to its own output"),
    ];
    let found: Vec<_> = errors.iter().map(|error| (error.line, error.message.as_str())).collect();
    assert_eq!(found.len(), expected.len(), "{errors}");
    for ((line, message), (found_line, found)) in expected.iter().zip(&found) {
        assert!(line == found_line && found.starts_with(message), "{line}: {message}\n{errors}");
    }
}

#[test]
fn approvals_say_who_may_decide() {
    let wait = |wait: &str| {
        compile("w", &format!("name: w\nsteps: [{{id: a, value: '1'}}, {{id: b, wait: {{{wait}}}}}]"))
    };
    let rule = machine::ApprovalRule { role: Some("finance".into()), excludes_starter: true, count: 2 };
    let definition = wait("approval: a, by: {role: finance, not: starter, count: 2}").unwrap();
    assert_eq!(definition.approval_rules().collect::<Vec<_>>(), [&rule]);
    for (text, expected) in [
        ("approval: a, by: {count: 0}", "count: expected 1 to 10"),
        ("approval: a, by: {count: 11}", "count: expected 1 to 10"),
        ("approval: a, by: {not: ann}", "not: expected `starter`"),
        ("approval: a, by: {role: ''}", "role: expected a name"),
        ("approval: a, by: {rolle: a}", "did you mean `role`"),
        ("approval: a, by: {}", "at least one of role, not, count"),
        ("approval: a, by: finance", "a mapping"),
        ("signal: go, by: {count: 2}", "only an approval"),
    ] {
        let errors = wait(text).unwrap_err().to_string();
        assert!(errors.contains(expected), "{text}: {errors}");
    }

    let tool = |options: &str| {
        let tool =
            format!("{{name: pay, description: Pays., http: {{post: 'https://pay.example/'}}, {options}}}");
        compile("w", &format!("name: w\nsteps: [{{id: a, agent: {{role: r, prompt: x, tools: [{tool}]}}}}]"))
    };
    assert_eq!(tool("approve: always, approve_by: {count: 2}").unwrap().approval_rules().count(), 1);
    assert!(tool("approve_by: {count: 2}").unwrap_err().to_string().contains("no effect without `approve`"));
}

#[test]
fn tool_steps_can_use_the_arguments() {
    let source = r#"name: w
inputs: {order: {type: string}}
steps:
  - id: desk
    agent:
      role: support
      prompt: "{{ input.order }}"
      tools:
        - {name: look-up, description: Looks up an order., task: {queue: orders}}
        - name: refund
          description: Pays money back.
          arguments: {type: object, properties: {amount: {type: number}}}
          steps: [{id: ask, value: "{'order': input.order, 'amount': arguments.amount}"}, {id: may, wait: {approval: ask}}]
"#;
    compile("w", source).unwrap_or_else(|errors| panic!("{errors}"));
    let cases = [
        ("arguments.amount", "input.amount", "unknown input `amount`"),
        ("{{ input.order }}", "{{ arguments.order }}", "`arguments` is only available in a tool"),
        ("name: look-up", "name: refund", "duplicate tool name `refund`"),
        ("name: look-up", "name: look up", "a tool's name must be a letter followed by"),
        ("task: {queue: orders}", "tsak: {queue: orders}", "unknown field `tsak` (did you mean `task`?)"),
        (
            "task: {queue: orders}",
            "steps: [], task: {queue: orders}",
            "a tool must have either `task` or `steps`",
        ),
        ("task: {queue: orders}", "approve: always, task: {queue: orders}", "`approve` is only for `http`"),
        ("type: object, properties", "type: string, properties", "a JSON Schema with `type: object`"),
        ("type: number", "type: nmber", "invalid JSON Schema"),
        ("role: support", "role: support, turns: 1", "turns must be between 2 and 1000"),
        ("role: support", "role: support\n      calls: 0", "calls must be at least 1"),
        ("      tools:", "      tolls:", "unknown field `tolls` (did you mean `tools`?)"),
    ];
    for (from, to, message) in cases {
        let to = to.replace(", turns", "\n      turns");
        let error = errors_of(&source.replace(from, &to));
        assert!(error.contains(message), "{to}: {error}");
    }
    let error = errors_of("name: w\nsteps: [{id: a, agent: {role: r, prompt: p, parallel: 2}}]");
    assert!(error.contains("parallel requires `tools`"), "{error}");
}

/// A node of release 0.4 reads `hold` from the stored source, and would take this for no time at all.
#[test]
fn a_duration_with_a_fraction_needs_feature_level_5() {
    let source = |hold: &str| format!("lock: {{key: k, hold: {hold}}}\n{HEAD}  - {{id: a, value: '1'}}\n");
    assert_eq!(["90s", "1.5m"].map(|hold| compile("w", &source(hold)).unwrap().level_min), [4, 5]);
    assert_eq!(workflow::declared(&source("1.5m")).admission.lock.unwrap().hold_ms, 90_000);
}

#[test]
fn more_than_500_turns_need_feature_level_4() {
    let level = |turns: u16| {
        let tools = "[{name: t, description: A tool., task: {queue: q}}]";
        let agent = format!("{{role: r, prompt: p, turns: {turns}, tools: {tools}}}");
        compile("w", &format!("name: w\nsteps: [{{id: a, agent: {agent}}}]")).unwrap().level_min
    };
    assert_eq!([500, 501, 1_000].map(level), [0, 4, 4]);
}

#[test]
fn steps_can_use_outputs_that_exist_on_every_path() {
    let source = r#"name: w
steps:
  - {id: a, value: '1'}
  - {id: b, after: [a], value: steps.a.output}
  - {id: c, after: [a], value: steps.a.output}
  - id: d
    after: [b, c]
    map:
      items: '[steps.b.output, steps.c.output]'
      steps:
        - {id: e, value: "item + index + steps.a.output"}
        - id: f
          loop: {until: steps.g.output > iteration, steps: [{id: g, value: 'last == null ? steps.e.output : 1'}]}
"#;
    compile("w", source).unwrap_or_else(|errors| panic!("{errors}"));
    let error =
        errors_of(&source.replace(
            "after: [a], value: steps.a.output}\n  - id",
            "after: [a], value: steps.b.output}\n  - id",
        ));
    assert!(error.starts_with("w.yaml:5:") && error.contains("step `b` may not have run"), "{error}");
}

#[test]
fn dependency_cycles_are_reported_with_their_steps() {
    let error = errors_of(
        "name: w\nsteps:\n  - {id: a, after: [c], value: \"1\"}\n  - {id: b, after: [a], value: \"1\"}\n  - {id: c, \
         after: [b], value: \"1\"}\n",
    );
    assert!(error.contains("dependency cycle"), "{error}");
    for step in ["a", "b", "c"] {
        assert!(error.contains(step), "{error}");
    }
}

#[test]
fn workflow_sizes_are_limited() {
    let many = |count: usize| {
        let steps: String = (0..count).map(|i| format!("  - {{id: s{i}, value: \"1\"}}\n")).collect();
        format!("{HEAD}{steps}")
    };
    assert_eq!(compile("w", &many(10_000)).unwrap().nodes.len(), 10_000);
    assert!(errors_of(&many(10_001)).contains("more than 10000 steps"));

    let deep = |levels: usize| {
        let innermost = r#"{"id": "s", "value": "1"}"#.to_owned();
        let step = (1..levels).fold(innermost, |inner, _| {
            format!(r#"{{"id": "s", "loop": {{"until": "true", "max_iterations": 1, "steps": [{inner}]}}}}"#)
        });
        format!(r#"{{"name": "w", "steps": [{step}]}}"#)
    };
    compile("w", &deep(16)).unwrap();
    assert!(errors_of(&deep(17)).contains("nested at most 16 deep"), "{}", errors_of(&deep(17)));
    assert!(errors_of(&format!("{HEAD}# {}\n", "x".repeat(1_100_000))).contains("at most"));
}

#[test]
fn the_length_of_branch_names_is_limited() {
    let fork = |name: &str| format!("{HEAD}  - id: f\n    fork:\n      {name}: [{{id: s, value: '1'}}]\n");
    compile("w", &fork("2nd opinion")).unwrap();
    compile("w", &fork(&"b".repeat(128))).unwrap();
    let error = errors_of(&fork(&"b".repeat(129)));
    assert_eq!(error, "w.yaml:5:7: a branch's name can have at most 128 bytes; found 129");
}

#[test]
fn invalid_yaml_is_rejected() {
    for (source, expected) in [
        ("", "w.yaml:1:1: expected a workflow: a mapping; found nothing"),
        ("name: [", "w.yaml:1:7: unclosed bracket"),
        ("- 1\n- 2", "w.yaml:1:1: expected a workflow: a mapping; found a list"),
        ("\u{0}", "w.yaml:1:1: unexpected character"),
        ("name: w\nname: w\nsteps: []", "w.yaml:2:1: duplicate mapping key: name"),
    ] {
        let errors = errors_of(source);
        assert!(errors.starts_with(expected), "{errors}");
    }
}

#[test]
fn an_unknown_field_names_each_accepted_field_once() {
    let tool = "{name: t, description: d, arguments: {type: object}, task: {queue: q}}";
    let source =
        format!("name: w\nsteps: [{{id: a, agent: {{role: r, prompt: p, colour: red, tools: [{tool}]}}}}]");
    let error = compile("w", &source).unwrap_err();
    let names: Vec<&str> = error[0].message.split_once(" accepts ").unwrap().1.split(", ").collect();
    let distinct: std::collections::BTreeSet<_> = names.iter().collect();
    assert!(names.contains(&"tools") && distinct.len() == names.len(), "{names:?}");
}

#[test]
fn locks_priorities_and_error_need_feature_level_4_and_are_checked() {
    let with = |fields: &str| format!("{fields}\n{HEAD}  - {{id: a, value: '1'}}\n");
    let source = with(
        "lock: {key: '{{ input.id }}', limit: 2, hold: 1s}\npriority: high\nfairness: {key: f, weight: 3}",
    );
    assert_eq!(compile("w", &source).unwrap().level_min, 4);
    let declared = workflow::declared(&source).admission;
    assert_eq!(declared.lock.map(|lock| (lock.limit, lock.hold_ms)), Some((2, 1_000)));
    assert_eq!(
        (declared.priority, declared.fairness),
        (Some(machine::Priority::High), Some(("f".into(), Some(3))))
    );
    for (fields, expected) in [
        ("lock: {key: '{{ session.id }}'}", "only `input` is known"),
        ("lock: {key: input.id}", "expected a template, such as \"{{ input.id }}\""),
        ("lock: {key: k, limit: 0}", "between 1 and 1000"),
        ("lock: {key: k, hold: 2d}", "at most 1d"),
        ("lock: {key: k, if_locked: skip}", "one of wait, refuse"),
        ("priority: 1", "one of highest"),
        ("fairness: {key: '', weight: 1}", "1 to 128 bytes"),
    ] {
        let errors = errors_of(&with(fields));
        assert!(errors.contains(expected), "{fields}: {errors}");
    }
    let level = |text: &str| {
        let source = format!(
            "{HEAD}  - {{id: a, value: '1', recover: {{steps: [{{id: error, value: '{text}'}}]}}}}\n"
        );
        compile("w", &source).unwrap().level_min
    };
    assert_eq!((level("error.code"), level("[1].map(error, error)")), (4, 0));
    assert!(
        errors_of(&format!("{HEAD}  - {{id: a, value: error}}\n")).contains("only available in the steps of")
    );
}

#[test]
fn code_measures_its_repairs_from_level_5_and_is_unchanged_below() {
    let [older, newer] =
        [4, 5].map(|level| compile("code", workflow::builtin("code", level).unwrap()).unwrap());
    assert_eq!(older.hash.to_string(), "d40edd61a83e9ec11cbd745933bdc3361b241710ebe97a288a3dd79cf1550d8b");
    assert_eq!((older.level_min < 4, newer.level_min), (true, 5));
    for (definition, expected) in [(older, false), (newer, true)] {
        let node = |name: &str| definition.nodes.iter().find(|node| node.name == name).unwrap();
        let kind = &node("repair").kind;
        assert!(matches!(kind, machine::NodeKind::Loop { repairs, .. } if *repairs == expected), "{kind:?}");
        assert_eq!((node("fix").role.as_deref(), node("repair").role.as_deref()), (Some("recovery"), None));
        assert!(workflow::is_builtin(&definition.source));
    }
}
