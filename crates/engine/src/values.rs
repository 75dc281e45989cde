//! The values of a session: resolves references to stored outputs and builds the variables of a step.
//!
//! The caches of this module are keyed by content, so they belong to the process and are never invalidated.

mod approval;
mod indexed;
mod keys;
pub(crate) mod narrow;
mod results;
pub(crate) mod saved;
mod turns;
mod variables;

use std::sync::Arc;

use bytes::Bytes;
use ids::{ScopeId, Seq, SessionId, StepId};
use machine::{Definition, EventData, NodeKind, OutputRef, Read, ScopeKind, ScopeRow, limits};
use offload::offload;
use serde_json::{Value, json};

use self::indexed::Indexed;
pub(crate) use self::{
    results::{shortened_results, whole_text},
    turns::{forget_conversation, forget_conversations, with_omissions},
};

/// Maximum size of a session's output in a response, in bytes. A larger one is streamed.
pub const OUTPUT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of the JSON text that is read into memory at once, in bytes: two of the largest values, and some more.
pub const READ_BYTES_MAX: usize = 2 * limits::LARGE_VALUE_BYTES_MAX + (1 << 20);
/// Maximum size of an agent's turns, with the results that its model sees, in bytes.
const CONVERSATION_BYTES_MAX: usize = 64 << 20;
/// Size up to which a value is scanned anew whenever a step looks into it, in bytes.
const UNCACHED_BYTES_MAX: usize = 16 << 10;
/// The same for a step within another: the items of a map look into the same value, so that scans would add up.
const NESTED_UNCACHED_BYTES_MAX: usize = 4 << 10;
/// What reading the output of a map's item costs, as the bytes that could be copied meanwhile.
const ITEM_COST_BYTES: usize = 4 << 10;
/// The size that is assumed for the output of a map's item before it is read, in bytes.
const ITEM_BYTES_ASSUMED: usize = 256;
const NULL: Bytes = Bytes::from_static(b"null");
/// Size at which a chunk of a streamed value is passed on, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Why a value is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The value is too large for a response.
    #[error("the value is larger than {OUTPUT_BYTES_MAX} bytes")]
    TooLarge,
    /// The values are too large to be read into memory.
    #[error("the values are larger than {READ_BYTES_MAX} bytes together")]
    ReadLimit,
    /// The turns of an agent are too large.
    #[error("the conversation is larger than {CONVERSATION_BYTES_MAX} bytes")]
    LongConversation,
    /// A list has this many elements, which is too many for a map.
    #[error("the list of items is too large: {0}, the limit is {max}", max = limits::MAP_ITEMS_MAX)]
    TooManyItems(usize),
    /// A chunk of a large value is missing.
    #[error("a part of a large value is missing")]
    MissingChunk,
    /// The value is nested too deeply to be parsed. Forks and maps add levels to the outputs of their steps.
    #[error("the value is nested more than 127 levels deep")]
    TooDeep,
    /// A stored value is missing.
    #[error("the value of event {0} is missing")]
    Missing(Seq),
    /// A stored value is not JSON.
    #[error("a stored value is not JSON")]
    NotJson,
    /// The sink of a streamed value is closed.
    #[error("the reader closed the stream")]
    SinkClosed,
}

/// The values of one session.
#[derive(Debug, Clone, Copy)]
pub struct Values<'a, R> {
    view: &'a R,
    session: SessionId,
    definition: &'a Definition,
    /// Maximum size of a text that it builds, and of a value that it loads, in bytes.
    bytes_max: usize,
    uncached_bytes_max: usize,
    /// The JSON text that stands for `arguments` instead of what the model wrote.
    arguments: Option<&'a Bytes>,
}

/// A value that has not been read any further than it had to be.
#[derive(Debug, Clone)]
enum Part<'a> {
    /// JSON text, or the manifest of its chunks.
    Stored(Bytes),
    /// What begins at this offset of a text.
    Inside(Arc<Indexed>, usize),
    /// An output whose rows have not been read.
    Output(OutputRef),
    /// A list of the outputs of consecutive scopes.
    Items { first: ScopeId, count: u32 },
    /// An object.
    Fields(Vec<(&'a str, Part<'a>)>),
}

