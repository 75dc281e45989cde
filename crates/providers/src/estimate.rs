//! What a request may use, before it is sent.

use crate::{Request, Usage};

/// Bytes per token. Most texts have more, so the estimate errs on the high side.
const TOKEN_BYTES: usize = 3;
/// Tokens that an answer is taken to have if the request sets no limit.
const ANSWER_TOKENS: u32 = 8_192;

/// The tokens of texts to embed that have this size.
pub(crate) fn embedded(bytes: usize) -> Usage {
    Usage { tokens_in: bytes.div_ceil(TOKEN_BYTES) as u64, ..Usage::default() }
}

/// The tokens of a request and of its longest answer.
pub(crate) fn tokens(request: &Request) -> Usage {
    let tools = request.tools.iter().map(|tool| &tool.arguments);
    let schemas: usize = tools.chain(&request.schema).map(|schema| schema.to_string().len()).sum();
    let bytes = request.billed_bytes() + request.correction.len() + schemas;
    let answer = if request.max_tokens == 0 { ANSWER_TOKENS } else { request.max_tokens };
    Usage { tokens_in: bytes.div_ceil(TOKEN_BYTES) as u64, tokens_out: answer.into(), ..Usage::default() }
}
