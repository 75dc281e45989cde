//! The parameters of a client's own request. Those that do not decide what the answer means give way to a refusal.

use serde_json::Value;

use super::{Change, Dialect};
use crate::{Relay, Wire, relay::Parameter};

/// Adds them to a body, as far as the wire format has a place for them and the dialect keeps them.
pub(super) fn write(wire: Wire, dialect: Dialect, relay: &Relay, body: &mut Value) {
    let keeps = |change| !dialect.has(change) && !dialect.has(Change::NoHints);
    for parameter in relay.parameters() {
        let is_kept = match parameter {
            Parameter::TopP(_) => keeps(Change::NoTopP),
            Parameter::Seed(_) => keeps(Change::NoSeed),
            Parameter::PresencePenalty(_) | Parameter::FrequencyPenalty(_) => keeps(Change::NoPenalties),
            Parameter::SerialCalls(_) => keeps(Change::NoSerialCalls),
            // `Provider::check` has refused the request if the wire format has no place for these.
            Parameter::Stop(_) | Parameter::ToolChoice(_) => true,
        };
        if is_kept {
            wire.set_parameter(body, parameter);
        }
    }
    let hint = |name: &str, change| relay.hints.get(name).filter(|_| keeps(change)).cloned();
    match (wire, hint("verbosity", Change::NoVerbosity)) {
        (Wire::OpenAi, Some(verbosity)) => body["verbosity"] = verbosity,
        (Wire::Responses, Some(verbosity)) => body["text"]["verbosity"] = verbosity,
        _ => {}
    }
    if let (Wire::OpenAi | Wire::Responses, Some(key)) = (wire, hint("prompt_cache_key", Change::NoCacheKey))
    {
        body["prompt_cache_key"] = key;
    }
}
