//! The HTTP client of all calls. It connects only to addresses that the guard has passed.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use reqwest::{
    Url,
    dns::{Addrs, Name, Resolve, Resolving},
};

use crate::{error::Error, guard::Guard};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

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
                .connect_timeout(CONNECT_TIMEOUT)
                .user_agent(concat!("orchestra/", env!("CARGO_PKG_VERSION")))
                .build()
                .map_err(|error| format!("cannot create an HTTP client: {error:?}"))
        };
        self.inner.get_or_init(build).as_ref().map_err(|error| Error::permanent("http_unavailable", error))
    }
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
