//! The blocks beside the graph: limits, A/B tests, and the settings of a deployment.

use serde_json::{Value, json};
use workflow::yaml::Node;

use super::{Converter, IGNORED, State, gates::Maxima};
use crate::{
    Kind, Settings,
    names::{compact, duration, title},
    notes::Notes,
};

/// Converts the settings of a file. Returns whether it has any.
pub(super) fn settings(root: &Node, notes: &mut Notes, settings: &mut Settings) -> bool {
    let config = root.get("config");
    // Its documents have this block at the top, where the program does not read it.
    for (block, is_read) in [(root.get("observability"), false), (config.get("observability"), true)] {
        let (mlflow, level) = (block.get("mlflow"), block.get("logging").get("level"));
        let name = level
            .text()
            .map(|name| name.to_lowercase().replace("warning", "warn").replace("critical", "error"));
        settings.carry(notes, level, "log.level", name);
        notes.setup(block.get("metrics"), "nodes have durations, costs and failures at `/metrics`");
        if mlflow.get("enabled").flag() == Some(true) {
            tracking(root, (mlflow, is_read), notes, settings);
        } else {
            notes.add(Kind::Unused, mlflow, "it is not enabled");
        }
    }
    for block in [root.get("database"), config.get("storage")] {
        notes.add(Kind::Unused, block, "nodes store and replicate sessions themselves");
    }
    notes.unused(root, &["webhook", "orchestration", "optimization", "memory"], IGNORED);
    notes.unused(config, &["memory", "mlflow"], "it changes no run");
    ["observability", "database", "config"].into_iter().any(|block| root.get(block).exists())
}

/// MLflow takes traces by OTLP, but only through its server.
fn tracking(root: &Node, (mlflow, is_read): (&Node, bool), notes: &mut Notes, settings: &mut Settings) {
    let uri = mlflow.get("tracking_uri").text().unwrap_or("sqlite:///mlflow.db");
    let is_server = uri.starts_with("http");
    if !is_server {
        notes.setup(mlflow.get("enabled"), &format!("run `mlflow server --backend-store-uri {uri}`"));
    }
    settings.carry(
        notes,
        mlflow.get("enabled"),
        "traces.otlp",
        Some(if is_server { uri } else { "http://127.0.0.1:5000" }),
    );
    let message = "give nodes the experiment's id: OTEL_EXPORTER_OTLP_HEADERS=x-mlflow-experiment-id=ID";
    notes.setup(mlflow.get("experiment_name").or(mlflow.get("enabled")), message);
    notes.unused(mlflow, &["async_logging"], "traces are always sent in the background");
    let (prompts, artifacts) = (mlflow.get("log_prompts"), mlflow.get("log_artifacts"));
    let mut nodes = root.get("nodes").items().iter();
    if prompts.flag() != Some(false) || nodes.any(|node| node.get("log_prompts").flag() == Some(true)) {
        settings.carry(notes, prompts.or(mlflow.get("enabled")), "traces.content", Some(true));
    }
    if artifacts.flag() == Some(true) {
        let kind = if is_read { Kind::Lost } else { Kind::Unused };
        notes.add(
            kind,
            artifacts,
            "MLflow gets no files with summaries of costs; each call's span has its cost",
        );
    }
}

impl<'a> Converter<'a, '_> {
    /// Whether the prompts and answers of a node may be recorded.
    pub(super) fn logs_prompts(&self, node: &Node) -> bool {
        let [read, documented] = [self.root.get("config"), self.root]
            .map(|of| of.get("observability").get("mlflow").get("log_prompts"));
        node.get("log_prompts").or(read).or(documented).flag() != Some(false)
    }

    /// The fields `limits` and `retry` of the workflow with this name.
    pub(super) fn limits(&mut self, workflow: &str) -> (Value, Value) {
        let execution = self.root.get("config").get("execution");
        let seconds = execution.get("timeout").or(execution.get("timeout_seconds")).number();
        let mut maxima = Maxima { seconds, ..Maxima::default() };
        self.gates(workflow, &mut maxima);
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "read as 0 to 1e15")]
        let tokens = maxima.tokens.map(|tokens| tokens as u64);
        let limits = compact(
            json!({"cost_usd": maxima.cost_usd, "tokens": tokens, "duration": maxima.seconds.map(duration)}),
        );
        let attempts = execution.get("max_retries").whole().filter(|attempts| *attempts != 3);
        (
            Some(limits).filter(|limits| *limits != json!({})).into(),
            attempts.map(|attempts| json!({"max_attempts": attempts.max(1)})).into(),
        )
    }

    /// The A/B tests, each with the node to which it belongs.
    fn tests(&self) -> Vec<(&'a Node, Option<&'a str>)> {
        let own =
            self.graph.nodes.iter().map(|(id, node)| (node.get("optimization").get("ab_test"), Some(*id)));
        own.chain([(self.root.get("config").get("ab_test"), None)]).collect()
    }

    /// Makes a profile of each variant of a node's prompt.
    pub(super) fn variants(&mut self, id: &str, step: &str, state: &State) {
        let first = self
            .root
            .get("nodes")
            .items()
            .first()
            .and_then(|node| node.get("id").or(node.get("name")).text());
        for (test, owner) in self.tests() {
            for variant in test.get("variants").items() {
                let is_own = variant.get("node_id").text().or(owner).or(first) == Some(id);
                let is_usable = is_own && variant.get("prompt").exists();
                if let Some(name) = variant.get("name").text().filter(|_| is_usable) {
                    let prompt = self.prompt(self.graph.nodes[id], variant.get("prompt"), state);
                    self.profiles[title(name)]["steps"][step] = json!({"agent": {"prompt": prompt}});
                    self.variants.insert(variant);
                }
            }
        }
    }

    pub(super) fn other_variants(&mut self) {
        for (test, _) in self.tests() {
            let fields =
                ["enabled", "experiment", "run_count", "parallel", "metric", "direction", "sample_size"];
            self.notes.unused(test, &fields, "it changes no run; each variant is a profile");
            for variant in test.get("variants").items() {
                if !self.variants.contains(&std::ptr::from_ref(variant)) {
                    self.notes
                        .lost(variant, "expected a `name`, a `prompt`, and the id of a node with a prompt");
                }
            }
        }
    }
}
