//! Calls between clusters: who may make them, how long they may take, and what their failures mean.

use std::time::Duration;

use api::Right;
use auth::Tokens;
use tonic::{Code, Request, Status, service::Interceptor};

/// How often a node asks again while it waits for permission to act, or while its owner is silent.
pub(crate) const WAITING_INTERVAL: Duration = Duration::from_millis(100);
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for the answer to a call, for a limited time.
pub(crate) async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(timeout, call).await;
    Ok(answer.map_err(|_| Status::deadline_exceeded("it does not answer"))??.into_inner())
}

/// One error for the failures of several nodes: the first refusal, or else all distinct reasons.
pub(crate) fn summarize(failures: &[Status]) -> Status {
    let mut reasons = Vec::new();
    for status in failures {
        if !is_silence(status) {
            return status.clone();
        }
        if !reasons.contains(&status.message()) {
            reasons.push(status.message());
        }
    }
    Status::unavailable(if reasons.is_empty() { "it has no known nodes".into() } else { reasons.join("; ") })
}

/// Whether nobody has answered. A refusal, such as of the token, is an answer.
pub(crate) fn is_silence(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled)
}

/// Refuses a call without the token of an admin, before its message is buffered.
pub(crate) fn admit(tokens: Tokens) -> impl Interceptor + Clone {
    move |request: Request<()>| {
        let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        tokens.authorize(header, Right::ClusterManage)?;
        Ok(request)
    }
}
