//! Changes a text while it is streamed, so that a response with a part or another form of a value holds no copy of it.

use std::{future::ready, io, ops::Range};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::Chunks;

/// The longest character of JSON: two escaped surrogates.
const CHARACTER_BYTES_MAX: usize = 12;

/// The bytes of a text within a range.
pub fn slice(chunks: Chunks, range: Range<usize>) -> Chunks {
    let within = chunks.scan(0, move |read: &mut usize, chunk: io::Result<Vec<u8>>| {
        let start = *read;
        let cut = |chunk: Vec<u8>| {
            *read += chunk.len();
            let place = |at: usize| at.saturating_sub(start).min(chunk.len());
            chunk[place(range.start)..place(range.end)].to_vec()
        };
        ready((start < range.end).then(|| chunk.map(cut)))
    });
    within.try_filter(|chunk| ready(!chunk.is_empty())).boxed()
}

/// Converts a text piece by piece. `piece` returns `None` for one that ends within a character.
pub fn convert(chunks: Chunks, piece: fn(&[u8]) -> Option<String>) -> Chunks {
    let invalid = || io::Error::other("the stored value is not JSON");
    let converted = stream::try_unfold((chunks, Vec::new()), move |(mut chunks, mut text)| async move {
        let Some(chunk) = chunks.try_next().await? else {
            return if text.is_empty() { Ok(None) } else { Err(invalid()) };
        };
        text.extend_from_slice(&chunk);
        let mut ends = (text.len().saturating_sub(CHARACTER_BYTES_MAX)..=text.len()).rev();
        let (end, converted) = ends.find_map(|end| Some((end, piece(&text[..end])?))).ok_or_else(invalid)?;
        Ok(Some((converted.into_bytes(), (chunks, text.split_off(end)))))
    });
    converted.boxed()
}

/// The text that stands between the quotes of a JSON string.
pub(crate) fn unescape(piece: &[u8]) -> Option<String> {
    serde_json::from_slice(&[&b"\""[..], piece, &b"\""[..]].concat()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_string_is_unescaped_wherever_its_chunks_end() {
        let text = r#"{"content":"a\\\"ö\ud83d\ude00\n😀\u00e9\\","path":"p"}"#.as_bytes();
        let range = workflow::payload::field(text, "content").unwrap();
        let expected: String = serde_json::from_slice(&text[range.clone()]).unwrap();
        for len in 1..=text.len() {
            let chunks: Vec<_> = text.chunks(len).map(|chunk| Ok(chunk.to_vec())).collect();
            let content = slice(stream::iter(chunks).boxed(), range.start + 1..range.end - 1);
            assert_eq!(convert(content, unescape).try_concat().await.unwrap(), expected.as_bytes(), "{len}");
        }
    }
}