impl<'a, R: Read> Values<'a, R> {
    /// Reads values of a session that runs `definition`.
    pub fn new(view: &'a R, session: SessionId, definition: &'a Definition) -> Self {
        Self {
            view,
            session,
            definition,
            bytes_max: READ_BYTES_MAX,
            uncached_bytes_max: UNCACHED_BYTES_MAX,
            arguments: None,
        }
    }

    /// The same values, with other `arguments` if there are any.
    pub(crate) fn with_arguments(self, arguments: Option<&'a Bytes>) -> Self {
        Self { arguments, ..self }
    }

    /// The same values, but whatever takes more than `bytes_max` is [`Error::TooLarge`].
    pub(crate) fn within(&self, bytes_max: usize) -> Self {
        Self { bytes_max, ..*self }
    }

    /// The session's input.
    ///
    /// # Errors
    ///
    /// The input is missing.
    pub fn input(&self) -> Result<Value, Error> {
        self.parsed(OutputRef::Event(Seq(0)))
    }

    /// An output, with everything it refers to.
    ///
    /// # Errors
    ///
    /// The value is too large or too deep, or part of it is missing.
    pub fn output(&self, output: OutputRef) -> Result<Value, Error> {
        self.parsed(output)
    }

    /// The output of the session, which is that of its last step.
    ///
    /// # Errors
    ///
    /// The value is too large or too deep, or part of it is missing.
    pub fn session_output(&self) -> Result<Value, Error> {
        self.within(OUTPUT_BYTES_MAX).parsed(OutputRef::Scope(ScopeId(0)))
    }

    /// The output of the session as JSON text, at any depth.
    ///
    /// # Errors
    ///
    /// The value is too large, or part of it is missing.
    pub fn session_output_text(&self) -> Result<String, Error> {
        self.within(OUTPUT_BYTES_MAX).text(OutputRef::Scope(ScopeId(0)))
    }

    /// Streams an output as JSON text of any size, until `sink` returns false.
    ///
    /// # Errors
    ///
    /// Part of the value is missing, or `sink` returned false.
    pub fn stream(&self, output: OutputRef, sink: &mut dyn FnMut(Vec<u8>) -> bool) -> Result<(), Error> {
        let mut json = JsonWriter { sink: Some(sink), ..JsonWriter::default() };
        self.write(output, &mut json)?;
        json.flush()
    }

    fn parsed(&self, output: OutputRef) -> Result<Value, Error> {
        // Every part of it was parsed before it was stored, so only the depth of the whole can be wrong.
        let text = self.text(output)?;
        offload(text.len(), || text.parse::<Value>()).map_err(|_| Error::TooDeep)
    }

    /// An output as JSON text, at any depth.
    ///
    /// # Errors
    ///
    /// The value is too large, or part of it is missing.
    pub fn text(&self, output: OutputRef) -> Result<String, Error> {
        let mut json = self.writer();
        self.write(output, &mut json)?;
        json.into_string()
    }

    /// The JSON text of a stored value. Those who ask for the same large one share its memory.
    ///
    /// # Errors
    ///
    /// Part of the value is missing.
    pub fn content(&self, stored: &Bytes) -> Result<Bytes, Error> {
        if machine::is_chunked(stored) { Ok(self.indexed(stored)?.text.clone()) } else { Ok(stored.clone()) }
    }

    fn indexed(&self, stored: &Bytes) -> Result<Arc<Indexed>, Error> {
        let len = machine::value_len(stored);
        if len <= self.uncached_bytes_max {
            return self.view.content(stored).map(Indexed::new).ok_or(Error::MissingChunk);
        }
        if let Some(indexed) = Indexed::cached(stored) {
            return Ok(indexed);
        }
        check_len(len, self.bytes_max)?;
        offload(len, || Indexed::load(stored, |stored| self.view.content(stored))).ok_or(Error::MissingChunk)
    }

