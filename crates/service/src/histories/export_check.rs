//! Decodes and checks exports, as far as that needs no cluster.
//!
//! Nodes do so for each request, and the command line for a whole file before it imports any of it.

use std::collections::HashSet;

use api::{
    ApiError, Result, error,
    history::{FORMAT, FORMAT_IN_PARTS, PART_KIND, Part},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ids::{Digest, Timestamp};
use machine::{
    Event, EventData, History, HistoryHead, HistoryPart, chunk_digest, chunk_digests, is_chunked, limits,
};
use proto::footprint::{self, TooLarge};
use record::{decode_history, decode_history_head, decode_history_part};
use serde::{Deserialize as _, de::IgnoredAny};

/// How far the clock of an exporting cluster may be ahead: a day, in milliseconds.
const CLOCK_LEAD_MS_MAX: u64 = 24 * 3600 * 1000;

/// Checks an exported session, or the head of one in parts.
///
/// # Errors
///
/// An import would refuse it, with this error.
pub fn check_export(export: &serde_json::Value) -> Result<()> {
    ExportCheck::default().export(export)
}

/// Checks the exports and parts of a file, in their order. All its errors are those that an import would answer with.
#[derive(Debug, Default)]
pub struct ExportCheck {
    /// The export whose last part has not come yet.
    open: Option<OpenExport>,
}

#[derive(Debug)]
struct OpenExport {
    head: HistoryHead,
    /// Number of events so far, and the digest of the last one.
    reached: (u64, Digest),
    chunks: HashSet<Digest>,
}

impl ExportCheck {
    /// Checks the field `export` of a session.
    pub fn export(&mut self, export: &serde_json::Value) -> Result<()> {
        self.finish()?;
        let field = |name: &str| {
            export[name]
                .as_str()
                .ok_or_else(|| ApiError::invalid(format!("export.{name}: expected a string")))
        };
        if field("format")? == FORMAT_IN_PARTS {
            let head = decode_head(field("history")?)?;
            check_digest(head.definition, workflow::digest(field("workflow")?))?;
            self.open = Some(OpenExport { head, reached: (0, Digest::default()), chunks: HashSet::new() });
            return Ok(());
        }
        check_format(field("format")?, FORMAT)?;
        check_pinned(&decode_whole(field("history")?)?, workflow::digest(field("workflow")?))
    }

    /// Checks a part of the last export.
    pub fn part(&mut self, part: &serde_json::Value) -> Result<()> {
        let part = Part::deserialize(part).map_err(|cause| invalid(&cause.to_string()))?;
        let open =
            self.open.as_mut().ok_or_else(|| invalid("this part follows no session that has parts"))?;
        let (chunks, events) = decode_part(&part)?;
        open.chunks.extend(chunks.iter().map(|text| chunk_digest(text)));
        let Some(events) = events else { return Ok(()) };
        let (next, digest) = open.reached;
        if events.events.first().is_none_or(|first| first.seq.0 != next) || events.before != digest {
            return Err(invalid(&format!("expected the part that begins with event {next}")));
        }
        check_chunks(&events, |digest| open.chunks.contains(&digest))?;
        open.reached = (next + events.events.len() as u64, events.digest());
        if open.reached == (open.head.events, open.head.digest) {
            self.open = None;
        }
        Ok(())
    }

    /// Checks that the last export has had all its parts.
    pub fn finish(&self) -> Result<()> {
        let Some(OpenExport { head, reached: (events, _), .. }) = &self.open else { return Ok(()) };
        let HistoryHead { origin, events: total, .. } = head;
        Err(invalid(&format!(
            "the parts of {origin} end after {events} of its {total} events; export it again"
        )))
    }
}

pub(super) fn check_format(format: &str, expected: &str) -> Result<()> {
    if format == expected {
        return Ok(());
    }
    let hint = match format {
        FORMAT => ": send it to POST /v1/sessions/import",
        FORMAT_IN_PARTS => ": send it to POST /v1/imports",
        _ => "",
    };
    Err(ApiError::invalid(format!("format: expected {expected:?}, found {format:?}{hint}")))
}

fn decode<T, E: ToString>(
    text: &str,
    check: fn(&[u8]) -> std::result::Result<(), TooLarge>,
    decode: fn(&[u8]) -> std::result::Result<T, E>,
) -> Result<T> {
    let bytes = STANDARD.decode(text).map_err(|error| invalid(&format!("not base64: {error}")))?;
    check(&bytes).map_err(|large| ApiError::new(error::TOO_LARGE, format!("history: {large}")))?;
    decode(&bytes).map_err(|error| invalid(&error.to_string()))
}

/// Decodes a history that has no parts. It has no chunks either, so a manifest is refused like any text but JSON.
pub(super) fn decode_whole(history: &str) -> Result<History> {
    let history = decode(history, footprint::check_history, decode_history)?;
    if let Some(event) = history.events.iter().find(|event| names_correction(event).is_some()) {
        return Err(invalid(&format!(
            "event {} is a correction, which only an export in parts can have",
            event.seq
        )));
    }
    check_values(&history.events, &history.items, |value| is_json(value))?;
    Ok(history)
}

pub(super) fn decode_head(head: &str) -> Result<HistoryHead> {
    decode(head, footprint::check_history_head, decode_history_head)
}

/// The texts of the chunks of a part, and its events. Whether large values are JSON is left to the caller.
pub(super) fn decode_part(part: &Part) -> Result<(Vec<Bytes>, Option<HistoryPart>)> {
    if part.kind != PART_KIND {
        return Err(ApiError::invalid(format!("kind: expected {PART_KIND:?}, found {:?}", part.kind)));
    }
    if part.chunks.len() > limits::PART_CHUNKS_MAX {
        let detail = format!("chunks: expected at most {} in a part", limits::PART_CHUNKS_MAX);
        return Err(ApiError::new(error::TOO_LARGE, detail));
    }
    let chunk = |text: &String| match STANDARD.decode(text) {
        Ok(text) if text.len() <= limits::CHUNK_BYTES_MAX => Ok(Bytes::from(text)),
        Ok(_) => {
            Err(ApiError::invalid(format!("chunks: expected at most {} bytes each", limits::CHUNK_BYTES_MAX)))
        }
        Err(cause) => Err(ApiError::invalid(format!("chunks: not base64: {cause}"))),
    };
    let chunks = part.chunks.iter().map(chunk).collect::<Result<Vec<_>>>()?;
    if part.history.is_empty() {
        return Ok((chunks, None));
    }
    let events = decode(&part.history, footprint::check_history_part, decode_history_part)?;
    // The digest alone must not be enough to run a workflow that another tenant has stored.
    for pinned in events.events.iter().filter_map(names_correction) {
        check_digest(pinned, workflow::digest(&part.workflow))?;
    }
    check_values(&events.events, &events.items, |value| is_chunked(value) || is_json(value))?;
    Ok((chunks, Some(events)))
}

fn names_correction(event: &Event) -> Option<Digest> {
    if let EventData::SessionCorrected { definition } = event.data { Some(definition) } else { None }
}

/// Checks that the export has contained every chunk that a part refers to.
pub(super) fn check_chunks(part: &HistoryPart, is_known: impl Fn(Digest) -> bool) -> Result<()> {
    match part.values().flat_map(chunk_digests).find(|digest| !is_known(*digest)) {
        Some(digest) => {
            Err(invalid(&format!("a value needs chunk {digest}, which the export does not contain")))
        }
        None => Ok(()),
    }
}

/// Checks that a session was started with the definition that has this digest.
pub(super) fn check_pinned(history: &History, digest: Digest) -> Result<()> {
    match history.events.first().map(|event| &event.data) {
        Some(EventData::SessionStarted { definition, .. }) => check_digest(*definition, digest),
        _ => Err(invalid("the first event is not the start of a session")),
    }
}

pub(super) fn check_digest(pinned: Digest, digest: Digest) -> Result<()> {
    if pinned == digest {
        return Ok(());
    }
    Err(ApiError::invalid(format!("workflow: its digest is {digest}, but the session is pinned to {pinned}")))
}

pub(super) fn is_json(text: &[u8]) -> bool {
    std::str::from_utf8(text).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

/// Checks that all values are JSON, as readers pass them on without parsing them.
pub(super) fn check_values(
    events: &[Event],
    items: &std::collections::BTreeMap<ids::StepId, Vec<Bytes>>,
    mut is_valid: impl FnMut(&Bytes) -> bool,
) -> Result<()> {
    if let Some(event) = events.iter().find(|event| !event.data.values().all(&mut is_valid)) {
        return Err(invalid(&format!("the value of event {} is not JSON", event.seq)));
    }
    match items.iter().find(|(_, items)| !items.iter().all(&mut is_valid)) {
        Some((step, _)) => Err(invalid(&format!("an item of step {step} is not JSON"))),
        None => Ok(()),
    }
}

/// Checks that a session has not ended in the future, which would postpone its removal.
pub(super) fn check_times(events: &[Event], now: Timestamp) -> Result<()> {
    // Any event can cause the end, and a replay adds the end if the history stops short of it.
    match events.iter().find(|event| event.at > now.plus_millis(CLOCK_LEAD_MS_MAX)) {
        Some(event) => Err(invalid(&format!(
            "event {} is more than a day in the future; check the clocks of both clusters",
            event.seq
        ))),
        None => Ok(()),
    }
}

pub(super) fn invalid(why: &str) -> ApiError {
    ApiError::invalid(format!("history: {why}"))
}

#[cfg(test)]
mod tests {
    use ids::{Seq, SessionId};
    use machine::{SessionLimits, split_value};
    use record::{encode_history, encode_history_head, encode_history_part};
    use serde_json::{Value, json};

    use super::*;

    const SOURCE: &str = "name: w\nsteps: [{id: a, wait: {signal: go}}]";

    /// A history with a large input, and the chunks of that.
    fn history() -> (History, Vec<Bytes>) {
        let (input, chunks) = split_value(&json!("x".repeat(100)).to_string().into());
        let definition = workflow::digest(SOURCE);
        let data = [
            EventData::SessionStarted {
                tenant: "t".into(),
                workflow: "w".into(),
                definition,
                input,
                keys: None,
            },
            EventData::WaitStarted { until: None },
            EventData::SessionCanceled { reason: String::new() },
        ];
        let event = |(seq, data)| Event { seq: Seq(seq), at: Timestamp(1), step: None, data };
        let history = History {
            lock: None,
            budgets: Vec::new(),
            origin: SessionId::default(),
            labels: Vec::new(),
            limits: SessionLimits::default(),
            events: (0..).zip(data).map(event).collect(),
            items: std::collections::BTreeMap::new(),
        };
        (history, chunks)
    }

    /// Checks a file that has these of the lines with the chunks, the first events and the last one.
    fn check(lines: &[usize]) -> std::result::Result<(), String> {
        let (history, chunks) = history();
        let (head, parts) = history.into_parts(2).unwrap();
        let chunks: Vec<String> = chunks.iter().map(|text| STANDARD.encode(text)).collect();
        let mut all: Vec<Value> = vec![json!({"kind": PART_KIND, "chunks": chunks})];
        all.extend(
            parts.iter().map(
                |part| json!({"kind": PART_KIND, "history": STANDARD.encode(encode_history_part(part))}),
            ),
        );
        let head = STANDARD.encode(encode_history_head(&head));
        let mut check = ExportCheck::default();
        check.export(&json!({"format": FORMAT_IN_PARTS, "workflow": SOURCE, "history": head})).unwrap();
        let checked = lines.iter().try_for_each(|&line| check.part(&all[line]));
        checked.and_then(|()| check.finish()).map_err(|error| error.detail)
    }

    #[test]
    fn an_export_needs_all_its_parts_in_their_order() {
        assert_eq!(check(&[0, 1, 2]), Ok(()));
        let cases: [(&[usize], &str); 4] = [
            (&[1, 2], "which the export does not contain"),
            (&[0, 2], "begins with event 0"),
            (&[0, 1], "end after 2 of its 3 events"),
            (&[0, 1, 2, 2], "follows no session"),
        ];
        for (lines, expected) in cases {
            let error = check(lines).unwrap_err();
            assert!(error.contains(expected), "{lines:?}: {error}");
        }
    }

    #[test]
    fn a_history_without_parts_cannot_refer_to_chunks() {
        let history = STANDARD.encode(encode_history(&history().0));
        let refused =
            check_export(&json!({"format": FORMAT, "workflow": SOURCE, "history": history})).unwrap_err();
        assert_eq!(refused.detail, "history: the value of event 0 is not JSON");
    }
}
