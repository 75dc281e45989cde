//! Refuses requests that come from foreign web pages, or are not meant for this API, before anything else is done.
//!
//! A page can make a browser send requests to a node on loopback or in an internal network, and read the responses
//! under a name of its own that it binds to the node's address (DNS rebinding). A browser reveals the origin in
//! `Host`, `Origin` and `Sec-Fetch-Site`, and sends no JSON to another site without asking first (Fetch Standard).

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::{ApiError, Operation, error, operations::Surface};
use axum::{
    Router,
    body::HttpBody as _,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, Method, header, request::Parts, uri::Authority},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
};

use crate::{
    accept::{Encrypted, Endpoints},
    cors::Cors,
    pages,
    proxies::{FORWARDED_FOR, Proxies},
};

/// Host names that this node accepts, and the proxies, routers and pages that it trusts.
#[derive(Debug, Clone)]
pub struct Edge {
    hosts: Arc<BTreeSet<String>>,
    proxies: Proxies,
    /// The SHA-256 of each key of routers.
    router_keys: Arc<[[u8; 32]]>,
    cors: Option<Arc<Cors>>,
}

impl Edge {
    /// `own` is the host at which others reach this process; it may be empty.
    pub fn new(hosts: &[String], own: &str) -> Self {
        let mut hosts: BTreeSet<String> =
            hosts.iter().map(|host| host_of(host).to_ascii_lowercase()).collect();
        if !own.is_empty() {
            hosts.insert(host_of(own).to_ascii_lowercase());
        }
        hosts.insert("localhost".to_owned());
        Self { hosts: Arc::new(hosts), proxies: Proxies::default(), router_keys: Arc::default(), cors: None }
    }

    /// Trusts these proxies.
    #[must_use]
    pub fn behind(self, proxies: Proxies) -> Self {
        Self { proxies, ..self }
    }

    /// Trusts the routers whose keys have these digests.
    #[must_use]
    pub fn with_routers(self, router_keys: Arc<[[u8; 32]]>) -> Self {
        Self { router_keys, ..self }
    }

    /// Accepts requests from these pages of other sites.
    #[must_use]
    pub fn open_to(self, cors: Option<Cors>) -> Self {
        Self { cors: cors.map(Arc::new), ..self }
    }

