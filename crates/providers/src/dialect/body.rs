//! The JSON of a request. Every request repeats all earlier turns, so each of those is encoded once and then copied.
//!
//! **Invariant:** a kept encoding has the same bytes as a new one.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

use super::{Dialect, PastTurn, VendorRequest};
use crate::Wire;

/// Maximum size of the encodings that the turns of a conversation keep, in bytes: about half a million tokens.
pub const ENCODED_BYTES_MAX: usize = 2 << 20;
/// About how much JSON a turn has apart from its texts, in bytes.
const STRUCTURE_BYTES: usize = 512;

/// The body of a request, with placeholders for the content of its files.
#[derive(Debug, PartialEq)]
pub(crate) struct Body {
    /// An object with all but the turns.
    pub(crate) fields: Value,
    /// The field with the list of messages, which is never empty. The turns continue it.
    list: &'static str,
    /// The items of each turn, each after a comma.
    turns: Vec<Arc<[u8]>>,
}

/// The items of a turn, with all that they depend on apart from that turn.
#[derive(Clone)]
pub(crate) struct EncodedTurn {
    wire: Wire,
    dialect: Dialect,
    is_own: bool,
    ids: Vec<String>,
    json: Arc<[u8]>,
}

impl EncodedTurn {
    fn new(wire: Wire, turn: &PastTurn<'_>, json: Arc<[u8]>) -> Self {
        let ids = turn.calls.iter().map(|call| call.id.to_string()).collect();
        Self { wire, dialect: turn.dialect, is_own: turn.is_own, ids, json }
    }

    fn fits(&self, wire: Wire, turn: &PastTurn<'_>) -> bool {
        (self.wire, self.dialect, self.is_own) == (wire, turn.dialect, turn.is_own)
            && turn.calls.iter().map(|call| &*call.id).eq(&self.ids)
    }
}

impl Body {
    pub(super) fn new(request: &VendorRequest<'_>) -> Self {
        let (wire, mut room) = (request.target.wire, ENCODED_BYTES_MAX);
        let turns = request.turns.iter().map(|turn| {
            let json = encoded(wire, turn, room);
            room = room.saturating_sub(json.len());
            json
        });
        Self { turns: turns.collect(), list: wire.list(), fields: wire.fields(request) }
    }

    /// `text_bytes` is about the size of the texts in its fields, so that a long request is not copied while it grows.
    pub(crate) fn to_json(&self, text_bytes: usize) -> Vec<u8> {
        let turn_bytes: usize = self.turns.iter().map(|turn| turn.len()).sum();
        let mut json = Vec::with_capacity(turn_bytes + text_bytes + text_bytes / 4 + 2 * STRUCTURE_BYTES);
        for (name, value) in self.fields.as_object().into_iter().flatten() {
            json.push(if json.is_empty() { b'{' } else { b',' });
            append(&mut json, name);
            json.push(b':');
            append(&mut json, value);
            if name == self.list {
                json.pop();
                self.turns.iter().for_each(|turn| json.extend_from_slice(turn));
                json.push(b']');
            }
        }
        json.push(b'}');
        json
    }
}

/// The items of a turn. It keeps them if they fit into `room`.
fn encoded(wire: Wire, turn: &PastTurn<'_>, room: usize) -> Arc<[u8]> {
    let kept = turn.is_reusable.then_some(&turn.shared.derived().encoded);
    if let Some(kept) = kept.and_then(|kept| kept.get()).filter(|kept| kept.fits(wire, turn)) {
        return Arc::clone(&kept.json);
    }
    // Escapes can make JSON six times as large as its text, which is what the owner of the turn counts.
    let bytes_max = 2 * turn.shared.bytes() + STRUCTURE_BYTES * (1 + turn.calls.len());
    let mut json = Vec::with_capacity(bytes_max);
    for item in wire.turn(turn) {
        json.push(b',');
        append(&mut json, &item);
    }
    let json = Arc::<[u8]>::from(json);
    if let Some(kept) = kept.filter(|_| json.len() <= bytes_max.min(room)) {
        kept.get_or_init(|| EncodedTurn::new(wire, turn, Arc::clone(&json)));
    }
    json
}

