//! The turns of agents: which tools their models called, and the results.

use bytes::Bytes;
use ids::{ScopeId, StepId};
use machine::{EventData, NodeKind, Read, StepDetail, limits};
use providers::{ToolResult, Turn};
use serde_json::Value;

use super::{Error, JsonWriter, OUTPUT_BYTES_MAX, Values};

/// Maximum size of a tool output that a model sees, in bytes.
const RESULT_BYTES_MAX: usize = 64 << 10;

/// A sentence for each result of a turn that the model sees only the beginning of.
pub(crate) fn truncated_results(turn: &Turn) -> Vec<String> {
    // Only the note about the truncation makes a result exceed the limit.
    let calls =
        turn.calls.iter().zip(&turn.results).filter(|(_, result)| result.text.len() > RESULT_BYTES_MAX);
    let kib = RESULT_BYTES_MAX >> 10;
    calls
        .map(|(call, _)| format!("the result of `{}` was truncated to {kib} KiB, and says so", call.tool))
        .collect()
}

impl<R: Read> Values<'_, R> {
    /// The turns of an agent so far, oldest first.
    ///
    /// # Errors
    ///
    /// The turns are too large, or part of them is missing.
    pub fn turns(&self, detail: StepDetail) -> Result<Vec<Turn>, Error> {
        let (mut turns, mut bytes) = (Vec::new(), 0);
        for turn in self.latest_turns(detail) {
            let (mut turn, first, answer_bytes) = turn?;
            let scopes = (first.0..).take(turn.calls.len()).map(ScopeId);
            turn.results = scopes.map(|scope| self.result(scope)).collect::<Result<_, _>>()?;
            bytes += answer_bytes + turn.results.iter().map(|result| result.text.len()).sum::<usize>();
            if bytes > OUTPUT_BYTES_MAX {
                return Err(Error::TooLarge);
            }
            turns.push(turn);
        }
        turns.reverse();
        Ok(turns)
    }

    /// The turns of an agent without their results, newest first: each with the scope of its first call, and its size.
    fn latest_turns(
        &self,
        detail: StepDetail,
    ) -> impl Iterator<Item = Result<(Turn, ScopeId, usize), Error>> {
        let mut next = if let StepDetail::Turn { answered, .. } = detail { Some(answered) } else { None };
        std::iter::from_fn(move || {
            let seq = next.take()?;
            let Some(EventData::ToolsCalled { answer, first, previous, .. }) =
                self.view.event(self.session, seq).map(|event| event.data)
            else {
                return Some(Err(Error::Missing(seq)));
            };
            next = previous;
            let turn = serde_json::from_slice(&answer).map_err(|_| Error::NotJson);
            Some(turn.map(|turn| (turn, first, answer.len())))
        })
    }

    /// The result of a tool call, as the model sees it.
    fn result(&self, scope: ScopeId) -> Result<ToolResult, Error> {
        let failed = self.view.scope(self.session, scope).is_some_and(|row| row.failed.is_some());
        let mut output = Vec::new();
        let mut sink = |chunk: Vec<u8>| {
            output.extend_from_slice(&chunk);
            output.len() <= limits::VALUE_BYTES_MAX
        };
        let mut json = JsonWriter { sink: Some(&mut sink), ..JsonWriter::default() };
        match self.write_scope(scope, &mut json).and_then(|()| json.flush()) {
            // `SinkClosed` means that the output is longer than what a model may see.
            Ok(()) | Err(Error::SinkClosed) => {}
            Err(error) => return Err(error),
        }
        // The model sees a JSON string as plain text.
        let text = if output.starts_with(b"\"") { serde_json::from_slice(&output).ok() } else { None };
        let text = text.unwrap_or_else(|| String::from_utf8_lossy(&output).into_owned());
        if text.len() <= RESULT_BYTES_MAX {
            return Ok(ToolResult { text, failed });
        }
        let end = text.floor_char_boundary(RESULT_BYTES_MAX);
        Ok(ToolResult { text: format!("{}\n[truncated after {end} bytes]", &text[..end]), failed })
    }

    /// The arguments of a call in an agent's current turn, as JSON.
    pub(super) fn arguments(&self, agent: StepId, place: u16) -> Result<String, Error> {
        let row = self.view.step(self.session, agent);
        let Some(StepDetail::Turn { answered, .. }) = row.map(|row| row.detail) else {
            return Ok("null".to_owned());
        };
        let answer = self.view.event(self.session, answered).ok_or(Error::Missing(answered))?;
        let answer = answer.data.value().ok_or(Error::Missing(answered))?;
        let mut turn: Turn = serde_json::from_slice(answer).map_err(|_| Error::NotJson)?;
        let call = turn.calls.get_mut(usize::from(place));
        Ok(call.map_or_else(|| "null".to_owned(), |call| std::mem::take(&mut call.arguments)))
    }

    /// The output of a completed call of an agent with the same tool and arguments as one in its current turn.
    pub(crate) fn output_of_same_call(
        &self,
        agent: StepId,
        block: u16,
        place: u16,
    ) -> Result<Option<Bytes>, Error> {
        // Models vary the order of fields and the spaces between them, and may write nothing for no arguments.
        let parse =
            |arguments: &str| serde_json::from_str(arguments).unwrap_or_else(|_| Value::from(arguments));
        let arguments = parse(&self.arguments(agent, place)?);
        let detail = self.view.step(self.session, agent).map(|row| row.detail).unwrap_or_default();
        for turn in self.latest_turns(detail) {
            let (turn, first, _) = turn?;
            for (scope, call) in (first.0..).map(ScopeId).zip(&turn.calls) {
                let row = self.view.scope(self.session, scope);
                let is_completed =
                    row.is_some_and(|row| row.block == block && row.open == 0 && row.failed.is_none());
                if is_completed && parse(&call.arguments) == arguments {
                    let mut json = JsonWriter::default();
                    self.write_scope(scope, &mut json)?;
                    return Ok(Some(json.text.into()));
                }
            }
        }
        Ok(None)
    }

    /// The result of a tool call as the model sees it; `None` until the call has ended.
    #[must_use]
    pub fn finished_result(&self, scope: ScopeId) -> Option<ToolResult> {
        self.view.scope(self.session, scope).filter(|row| row.open == 0 || row.failed.is_some())?;
        self.result(scope).ok()
    }

    /// The name of the tool whose block a call runs.
    pub(crate) fn tool(&self, agent: StepId, block: u16) -> &str {
        match self.definition.nodes.get(usize::from(agent.node)).map(|node| &node.kind) {
            Some(NodeKind::Agent { tools, .. }) => {
                tools.iter().find(|(_, other)| *other == block).map_or("?", |(name, _)| name)
            }
            _ => "?",
        }
    }
}