    /// Answers preflights before any other layer of `routes`, and lets the accepted pages read responses.
    pub fn with_cors<S: Clone + Send + Sync + 'static>(&self, routes: Router<S>) -> Router<S> {
        let routes = match &self.cors {
            Some(cors) => routes.layer(cors.layer()),
            None => routes,
        };
        routes.layer(from_fn_with_state(self.cors.clone(), pages::open))
    }

    /// The client of a request that has arrived from `peer`, which may be a trusted proxy.
    #[must_use]
    pub fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        self.proxies.client(peer, headers)
    }

    /// Whether an address is that of a trusted proxy.
    #[must_use]
    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.proxies.contains(address)
    }

    /// Whether a digest is that of the key of a trusted router.
    #[must_use]
    pub fn is_router(&self, key: &[u8; 32]) -> bool {
        self.router_keys.contains(key)
    }

    /// Names the client in a request that will be forwarded. A node that trusts this process believes the header, so
    /// what the client has written there must not reach it.
    #[must_use]
    pub fn name_client(&self, mut request: Request) -> Request {
        let endpoints = request.extensions().get::<ConnectInfo<Endpoints>>();
        let client = endpoints.map(|ConnectInfo(of)| self.client(of.client.ip(), request.headers()));
        let name = client.and_then(|client| HeaderValue::try_from(client.to_canonical().to_string()).ok());
        match name {
            Some(name) => request.headers_mut().insert(FORWARDED_FOR, name),
            None => request.headers_mut().remove(FORWARDED_FOR),
        };
        request
    }

    /// The origin at which the client of a request has reached this process, such as `https://orchestra.example`.
    ///
    /// A proxy may pass on what a client has written into `X-Forwarded-Host` and `X-Forwarded-Proto`. So these can
    /// choose only an accepted host, and only `https`.
    ///
    /// # Errors
    ///
    /// The request names no accepted host.
    pub fn own_origin(&self, request: &Parts) -> Result<String, ApiError> {
        let first = |name: &str| Some(text(&request.headers, name)?.split(',').next()?.trim().to_owned());
        let local = request.extensions.get::<ConnectInfo<Endpoints>>().and_then(|ConnectInfo(of)| of.local);
        let is_own = |host: &String| {
            let is_plain =
                |of: Authority| !host.contains('@') && (of.host() == host || of.port_u16().is_some());
            host.parse().is_ok_and(is_plain) && self.is_allowed(host, local)
        };
        let named =
            [first("x-forwarded-host"), request.uri.authority().map(ToString::to_string), first("host")];
        let host = named.into_iter().flatten().find(is_own);
        let host =
            host.ok_or_else(|| ApiError::invalid("Host: expected an accepted host, and at most a port"))?;
        let is_encrypted = request.extensions.get::<Encrypted>().is_some()
            || first("x-forwarded-proto").is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
        Ok(format!("{}://{host}", if is_encrypted { "https" } else { "http" }))
    }

    fn is_allowed(&self, authority: &str, local: Option<SocketAddr>) -> bool {
        let host = host_of(authority).to_ascii_lowercase();
        let host = host.trim_end_matches('.');
        if self.hosts.contains(host) || host.ends_with(".localhost") {
            return true;
        }
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let address: Option<IpAddr> = bare.parse().ok();
        address.is_some_and(|address| {
            address.is_loopback()
                || local.is_some_and(|local| local.ip().to_canonical() == address.to_canonical())
        })
    }

    /// Checks the host, the origin and the content type of a request.
    ///
    /// # Errors
    ///
    /// The request is refused.
    pub fn check(&self, request: &Request) -> Result<(), ApiError> {
        let headers = request.headers();
        let path = request.uri().path();
        let operation = Operation::from_http(request.method(), path);
        let surface = operation.map_or_else(|| Surface::from_unknown_path(path), Operation::surface);
        // Health checks may use any host name, and reveal nothing else.
        if surface == Surface::Probe {
            return Ok(());
        }
        let local = request.extensions().get::<ConnectInfo<Endpoints>>().and_then(|ConnectInfo(of)| of.local);
        let host = request.uri().authority().map(|authority| authority.as_str().to_owned());
        let host = host.or_else(|| text(headers, header::HOST));
        if let Some(host) = &host
            && !self.is_allowed(host, local)
        {
            let detail = format!("host {host:?} is not allowed; add trusted host names to `http.hosts`");
            return Err(ApiError::new(error::FORBIDDEN, detail));
        }
        self.check_site(request, surface, host.as_deref())?;
        check_type(request)
    }

    fn check_site(&self, request: &Request, surface: Surface, host: Option<&str>) -> Result<(), ApiError> {
        let headers = request.headers();
        let foreign = |what: &str, found: &str| {
            let detail = format!("the request was sent by a page of another site: {what} is {found:?}");
            Err(ApiError::new(error::FORBIDDEN, detail))
        };
        if let Some(origin) = text(headers, header::ORIGIN) {
            if self.cors.as_ref().is_some_and(|cors| cors.allows(&origin, request.method()))
                || pages::is_open(request)
            {
                return Ok(());
            }
            let of = origin.split_once("://").map(|(_, authority)| authority);
            let is_same = of.is_some_and(|of| host.is_some_and(|host| same_authority(of, host)));
            if !is_same {
                return foreign("Origin", &origin);
            }
        }
        let site = text(headers, "sec-fetch-site");
        // Any page may link to the dashboard.
        let is_link = request.method() == Method::GET
            && text(headers, "sec-fetch-mode").as_deref() == Some("navigate")
            && surface != Surface::Api;
        match site.as_deref() {
            Some(site @ ("cross-site" | "same-site")) if !is_link => foreign("Sec-Fetch-Site", site),
            _ => Ok(()),
        }
    }
}

