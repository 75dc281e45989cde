//! Large values: their limits on the way in, and how they get into responses without being parsed.
//!
//! A response is built with a placeholder for each large value, serialized, and then passed through a function of this
//! module, which puts the stored text in its place.

mod links;
pub(crate) mod outline;
pub(crate) mod output;
pub mod rewrite;
mod whole;

use std::{io, ops::Range, sync::LazyLock};

use api::{ApiError, Result, events::Event, sessions::Session, sizes};
use consensus::Group;
use engine::values::{self, Values};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use ids::{ScopeId, Seq, SessionId};
use machine::{OutputRef, Read, limits::LARGE_VALUE_BYTES_MAX};
use serde::Serialize;
use serde_json::Value;
use tokio::task::{block_in_place, spawn_blocking};

use self::outline::{Outline, Part, unreadable};
pub(crate) use self::whole::{read_page_in_turn, search_output};
pub use self::{
    links::{link_session, linked_event},
    output::Output,
};
use crate::{
    session_store::{SessionRows, SessionStore, checked},
    shards::Shards,
};

/// Maximum size of an output that is parsed for a response, and of an input or an event's value in a gRPC message.
pub const INLINE_BYTES_MAX: usize = 1 << 20;
/// The output of a session.
pub(crate) const OUTPUT: OutputRef = OutputRef::Scope(ScopeId(0));

/// What every placeholder begins with. It is random, so that no value of a client can look like one.
static MARK: LazyLock<String> = LazyLock::new(|| format!("{:032x}:", rand::random::<u128>()));

/// The JSON text of a value, piece by piece. Each is read when it is asked for.
pub type Chunks = BoxStream<'static, io::Result<Vec<u8>>>;

/// The JSON text of a response, in one line.
pub enum Rendered {
    /// It has no large value.
    Whole(Vec<u8>),
    /// If a part is missing, the last chunk is an error.
    Streamed(Chunks),
}

/// Stands for the output of the session that a response is about.
#[must_use]
pub fn output_placeholder() -> Value {
    format!("{}output", *MARK).into()
}

/// Stands for the value of an event.
pub(crate) fn placeholder(seq: Seq) -> Value {
    format!("{}{}", *MARK, seq.0).into()
}

/// The value that a placeholder stands for.
fn source(value: &Value) -> Option<OutputRef> {
    value.as_str()?.strip_prefix(MARK.as_str()).map(parse_source)
}

fn parse_source(name: &str) -> OutputRef {
    name.parse().map_or(OUTPUT, |seq| OutputRef::Event(Seq(seq)))
}

/// A response as JSON text, and where its placeholders are, with their quotes.
struct Template {
    text: String,
    gaps: Vec<(Range<usize>, OutputRef)>,
}

impl Template {
    fn of_value(source: OutputRef) -> Self {
        Self { text: String::new(), gaps: vec![(0..0, source)] }
    }

    fn new(response: &impl Serialize) -> Result<Self> {
        let text = serde_json::to_string(response).map_err(unreadable)?;
        let gap = |(at, _): (usize, &str)| {
            let name = text[at + MARK.len()..].split('"').next()?;
            Some((at.checked_sub(1)?..at + MARK.len() + name.len() + 1, parse_source(name)))
        };
        // This search is much faster than the one for positions, and most responses have no placeholder.
        let has_gaps = text.contains(MARK.as_str());
        let gaps =
            if has_gaps { text.match_indices(MARK.as_str()).filter_map(gap).collect() } else { Vec::new() };
        Ok(Self { text, gaps })
    }

    /// Replaces the placeholders by gaps for the events that have their values.
    fn outline(&self, group: &Group, id: SessionId) -> Result<Outline> {
        // What has been written no longer changes, so there is no need for a consistent view.
        checked(&SessionRows::new(group, id), |rows| {
            let definition = rows.session(id).and_then(|row| rows.definition(row.definition));
            let definition =
                definition.ok_or_else(|| ApiError::not_found(format!("session {id} any more")))?;
            let (mut text, mut at) = (Vec::with_capacity(self.text.len()), 0);
            for (gap, source) in &self.gaps {
                text.extend_from_slice(&self.text.as_bytes()[at..gap.start]);
                outline::append(&mut text, rows, (id, &definition), *source)?;
                at = gap.end;
            }
            text.extend_from_slice(&self.text.as_bytes()[at..]);
            Ok(Outline::new(id, text))
        })
    }

    fn stream(&self, group: &Group, id: SessionId) -> Result<Chunks> {
        let pieces = stream::try_unfold(
            (group.clone(), self.outline(group, id)?),
            |(group, mut outline)| async move {
                let read = spawn_blocking(move || {
                    next_piece(&group, &mut outline).map(|piece| piece.map(|piece| (piece, (group, outline))))
                });
                read.await.map_err(unreadable).and_then(std::convert::identity)
            },
        );
        // The client must not mistake a partial value for a complete one.
        let broken = move |ApiError { detail: problem, .. }: ApiError| {
            tracing::error!(session = %id, problem, "cannot read the full output");
            io::Error::other(problem)
        };
        Ok(pieces.map_err(broken).boxed())
    }
}

