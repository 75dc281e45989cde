//! What the workflows of each tenant may use.

use std::collections::BTreeMap;

use providers::Secret;
use reqwest::Url;
use workflow::Use;

use crate::{hosts::HostPattern, secrets::Credential};

/// The allow-lists of tenants, and the secrets and servers that they may name.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    /// The list of tenants that have none of their own.
    pub default: AllowList,
    /// The lists of single tenants.
    pub tenants: BTreeMap<String, AllowList>,
    /// Secrets, by name.
    pub secrets: BTreeMap<String, Credential>,
    /// MCP servers, by name.
    pub servers: BTreeMap<String, McpServer>,
}

/// What a tenant may use. A name that ends with `*` stands for all that begin like it.
#[derive(Debug, Clone, Default)]
pub struct AllowList {
    /// Queues; `None` for all.
    pub queues: Option<Vec<String>>,
    /// Workflows as children; `None` for all.
    pub workflows: Option<Vec<String>>,
    /// Hosts of HTTP requests.
    pub hosts: Vec<HostPattern>,
    /// MCP servers, or single tools as `server/tool`.
    pub mcp: Vec<String>,
}

/// An MCP server that speaks streamable HTTP.
#[derive(Debug, Clone)]
pub struct McpServer {
    /// Its endpoint.
    pub url: Url,
    /// The name of the secret that it expects.
    pub secret: Option<String>,
    /// The client that gets its access tokens, if it expects those instead.
    pub oauth: Option<OAuthClient>,
}

/// A client that an authorization server knows, for the grant `client_credentials`.
#[derive(Debug, Clone)]
pub struct OAuthClient {
    /// Its id.
    pub id: String,
    /// Where its secret is.
    pub secret: Secret,
    /// The scopes that it asks for; `None` for those that the MCP server names.
    pub scopes: Option<Vec<String>>,
    /// Where it gets tokens; `None` to ask the MCP server.
    pub token_url: Option<Url>,
    /// What its tokens are for; `None` for the MCP server. An empty one is not sent.
    pub resource: Option<String>,
}

impl Policy {
    /// Whether a tenant is denied some queue or workflow. If not, those need no check.
    #[must_use]
    pub fn restricts(&self, tenant: &str) -> bool {
        let list = self.list(tenant);
        list.queues.is_some() || list.workflows.is_some()
    }

    /// Checks that a tenant may use something.
    ///
    /// ```
    /// let (policy, host) = (tools::Policy::default(), "https://example.com".to_owned());
    /// assert!(policy.permit("acme", &workflow::Use::Queue("emails".into())).is_ok());
    /// assert!(policy.permit("acme", &workflow::Use::Origin(host)).is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// It may not. The error names the setting, but does not tell whether other tenants have such a secret or server.
    pub fn permit(&self, tenant: &str, used: &Use) -> Result<(), String> {
        let parse =
            |origin: &str| Url::parse(origin).map_err(|error| format!("invalid host {origin}: {error}"));
        let named = |patterns: Option<&[String]>, name: &str, what: &str| {
            if patterns.is_none_or(|patterns| patterns.iter().any(|pattern| matches(pattern, name))) {
                return Ok(());
            }
            Err(denial(tenant, &format!("the {what} `{name}`"), &format!("{what}s")))
        };
        match used {
            Use::Queue(name) => named(self.list(tenant).queues.as_deref(), name, "queue"),
            Use::Workflow(name) => named(self.list(tenant).workflows.as_deref(), name, "workflow"),
            Use::Origin(origin) => self.permit_url(tenant, &parse(origin)?),
            Use::Secret { name, origin } => self.credential(tenant, name, &parse(origin)?).map(|_| ()),
            Use::McpTool { server, tool } => self.server(tenant, server, tool).map(|_| ()),
        }
    }

    pub(crate) fn permit_url(&self, tenant: &str, url: &Url) -> Result<(), String> {
        if self.list(tenant).hosts.iter().any(|host| host.matches(url)) {
            return Ok(());
        }
        Err(denial(tenant, &format!("the host {}", url.origin().ascii_serialization()), "hosts"))
    }

