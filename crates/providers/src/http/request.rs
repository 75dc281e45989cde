//! Writes requests: the body in the model's dialect, and what the settings add to it.

use std::collections::BTreeMap;

use bytes::Bytes;
use offload::offload;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Map, Value};

use super::{HttpProvider, exchange::Outgoing};
use crate::{
    CallError, File, Header, Request, Secret, Settings, UNSUPPORTED_FILE,
    cloud::Embedder,
    dialect::{Dialect, Target},
    message,
};

/// Fields of a request that the configuration cannot add.
const RESERVED_FIELDS: [&str; 14] = [
    "model",
    "messages",
    "input",
    "contents",
    "tools",
    "functions",
    "stream",
    "background",
    "conversation",
    "previous_response_id",
    "n",
    "truncate",
    "shift",
    "truncation",
];
/// `{model}` in the path of a URL that was parsed. Azure has the name of a deployment there.
const MODEL_IN_PATH: &str = "%7Bmodel%7D";

impl HttpProvider {
    /// Applies settings to its requests. Their secrets are added to the redactor.
    #[must_use]
    pub fn with_settings(mut self, settings: Settings) -> Self {
        let own = settings.models.values().flat_map(|model| model.headers.values());
        for header in settings.headers.values().chain(own) {
            if let Header::Secret(secret) = header {
                // One that is missing fails each call that needs it.
                let _ = self.secret(secret);
            }
        }
        // Answers depend on these, so nodes with other settings must not share them.
        let shared = (!settings.headers.is_empty()).then(|| described(&settings.headers));
        let models = settings.models.iter().map(|(name, model)| {
            let (effort, body) = (model.effort.map(crate::Effort::name), Value::Object(model.body.clone()));
            format!(" {name:?} {} {body}{}", effort.unwrap_or("-"), described(&model.headers))
        });
        self.endpoint.extend(shared.into_iter().chain(models));
        Self { settings, ..self }
    }

    /// How requests to the model of this one are written.
    pub(super) fn target(&self, request: &Request) -> Target {
        let model = self.settings.models.get(&request.model);
        Target {
            wire: self.options.wire,
            effort: model.and_then(|model| model.effort),
            prompt_cache: model.and_then(|model| model.prompt_cache).unwrap_or(self.settings.prompt_cache),
            prompt_cache_ttl: self.settings.prompt_cache_ttl,
            refuses_pictures: model.is_some_and(|model| model.refuses_pictures),
            refuses_pdfs: model.is_some_and(|model| model.refuses_pdfs),
        }
    }

    /// Refuses a request with a file that the wire format or the model does not take.
    pub(super) fn check_files(&self, request: &Request) -> Result<(), CallError> {
        let (wire, model) = (self.options.wire, self.settings.models.get(&request.model));
        let refusal = |file: &File| {
            let setting = if file.is_pdf() { "pdfs" } else { "pictures" };
            let is_refused = model
                .is_some_and(|model| if file.is_pdf() { model.refuses_pdfs } else { model.refuses_pictures });
            let reason = match (wire.takes(file), is_refused) {
                (false, _) => format!("the wire format {} has no such files", wire.name()),
                (true, true) => format!("it is configured with {setting} = false"),
                (true, false) => return None,
            };
            let name = if file.name().is_empty() { String::new() } else { format!(" ({:?})", file.name()) };
            Some(format!(
                "{} cannot read {}{name}: {reason}; add a model that can to the role, or convert the file",
                request.model,
                file.media_type()
            ))
        };
        match request.required_files().find_map(refusal) {
            Some(message) => Err(CallError::permanent(UNSUPPORTED_FILE, message)),
            None => Ok(()),
        }
    }

    /// A request for an answer.
    pub(super) fn write(&self, request: &Request, dialect: Dialect) -> Result<Outgoing, CallError> {
        let (wire, model, text_bytes) = (self.options.wire, request.model.as_str(), request.text_bytes());
        let (version, body) = offload(text_bytes, || {
            let mut body = dialect.body(self.target(request), request);
            if let Some(model) = self.settings.models.get(model) {
                fill(&mut body.fields, &model.body);
            }
            fill(&mut body.fields, &self.body);
            let version = self.cloud.as_ref().and_then(|cloud| cloud.adapt(wire, model, &mut body.fields));
            let json = body.to_json(request.texts_around_turns().map(str::len).sum());
            if request.attachments().next().is_none() {
                return (version, vec![Bytes::from(json)]);
            }
            (version, message::splice(str::from_utf8(&json).expect("JSON is UTF-8"), request.attachments()))
        });
        let path = self.cloud.as_ref().map_or_else(|| wire.path(model), |cloud| cloud.path(wire, model));
        let own = version.into_iter().chain([("idempotency-key", dialect.idempotency_key(request))]);
        let mut outgoing = self.outgoing(model, &path, own.collect(), body)?;
        if let Some((name, value)) = wire.query() {
            outgoing.url.query_pairs_mut().append_pair(name, value);
        }
        Ok(outgoing)
    }

