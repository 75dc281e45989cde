//! The earlier turns of a conversation, as they are sent back.
//!
//! **Invariant:** how a turn is written depends only on the turns up to it, and on the correction that the next turn
//! answered. Vendors bind reasoning to all that came before it, and refuse it if that has changed.

use std::{borrow::Cow, collections::HashSet};

use serde_json::{Map, Value};

use super::{
    Change, Dialect, Target, VendorMessage, opening,
    results::{PastResult, Results},
};
use crate::{Part, Request, SharedTurn, Wire};

/// Introduces the reason why the last answer was unusable.
const CORRECTION: &str = "Your last answer could not be used: ";

/// Replaces the vendor data in turns of another vendor.
static NULL: Value = Value::Null;

/// An earlier turn, in the form for this vendor.
#[derive(Debug)]
pub(crate) struct PastTurn<'a> {
    /// Empty if it contains only whitespace.
    pub(crate) text: &'a str,
    /// The data to send back to this vendor; null if another vendor or model wrote the turn.
    pub(crate) vendor_data: &'a Value,
    pub(crate) calls: Vec<PastCall<'a>>,
    /// The messages that follow the results of its calls.
    pub(crate) later: Vec<VendorMessage<'a>>,
    /// See [`Dialect::for_turns`].
    pub(crate) dialect: Dialect,
    pub(super) shared: &'a SharedTurn,
    pub(super) is_own: bool,
    /// Whether later requests may have the same JSON for it. Files and corrections depend on more of the request, and a
    /// client's own request has no successor.
    pub(super) is_reusable: bool,
}

/// A tool call in an earlier turn.
#[derive(Debug)]
pub(crate) struct PastCall<'a> {
    /// Unique in the conversation.
    pub(crate) id: Cow<'a, str>,
    pub(crate) tool: &'a str,
    /// As JSON text.
    pub(crate) arguments: &'a str,
    pub(crate) vendor_data: &'a Value,
    pub(crate) result: PastResult<'a>,
}

/// A part of an earlier turn, with its content.
#[derive(Debug)]
pub(crate) enum PastBlock<'a> {
    Reasoning(&'a Value),
    Text { text: &'a str, phase: Option<&'a str>, signature: Option<&'a str> },
    Call(&'a PastCall<'a>),
}

impl PastCall<'_> {
    /// The arguments as a JSON object, for vendors that do not accept text.
    pub(crate) fn object(&self) -> Value {
        serde_json::from_str(self.arguments).unwrap_or_else(|_| Value::Object(Map::new()))
    }
}

impl PastTurn<'_> {
    /// Its parts in the order in which the model wrote them. `list` is the field of the vendor data that has the
    /// reasoning. If the order is not known, as in the turns of release 0.3, it is reasoning, text and calls.
    pub(crate) fn blocks(&self, list: &str) -> Vec<PastBlock<'_>> {
        let mut reasoning = self.vendor_data.get(list).and_then(Value::as_array).into_iter().flatten();
        let (mut rest, mut calls) = (self.shared.text.as_str(), self.calls.iter());
        let mut blocks = Vec::new();
        for part in self.shared.parts.iter().filter(|_| self.is_own) {
            match part {
                Part::Reasoning => blocks.extend(reasoning.next().map(PastBlock::Reasoning)),
                Part::Call => blocks.extend(calls.next().map(PastBlock::Call)),
                Part::Text { bytes, phase, signature } => {
                    let (text, after) = rest.split_at_checked(*bytes).unwrap_or((rest, ""));
                    rest = after;
                    let signature =
                        signature.as_deref().filter(|_| !self.dialect.has(Change::NoPastReasoning));
                    blocks.push(PastBlock::Text { text, phase: phase.as_deref(), signature });
                }
            }
        }
        blocks.extend(reasoning.map(PastBlock::Reasoning));
        blocks.push(PastBlock::Text { text: rest, phase: None, signature: None });
        blocks.extend(calls.map(PastBlock::Call));
        // Vendors refuse blank texts.
        blocks.retain(
            |block| !matches!(block, PastBlock::Text { text, signature: None, .. } if text.trim().is_empty()),
        );
        blocks
    }
}

/// The value of [`crate::Turn::origin`] for answers to this request.
pub(crate) fn origin(wire: Wire, request: &Request) -> String {
    format!("{} {} {}", wire.name(), request.provider, request.model)
}

/// Tells the model why its last answer was unusable.
pub(super) fn append_correction(text: &mut String, correction: &str) {
    text.extend(["\n\n", CORRECTION, correction]);
}

/// The turns so far.
///
/// A correction is appended to the last tool result before it, because some vendors accept nothing between tool results
/// and the model's next turn.
pub(super) fn past(target: Target, dialect: Dialect, request: &Request) -> Vec<PastTurn<'_>> {
    let origin = origin(target.wire, request);
    let with_reasoning = !dialect.has(Change::NoPastReasoning);
    let mut ids = HashSet::with_capacity(request.turns.len());
    let mut turns = Vec::with_capacity(request.turns.len());
    for (number, turn) in request.turns.iter().enumerate() {
        let is_own = turn.origin == origin;
        let vendor_data = |value| if is_own && with_reasoning { value } else { &NULL };
        let mut calls = Vec::with_capacity(turn.calls.len());
        let mut results = Results::new(target, dialect, number + 1 == request.turns.len());
        for (index, call) in turn.calls.iter().enumerate() {
            let given = Some(call.id.as_str()).filter(|id| is_own && !id.is_empty());
            calls.push(PastCall {
                id: unique_id(given, number, index, &mut ids),
                tool: &call.tool,
                arguments: &call.arguments,
                vendor_data: vendor_data(&call.vendor_data),
                result: turn.results.get(index).map(|of| results.write(&call.tool, of)).unwrap_or_default(),
            });
        }
        let correction = request.turns.get(number + 1).map_or(&request.correction, |next| &next.correction);
        if let Some(last) = calls.last_mut().filter(|_| !correction.is_empty()) {
            last.result.edit_end(|text| append_correction(text.to_mut(), correction));
        }
        let text = if turn.text.trim().is_empty() { "" } else { &turn.text };
        let vendor_data = vendor_data(&turn.vendor_data);
        let mut later = Vec::new();
        if !results.moved.is_empty() {
            later.push(VendorMessage { is_user: true, parts: results.moved });
        }
        opening::extend(&mut later, &turn.later);
        let is_reusable = correction.is_empty() && !turn.has_files() && request.relay.is_none();
        let dialect = dialect.for_turns();
        turns.push(PastTurn { text, vendor_data, calls, later, dialect, shared: turn, is_own, is_reusable });
    }
    turns
}

/// The vendor's id of a call unless an earlier call has it. Otherwise nine letters and digits, which every vendor
/// accepts.
fn unique_id<'a>(
    given: Option<&'a str>,
    turn: usize,
    index: usize,
    ids: &mut HashSet<Cow<'a, str>>,
) -> Cow<'a, str> {
    let generated = (index..).map(|index| Cow::Owned(format!("{turn:04}c{index:04}")));
    let id = given.map(Cow::Borrowed).into_iter().chain(generated).find(|id| !ids.contains(id));
    let id = id.unwrap_or_default();
    ids.insert(id.clone());
    id
}
