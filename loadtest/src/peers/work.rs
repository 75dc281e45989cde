//! The work that every system gets: an agent that reads a document page by page, and then answers.
//!
//! Each text follows from the numbers of its session and its page, and begins with them, as in `#7.3#`. So the vendor
//! and the clients can check what they receive without keeping anything.
//!
//! Every tool result has 4 KiB of random words, which compress about as well as prose, with a character that JSON
//! escapes every 30 bytes or so. One session in a hundred has 1 MiB in its input, which the model is not sent. One in
//! ten is slow: its answer can be held until a flush has written its other values to tables.

use std::{sync::LazyLock, time::Duration};

use clap::ValueEnum;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

/// Model calls of a whole session. Page 0 is the question, this page the answer, and those between are tool results.
pub(crate) const TURNS: usize = 20;
/// Model calls and tool calls of a whole session.
pub(crate) const STEPS: usize = Workload::Agent.steps();
/// A streaming model writes a remark before it asks for a page. Its number is that of the page, plus this.
pub(crate) const REMARKS: usize = 1_000;
/// The time over which the text of a paced turn arrives.
pub(crate) const PACED_TURN: Duration = Duration::from_secs(3);
/// Model calls of a paced session. A whole one would take longer than a measurement.
const PACED_TURNS: u32 = 4;
pub(crate) const RESULT_BYTES: usize = 4 << 10;
const QUESTION_BYTES: usize = 200;
/// Also the length of a remark.
pub(crate) const ANSWER_BYTES: usize = 1_200;
/// One of this many sessions has an attachment, which the model is not sent.
const SESSIONS_PER_ATTACHMENT: usize = 100;
const ATTACHMENT_BYTES: usize = 1 << 20;
const SESSIONS_PER_SLOW_ONE: usize = 10;

/// Far more than a compressor sees at once, so that it gains nothing from slices that overlap.
const CORPUS_BYTES: usize = 16 << 20;
const WORDS: u32 = 5_000;
/// Roughly as frequent as in English.
const LETTERS: &[u8] = b"eeeeeeetttttaaaaooooiiiinnnnssssrrrhhhlldduucmfpgwybvk";
/// What follows one word in six, instead of a space.
const ESCAPED: [&str; 5] = [".\n", " \"", "\" ", "\n\t", " \\"];

/// How the model answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Workload {
    /// The plain agent: each turn is one event, without TLS.
    Agent,
    /// Each turn has 300 deltas of text in OpenAI's full format, which arrive at once, over TLS.
    Streamed,
    /// The same deltas arrive one by one over 3 s, and a session has four turns.
    Paced,
}

impl Workload {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Streamed => "streamed",
            Self::Paced => "paced",
        }
    }

    pub(crate) fn is_streamed(self) -> bool {
        self != Self::Agent
    }

    /// Model calls of a session.
    pub(crate) const fn turns(self) -> usize {
        match self {
            Self::Agent | Self::Streamed => TURNS,
            Self::Paced => PACED_TURNS as usize,
        }
    }

    /// Model calls and tool calls of a session.
    pub(crate) const fn steps(self) -> usize {
        2 * self.turns() - 1
    }

    /// The time for which a session waits for deltas.
    pub(crate) fn session_time(self) -> Duration {
        if self == Self::Paced { PACED_TURN * PACED_TURNS } else { Duration::ZERO }
    }

    /// The values of an average session, without escapes.
    pub(crate) fn session_bytes(self) -> usize {
        let page = RESULT_BYTES + if self.is_streamed() { ANSWER_BYTES } else { 0 };
        QUESTION_BYTES + (self.turns() - 1) * page + ANSWER_BYTES + ATTACHMENT_BYTES / SESSIONS_PER_ATTACHMENT
    }
}

/// Whether a session is one of those that outlast a flush.
pub(crate) fn is_slow(session: usize) -> bool {
    session % SESSIONS_PER_SLOW_ONE == SESSIONS_PER_SLOW_ONE / 2
}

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
        let separator: usize = random.random_range(0..6 * ESCAPED.len());
        corpus.push_str(ESCAPED.get(separator).copied().unwrap_or(" "));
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
fn words(session: usize, page: usize) -> &'static str {
    let len = match page {
        0 => QUESTION_BYTES,
        1..TURNS => RESULT_BYTES,
        _ => ANSWER_BYTES,
    };
    let digits = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 1;
    slice(session, page, len - "#.#".len() - digits(session) - digits(page))
}

/// A question, a result, an answer or a remark, in ASCII.
pub(crate) fn text(session: usize, page: usize) -> String {
    format!("#{session}.{page}#{}", words(session, page))
}

/// The input of a session, in JSON.
pub(crate) fn input(session: usize) -> String {
    let question = text(session, 0);
    if !session.is_multiple_of(SESSIONS_PER_ATTACHMENT) {
        return json!({"question": question}).to_string();
    }
    // A single slice would share chunks with other attachments, and Orchestra stores each chunk only once.
    let pages = (1..=ATTACHMENT_BYTES / RESULT_BYTES).map(|page| slice(session, TURNS + page, RESULT_BYTES));
    let attachment: String = pages.collect();
    json!({"question": question, "attachment": attachment}).to_string()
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
        assert_eq!((attachments, bytes / SESSIONS_PER_ATTACHMENT), (1, Workload::Agent.session_bytes()));
        let remarks: usize = (1..TURNS).map(|page| text(7, REMARKS + page).len()).sum();
        assert_eq!(Workload::Streamed.session_bytes(), Workload::Agent.session_bytes() + remarks);
    }

    #[test]
    fn texts_need_escapes() {
        for page in [1, TURNS, REMARKS + 1] {
            let plain = text(7, page);
            let escapes = json!(plain).to_string().len() - plain.len() - 2;
            assert!((plain.len() / 100..plain.len() / 10).contains(&escapes), "page {page} has {escapes}");
        }
    }

    #[test]
    fn results_differ_in_more_than_their_numbers() {
        let results = (0..10).flat_map(|session| (1..TURNS).map(move |page| &words(session, page)[..100]));
        assert_eq!(results.collect::<HashSet<_>>().len(), 10 * (TURNS - 1));
    }
}
