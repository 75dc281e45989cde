//! Many starts in one request. Each is handled like a request of its own, at nodes and at routers.

use std::{collections::HashMap, time::Duration};

use api::{
    ApiError, BODY_BYTES_MAX, error,
    sessions::{BATCH_STARTS_MAX, BatchRequest, BatchResult, BatchResults},
};
use axum::{
    http::{HeaderMap, HeaderValue, request::Parts},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use offload::offload;
use serde_json::{Map, Value, json};
use tokio::{sync::Mutex, time::Instant};
use workflow::payload;

use crate::json::{Body, Json, parse, too_large_without};

/// Number of starts in flight. Those of one shard share their commits.
const AT_ONCE: usize = 64;
/// How long a batch attempts further starts.
const TIME_MAX: Duration = Duration::from_secs(10);
/// How long starts wait for the verdict on their client. A refusal comes sooner, so the first start is merely slow.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(1);
const KEY_HEADER: &str = "idempotency-key";

type Start = Map<String, Value>;

/// Whether the client may start sessions. A router learns this only from a node, so starts go one at a time until it is
/// known: otherwise a stranger's request would become a thousand.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Unknown,
    Granted,
    Limited,
}

impl Access {
    /// What the result of a start shows.
    fn of(result: &BatchResult<Value>) -> Result<Self, ApiError> {
        match result.status {
            401 => Err(ApiError::unauthenticated()),
            _ if result.body["code"] == error::RATE_LIMITED.name => Ok(Self::Limited),
            // A router refuses or skips some starts by itself.
            400..500 => Ok(Self::Unknown),
            _ => Ok(Self::Granted),
        }
    }
}

/// Answers a batch. `declared_lock` finds the lock that a named workflow takes for an input, and `start_one` answers
/// the headers and the body of a single start.
pub async fn start_all<L: Future<Output = Option<String>>, F: Future<Output = Result<Response, ApiError>>>(
    Parts { headers, uri, .. }: &Parts,
    body: Body,
    declared_lock: impl Fn(String, Bytes) -> L,
    start_one: impl Fn(HeaderMap, Bytes) -> F,
) -> Result<Json<BatchResults<Value>>, ApiError> {
    if headers.contains_key(KEY_HEADER) {
        return Err(ApiError::invalid(
            "Idempotency-Key: give each session of a batch its own `idempotency_key`",
        ));
    }
    if uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(ApiError::invalid("query: a batch takes no parameters"));
    }
    let (BatchRequest { sessions }, inputs) = read(&body?)?;
    let inputs = &inputs;
    if sessions.len() > BATCH_STARTS_MAX {
        let detail = format!("sessions: expected at most {BATCH_STARTS_MAX}, found {}", sessions.len());
        return Err(ApiError::invalid(detail));
    }
    let mut keyed = Vec::new();
    for (place, start) in sessions.into_iter().enumerate() {
        let mut lock = text(&start, "lock_key").or_else(|| text(&start, "conversation"));
        if let (None, Some(workflow)) = (&lock, text(&start, "workflow")) {
            let small = || start.get("input").unwrap_or(&Value::Null).to_string().into();
            lock = declared_lock(workflow, inputs.get(&place).cloned().unwrap_or_else(small)).await;
        }
        keyed.push((lock.or_else(|| text(&start, "idempotency_key")).or_else(|| text(&start, "id")), start));
    }
    let (start_one, access, until) = (&start_one, &Mutex::new(Access::Unknown), Instant::now() + TIME_MAX);
    let run = move |sequence: Vec<(usize, Start)>| async move {
        let (mut results, mut is_blocked) = (Vec::new(), false);
        for (place, start) in sequence {
            let undecided = tokio::time::timeout(ACCESS_TIMEOUT, access.lock()).await.ok();
            let undecided = undecided.filter(|access| **access != Access::Granted);
            let is_limited = undecided.as_deref() == Some(&Access::Limited);
            let response = match request(headers, start, inputs.get(&place)) {
                Ok(_) if is_limited => Err(skipped("the rate limit is reached")),
                Ok(_) if is_blocked => {
                    Err(skipped("an earlier start with the same key must be repeated first"))
                }
                Ok(_) if Instant::now() > until => Err(skipped("the batch has taken too long")),
                Ok((headers, body)) => start_one(headers, body).await,
                Err(error) => Err(error),
            };
            let response = response.into_response();
            is_blocked |= matches!(response.status().as_u16(), 421 | 429 | 500..);
            let result = result(response).await;
            if let Some(mut access) = undecided.filter(|_| !is_limited) {
                *access = Access::of(&result)?;
            }
            results.push((place, result));
        }
        Ok::<_, ApiError>(results)
    };
    let mut results = stream::iter(sequences(keyed)).map(run).buffer_unordered(AT_ONCE).try_concat().await?;
    results.sort_by_key(|(place, _)| *place);
    Ok(Json(BatchResults { results: results.into_iter().map(|(_, result)| result).collect() }))
}

