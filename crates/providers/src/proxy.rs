//! Whether requests to a URL go through the proxy that `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY` name.

use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{ClientBuilder, Url};

/// The way to a URL. This machine is always reached directly, because a proxy would take its address for its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The proxy, without its credentials.
    proxy: Option<String>,
}

impl Route {
    /// The way that the environment prescribes.
    #[must_use]
    pub fn to(url: &Url) -> Self {
        Self::by_rules(url, &Matcher::from_system())
    }

    fn by_rules(url: &Url, rules: &Matcher) -> Self {
        let origin = url.origin().ascii_serialization().parse().ok().filter(|_| !is_this_machine(url));
        Self {
            proxy: origin.and_then(|origin| rules.intercept(&origin)).map(|proxy| proxy.uri().to_string()),
        }
    }

    /// Makes a client that is used for this URL alone take this way.
    pub fn apply(&self, client: ClientBuilder) -> ClientBuilder {
        if self.proxy.is_some() { client } else { client.no_proxy() }
    }

    /// Adds to the message of an error that the request went through a proxy, if it did.
    #[must_use]
    pub fn explain(&self, message: String) -> String {
        match &self.proxy {
            Some(proxy) => format!("{message} (through the proxy {proxy}; NO_PROXY exempts a host)"),
            None => message,
        }
    }
}

fn is_this_machine(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.');
    match host.parse().map(|address: IpAddr| address.to_canonical()) {
        Ok(address) => address.is_loopback() || address.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_reached_directly_and_errors_name_the_proxy() {
        let rules = Matcher::builder()
            .all("http://user:sesame@proxy.example:3128")
            .no("inside.example")
            .build_lossy();
        let explain = |url: &str| Route::by_rules(&url.parse().unwrap(), &rules).explain("failed".into());
        for host in [
            "127.0.0.1:80",
            "127.8.0.1",
            "[::1]:9",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
            "LOCALHOST",
            "a.localhost",
        ] {
            assert_eq!(explain(&format!("http://{host}/v1")), "failed", "{host}");
        }
        assert_eq!(explain("https://inside.example/v1"), "failed");
        let message = explain("https://localhost.example/v1");
        assert!(
            message.contains("proxy http://proxy.example:3128") && !message.contains("sesame"),
            "{message}"
        );
    }
}
