//! Calls to other systems, as the leader reads them, and what a workflow needs permission for.

use serde::{Deserialize, Serialize};

use crate::evaluate::Template;

/// An HTTP request. All texts are templates unless noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpCall {
    /// The method, in capitals.
    pub method: String,
    /// Where it goes.
    pub url: UrlTemplate,
    /// Names and values that are appended to the query.
    pub query: Vec<(String, String)>,
    /// Names and values of headers.
    pub headers: Vec<(String, String)>,
    /// The expression of a JSON body.
    pub json: Option<String>,
    /// A text body.
    pub text: Option<String>,
    /// The name of a secret in the node's configuration.
    pub secret: Option<String>,
    /// The names of the response's headers that the output has.
    pub response_headers: Vec<String>,
    /// Statuses besides 2xx that complete the step.
    pub accept: Vec<u16>,
    /// The expression whose value stands for `arguments`, because a person may have edited them.
    pub arguments: Option<String>,
}

impl HttpCall {
    /// The templates of the URL's values, the query, the headers and a text body, in that order.
    #[must_use]
    pub fn templates(&self) -> Vec<Template> {
        let mut all: Vec<_> = self.url.values.iter().map(|value| Template::request("URL", value)).collect();
        for (place, fields) in [("query", &self.query), ("headers", &self.headers)] {
            all.extend(
                fields.iter().map(|(name, value)| Template::request(format!("{place}.{name}"), value)),
            );
        }
        all.extend(self.text.as_deref().map(Template::text));
        all
    }
}

/// A URL with a fixed origin, and values in its path and query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UrlTemplate {
    /// Scheme, host and port.
    pub origin: String,
    /// The text before, between and after the values, so there is one more than values.
    pub literals: Vec<String>,
    /// The template of each value.
    pub values: Vec<String>,
}

impl UrlTemplate {
    /// Splits a URL at its `{{ … }}`.
    ///
    /// ```
    /// let url = workflow::UrlTemplate::parse("https://example.com/v1/{{ input.city }}").unwrap();
    /// assert_eq!((url.origin.as_str(), url.values.len()), ("https://example.com", 1));
    /// assert!(workflow::UrlTemplate::parse("https://{{ input.host }}/v1").is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// It is no HTTP URL, or a value could change more than a part of its path or query.
    pub fn parse(text: &str) -> Result<Self, String> {
        let after_scheme = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        let after_scheme = after_scheme.ok_or("a URL must begin with https:// or http://")?;
        let (host, mut rest) =
            after_scheme.split_at(after_scheme.find(['/', '?']).unwrap_or(after_scheme.len()));
        if host.is_empty()
            || !host.chars().all(|char| char.is_ascii_alphanumeric() || ".-_:[]".contains(char))
        {
            return Err(
                "a URL must have a fixed host in ASCII, without a user; values may follow its first /".into(),
            );
        }
        let mut url = Self { origin: text[..text.len() - rest.len()].to_owned(), ..Self::default() };
        loop {
            let (literal, tail) = rest.split_at(rest.find("{{").unwrap_or(rest.len()));
            let is_reserved =
                |char: &char| char.is_whitespace() || char.is_control() || "{}\\#".contains(*char);
            if let Some(char) = literal.chars().find(is_reserved) {
                return Err(format!(
                    "a URL cannot contain {char:?}: percent-encode it, or write a value as {{{{ … }}}}"
                ));
            }
            // Otherwise, a value could complete the escape.
            let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
            if !literal.split('%').skip(1).all(is_escape) {
                return Err("in a URL, % must be followed by two hexadecimal digits".into());
            }
            url.literals.push(literal.to_owned());
            if tail.is_empty() {
                return Ok(url);
            }
            let (value, after) = tail.split_at(tail.find("}}").ok_or("a `{{` in the URL is not closed")? + 2);
            url.values.push(value.to_owned());
            rest = after;
        }
    }
}

/// A call of a tool of an MCP server that the node's configuration names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct McpCall {
    /// The name of the server.
    pub server: String,
    /// The name of the tool.
    pub tool: String,
    /// The expression of its arguments.
    pub arguments: String,
}

/// Where the description and the schema of an MCP tool come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Who has the list of tools.
    pub source: ListSource,
    /// The name of the tool in that list.
    pub tool: String,
}

/// Who has the list of an MCP server's tools.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListSource {
    /// The server with this name.
    Server(String),
    /// The output of the step with this id, which has asked a worker.
    Step(String),
}

/// Something outside a session that its tenant needs permission for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Use {
    /// The workers of a queue.
    Queue(String),
    /// HTTP requests to a scheme, host and port.
    Origin(String),
    /// A secret in requests to an origin.
    Secret {
        /// Its name.
        name: String,
        /// Where it is sent.
        origin: String,
    },
    /// A tool of an MCP server.
    McpTool {
        /// The name of the server.
        server: String,
        /// The name of the tool.
        tool: String,
    },
    /// The workflow with this name, as a child.
    Workflow(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stand_only_in_the_path_and_query_of_a_url() {
        let url = UrlTemplate::parse("http://h.example:81/a%20b/{{ item }}.json?q={{ index }}").unwrap();
        assert_eq!(url.origin, "http://h.example:81");
        assert_eq!(url.literals, ["/a%20b/", ".json?q=", ""]);
        assert_eq!(url.values, ["{{ item }}", "{{ index }}"]);
        for (text, reason) in [
            ("{{ item }}", "must begin with"),
            ("ftp://h.example/", "must begin with"),
            ("https://h.example{{ item }}", "fixed host"),
            ("https://h.example:{{ item }}/", "fixed host"),
            ("https://user@h.example/", "fixed host"),
            ("https:///a", "fixed host"),
            ("https://h.example/{city}", "cannot contain '{'"),
            ("https://h.example/{% if item %}a{% endif %}", "cannot contain '{'"),
            ("https://h.example/%2{{ item }}", "two hexadecimal digits"),
            ("https://h.example/{{ item", "not closed"),
        ] {
            let error = UrlTemplate::parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
