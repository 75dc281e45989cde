//! `[tools]`: what workflows may reach outside their sessions.

use std::collections::BTreeMap;

use providers::{Redactor, Secret};
use reqwest::Url;
use serde::{Deserialize, Serialize};
use tools::{Credential, Guard, HostPattern, Policy};

use super::Config;

/// What workflows may reach: hosts, MCP servers, queues and other workflows. Give all nodes the same settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Tools {
    /// For each host that is not public, the networks in which its addresses may be: `"wiki.internal" =
    /// ["10.0.0.0/8"]`. All other private, loopback and link-local addresses are refused.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub private: BTreeMap<String, Vec<String>>,
    /// What every tenant may use.
    pub allow: AllowList,
    /// What single tenants may use, by name. Each list replaces that of `[tools.allow]`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<String, AllowList>,
    /// Secrets that requests carry in a header, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, ToolSecret>,
    /// MCP servers that speak streamable HTTP, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mcp: BTreeMap<String, McpServer>,
}

/// What the workflows of a tenant may use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct AllowList {
    /// Hosts of `http` steps: `api.example.com` and `*.example.com` mean HTTPS on port 443; others are written like
    /// `http://wiki.internal:8080`. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
    /// MCP servers, or single tools as `server/tool`. A name may end with `*`. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mcp: Option<Vec<String>>,
    /// Queues of tasks. A name may end with `*`. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<String>>,
    /// Workflows that may run as children. A name may end with `*`. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflows: Option<Vec<String>>,
}

/// A secret of `http` steps or of an MCP server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ToolSecret {
    /// Environment variable with the secret, which has at least 8 bytes.
    pub value_env: String,
    /// Hosts that may receive it, written as in `[tools.allow]`.
    pub hosts: Vec<String>,
    /// Tenants that may use it.
    pub tenants: Vec<String>,
    /// Header that carries it. Default: `Authorization`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// Text before it in the header. Default: `Bearer` and a space, unless `header` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// An MCP server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct McpServer {
    /// URL of its endpoint. Up to five redirects are followed; to another origin only if the tenant's `hosts` allow
    /// it, and without credentials.
    pub url: String,
    /// Name of the entry of `[tools.secrets]` that it expects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// The OAuth client whose access tokens it expects, instead of a `secret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oauth: Option<McpOAuth>,
}

/// A client for OAuth's grant `client_credentials`. All tenants that may use the server share it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct McpOAuth {
    /// Its id at the authorization server.
    pub client_id: String,
    /// Environment variable with its secret, which has at least 8 bytes.
    pub client_secret_env: String,
    /// Scopes to ask for. Default: those that the MCP server names, or none with `token_url`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    /// Token endpoint, which receives the secret. Default: that of the authorization server in the MCP server's
    /// metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_url: Option<String>,
    /// The parameter `resource` of a request for a token; an empty one is left out. Default: the `resource` in the MCP
    /// server's metadata, or else its URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
}

