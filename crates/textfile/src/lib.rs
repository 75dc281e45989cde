//! Reads settings, secrets, keys and certificates as editors and shells save them.
//!
//! Notepad may begin a file with a byte order mark, and `>` in Windows PowerShell writes UTF-16. Taken as they are,
//! such bytes would silently become part of a token.

use std::{fs, io, path::Path};

use encoding_rs::{Encoding, UTF_8};

/// The text of a file, without its byte order mark.
///
/// # Errors
///
/// The file cannot be read, or is neither UTF-8 nor UTF-16 with a byte order mark.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    into_string(read(path)?)
}

fn into_string(bytes: Vec<u8>) -> io::Result<String> {
    // UTF-16 of ASCII characters is valid UTF-8.
    if let Some(offset) = bytes.iter().position(|byte| *byte == 0) {
        let byte = offset + 1;
        return Err(invalid(format!(
            "byte {byte} is NUL, as in UTF-16 without a byte order mark: save the file as UTF-8"
        )));
    }
    String::from_utf8(bytes).map_err(|error| {
        let byte = error.utf8_error().valid_up_to() + 1;
        invalid(format!("byte {byte} is not UTF-8: save the file as UTF-8"))
    })
}

/// The bytes of a file after [`normalize`]. For PEM, whose comments may have any encoding.
///
/// # Errors
///
/// The file cannot be read, or its byte order mark is wrong.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = fs::read(path)?;
    normalize(&mut bytes)?;
    Ok(bytes)
}

/// Turns a text with a byte order mark into UTF-8 without one, and leaves any other as it is.
///
/// # Errors
///
/// The mark is that of UTF-16, but the text is not.
pub fn normalize(bytes: &mut Vec<u8>) -> io::Result<()> {
    let Some((encoding, mark_len)) = Encoding::for_bom(bytes) else { return Ok(()) };
    if encoding == UTF_8 {
        bytes.drain(..mark_len);
        return Ok(());
    }
    // A replaced character would silently change a token.
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark_len..]);
    // UTF-32 begins with the same mark, and decodes to a text full of NUL.
    let Some(text) = text.filter(|text| !text.contains('\0')) else {
        return Err(invalid("the file begins like UTF-16, but is not: save it as UTF-8".to_owned()));
    };
    *bytes = text.into_owned().into_bytes();
    Ok(())
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalized(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        normalize(&mut bytes).ok().map(|()| bytes)
    }

    #[test]
    fn every_marked_encoding_gives_the_same_text() {
        let (text, marked) = ("Zoë 😀\r\n", "\u{feff}Zoë 😀\r\n");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        for bytes in [text.into(), marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(normalized(bytes), Some(text.into()));
        }
    }

    #[test]
    fn a_wrong_mark_is_refused_and_a_text_without_one_is_kept() {
        let utf32 = "\u{feff}a".chars().flat_map(|letter| u32::from(letter).to_le_bytes()).collect();
        for bytes in [utf32, vec![0xff, 0xfe, b'a'], vec![0xff, 0xfe, 0x00, 0xd8]] {
            assert_eq!(normalized(bytes), None);
        }
        assert_eq!(normalized(b"Zo\xeb".to_vec()), Some(b"Zo\xeb".to_vec()));
    }

    #[test]
    fn a_text_in_another_encoding_is_refused_at_its_first_wrong_byte() {
        for (bytes, expected) in
            [(&b"Zo\xeb"[..], "byte 3 is not UTF-8"), (b"Z\0o\0", "byte 2 is NUL, as in UTF-16")]
        {
            let error = into_string(bytes.to_vec()).unwrap_err().to_string();
            assert!(error.starts_with(expected) && error.ends_with("save the file as UTF-8"), "{error}");
        }
    }
}
