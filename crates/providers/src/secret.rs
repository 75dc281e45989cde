//! Secrets: where they are read from, and how they are removed from text.

mod json;

use std::{env, fmt, fs, sync::Arc};

use parking_lot::Mutex;

pub use self::json::RedactedObject;

/// Minimum length of a secret to redact. Shorter ones would match ordinary text.
const REDACTED_LEN_MIN: usize = 6;

/// A secret by reference: an environment variable, or the file that `<variable>_FILE` names.
///
/// It is read again for every use, so that a rotated key takes effect without a restart.
#[derive(Clone)]
pub struct Secret {
    variable: String,
}

impl Secret {
    /// The secret in an environment variable, or in the file that `<variable>_FILE` names.
    #[must_use]
    pub fn from_env(variable: &str) -> Self {
        Self { variable: variable.to_owned() }
    }

    /// Reads its current value.
    ///
    /// # Errors
    ///
    /// Neither the variable nor the file can be read. The error names them.
    pub fn read(&self) -> Result<String, String> {
        if let Ok(value) = env::var(&self.variable) {
            return Ok(value);
        }
        let file_variable = format!("{}_FILE", self.variable);
        let path = env::var(&file_variable)
            .map_err(|_| format!("neither {} nor {file_variable} is set", self.variable))?;
        let text = fs::read_to_string(&path).map_err(|error| format!("{file_variable}={path}: {error}"))?;
        Ok(text.trim_end_matches(['\n', '\r']).to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret(${})", self.variable)
    }
}

/// Removes known secrets from text.
#[derive(Clone, Default)]
pub struct Redactor {
    known: Arc<Mutex<Vec<String>>>,
}

impl Redactor {
    /// Adds a secret to remove from now on.
    pub fn learn(&self, value: &str) {
        let mut known = self.known.lock();
        if value.len() >= REDACTED_LEN_MIN && !known.iter().any(|known| known == value) {
            // The longest first, or a part of it would remain if it contains another one.
            let at = known.partition_point(|known| known.len() >= value.len());
            known.insert(at, value.to_owned());
        }
    }

    /// Returns the text without any known secret.
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        let known = self.known.lock();
        known.iter().fold(text.to_owned(), |text, secret| {
            if text.contains(secret) { text.replace(secret, "[redacted]") } else { text }
        })
    }

    /// Takes the beginning of a text that goes on, without any known secret. Leaves an end that may become one.
    #[must_use]
    pub fn take_redacted(&self, text: &mut String) -> String {
        let mut redacted = self.redact(text);
        let beginning = |secret: &String| {
            let earliest = redacted.len().saturating_sub(secret.len());
            (earliest..redacted.len())
                .find(|&at| redacted.get(at..).is_some_and(|end| secret.starts_with(end)))
        };
        let held_from = self.known.lock().iter().filter_map(beginning).min();
        *text = redacted.split_off(held_from.unwrap_or(redacted.len()));
        redacted
    }
}

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redactor({} secrets)", self.known.lock().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_remains_of_a_secret_that_contains_another() {
        let redactor = Redactor::default();
        redactor.learn("abcdef");
        redactor.learn("abcdef-123456");
        assert_eq!(redactor.redact("a abcdef-123456 b abcdef"), "a [redacted] b [redacted]");
    }

    #[test]
    fn a_secret_is_removed_however_its_text_is_split() {
        let redactor = Redactor::default();
        redactor.learn("sk-sk-ünique");
        let whole: Vec<char> = "a sk-sk-sk-ünique, sk-sk-ün and sk-sk-ünique.".chars().collect();
        for size in 1..=whole.len() {
            let (mut held, mut shown) = (String::new(), String::new());
            for piece in whole.chunks(size) {
                held.extend(piece);
                shown += &redactor.take_redacted(&mut held);
            }
            assert_eq!((shown.as_str(), held.as_str()), ("a sk-[redacted], sk-sk-ün and [redacted].", ""));
        }
    }
}
