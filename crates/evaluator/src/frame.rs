//! The protocol between a node and its children.
//!
//! A child first reports whether it is ready. A request takes two frames, the request itself and its payload;
//! so does a reply, a receipt and the response. A frame is its length in bytes (`u32`, little-endian), followed by
//! that much JSON; the payload of [`EvalRequest::Compile`] is plain text. Both sides are the same program, so the
//! protocol has no versions.

use std::{
    io::{self, Read, Write},
    time::Duration,
};

use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, Error as _},
};
use serde_json::Value;
use workflow::{evaluate, json, payload};

/// Maximum size of a frame in bytes. The largest hold the variables of a step, or the texts rendered from them.
pub(crate) const FRAME_BYTES_MAX: usize = 320 << 20;
/// Maximum depth of a frame: that of a value, and as much again for the variables, maps and forks around it.
const FRAME_DEPTH_MAX: usize = 2 * json::DEPTH_MAX;

/// What to evaluate. Unless stated otherwise, the payload is the variables as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum EvalRequest {
    /// Renders templates, in order.
    Render(Vec<evaluate::Template>),
    /// Evaluates an expression.
    Value(String),
    /// Finds the first condition that holds.
    Choose(Vec<String>),
    /// Evaluates an expression whose value is a list.
    List(String),
    /// Like `Value`, but the response is one text, the value's JSON. So the node need not parse a large result.
    ValueJson(String),
    /// Like `List`, but the response has a text for each item, its JSON.
    ListJson(String),
    /// Checks the payload, a JSON value, against a JSON Schema.
    Schema(Value),
    /// Compiles the payload, the source of a workflow. Errors refer to it by this name.
    Compile(String),
}

/// The result of an evaluation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum EvalResponse {
    /// The rendered texts.
    Texts(Vec<String>),
    /// A value.
    Value(Value),
    /// Index of the first condition that holds; `None` if none does.
    Chosen(Option<u16>),
    /// The items of a list.
    Items(Vec<Value>),
    /// The value matches the schema, or the source compiles.
    Valid,
    /// The evaluation failed.
    Failed(evaluate::Error),
    /// The workflow is invalid. The message says where.
    Invalid(String),
}

/// The first message of a child.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ready {
    /// Why the child cannot evaluate, if it cannot.
    pub(crate) problem: Option<String>,
}

/// What comes before a response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// The processor time that the child has used since its previous response.
    pub(crate) cpu: Duration,
    /// Whether the child exits after this response, because too much of its memory remains in use.
    pub(crate) is_last: bool,
}

pub(crate) fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    serde_json::to_writer(&mut frame, message)?;
    let length = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    Ok(frame)
}

pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> serde_json::Result<T> {
    // Few frames are deeper than the parser's own limit, so only those are measured.
    serde_json::from_slice(frame).or_else(|_| {
        if payload::depth(frame) > FRAME_DEPTH_MAX {
            return Err(serde_json::Error::custom(format!("more than {FRAME_DEPTH_MAX} levels of nesting")));
        }
        let mut parser = serde_json::Deserializer::from_slice(frame);
        parser.disable_recursion_limit();
        let message = T::deserialize(&mut parser)?;
        parser.end().map(|()| message)
    })
}

pub(crate) fn length(prefix: [u8; 4]) -> io::Result<usize> {
    let length = u32::from_le_bytes(prefix) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other(format!(
            "frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}"
        )));
    }
    Ok(length)
}

/// The next frame; `None` at the end of the stream.
pub(crate) fn read(from: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut prefix = [0; 4];
    match from.read_exact(&mut prefix) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let mut frame = vec![0; length(prefix)?];
    from.read_exact(&mut frame)?;
    Ok(Some(frame))
}

pub(crate) fn write<T: Serialize>(to: &mut impl Write, message: &T) -> io::Result<()> {
    to.write_all(&encode(message)?)?;
    to.flush()
}
