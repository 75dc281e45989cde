//! The vendor's answers, as server-sent events of OpenAI's chat completions.

use std::{
    convert::Infallible,
    fmt::{self, Write as _},
    time::Duration,
};

use axum::body::Body;
use futures_util::stream;
use serde_json::Value;

use super::work::{self, ANSWER_BYTES, PACED_TURN, REMARKS, TURNS, Workload};

/// The deltas of a streamed text. Those of a tool call follow them.
const DELTAS: usize = 300;
/// About a token.
const DELTA_BYTES: usize = ANSWER_BYTES / DELTAS;
const DELTA_INTERVAL: Duration = Duration::from_millis(PACED_TURN.as_secs() * 1_000 / DELTAS as u64);

/// What OpenAI sends in every event before its choices, and at its end.
const HEAD: &str = concat!(
    r#"data: {"id":"chatcmpl-0123456789abcdefghijklmnopqrs","object":"chat.completion.chunk","created":1767225600,"#,
    r#""model":"m","service_tier":"default","system_fingerprint":"fp_0123456789""#
);
const TAIL: &str = "\"obfuscation\":\"0aB1cD2e\"}\n\n";
const DONE: &str = "data: [DONE]\n\n";

/// The body that asks for a page, or has the answer.
pub(super) fn body(workload: Workload, session: usize, page: usize, request_bytes: usize) -> Body {
    let prompt_tokens = request_bytes / 4;
    match workload {
        Workload::Agent => Body::from(single_event(session, page, prompt_tokens)),
        Workload::Streamed => Body::from(deltas(session, page, prompt_tokens)),
        Workload::Paced => paced(&deltas(session, page, prompt_tokens)),
    }
}

fn arguments(session: usize, page: usize) -> String {
    format!(r#"{{"document":{session},"page":{page}}}"#)
}

/// The field of a delta that begins a tool call.
fn tool_call(page: usize, arguments: &str) -> String {
    let function = format!(r#"{{"name":"read","arguments":{}}}"#, Value::from(arguments));
    format!(r#""tool_calls":[{{"index":0,"id":"call_{page}","type":"function","function":{function}}}]"#)
}

fn single_event(session: usize, page: usize, prompt_tokens: usize) -> String {
    let (delta, reason) = if page == TURNS {
        (format!(r#""content":{}"#, Value::from(work::text(session, page))), "stop")
    } else {
        (tool_call(page, &arguments(session, page)), "tool_calls")
    };
    let choice =
        format!(r#"{{"index":0,"delta":{{"role":"assistant",{delta}}},"finish_reason":"{reason}"}}"#);
    let usage = format!(r#"{{"prompt_tokens":{prompt_tokens},"completion_tokens":20}}"#);
    format!("data: {{\"choices\":[{choice}],\"usage\":{usage}}}\n\n{DONE}")
}

/// The strings in which an ASCII text is streamed.
fn pieces(text: &str) -> impl Iterator<Item = Value> {
    let starts = (0..text.len()).step_by(DELTA_BYTES);
    starts.map(move |start| Value::from(&text[start..text.len().min(start + DELTA_BYTES)]))
}

/// `delta` has the fields of the delta, and `reason` is JSON.
fn push_event(events: &mut String, delta: impl fmt::Display, reason: &str) {
    let _ = write!(events, r#"{HEAD},"choices":[{{"index":0,"delta":{{{delta}}},"logprobs":null,"#);
    let _ = write!(events, r#""finish_reason":{reason}}}],"usage":null,{TAIL}"#);
}

fn deltas(session: usize, page: usize, prompt_tokens: usize) -> String {
    let mut events = String::with_capacity(400 * DELTAS);
    push_event(&mut events, r#""role":"assistant","content":"","refusal":null"#, "null");
    let text = work::text(session, if page == TURNS { page } else { REMARKS + page });
    for piece in pieces(&text) {
        push_event(&mut events, format_args!(r#""content":{piece}"#), "null");
    }
    if page == TURNS {
        push_event(&mut events, "", r#""stop""#);
    } else {
        push_event(&mut events, tool_call(page, ""), "null");
        for piece in pieces(&arguments(session, page)) {
            let delta = format!(r#""tool_calls":[{{"index":0,"function":{{"arguments":{piece}}}}}]"#);
            push_event(&mut events, delta, "null");
        }
        push_event(&mut events, "", r#""tool_calls""#);
    }
    let usage = serde_json::json!({
        "prompt_tokens": prompt_tokens,
        "completion_tokens": DELTAS,
        "total_tokens": prompt_tokens + DELTAS,
        "prompt_tokens_details": {"cached_tokens": 0, "audio_tokens": 0},
        "completion_tokens_details": {"reasoning_tokens": 0, "audio_tokens": 0},
    });
    let _ = write!(events, r#"{HEAD},"choices":[],"usage":{usage},{TAIL}{DONE}"#);
    events
}

/// Sends each event on its own. After a delay it catches up, so a turn takes no longer on a busy machine.
fn paced(events: &str) -> Body {
    let events: Vec<String> = events.split_inclusive("\n\n").map(str::to_owned).collect();
    let state = (events.into_iter(), tokio::time::interval(DELTA_INTERVAL));
    Body::from_stream(stream::unfold(state, |(mut events, mut ticks)| async move {
        let event = events.next()?;
        ticks.tick().await;
        Some((Ok::<String, Infallible>(event), (events, ticks)))
    }))
}

#[cfg(test)]
mod tests {
    use axum::body::Bytes;
    use futures_util::TryStreamExt as _;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_paced_answer_has_each_delta_in_a_piece_of_its_own() {
        let began = Instant::now();
        let frames = body(Workload::Paced, 7, TURNS, 0).into_data_stream();
        let frames: Vec<Bytes> = frames.try_collect().await.unwrap();
        assert!(began.elapsed() >= PACED_TURN, "the paused clock has advanced by {:?}", began.elapsed());
        assert_eq!(frames.concat(), deltas(7, TURNS, 0).into_bytes());

        let content = |frame: &Bytes| {
            let chunk: Value = serde_json::from_slice(frame.strip_prefix(b"data: ")?).ok()?;
            chunk["choices"][0]["delta"]["content"].as_str().map(str::to_owned)
        };
        let texts: Vec<String> = frames.iter().filter_map(content).filter(|text| !text.is_empty()).collect();
        assert_eq!((texts.len(), texts.concat()), (DELTAS, work::text(7, TURNS)));
    }
}
