//! The work that every system gets: an agent that reads a document page by page, and then answers.
//!
//! Each text follows from the numbers of its session and its page, and begins with them, as in `#7.3#`. So the vendor
//! and the clients can check what they receive without keeping anything.
//!
//! Every tool result has 4 KiB of random words, which compress about as well as prose. One session in a hundred has 1
//! MiB in its input, which the model is not sent.

use std::sync::LazyLock;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

/// Model calls of a session. Page 0 is the question, this page the answer, and those between are the tool's results.
pub(crate) const TURNS: usize = 20;
/// Model calls and tool calls of a session.
pub(crate) const STEPS: usize = 2 * TURNS - 1;
pub(crate) const RESULT_BYTES: usize = 4 << 10;
const QUESTION_BYTES: usize = 200;
const ANSWER_BYTES: usize = 400;
/// One of this many sessions has an attachment, which the model is not sent.
const SESSIONS_PER_ATTACHMENT: usize = 100;
const ATTACHMENT_BYTES: usize = 1 << 20;
/// The values of an average session.
pub(crate) const SESSION_BYTES: usize =
    QUESTION_BYTES + (TURNS - 1) * RESULT_BYTES + ANSWER_BYTES + ATTACHMENT_BYTES / SESSIONS_PER_ATTACHMENT;

/// Far more than a compressor sees at once, so that it gains nothing from slices that overlap.
const CORPUS_BYTES: usize = 16 << 20;
const WORDS: u32 = 5_000;
/// Roughly as frequent as in English.
const LETTERS: &[u8] = b"eeeeeeetttttaaaaooooiiiinnnnssssrrrhhhlldduucmfpgwybvk";

/// Random words with Zipf's distribution, of which the frequent ones are short. Deflate halves 4 KiB of them, as it
/// does with prose.
static CORPUS: LazyLock<String> = LazyLock::new(|| {
    let mut random = StdRng::seed_from_u64(1);
    let mut words: Vec<String> = Vec::new();
    for rank in 1..=WORDS {
        let len = random.random_range(2..=4 + rank.ilog2().div_ceil(2));
        let word: String =
            (0..len).map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())])).collect();
        words.extend(std::iter::repeat_n(word, (WORDS / rank) as usize));
    }
    let mut corpus = String::new();
    while corpus.len() < CORPUS_BYTES {
        corpus.push_str(&words[random.random_range(0..words.len())]);
        corpus.push(' ');
    }
    corpus
});

/// The slice of the corpus for a page.
fn slice(session: usize, page: usize, len: usize) -> &'static str {
    // Multiplying by the golden ratio spreads consecutive numbers over the upper bits.
    let hash = ((session as u64) << 16 | page as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let start = (hash >> 32) as usize % (CORPUS_BYTES - len);
    &CORPUS[start..start + len]
}

/// The text of a page after its numbers.
pub(crate) fn words(session: usize, page: usize) -> &'static str {
    let len = match page {
        0 => QUESTION_BYTES,
        TURNS => ANSWER_BYTES,
        _ => RESULT_BYTES,
    };
    let digits = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 1;
    slice(session, page, len - "#.#".len() - digits(session) - digits(page))
}

/// A question, a result or an answer. It needs no escapes in JSON.
pub(crate) fn text(session: usize, page: usize) -> String {
    format!("#{session}.{page}#{}", words(session, page))
}

/// The input of a session, in JSON.
pub(crate) fn input(session: usize) -> String {
    let question = text(session, 0);
    if !session.is_multiple_of(SESSIONS_PER_ATTACHMENT) {
        return format!(r#"{{"question":"{question}"}}"#);
    }
    // A single slice would share chunks with other attachments, and Orchestra stores each chunk only once.
    let pages = (1..=ATTACHMENT_BYTES / RESULT_BYTES).map(|page| slice(session, TURNS + page, RESULT_BYTES));
    format!(r#"{{"question":"{question}","attachment":"{}"}}"#, pages.collect::<String>())
}

/// The tool as a model sees it.
pub(crate) fn tool() -> Value {
    let integer = json!({"type": "integer"});
    let properties = json!({"document": integer, "page": integer});
    json!({
        "name": "read",
        "description": "Reads a page of a document.",
        "parameters": {"type": "object", "required": ["document", "page"], "properties": properties},
    })
}

/// Runs the tool. Returns `None` if an argument is missing.
pub(crate) fn read(arguments: &Value) -> Option<String> {
    let number = |name: &str| usize::try_from(arguments[name].as_u64()?).ok();
    Some(text(number("document")?, number("page")?))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn sessions_have_the_bytes_that_the_report_divides_by() {
        let (mut bytes, mut attachments) = (0, 0);
        for session in 950..950 + SESSIONS_PER_ATTACHMENT {
            let input: Value = serde_json::from_str(&input(session)).unwrap();
            attachments += usize::from(input["attachment"].is_string());
            bytes +=
                input.as_object().unwrap().values().map(|text| text.as_str().unwrap().len()).sum::<usize>();
            bytes += (1..=TURNS).map(|page| text(session, page).len()).sum::<usize>();
        }
        assert_eq!((attachments, bytes / SESSIONS_PER_ATTACHMENT), (1, SESSION_BYTES));
    }

    #[test]
    fn results_differ_in_more_than_their_numbers() {
        let results = (0..10).flat_map(|session| (1..TURNS).map(move |page| &words(session, page)[..100]));
        assert_eq!(results.collect::<HashSet<_>>().len(), 10 * (TURNS - 1));
    }
}
