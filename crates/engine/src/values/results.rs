//! What a model sees of a tool's output: a text of limited size, and the pictures and PDFs in it as files.

use ids::ScopeId;
use machine::{OutputRef, Read};
use offload::offload;
use providers::{Content, File, SharedTurn, ToolResult, Turn, parse_files};
use serde_json::{Value, json};

use super::{Error, JsonWriter, Values};

/// Maximum size of the text of a tool's output that a model sees, in bytes.
pub(super) const RESULT_BYTES_MAX: usize = 64 << 10;
/// Maximum size of the base64 of all files that a model sees of an agent's tools, in bytes. Gemini takes 20 MB.
pub(super) const FILES_BYTES_MAX: usize = 16 << 20;
/// Ends a result whose files had no room.
const NO_ROOM: &str = "\n[The files of this result are left out: there is no room for them.]";
/// Maximum size of one character in JSON, in bytes: two escapes such as `\ud83d`.
const ESCAPED_BYTES_MAX: usize = 12;
/// JSON of this size has more text than a model sees, even if every byte of that is an escape.
const RESULT_JSON_BYTES_MAX: usize = 6 * RESULT_BYTES_MAX + 4 * ESCAPED_BYTES_MAX;
/// Maximum number of values in an output that is searched for files. Parsed, each takes about 100 bytes.
const VALUES_MAX: usize = 100_000;

impl<R: Read> Values<'_, R> {
    /// The result of a tool call as the model sees it, and the size of its files.
    pub(super) fn result(&self, scope: ScopeId) -> Result<(ToolResult, usize), Error> {
        let failed = self.view.scope(self.session, scope).is_some_and(|row| row.failed.is_some());
        let mut output: Vec<u8> = Vec::new();
        let mut sink = |chunk: Vec<u8>| {
            let room = RESULT_JSON_BYTES_MAX - output.len();
            output.extend_from_slice(&chunk[..chunk.len().min(room)]);
            chunk.len() <= room
        };
        let mut json = JsonWriter { sink: Some(&mut sink), ..JsonWriter::default() };
        let is_cut = match self.write(OutputRef::Scope(scope), &mut json).and_then(|()| json.flush()) {
            Ok(()) => false,
            Err(Error::SinkClosed) => true,
            Err(error) => return Err(error),
        };
        let mut files = Files::default();
        // A file that begins later lies behind more text than the model sees.
        let has_files = memchr::memmem::find(&output, b"\"base64\"").is_some();
        let whole = match has_files.then(|| self.text(OutputRef::Scope(scope))).transpose() {
            Err(Error::TooLarge | Error::ReadLimit) => None,
            whole => whole?,
        };
        let text = whole.and_then(|whole| offload(whole.len(), || files.text_around(&whole)));
        let text = text.unwrap_or_else(|| readable(&output, is_cut));
        let text = limited(self.edit_notes(scope)? + &text);
        Ok((interleaved(text, files.found, failed), files.bytes))
    }

    /// The result of a tool call as the model sees it, with a marker for each file; `None` until the call has ended.
    #[must_use]
    pub fn finished_result(&self, scope: ScopeId) -> Option<ToolResult> {
        self.view.scope(self.session, scope).filter(|row| row.open == 0 || row.failed.is_some())?;
        let (result, _) = self.result(scope).ok()?;
        Some(ToolResult { text: whole_text(&result), rest: Vec::new(), failed: result.failed })
    }
}

/// The pictures and PDFs of one output.
#[derive(Default)]
struct Files {
    /// Each with its marker.
    found: Vec<(String, File)>,
    /// The size of their base64.
    bytes: usize,
}

impl Files {
    /// Takes the files out of JSON, and returns the rest with a marker for each; `None` if there are none.
    fn text_around(&mut self, json: &str) -> Option<String> {
        let values = json.bytes().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count();
        let mut value: Value = (values <= VALUES_MAX).then(|| json.parse().ok())??;
        if !self.take_from(&mut value) {
            return None;
        }
        let plain = |value: Value| if let Value::String(text) = value { text } else { value.to_string() };
        Some(match value {
            // As the texts and pictures of an MCP tool follow one another.
            Value::Array(parts) => parts.into_iter().map(plain).collect::<Vec<_>>().join("\n"),
            other => plain(other),
        })
    }

