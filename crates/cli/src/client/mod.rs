//! Client of the HTTP API.

mod call;
mod certificate;
mod events;
mod json;
mod server_events;
mod stream;

use std::{
    path::Path,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use api::{REGION_HEADER, headers};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header::HeaderValue};
use sdk::worker::ClientCertificate;
use server::Route;

pub(crate) use self::{
    call::{Call, Reply},
    certificate::CertificateFiles,
    events::Streamed,
    json::parse_response,
};

/// How long to keep retrying after a connection is lost.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

pub(crate) struct Client {
    /// One for each way to the nodes: some may be behind a proxy, and others not.
    clients: Vec<(Route, reqwest::Client)>,
    /// Base URLs of the nodes.
    bases: Vec<Url>,
    /// Index of the node in use.
    current: AtomicUsize,
    token: Option<String>,
    /// Read for each request, unless there is a token.
    token_file: Option<std::path::PathBuf>,
    /// For routers.
    region: Option<HeaderValue>,
    /// The nearest region according to the first response; `None` if that came from no router.
    nearest: OnceLock<Option<String>>,
}

impl Client {
    /// Creates a client. `urls` are the base URLs of one or more nodes, comma-separated, which may have a path.
    /// `ca` is the CA of the nodes' certificates; without it, the system's are trusted. `region` is for routers.
    pub(crate) fn new(
        urls: &str,
        token: Option<String>,
        ca: Option<&Path>,
        region: Option<&str>,
    ) -> anyhow::Result<Self> {
        Self::with_certificate(urls, token, None, ca, region)
    }

    /// Like [`Client::new`], for a client that may have a certificate.
    pub(crate) fn with_certificate(
        urls: &str,
        token: Option<String>,
        certificate: Option<&ClientCertificate>,
        ca: Option<&Path>,
        region: Option<&str>,
    ) -> anyhow::Result<Self> {
        let bases = urls.split(',').map(|url| base(url.trim())).collect::<anyhow::Result<Vec<_>>>()?;
        let mut clients = Vec::new();
        for route in bases.iter().map(Route::to) {
            if clients.iter().any(|(known, _)| *known == route) {
                continue;
            }
            let mut http = route.apply(reqwest::Client::builder()).connect_timeout(Duration::from_secs(5));
            if let Some(path) = ca {
                let pem = textfile::read(path).with_context(|| path.display().to_string())?;
                let authorities = reqwest::Certificate::from_pem_bundle(&pem);
                http = http.tls_certs_only(authorities.with_context(|| path.display().to_string())?);
            }
            if let Some(ClientCertificate { cert, key }) = certificate {
                let identity = reqwest::Identity::from_pem(&[cert.as_slice(), key.as_slice()].join(&b'\n'));
                http = http.identity(identity.context("--client-cert and --client-key: expected PEM files")?);
            }
            clients.push((route, http.build()?));
        }
        let region = region.map(HeaderValue::from_str).transpose().context("--region: invalid name")?;
        Ok(Self {
            clients,
            bases,
            current: AtomicUsize::new(0),
            token,
            token_file: None,
            region,
            nearest: OnceLock::new(),
        })
    }

    pub(crate) fn with_token_file(self, token_file: Option<std::path::PathBuf>) -> Self {
        let token = self.token.filter(|token| !token.is_empty() || token_file.is_none());
        Self { token, token_file, ..self }
    }

    fn http_for(&self, url: &Url) -> &reqwest::Client {
        let is_way = |route: &Route| self.clients.len() == 1 || *route == Route::to(url);
        &self.clients.iter().find(|(route, _)| is_way(route)).unwrap_or_else(|| &self.clients[0]).1
    }

    fn base(&self) -> &Url {
        &self.bases[self.current.load(Ordering::Relaxed) % self.bases.len()]
    }

    /// Returns the URL of an API path. The base URL may have a path of its own, such as that of a proxy.
    fn url(&self, path: &str) -> anyhow::Result<Url> {
        Ok(self.base().join(path.trim_start_matches('/'))?)
    }