fn next_piece(group: &Group, outline: &mut Outline) -> Result<Option<Vec<u8>>> {
    match outline.is_within_value() {
        // Only chunks follow, so there are no events to read ahead.
        true => checked(&group.latest(), |rows| outline.next_piece(rows)),
        false => checked(&SessionRows::new(group, outline.session), |rows| outline.next_piece(rows)),
    }
}

/// An imported value may have line breaks between its tokens. They would end an event, or a line of a file.
fn in_one_line(mut json: Vec<u8>) -> Vec<u8> {
    for byte in &mut json {
        *byte = if matches!(*byte, b'\n' | b'\r') { b' ' } else { *byte };
    }
    json
}

/// Streams a value that no longer changes.
pub(crate) fn stream(group: &Group, id: SessionId, source: OutputRef) -> Result<Chunks> {
    Template::of_value(source).stream(group, id)
}

/// The size of a completed session's output, without reading its large values.
pub(crate) fn output_len(group: &Group, id: SessionId) -> Result<usize> {
    let mut outline = Template::of_value(OUTPUT).outline(group, id)?;
    checked(&SessionRows::new(group, id), |rows| {
        let mut len = 0;
        while let Some(part) = outline.next_part(rows)? {
            len += match part {
                Part::Text(text) => text.len(),
                Part::Stored(stored) => machine::value_len(&stored),
            };
        }
        Ok(len)
    })
}

/// The text of a value; `None` if it has more than `limit` bytes.
pub(crate) fn read_within<R: Read>(
    values: &Values<'_, R>,
    source: OutputRef,
    limit: usize,
) -> std::result::Result<Option<Vec<u8>>, values::Error> {
    let mut text = Vec::new();
    let read = values.stream(source, &mut |chunk| {
        if text.is_empty() {
            text = chunk;
        } else {
            text.extend_from_slice(&chunk);
        }
        text.len() <= limit
    });
    match read {
        Ok(()) => Ok(Some(text)),
        Err(values::Error::SinkClosed) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Refuses a value that the shard would refuse, before it is replicated.
pub(crate) fn check_size(what: &str, len: usize) -> Result<()> {
    if len <= LARGE_VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(sizes::too_large(&format!("{what}, with {len} bytes,"), LARGE_VALUE_BYTES_MAX))
}

/// Puts the stored values of sessions into responses, or streams them. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LargeValues {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
}

impl LargeValues {
    /// Serializes a response about a session with all its values. The caller has checked the owner.
    pub fn render(&self, id: SessionId, response: &impl Serialize) -> Result<Rendered> {
        let template = Template::new(response)?;
        if template.gaps.is_empty() {
            return Ok(Rendered::Whole(template.text.into_bytes()));
        }
        Ok(Rendered::Streamed(template.stream(self.shards.group_of(id)?, id)?.map_ok(in_one_line).boxed()))
    }

    /// Serializes a response with all its values, for protocols that need the text in one piece.
    pub fn render_text(&self, id: SessionId, response: &impl Serialize) -> Result<String> {
        let template = Template::new(response)?;
        if template.gaps.is_empty() {
            return Ok(template.text);
        }
        block_in_place(|| {
            let group = self.shards.group_of(id)?;
            let (mut outline, mut text) = (template.outline(group, id)?, Vec::new());
            while let Some(piece) = next_piece(group, &mut outline)? {
                text.extend(in_one_line(piece));
            }
            String::from_utf8(text).map_err(unreadable)
        })
    }

    /// The data of an event for a gRPC message. A value that is too large for that is null, and `value_url` is added.
    pub fn render_event_data(&self, id: SessionId, event: &Event) -> Result<String> {
        for (name, value) in event.data.as_object().into_iter().flatten() {
            let Some(url) = self.url_if_large(id, value)? else { continue };
            let mut data = event.data.clone();
            data[name] = Value::Null;
            data["value_url"] = url.into();
            return self.render_text(id, &data);
        }
        self.render_text(id, &event.data)
    }

    /// Replaces an input that is too large for a gRPC message by its URL.
    fn link_input(&self, session: &mut Session) -> Result<()> {
        session.input_url = self.url_if_large(session.summary.id.0, &session.input)?;
        if session.input_url.is_some() {
            session.input = Value::Null;
        }
        Ok(())
    }

    fn url_if_large(&self, id: SessionId, value: &Value) -> Result<Option<String>> {
        let Some(OutputRef::Event(seq)) = source(value) else { return Ok(None) };
        let stored = checked(&self.shards.group_of(id)?.latest(), |rows| Ok(rows.value(id, seq)))?;
        let is_large = stored.is_some_and(|stored| machine::value_len(&stored) > INLINE_BYTES_MAX);
        Ok(is_large.then(|| format!("/v1/sessions/{id}/events/{}/value", seq.0)))
    }
}