    /// Returns whether the value had any file.
    fn take_from(&mut self, value: &mut Value) -> bool {
        if value["media_type"].is_string() && value["base64"].is_string() {
            let marker = self.take_file(value);
            let is_known = |field: &String| ["media_type", "base64", "name"].contains(&field.as_str());
            if value.as_object().is_some_and(|fields| fields.keys().all(is_known)) {
                *value = marker.into();
            } else {
                value["base64"] = marker.into();
            }
            return true;
        }
        let mut has_files = false;
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| has_files |= self.take_from(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| has_files |= self.take_from(field)),
            _ => {}
        }
        has_files
    }

    /// Returns what the model reads in its place.
    fn take_file(&mut self, object: &mut Value) -> String {
        let mut file = json!({"media_type": object["media_type"], "name": object["name"].as_str()});
        file["base64"] = object["base64"].take();
        let bytes = file["base64"].as_str().map_or(0, str::len);
        let name = object["name"].as_str().map(|name| format!(" {name:?}")).unwrap_or_default();
        match parse_files(file).map(|mut contents| contents.pop()) {
            Ok(Some(Content::Text(text))) => text,
            Ok(Some(Content::File(file))) => {
                let marker = format!("[file {}{name}: {}]", self.found.len() + 1, file.media_type());
                self.found.push((marker.clone(), file));
                self.bytes += bytes;
                marker
            }
            Ok(None) | Err(_) => {
                format!("[a file{name} of the type {}, which cannot be shown]", object["media_type"])
            }
        }
    }
}

/// What a model sees of the beginning of an output: of a string its text, of any other value the JSON.
fn readable(json: &[u8], is_cut: bool) -> String {
    // The cut may be within a character or an escape.
    let closed = |dropped: usize| [&json[..json.len().saturating_sub(dropped)], &b"\""[..]].concat();
    let text: Option<String> = match (json.starts_with(b"\""), is_cut) {
        (true, true) => {
            (0..ESCAPED_BYTES_MAX).find_map(|dropped| serde_json::from_slice(&closed(dropped)).ok())
        }
        (true, false) => serde_json::from_slice(json).ok(),
        (false, _) => None,
    };
    text.unwrap_or_else(|| String::from_utf8_lossy(json).into_owned())
}

fn limited(text: String) -> String {
    if text.len() <= RESULT_BYTES_MAX {
        return text;
    }
    let end = text.floor_char_boundary(RESULT_BYTES_MAX);
    format!("{}\n[truncated after {end} bytes]", &text[..end])
}

/// A result in which each file follows its marker, or the end of the text if the marker was cut off.
fn interleaved(text: String, files: Vec<(String, File)>, failed: bool) -> ToolResult {
    if files.is_empty() {
        return ToolResult { text, rest: Vec::new(), failed };
    }
    let (mut pieces, mut after) = (Vec::new(), text.as_str());
    for (marker, file) in files {
        let (before, rest) = after.split_at(after.find(&marker).map_or(after.len(), |at| at + marker.len()));
        pieces.extend([Content::Text(before.to_owned()), Content::File(file)]);
        after = rest;
    }
    pieces.push(Content::Text(after.to_owned()));
    let text = if let Content::Text(first) = pieces.remove(0) { first } else { String::new() };
    // Vendors refuse blank texts.
    pieces.retain(|piece| !matches!(piece, Content::Text(text) if text.trim().is_empty()));
    ToolResult { text, rest: pieces, failed }
}

fn texts(result: &ToolResult) -> impl Iterator<Item = &str> {
    let rest = result.rest.iter().filter_map(|content| match content {
        Content::Text(text) => Some(text.as_str()),
        Content::File(_) => None,
    });
    std::iter::once(result.text.as_str()).chain(rest)
}

/// A result without its files.
pub(crate) fn whole_text(result: &ToolResult) -> String {
    texts(result).collect()
}

pub(super) fn text_len(result: &ToolResult) -> usize {
    texts(result).map(str::len).sum()
}

/// Takes the files from the results of a turn, and tells the model so.
pub(super) fn drop_files(turn: &mut Turn) {
    for result in turn.results.iter_mut().filter(|result| !result.rest.is_empty()) {
        result.text = whole_text(result) + NO_ROOM;
        result.rest.clear();
    }
}

