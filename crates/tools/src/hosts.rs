//! The hosts that an allow-list or a secret names.

use std::str::FromStr;

use reqwest::Url;

/// A scheme, a host or all hosts below a domain, and a port.
///
/// ```
/// let pattern: tools::HostPattern = "*.example.com".parse().unwrap();
/// assert!(pattern.matches(&"https://api.example.com/v1".parse().unwrap()));
/// assert!(!pattern.matches(&"http://api.example.com/v1".parse().unwrap()));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPattern {
    origin: Url,
    is_domain: bool,
}

impl FromStr for HostPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, host) = text.split_once("://").unwrap_or(("https", text));
        let domain = host.strip_prefix("*.");
        let host = domain.unwrap_or(host);
        let is_valid = matches!(scheme, "http" | "https") && !host.contains(['/', '\\', '?', '#', '@', '*']);
        match Url::parse(&format!("{scheme}://{host}")) {
            Ok(origin) if is_valid => Ok(Self { origin, is_domain: domain.is_some() }),
            _ => Err(format!(
                "expected a host such as api.example.com, *.example.com or http://wiki.internal:8080; found {text:?}"
            )),
        }
    }
}

impl HostPattern {
    /// Whether a URL is on this host.
    #[must_use]
    pub fn matches(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default();
        let rest = host.strip_suffix(self.origin.host_str().unwrap_or_default());
        rest.is_some_and(|rest| if self.is_domain { rest.ends_with('.') } else { rest.is_empty() })
            && url.scheme() == self.origin.scheme()
            && url.port_or_known_default() == self.origin.port_or_known_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_scheme_host_and_port() {
        for (pattern, url, matches) in [
            ("API.example.com", "https://api.example.com:443/a", true),
            ("api.example.com", "https://api.example.com:8443/", false),
            ("api.example.com", "https://x.api.example.com/", false),
            ("api.example.com", "https://api.example.com.other.example/", false),
            ("api.example.com", "https://api.example.com@other.example/", false),
            ("*.example.com", "https://a.b.example.com/", true),
            ("*.example.com", "https://example.com/", false),
            ("*.example.com", "https://badexample.com/", false),
            ("http://[::1]:81", "http://[0::1]:81/", true),
        ] {
            let parsed: HostPattern = pattern.parse().unwrap();
            assert_eq!(parsed.matches(&url.parse().unwrap()), matches, "{pattern} {url}");
        }
        for pattern in
            ["", "*", "a.*.com", "h.example/v1", "ftp://h.example", "u@h.example", "h.example:port"]
        {
            pattern.parse::<HostPattern>().unwrap_err();
        }
    }
}