    fn writer(&self) -> JsonWriter<'static> {
        JsonWriter::bounded(self.bytes_max)
    }

    /// Follows an output to what it consists of. The result is never a [`Part::Output`].
    fn resolve(&self, output: OutputRef) -> Result<Part<'a>, Error> {
        match output {
            OutputRef::None => Ok(Part::Stored(NULL)),
            OutputRef::Event(seq) => {
                self.view.value(self.session, seq).map(Part::Stored).ok_or(Error::Missing(seq))
            }
            OutputRef::Scope(scope) => self.resolve_scope(scope),
            OutputRef::Branches { first } => Ok(self.branches(first)),
            OutputRef::Items { first, count } => Ok(Part::Items { first, count }),
        }
    }

    /// The output of the last node of a scope's block; for a failed item, its error.
    fn resolve_scope(&self, scope: ScopeId) -> Result<Part<'a>, Error> {
        let Some(row) = self.view.scope(self.session, scope) else { return Ok(Part::Stored(NULL)) };
        if let Some(seq) = row.failed {
            return Ok(Part::Stored(self.failure(seq).to_string().into()));
        }
        let last = self.definition.blocks.get(usize::from(row.block)).and_then(|block| block.nodes.last());
        let step = last.and_then(|&node| self.view.step(self.session, StepId::new(scope, node)));
        self.resolve(step.map_or(OutputRef::None, |step| step.output))
    }

    fn failure(&self, seq: Seq) -> Value {
        match self.view.event(self.session, seq).map(|event| event.data) {
            Some(EventData::StepFailed { failure, .. }) => {
                json!({"error": {"code": failure.code, "message": failure.message}})
            }
            _ => json!({"error": {"code": "failed", "message": ""}}),
        }
    }

    fn branches(&self, first: ScopeId) -> Part<'a> {
        let definition = self.definition;
        let parent = self.view.scope(self.session, first).and_then(|row| row.parent);
        let node = parent.and_then(|step| definition.nodes.get(usize::from(step.node)));
        let Some(NodeKind::Fork { branches }) = node.map(|node| &node.kind) else {
            return Part::Stored(NULL);
        };
        let outputs = (first.0..).map(|scope| Part::Output(OutputRef::Scope(ScopeId(scope))));
        Part::Fields(branches.iter().map(|(name, _)| name.as_str()).zip(outputs).collect())
    }

    /// Writes an output as JSON text. Stored JSON is copied without being parsed.
    fn write(&self, output: OutputRef, json: &mut JsonWriter<'_>) -> Result<(), Error> {
        self.write_part(&self.resolve(output)?, json)
    }

    fn write_part(&self, part: &Part<'a>, json: &mut JsonWriter<'_>) -> Result<(), Error> {
        match part {
            Part::Stored(stored) => self.write_stored(stored, json),
            Part::Inside(indexed, at) => {
                let text = indexed.slice(*at).ok_or(Error::NotJson)?;
                json.reserve(text.len())?;
                offload(text.len(), || json.push(text))
            }
            Part::Output(output) => self.write(*output, json),
            Part::Items { first, count } => {
                // A first try with little room gives up at once, instead of reading many rows in vain.
                if json.bytes_max < limits::VALUE_BYTES_MAX {
                    check_len(*count as usize * ITEM_BYTES_ASSUMED, json.bytes_max)?;
                }
                offload(*count as usize * ITEM_COST_BYTES, || {
                    json.push(b"[")?;
                    for index in 0..*count {
                        json.separate(index == 0)?;
                        self.write(OutputRef::Scope(ScopeId(first.0 + index)), json)?;
                    }
                    json.push(b"]")
                })
            }
            Part::Fields(fields) => {
                json.push(b"{")?;
                for (number, (name, part)) in fields.iter().enumerate() {
                    json.separate(number == 0)?;
                    json.name(name)?;
                    self.write_part(part, json)?;
                }
                json.push(b"}")
            }
        }
    }

    fn write_stored(&self, stored: &Bytes, json: &mut JsonWriter<'_>) -> Result<(), Error> {
        if !machine::is_chunked(stored) {
            return json.push(stored);
        }
        let len = machine::value_len(stored);
        json.reserve(len)?;
        let mut written = Ok(());
        let mut sink = |piece: &[u8]| {
            written = json.push(piece);
            written.is_ok()
        };
        offload(len, || self.view.write_content(stored, &mut sink)).ok_or(Error::MissingChunk)?;
        written
    }

    /// Whether a step tries again what was not good enough: it or a step around it has failed before, or it is part
    /// of a repeated iteration.
    #[must_use]
    pub fn is_another_try(&self, step: StepId) -> bool {
        let mut next = Some(step);
        while let Some(step) = next {
            let failed = self.view.step(self.session, step).and_then(|row| row.failed);
            let event = failed.and_then(|seq| self.view.event(self.session, seq)).map(|event| event.data);
            // A deferred step has not had an answer yet.
            if event.is_some_and(|data| !matches!(data, EventData::StepDeferred { .. })) {
                return true;
            }
            let Some(row) = self.view.scope(self.session, step.scope) else { break };
            if matches!(row.kind, ScopeKind::Recovery(_) | ScopeKind::Iteration(2..)) {
                return true;
            }
            next = row.parent;
        }
        false
    }

    /// The human-readable path of a step: the names of the enclosing steps and its own, such as
    /// `files[2]/write`.
    #[must_use]
    pub fn path(&self, step: StepId) -> String {
        let name = |step: StepId| {
            self.definition
                .nodes
                .get(usize::from(step.node))
                .map_or("?", |node| node.name.as_str())
                .to_owned()
        };
        let mut path = name(step);
        let mut scope = step.scope;
        while scope != ScopeId(0)
            && let Some(ScopeRow { parent: Some(parent), kind, block, .. }) =
                self.view.scope(self.session, scope)
        {
            let place = match kind {
                ScopeKind::Root | ScopeKind::Case => String::new(),
                ScopeKind::Branch(branch) => match &self.definition.nodes[usize::from(parent.node)].kind {
                    NodeKind::Fork { branches } => branches
                        .get(usize::from(branch))
                        .map(|(name, _)| format!(".{name}"))
                        .unwrap_or_default(),
                    _ => String::new(),
                },
                ScopeKind::Item(index) => format!("[{index}]"),
                ScopeKind::Iteration(iteration) => format!("#{iteration}"),
                ScopeKind::Recovery(recovery) => format!("!{recovery}"),
                ScopeKind::Call { turn, place } => format!("#{turn}[{place}].{}", self.tool(parent, block)),
            };
            path = format!("{}{place}/{path}", name(parent));
            scope = parent.scope;
        }
        path
    }
}

