//! Measures how soon sessions go on after an operator has moved them to another region.

use std::{fmt, time::Duration};

use anyhow::Context as _;
use serde_json::json;
use tokio::time::Instant;

use crate::pair::{Pair, Shape, TIMEOUT, Transport};

/// How long each owner is left alone before the next change.
const REST: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Times from the operator's command to the first session that the new owner completes.
#[derive(Debug)]
pub struct Measured {
    /// Planned changes, in which the owner hands its sessions over.
    pub handed_over: Vec<Duration>,
    /// The owner was killed before.
    pub forced: Duration,
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for took in &self.handed_over {
            writeln!(f, "handed over: {} ms", took.as_millis())?;
        }
        write!(f, "after the loss of the owner: {} ms", self.forced.as_millis())
    }
}

/// Hands all sessions over to the other one of two clusters, `runs` times, and then kills the owner. Returns `None`
/// where the machine does not support it.
///
/// # Errors
///
/// The clusters do not start, or a standby does not take over.
pub async fn measure(shape: &Shape, runs: usize) -> anyhow::Result<Option<Measured>> {
    let Some(mut pair) = Pair::start(Transport::Tcp, shape).await? else { return Ok(None) };
    let (mut handed_over, mut owner) = (Vec::new(), 0);
    for _ in 0..runs {
        tokio::time::sleep(REST).await;
        pair.until_copied().await?;
        owner = 1 - owner;
        handed_over.push(promote(&pair, owner, false).await?);
    }
    tokio::time::sleep(REST).await;
    pair.until_copied().await?;
    pair.nodes[owner].take().context("the owner is not running")?.kill()?;
    let forced = promote(&pair, 1 - owner, true).await?;
    Ok(Some(Measured { handed_over, forced }))
}

async fn promote(pair: &Pair, node: usize, force: bool) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let url = &pair.urls[node];
    let call = pair.http.post(format!("{url}/v1/standby/promote")).json(&json!({"force": force}));
    let response = call.send().await?;
    anyhow::ensure!(response.status().is_success(), "{}", response.text().await?);
    let workflow = json!({"name": "moved", "steps": [{"id": "a", "value": "1"}]});
    let body = json!({"workflow": workflow});
    loop {
        let started = pair.http.post(format!("{url}/v1/sessions?wait_ms=5000")).json(&body).send().await?;
        if started.status().is_success() {
            return Ok(began.elapsed());
        }
        anyhow::ensure!(began.elapsed() < TIMEOUT, "{}", started.text().await?);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
