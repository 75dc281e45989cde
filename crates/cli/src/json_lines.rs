//! Reads files of JSON Lines as editors and other programs write them.
//!
//! The whole file is read and checked before the caller gets its first record, so a bad line stops a command before
//! that has changed anything. Standard input cannot be read twice, and a file could change meanwhile, so the checked
//! records are kept: in memory, and in a temporary file once they are many.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Seek as _, Write as _},
    path::Path,
};

use anyhow::{Context as _, anyhow};
use serde_json::Value;
use tempfile::SpooledTempFile;

use crate::json_text::{for_each_line, location};

/// Bytes of checked records that are kept in memory.
const IN_MEMORY_BYTES: usize = 16 << 20;
/// Maximum length of the part of a line that an error quotes, in characters.
const QUOTED_CHARS_MAX: usize = 20;
const CANNOT_KEEP: &str = "cannot keep the checked lines in a temporary file; TMPDIR names its directory";

/// The checked records of a file, in their order.
pub(crate) struct Records {
    name: String,
    total: u64,
    kept: io::Lines<BufReader<SpooledTempFile>>,
}

/// What a line has.
pub(crate) struct Record {
    /// The file and the number of the line, for errors.
    pub(crate) location: String,
    pub(crate) value: Value,
}

impl Records {
    /// Reads a file, or standard input for `-`. `check` refuses the value of a line, or returns what to keep of it.
    pub(crate) fn read(
        path: &Path,
        check: impl FnMut(Value) -> anyhow::Result<Value>,
    ) -> anyhow::Result<Self> {
        Self::read_without(path, None, check)
    }

    /// Reads a file with the list in the field `omitted` of each line emptied, so that its size does not matter.
    pub(crate) fn read_without(
        path: &Path,
        omitted: Option<&'static str>,
        check: impl FnMut(Value) -> anyhow::Result<Value>,
    ) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            return Self::from_reader("standard input".to_owned(), io::stdin().lock(), omitted, check);
        }
        let name = path.display().to_string();
        let file = File::open(path).with_context(|| name.clone())?;
        Self::from_reader(name, BufReader::new(file), omitted, check)
    }

    pub(crate) fn from_reader(
        name: String,
        input: impl BufRead,
        omitted: Option<&'static str>,
        mut check: impl FnMut(Value) -> anyhow::Result<Value>,
    ) -> anyhow::Result<Self> {
        let mut kept = BufWriter::new(SpooledTempFile::new(IN_MEMORY_BYTES));
        let (mut filter, mut total) = (omitted.map(ListFilter::new), 0);
        let keeps = |character| filter.as_mut().is_none_or(|filter| filter.keeps(character));
        for_each_line(&name, input, keeps, |number, line| {
            // Files that were joined have a byte order mark each, and `copy` of Windows appends Ctrl-Z.
            let line = line.trim_matches(['\u{feff}', '\u{1a}']);
            if !line.trim().is_empty() {
                let value = check(parse(line)?)?;
                writeln!(kept, "{number} {value}").context(CANNOT_KEEP)?;
                total += 1;
            }
            Ok(())
        })?;
        if total == 0 {
            crate::output::warn(&format!("{name} is empty"));
        }
        let mut kept = kept.into_inner().map_err(io::IntoInnerError::into_error).context(CANNOT_KEEP)?;
        kept.rewind().context(CANNOT_KEEP)?;
        Ok(Self { name, total, kept: BufReader::new(kept).lines() })
    }

    /// The number of records in the file.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }
}

impl Iterator for Records {
    type Item = anyhow::Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.kept.next()?.context(CANNOT_KEEP).and_then(|line| {
            let (number, json) = line.split_once(' ').context(CANNOT_KEEP)?;
            Ok(Record { location: location(&self.name, number.parse()?), value: serde_json::from_str(json)? })
        }))
    }
}

fn parse(line: &str) -> anyhow::Result<Value> {
    workflow::json::parse(line.as_bytes()).map_err(|error| {
        // The parser sees a single line, so its line number would mislead.
        let reason = error.to_string().replace(" at line 1 column ", " at column ");
        match error {
            workflow::json::Error::Unreadable(error) if error.is_eof() => {
                anyhow!("{reason}; expected one whole JSON value on each line, as `jq -c` writes it")
            }
            workflow::json::Error::Unreadable(error) => {
                let rest = &line[line.floor_char_boundary(error.column().saturating_sub(1))..];
                anyhow!(
                    "not JSON: {reason}; found `{}`",
                    rest.chars().take(QUOTED_CHARS_MAX).collect::<String>()
                )
            }
            workflow::json::Error::LongNumber { .. } => anyhow!(reason),
        }
    })
}

