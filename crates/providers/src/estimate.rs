//! What a request may use, before it is sent.

use crate::{Request, Turn, Usage};

/// Bytes per token. Most texts have more, so the estimate errs on the high side.
const TOKEN_BYTES: usize = 3;
/// Tokens that an answer is taken to have if the request sets no limit.
const ANSWER_TOKENS: u32 = 8_192;

/// The tokens of a request and of its longest answer.
pub(crate) fn tokens(request: &Request) -> Usage {
    let turn = |turn: &Turn| {
        let calls = turn.calls.iter().map(|call| call.tool.len() + call.arguments.len());
        turn.text.len() + calls.chain(turn.results.iter().map(|result| result.text.len())).sum::<usize>()
    };
    let tools = request.tools.iter().map(|tool| tool.description.len() + tool.arguments.to_string().len());
    let schema = request.schema.as_ref().map_or(0, |schema| schema.to_string().len());
    let texts = request.system.len() + request.prompt.len() + request.correction.len() + schema;
    let bytes = texts + request.turns.iter().map(turn).chain(tools).sum::<usize>();
    let answer = if request.max_tokens == 0 { ANSWER_TOKENS } else { request.max_tokens };
    Usage { tokens_in: bytes.div_ceil(TOKEN_BYTES) as u64, tokens_out: answer.into(), ..Usage::default() }
}