impl Tools {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self, config: &Config) -> Result<(), String> {
        // A misspelt name would leave the real tenant without its restrictions.
        let listed = self.tenants.keys().map(|tenant| (format!("tenants.{tenant}"), tenant));
        let owners = self.secrets.iter().flat_map(|(name, secret)| {
            secret.tenants.iter().map(move |tenant| (format!("secrets.{name}.tenants"), tenant))
        });
        for (path, tenant) in listed.chain(owners) {
            let is_anonymous = config.is_anonymous() && tenant == "default";
            if !is_anonymous && !config.may_have_tenant(tenant) {
                return Err(format!(
                    "tools.{path}: no entry of [[tokens]] or [auth] has the tenant {tenant:?}"
                ));
            }
        }
        self.guard().and_then(|_| self.policy()).map(drop)
    }

    /// Reads the secrets, and builds what makes the calls.
    pub(crate) fn build(&self, redactor: &Redactor) -> Result<tools::Tools, String> {
        tools::Tools::new(self.policy()?, self.guard()?, redactor.clone()).map_err(|error| error.message)
    }

    fn guard(&self) -> Result<Guard, String> {
        let mut guard = Guard::default();
        for (host, networks) in &self.private {
            for network in networks {
                guard.allow(host, network).map_err(|error| format!("tools.private: {error}"))?;
            }
        }
        Ok(guard)
    }

    fn policy(&self) -> Result<Policy, String> {
        let default = self.list(&self.allow, &tools::AllowList::default());
        let mut policy =
            Policy { default: default.map_err(|error| format!("tools.allow.{error}"))?, ..Policy::default() };
        for (name, list) in &self.tenants {
            let list =
                self.list(list, &policy.default).map_err(|error| format!("tools.tenants.{name}.{error}"))?;
            policy.tenants.insert(name.clone(), list);
        }
        for (name, secret) in &self.secrets {
            let credential = secret.credential().map_err(|error| format!("tools.secrets.{name}.{error}"))?;
            policy.secrets.insert(name.clone(), credential);
        }
        for (name, server) in &self.mcp {
            let server = server.checked(&policy).map_err(|error| format!("tools.mcp.{name}.{error}"))?;
            policy.servers.insert(name.clone(), server);
        }
        Ok(policy)
    }

    /// A list, completed from `fallback`. An error begins with the name of the setting.
    fn list(&self, list: &AllowList, fallback: &tools::AllowList) -> Result<tools::AllowList, String> {
        for (setting, names) in [("mcp", &list.mcp), ("queues", &list.queues), ("workflows", &list.workflows)]
        {
            for name in names.iter().flatten() {
                let is_invalid =
                    |part: &str| part.is_empty() || part.strip_suffix('*').unwrap_or(part).contains('*');
                if name.splitn(2, '/').any(is_invalid) {
                    return Err(format!("{setting}: expected a name, which may end with *; found {name:?}"));
                }
            }
        }
        let mut servers = list.mcp.iter().flatten().filter_map(|name| name.split('/').next());
        if let Some(unknown) = servers.find(|name| !name.ends_with('*') && !self.mcp.contains_key(*name)) {
            return Err(format!("mcp: there is no [tools.mcp.{unknown}]"));
        }
        Ok(tools::AllowList {
            queues: list.queues.clone().or_else(|| fallback.queues.clone()),
            workflows: list.workflows.clone().or_else(|| fallback.workflows.clone()),
            hosts: list.hosts.as_deref().map_or_else(|| Ok(fallback.hosts.clone()), hosts)?,
            mcp: list.mcp.clone().unwrap_or_else(|| fallback.mcp.clone()),
        })
    }
}

impl ToolSecret {
    fn credential(&self) -> Result<Credential, String> {
        if self.hosts.is_empty() || self.tenants.is_empty() {
            return Err(format!(
                "{}: expected at least one",
                if self.hosts.is_empty() { "hosts" } else { "tenants" }
            ));
        }
        let header = self.header.as_deref().unwrap_or("authorization");
        let default_prefix = if self.header.is_none() { "Bearer " } else { "" };
        let prefix = self.prefix.as_deref().unwrap_or(default_prefix);
        if prefix.contains(char::is_control) {
            return Err("prefix: a header cannot contain control characters".to_owned());
        }
        Ok(Credential {
            secret: Secret::from_env(&self.value_env),
            header: header
                .parse()
                .map_err(|_| format!("header: expected the name of a header; found {header:?}"))?,
            prefix: prefix.to_owned(),
            hosts: hosts(&self.hosts)?,
            tenants: self.tenants.clone(),
        })
    }
}

impl McpServer {
    fn checked(&self, policy: &Policy) -> Result<tools::McpServer, String> {
        let url = web_url(&self.url).map_err(|error| format!("url: {error}"))?;
        if self.secret.is_some() && self.oauth.is_some() {
            return Err("oauth: expected either `secret` or `oauth`".to_owned());
        }
        let oauth = self
            .oauth
            .as_ref()
            .map(McpOAuth::client)
            .transpose()
            .map_err(|error| format!("oauth.{error}"))?;
        if let Some(name) = &self.secret {
            let secret = policy
                .secrets
                .get(name)
                .ok_or_else(|| format!("secret: there is no [tools.secrets.{name}]"))?;
            if !secret.hosts.iter().any(|host| host.matches(&url)) {
                return Err(format!(
                    "secret: tools.secrets.{name}.hosts lacks {}",
                    url.origin().ascii_serialization()
                ));
            }
        }
        Ok(tools::McpServer { url, secret: self.secret.clone(), oauth })
    }
}

