//! Secrets that calls carry in a header, and their removal from whatever comes back.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use parking_lot::Mutex;
use providers::{Redactor, SECRET_STORE_PAUSE, SECRET_STORE_UNAVAILABLE, Secret};
use reqwest::header::{HeaderName, HeaderValue};
use serde_json::Value;

use crate::{error::Error, hosts::HostPattern, url::encode};

/// Minimum length of a secret. A shorter one could not be told from ordinary text.
const SECRET_BYTES_MIN: usize = 8;
const REDACTED: &str = "[redacted]";

/// A secret, and who may send it where.
#[derive(Debug, Clone)]
pub struct Credential {
    /// Where its value is.
    pub secret: Secret,
    /// The header that carries it.
    pub header: HeaderName,
    /// What precedes it there.
    pub prefix: String,
    /// The hosts that may receive it.
    pub hosts: Vec<HostPattern>,
    /// The tenants that may use it.
    pub tenants: Vec<String>,
}

/// Reads secrets, and remembers them in the spellings in which servers echo them.
#[derive(Default)]
pub(crate) struct Secrets {
    spellings: Mutex<Spellings>,
    /// That of the node's log.
    redactor: Redactor,
}

impl Secrets {
    pub(crate) fn new(redactor: Redactor) -> Self {
        Self { spellings: Mutex::default(), redactor }
    }

    /// The header with the current value of a secret.
    pub(crate) fn header(
        &self,
        name: &str,
        credential: &Credential,
    ) -> Result<(HeaderName, HeaderValue), Error> {
        let setting = format!("tools.secrets.{name}");
        let value = self.read(&setting, &credential.secret)?;
        let header = sensitive_header(&format!("{}{value}", credential.prefix));
        let header =
            header.ok_or_else(|| unavailable(&setting, "a header cannot contain control characters"))?;
        Ok((credential.header.clone(), header))
    }

    /// The current value of the secret that a setting names.
    pub(crate) fn read(&self, setting: &str, secret: &Secret) -> Result<String, Error> {
        let value = secret.value().map_err(|cause| match unavailable(setting, &cause.message) {
            error if cause.is_unavailable => {
                Error { code: SECRET_STORE_UNAVAILABLE, retry_after: SECRET_STORE_PAUSE, ..error }
            }
            error => error,
        })?;
        // A server does not see the spaces around it, and would echo it without them.
        let value = value.trim();
        if value.len() < SECRET_BYTES_MIN {
            return Err(unavailable(
                setting,
                &format!("the secret must have at least {SECRET_BYTES_MIN} bytes"),
            ));
        }
        self.learn(value);
        Ok(value.to_owned())
    }

    /// Removes a value from all that comes back from now on, unless it is too short for that.
    pub(crate) fn learn(&self, value: &str) {
        if value.len() < SECRET_BYTES_MIN {
            return;
        }
        self.redactor.learn(value);
        let mut known = self.spellings.lock();
        for spelling in spellings_of(value) {
            if !known.0.contains(&spelling) {
                let all = Arc::make_mut(&mut known.0);
                all.push(spelling);
                // One secret may be part of another, whose rest would then remain.
                all.sort_by_key(|spelling| std::cmp::Reverse(spelling.len()));
            }
        }
    }

    /// Stops looking for a token that was replaced long ago. Each one slows all outputs down.
    pub(crate) fn forget(&self, value: &str) {
        self.redactor.forget(value);
        let spellings = spellings_of(value);
        Arc::make_mut(&mut self.spellings.lock().0).retain(|spelling| !spellings.contains(spelling));
    }

    pub(crate) fn spellings(&self) -> Spellings {
        self.spellings.lock().clone()
    }
}

/// The value of a header that no log shows; `None` if it has control characters.
pub(crate) fn sensitive_header(value: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::from_str(value).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn unavailable(setting: &str, reason: &str) -> Error {
    Error::transient("secret_unavailable", format!("{setting}: {reason}"))
}

fn spellings_of(value: &str) -> [String; 5] {
    let in_json = Value::from(value).to_string();
    let in_json = &in_json[1..in_json.len() - 1];
    let base64 = STANDARD_NO_PAD.encode(value);
    [value.to_owned(), in_json.to_owned(), in_json.replace('/', "\\/"), encode(value), base64]
}

/// All secrets that were read so far.
#[derive(Clone, Default)]
pub(crate) struct Spellings(Arc<Vec<String>>);

impl Spellings {
    pub(crate) fn redact_text(&self, text: &mut String) {
        for secret in self.0.iter() {
            if text.contains(secret.as_str()) {
                *text = text.replace(secret.as_str(), REDACTED);
            }
        }
    }

    pub(crate) fn redact_bytes(&self, bytes: &mut Vec<u8>) {
        for secret in self.0.iter().map(String::as_bytes) {
            let find = |bytes: &[u8]| {
                bytes.windows(secret.len()).position(|part| part[0] == secret[0] && part == secret)
            };
            let (mut redacted, mut from) = (Vec::new(), 0);
            while let Some(offset) = find(&bytes[from..]) {
                redacted.extend_from_slice(&bytes[from..from + offset]);
                redacted.extend_from_slice(REDACTED.as_bytes());
                from += offset + secret.len();
            }
            if from > 0 {
                redacted.extend_from_slice(&bytes[from..]);
                *bytes = redacted;
            }
        }
    }

    pub(crate) fn redact_value(&self, value: &mut Value) {
        match value {
            _ if self.0.is_empty() => {}
            Value::String(text) => self.redact_text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact_value(item)),
            Value::Object(fields) => {
                for (mut name, mut field) in std::mem::take(fields) {
                    self.redact_text(&mut name);
                    self.redact_value(&mut field);
                    fields.insert(name, field);
                }
            }
            Value::Number(number) if self.0.contains(&number.to_string()) => *value = REDACTED.into(),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn echoed_secrets_are_redacted_in_every_spelling() {
        let (secrets, secret) = (Secrets::default(), "sesame/open+1");
        secrets.learn(secret);
        let base64 = STANDARD_NO_PAD.encode(secret);
        let mut value = json!({secret: ["a sesame%2Fopen%2B1", "sesame\\/open+1", base64, 7]});
        secrets.spellings().redact_value(&mut value);
        assert_eq!(value, json!({REDACTED: ["a [redacted]", REDACTED, REDACTED, 7]}));
        let mut bytes = b"\xffsesame/open+1sesame/open+1\0".to_vec();
        secrets.spellings().redact_bytes(&mut bytes);
        assert_eq!(bytes, b"\xff[redacted][redacted]\0");
    }
}