/// Drops the elements of the list in one field of an object, while its text is read.
#[derive(Default)]
struct ListFilter {
    field: &'static str,
    /// The start of the last string directly in the object.
    name: Vec<u8>,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    is_dropping: bool,
}

impl ListFilter {
    fn new(field: &'static str) -> Self {
        Self { field, ..Self::default() }
    }

    /// Whether to keep the next character.
    fn keeps(&mut self, character: char) -> bool {
        let was_dropping = self.is_dropping;
        match u8::try_from(character).unwrap_or(u8::MAX) {
            b'\n' | b'\r' => {
                *self = Self::new(self.field);
                return true;
            }
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => {
                self.is_in_string = !self.is_in_string;
                if self.is_in_string && self.depth == 1 {
                    self.name.clear();
                }
            }
            byte if self.is_in_string => {
                let is_name = self.depth == 1 && self.name.len() <= self.field.len();
                self.name.extend(is_name.then_some(byte));
            }
            byte @ (b'[' | b'{') => {
                self.is_dropping |= self.depth == 1 && byte == b'[' && self.name == self.field.as_bytes();
                self.depth += 1;
            }
            b']' | b'}' => {
                self.depth = self.depth.saturating_sub(1);
                self.is_dropping &= self.depth > 1;
            }
            _ => {}
        }
        // The brackets stay.
        !(was_dropping && self.is_dropping)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<(String, Value)>, String> {
        let records =
            Records::from_reader("f".into(), bytes, None, Ok).map_err(|error| format!("{error:#}"))?;
        Ok(records.map(|record| record.map(|record| (record.location, record.value)).unwrap()).collect())
    }

    #[test]
    fn encodings_line_ends_and_empty_lines_change_no_record() {
        // One byte of U+010A is that of a line feed.
        let expected =
            vec![("f: line 2".to_owned(), json!({"a": "Ċé😀"})), ("f: line 4".to_owned(), json!(1))];
        for mark in ["", "\u{feff}"] {
            for end in ["\n", "\r\n", "\r"] {
                for last in ["", "\n", "\n\n \t\n", "\n\u{1a}"] {
                    let text = format!("{mark}\n{{\"a\": \"Ċé😀\"}} \n\n{mark}1{last}").replace('\n', end);
                    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
                    for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
                    {
                        assert_eq!(read(&bytes).as_ref(), Ok(&expected), "{bytes:?}");
                    }
                }
            }
        }
        assert_eq!(read(b""), Ok(Vec::new()));
    }

    #[test]
    fn characters_and_line_ends_survive_any_split_of_the_input() {
        let text = "\u{feff}\"é😀\"\r\n\r\n2";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), &utf16[..]] {
            let records =
                Records::from_reader("f".into(), BufReader::with_capacity(1, bytes), None, Ok).unwrap();
            let records: Vec<_> =
                records.map(Result::unwrap).map(|record| (record.location, record.value)).collect();
            assert_eq!(records, [("f: line 1".to_owned(), json!("é😀")), ("f: line 3".to_owned(), json!(2))]);
        }
    }

    #[test]
    fn only_the_omitted_list_is_emptied() {
        let line =
            |events: Value| json!({"a": "events", "b": {"events": [1]}, "events": events, "events2": ["é"]});
        let text = format!("{0}\n{0}", line(json!([{"x": "]\"}\\"}, [[]], "😀"])));
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16[..]] {
            let records = Records::from_reader("f".into(), bytes, Some("events"), Ok).unwrap();
            let values: Vec<Value> = records.map(|record| record.unwrap().value).collect();
            assert_eq!(values, [line(json!([])), line(json!([]))]);
        }
    }

    #[test]
    fn a_bad_line_names_itself() {
        let cases: [(&[u8], &str); 8] = [
            (b"1\n\n# list\n", "f: line 3: not JSON: expected value at column 1; found `# list`"),
            (b"1\n{\n\"a\": 1}\n", "f: line 2: EOF while parsing an object at column 1; expected one whole"),
            (b"1\n\"caf\xe9\"\n", "f: line 2: byte 5 is not UTF-8"),
            (b"18446744073709551616\n", "f: line 1: integer 18446744073709551616 does not fit"),
            (b"\xff\xfe1\0\n\0\x00\xd8", "f: line 2: not UTF-16"),
            (b"\xff\xfe1\0\n\x002", "f: line 2: not UTF-16"),
            (b"1\r\"\xe2\x82", "f: line 2: byte 2 is not UTF-8"),
            (b"\xff\xfe\0\0", "f: not UTF-8 or UTF-16"),
        ];
        for (bytes, expected) in cases {
            let error = read(bytes).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
