//! Vendors over HTTP.
//!
//! Answers are always requested as streams, so that a stalled answer can be distinguished from a long one. A
//! call has a connect timeout, a timeout for the first sign of life, which starts with the request, and an
//! idle timeout. Reasoning and keep-alives are signs of life. Vendors that ignore the request for streaming
//! are supported too.
//!
//! While a call waits, it holds its connection and a reference to its request, and not the body that it has sent.

mod body;
mod exchange;
mod read;
mod request;

use std::{sync::Arc, time::Duration};

use base64::Engine as _;
use headroom::Intake;
use reqwest::{Client, Url};
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};

pub use self::request::check_body;
use self::{exchange::read_body, read::Reader};
use crate::{
    BatchLimits, CallError, CallFuture, Cloud, Completion, Delta, DeltaSink, EmbedFuture, Embeddings,
    Provider, Redactor, Request, Route, Secret, Settings, Turn, Wire,
    answer::{Answer, Cutting},
    cloud::{Credentials, Embedder},
    dialect::{Dialect, KnownDialects},
};

/// Maximum length of a provider's error message, in characters.
const ERROR_CHARS_MAX: usize = 500;
/// Maximum size of the vectors of one batch as JSON, in bytes.
const VECTORS_BYTES_MAX: usize = 32 << 20;
/// Maximum size of an answer that is not streamed, or of one line of a streamed one, in bytes.
const BODY_BYTES_MAX: usize = 8 << 20;
/// How long before the caller's timeout an answer is broken off, so that the caller still learns what it has cost.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(20);
/// The port on which Ollama listens by default.
const OLLAMA_PORT: u16 = 11434;

/// How to reach a vendor.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// Its wire format.
    pub wire: Wire,
    /// The URL that the paths of the wire format are appended to.
    pub base_url: String,
    /// Its API key; `None` for vendors without one.
    pub api_key: Option<Secret>,
    /// Timeout for connecting.
    pub connect_timeout: Duration,
    /// Timeout for the first sign of life, from the start of the request: reasoning, a keep-alive or a token.
    pub first_token_timeout: Duration,
    /// Timeout between further signs of life.
    pub idle_timeout: Duration,
    /// Whether its answers are simulated.
    pub simulated: bool,
}

/// A vendor over HTTP.
pub struct HttpProvider {
    client: Client,
    base: Url,
    options: HttpOptions,
    redactor: Redactor,
    /// How to phrase requests to models that do not accept all of the wire format.
    dialects: KnownDialects,
    route: Route,
    /// Further fields of every request for an answer.
    body: Map<String, Value>,
    settings: Settings,
    cloud: Option<Cloud>,
    /// Set for a cloud without a key.
    credentials: Option<Arc<Credentials>>,
    /// See [`Provider::endpoint`].
    endpoint: String,
}

/// Why there is no answer, and what the vendor said if another form of the request may be accepted.
struct Rejected {
    error: CallError,
    refusal: Option<String>,
}

impl Rejected {
    fn new(error: CallError, refusal: impl FnOnce(&CallError) -> String) -> Self {
        // A call that was billed is not sent again before it is recorded.
        let refusal = (error.blames_request() && error.usage.is_none()).then(|| refusal(&error));
        Self { error, refusal }
    }
}

impl From<CallError> for Rejected {
    fn from(error: CallError) -> Self {
        Self { error, refusal: None }
    }
}

