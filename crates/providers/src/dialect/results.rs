//! The results of tools, which may have pictures and PDFs between their texts.
//!
//! Nobody chose these files for the model, so one that it cannot read never fails a request: a note takes its place.

use std::borrow::Cow;

use serde_json::Value;

use super::{Change, Dialect, Target, VendorPart, opening::join};
use crate::{Content, File, ToolResult, Turn};

/// The result of a call, in the form for this vendor.
#[derive(Debug, Default)]
pub(crate) struct PastResult<'a> {
    /// No text is blank, unless it is the only part.
    pub(crate) parts: Vec<VendorPart<'a>>,
    pub(crate) failed: bool,
}

impl<'a> PastResult<'a> {
    /// Its texts as one.
    pub(crate) fn text(&self) -> Cow<'_, str> {
        let mut texts = self.parts.iter().filter_map(|part| match part {
            VendorPart::Text(text) => Some(&**text),
            VendorPart::File(_) => None,
        });
        let mut all = Cow::Borrowed(texts.next().unwrap_or_default());
        texts.for_each(|text| join(&mut all, text));
        all
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &File> {
        self.parts.iter().filter_map(|part| match part {
            VendorPart::Text(_) => None,
            VendorPart::File(file) => Some(*file),
        })
    }

    /// A string if it has no files, and otherwise a list of parts.
    pub(crate) fn written(&self, part: impl Fn(&VendorPart<'_>) -> Value) -> Value {
        if self.files().next().is_none() { self.text().into() } else { self.parts.iter().map(part).collect() }
    }

    /// The text at its end, which is begun if there is none.
    pub(super) fn edit_end(&mut self, edit: impl FnOnce(&mut Cow<'a, str>)) {
        if let Some(VendorPart::Text(text)) = self.parts.last_mut() {
            edit(text);
        } else {
            let mut text = Cow::Borrowed("");
            edit(&mut text);
            self.parts.push(VendorPart::Text(text));
        }
    }

    fn add_text(&mut self, text: &str) {
        if !text.trim().is_empty() {
            self.edit_end(|before| join(before, text));
        }
    }
}

impl Turn {
    /// Whether any of its results has a file.
    #[must_use]
    pub fn has_files(&self) -> bool {
        self.results.iter().flat_map(|result| &result.rest).any(|content| matches!(content, Content::File(_)))
    }

    /// Replaces the files in its results with notes.
    pub fn leave_out_files(&mut self) {
        for content in self.results.iter_mut().flat_map(|result| &mut result.rest) {
            if let Content::File(file) = content {
                *content = Content::Text(note(file));
            }
        }
    }
}

/// What a model reads in place of a file, so that it does not make one up.
fn note(file: &File) -> String {
    format!("[a file of type {} is left out: you cannot be shown it]", file.media_type())
}

/// Writes the results of one turn.
pub(super) struct Results<'a> {
    target: Target,
    /// Whether the vendor has refused the files of this turn.
    is_refused: bool,
    /// Whether files go into a message after the results.
    moves_files: bool,
    /// The parts of that message: a label and a file in turns.
    pub(super) moved: Vec<VendorPart<'a>>,
}

impl<'a> Results<'a> {
    pub(super) fn new(target: Target, dialect: Dialect, is_last_turn: bool) -> Self {
        Self {
            target,
            is_refused: dialect.has(Change::NoResultFiles)
                || dialect.has(Change::NoOldResultFiles) && !is_last_turn,
            moves_files: dialect.has(Change::FilesAfterResults) || !target.wire.has_files_in_results(),
            moved: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, tool: &str, result: &'a ToolResult) -> PastResult<'a> {
        let mut past = PastResult { parts: Vec::new(), failed: result.failed };
        if result.rest.is_empty() || !result.text.trim().is_empty() {
            past.parts.push(VendorPart::Text(Cow::Borrowed(&result.text)));
        }
        for content in &result.rest {
            match content {
                Content::Text(text) => past.add_text(text),
                Content::File(file) if !self.is_shown(file) => past.add_text(&note(file)),
                Content::File(file) if self.moves_files => {
                    let number = self.moved.len() / 2 + 1;
                    past.add_text(&format!("[file {number}, which follows the results]"));
                    let label = format!("File {number}, from the result of the tool `{tool}`:");
                    self.moved.extend([VendorPart::Text(label.into()), VendorPart::File(file)]);
                }
                Content::File(file) => past.parts.push(VendorPart::File(file)),
            }
        }
        past
    }

    fn is_shown(&self, file: &File) -> bool {
        let Target { wire, refuses_pictures, refuses_pdfs, .. } = self.target;
        let is_unwanted = if file.is_pdf() { refuses_pdfs } else { refuses_pictures };
        wire.takes(file) && !is_unwanted && !self.is_refused
    }
}