    /// A request for the vectors of texts.
    pub(super) fn write_texts(
        &self,
        model: &str,
        embedder: Option<&Embedder>,
        texts: &[String],
    ) -> Result<Outgoing, CallError> {
        let wire = self.options.wire;
        let (path, body) = match embedder {
            Some(embedder) => (embedder.path.clone(), embedder.body(texts)),
            None => (wire.embeddings_path(model), wire.embeddings_body(model, texts)),
        };
        self.outgoing(model, &path, Vec::new(), vec![Bytes::from(body.to_string())])
    }

    /// A request to a path of the vendor, with its `own` headers, the key, and the headers for a model.
    fn outgoing(
        &self,
        model: &str,
        path: &str,
        mut own: Vec<(&'static str, String)>,
        body: Vec<Bytes>,
    ) -> Result<Outgoing, CallError> {
        let mut url = self.base.clone();
        url.set_path(&format!("{}{path}", self.base.path().replace(MODEL_IN_PATH, model)));
        let key = self.options.api_key.as_ref().map(|key| self.secret(key)).transpose()?;
        let (wire, key_header) = (self.options.wire, self.settings.key_header.as_deref());
        let usual_key = key.as_deref().filter(|_| key_header.is_none());
        let usual = match &self.cloud {
            Some(cloud) => usual_key.map(|key| cloud.key_headers(wire, key)).unwrap_or_default(),
            None => wire.headers(usual_key),
        };
        own.push(("content-type", "application/json".to_owned()));
        let mut headers = HeaderMap::new();
        for (name, value) in own.iter().chain(&usual) {
            insert(&mut headers, name, value)?;
        }
        if let Some((name, key)) = key_header.zip(key.as_deref()) {
            insert(&mut headers, name, key)?;
        }
        let of_model = self.settings.models.get(model).into_iter().flat_map(|model| &model.headers);
        for (name, header) in self.settings.headers.iter().chain(of_model) {
            match header {
                Header::Text(text) => insert(&mut headers, name, text)?,
                Header::Secret(secret) => insert(&mut headers, name, &self.secret(secret)?)?,
            }
        }
        Ok(Outgoing { url, headers, body })
    }

    /// Reads a secret, and has it redacted from now on.
    fn secret(&self, secret: &Secret) -> Result<String, CallError> {
        let value = secret.value().map_err(|error| {
            if !error.is_unavailable {
                return CallError::permanent("credentials", error.message);
            }
            let error = CallError::transient(crate::SECRET_STORE_UNAVAILABLE, error.message, false);
            CallError { retry_after: Some(crate::SECRET_STORE_PAUSE), ..error }
        })?;
        self.redactor.learn(&value);
        // Of a value such as `Bearer abc`, a vendor may quote only the token.
        if let Some((_, token)) = value.split_once(' ') {
            self.redactor.learn(token.trim());
        }
        Ok(value)
    }
}

/// Sets a header, in place of an earlier one with that name.
fn insert(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), CallError> {
    let (Ok(parsed), Ok(mut value)) = (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value))
    else {
        let message =
            format!("the value for the header {name} has a line break or another control character");
        return Err(CallError::permanent("credentials", message));
    };
    value.set_sensitive(true);
    headers.insert(parsed, value);
    Ok(())
}

/// Headers as a text, with the names of secrets instead of their values.
fn described(headers: &BTreeMap<String, Header>) -> String {
    format!(" {headers:?}")
}

/// Checks the fields that a configuration adds to requests.
///
/// # Errors
///
/// A field would replace the conversation, or change how the answer has to be read.
pub fn check_body(body: &Map<String, Value>) -> Result<(), String> {
    match RESERVED_FIELDS.iter().find(|name| body.contains_key(**name)) {
        Some(name) => Err(format!("body.{name} cannot be configured: Orchestra decides it; remove it")),
        None => Ok(()),
    }
}

/// Adds to an object the fields that it lacks, also within the objects that it has.
fn fill(object: &mut Value, defaults: &Map<String, Value>) {
    let Some(fields) = object.as_object_mut() else { return };
    // The fields of an object of another type, such as the budget of a `thinking` that is disabled, do not fit.
    if fields.get("type").zip(defaults.get("type")).is_some_and(|(own, default)| own != default) {
        return;
    }
    for (name, default) in defaults {
        match (fields.get_mut(name), default) {
            (Some(field), Value::Object(defaults)) => fill(field, defaults),
            (Some(_), _) => {}
            (None, _) => drop(fields.insert(name.clone(), default.clone())),
        }
    }
}
