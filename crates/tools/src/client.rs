//! The HTTP client of all calls. It connects only to addresses that the guard has passed.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use reqwest::{
    Response, Url,
    dns::{Addrs, Name, Resolve, Resolving},
    header::{ACCEPT_ENCODING, HeaderValue, LOCATION},
};

use crate::{error::Error, guard::Guard};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const REDIRECTS_MAX: usize = 5;

#[derive(Debug, Default)]
pub(crate) struct Client {
    guard: Arc<Guard>,
    /// Built for the first call, because that reads the system's certificates.
    inner: OnceLock<Result<reqwest::Client, String>>,
}

impl Client {
    pub(crate) fn new(guard: Guard) -> Self {
        Self { guard: Arc::new(guard), inner: OnceLock::new() }
    }

    /// The client for requests to this URL, and to no other.
    pub(crate) fn for_url(&self, url: &Url) -> Result<&reqwest::Client, Error> {
        self.guard.check_literal(url)?;
        let build = || {
            reqwest::Client::builder()
                .dns_resolver(Resolver(Arc::clone(&self.guard)))
                // A proxy would look the host up itself, out of the guard's sight.
                .no_proxy()
                // The target of a redirect has to be checked first.
                .redirect(reqwest::redirect::Policy::none())
                // Compression hides a body's length, changes its `ETag` and holds events back. What arrives
                // compressed all the same is unpacked in `compression.rs`.
                .no_gzip()
                .no_deflate()
                .default_headers(
                    [(ACCEPT_ENCODING, HeaderValue::from_static("identity"))].into_iter().collect(),
                )
                .connect_timeout(CONNECT_TIMEOUT)
                .user_agent(concat!("orchestra/", env!("CARGO_PKG_VERSION")))
                .build()
                .map_err(|error| format!("cannot create an HTTP client: {error:?}"))
        };
        self.inner.get_or_init(build).as_ref().map_err(|error| Error::permanent("http_unavailable", error))
    }
}

/// Where a response redirects to.
pub(crate) fn redirect_target(response: &Response) -> Option<Url> {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let location = response.headers().get(LOCATION).filter(|_| is_redirect)?;
    let target = response.url().join(str::from_utf8(location.as_bytes()).ok()?).ok()?;
    // The client would send a user in the URL as a credential.
    (target.username().is_empty() && target.password().is_none()).then_some(target)
}

/// The connection uses the very addresses that were checked, so a second answer of DNS cannot replace them.
struct Resolver(Arc<Guard>);

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = Arc::clone(&self.0);
        Box::pin(async move {
            let lookup = async {
                let found = tokio::net::lookup_host((name.as_str().to_owned(), 0_u16)).await;
                found.map(|found| found.map(|address| address.ip()).collect::<Vec<_>>())
            };
            let addresses = guard.resolve(name.as_str(), lookup).await;
            addresses.map(|addresses| -> Addrs {
                Box::new(addresses.into_iter().map(|ip| SocketAddr::new(ip, 0)))
            })
        })
    }
}
