//! Prompt caching (<https://platform.claude.com/docs/en/build-with-claude/prompt-caching>).
//!
//! The vendor caches a request up to each of at most four marks, and reads tools, system message and messages in this
//! order. Reading costs a tenth, but writing costs a quarter more, so only what is likely to be sent again is marked.

use serde_json::{Value, json};

use crate::{
    PromptCache, PromptCacheTtl,
    dialect::{Change, VendorMessage, VendorPart, VendorRequest},
};

/// Size below which no model caches the beginning of a request, in bytes.
const PREFIX_BYTES_MIN: usize = 2_048;

/// Sets the marks in the body of a request.
pub(super) fn mark(request: &VendorRequest<'_>, body: &mut Value) {
    let has_tools = !request.tools.is_empty();
    let is_wanted = match request.target.prompt_cache {
        PromptCache::Auto => has_tools || request.messages.iter().any(|message| !message.is_user),
        PromptCache::Always => true,
        PromptCache::Off => false,
    };
    if !is_wanted || request.dialect.has(Change::NoCacheControl) {
        return;
    }
    let control = match request.target.prompt_cache_ttl {
        PromptCacheTtl::Minutes => json!({"type": "ephemeral"}),
        PromptCacheTtl::Hour => json!({"type": "ephemeral", "ttl": "1h"}),
    };
    // Other sessions of the workflow have the same tools, and often the same system message.
    let mut bytes = body.get("tools").map_or(0, |tools| tools.to_string().len());
    if bytes >= PREFIX_BYTES_MIN {
        mark_block(&mut body["tools"], request.tools.len() - 1, &control);
    }
    bytes += request.system.len();
    if bytes >= PREFIX_BYTES_MIN && !request.system.trim().is_empty() {
        mark_block(&mut body["system"], 0, &control);
    }
    if let Some((message, part)) = end_of_history(&request.messages) {
        let earlier = request.messages[..message].iter().flat_map(|message| &message.parts);
        bytes += earlier.chain(&request.messages[message].parts[..=part]).map(billed_bytes).sum::<usize>();
        if bytes >= PREFIX_BYTES_MIN {
            mark_block(&mut body["messages"][message]["content"], part, &control);
        }
    }
    // Every turn repeats the one before it. The vendor puts this mark on the last block.
    if has_tools {
        body["cache_control"] = control;
    }
}

/// The indexes of the last message and part that a request with another prompt would have too.
fn end_of_history(messages: &[VendorMessage<'_>]) -> Option<(usize, usize)> {
    let (last, earlier) = messages.split_last()?;
    match last.parts.iter().rposition(|part| matches!(part, VendorPart::File(_))) {
        Some(file) => Some((earlier.len(), file)),
        None => earlier.last().map(|message| (earlier.len() - 1, message.parts.len() - 1)),
    }
}

fn billed_bytes(part: &VendorPart<'_>) -> usize {
    match part {
        VendorPart::Text(text) => text.len(),
        VendorPart::File(file) => file.billed_bytes(),
    }
}

/// Marks one of a list of blocks. A string stands for a list with one text.
fn mark_block(blocks: &mut Value, index: usize, control: &Value) {
    if blocks.is_string() {
        let mut block = json!({"type": "text"});
        block["text"] = blocks.take();
        *blocks = Value::Array(vec![block]);
    }
    if let Some(block) = blocks.get_mut(index) {
        block["cache_control"] = control.clone();
    }
}
