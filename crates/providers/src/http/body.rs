//! Splits the body of a response into the chunks of its wire format.

use super::BODY_BYTES_MAX;
use crate::{
    CallError, Wire,
    answer::Answer,
    error,
    events::{EventParser, StreamError},
};

/// The body of an answer. Its first character determines the variant, because content types are unreliable.
pub(super) enum Body {
    Unknown,
    Events(EventParser),
    /// A line that has not ended yet.
    Lines(Vec<u8>),
    Whole(Vec<u8>),
}

impl Body {
    /// Whether the answer is streamed.
    pub(super) fn is_stream(&self) -> bool {
        matches!(self, Self::Events(_) | Self::Lines(_))
    }

    /// The size of what has not been parsed yet.
    pub(super) fn buffered(&self) -> usize {
        match self {
            Self::Unknown => 0,
            Self::Events(events) => events.buffered(),
            Self::Lines(bytes) | Self::Whole(bytes) => bytes.len(),
        }
    }

    pub(super) fn push(&mut self, wire: Wire, piece: &[u8], answer: &mut Answer) -> Result<(), CallError> {
        if matches!(self, Self::Unknown) {
            let text = piece.strip_prefix(b"\xef\xbb\xbf").unwrap_or(piece);
            let Some(begin) = text.iter().find(|byte| !byte.is_ascii_whitespace()) else { return Ok(()) };
            *self = match begin {
                b'{' if wire.uses_json_lines() => Self::Lines(Vec::new()),
                b'{' | b'[' | b'<' => Self::Whole(Vec::new()),
                _ => Self::Events(EventParser::default()),
            };
        }
        match self {
            Self::Unknown => {}
            Self::Events(events) => {
                events.read(piece, |event| read(wire, &event.name, &event.data, answer))?
            }
            Self::Lines(line) => {
                let mut start = 0;
                for end in memchr::memchr_iter(b'\n', piece) {
                    line.extend_from_slice(&piece[start..end]);
                    read_line(wire, &std::mem::take(line), answer)?;
                    start = end + 1;
                }
                line.extend_from_slice(&piece[start..]);
                check_len(line)?;
            }
            Self::Whole(body) => {
                body.extend_from_slice(piece);
                check_len(body)?;
            }
        }
        Ok(())
    }

    pub(super) fn end(self, wire: Wire, answer: &mut Answer) -> Result<(), CallError> {
        match self {
            Self::Unknown => Ok(()),
            // If this last event does not parse, the stream was cut inside it.
            Self::Events(events) => match events.end()? {
                Some(event) if !answer.has_ended => wire.read(&event.name, &event.data, answer).or(Ok(())),
                _ => Ok(()),
            },
            Self::Lines(line) if answer.has_ended || line.trim_ascii().is_empty() => Ok(()),
            Self::Lines(line) => read_line(wire, &line, answer),
            Self::Whole(body) => match answer.parse(&body) {
                Ok(value) => wire.read_value("", value, answer).map_err(malformed),
                Err(_) if body.trim_ascii().starts_with(b"<") => {
                    let page = error::text_of(&String::from_utf8_lossy(&body));
                    let message = format!("received a web page instead of an answer: {page}");
                    Err(CallError::transient("no_answer", message, true))
                }
                Err(error) => Err(malformed(error)),
            },
        }
    }
}

fn check_len(body: &[u8]) -> Result<(), CallError> {
    if body.len() <= BODY_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the answer is longer than {BODY_BYTES_MAX} bytes");
    Err(CallError::permanent("answer_too_large", message))
}

fn read(wire: Wire, name: &str, data: &str, answer: &mut Answer) -> Result<(), CallError> {
    if answer.has_ended { Ok(()) } else { wire.read(name, data, answer).map_err(malformed) }
}

fn read_line(wire: Wire, line: &[u8], answer: &mut Answer) -> Result<(), CallError> {
    read(wire, "", std::str::from_utf8(line).map_err(|_| StreamError::NotUtf8)?, answer)
}

impl From<StreamError> for CallError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::TooLong(_) => Self::permanent("answer_too_large", error.to_string()),
            StreamError::NotUtf8 => Self::transient("stream_broken", error.to_string(), true),
        }
    }
}

fn malformed(error: serde_json::Error) -> CallError {
    let message = format!("the answer does not match the configured wire format: {error}");
    // How deep the arguments of a call are nested is up to the model and its prompt.
    let unhealthy = !message.contains("recursion limit");
    CallError::transient("malformed_stream", message, unhealthy)
}