fn append(json: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(json, value).expect("a JSON value can be written to memory");
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};
    use serde_json::json;

    use super::*;
    use crate::{
        Request, SharedTurn, ToolCall, ToolResult, Turn,
        dialect::{Change, origin},
        parse_files,
    };

    const WIRES: &[Wire] = &[Wire::OpenAi, Wire::Responses, Wire::Anthropic, Wire::Gemini, Wire::Ollama];
    const CHANGES: &[Change] = &[
        Change::BlankReasoning,
        Change::PlaceholderSignatures,
        Change::NoPastReasoning,
        Change::FilesAfterResults,
        Change::NoOldResultFiles,
        Change::NoResultFiles,
        Change::NewLimitName,
    ];

    fn request(turns: Vec<SharedTurn>) -> Request {
        Request { model: "m".into(), prompt: "Go.".into(), turns, ..Request::default() }
    }

    fn turn(id: &str, result: String) -> Turn {
        let vendor_data = json!({"thoughtSignature": "s"});
        let call = ToolCall { id: id.into(), tool: "t".into(), arguments: "{}".into(), vendor_data };
        let result = ToolResult { text: result, ..ToolResult::default() };
        Turn { calls: vec![call], results: vec![result], ..Turn::default() }
    }

    fn correction() -> impl Strategy<Value = &'static str> {
        select(&["", "", "", "wrong", "late"][..])
    }

    fn turns() -> impl Strategy<Value = Turn> {
        let parts = (select(WIRES), "[ab]?", "[a \"\\\\\né]{0,6}", correction(), prop::bool::weighted(0.2));
        parts.prop_map(|(wire, id, text, correction, has_file)| {
            let mut turn = turn(&id, text.clone());
            if has_file {
                let picture = json!({"media_type": "image/png", "base64": "iVBORw0K"});
                turn.results[0].rest = parse_files(picture).unwrap();
            }
            let vendor_data = json!({"thoughts": [{"text": "hm"}], "reasoning": [{"id": "r"}]});
            let origin = origin(wire, &request(Vec::new()));
            Turn { text, origin, vendor_data, correction: correction.into(), ..turn }
        })
    }

    /// The body as one value, of which nothing is kept.
    fn whole(wire: Wire, dialect: Dialect, request: &Request) -> String {
        let request = VendorRequest::new(wire.into(), dialect, request);
        let mut body = wire.fields(&request);
        body[wire.list()]
            .as_array_mut()
            .unwrap()
            .extend(request.turns.iter().flat_map(|turn| wire.turn(turn)));
        body.to_string()
    }

    proptest! {
        #[test]
        fn what_turns_keep_never_changes_a_request(
            turns in vec(turns(), 0..5),
            first_wire in select(WIRES),
            requests in vec(
                (prop::option::weighted(0.3, select(WIRES)), vec(select(CHANGES), 0..2), 0..5_usize, 0..2_usize,
                    select(&["m", "m", "other"][..]), correction()),
                1..10,
            ),
        ) {
            let turns: Vec<SharedTurn> = turns.into_iter().map(SharedTurn::from).collect();
            for (wire, changes, count, skipped, model, correction) in requests {
                let wire = wire.unwrap_or(first_wire);
                let dialect = changes.into_iter().fold(Dialect::default(), Dialect::with);
                let turns = turns.iter().skip(skipped).take(count).cloned().collect();
                let request = Request { model: model.into(), correction: correction.into(), ..request(turns) };
                let json = String::from_utf8(dialect.body(wire, &request).to_json(0)).unwrap();
                prop_assert_eq!(json, whole(wire, dialect, &request));
            }
        }
    }

    #[test]
    fn a_turn_is_encoded_once_until_it_changes() {
        let mut request = request(vec![turn("a", "first".into()).into()]);
        let encoded =
            |dialect: Dialect, request: &Request| dialect.body(Wire::OpenAi, request).turns.remove(0);
        let first = encoded(Dialect::default(), &request);
        assert!(Arc::ptr_eq(
            &first,
            &encoded(Dialect::default().with(Change::NewLimitName), &request.clone())
        ));
        request.turns[0].to_mut().results[0].text = "second".into();
        assert!(str::from_utf8(&encoded(Dialect::default(), &request)).unwrap().contains("second"));
    }

    #[test]
    fn what_turns_keep_is_limited() {
        let kept = |results: Vec<String>| {
            let request = request(results.into_iter().map(|result| turn("", result).into()).collect());
            Dialect::default().body(Wire::OpenAi, &request);
            request.turns.iter().map(|turn| turn.derived().encoded.get().is_some()).collect::<Vec<_>>()
        };
        assert_eq!(kept(vec!["x".repeat(ENCODED_BYTES_MAX / 3); 3]), [true, true, false]);
        assert_eq!(kept(vec!["\"".repeat(10_000), "\u{1}".repeat(10_000)]), [true, false]);
    }
}
