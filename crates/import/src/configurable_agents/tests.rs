//! Gates and MLflow's traces, from the text of a file to the workflow, the settings and the notes.

use serde_json::{Value, json};

use crate::{File, Kind, Settings, System};

struct Outcome {
    workflow: Value,
    settings: Value,
    notes: Vec<(Kind, String)>,
}

impl Outcome {
    fn kinds(&self) -> Vec<Kind> {
        self.notes.iter().map(|(kind, _)| *kind).collect()
    }

    fn rules(&self) -> Vec<&str> {
        let rules = self.settings["alerts"]["custom"].as_array().into_iter().flatten();
        rules.map(|rule| rule["when"].as_str().unwrap()).collect()
    }
}

/// Imports a workflow of one node, with further fields of that node.
fn import(config: &str, node: &str) -> Outcome {
    let text = format!(
        "flow: {{name: memo}}\nnodes: [{{id: a, prompt: p{node}}}]\n\
         edges: [{{from: START, to: a}}, {{from: a, to: END}}]\nconfig: {config}\n"
    );
    let mut settings = Settings::default();
    let files = [File { name: "memo.yaml", text: &text }];
    let imported = crate::workflow(System::ConfigurableAgents, &files, &mut settings).unwrap();
    Outcome {
        workflow: workflow::yaml::parse("", &imported.workflow.unwrap()).unwrap().json(),
        settings: toml::from_str(&settings.to_toml().unwrap_or_default()).unwrap(),
        notes: imported.notes.into_iter().map(|note| (note.kind, note.message)).collect(),
    }
}

fn gates(gates: &str) -> Outcome {
    import(&format!("{{gates: {gates}}}"), "")
}

#[test]
fn gates_that_fail_a_run_are_the_tightest_limits() {
    let outcome = import(
        "{execution: {timeout: 60}, gates: {on_fail: fail, gates: [{metric: cost_usd, max: 0.25}, \
         {metric: cost_usd, max: 0.5}, {metric: total_tokens, max: 900}, {metric: duration_ms, max: 20000}]}}",
        "",
    );
    assert_eq!(outcome.workflow["limits"], json!({"cost_usd": 0.25, "tokens": 900, "duration": "20s"}));
    assert!(outcome.notes.is_empty() && outcome.rules().is_empty(), "{:?}", outcome.notes);
}

#[test]
fn gates_that_only_report_are_alerts_in_both_forms() {
    let listed = gates(
        "[{name: dear, description: Shorten it., metric: cost_usd_avg, threshold: 0.02, action: WARN}, \
         {name: dear, metric: cost_usd_avg, threshold: 0.3, action: BLOCK_DEPLOY}]",
    );
    let when = |max: &str| format!("session_cost_usd{{workflow=memo}}.mean > {max} over 24h for 5m");
    let expected = json!([
        {"name": "memo: dear", "when": when("0.02"), "severity": "warning", "action": "Shorten it."},
        {"name": "memo: dear 2", "when": when("0.3"), "severity": "critical"},
    ]);
    assert_eq!(listed.settings["alerts"]["custom"], expected);
    assert_eq!(listed.kinds(), [Kind::Setup; 2], "{:?}", listed.notes);

    let mapped = gates(
        "{gates: [{metric: duration_ms, max: 1500}, {metric: duration_ms_avg, max: 900}, \
         {metric: p95_duration_ms, max: 1200}, {metric: avg_total_tokens, min: 10}, \
         {metric: success_rate, min: 0.9}, {metric: error_rate, max: 0.1}]}",
    );
    let expected = [
        "session_completion{workflow=memo}.max > 1500ms over 5m",
        "session_completion{workflow=memo}.mean > 900ms over 24h",
        "session_completion{workflow=memo}.p95 > 1200ms over 24h",
        "session_tokens{workflow=memo}.mean < 10 over 24h for 5m",
        "session_completion{workflow=memo}.ratio < 0.9 over 24h",
        "session_completion{workflow=memo}.failed > 0.1 over 24h",
    ];
    assert_eq!(mapped.rules(), expected);
    assert_eq!(mapped.kinds(), [Kind::Setup; 6], "{:?}", mapped.notes);
    assert!(mapped.workflow["limits"].is_null());
}

#[test]
fn a_gate_is_unused_only_if_it_decides_nothing_in_the_original() {
    for (text, kind, reason) in [
        ("[{metric: charm_avg, min_threshold: 0.5, action: FAIL}]", Kind::Unused, "never computes"),
        ("{on_fail: warn, gates: [{metric: charm, min: 0.5}]}", Kind::Unused, "never computes"),
        ("[{metric: cost_usd, max: 1, enabled: false}]", Kind::Unused, "not enabled"),
        ("{on_fail: fail, gates: [{metric: charm, min: 0.5}]}", Kind::Lost, "fails every run"),
        ("{on_fail: warn, gates: [{metric: cost_usd, max: 1}]}", Kind::Lost, "only the mean"),
        ("{on_fail: fail, gates: [{metric: duration_ms, min: 5}]}", Kind::Lost, "no minimum"),
        ("{gates: [{metric: bottleneck_percent, max: 50}]}", Kind::Lost, "no limit or alert"),
        ("[{metric: cost_usd_avg, threshold: 1, action: FAIL}]", Kind::Lost, "no session fails"),
        ("[{metric: cost_usd, max: 1, action: PAGE}]", Kind::Lost, "warn, fail or block_deploy"),
        ("[{metric: cost_usd}]", Kind::Lost, "`max` or `min`"),
    ] {
        let outcome = gates(text);
        assert_eq!(outcome.kinds(), [kind], "{text}: {:?}", outcome.notes);
        assert!(outcome.notes[0].1.contains(reason), "{text}: {:?}", outcome.notes);
    }
}

#[test]
fn traces_for_mlflow_have_the_prompts_that_the_file_allows() {
    for (of_file, of_node, content, transcript) in [
        ("", "", json!(true), Value::Null),
        ("", ", log_prompts: false", json!(true), json!(false)),
        (", log_prompts: false", "", Value::Null, json!(false)),
        (", log_prompts: false", ", log_prompts: true", json!(true), Value::Null),
    ] {
        let outcome = import(&format!("{{observability: {{mlflow: {{enabled: true{of_file}}}}}}}"), of_node);
        let agent = &outcome.workflow["steps"][0]["agent"];
        assert_eq!((&outcome.settings["traces"]["content"], &agent["transcript"]), (&content, &transcript));
        assert!(!outcome.kinds().contains(&Kind::Lost), "{:?}", outcome.notes);
    }
    assert_eq!(import("{observability: {mlflow: {enabled: false}}}", "").settings, json!({}));
}
