//! The pages of other sites that may call the API (Fetch Standard, CORS protocol).
//!
//! Browsers are never allowed to add credentials by themselves: a page has to send a token.

use std::time::Duration;

use axum::http::{HeaderValue, Method, Uri};
use tower_http::cors::{AllowHeaders, Any, CorsLayer};

const METHODS: [Method; 4] = [Method::GET, Method::POST, Method::PUT, Method::DELETE];

/// The origins whose pages may call the API, and the methods that they may use.
#[derive(Debug, Clone)]
pub struct Cors {
    origins: Vec<HeaderValue>,
    methods: Vec<Method>,
    max_age: Duration,
}

impl Cors {
    /// Parses origins and methods. Browsers may remember the answer to a preflight for `max_age`.
    ///
    /// # Errors
    ///
    /// A list is empty, or has an invalid entry. The error begins with the name of the list.
    pub fn parse(origins: &[String], methods: &[String], max_age: Duration) -> Result<Self, String> {
        if origins.is_empty() {
            return Err("origins: expected at least one, such as https://app.example.com".into());
        }
        if methods.is_empty() {
            return Err("methods: expected at least one of GET, POST, PUT and DELETE".into());
        }
        let origin = |text: &String| parse_origin(text).map_err(|error| format!("origins: {error}"));
        let method = |text: &String| {
            let known = METHODS.into_iter().find(|method| method.as_str() == text.as_str());
            known.ok_or_else(|| format!("methods: expected GET, POST, PUT or DELETE, found {text:?}"))
        };
        Ok(Self {
            origins: origins.iter().map(origin).collect::<Result<_, _>>()?,
            methods: methods.iter().map(method).collect::<Result<_, _>>()?,
            max_age,
        })
    }

    /// Whether a page may send a request. Browsers send some without a preflight, so the method is checked here too.
    pub(crate) fn allows(&self, origin: &str, method: &Method) -> bool {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        self.methods.contains(method) && self.origins.iter().any(|allowed| allowed == origin)
    }

    /// Answers preflights, and lets the pages read responses with all their headers.
    pub(crate) fn layer(&self) -> CorsLayer {
        CorsLayer::new()
            .allow_origin(self.origins.clone())
            .allow_methods(self.methods.clone())
            .allow_headers(AllowHeaders::mirror_request())
            .expose_headers(Any)
            .max_age(self.max_age)
    }
}

/// Accepts an origin only as browsers send it, because any other spelling would never match.
fn parse_origin(text: &str) -> Result<HeaderValue, String> {
    let spelt = text.parse::<Uri>().ok().and_then(|uri| {
        let (scheme, host) = (uri.scheme_str()?, uri.host()?.to_ascii_lowercase());
        let default_port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return None,
        };
        let port = uri.port_u16().filter(|port| *port != default_port).map(|port| format!(":{port}"));
        let is_exact = !host.is_empty() && !host.contains('*');
        is_exact.then(|| format!("{scheme}://{host}{}", port.unwrap_or_default()))
    });
    match spelt {
        Some(spelt) if spelt == text => HeaderValue::from_str(text).map_err(|error| error.to_string()),
        Some(spelt) => Err(format!("expected {spelt:?}, as a browser sends it, found {text:?}")),
        None => Err(format!("expected an exact origin such as https://app.example.com, found {text:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(origin: &str, method: &str) -> Result<Cors, String> {
        Cors::parse(&[origin.to_owned()], &[method.to_owned()], Duration::ZERO)
    }

    #[test]
    fn only_exact_origins_can_be_configured() {
        for origin in ["https://app.example", "http://localhost:3000", "http://[::1]:3000"] {
            assert!(parse(origin, "GET").unwrap().allows(origin, &Method::HEAD), "{origin}");
        }
        for origin in ["*", "https://*.example", "null", "app.example", "file:///page", ""] {
            assert!(parse(origin, "GET").unwrap_err().contains("an exact origin"), "{origin}");
        }
        for origin in [
            "https://app.example/",
            "https://APP.example",
            "https://app.example:443",
            "https://u@app.example",
        ] {
            let error = parse(origin, "GET").unwrap_err();
            assert!(error.starts_with("origins: expected \"https://app.example\""), "{error}");
        }
        assert!(parse("https://app.example", "get").unwrap_err().starts_with("methods: expected GET"));
    }

    #[test]
    fn origin_and_method_must_both_match() {
        let cors = parse("https://app.example", "GET").unwrap();
        assert!(!cors.allows("https://app.example", &Method::POST));
        for origin in ["http://app.example", "https://app.example:8443", "https://app.example.org", "null"] {
            assert!(!cors.allows(origin, &Method::GET), "{origin}");
        }
    }
}
