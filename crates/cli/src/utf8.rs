//! Decodes text that arrives in chunks, which may end within a character.

/// Keeps the beginning of a character until its end has arrived.
pub(crate) struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Self {
        Self(encoding_rs::UTF_8.new_decoder_without_bom_handling())
    }
}

impl Decoder {
    /// The characters that are complete after this chunk. Invalid bytes become U+FFFD.
    pub(crate) fn decode(&mut self, chunk: &[u8]) -> String {
        let mut text = String::with_capacity(self.0.max_utf8_buffer_length(chunk.len()).unwrap_or_default());
        // With that capacity, it reads the whole chunk.
        let _ = self.0.decode_to_string(chunk, &mut text, false);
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
