//! Names, and texts within expressions and templates.

use std::collections::BTreeMap;

use serde_json::Value;

/// Maximum length of a name, in bytes. It leaves room for suffixes.
const NAME_BYTES_MAX: usize = 100;
/// Words that CEL does not take for names.
const RESERVED: &str = "as break const continue else false for function if import in let loop namespace null package \
                        return true var void while";

/// A name that workflows, steps, inputs and roles may have.
pub(crate) fn identifier(text: &str) -> String {
    let words =
        text.split(|char: char| !char.is_ascii_alphanumeric() && char != '_').filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("_");
    if !text.is_ascii() || name.len() > NAME_BYTES_MAX {
        // Names that differ only in what is left out stay different.
        name.truncate(NAME_BYTES_MAX);
        name = format!("{name}_{}", fingerprint(text));
    }
    if !name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_') {
        name.insert(0, '_');
    }
    if RESERVED.split(' ').any(|word| word == name) { name + "_" } else { name }
}

/// A few hexadecimal digits that depend on the whole text.
pub(crate) fn fingerprint(text: &str) -> String {
    let digest = workflow::digest(text).to_string();
    digest[digest.len() - 8..].to_owned()
}

/// The name of a workflow or a queue, which may also have `-`.
pub(crate) fn title(text: &str) -> String {
    let is_valid = identifier(&text.replace('-', "_")) == text.replace('-', "_") && !text.starts_with('-');
    if is_valid { text.to_owned() } else { identifier(text) }
}

/// The ids of a workflow's steps, each with the highest number that was appended to it.
#[derive(Debug, Default)]
pub(crate) struct Ids(BTreeMap<String, u32>);

impl Ids {
    /// Maximum number of steps. Routes that share their agents can multiply them.
    const MAX: usize = 10_000;

    /// An id like this one that no other step has.
    pub(crate) fn fresh(&mut self, wanted: &str) -> String {
        let base = identifier(wanted);
        let mut id = base.clone();
        while self.0.contains_key(&id) {
            let number = self.0.entry(base.clone()).or_default();
            *number += 1;
            id = format!("{base}_{number}");
        }
        self.0.insert(id.clone(), 1);
        id
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.0.len() > Self::MAX {
            Err(format!("the result would have more than {} steps", Self::MAX))
        } else {
            Ok(())
        }
    }
}

/// A string as a literal of both expressions and templates.
pub(crate) fn quoted(text: &str) -> String {
    let json = Value::from(text).to_string();
    format!("'{}'", json[1..json.len() - 1].replace("\\\"", "\"").replace('\'', "\\'"))
}

/// A list as a literal of both expressions and templates.
pub(crate) fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", items.into_iter().collect::<Vec<_>>().join(", "))
}

/// An object as a literal of both expressions and templates.
pub(crate) fn object<K: AsRef<str>>(fields: impl IntoIterator<Item = (K, String)>) -> String {
    let fields: Vec<_> =
        fields.into_iter().map(|(key, code)| format!("{}: {code}", quoted(key.as_ref()))).collect();
    let separator = if fields.len() > 2 { ",\n " } else { ", " };
    format!("{{{}}}", fields.join(separator))
}

/// A template that renders to this text, whatever follows it.
pub(crate) fn verbatim(text: &str) -> String {
    let has_tags = ["{{", "{%", "{#"].iter().any(|tag| text.contains(tag)) || text.ends_with('{');
    match has_tags {
        true if text.contains("endraw") || text.ends_with('{') => format!("{{{{ {} }}}}", quoted(text)),
        true => format!("{{% raw %}}{text}{{% endraw %}}"),
        false => text.to_owned(),
    }
}

/// A duration in the largest unit that gives a whole number.
pub(crate) fn duration(seconds: f64) -> String {
    let ms = (seconds * 1e3).round().max(1.0);
    let units = [(86_400_000.0, "d"), (3_600_000.0, "h"), (60_000.0, "m"), (1_000.0, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms % size == 0.0).unwrap_or((1.0, "ms"));
    format!("{}{unit}", ms / size)
}

/// An object without its fields that are null.
pub(crate) fn compact(mut value: Value) -> Value {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
    }
    value
}
