//! The JSON Schema of workflow files accepts the fields and keywords that the parser accepts.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use workflow::{BUILTIN, evaluate::check_schema, yaml};

/// Has every kind of mapping, in each of its forms.
const SAMPLE: &str = r#"
name: w
inputs: {a: {type: string}}
limits: {steps: 100}
retry: {max_attempts: 2}
lock: {key: k}
fairness: {key: k}
profiles: {p: {retention: 1d}}
profile: p
expose: [mcp]
steps:
  - id: a
    agent:
      role: r
      prompt: p
      output: {schema: {type: object}}
      tools:
        - {name: t, description: d, task: {queue: q, resources: {cpus: 1}}}
        - {name: h, description: d, http: {get: "https://example.com/"}}
        - {mcp: {server: s, tools: [m]}}
    recover: {steps: [{id: r, value: 1}]}
  - {id: b, branch: {cases: [{when: true, steps: [{id: c, template: {x: y}}]}]}}
  - {id: d, map: {items: "[]", steps: [{id: e, child: {workflow: w}}]}}
  - {id: f, loop: {until: true, steps: [{id: g, mcp: {server: s, tool: t}}]}}
  - {id: h, wait: {approval: a, by: {count: 2}}}
  - {id: i, memory: {namespace: n, write: w}}
  - {id: j, memory: {namespace: n, search: s}}
  - {id: k, agent: {role: p/m, embed: input}}
"#;
const TALK: &str =
    "{name: w, conversation: {name: c}, steps: [{id: a, agent: {role: r, prompt: p, conversation: true}}]}";

/// The mappings of a value that the schema closes, with the names of their definitions.
fn mappings<'a>(
    root: &'a Value,
    schema: &'a Value,
    value: &Value,
    at: &str,
    found: &mut Vec<(&'a str, String)>,
) {
    if let Some(name) = schema["$ref"].as_str().and_then(|name| name.strip_prefix("#/definitions/")) {
        found.extend(value.is_object().then(|| (name, at.to_owned())));
        mappings(root, &root["definitions"][name], value, at, found);
    }
    for option in ["allOf", "anyOf"].iter().filter_map(|key| schema[key].as_array()).flatten() {
        mappings(root, option, value, at, found);
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        mappings(root, &schema["items"], item, &format!("{at}/{index}"), found);
    }
    for (key, field) in value.as_object().into_iter().flatten() {
        let schema = schema["properties"].get(key).unwrap_or_else(|| &schema["additionalProperties"]);
        mappings(root, schema, field, &format!("{at}/{key}"), found);
    }
}

/// What the parser lists after `marker` when a mapping has this field with a wrong value.
fn listed(sample: &Value, (at, field): (&str, &str), marker: &str) -> BTreeSet<String> {
    let mut sample = sample.clone();
    sample.pointer_mut(at).into_iter().for_each(|mapping| mapping[field] = "?".into());
    let errors = workflow::compile("w", &sample.to_string()).err();
    let lists = errors
        .iter()
        .flat_map(|errors| errors.iter())
        .filter_map(|error| error.message.split_once(marker)?.1.split(';').next());
    lists.flat_map(|list| list.split(", ")).map(str::to_owned).collect()
}

#[test]
fn the_schema_has_the_fields_and_keywords_of_the_parser() {
    let schema = workflow::schema();
    let mut parser: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for source in [SAMPLE, TALK, BUILTIN[0].1] {
        workflow::compile("w", source).unwrap();
        let (sample, mut found) = (yaml::parse("w", source).unwrap().json(), Vec::new());
        check_schema(&schema, &sample).unwrap();
        mappings(&schema, &schema, &sample, "", &mut found);
        for (name, at) in found {
            parser.entry(name.to_owned()).or_default().extend(listed(&sample, (&at, "unknown"), " accepts "));
            for (field, property) in schema["definitions"][name]["properties"].as_object().unwrap() {
                if let Some(keywords) = property["enum"].as_array() {
                    let keywords = keywords.iter().map(|keyword| keyword.as_str().unwrap().to_owned());
                    let known = parser.entry(format!("{name}.{field}")).or_default();
                    known.extend(listed(&sample, (&at, field), "expected one of "));
                    assert!(known.is_empty() || *known == keywords.collect(), "{name}.{field}: {known:?}");
                }
            }
        }
    }
    assert!(parser.values().all(|known| !known.is_empty()), "{parser:?}");
    for (name, definition) in schema["definitions"].as_object().unwrap() {
        let fields = definition["properties"].as_object().map(|fields| fields.keys().cloned().collect());
        assert_eq!(parser.get(name), fields.as_ref(), "{name}");
    }
    check_schema(&schema, &serde_json::json!({"name": "w", "steps": [{"id": "a", "valeu": "1"}]}))
        .unwrap_err();
}
