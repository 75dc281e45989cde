//! Finds model vendors that are ready to use: their key or their cloud is in the environment, or they run on this
//! machine.

use std::fmt::Write as _;

use super::ollama::Ollama;

/// Variables that show that there are credentials for AWS.
const AWS_SOURCES: [&str; 6] = [
    "AWS_BEARER_TOKEN_BEDROCK",
    "AWS_ACCESS_KEY_ID",
    "AWS_PROFILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];
const AZURE_KEY: &str = "AZURE_OPENAI_API_KEY";

/// A vendor, with what its configuration needs.
pub(super) struct Vendor {
    name: &'static str,
    wire: &'static str,
    /// The setting that says where it is, as a line of TOML.
    place: String,
    /// How it was detected: a variable, or its URL.
    detected_by: String,
    /// The environment variable with the API key.
    key: Option<&'static str>,
    /// A model that the vendor offers.
    model: String,
    /// A model for the embeddings of agent memory, if one is known to be there.
    embedding_model: Option<String>,
}

/// The result of a search for vendors.
pub(super) struct Detected {
    /// In order of preference.
    pub(super) vendors: Vec<Vendor>,
    /// What was found, but will not do everything that agents need.
    pub(super) warnings: Vec<String>,
}

impl Vendor {
    pub(super) fn detected_by(&self) -> String {
        self.detected_by.clone()
    }
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn base_url(url: &str) -> String {
    format!("base_url = {}", quoted(url))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Whether a variable has a secret, or names a file with one.
fn has_secret(name: &str) -> bool {
    variable(name).or_else(|| variable(&format!("{name}_FILE"))).is_some()
}

/// The clouds that the variables of their own clients point to. None of them is contacted.
fn clouds(warnings: &mut Vec<String>) -> Vec<Vendor> {
    let vendor = |name, wire, place, detected_by: &str, model: &str| Vendor {
        name,
        wire,
        place,
        detected_by: format!("{name} ({detected_by})"),
        key: None,
        model: model.to_owned(),
        embedding_model: None,
    };
    let mut found = Vec::new();
    if let Some(source) = AWS_SOURCES.into_iter().find(|name| has_secret(name)) {
        if let Some(region) = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")) {
            let place = format!("bedrock = {{region = {}}}", quoted(&region));
            found.push(vendor("bedrock", "anthropic", place, source, "global.anthropic.claude-sonnet-5"));
        } else {
            warnings.push(format!("{source} is set, but Bedrock also needs AWS_REGION"));
        }
    }
    if let Some(project) = variable("GOOGLE_CLOUD_PROJECT") {
        let location = variable("GOOGLE_CLOUD_LOCATION").unwrap_or_else(|| "global".to_owned());
        let place = format!("vertex = {{project = {}, location = {}}}", quoted(&project), quoted(&location));
        let vertex = vendor("vertex", "gemini", place, "GOOGLE_CLOUD_PROJECT", "gemini-3.8-flash");
        found.push(Vendor { embedding_model: Some("gemini-embedding-001".to_owned()), ..vertex });
    }
    if let Some(endpoint) = variable("AZURE_OPENAI_ENDPOINT") {
        let root = endpoint.trim_end_matches('/').trim_end_matches("/v1").trim_end_matches("/openai");
        let place = format!("azure = {{}}\n{}", base_url(&format!("{root}/openai/v1/")));
        let azure = vendor("azure", "openai-responses", place, "AZURE_OPENAI_ENDPOINT", "gpt-5.5");
        warnings.push(format!("replace {} in [roles] if your deployment has another name", azure.model));
        found.push(Vendor { key: has_secret(AZURE_KEY).then_some(AZURE_KEY), ..azure });
    }
    found
}

/// Hosted vendors, each with a model offered at the time of this release.
fn hosted() -> [Vendor; 3] {
    let vendor = |name, wire, url: &str, key: &'static str, model: &str| Vendor {
        name,
        wire,
        place: base_url(url),
        detected_by: key.to_owned(),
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
    let has_key = |vendor: &Vendor| vendor.key.is_some_and(has_secret);
    let mut warnings = Vec::new();
    let vendors = hosted().into_iter().filter(has_key).chain(clouds(&mut warnings)).collect();
    let mut found = Detected { vendors, warnings };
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
        place: base_url(ollama.url.as_str()),
        detected_by: format!("Ollama at {}", ollama.url),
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
    for Vendor { name, wire, place, key, .. } in shown {
        put("");
        put(&format!("[providers.{name}]"));
        put(&format!("wire = \"{wire}\""));
        put(place);
        if let Some(key) = key {
            put(&format!("api_key_env = \"{key}\"  # or {key}_FILE, the path of a file with the key"));
        }
    }
    let link = |vendor: &Vendor, model: &str| quoted(&format!("{}/{model}", vendor.name));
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
