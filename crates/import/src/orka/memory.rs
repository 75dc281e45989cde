//! Memory agents: searches, and writes with the time to live that OrKa would give them.

use serde_json::{Value, json};
use workflow::yaml::Node;

use super::{Converter, IGNORED, List, Shape, expression::Term};
use crate::names::{compact, duration, identifier};

/// The hours that a record lives, for the short and the long term.
const PRESETS: [(&str, f64, f64); 6] = [
    ("sensory", 0.25, 1.0),
    ("working", 2.0, 8.0),
    ("episodic", 24.0, 168.0),
    ("semantic", 72.0, 2160.0),
    ("procedural", 168.0, 4320.0),
    ("meta", 48.0, 8760.0),
];
/// The fields of `config` on which neither OrKa's search nor its write depends.
const WITHOUT_EFFECT: &str = "category ef_runtime embed_field enable_context_search enable_hybrid_search \
    enable_temporal_ranking enable_vector_search fallback_to_text force_recreate_index key_template limit \
    memory_category_filter memory_type memory_type_filter metadata query_key search_field search_params \
    similarity_threshold store_metadata store_params temporal_weight context_weight text_weight top_k vector \
    vector_field vector_field_name vector_params vector_weight";
/// After agents with these ids, OrKa stores their `memory_object` instead of the prompt.
const GUARDIANS: [&str; 2] = ["false_validation_guardian", "true_validation_guardian"];

impl Converter<'_, '_> {
    pub(super) fn memory(&mut self, id: &str, agent: &Node, list: &mut List<'_>) {
        let config = agent.get("config");
        let name = agent.get("namespace").or(config.get("namespace")).text().unwrap_or("default");
        let is_valid = |char: char| char.is_ascii_alphanumeric() || "._-:@".contains(char);
        let is_kept =
            name.chars().all(is_valid) && name.starts_with(|first: char| first.is_ascii_alphanumeric());
        let namespace = &*if is_kept { name.to_owned() } else { format!("orka.{}", identifier(name)) };
        let operation = config
            .get("operation")
            .scalar("read or write", |text| ["read", "write"].contains(&text).then_some(text));
        let (prompt, is_write) = (self.prompt(agent, list), operation == Some("write"));
        for field in WITHOUT_EFFECT.split(' ').filter(|field| is_write || *field != "limit") {
            self.notes.unused(config, &[field], "it changes no search or write in OrKa");
        }
        self.notes.unused(agent, &["params", "vector", "embed_content"], IGNORED);
        config.get("namespace").skip();
        if is_write {
            return self.write(id, agent, (namespace, prompt), list);
        }
        self.notes.unused(
            agent,
            &["decay", "memory_preset", "metadata", "key_template"],
            "it changes no search",
        );
        self.notes.setup(agent.get("type"), "a search is by words unless the node has `memory.embed`");
        let limit = config.get("limit").whole().unwrap_or(10);
        let search = json!({"namespace": namespace, "search": prompt, "limit": limit});
        list.add((id, &self.ids.fresh(id)), Shape::Records, json!({"memory": search}));
    }

    fn write(&mut self, id: &str, agent: &Node, (namespace, content): (&str, String), list: &mut List<'_>) {
        if list.outputs.iter().any(|output| GUARDIANS.contains(&&*output.agent)) {
            self.notes.lost(
                agent.get("type"),
                "OrKa stores the guardian's `memory_object`; this stores the prompt",
            );
        }
        let now = [("timestamp", Term::value("session.now"))];
        let mut metadata = self.templates(agent.get("metadata"), list, &now);
        // It is no key in OrKa: every write makes a new record.
        if let Some(key) = agent.get("key_template").text() {
            metadata["memory_key_template"] =
                self.translate(agent.get("key_template"), key, list, &[]).into();
        }
        let record = self.helper_id(id, "record");
        let (output, has_metadata) = (format!("steps.{record}.output"), metadata.is_object());
        let write = compact(json!({
            "namespace": namespace,
            "write": format!("{{{{ {output}.content }}}}"),
            "metadata": has_metadata.then(|| format!("{output}.metadata")),
            "ttl": self.ttl(agent, &metadata, &output),
        }));
        list.push(&record, json!({"template": compact(json!({"content": content, "metadata": metadata}))}));
        list.add((id, &self.ids.fresh(id)), Shape::Control, json!({"memory": write}));
    }

    /// A value with all its strings translated.
    pub(super) fn templates(&mut self, node: &Node, list: &List<'_>, variables: &[(&str, Term)]) -> Value {
        if node.is_mapping() {
            node.entries()
                .iter()
                .map(|(key, field)| (key.clone(), self.templates(field, list, variables)))
                .collect()
        } else if node.is_list() {
            node.items().iter().map(|item| self.templates(item, list, variables)).collect()
        } else {
            match node.json() {
                Value::String(text) => self.translate(node, &text, list, variables).into(),
                other => other,
            }
        }
    }

    /// OrKa multiplies the hours of the term by 1 + the importance, which grows with the length of the content.
    fn ttl(&mut self, agent: &Node, metadata: &Value, record: &str) -> Option<String> {
        let orchestrator = self.root.get("orchestrator");
        let blocks =
            [orchestrator.get("memory"), orchestrator.get("memory_config"), self.root.get("memory_config")];
        let [memory, config, top] = blocks.map(|block| block.get("decay"));
        let decay = |name| [agent.get("decay"), memory, config, top].map(|of| of.get(name));
        let flag = |name| decay(name).map(Node::flag).into_iter().flatten().next();
        let number = |name| decay(name).map(Node::number).into_iter().flatten().next();
        let hours = |names: [&'static str; 2]| names.map(number).into_iter().flatten().next();
        let named = agent.get("memory_preset").or(orchestrator.get("memory_preset"));
        let preset = PRESETS.iter().find(|(known, ..)| Some(*known) == named.text());
        if preset.is_none() {
            self.notes
                .lost(named, &format!("expected a preset: {}", PRESETS.map(|(name, ..)| name).join(", ")));
        }
        let (_, short, long) = preset.unwrap_or(&("", 1.0, 24.0));
        let short = hours(["short_term_hours", "default_short_term_hours"]).unwrap_or(*short);
        let long = hours(["long_term_hours", "default_long_term_hours"]).unwrap_or(*long);
        let is_stored = metadata["category"] == "stored";
        let hours = if flag("default_long_term") == Some(true) || is_stored { long } else { short };
        self.notes.unused(
            agent.get("decay"),
            &super::blocks::DECAY_WITHOUT_EFFECT,
            "it changes no record's life",
        );
        let base =
            0.5 + if is_stored { 0.3 } else { 0.0 } + if metadata.get("query").is_some() { 0.1 } else { 0.0 };
        let [long, medium, short] =
            [0.2, 0.1, 0.0].map(|more| duration(hours * 3600.0 * (1.0 + f64::min(base + more, 1.0))));
        (flag("enabled") != Some(false)).then(|| {
            format!(
                "{{% set size = {record}.content | length -%}}\n\
                 {{{{ '{long}' if size > 500 else '{medium}' if size > 100 else '{short}' }}}}"
            )
        })
    }
}
