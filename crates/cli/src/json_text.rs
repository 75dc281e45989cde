//! Decodes JSON in UTF-8 or UTF-16, with or without a byte order mark. No character is ever replaced.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, anyhow, bail};
use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Bytes that are decoded at a time.
const PIECE_BYTES: usize = 1 << 16;

/// The text of a whole file, without its byte order mark.
pub(crate) fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let encoding = encoding(bytes)?;
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
    let text = text.ok_or_else(|| malformed(encoding, Encoding::utf8_valid_up_to(bytes)))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(&text).to_owned())
}

/// Calls `visit` with the number and the text of each line, from which `keeps` may drop characters before they take
/// up memory. Errors name the file and the line.
pub(crate) fn for_each_line(
    name: &str,
    mut input: impl BufRead,
    mut keeps: impl FnMut(char) -> bool,
    mut visit: impl FnMut(u64, &str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut start = Vec::new();
    input.by_ref().take(4).read_to_end(&mut start).with_context(|| name.to_owned())?;
    let mut decoder = encoding(&start).with_context(|| name.to_owned())?.new_decoder_without_bom_handling();
    let mut input = start.as_slice().chain(input);
    let (mut piece, mut line, mut number) = (String::with_capacity(PIECE_BYTES), String::new(), 1);
    let mut follows_return = false;
    loop {
        let bytes = input.fill_buf().with_context(|| location(name, number))?;
        let is_last = bytes.is_empty();
        piece.clear();
        let (result, read) = decoder.decode_to_string_without_replacement(bytes, &mut piece, is_last);
        input.consume(read);
        for character in piece.chars().filter(|character| keeps(*character)) {
            match character {
                '\n' if follows_return => {}
                '\n' | '\r' => {
                    visit(number, &line).with_context(|| location(name, number))?;
                    line.clear();
                    number += 1;
                }
                _ => line.push(character),
            }
            follows_return = character == '\r';
        }
        if let DecoderResult::Malformed(..) = result {
            return Err(malformed(decoder.encoding(), line.len()).context(location(name, number)));
        }
        if is_last {
            return visit(number, &line).with_context(|| location(name, number));
        }
    }
}

/// How errors name a line.
pub(crate) fn location(name: &str, number: u64) -> String {
    format!("{name}: line {number}")
}

/// JSON begins with an ASCII character, so zeros show the encoding where no mark does (RFC 4627, section 3).
fn encoding(bytes: &[u8]) -> anyhow::Result<&'static Encoding> {
    Ok(match (bytes, Encoding::for_bom(bytes)) {
        ([0xff, 0xfe, 0, 0, ..] | [0, 0, ..] | [_, 0, 0, 0, ..], _) => {
            bail!("not UTF-8 or UTF-16: save the file as UTF-8")
        }
        (_, Some((encoding, _))) => encoding,
        ([_, 0, ..], None) => UTF_16LE,
        ([0, _, ..], None) => UTF_16BE,
        (_, None) => UTF_8,
    })
}

fn malformed(encoding: &'static Encoding, valid_bytes: usize) -> anyhow::Error {
    if encoding == UTF_8 {
        anyhow!("byte {} is not UTF-8: save the file as UTF-8", valid_bytes + 1)
    } else {
        anyhow!("not UTF-16 like the start of the file: save the file as UTF-8")
    }
}
