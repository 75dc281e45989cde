//! The checks of a workflow take time in proportion to its size.

use serde_json::{Value, json};

fn source(count: usize, step: impl Fn(usize) -> Value) -> Value {
    json!({"name": "w", "steps": (0..count).map(step).collect::<Vec<_>>()})
}

#[test]
fn thousands_of_wrong_references_get_their_first_errors() {
    let steps: String = (0..9_999).map(|n| format!("  - {{id: s{n}, value: steps.t{n}.output}}\n")).collect();
    let errors = workflow::compile("w", &format!("name: w\nsteps:\n{steps}")).unwrap_err();
    assert_eq!((errors[0].line, errors.len()), (3, 1_000));
    assert!(errors[0].message.contains("(did you mean `s0`?)"), "{}", errors[0]);
    assert!(!errors[999].message.contains("did you mean"), "{}", errors[999]);
    assert!(errors.to_string().ends_with("and at least 950 more"));
}

#[test]
fn references_follow_every_path_through_a_long_graph() {
    // Two strands, in which each step waits for the two before it.
    let step = |n: usize| {
        let after: Vec<String> =
            [2, 4].iter().filter_map(|back| Some(format!("s{}", n.checked_sub(*back)?))).collect();
        let value = match n {
            0 | 1 => "1".to_owned(),
            299 => "steps.s130.output".to_owned(),
            _ => format!("steps.s{}.output", n % 2),
        };
        json!({"id": format!("s{n}"), "after": after, "value": value})
    };
    let errors = workflow::compile("w", &source(300, step).to_string()).unwrap_err();
    assert!(errors.len() == 1 && errors[0].message.contains("`s130` may not have run"), "{errors}");
}

#[test]
fn a_profile_changes_the_steps_that_it_has_added() {
    let mut document = source(
        2,
        |n| json!({"id": format!("s{n}"), "map": {"items": "input", "steps": [{"id": "a", "value": "1"}]}}),
    );
    let added = json!({"map": {"steps": [{"id": "a", "value": "3"}, {"id": "b", "value": "4"}]}});
    document["profiles"] = json!({"p": {"steps": {"a": {"value": "2"}, "s1": added, "b": {"value": "5"}}}});
    document["profile"] = json!("p");
    let definition = workflow::compile("w", &document.to_string()).unwrap();
    let tasks = definition.nodes[2..].iter().map(|node| workflow::Spec::parse(&node.spec).unwrap().task);
    assert_eq!(tasks.collect::<Vec<_>>(), ["2", "3", "5"].map(|text| workflow::Task::Value(text.to_owned())));
}