impl HttpProvider {
    /// Creates a vendor. Its key and the secrets in its URL are added to `redactor`.
    ///
    /// # Errors
    ///
    /// The URL is invalid, or the HTTP client cannot be created.
    pub fn new(options: HttpOptions, redactor: Redactor) -> Result<Self, String> {
        let mut base = Url::parse(&options.base_url)
            .map_err(|error| format!("base_url {}: {error}", redactor.redact(&options.base_url)))?;
        if !matches!(base.scheme(), "http" | "https") || base.host().is_none() {
            let redacted = redactor.redact(&options.base_url);
            return Err(format!("base_url {redacted}: expected http:// or https:// and a host"));
        }
        learn_url(&base, &redactor);
        if let Some(Ok(key)) = options.api_key.as_ref().map(Secret::read) {
            redactor.learn(&key);
        }
        if !base.path().ends_with('/') {
            base.set_path(&format!("{}/", base.path()));
        }
        let route = Route::to(&base);
        let client = route
            .apply(Client::builder())
            // HTTP/2 would put all calls on one connection, whose number of streams the vendor limits.
            .http1_only()
            // Firewalls in front of APIs refuse requests without one.
            .user_agent(concat!("orchestra/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(options.connect_timeout)
            // A redirect must not take the key to another host.
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .map_err(|error| format!("http client: {error}"))?;
        // Each node has its own simulated vendor, on a port of its own.
        let endpoint = if options.simulated { String::new() } else { base.to_string() };
        let (dialects, body) = (KnownDialects::default(), Map::new());
        Ok(Self {
            client,
            base,
            options,
            redactor,
            dialects,
            route,
            body,
            settings: Settings::default(),
            cloud: None,
            credentials: None,
            endpoint,
        })
    }

    /// Adds fields to every request for an answer, unless the request has them. Objects are merged. See [`check_body`].
    #[must_use]
    pub fn with_body(mut self, body: Map<String, Value>) -> Self {
        if !body.is_empty() {
            self.endpoint = format!("{} {}", self.endpoint, Value::Object(body.clone()));
        }
        Self { body, ..self }
    }

    /// Places the vendor in a cloud. Without a key, it uses the cloud's own credentials.
    #[must_use]
    pub fn with_cloud(mut self, cloud: Cloud) -> Self {
        self.options.api_key = self.options.api_key.take().or_else(|| cloud.ambient_key());
        if self.options.api_key.is_none() {
            self.credentials = Some(cloud.credentials(self.options.wire, &self.base, &self.redactor));
        }
        // The projects of Vertex share a base URL, and their own models may share a name.
        self.endpoint = format!("{} {}", self.endpoint, cloud.path(self.options.wire, ""));
        Self { cloud: Some(cloud), ..self }
    }

    /// Sends a request until the vendor accepts its form, or no change is left that its refusal calls for.
    async fn call(
        &self,
        request: &Request,
        timeout: Option<Duration>,
        on_delta: Option<DeltaSink<'_>>,
        intake: Option<&Intake>,
    ) -> Result<Completion, CallError> {
        let limit = timeout.map(|timeout| Instant::now() + (timeout - TIMEOUT_MARGIN.min(timeout / 10)));
        let reader = Reader { limit, on_delta, intake };
        self.check_files(request)?;
        let target = self.target(request);
        let mut dialect = self.dialects.find(request);
        let (mut last_change, mut is_lasting) = (None, true);
        let result = loop {
            let Rejected { error, refusal } = match self.ask(request, dialect, reader).await {
                Ok(completion) => break Ok(self.without_keys(completion)),
                Err(rejected) => rejected,
            };
            let error = self.redacted(error);
            let change = refusal.and_then(|refusal| dialect.remedy(target, request, &refusal));
            let Some(change) = change else { break Err(error) };
            tracing::info!(
                model = request.model,
                ?change,
                reason = error.message,
                "vendor refused part of a request"
            );
            on_delta.inspect(|on_delta| on_delta(Delta::Restart));
            // What makes room for one long prompt says nothing about the next, and a status 500 may have been chance.
            is_lasting &= error.code == "refused";
            (dialect, last_change) = (dialect.with(change), Some(change));
        };
        let was_accepted = result.as_ref().err().is_none_or(|error| error.usage.is_some());
        if let Some(change) = last_change.filter(|_| was_accepted && is_lasting) {
            self.dialects.learn(request, dialect, change);
        }
        let mut adjustments = dialect.notes(target, request);
        match result {
            Ok(mut completion) => {
                adjustments.append(&mut completion.adjustments);
                Ok(Completion { adjustments, ..completion })
            }
            Err(error) if adjustments.is_empty() => Err(error),
            Err(mut error) => {
                error.details.get_or_insert_default().adjustments = adjustments;
                Err(error)
            }
        }
    }

    #[expect(clippy::result_large_err, reason = "returned once per request to a model")]
    async fn ask(
        &self,
        request: &Request,
        dialect: Dialect,
        reader: Reader<'_>,
    ) -> Result<Completion, Rejected> {
        let (wire, on_delta) = (self.options.wire, reader.on_delta);
        let (mut answer, sent_bytes) = (Answer::new(!request.tools.is_empty()), request.billed_bytes());
        answer.pass_on_usage(sent_bytes, on_delta);
        let (response, started) = self.exchange(|| self.write(request, dialect)).await?;
        if self.options.simulated {
            answer.cutting = Cutting::Never;
        } else if wire != Wire::Ollama && self.base.port() == Some(OLLAMA_PORT) {
            answer.cutting = Cutting::Known;
        }
        if let Err(error) = self.read(response, sent_bytes, started, &mut answer, reader).await {
            answer.error.get_or_insert(error);
        }
        answer.pass_on(on_delta);
        // Gateways report a refusal in the stream, after status 200.
        answer.finish(wire, request).map_err(|error| Rejected::new(error, |error| error.message.clone()))
    }

    /// How a model of the cloud is asked for vectors, if not as the wire format has it.
    fn embedder(&self, model: &str) -> Option<Embedder> {
        self.cloud.as_ref()?.embedder(model)
    }

    async fn vectors(&self, model: &str, texts: &[String]) -> Result<Embeddings, CallError> {
        let (wire, embedder) = (self.options.wire, self.embedder(model));
        let write = || self.write_texts(model, embedder.as_ref(), texts);
        let (response, started) = self.exchange(write).await.map_err(|rejected| rejected.error)?;
        let (headers, mut body) = (response.headers().clone(), Vec::new());
        let reading = read_body(response, &mut body, VECTORS_BYTES_MAX + 1);
        let read = timeout_at(started + self.options.first_token_timeout, reading).await;
        read.map_err(|_| self.first_token_timeout_error())??;
        if body.len() > VECTORS_BYTES_MAX {
            let message = format!("the vectors are longer than {VECTORS_BYTES_MAX} bytes");
            return Err(CallError::permanent("answer_too_large", message));
        }
        offload::offload(body.len(), || match &embedder {
            Some(embedder) => embedder.read(&headers, &body, texts),
            None => wire.read_embeddings(&body, texts),
        })
    }

    fn first_token_timeout_error(&self) -> CallError {
        let message = format!("no token received within {:?}", self.options.first_token_timeout);
        CallError::transient("first_token_timeout", message, true)
    }

    /// An answer is stored in events, caches and backups, so it must not keep a key that the vendor has echoed.
    fn without_keys(&self, mut completion: Completion) -> Completion {
        let redact = |text: &mut String| self.redactor.redact_keys(text);
        let has_key = |data: &Value| !data.is_null() && redact(&mut data.to_string());
        redact(&mut completion.text);
        if let Some(turn) = &mut completion.tool_calls {
            let mut had_key = redact(&mut turn.text) | has_key(&turn.vendor_data);
            for call in &mut turn.calls {
                had_key |= redact(&mut call.arguments) | has_key(&call.vendor_data);
            }
            if had_key {
                // Signatures, and the lengths of the parts, no longer fit the text.
                *turn = Turn { parts: Vec::new(), ..turn.without_reasoning() };
            }
        }
        completion
    }

    /// The error to report: redacted first, then truncated, so that no part of a secret remains at its end.
    fn redacted(&self, error: CallError) -> CallError {
        let message = self.redactor.redact(&error.message).chars().take(ERROR_CHARS_MAX).collect();
        // Whatever came instead of an answer may have come from the proxy.
        let message = if error.usage.is_none() { self.route.explain(message) } else { message };
        CallError { message, ..error }
    }
}

/// Registers the secrets in a URL: its password and the values of its query, except Azure's version.
fn learn_url(url: &Url, redactor: &Redactor) {
    if let Some(password) = url.password() {
        redactor.learn(password);
        // As it is sent in the `authorization` header.
        let basic =
            base64::engine::general_purpose::STANDARD.encode(format!("{}:{password}", url.username()));
        redactor.learn(&basic);
    }
    for (_, value) in url.query_pairs().filter(|(name, _)| name != "api-version") {
        redactor.learn(&value);
    }
}

impl Provider for HttpProvider {
    fn complete<'a>(&'a self, request: &'a Request) -> CallFuture<'a> {
        self.complete_within(request, None)
    }

    fn complete_within<'a>(&'a self, request: &'a Request, timeout: Option<Duration>) -> CallFuture<'a> {
        self.complete_streaming(request, timeout, None, None)
    }

    fn complete_streaming<'a>(
        &'a self,
        request: &'a Request,
        timeout: Option<Duration>,
        on_delta: Option<DeltaSink<'a>>,
        intake: Option<&'a Intake>,
    ) -> CallFuture<'a> {
        Box::pin(self.call(request, timeout, on_delta, intake))
    }

