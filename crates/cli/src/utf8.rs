//! Decodes text that arrives in chunks, which may end within a character.

/// Keeps the beginning of a character until its end has arrived.
#[derive(Debug, Default)]
pub(crate) struct Decoder(Vec<u8>);

impl Decoder {
    /// The characters that are complete after this chunk. Invalid bytes become U+FFFD.
    pub(crate) fn decode(&mut self, chunk: &[u8]) -> String {
        self.0.extend_from_slice(chunk);
        let last = self.0.utf8_chunks().last().map(|chunk| chunk.invalid()).unwrap_or_default();
        let is_unfinished = std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
        let end = self.0.len() - if is_unfinished { last.len() } else { 0 };
        let text = String::from_utf8_lossy(&self.0[..end]).into_owned();
        self.0.drain(..end);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_survive_any_split_into_chunks() {
        let bytes = ["a€".as_bytes(), b"\xff", "😀é".as_bytes()].concat();
        for size in 1..=bytes.len() {
            let mut decoder = Decoder::default();
            let text: String = bytes.chunks(size).map(|chunk| decoder.decode(chunk)).collect();
            assert_eq!(text, "a€\u{fffd}😀é");
        }
    }
}