/// Checks the declared type of a body: JSON, or also YAML for a workflow.
fn check_type(request: &Request) -> Result<(), ApiError> {
    let headers = request.headers();
    if request.body().is_end_stream() || request.body().size_hint().exact() == Some(0) {
        return Ok(());
    }
    // The path decides, so that a workflow that is sent with the wrong method is refused for its method.
    let is_workflow = request.uri().path() == api::workflows::APPLY.route().path;
    let given = text(headers, header::CONTENT_TYPE);
    let essence =
        given.as_deref().map(|given| given.split(';').next().unwrap_or_default().trim().to_ascii_lowercase());
    let fits = match essence.as_deref() {
        Some("application/json" | "application/x-ndjson") => true,
        Some("application/yaml" | "application/x-yaml" | "text/yaml") => is_workflow,
        // HTTP libraries name no type for a text, and one parser reads both formats of workflows.
        None => is_workflow,
        // Simple tools send this type by default. A browser that does so also sends one of these headers.
        Some("application/x-www-form-urlencoded") => {
            let of_browser = [header::ORIGIN.as_str(), header::REFERER.as_str(), "sec-fetch-site", "cookie"];
            of_browser.iter().all(|name| !headers.contains_key(*name))
        }
        Some(_) => false,
    };
    if fits {
        return Ok(());
    }
    let expected = if is_workflow { "application/json or application/yaml" } else { "application/json" };
    let found = given.map_or_else(|| "no Content-Type".to_owned(), |given| format!("{given:?}"));
    Err(ApiError::new(error::UNSUPPORTED_TYPE, format!("expected a body of {expected}, found {found}")))
}

/// The host of an authority, without its port.
fn host_of(authority: &str) -> &str {
    let end = authority.rfind(']').map_or(0, |end| end + 1);
    authority[end..].find(':').map_or(authority, |port| &authority[..end + port])
}

/// Whether two authorities are the same, apart from the ports 80 and 443, which may be left out.
fn same_authority(one: &str, other: &str) -> bool {
    let bare = |authority: &str| {
        let authority = authority.trim_end_matches('/').to_ascii_lowercase();
        let port = &authority[host_of(&authority).len()..];
        if matches!(port, ":80" | ":443") { host_of(&authority).to_owned() } else { authority }
    };
    bare(one) == bare(other)
}

