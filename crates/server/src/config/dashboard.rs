//! `[dashboard]`: sign-in at an OpenID Connect issuer.

use std::collections::BTreeMap;

use reqwest::Url;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Config;

/// The parameters of the authorization request that the page sets itself, and those that would replace its flow.
const RESERVED: [&str; 9] = [
    "client_id",
    "client_secret",
    "code_challenge",
    "code_challenge_method",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

/// Sign-in on the dashboard. Everybody who can load the dashboard can read these settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Dashboard {
    /// The name of the issuer in `[auth.jwt.NAME]`. Default: the first by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The id of the dashboard at the issuer: a public client, whose redirect URI is the dashboard's URL.
    pub client_id: String,
    /// The scopes to ask for, separated by spaces.
    #[serde(default = "default_scope")]
    pub scope: String,
    /// Further parameters of the authorization request, such as `audience` or `resource`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// The origin of the issuer's token endpoint, if that is not the issuer's own. The page may call no other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_origin: Option<String>,
}

fn default_scope() -> String {
    "openid".to_owned()
}

impl Config {
    pub(super) fn check_dashboard(&self) -> Result<(), String> {
        self.dashboard.as_ref().map_or(Ok(()), |dashboard| dashboard.build(self).map(|_| ()))
    }

    /// The dashboard; without sign-in if `check` refuses its settings.
    pub(crate) fn served_dashboard(&self) -> gateway::Dashboard {
        self.dashboard.as_ref().and_then(|dashboard| dashboard.build(self).ok()).unwrap_or_default()
    }
}

impl Dashboard {
    fn build(&self, config: &Config) -> Result<gateway::Dashboard, String> {
        let issuers = &config.auth.jwt;
        let issuer = match &self.issuer {
            Some(name) => issuers.get(name).ok_or_else(|| {
                let known: Vec<&String> = issuers.keys().collect();
                format!(
                    "dashboard.issuer: expected a NAME of [auth.jwt.NAME], one of {known:?}; found {name:?}"
                )
            })?,
            None => issuers.values().next().ok_or("[dashboard] needs an issuer in [auth.jwt.NAME]")?,
        };
        if self.client_id.is_empty() {
            return Err("dashboard.client_id: expected the id of the dashboard at the issuer".into());
        }
        if let Some(name) = self.parameters.keys().find(|name| RESERVED.contains(&name.as_str())) {
            return Err(format!(
                "dashboard.parameters.{name}: the code flow with PKCE leaves no choice here"
            ));
        }
        let mut origins = vec![origin("dashboard.issuer", &issuer.issuer)?];
        if let Some(url) = &self.token_origin {
            origins.push(origin("dashboard.token_origin", url)?);
        }
        let settings = json!({
            "issuer": issuer.issuer,
            "client_id": self.client_id,
            "scope": self.scope,
            "parameters": self.parameters,
        });
        Ok(gateway::Dashboard::with_sign_in(&settings.to_string(), &origins))
    }
}

/// The origin of a URL, as a content security policy can name it.
fn origin(setting: &str, url: &str) -> Result<String, String> {
    let parsed = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let origin = parsed.map(|url| url.origin().ascii_serialization());
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/.-".contains(&byte);
    origin
        .filter(|origin| origin.bytes().all(is_plain))
        .ok_or_else(|| format!("{setting}: expected a URL such as https://id.example.com, found {url:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ISSUER: &str = "[auth.jwt.corp]\nissuer = 'https://id.example/realm'\naudience = 'orchestra'\n";

    fn parse(issuer: &str, more: &str) -> Config {
        Config::parse(&format!("{issuer}[dashboard]\nclient_id = 'page'\n{more}")).unwrap()
    }

    #[test]
    fn the_page_may_call_the_issuer_and_nobody_else() {
        let page = parse(ISSUER, "token_origin = 'https://login.example:8443'").served_dashboard().page();
        let policy = page.headers()["content-security-policy"].to_str().unwrap();
        assert!(
            policy.ends_with("connect-src 'self' https://id.example https://login.example:8443"),
            "{policy}"
        );
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (issuer, more, expected) in [
            ("", "", "needs an issuer"),
            (ISSUER, "issuer = 'crop'", "one of [\"corp\"]; found \"crop\""),
            (ISSUER, "parameters = {response_type = 'token'}", "dashboard.parameters.response_type"),
            (ISSUER, "token_origin = 'https://*.example'", "dashboard.token_origin: expected a URL"),
        ] {
            let error = parse(issuer, more).check_dashboard().unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
