//! HTTP: a request that the leader sends.

use std::collections::BTreeMap;

use machine::NodeKind;

use crate::{
    call::{HttpCall, UrlTemplate, Use},
    compile::{Compiler, scope::Scope},
    spec, template,
    tree::{Fields, Read, Reader, Text, Tree},
};

const METHODS: [&str; 6] = ["get", "head", "post", "put", "patch", "delete"];
/// Headers that decide where a request goes, or where it ends.
const RESERVED_HEADERS: [&str; 7] =
    ["host", "connection", "content-length", "transfer-encoding", "te", "trailer", "upgrade"];

#[derive(Debug)]
pub(crate) struct Http {
    method: &'static str,
    url: Text,
    query: BTreeMap<String, Text>,
    headers: BTreeMap<String, Text>,
    json: Option<Text>,
    text: Option<Text>,
    secret: Option<Text>,
    response_headers: Vec<Text>,
    accept: Vec<u16>,
    /// The expression that stands for `arguments` behind an approval.
    pub(super) arguments: Option<&'static str>,
}

impl Read for Http {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "http", reader)?;
        let given: Vec<&'static str> = METHODS.into_iter().filter(|method| fields.has(method)).collect();
        let url = given.first().and_then(|method| fields.optional(method));
        let query = fields.optional("query").unwrap_or_default();
        let headers = fields.optional("headers").unwrap_or_default();
        let (json, text) = (fields.optional("json"), fields.optional("text"));
        let secret = fields.optional("secret");
        let response_headers = fields.optional("response_headers").unwrap_or_default();
        let accept: Vec<u16> = fields.optional("accept").unwrap_or_default();
        if accept.iter().any(|status| !(300..600).contains(status)) {
            reader.diagnostics.add(fields.position("accept"), "accept must list statuses from 300 to 599");
        }
        if fields.has("json") && fields.has("text") {
            reader
                .diagnostics
                .add(fields.position("text"), "a request has either `json` or `text` as its body");
        }
        for body in ["json", "text"] {
            if fields.has(body) && matches!(given[..], ["get" | "head"]) {
                reader
                    .diagnostics
                    .add(fields.position(body), format!("{body} requires post, put, patch or delete"));
            }
        }
        // A misspelt method has already been reported.
        if fields.deny_unknown() && given.len() != 1 {
            reader.diagnostics.add(tree.at, format!("http must have one of {}", METHODS.join(", ")));
        }
        let method = *given.first()?;
        Some(Self {
            method,
            url: url?,
            query,
            headers,
            json,
            text,
            secret,
            response_headers,
            accept,
            arguments: None,
        })
    }
}

impl Http {
    pub(super) fn compile(&self, compiler: &mut Compiler<'_>, scope: &Scope<'_>) -> (NodeKind, spec::Task) {
        compiler.requires_level(4);
        let call = if self.arguments.is_some() {
            compiler.with_edited_arguments(|compiler| self.call(compiler, scope))
        } else {
            self.call(compiler, scope)
        };
        (NodeKind::Call, spec::Task::Http(Box::new(call)))
    }

    fn call(&self, compiler: &Compiler<'_>, scope: &Scope<'_>) -> HttpCall {
        let template = |text: &Text| {
            compiler.references(text, "template", template::references(&text.value), scope);
            text.value.clone()
        };
        let url = UrlTemplate::parse(&self.url.value);
        let url = url.map_err(|reason| compiler.diagnostics.add(self.url.at, reason)).unwrap_or_default();
        for value in &url.values {
            template(&Text { value: value.clone(), at: self.url.at });
        }
        compiler.uses(Use::Origin(url.origin.clone()), self.url.at);
        if let Some(secret) = &self.secret {
            compiler.name(secret, "a secret's name");
            compiler.uses(Use::Secret { name: secret.value.clone(), origin: url.origin.clone() }, secret.at);
        }
        if let Some(json) = &self.json {
            compiler.expression(json, scope);
        }
        let header = |(name, value): (&String, &Text)| {
            let name = header_name(compiler, &Text { value: name.clone(), at: value.at });
            if RESERVED_HEADERS.contains(&name.as_str()) {
                compiler.diagnostics.add(value.at, format!("the header `{name}` cannot be set"));
            }
            (name, template(value))
        };
        HttpCall {
            method: self.method.to_ascii_uppercase(),
            url,
            query: self.query.iter().map(|(name, value)| (name.clone(), template(value))).collect(),
            headers: self.headers.iter().map(header).collect(),
            json: self.json.as_ref().map(|json| json.value.clone()),
            text: self.text.as_ref().map(template),
            secret: self.secret.as_ref().map(|secret| secret.value.clone()),
            response_headers: self.response_headers.iter().map(|name| header_name(compiler, name)).collect(),
            accept: self.accept.clone(),
            arguments: self.arguments.map(str::to_owned),
        }
    }
}

/// Checks the name of a header, and returns it in lower case.
fn header_name(compiler: &Compiler<'_>, name: &Text) -> String {
    let is_valid = name.value.chars().all(|char| char.is_ascii_alphanumeric() || "-_.".contains(char));
    if name.value.is_empty() || !is_valid {
        let message =
            format!("a header's name must consist of letters, digits and -_.; found {:?}", name.value);
        compiler.diagnostics.add(name.at, message);
    }
    name.value.to_ascii_lowercase()
}