    /// Sends a request. Tries the next node only if the connection fails, because then nothing was sent, or if the node
    /// belongs to a standby, which takes no requests.
    async fn execute(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        let mut request = request.build()?;
        check_url(request.url())?;
        for _ in 1..self.bases.len() {
            let Some(copy) = request.try_clone() else { break };
            let result = self.http_for(copy.url()).execute(copy).await;
            let is_refused = match &result {
                Ok(response) => response.status() == StatusCode::MISDIRECTED_REQUEST,
                Err(error) => error.is_connect(),
            };
            if !is_refused {
                return self.received(result);
            }
            let before = self.base().clone();
            self.current.fetch_add(1, Ordering::Relaxed);
            let path = request.url().as_str().strip_prefix(before.as_str()).unwrap_or_default().to_owned();
            *request.url_mut() = self.base().join(&path)?;
        }
        self.received(self.http_for(request.url()).execute(request).await)
    }

    fn received(&self, result: reqwest::Result<Response>) -> anyhow::Result<Response> {
        let response = result.map_err(|error| self.unreachable(&error))?;
        self.nearest
            .get_or_init(|| Some(response.headers().get(headers::NEAREST)?.to_str().ok()?.to_owned()));
        Ok(response)
    }

    fn request(&self, method: Method, path: &str) -> anyhow::Result<RequestBuilder> {
        let url = self.url(path)?;
        let mut request = self.http_for(&url).request(method, url);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        } else if let Some(file) = &self.token_file {
            let place = || format!("--token-file {}", file.display());
            let text = textfile::read_to_string(file).with_context(place)?;
            let token = text.trim();
            let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
            anyhow::ensure!(
                is_token,
                "{}: expected only the token, on one line and without `Bearer`",
                place()
            );
            request = request.bearer_auth(token);
        }
        if let Some(region) = &self.region {
            request = request.header(REGION_HEADER, region);
        }
        Ok(request)
    }

    /// Makes up the idempotency key of a start. At a router it names the nearest region: any other key may select one
    /// that is far away, and where there is no worker.
    pub(crate) async fn start_key(&self) -> String {
        if self.region.is_none() && self.nearest.get().is_none() {
            // Any request will do that all regions can answer. If it fails, the start itself will say why.
            let _ = self.call(&api::workflows::GET).path("code").send().await;
        }
        match self.nearest.get() {
            Some(Some(region)) => headers::nearest_key(region, &random_key()),
            _ => random_key(),
        }
    }

    /// Whether the cluster has a feature. It may, if no node tells its feature level.
    pub(crate) async fn may_have(&self, feature: machine::Feature) -> bool {
        let activity = self.call(&api::health::ACTIVE).send().await.ok();
        activity.is_none_or(|reply| feature.is_in(reply.body.feature_level))
    }

    /// The region of all requests, if one was given.
    pub(crate) fn region(&self) -> Option<&str> {
        self.region.as_ref()?.to_str().ok()
    }

    /// Gets a value that a response has left out, from the path that it names instead.
    pub(crate) async fn linked_text(&self, path: &str) -> anyhow::Result<String> {
        let response = self.execute(self.request(Method::GET, path)?).await?;
        checked(response).await?.text().await.context("cannot read the response")
    }

    fn unreachable(&self, error: &reqwest::Error) -> anyhow::Error {
        let (base, mut cause) = (self.base(), std::error::Error::source(error));
        while let Some(error) = cause {
            let text = error.to_string();
            if text.contains("certificate") {
                return anyhow!(
                    "{base}: the node's certificate is not trusted: {text}; pass its CA with --ca"
                );
            }
            cause = error.source();
        }
        anyhow!(Route::to(base).explain(if error.is_connect() {
            format!("cannot connect to a node at {base}: start one with `orchestra dev`, or set --url")
        } else {
            format!("{base}: {error}")
        }))
    }
}

