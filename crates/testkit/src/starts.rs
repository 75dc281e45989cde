//! Starts of sessions at a node that may refuse them, and what has become of the accepted ones.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, bail, ensure};
use futures_util::{FutureExt as _, future::BoxFuture};
use reqwest::{Client, RequestBuilder, Response, StatusCode, header::RETRY_AFTER};
use serde_json::Value;
use tokio::time::Instant;

/// Pause before a refused start is repeated. It is shorter than any `Retry-After`, because a load has to keep its node
/// busy.
pub const REFUSAL_PAUSE: Duration = Duration::from_millis(50);
/// For how long a refused start is repeated.
pub const ADMISSION_TIMEOUT: Duration = Duration::from_secs(120);
const LIST_PAUSE: Duration = Duration::from_millis(300);

/// Sends requests that a busy node refuses.
pub trait SendAdmitted {
    /// Like `send`, but repeats the request while it gets 429, for up to [`ADMISSION_TIMEOUT`].
    fn send_admitted(self) -> BoxFuture<'static, reqwest::Result<Response>>;
}

impl SendAdmitted for RequestBuilder {
    fn send_admitted(self) -> BoxFuture<'static, reqwest::Result<Response>> {
        let until = Instant::now() + ADMISSION_TIMEOUT;
        async move {
            while let Some(attempt) = self.try_clone().filter(|_| Instant::now() < until) {
                let response = attempt.send().await?;
                if response.status() != StatusCode::TOO_MANY_REQUESTS {
                    return Ok(response);
                }
                // Only a response that has been read leaves its connection open for the next attempt.
                response.bytes().await?;
                tokio::time::sleep(REFUSAL_PAUSE).await;
            }
            self.send().await
        }
        .boxed()
    }
}

/// What a node may answer to a valid start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartAnswer {
    /// The id of the session.
    Accepted(String),
    /// 429 with `Retry-After`.
    Overloaded,
    /// 507.
    WritesStopped,
    /// 503 or no response, so the session may have started.
    Unknown(String),
}

impl StartAnswer {
    /// Sends a start once.
    ///
    /// # Errors
    ///
    /// The node answers anything else.
    pub async fn of(start: RequestBuilder) -> anyhow::Result<Self> {
        let received = async {
            let response = start.send().await?;
            let (status, says_when) = (response.status(), response.headers().contains_key(RETRY_AFTER));
            anyhow::Ok((status, says_when, response.text().await?))
        };
        match received.await {
            Ok((status, says_when, text)) => Self::read(status.as_u16(), says_when, text),
            Err(error) => Ok(Self::Unknown(format!("{error:#}"))),
        }
    }

    fn read(status: u16, says_when: bool, text: String) -> anyhow::Result<Self> {
        Ok(match status {
            200 | 201 => {
                let session: Value = serde_json::from_str(&text)?;
                Self::Accepted(session["id"].as_str().context("the response has no id")?.to_owned())
            }
            429 if says_when => Self::Overloaded,
            429 => bail!("a start got 429 without Retry-After: {text}"),
            507 => Self::WritesStopped,
            503 => Self::Unknown(text),
            _ => bail!("a start got {status} instead of 429 or 507: {text}"),
        })
    }
}

/// The sessions of a workflow as the node lists them, by id.
///
/// # Errors
///
/// The node rejects a request or does not respond.
pub async fn sessions_of(
    http: &Client,
    url: &str,
    workflow: &str,
) -> anyhow::Result<BTreeMap<String, Value>> {
    let (mut sessions, mut cursor) = (BTreeMap::new(), String::new());
    loop {
        let request = http.get(format!("{url}/v1/sessions?workflow={workflow}&limit=500{cursor}"));
        let page: Value = request.send_admitted().await?.error_for_status()?.json().await?;
        for session in page["sessions"].as_array().context("the response has no sessions")? {
            sessions
                .insert(session["id"].as_str().context("a session has no id")?.to_owned(), session.clone());
        }
        let Some(next) = page["next_cursor"].as_str() else { return Ok(sessions) };
        cursor = format!("&cursor={next}");
    }
}

/// Like [`sessions_of`], once all of them have ended.
///
/// # Errors
///
/// That takes longer than `timeout`.
pub async fn ended_sessions_of(
    http: &Client,
    url: &str,
    workflow: &str,
    timeout: Duration,
) -> anyhow::Result<BTreeMap<String, Value>> {
    let until = Instant::now() + timeout;
    loop {
        let problem = match sessions_of(http, url, workflow).await {
            Ok(sessions) => match sessions.values().find(|session| session["ended_at"].is_null()) {
                Some(session) => session.to_string(),
                None => return Ok(sessions),
            },
            Err(error) => format!("{error:#}"),
        };
        ensure!(
            Instant::now() < until,
            "the sessions of {workflow} have not ended in {timeout:?}: {problem}"
        );
        tokio::time::sleep(LIST_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use axum::{Router, routing::post};

    use super::*;

    #[test]
    fn only_a_clean_refusal_is_an_answer() {
        let read = |status, says_when| StartAnswer::read(status, says_when, r#"{"id":"a"}"#.into()).ok();
        assert_eq!(read(201, false), Some(StartAnswer::Accepted("a".into())));
        assert_eq!(read(429, true), Some(StartAnswer::Overloaded));
        assert_eq!(read(507, false), Some(StartAnswer::WritesStopped));
        assert_eq!([read(429, false), read(500, true), read(413, true)], [None, None, None]);
    }

    #[tokio::test]
    async fn a_request_is_repeated_only_after_429() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, calls) =
            (format!("http://{}/", listener.local_addr().unwrap()), Arc::new(AtomicUsize::new(0)));
        let answer = move |body: String| {
            let status = [429, 429, 507][calls.fetch_add(1, Ordering::Relaxed)];
            std::future::ready((StatusCode::from_u16(status).unwrap(), body))
        };
        tokio::spawn(async move { axum::serve(listener, Router::new().route("/", post(answer))).await });
        let response = Client::new().post(url).body("start").send_admitted().await.unwrap();
        assert_eq!((response.status().as_u16(), response.text().await.unwrap().as_str()), (507, "start"));
    }
}