/// Parses a batch. The inputs of a large or deep one are returned apart, by the places of their starts.
fn read(body: &Bytes) -> Result<(BatchRequest, HashMap<usize, Bytes>), ApiError> {
    if body.len() <= BODY_BYTES_MAX {
        match parse(Ok(body.clone())) {
            // The batch around an input does not count towards its depth.
            Err(_) if payload::depth(body) > workflow::json::DEPTH_MAX => {}
            parsed => return Ok((parsed?, HashMap::new())),
        }
    }
    let (rest, inputs) = offload(body.len(), || take_inputs(body))?;
    Ok((parse(Ok(rest))?, inputs))
}

/// Takes the inputs out of a batch, by the places of their starts, so that only the rest is parsed.
fn take_inputs(body: &Bytes) -> Result<(Bytes, HashMap<usize, Bytes>), ApiError> {
    let (mut rest, mut inputs, mut taken) = (Vec::new(), HashMap::new(), 0);
    let list = payload::field(body, "sessions").unwrap_or_default();
    for (place, start) in payload::elements(&body[list.clone()]).enumerate().take(BATCH_STARTS_MAX + 1) {
        let offset = list.start + start.start;
        let Some(input) = payload::field(&body[offset..offset + start.len()], "input") else { continue };
        if rest.len() + offset + input.start - taken > BODY_BYTES_MAX {
            break;
        }
        rest.extend_from_slice(&body[taken..offset + input.start]);
        rest.push(b'0');
        taken = offset + input.end;
        inputs.insert(place, body.slice(offset + input.start..taken));
    }
    if rest.len() + body.len() - taken > BODY_BYTES_MAX {
        return Err(too_large_without(body, "input"));
    }
    rest.extend_from_slice(&body[taken..]);
    Ok((rest.into(), inputs))
}

