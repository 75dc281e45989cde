//! Calls between clusters: who may make them, and how long they may take.

use std::time::Duration;

use auth::Tokens;
use tonic::{Request, Status, service::Interceptor};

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

/// Refuses a call without the token of an admin, before its message is buffered.
pub fn admit(tokens: Tokens) -> impl Interceptor + Clone {
    move |request: Request<()>| {
        let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        tokens.authorize_cluster(header)?;
        Ok(request)
    }
}
