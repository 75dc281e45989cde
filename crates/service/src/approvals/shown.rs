//! The value of an approval as a response shows it, with the digest that a decision can name.

use std::sync::LazyLock;

use api::{Result, Text, sessions::Shown};
use engine::values::Values;
use ids::{Digest, SessionId, StepId};
use machine::{Definition, OutputRef, Read};
use quick_cache::sync::Cache;
use sha2::{Digest as _, Sha256};

use crate::large_values::outline::{self, Outline, Part};

/// Number of digests that are kept.
const DIGESTS_MAX: usize = 16_384;

/// The digests of values that are too large to be shown, by that of their stored forms. Those name their chunks by
/// their hashes, so no entry is ever out of date.
static DIGESTS: LazyLock<Cache<(SessionId, Digest), Digest>> = LazyLock::new(|| Cache::new(DIGESTS_MAX));

/// Reads the value of an approval. It is included if it fits into `room`, which it then reduces.
pub(crate) fn read_shown(
    rows: &impl Read,
    (session, definition): (SessionId, &Definition),
    step: StepId,
    room: &mut usize,
) -> Result<Shown> {
    let output = Values::new(rows, session, definition).to_approve(step);
    let url = || format!("/v1/sessions/{session}/approvals/{step}");
    let mut shown = read_output(rows, (session, definition), output, url, room)?;
    // Several approvals may show the same value, and a decision must not pass for a later one.
    let asked = rows.step(session, step).map(|row| (step, row.dispatch));
    let first = rows.session(session).and_then(|row| row.first_approval);
    if let Some((step, dispatch)) = asked.filter(|asked| first.is_some_and(|first| first != *asked)) {
        let hash = Sha256::new().chain_update(shown.digest.0.0).chain_update(format!("{step}/{dispatch}"));
        shown.digest = Text(Digest(hash.finalize().into()));
    }
    Ok(shown)
}

/// Reads any output with its digest. It is included if it fits into `room`, which it then reduces.
pub(super) fn read_output(
    rows: &impl Read,
    (session, definition): (SessionId, &Definition),
    output: OutputRef,
    url: impl FnOnce() -> String,
    room: &mut usize,
) -> Result<Shown> {
    let (json, digest) = read(rows, (session, definition), output, *room)?;
    *room = room.saturating_sub(json.as_ref().map_or(0, Vec::len));
    let value = json.and_then(|json| serde_json::from_slice(&json).ok());
    let value_url = value.is_none().then(url);
    Ok(Shown { prompt: None, value, value_url, digest: Text(digest) })
}

/// The text of an output if it fits into `room`, and its digest.
fn read(
    rows: &impl Read,
    (session, definition): (SessionId, &Definition),
    output: OutputRef,
    room: usize,
) -> Result<(Option<Vec<u8>>, Digest)> {
    let mut text = Vec::new();
    outline::append(&mut text, rows, (session, definition), output)?;
    let (len, stored) = measure(rows, Outline::new(session, text.clone()))?;
    let (mut outline, mut json) = (Outline::new(session, text), (len <= room).then(Vec::new));
    let mut hash = || -> Result<Digest> {
        let mut hash = Sha256::new();
        while let Some(piece) = outline.next_piece(rows)? {
            hash.update(&piece);
            if let Some(json) = &mut json {
                json.extend_from_slice(&piece);
            }
        }
        Ok(Digest(hash.finalize().into()))
    };
    let digest = if len <= room { hash()? } else { DIGESTS.get_or_insert_with(&(session, stored), hash)? };
    Ok((json, digest))
}

/// The length of a text, and the digest of its parts as they are stored. No chunk is read.
fn measure(rows: &impl Read, mut outline: Outline) -> Result<(usize, Digest)> {
    let (mut len, mut hash) = (0, Sha256::new());
    while let Some(Part::Text(part) | Part::Stored(part)) = outline.next_part(rows)? {
        len += machine::value_len(&part);
        hash.update(part.len().to_be_bytes());
        hash.update(&part);
    }
    Ok((len, Digest(hash.finalize().into())))
}

#[cfg(test)]
mod tests {
    use ids::Seq;

    use super::*;
    use crate::large_values::outline::tests::{Rows, definition};

    #[test]
    fn a_value_that_is_not_shown_is_read_only_once() {
        let (definition, output) = (definition(), OutputRef::Event(Seq(1)));
        // The same event has another value after a takeover.
        for rows in ["a", "b"].map(|letter| Rows::new(letter, 1 << 20)) {
            let shown = |room| read(&rows, (SessionId::default(), &definition), output, room).unwrap();
            let digest = Digest(Sha256::digest(&rows.text).into());
            assert_eq!(shown(100), (None, digest));
            rows.chunks_read.set(0);
            assert_eq!((shown(100), rows.chunks_read.get()), ((None, digest), 0));
            assert!(shown(rows.text.len()) == (Some(rows.text.to_vec()), digest));
        }
    }
}
