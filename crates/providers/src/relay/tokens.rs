//! Turns token numbers back into texts, which any model of embeddings takes.
//!
//! They are in `cl100k_base`: all of OpenAI's models of embeddings use it, and LangChain does so for any other model.

use super::{InvalidParameter, parse::Parsed};

/// Maximum number of tokens in a request, as at OpenAI. One may stand for 128 bytes.
const TOKENS_MAX: usize = 300_000;

pub(super) fn decode(texts: Vec<Vec<u32>>) -> Parsed<Vec<String>> {
    if texts.iter().map(Vec::len).sum::<usize>() > TOKENS_MAX {
        let reason = format!("expected at most {TOKENS_MAX} token numbers in all; send fewer, or send texts");
        return Err(InvalidParameter::wrong("input", reason));
    }
    let text = |tokens: Vec<u32>| match tiktoken_rs::cl100k_base_singleton().decode_bytes(&tokens) {
        // Clients cut a long text at any token, also within a character.
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(unknown) => {
            let reason = format!("expected texts, or token numbers of cl100k_base; found {}", unknown.token);
            Err(InvalidParameter::wrong("input", reason))
        }
    };
    // The first call builds the tables, and others wait for it.
    offload::blocking(|| texts.into_iter().map(text).collect())
}
