//! Answers with halves of characters in them: see [`surrogates`].

use std::borrow::Cow;

use serde_json::Value;

use super::Answer;
use crate::{Part, Request, surrogates};

impl Answer {
    /// Parses a chunk, or an unstreamed answer.
    pub(crate) fn parse(&mut self, json: &[u8]) -> Result<Value, serde_json::Error> {
        serde_json::from_slice(json).or_else(|error| {
            let json = str::from_utf8(json).ok().and_then(surrogates::with_stand_ins).ok_or(error)?;
            self.has_halves = true;
            serde_json::from_str(&json)
        })
    }

    /// What can be passed on of a new piece of text or reasoning, and the number of its bytes that this uses up.
    pub(super) fn passable<'a>(&self, piece: &'a str) -> (Cow<'a, str>, usize) {
        if !self.has_halves {
            return (Cow::Borrowed(piece), piece.len());
        }
        let piece = if self.has_ended { piece } else { surrogates::without_open_half(piece) };
        (Cow::Owned(surrogates::mended(piece)), piece.len())
    }

    /// Joins or replaces the halves, once all of the answer has arrived.
    pub(super) fn mend(&mut self, request: &Request) {
        if self.has_halves {
            self.mend_text(surrogates::mended);
            self.refusal = surrogates::mended(&self.refusal);
            surrogates::mend(&mut self.vendor_data);
            for call in &mut self.calls {
                call.arguments = surrogates::mended(&call.arguments);
            }
            if let Some(error) = &mut self.error {
                error.message = surrogates::mended(&error.message);
            }
        }
        // The JSON that the model writes has escapes of its own.
        for call in &mut self.calls {
            call.arguments = surrogates::mended_json(&call.arguments).into_owned();
        }
        if request.json {
            self.mend_text(|text| surrogates::mended_json(text).into_owned());
        }
    }

    /// Mends the text part by part, because the parts know their lengths.
    fn mend_text(&mut self, mended: impl Fn(&str) -> String) {
        let text = std::mem::take(&mut self.text);
        let mut rest = text.as_str();
        for part in &mut self.parts {
            let Part::Text { bytes, .. } = part else { continue };
            let (own, after) = rest.split_at_checked(*bytes).unwrap_or((rest, ""));
            let own = mended(own);
            (*bytes, rest) = (own.len(), after);
            self.text.push_str(&own);
        }
        self.text.push_str(&mended(rest));
    }
}