fn base(url: &str) -> anyhow::Result<Url> {
    let expected = || format!("--url {url}: expected a URL such as http://127.0.0.1:7100");
    let mut base = Url::parse(url).with_context(expected)?;
    anyhow::ensure!(matches!(base.scheme(), "http" | "https") && base.has_host(), expected());
    if !base.path().ends_with('/') {
        base.set_path(&format!("{}/", base.path()));
    }
    Ok(base)
}

/// Refuses a URL that cannot be sent. The library's error would repeat it, and name no limit.
fn check_url(url: &Url) -> Result<(), Problem> {
    let (len, limit) = (url.as_str().len(), api::sizes::URL_BYTES_MAX);
    if len <= limit {
        return Ok(());
    }
    let longest = url.query_pairs().max_by_key(|(_, value)| value.len());
    let longest = longest.filter(|(_, value)| value.len() > url.path().len());
    let part = longest.map_or_else(|| "the name or id".to_owned(), |(name, _)| format!("`{name}`"));
    let detail = format!("the URL has {len} bytes, and the limit is {limit}: shorten {part}");
    Err(Problem { code: api::error::TOO_LARGE.name.to_owned(), detail, retry_after: None })
}

/// Generates a random idempotency key.
pub(crate) fn random_key() -> String {
    format!("cli-{:032x}", rand::random::<u128>())
}

/// An error response of a node.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) code: String,
    detail: String,
    /// When to repeat the request: a little later than asked, so that refused clients do not return together.
    pub(crate) retry_after: Option<Duration>,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.detail, self.code)
    }
}

impl std::error::Error for Problem {}

pub(crate) async fn checked(response: Response) -> anyhow::Result<Response> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let retry_after =
        response.headers().get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok());
    // A proxy may answer with anything.
    let body = response.bytes().await.unwrap_or_default();
    let api::Problem { code, mut detail, .. } = serde_json::from_slice(&body).unwrap_or_default();
    if detail.is_empty()
        && let Ok(readiness) = serde_json::from_slice::<api::health::Readiness>(&body)
    {
        detail = readiness.errors.join("; ");
    }
    Err(Problem {
        code: if code.is_empty() { status.as_u16().to_string() } else { code },
        detail: if detail.is_empty() { status.to_string() } else { detail },
        retry_after: retry_after
            .map(|seconds: u32| Duration::from_secs(seconds.into()).mul_f64(rand::random_range(1.0..1.5))),
    }
    .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_url_that_is_too_long_is_refused_with_its_limit() -> anyhow::Result<()> {
        let (client, long) = (Client::new("http://127.0.0.1:1", None, None, None)?, "x".repeat(70_000));
        for (path, part) in [("/v1/sessions?limit=1&text=", "`text`"), ("/v1/sessions/", "the name or id")] {
            let error = client.linked_text(&format!("{path}{long}")).await.err();
            let error = error.map(|error| error.to_string()).unwrap_or_default();
            assert!(error.len() < 200 && error.contains(&format!("65534: shorten {part}")), "{error}");
        }
        Ok(())
    }

    #[test]
    fn api_paths_are_joined_to_the_base_url() {
        let url = |base: &str| {
            let client = Client::new(base, None, None, None).map_err(|error| error.to_string())?;
            client.url("/v1/sessions?limit=1").map(String::from).map_err(|error| error.to_string())
        };
        let at = |text: &str| Ok(text.to_owned());
        assert_eq!(url("http://a:1"), at("http://a:1/v1/sessions?limit=1"));
        assert_eq!(url("https://a/orchestra, http://b:1"), at("https://a/orchestra/v1/sessions?limit=1"));
        assert_eq!(url("https://a/orchestra/"), at("https://a/orchestra/v1/sessions?limit=1"));
        for refused in ["a:1", "127.0.0.1:7100", "", "http://a,"] {
            assert!(url(refused).is_err_and(|error| error.contains("expected a URL")), "{refused:?}");
        }
    }
}
