//! JSON without secrets.

use std::sync::Arc;

use offload::offload;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::{Matcher, Redactor};

/// A JSON object that is written field by field. Its strings have none of the secrets that were known at its start.
pub struct RedactedObject {
    json: Vec<u8>,
    secrets: Arc<Matcher>,
}

impl Redactor {
    /// Begins an object.
    #[must_use]
    pub fn object(&self) -> RedactedObject {
        RedactedObject { json: vec![b'{'], secrets: self.matcher() }
    }
}

impl RedactedObject {
    /// Adds a text.
    pub fn text(&mut self, name: &str, text: &str) {
        offload(text.len(), || write(&mut self.json, name, &self.secrets.redact(text)));
    }

    /// Adds a value, unless it is null. Do not add a large one on a thread of the runtime.
    pub fn value(&mut self, name: &str, value: &Value) {
        if !value.is_null() {
            write(&mut self.json, name, &Redacted(value, &self.secrets));
        }
    }

    /// Its JSON text.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.json.push(b'}');
        self.json
    }
}

impl std::fmt::Debug for RedactedObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RedactedObject({} bytes)", self.json.len())
    }
}

fn write(json: &mut Vec<u8>, name: &str, value: &impl Serialize) {
    if json.len() > 1 {
        json.push(b',');
    }
    // Writing to memory fails only for maps whose keys are no strings.
    let _ = serde_json::to_writer(&mut *json, name);
    json.push(b':');
    let _ = serde_json::to_writer(&mut *json, value);
}

/// Secrets are replaced in strings, and not in the JSON text: there they may be escaped, or look like a number.
struct Redacted<'a>(&'a Value, &'a Matcher);

impl Serialize for Redacted<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(value, secrets) = *self;
        match value {
            Value::String(text) => serializer.serialize_str(&secrets.redact(text)),
            Value::Array(items) => serializer.collect_seq(items.iter().map(|item| Redacted(item, secrets))),
            Value::Object(fields) => serializer.collect_map(
                fields.iter().map(|(name, field)| (secrets.redact(name), Redacted(field, secrets))),
            ),
            other => other.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_leave_an_object_and_it_stays_json() {
        let redactor = Redactor::default();
        redactor.learn("123456");
        redactor.learn("open\"sesame");
        let mut object = redactor.object();
        object.text("text", "say open\"sesame");
        object.value("none", &Value::Null);
        object.value("value", &json!([{"123456": 123_456}, "x123456"]));
        let expected = json!({"text": "say [redacted]", "value": [{"[redacted]": 123_456}, "x[redacted]"]});
        assert_eq!(serde_json::from_slice::<Value>(&object.finish()).unwrap(), expected);
    }
}