/// A sentence for each result of the last turn that the model sees only the beginning of, and one for all files that
/// had no room.
pub(crate) fn shortened_results(turns: &[SharedTurn]) -> Vec<String> {
    // Only the note about the truncation makes a result exceed the limit.
    let is_truncated = |result: &ToolResult| {
        let note = if result.text.ends_with(NO_ROOM) { NO_ROOM.len() } else { 0 };
        text_len(result) - note > RESULT_BYTES_MAX
    };
    let calls = turns.last().into_iter().flat_map(|turn| turn.calls.iter().zip(&turn.results));
    let (kib, mib) = (RESULT_BYTES_MAX >> 10, FILES_BYTES_MAX >> 20);
    let mut sentences: Vec<String> = calls
        .filter(|(_, result)| is_truncated(result))
        .map(|(call, _)| format!("the result of `{}` was truncated to {kib} KiB, and says so", call.tool))
        .collect();
    let count =
        turns.iter().flat_map(|turn| &turn.results).filter(|result| result.text.ends_with(NO_ROOM)).count();
    if count > 0 {
        sentences.push(format!(
            "the files of {count} of the tools' results are left out, as all may have {mib} MiB"
        ));
    }
    sentences
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn a_long_text_is_decoded_wherever_it_is_cut() {
        for (escaped, text) in [(r"\u0001", "\u{1}"), (r"\ud83d\ude00", "😀"), (r"\\", "\\"), ("😀", "😀")]
        {
            for padding in (0..ESCAPED_BYTES_MAX).map(|len| "x".repeat(len)) {
                let json = format!("\"{padding}{}", escaped.repeat(RESULT_JSON_BYTES_MAX / escaped.len()));
                let seen = limited(readable(&json.as_bytes()[..RESULT_JSON_BYTES_MAX], true));
                let (beginning, note) = seen.rsplit_once('\n').unwrap();
                assert!(
                    format!("{padding}{}", text.repeat(RESULT_BYTES_MAX)).starts_with(beginning),
                    "{escaped}"
                );
                assert!(
                    beginning.len() > RESULT_BYTES_MAX - 4 && note.starts_with("[truncated"),
                    "{escaped}"
                );
            }
        }
    }

    #[test]
    fn files_stay_between_their_texts_and_do_not_count_as_text() {
        let picture = json!({"media_type": "image/png", "base64": "QUJD".repeat(RESULT_BYTES_MAX)});
        let mut files = Files::default();
        let text = files.text_around(&json!(["a", picture, "b", picture, "c"]).to_string()).unwrap();
        let result = interleaved(limited(text), files.found, false);
        assert_eq!(result.text, "a\n[file 1: image/png]");
        let [Content::File(_), Content::Text(b), Content::File(_), Content::Text(c)] = &result.rest[..]
        else {
            panic!("{result:?}")
        };
        assert_eq!((b.as_str(), c.as_str()), ("\nb\n[file 2: image/png]", "\nc"));
    }

    #[test]
    fn files_leave_a_marker_wherever_they_are() {
        let file = |media_type: &str| json!({"media_type": media_type, "base64": "SGku"});
        let captioned = json!({"media_type": "application/pdf", "base64": "SGku", "pages": 2});
        for (output, text, count) in [
            (file("image/png"), Some("[file 1: image/png]"), 1),
            (
                json!(["a", file("image/png"), {"n": 1}, file("image/jpeg")]),
                Some("a\n[file 1: image/png]\n{\"n\":1}\n[file 2: image/jpeg]"),
                2,
            ),
            (json!({"body": file("image/png")}), Some(r#"{"body":"[file 1: image/png]"}"#), 1),
            (
                captioned,
                Some(r#"{"media_type":"application/pdf","base64":"[file 1: application/pdf]","pages":2}"#),
                1,
            ),
            (file("text/plain"), Some("<file>\nHi.\n</file>"), 0),
            (file("audio/wav"), Some(r#"[a file of the type "audio/wav", which cannot be shown]"#), 0),
            (json!({"encoding": "base64"}), None, 0),
        ] {
            let mut files = Files::default();
            assert_eq!(files.text_around(&output.to_string()).as_deref(), text);
            assert_eq!((files.found.len(), files.bytes), (count, 4 * count), "{output}");
        }
    }
}