fn text(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// Runs [`Edge::check`] as a middleware.
pub async fn check(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let response = match edge.check(&request) {
        Ok(()) => next.run(request).await,
        Err(refused) => refused.into_response(),
    };
    crate::problem::for_path(uri.path(), response)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn its_own_origin_has_only_an_accepted_host() {
        let origin = |host: &str, forwarded: &str, scheme: &str| {
            let request = Request::get("/").header("host", host).header("x-forwarded-host", forwarded);
            let (parts, ()) = request.header("x-forwarded-proto", scheme).body(()).unwrap().into_parts();
            Edge::new(&["a.example".into()], "").own_origin(&parts).ok()
        };
        assert_eq!(origin("localhost:7100", "a.example", "https").unwrap(), "https://a.example");
        for foreign in ["b.example", "a.example:1@b.example", "b.example/.localhost", "a.example:b", ""] {
            assert_eq!(origin("[::1]:7100", foreign, "ftp").unwrap(), "http://[::1]:7100", "{foreign}");
            assert_eq!(origin(foreign, "", ""), None, "{foreign}");
        }
    }

    fn refused(request: axum::http::request::Builder, body: &'static str) -> Option<u16> {
        let hosts = ["orchestra.example:8443".into()];
        let body = if body.is_empty() { Body::empty() } else { Body::from(body) };
        let mut request = request.body(body).unwrap();
        let local = Some("10.0.0.7:7100".parse().unwrap());
        let endpoints = Endpoints { client: "10.0.0.9:1".parse().unwrap(), local };
        request.extensions_mut().insert(ConnectInfo(endpoints));
        Edge::new(&hosts, "node-1").check(&request).err().map(|error| error.code.status)
    }

    #[test]
    fn requests_for_unknown_hosts_are_refused() {
        let get = |host: &str| refused(Request::get("/v1/sessions").header("host", host), "");
        for ours in [
            "localhost:7100",
            "127.0.0.1:7100",
            "127.3.2.1",
            "[::1]:7100",
            "node-1:7100",
            "NODE-1",
            "10.0.0.7:7100",
            "orchestra.example",
            "orchestra.example:8443",
            "localhost.",
            "app.localhost:7100",
        ] {
            assert_eq!(get(ours), None, "{ours}");
        }
        for foreign in
            ["evil.example", "evil.example:7100", "10.0.0.8", "localhost.evil.example", "", "node-1.evil"]
        {
            assert_eq!(get(foreign), Some(403), "{foreign}");
        }
        assert_eq!(
            refused(Request::get("http://evil.example/v1/sessions"), ""),
            Some(403),
            "HTTP/2 has no Host header"
        );
        assert_eq!(refused(Request::get("/health/ready").header("host", "balancer"), ""), None);
    }

    #[test]
    fn cross_site_requests_are_refused() {
        let post = |name: &str, value: &str| {
            let request = Request::post("/v1/cluster/drain").header("host", "localhost:7100");
            refused(request.header("content-type", "application/json").header(name, value), "{}")
        };
        assert_eq!(post("origin", "http://localhost:7100"), None);
        assert_eq!(post("sec-fetch-site", "same-origin"), None);
        assert_eq!(post("sec-fetch-site", "none"), None);
        for (name, value) in [
            ("origin", "https://evil.example"),
            ("origin", "http://localhost:3000"),
            ("origin", "null"),
            ("origin", "http://localhost:7100.evil.example"),
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
        ] {
            assert_eq!(post(name, value), Some(403), "{name}: {value}");
        }
        let behind_a_proxy = Request::post("/v1/sessions").header("host", "orchestra.example");
        let behind_a_proxy = behind_a_proxy.header("content-type", "application/json");
        assert_eq!(refused(behind_a_proxy.header("origin", "https://orchestra.example"), "{}"), None);
        let link = |path: &str| {
            let get = Request::get(path).header("host", "localhost").header("sec-fetch-site", "cross-site");
            refused(get.header("sec-fetch-mode", "navigate"), "")
        };
        assert_eq!((link("/"), link("/v1/sessions")), (None, Some(403)));
    }

    #[test]
    fn the_token_for_a_session_admits_a_foreign_page_only_to_its_own_operations_and_hosts() {
        let post = |host: &str, path: &str, token: &str| {
            let request = Request::post(path).header("host", host).header("origin", "https://shop.example");
            let request = request.header("sec-fetch-site", "cross-site").header("authorization", token);
            refused(request.header("content-type", "application/json"), "{}")
        };
        let (signal, token) = ("/v1/sessions/s/signal", "Bearer orc_session_a.b");
        assert_eq!(post("localhost", signal, token), None);
        assert_eq!(post("localhost", signal, "Bearer orc_1234"), Some(403));
        assert_eq!(post("shop.example", signal, token), Some(403));
        for path in ["/v1/sessions", "/v1/sessions/s/token", "/v1/cluster/init", "/mcp"] {
            assert_eq!(post("localhost", path, token), Some(403), "{path}");
        }
    }

    #[test]
    fn a_workflow_with_the_wrong_method_is_not_refused_for_its_type() {
        let put = Request::put("/v1/workflows").header("content-type", "application/yaml");
        assert_eq!(refused(put, "name: a"), None);
    }

    #[test]
    fn bodies_require_a_json_content_type() {
        let post = |path: &str, of: Option<&str>, browser: bool| {
            let mut request = Request::post(path).header("host", "localhost");
            if let Some(of) = of {
                request = request.header("content-type", of);
            }
            if browser {
                request = request.header("referer", "http://localhost/");
            }
            refused(request, "{}")
        };
        let form = Some("application/x-www-form-urlencoded");
        assert_eq!(post("/v1/sessions", Some("application/json; charset=utf-8"), true), None);
        assert_eq!(post("/v1/workflows", Some("application/yaml"), true), None);
        assert_eq!(post("/v1/sessions", form, false), None, "the default of curl");
        for (path, of, browser) in [
            ("/v1/sessions", Some("text/plain"), false),
            ("/v1/sessions", Some("application/yaml"), false),
            ("/v1/sessions", Some("multipart/form-data; boundary=x"), false),
            ("/v1/sessions", None, false),
            ("/v1/sessions", form, true),
            ("/v1/workflows", Some("text/plain"), false),
        ] {
            assert_eq!(post(path, of, browser), Some(415), "{path} {of:?}");
        }
        assert_eq!(refused(Request::post("/v1/sessions/x/cancel").header("host", "localhost"), ""), None);
    }
}
