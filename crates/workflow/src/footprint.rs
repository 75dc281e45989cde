//! How much memory JSON takes once it is parsed, estimated before it is. Two bytes of text can become a list with room
//! for four values, so a limit on the text alone is not enough.

use crate::{json::DEPTH_MAX, payload};

/// Maximum memory for one text: enough for a whole HTTP body of small numbers or objects.
pub const BYTES_MAX: usize = 100 << 20;
/// Maximum memory for each byte of a text, beyond [`ALLOWANCE_BYTES`].
const FACTOR_MAX: usize = 99;
/// Memory that any text may take.
const ALLOWANCE_BYTES: usize = 1 << 20;
/// No text of this size exceeds [`ALLOWANCE_BYTES`].
const SMALL_BYTES: usize = ALLOWANCE_BYTES / (OBJECT_BYTES + 1);

/// A `serde_json::Value` of 72 bytes, in a list that is on average two thirds full.
const ELEMENT_BYTES: usize = 108;
/// A list begins with room for four values.
const LIST_BYTES: usize = 288;
/// An object begins with room for three fields, and their index.
const OBJECT_BYTES: usize = 380;
/// What a field takes beyond an element: its key and its hash.
const FIELD_BYTES: usize = 100;
/// The smallest allocation.
const STRING_BYTES: usize = 16;
/// How much of a string is skipped at a time.
const BLOCK_BYTES: usize = 128;

/// Parsing a text would take too much memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    /// It has too many elements.
    #[error(
        "decoding it would take about {bytes} bytes of memory, and the limit for its size is {limit}: send fewer \
         elements at once, or send them as a string"
    )]
    Dense {
        /// The estimate.
        bytes: usize,
        /// The limit for a text of its size.
        limit: usize,
    },
    /// No memory would be enough, because it is also nested too deeply.
    #[error("more than {max} levels of nesting: it has {levels}", max = DEPTH_MAX)]
    Deep {
        /// Its levels of lists and objects.
        levels: usize,
    },
}

impl TooLarge {
    /// Whether the text is invalid for its depth.
    #[must_use]
    pub fn is_too_deep(&self) -> bool {
        matches!(self, Self::Deep { .. })
    }
}

/// The estimate for a text that arrives in pieces.
#[derive(Debug, Default)]
pub struct Footprint {
    bytes: usize,
    /// What the list or object that has just begun will take, unless it is empty: then it allocates nothing.
    opened: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Footprint {
    /// Continues with the next piece.
    pub fn push(&mut self, piece: &[u8]) {
        self.bytes += piece.len();
        for block in piece.chunks(BLOCK_BYTES) {
            // Large requests are mostly text, and a search is much faster than a look at each byte.
            if !self.is_in_string || self.is_escaped || block.contains(&b'"') || block.contains(&b'\\') {
                self.push_bytes(block);
            }
        }
    }

    fn push_bytes(&mut self, block: &[u8]) {
        for &byte in block {
            if self.is_in_string {
                self.is_in_string = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
                continue;
            }
            let opened = std::mem::take(&mut self.opened);
            if !matches!(byte, b']' | b'}') {
                self.bytes += opened;
            }
            match byte {
                b',' => self.bytes += ELEMENT_BYTES,
                b'[' => self.opened = LIST_BYTES,
                b'{' => self.opened = OBJECT_BYTES,
                b':' => self.bytes += FIELD_BYTES,
                b'"' => (self.bytes, self.is_in_string) = (self.bytes + STRING_BYTES, true),
                _ => {}
            }
        }
    }

    /// The memory for the pieces so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Checks that a text may be parsed. Returns the memory that this takes, or 0 if the text is too small to matter.
///
/// # Errors
///
/// It would take more than the limit.
pub fn check(text: &[u8]) -> Result<usize, TooLarge> {
    if text.len() < SMALL_BYTES {
        return Ok(0);
    }
    let mut footprint = Footprint::default();
    footprint.push(text);
    let (bytes, limit) = (footprint.bytes(), BYTES_MAX.min(ALLOWANCE_BYTES + FACTOR_MAX * text.len()));
    if bytes <= limit {
        return Ok(bytes);
    }
    let levels = payload::depth(text);
    Err(if levels > DEPTH_MAX { TooLarge::Deep { levels } } else { TooLarge::Dense { bytes, limit } })
}

#[cfg(test)]
mod tests {
    use machine::limits::VALUE_BYTES_MAX;

    use super::*;

    fn list(element: &str, bytes: usize) -> Vec<u8> {
        format!("[{}0]", format!("{element},").repeat(bytes / (element.len() + 1))).into_bytes()
    }

    #[test]
    fn values_at_their_limit_pass_unless_they_are_nearly_all_brackets() {
        for element in ["0", r#""""#, "[]", "{}", "[0]", "[0,0]", r#"{"a":0}"#] {
            assert!(check(&list(element, VALUE_BYTES_MAX)).is_ok(), "{element}");
        }
        assert!(check(&list("[[[[0]]]]", VALUE_BYTES_MAX)).is_err());
        for element in ["0", "[1,2]", r#"{"x":1,"y":2}"#] {
            assert!(check(&list(element, 1 << 20)).is_ok(), "a batch of {element}");
        }
        assert!(check(&list("0", 4 << 20)).is_err());
    }

    #[test]
    fn a_deep_text_is_refused_for_its_depth() {
        for (open, close) in [("[", "]"), (r#"{"a":"#, "}"), ("[", "")] {
            for levels in [DEPTH_MAX + 1, 100_000, 300_000] {
                let text = format!("{}0{}", open.repeat(levels), close.repeat(levels));
                let error = crate::json::compact(text.as_bytes()).err().map(|error| error.to_string());
                let is_named = error.as_ref().is_some_and(|error| error.contains("more than 127 levels"));
                assert!(is_named, "{levels} of {open}: {error:?}");
            }
        }
        assert!(check(&list("0", 4 << 20)).is_err_and(|error| !error.is_too_deep()));
    }

    #[test]
    fn punctuation_in_strings_costs_nothing_wherever_the_pieces_end() {
        let text = br#"["[{\",:\\",[]]"#;
        for at in 0..text.len() {
            let mut footprint = Footprint::default();
            footprint.push(&text[..at]);
            footprint.push(&text[at..]);
            assert_eq!(footprint.bytes(), text.len() + LIST_BYTES + STRING_BYTES + ELEMENT_BYTES);
        }
    }
}