    fn embed<'a>(&'a self, model: &'a str, texts: &'a [String]) -> EmbedFuture<'a> {
        Box::pin(async move { self.vectors(model, texts).await.map_err(|error| self.redacted(error)) })
    }

    fn batch_limits(&self, model: &str) -> BatchLimits {
        self.embedder(model).as_ref().map(Embedder::limits).unwrap_or_default()
    }

    fn check(&self, request: &Request) -> Result<(), CallError> {
        if let Some(relay) = &request.relay {
            relay.write(self.options.wire, &mut Value::Null)?;
        }
        self.check_files(request)
    }

    fn is_simulated(&self) -> bool {
        self.options.simulated
    }

    fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

impl std::fmt::Debug for HttpProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpProvider").field("wire", &self.options.wire).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provider(redactor: &Redactor) -> HttpProvider {
        let second = Duration::from_secs(1);
        let options = HttpOptions {
            wire: Wire::OpenAi,
            base_url: "http://127.0.0.1:9/v1".into(),
            api_key: None,
            connect_timeout: second,
            first_token_timeout: second,
            idle_timeout: second,
            simulated: false,
        };
        HttpProvider::new(options, redactor.clone()).unwrap()
    }

    #[test]
    fn error_messages_are_redacted_before_they_are_truncated() {
        let redactor = Redactor::default();
        redactor.learn("sesame-open-0815");
        let provider = provider(&redactor);
        for before in 480..510 {
            let message = format!("{} sesame-open-0815 and more", "x".repeat(before));
            let kept = provider.redacted(CallError::permanent("refused", message)).message;
            assert!(!kept.contains("sesa") && kept.len() <= ERROR_CHARS_MAX, "{kept}");
        }
    }

    #[test]
    fn an_answer_loses_keys_but_keeps_words_that_stand_in_for_one() {
        let (redactor, key) = (Redactor::default(), "sk-0123456789abcdefghij");
        redactor.learn(key);
        redactor.learn("ollama");
        let answer = |key: &str, vendor_data: Value| {
            let call = crate::ToolCall {
                id: "1".to_owned(),
                tool: "search".to_owned(),
                arguments: format!(r#"{{"for": "{key}"}}"#),
                vendor_data: Value::Null,
            };
            let turn = Turn { text: key.to_owned(), calls: vec![call], vendor_data, ..Turn::default() };
            Completion { text: format!("ollama {key}"), tool_calls: Some(turn), ..Completion::default() }
        };
        let provider = provider(&redactor);
        assert_eq!(provider.without_keys(answer(key, key.into())), answer("[redacted]", Value::Null));
        let harmless = answer("ollama", "signed".into());
        assert_eq!(provider.without_keys(harmless.clone()), harmless);
    }

    #[test]
    fn url_secrets_are_redacted_in_plain_and_basic_auth_form() {
        let redactor = Redactor::default();
        let url = Url::parse("http://user:hidden-word@host/v1/?key=hidden-too").unwrap();
        learn_url(&url, &redactor);
        let echo = "Basic dXNlcjpoaWRkZW4td29yZA== for hidden-word and hidden-too";
        assert_eq!(redactor.redact(echo), "Basic [redacted] for [redacted] and [redacted]");
    }
}
