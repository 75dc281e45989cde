//! Profiles: what they change, and their errors.

use workflow::{compile, declared, with_profile};

const SOURCE: &str = "\
name: w
inputs: {tone: {type: string, default: plain}}
limits: {steps: 10, tokens: 20}
profile: development  # for now
profiles:
  development: {limits: {steps: 1}}
  staging: {inputs: {tone: {default: formal}}, limits: {tokens: 30}, steps: {ask: {timeout: 5s}}}
  production: {inherits: staging, limits: {steps: 40}}
steps:
  - {id: each, map: {items: '[1]', steps: [{id: ask, agent: {role: r, prompt: p}}]}}
";

#[test]
fn a_profile_has_the_changes_of_those_from_which_it_inherits() {
    assert_eq!(compile("w", SOURCE).unwrap().limits.steps, 1);
    let json = workflow::yaml::parse("w", SOURCE).unwrap().json().to_string();
    for source in [SOURCE, &SOURCE.replace('\n', "\r\n"), &json] {
        let selected = with_profile("w", source, "production").unwrap();
        let definition = compile("w", &selected).unwrap();
        assert_eq!((definition.limits.steps, definition.limits.tokens), (40, 30));
        assert_eq!((definition.nodes[1].timeout_ms, definition.level_min), (5_000, 4));
        assert_eq!(declared(&selected).inputs.complete(serde_json::json!({})).unwrap()["tone"], "formal");
    }
}

#[test]
fn mistakes_in_profiles_have_their_line() {
    for (from, to, expected) in [
        ("staging: {", "staging: {inherits: production, ", "cycle: staging → production → staging"),
        (
            "inherits: staging",
            "inherits: stagin",
            "w:8:26: unknown profile `stagin` (did you mean `staging`?)",
        ),
        ("{limits: {steps: 1}}", "{limit: {steps: 1}}", "w:6:17: unknown field `limit`"),
        ("{limits: {steps: 1}}", "{limits: {steps: one}}", "w:6:33: expected an integer"),
        ("{limits: {steps: 1}}", "{steps: {asks: {}}}", "w:6:25: the workflow has no step `asks`"),
    ] {
        let errors = compile("w", &SOURCE.replace(from, to)).unwrap_err().to_string();
        assert!(errors.contains(expected), "{errors}");
    }
    let error = with_profile("w", SOURCE, "prod").unwrap_err().to_string();
    assert!(error.ends_with("the workflow has development, staging, production"), "{error}");
}