fn check_len(len: usize, bytes_max: usize) -> Result<(), Error> {
    if len <= bytes_max {
        return Ok(());
    }
    Err(if bytes_max == READ_BYTES_MAX { Error::ReadLimit } else { Error::TooLarge })
}

/// Writes JSON text, either into a buffer of limited size or to a sink.
struct JsonWriter<'t> {
    text: Vec<u8>,
    bytes_max: usize,
    sink: Option<&'t mut dyn FnMut(Vec<u8>) -> bool>,
}

impl Default for JsonWriter<'_> {
    fn default() -> Self {
        Self::bounded(READ_BYTES_MAX)
    }
}

impl JsonWriter<'_> {
    fn bounded(bytes_max: usize) -> Self {
        Self { text: Vec::new(), bytes_max, sink: None }
    }

    /// Fails before anything is read if this much more does not fit.
    fn reserve(&mut self, len: usize) -> Result<(), Error> {
        if self.sink.is_none() {
            check_len(self.text.len() + len, self.bytes_max)?;
            // The few bytes that follow a large value must not double the allocation.
            self.text.reserve(if len > CHUNK_BYTES { len + CHUNK_BYTES } else { len });
        }
        Ok(())
    }

    fn into_string(self) -> Result<String, Error> {
        let text = self.text;
        offload(text.len(), || String::from_utf8(text)).map_err(|_| Error::NotJson)
    }

    fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.sink.is_none() {
            check_len(self.text.len() + bytes.len(), self.bytes_max)?;
        }
        self.text.extend_from_slice(bytes);
        if self.text.len() >= CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        let Some(sink) = &mut self.sink else { return Ok(()) };
        if sink(std::mem::take(&mut self.text)) { Ok(()) } else { Err(Error::SinkClosed) }
    }

    fn separate(&mut self, is_first: bool) -> Result<(), Error> {
        if is_first { Ok(()) } else { self.push(b",") }
    }

    fn value(&mut self, value: &Value) -> Result<(), Error> {
        self.push(value.to_string().as_bytes())
    }

    fn name(&mut self, name: &str) -> Result<(), Error> {
        self.push(&serde_json::to_vec(name).map_err(|_| Error::NotJson)?)?;
        self.push(b":")
    }
}

#[cfg(test)]
mod tests;
