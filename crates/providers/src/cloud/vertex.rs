//! Google's Vertex AI: tokens from the application default credentials, and paths below a project and a location.

use std::{sync::Arc, time::Duration};

use google_cloud_auth::credentials::{Builder, CacheableResource, Credentials};
use parking_lot::Mutex;
use secrets::google_reason;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    check_label,
    credentials::{Failure, Issued},
};
use crate::Wire;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// How long a token is used before Google's library is asked again. That hides a token's expiry, and renews it four
/// minutes ahead.
const LIFETIME: Duration = Duration::from_secs(120);
/// The sources of the application default credentials, in their order.
const CHAIN: &str =
    "GOOGLE_APPLICATION_CREDENTIALS, `gcloud auth application-default login`, the metadata server";

/// Google's Vertex AI.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Vertex {
    /// Id or number of the project.
    pub project: String,
    /// A region such as `europe-west4`, one of the multi-regions `us` and `eu`, or `global`. Default: `global`.
    #[serde(default = "default_location")]
    pub location: String,
}

fn default_location() -> String {
    "global".to_owned()
}

impl Vertex {
    pub(super) fn check(&self) -> Result<(), String> {
        // The ids of old projects begin with a domain and a colon.
        let is_allowed = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '.' | ':');
        if self.project.is_empty() || !self.project.chars().all(is_allowed) {
            return Err(format!("project: expected the id of a project; found {:?}", self.project));
        }
        if super::is_aws_region(&self.location) {
            return Err(format!("location: expected a name such as us-east1; found {:?}", self.location));
        }
        check_label("location", &self.location, "europe-west4")
    }

    pub(super) fn host(&self) -> String {
        match self.location.as_str() {
            "global" => "aiplatform.googleapis.com".to_owned(),
            area @ ("us" | "eu") => format!("aiplatform.{area}.rep.googleapis.com"),
            region => format!("{region}-aiplatform.googleapis.com"),
        }
    }

    pub(super) fn path(&self, wire: Wire, model: &str) -> String {
        match wire {
            Wire::Gemini => format!("{}:streamGenerateContent", self.resource("google", model)),
            Wire::Anthropic => format!("{}:streamRawPredict", self.resource("anthropic", model)),
            Wire::OpenAi | Wire::Responses | Wire::Ollama => {
                format!("{}/endpoints/openapi/{}", self.parent(), wire.path(model))
            }
        }
    }

    /// The full name of a model, which may be given with any part of it, or as `publisher/model`.
    pub(super) fn resource(&self, publisher: &str, model: &str) -> String {
        let parent = self.parent();
        match model.split_once('/') {
            Some(("projects", _)) => model.to_owned(),
            Some(("publishers" | "endpoints", _)) => format!("{parent}/{model}"),
            Some(("models", name)) => format!("{parent}/publishers/{publisher}/models/{name}"),
            Some((publisher, name)) => format!("{parent}/publishers/{publisher}/models/{name}"),
            None => format!("{parent}/publishers/{publisher}/models/{model}"),
        }
    }

    fn parent(&self) -> String {
        format!("projects/{}/locations/{}", self.project, self.location)
    }
}

/// Keeps Google's credentials while they work. They cannot be told to drop a token, and some failures end their
/// renewals, so both need new ones.
#[derive(Default)]
pub(super) struct Issuer(Mutex<Option<Credentials>>);

impl Issuer {
    /// Gets the headers with the token and with the project for quotas; if `anew`, not those of an earlier time.
    pub(super) async fn issue(self: Arc<Self>, anew: bool) -> Result<Issued, Failure> {
        let failure = |reason: String, may_pass: bool| Failure {
            message: format!("tried the first that exists of {CHAIN}: {reason}"),
            may_pass,
        };
        let kept = self.0.lock().take().filter(|_| !anew);
        let credentials = match kept {
            Some(credentials) => credentials,
            None => offload::blocking(|| builder().build())
                .map_err(|error| failure(google_reason(&error), false))?,
        };
        let headers = credentials.headers(http::Extensions::new()).await;
        let headers = headers.map_err(|error| failure(google_reason(&error), error.is_transient()))?;
        let CacheableResource::New { data, .. } = headers else {
            return Err(failure("they have no token".to_owned(), true));
        };
        *self.0.lock() = Some(credentials);
        Ok(Issued::bearer(data, LIFETIME))
    }
}

/// The library reads the project for quotas only from some kinds of files, and Google's other clients from all.
fn builder() -> Builder {
    let file = std::env::var_os("GOOGLE_APPLICATION_CREDENTIALS").and_then(|path| std::fs::read(path).ok());
    let file: Value = file.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    let builder = Builder::default().with_scopes([SCOPE]);
    match file["quota_project_id"].as_str() {
        Some(project) => builder.with_quota_project_id(project),
        None => builder,
    }
}