fn text(start: &Start, field: &str) -> Option<String> {
    start.get(field)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Groups the starts that have the same key, whose order matters. Each comes with its place in the batch.
fn sequences(starts: Vec<(Option<String>, Start)>) -> Vec<Vec<(usize, Start)>> {
    let (mut sequences, mut of_key) = (Vec::<Vec<_>>::new(), HashMap::new());
    for (place, (key, start)) in starts.into_iter().enumerate() {
        let next = sequences.len();
        let sequence = key.map_or(next, |key| *of_key.entry(key).or_insert(next));
        if sequence == next {
            sequences.push(Vec::new());
        }
        sequences[sequence].push((place, start));
    }
    sequences
}

/// Headers and body of the request that a start stands for. `input` was taken out of it.
fn request(
    headers: &HeaderMap,
    mut start: Start,
    input: Option<&Bytes>,
) -> Result<(HeaderMap, Bytes), ApiError> {
    let mut headers = headers.clone();
    if let Some(key) = start.remove("idempotency_key").filter(|key| !key.is_null()) {
        let key = key.as_str().filter(|key| key.trim() == *key);
        let key = key.and_then(|key| HeaderValue::from_str(key).ok());
        let invalid = || ApiError::invalid("idempotency_key: expected visible ASCII characters");
        headers.insert(KEY_HEADER, key.ok_or_else(invalid)?);
    }
    let Some(input) = input else { return Ok((headers, Value::Object(start).to_string().into())) };
    start.remove("input");
    let separator = if start.is_empty() { "" } else { "," };
    let others = Value::Object(start).to_string().replacen('{', separator, 1);
    let body = offload(input.len(), || [&b"{\"input\":"[..], &input[..], others.as_bytes()].concat());
    Ok((headers, body.into()))
}

fn skipped(reason: &str) -> ApiError {
    ApiError {
        retry_after_ms: Some(1_000),
        ..ApiError::new(error::OVERLOADED, format!("not started: {reason}"))
    }
}

async fn result(response: Response) -> BatchResult<Value> {
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(response.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
    match serde_json::from_slice::<Value>(&body) {
        Ok(body) => BatchResult { status, body },
        Err(_) => {
            let lost =
                ApiError::new(error::UNAVAILABLE, "the response was lost; the session may have started");
            BatchResult { status: lost.code.status, body: json!(lost.problem()) }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    /// Each workflow has a lock of its name.
    fn lock(workflow: String, _: Bytes) -> std::future::Ready<Option<String>> {
        std::future::ready(Some(workflow))
    }

    /// Each start takes four seconds, and fails as its `input` says.
    async fn statuses(sessions: Value) -> Vec<u16> {
        let start_one = |_, body: Bytes| async move {
            tokio::time::sleep(Duration::from_secs(4)).await;
            match serde_json::from_slice::<Value>(&body).unwrap()["input"].as_str() {
                Some("full") => Err(ApiError::new(error::OVERLOADED, "")),
                Some("stuck") => {
                    Ok(tokio::time::sleep(TIME_MAX).map(|()| Json(json!({})).into_response()).await)
                }
                Some("stranger") => Err(ApiError::unauthenticated()),
                Some("invalid") => Err(ApiError::invalid("")),
                Some("unavailable") => Err(ApiError::new(error::UNAVAILABLE, "")),
                _ => Ok(Json(json!({})).into_response()),
            }
        };
        let body = Ok(json!({"sessions": sessions}).to_string().into());
        let Json(answer) =
            start_all(&axum::http::Request::new(()).into_parts().0, body, lock, start_one).await.unwrap();
        answer.results.iter().map(|result| result.status).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn no_start_overtakes_one_of_its_lock_that_must_be_repeated() {
        let starts = [("a", "unavailable"), ("b", "invalid"), ("a", ""), ("b", "")];
        for field in ["lock_key", "workflow"] {
            let starts = starts.map(|(lock, input)| json!({field: lock, "input": input}));
            assert_eq!(statuses(json!(starts)).await, [503, 400, 429, 200]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_client_costs_a_single_start() {
        for (code, expected) in [(error::UNAUTHENTICATED, false), (error::RATE_LIMITED, true)] {
            let calls = &AtomicUsize::new(0);
            let start_one = |_, _| async move {
                calls.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(1)).await;
                Err(ApiError::new(code, ""))
            };
            let body = Ok(json!({"sessions": vec![json!({}); 100]}).to_string().into());
            let answer = start_all(&axum::http::Request::new(()).into_parts().0, body, lock, start_one).await;
            assert_eq!((answer.is_ok(), calls.load(Ordering::Relaxed)), (expected, 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_region_that_refuses_or_is_slow_holds_up_no_other() {
        assert_eq!(statuses(json!([{"input": "full"}, {}])).await, [429, 200]);
        assert_eq!(statuses(json!([{"input": "stuck"}, {}])).await, [200, 200]);
        assert_eq!(statuses(json!([{}, {"input": "stranger"}, {}])).await, [200, 401, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_batch_leaves_the_rest_to_its_client() {
        assert_eq!(statuses(json!(vec![json!({"lock_key": "a"}); 4])).await, [200, 200, 200, 429]);
        assert_eq!(statuses(json!([{}, {}, {}, {}])).await, [200; 4]);
    }
}
