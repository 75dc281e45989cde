//! Measures what `geo` sessions cost, and how soon they go on after the loss of their region.

use std::{fmt, time::Duration};

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use testkit::{WithLogs as _, wait_until};
use tokio::time::Instant;

use super::world::{WHOLE_TIMEOUT, World};
use crate::{launcher::NAMES, scratch};

/// Maximum time from the loss of a region until its sessions have completed elsewhere.
pub const TARGET: Duration = Duration::from_secs(15);
/// Number of sessions that are in flight when their region is killed.
const SESSIONS: usize = 30;
/// They are still waiting then.
const WORKFLOW: &str =
    "name: lost\ndurability: geo\nsteps: [{id: pause, wait: {for: 5s}}, {id: last, value: input}]\n";

/// What the loss of one region took.
#[derive(Debug)]
pub struct Measured {
    /// How long the start of each session took to be acknowledged.
    pub acknowledged: Vec<Duration>,
    /// From the kill until all of them have completed.
    pub completed: Duration,
    /// From the kill until a region that lost a standby has acknowledged a session.
    pub without_standby: Duration,
    /// Whether the witness lost its leader too.
    pub led_witness: bool,
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { completed, without_standby, led_witness, .. } = self;
        let witness = if *led_witness { ", with an election of the witness" } else { "" };
        write!(
            f,
            "{SESSIONS} sessions completed after {completed:.1?}{witness}; another region acknowledged one after {without_standby:.0?}"
        )
    }
}

/// Starts three regions of single nodes, 80 ms apart, and kills one: for every third seed, the one that leads the
/// witness. Returns `None` where the machine does not support it.
///
/// # Errors
///
/// The regions do not start, none takes over, or a session is lost.
pub async fn measure(seed: u64) -> anyhow::Result<Option<Measured>> {
    let temp = scratch::directory("takeover")?;
    let Some(mut world) = World::start(temp.path(), NAMES.len(), 1, seed).await? else { return Ok(None) };
    world.deployment.witness.until_balanced().await?;
    let leader = world.deployment.witness.until_leader(0).await?;
    let lost = (leader + usize::try_from(seed)?) % NAMES.len();
    let other = |number: usize| (lost + 1 + number % 2) % NAMES.len();
    world.apis()?[lost].apply(WORKFLOW).await?;
    let (mut sessions, mut acknowledged) = (Vec::new(), Vec::new());
    // Owners begin to ask their standbys for confirmations with the first `geo` session of each shard.
    try_join_all((SESSIONS..2 * SESSIONS).map(|number| start(&world, (lost, lost), number, 0))).await?;
    for number in 0..SESSIONS {
        let began = Instant::now();
        sessions.push(start(&world, (lost, lost), number, 0).await?);
        acknowledged.push(began.elapsed());
    }
    let led_witness = world.deployment.witness.until_leader(0).await? == lost;
    let killed = Instant::now();
    // A lost region is silent. Refused connections would let the witness replace its leader at once.
    world.cut(|from, to| from == lost || to == lost);
    world.deployment.kill(lost)?;
    start(&world, (other(0), other(0)), 0, 0).await?;
    let without_standby = killed.elapsed();
    let ended =
        try_join_all((0..SESSIONS).map(|number| start(&world, (other(number), lost), number, 20_000)));
    let ended = ended.await.with_logs(|| world.log_tails())?;
    for (number, (started, ended)) in sessions.iter().zip(&ended).enumerate() {
        anyhow::ensure!(
            ended["id"] == started["id"] && ended["output"] == number,
            "{started} became {ended}"
        );
    }
    Ok(Some(Measured { acknowledged, completed: killed.elapsed(), without_standby, led_witness }))
}

/// Starts a session of the region `home` at a router, under a key. Repeats the request until it succeeds.
async fn start(
    world: &World,
    (router, home): (usize, usize),
    number: usize,
    wait_ms: u64,
) -> anyhow::Result<Value> {
    let url = format!("{}/v1/sessions?wait_ms={wait_ms}", world.urls()[router]);
    wait_until("a session to be acknowledged", WHOLE_TIMEOUT, async || {
        let request = world.http.post(&url).json(&json!({"workflow": "lost", "input": number}));
        let request = request.header("orchestra-region", NAMES[home]).header("idempotency-key", number);
        request.send().await.ok()?.error_for_status().ok()?.json().await.ok()
    })
    .await
}