    pub(crate) fn credential(&self, tenant: &str, name: &str, url: &Url) -> Result<&Credential, String> {
        let found =
            self.secrets.get(name).filter(|secret| secret.tenants.iter().any(|owner| owner == tenant));
        let secret =
            found.ok_or_else(|| format!("tenant {tenant} has no secret `{name}` in [tools.secrets]"))?;
        if secret.hosts.iter().any(|host| host.matches(url)) {
            return Ok(secret);
        }
        let origin = url.origin().ascii_serialization();
        Err(format!("the secret `{name}` may not be sent to {origin}; see tools.secrets.{name}.hosts"))
    }

    /// The server of a tool that the tenant may use.
    pub(crate) fn server(&self, tenant: &str, name: &str, tool: &str) -> Result<&McpServer, String> {
        let allows = |pattern: &String| {
            let (servers, tools) = pattern.split_once('/').unwrap_or((pattern.as_str(), "*"));
            matches(servers, name) && matches(tools, tool)
        };
        let found = self.servers.get(name).filter(|_| self.list(tenant).mcp.iter().any(allows));
        let server = found.ok_or_else(|| denial(tenant, &format!("the MCP tool `{name}/{tool}`"), "mcp"))?;
        if let Some(secret) = &server.secret {
            self.credential(tenant, secret, &server.url)?;
        }
        Ok(server)
    }

    fn list(&self, tenant: &str) -> &AllowList {
        self.tenants.get(tenant).unwrap_or(&self.default)
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}

fn denial(tenant: &str, what: &str, setting: &str) -> String {
    format!(
        "tenant {tenant} may not use {what}; see `{setting}` in [tools.allow] or [tools.tenants.{tenant}]"
    )
}

#[cfg(test)]
mod tests {
    use reqwest::header::AUTHORIZATION;

    use super::*;

    #[test]
    fn a_tenant_uses_only_what_its_list_and_its_secrets_name() {
        let list = AllowList {
            queues: Some(vec!["mail-*".into()]),
            workflows: Some(vec!["research".into()]),
            hosts: vec!["*.example".parse().unwrap()],
            mcp: vec!["wiki/search".into(), "handbook".into()],
        };
        let secret = Credential {
            secret: Secret::from_env("UNUSED"),
            header: AUTHORIZATION,
            prefix: String::new(),
            hosts: vec!["a.example".parse().unwrap()],
            tenants: vec!["acme".into()],
        };
        let server =
            |secret| McpServer { url: "https://a.example/mcp".parse().unwrap(), secret, oauth: None };
        let policy = Policy {
            default: AllowList::default(),
            tenants: [("acme".into(), list.clone()), ("beta".into(), list)].into(),
            secrets: [("key".into(), secret)].into(),
            servers: [("wiki".into(), server(None)), ("handbook".into(), server(Some("key".into())))].into(),
        };
        let tool = |server: &str, tool: &str| Use::McpTool { server: server.into(), tool: tool.into() };
        let secret = |origin: &str| Use::Secret { name: "key".into(), origin: origin.into() };
        for (used, allowed) in [
            (Use::Queue("mail-eu".into()), "acme beta other"),
            (Use::Queue("bank".into()), "other"),
            (Use::Workflow("research".into()), "acme beta other"),
            (Use::Workflow("research2".into()), "other"),
            (Use::Origin("https://b.example".into()), "acme beta"),
            (Use::Origin("http://b.example".into()), ""),
            (secret("https://a.example"), "acme"),
            (secret("https://b.example"), ""),
            (tool("wiki", "search"), "acme beta"),
            (tool("wiki", "delete"), ""),
            (tool("handbook", "delete"), "acme"),
        ] {
            let tenants = ["acme", "beta", "other"].into_iter();
            let found: Vec<_> = tenants.filter(|tenant| policy.permit(tenant, &used).is_ok()).collect();
            assert_eq!(found.join(" "), allowed, "{used:?}");
        }
        assert!(policy.restricts("acme") && !policy.restricts("other"));
    }
}