impl McpOAuth {
    fn client(&self) -> Result<tools::OAuthClient, String> {
        if self.client_id.is_empty() {
            return Err(
                "client_id: expected the id that the authorization server has given the client".to_owned()
            );
        }
        let token_url = self.token_url.as_deref().map(web_url).transpose();
        Ok(tools::OAuthClient {
            id: self.client_id.clone(),
            secret: Secret::from_env(&self.client_secret_env),
            scopes: self.scopes.clone(),
            token_url: token_url.map_err(|error| format!("token_url: {error}"))?,
            resource: self.resource.clone(),
        })
    }
}

fn web_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| error.to_string())?;
    if !matches!(url.scheme(), "http" | "https") || !url.username().is_empty() || url.password().is_some() {
        return Err("expected http:// or https://, and `secret` or `oauth` instead of a user".to_owned());
    }
    Ok(url)
}

fn hosts(patterns: &[String]) -> Result<Vec<HostPattern>, String> {
    let parse = |pattern: &String| pattern.parse::<HostPattern>().map_err(|error| format!("hosts: {error}"));
    patterns.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const VALID: &str = "\
[tools.private]\n'wiki.internal' = ['10.0.0.0/8']
[tools.allow]\nhosts = ['*.example.com']\nmcp = ['wiki/search']
[tools.tenants.default]\nqueues = ['mail-*']
[tools.secrets.wiki]\nvalue_env = 'WIKI_KEY'\nhosts = ['wiki.internal']\ntenants = ['default']
[tools.mcp.wiki]\nurl = 'https://wiki.internal/mcp?key=canary'\nsecret = 'wiki'
[tools.mcp.crm]\nurl = 'https://crm.example/mcp'
oauth = {client_id = 'node', client_secret_env = 'CRM_KEY', token_url = 'https://id.example/token?k=canary'}\n";

    #[test]
    fn mistakes_in_the_settings_of_tools_are_named() {
        for (from, to, expected) in [
            ("/8", "/88", "tools.private: expected a network"),
            ("*.example.com", "example.com/v1", "tools.allow.hosts: expected a host"),
            ("wiki/search", "wikki/search", "tools.allow.mcp: there is no [tools.mcp.wikki]"),
            ("mail-*", "*-mail", "tools.tenants.default.queues: expected a name"),
            ("tenants.default", "tenants.acme", "tools.tenants.acme: no entry of [[tokens]]"),
            ("['default']", "[]", "tools.secrets.wiki.tenants: expected at least one"),
            ("https://wiki", "https://user@wiki", "tools.mcp.wiki.url: expected"),
            ("https://wiki", "http://wiki", "tools.secrets.wiki.hosts lacks http://wiki.internal"),
            ("oauth =", "secret = 'wiki'\noauth =", "tools.mcp.crm.oauth: expected either"),
            ("'node'", "''", "tools.mcp.crm.oauth.client_id: expected"),
            ("https://id", "ftp://id", "tools.mcp.crm.oauth.token_url: expected http"),
        ] {
            let error = Config::parse(&VALID.replace(from, to)).unwrap().check().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn tenants_inherit_lists_and_printing_hides_keys_in_urls() {
        let config = Config::parse(VALID).unwrap();
        config.check().unwrap();
        let list = &config.tools.policy().unwrap().tenants["default"];
        assert_eq!((list.hosts.len(), list.queues.as_ref().map(Vec::len)), (1, Some(1)));
        let printed = config.print();
        assert!(!printed.contains("canary"), "{printed}");
        assert_eq!(Config::parse(&printed).unwrap().tools.secrets, config.tools.secrets);
    }
}
