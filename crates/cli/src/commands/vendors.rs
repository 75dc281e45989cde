//! Finds model vendors that are ready to use: their key is set, or they run on this machine.

use std::fmt::Write as _;

use super::ollama::Ollama;

/// A vendor, with what its configuration needs.
pub(super) struct Vendor {
    name: &'static str,
    wire: &'static str,
    base_url: String,
    /// The environment variable with the API key.
    key: Option<&'static str>,
    /// A model that the vendor offers.
    model: String,
    /// A model for the embeddings of agent memory, if one is known to be there.
    embedding_model: Option<String>,
}

/// The result of a search for vendors.
#[derive(Default)]
pub(super) struct Detected {
    /// In order of preference.
    pub(super) vendors: Vec<Vendor>,
    /// What was found, but will not do everything that agents need.
    pub(super) warnings: Vec<String>,
}

impl Vendor {
    /// How the vendor was detected: the variable with its key, or its URL.
    pub(super) fn detected_by(&self) -> String {
        self.key.map_or_else(|| format!("Ollama at {}", self.base_url), str::to_owned)
    }
}

/// Hosted vendors, each with a model offered at the time of this release.
fn hosted() -> [Vendor; 3] {
    let vendor = |name, wire, base_url: &str, key, model: &str| Vendor {
        name,
        wire,
        base_url: base_url.to_owned(),
        key: Some(key),
        model: model.to_owned(),
        embedding_model: None,
    };
    [
        // In chat completions, OpenAI's reasoning models refuse tools.
        vendor("openai", "openai-responses", "https://api.openai.com/v1/", "OPENAI_API_KEY", "gpt-5.5"),
        vendor(
            "anthropic",
            "anthropic",
            "https://api.anthropic.com/v1/",
            "ANTHROPIC_API_KEY",
            "claude-sonnet-5",
        ),
        vendor(
            "gemini",
            "gemini",
            "https://generativelanguage.googleapis.com/v1beta/",
            "GEMINI_API_KEY",
            "gemini-flash-latest",
        ),
    ]
}

/// Finds the vendors that can be used.
pub(super) async fn detect() -> Detected {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_key =
        |vendor: &Vendor| vendor.key.is_some_and(|key| is_set(key) || is_set(&format!("{key}_FILE")));
    let mut found =
        Detected { vendors: hosted().into_iter().filter(has_key).collect(), ..Detected::default() };
    let Some(ollama) = Ollama::find().await else { return found };
    let remedy = "`ollama pull` a model with tools, such as qwen3";
    let Some(model) = ollama.chat_model() else {
        found.warnings.push(format!("Ollama at {} has no model that can chat: {remedy}", ollama.url));
        return found;
    };
    if model.calls_tools == Some(false) {
        found.warnings.push(format!(
            "no model of Ollama calls tools, so agents with tools fail on {}: {remedy}",
            model.name
        ));
    }
    found.vendors.push(Vendor {
        name: "ollama",
        wire: "ollama",
        base_url: ollama.url.to_string(),
        key: None,
        model: model.name.clone(),
        embedding_model: ollama.embedding_model().map(|model| model.name.clone()),
    });
    found
}

/// Generates a configuration for these vendors, in this order of preference. Without any, generates a
/// commented-out example.
pub(super) fn configuration(vendors: &[Vendor]) -> String {
    let mut text = "# Configuration for `orchestra dev --config FILE` and `orchestra node --config FILE`.\n\
                    # `orchestra config print` shows all settings with their defaults, and\n\
                    # `orchestra config check FILE` checks this file.\n"
        .to_owned();
    // Without a vendor, the example is commented out.
    let (shown, begin) = if vendors.is_empty() { (&hosted()[..1], "# ") } else { (vendors, "") };
    let mut put = |line: &str| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{}", format!("{begin}{line}").trim_end());
    };
    for Vendor { name, wire, base_url, key, .. } in shown {
        put("");
        put(&format!("[providers.{name}]"));
        put(&format!("wire = \"{wire}\""));
        put(&format!("base_url = \"{base_url}\""));
        if let Some(key) = key {
            put(&format!("api_key_env = \"{key}\"  # or {key}_FILE, the path of a file with the key"));
        }
    }
    let link =
        |vendor: &Vendor, model: &str| toml::Value::from(format!("{}/{model}", vendor.name)).to_string();
    let links: Vec<String> = shown.iter().map(|vendor| link(vendor, &vendor.model)).collect();
    put("");
    put("# provider/model, in order of preference: if one fails, the next is tried.");
    put("# Roles that are not listed here use `default`. See the vendors' documentation for current models.");
    put("[roles]");
    put(&format!("default = [{}]", links.join(", ")));
    put("");
    put(
        "# US dollars per million tokens, instead of the vendor's list price. A limit of cost needs one of them.",
    );
    put(&format!("# [prices.{}]", links[0]));
    put("# input_usd = 1.0");
    put("# output_usd = 5.0");
    if let Some(embed) = shown.iter().find_map(|vendor| Some(link(vendor, vendor.embedding_model.as_ref()?)))
    {
        put("");
        put("# Searches agent memory by meaning, too.");
        put("# [memory]");
        put(&format!("# embed = {embed}"));
    }
    text
}
