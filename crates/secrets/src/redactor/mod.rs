//! Removes secrets from text.

mod json;

use std::{borrow::Cow, collections::HashMap, fmt, sync::Arc};

use aho_corasick::{AhoCorasick, MatchKind};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use offload::offload;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub use self::json::RedactedObject;

const REDACTED: &str = "[redacted]";
/// Minimum length of a secret to redact. Shorter ones would match ordinary text.
const REDACTED_LEN_MIN: usize = 6;
/// Minimum length of a secret that is taken for a real key. Local servers get words as keys, such as `ollama`.
const KEY_LEN_MIN: usize = 20;
/// How many secrets are remembered. Each rotation adds one.
const SECRETS_MAX: usize = 10_000;
/// All but the unreserved characters of RFC 3986.
const ESCAPED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Removes known secrets from text: as they are, in base64, and escaped for URLs and JSON.
#[derive(Clone, Default)]
pub struct Redactor {
    known: Arc<Mutex<Known>>,
}

#[derive(Default)]
struct Known {
    /// Each secret, and the number of the call that has learned it last.
    secrets: HashMap<String, u64>,
    calls: u64,
    /// Built when it is needed, so that many new secrets cost one build.
    matcher: Option<Arc<Matcher>>,
}

impl Redactor {
    /// Adds a secret to remove from now on.
    pub fn learn(&self, value: &str) {
        if value.len() < REDACTED_LEN_MIN {
            return;
        }
        let mut known = self.known.lock();
        known.calls += 1;
        let call = known.calls;
        if let Some(last) = known.secrets.get_mut(value) {
            *last = call;
            return;
        }
        known.secrets.insert(value.to_owned(), call);
        if known.secrets.len() > SECRETS_MAX {
            let oldest = known.secrets.values().min().copied();
            known.secrets.retain(|_, last| Some(*last) != oldest);
        }
        known.matcher = None;
    }

    /// Stops removing a secret that has expired. Tokens are long and change often, so they would slow every search.
    pub fn forget(&self, value: &str) {
        let mut known = self.known.lock();
        if known.secrets.remove(value).is_some() {
            known.matcher = None;
        }
    }

    /// Returns the text without any known secret.
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        self.matcher().redact(text).into_owned()
    }

    /// Removes only secrets that no text has by chance, and returns whether there were any. For a text that a program
    /// goes on to use, where a word that is replaced by mistake would be a wrong result.
    pub fn redact_keys(&self, text: &mut String) -> bool {
        let matcher = self.matcher();
        let Cow::Owned(redacted) = offload(text.len(), || matcher.redact_from(KEY_LEN_MIN, text)) else {
            return false;
        };
        *text = redacted;
        true
    }

    /// Takes the beginning of a text that goes on, without any known secret. Leaves an end that may become one.
    #[must_use]
    pub fn take_redacted(&self, text: &mut String) -> String {
        let matcher = self.matcher();
        let mut redacted = matcher.redact(text).into_owned();
        let earliest = redacted.len().saturating_sub(matcher.len_max);
        let held_from = (earliest..redacted.len())
            .find(|&at| redacted.get(at..).is_some_and(|end| matcher.begins_with(end)));
        *text = redacted.split_off(held_from.unwrap_or(redacted.len()));
        redacted
    }

    /// The secrets that are known now. Searching with them holds no lock.
    fn matcher(&self) -> Arc<Matcher> {
        let mut known = self.known.lock();
        let Known { secrets, matcher, .. } = &mut *known;
        Arc::clone(matcher.get_or_insert_with(|| Arc::new(Matcher::new(secrets.keys()))))
    }
}

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redactor({} secrets)", self.known.lock().secrets.len())
    }
}

/// Finds all spellings of all secrets in one pass.
struct Matcher {
    /// Sorted.
    spellings: Vec<String>,
    len_max: usize,
    /// `None` if the spellings exceed its limits, which are gigabytes.
    automaton: Option<AhoCorasick>,
}

impl Matcher {
    fn new<'a>(secrets: impl Iterator<Item = &'a String>) -> Self {
        let mut spellings: Vec<String> = secrets.map(String::as_str).flat_map(spellings_of).collect();
        spellings.sort_unstable();
        spellings.dedup();
        // The longest, or a part of a secret would remain if it begins with another one.
        let automaton = AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(&spellings).ok();
        Self { len_max: spellings.iter().map(String::len).max().unwrap_or(0), spellings, automaton }
    }

    fn redact<'a>(&self, text: &'a str) -> Cow<'a, str> {
        self.redact_from(REDACTED_LEN_MIN, text)
    }

    fn redact_from<'a>(&self, len_min: usize, text: &'a str) -> Cow<'a, str> {
        if self.len_max < len_min {
            return Cow::Borrowed(text);
        }
        let Some(automaton) = &self.automaton else { return Cow::Borrowed(REDACTED) };
        let (mut redacted, mut from) = (String::new(), 0);
        for found in automaton.find_iter(text).filter(|found| found.len() >= len_min) {
            redacted.extend([&text[from..found.start()], REDACTED]);
            from = found.end();
        }
        if from == 0 { Cow::Borrowed(text) } else { Cow::Owned(redacted + &text[from..]) }
    }

    /// Whether a secret begins with this text.
    fn begins_with(&self, text: &str) -> bool {
        let at = self.spellings.partition_point(|spelling| spelling.as_str() < text);
        self.spellings.get(at).is_some_and(|spelling| spelling.starts_with(text))
    }
}

fn spellings_of(secret: &str) -> [String; 6] {
    let quoted = serde_json::Value::from(secret).to_string();
    let in_json = &quoted[1..quoted.len() - 1];
    [
        secret.to_owned(),
        in_json.to_owned(),
        in_json.replace('/', "\\/"),
        utf8_percent_encode(secret, ESCAPED_IN_URL).to_string(),
        STANDARD_NO_PAD.encode(secret),
        URL_SAFE_NO_PAD.encode(secret),
    ]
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

    #[test]
    fn a_secret_is_removed_in_every_spelling() {
        let (redactor, secret) = (Redactor::default(), "a/b \"c\"?>>>");
        redactor.learn(secret);
        let (base64, url_safe) = (STANDARD_NO_PAD.encode(secret), URL_SAFE_NO_PAD.encode(secret));
        assert_ne!(base64, url_safe);
        for spelling in [
            secret,
            r#"a/b \"c\"?>>>"#,
            r#"a\/b \"c\"?>>>"#,
            "a%2Fb%20%22c%22%3F%3E%3E%3E",
            &base64,
            &url_safe,
        ] {
            assert_eq!(redactor.redact(&format!("({spelling})")), "([redacted])", "{spelling}");
        }
    }

    #[test]
    fn the_secret_that_was_not_used_for_longest_is_forgotten_first() {
        let redactor = Redactor::default();
        redactor.learn("in-use");
        (1..SECRETS_MAX).for_each(|number| redactor.learn(&format!("key-{number}.")));
        redactor.learn("in-use");
        redactor.learn("newest");
        assert_eq!(redactor.redact("in-use key-1. key-2. newest"), "[redacted] key-1. [redacted] [redacted]");
    }
}
