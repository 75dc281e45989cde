//! Messages with a large output, which is read while it is sent. A reader that pauses then holds none of it.
//!
//! A result has a placeholder wherever the output belongs, until its message is rendered.

use std::{
    io,
    ops::Range,
    sync::{Arc, LazyLock},
};

use axum::response::Response;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ids::SessionId;
use serde_json::Value;
use service::large_values::{
    Chunks, Rendered,
    rewrite::{convert, slice},
};

use super::exchange::Exchange;
use crate::http::{
    attended::in_one_line,
    events::{piece, with_data},
    large,
};

/// What every placeholder begins with. It is random, so that no value of a client can look like one.
static MARK: LazyLock<String> = LazyLock::new(|| format!("{:032x}:", rand::random::<u128>()));

/// How an output appears in a message.
#[derive(Debug, Clone)]
pub(super) enum Form {
    /// These bytes of its text, as JSON.
    Part(Range<usize>),
    /// Its text, as a string.
    Quoted,
}

/// Stands for the output of a session.
pub(super) fn placeholder(id: SessionId, form: &Form) -> String {
    match form {
        Form::Part(Range { start, end }) => format!("{}{id} {start} {end}", *MARK),
        Form::Quoted => format!("{}{id}", *MARK),
    }
}

fn parse_placeholder(text: &str) -> Option<(SessionId, Form)> {
    let mut words = text.split(' ');
    let (id, mut numbers) = (words.next()?.parse().ok()?, words.filter_map(|number| number.parse().ok()));
    Some((id, numbers.next().zip(numbers.next()).map_or(Form::Quoted, |(start, end)| Form::Part(start..end))))
}

impl Exchange {
    /// Answers with a result.
    pub(super) fn respond(&self, result: Value) -> Response {
        large::json(self.render(&self.response(result)))
    }

    /// A message as a server-sent event.
    pub(super) fn event(&self, message: &Value) -> Chunks {
        with_data(b"data: ".to_vec(), self.render(message))
    }

    fn render(&self, message: &Value) -> Rendered {
        let (text, mark) = (in_one_line(message.to_string()), format!("\"{}", *MARK));
        let mut parts = text.split(&mark);
        let mut pieces = vec![piece(parts.next().unwrap_or_default().into())];
        for (placeholder, rest) in parts.filter_map(|part| part.split_once('"')) {
            pieces.extend(parse_placeholder(placeholder).map(|(id, form)| self.output(id, form)));
            pieces.push(piece(rest.into()));
        }
        if pieces.len() == 1 {
            return Rendered::Whole(text.into_bytes());
        }
        Rendered::Streamed(stream::iter(pieces).flatten().boxed())
    }

    fn output(&self, id: SessionId, form: Form) -> Chunks {
        let (gateway, caller) = (Arc::clone(&self.gateway), Arc::clone(&self.caller));
        let opened = async move {
            let chunks = gateway.sessions.large_values.stream_output(&caller.tenant, id).await;
            chunks.map_err(|error| io::Error::other(error.detail))
        };
        let chunks = stream::once(opened).try_flatten().boxed();
        match form {
            Form::Part(range) => convert(slice(chunks, range), as_json),
            Form::Quoted => {
                piece(vec![b'"']).chain(convert(chunks, as_string)).chain(piece(vec![b'"'])).boxed()
            }
        }
    }
}

/// An imported value may have line breaks between its tokens.
fn as_json(piece: &[u8]) -> Option<String> {
    Some(in_one_line(str::from_utf8(piece).ok()?.replace(['\n', '\r'], " ")))
}

fn as_string(piece: &[u8]) -> Option<String> {
    let quoted = serde_json::to_string(str::from_utf8(piece).ok()?).ok()?;
    Some(in_one_line(quoted[1..quoted.len() - 1].to_owned()))
}
