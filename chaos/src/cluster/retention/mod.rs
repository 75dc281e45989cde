//! Sessions with a retention of a few seconds. Some fail and are retried, some are deleted early, and most pass their
//! id on to the next one.
//!
//! | checked in every run | by |
//! |---|---|
//! | each response shows one whole session: its input, its steps, its output, its events without a gap | `content.rs` |
//! | a session only grows, and is not gone before its retention has ended by its shard's clock | `life.rs` |
//! | what was removed stays so, and a reused id shows nothing of its predecessor | `life.rs`, `lane.rs` |
//! | in the end no node has any of them, and each of these things has happened | this file |
//!
//! A takeover may undo whatever a client saw of a `local` session. Meanwhile, only the first line holds for those.
//!
//! Retention is checked by the shard's clock, so a removal that is early by less than the time between two reads can go
//! unnoticed. An id is used again only if every change was answered at its first attempt, because a late copy of a
//! start would create another session.

mod content;
mod lane;
mod life;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use ids::{RegionId, SessionId, ShardId};
use machine::Durability;
use reqwest::{Method, StatusCode};
use tokio::{task::JoinSet, time::Instant};

use self::lane::Lane;
use super::agents::Client;

/// Timeout for the removal of all sessions, once the faults are over.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause before a node that still has a session is asked again.
const POLL: Duration = Duration::from_millis(100);

/// The running load.
pub(super) struct Retention {
    shared: Arc<Shared>,
    lanes: JoinSet<anyhow::Result<()>>,
}

/// What the lanes have in common.
struct Shared {
    client: Client,
    seed: u64,
    durability: Durability,
    /// Number of lanes.
    lanes: usize,
    /// Counts the beginnings and the ends of faults that may replace an owner, so it is odd during one.
    takeovers: AtomicU64,
    stopped: OnceLock<Instant>,
    counts: Mutex<Counts>,
    ids: Mutex<BTreeSet<SessionId>>,
}

impl Shared {
    fn count(&self, field: fn(&mut Counts) -> &mut usize) {
        *field(&mut self.counts.lock().unwrap_or_else(PoisonError::into_inner)) += 1;
    }

    fn counts(&self) -> Counts {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_overdue(&self) -> bool {
        self.stopped.get().is_some_and(|stopped| stopped.elapsed() > SETTLE_TIMEOUT)
    }

    /// A short run goes on after its faults until it has done everything once.
    fn is_done(&self) -> bool {
        self.is_overdue() || (self.stopped.get().is_some() && self.counts().check().is_ok())
    }
}

/// Numbers of sessions.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Counts {
    /// Read after their end.
    ended: usize,
    expired: usize,
    retried: usize,
    deleted: usize,
    /// Read after their end, under the id of an earlier one.
    reused: usize,
    /// `local` ones of which a takeover has undone something.
    undone: usize,
}

impl Counts {
    /// A run proves nothing about what its load did not do.
    fn check(&self) -> anyhow::Result<()> {
        ensure!(self.expired > 0, "no session has expired");
        ensure!(self.retried > 0, "no failed session was retried");
        ensure!(self.deleted > 0, "no session was deleted");
        ensure!(self.reused > 0, "no id was used again");
        Ok(())
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ended, expired, retried, deleted, reused, undone } = self;
        write!(
            f,
            "short retention: ended {ended}, expired {expired}, retried {retried}, deleted {deleted}, \
             reused ids {reused}, undone by a takeover {undone}"
        )
    }
}

impl Retention {
    /// Applies the workflow, and starts a lane for each entry of `shards`.
    pub(super) async fn start(
        client: Client,
        seed: u64,
        durability: Durability,
        shards: Vec<(RegionId, ShardId)>,
    ) -> anyhow::Result<Self> {
        client.apply(content::workflow(durability)).await?;
        let shared = Arc::new(Shared {
            client,
            seed,
            durability,
            lanes: shards.len(),
            takeovers: AtomicU64::new(0),
            stopped: OnceLock::new(),
            counts: Mutex::default(),
            ids: Mutex::default(),
        });
        let mut lanes = JoinSet::new();
        for (number, shard) in shards.into_iter().enumerate() {
            lanes.spawn(Box::pin(Lane::new(Arc::clone(&shared), number, shard).run()));
        }
        Ok(Self { shared, lanes })
    }

    /// Announces a fault that may replace an owner whose successor lacks its last entries. It lasts until the result
    /// is dropped.
    pub(super) fn expect_takeover(&self) -> Takeover<'_> {
        self.shared.takeovers.fetch_add(1, Ordering::SeqCst);
        Takeover(&self.shared.takeovers)
    }

    /// Stops the load after the faults, and waits until all its sessions are gone. `nodes` has a client for each node,
    /// with the region whose sessions it holds. The error is the first violation.
    pub(super) async fn judge(mut self, nodes: &[(RegionId, Client)]) -> anyhow::Result<Counts> {
        self.shared.stopped.get_or_init(Instant::now);
        while let Some(lane) = self.lanes.join_next().await {
            lane??;
        }
        let counts = self.shared.counts();
        counts.check()?;
        let ids = std::mem::take(&mut *self.shared.ids.lock().unwrap_or_else(PoisonError::into_inner));
        try_join_all(nodes.iter().map(|(region, node)| Box::pin(until_empty(node, *region, &ids)))).await?;
        Ok(counts)
    }
}

/// See [`Retention::expect_takeover`].
pub(super) struct Takeover<'a>(&'a AtomicU64);

impl Drop for Takeover<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// Waits until a node has none of the sessions. Stale reads show its own rows, also at a standby.
async fn until_empty(node: &Client, region: RegionId, ids: &BTreeSet<SessionId>) -> anyhow::Result<()> {
    let until = Instant::now() + SETTLE_TIMEOUT;
    let get = async |path: &str| node.send(Method::GET, path, &[], |request| request).await;
    for id in ids.iter().filter(|id| id.region() == region) {
        loop {
            let answer = get(&format!("/v1/sessions/{id}?consistency=stale")).await?;
            if answer.status == StatusCode::NOT_FOUND {
                break;
            }
            ensure!(Instant::now() < until, "{id} is not removed: {answer}");
            tokio::time::sleep(POLL).await;
        }
    }
    loop {
        let answer = get(&format!("/v1/sessions?workflow={}&consistency=stale", content::WORKFLOW)).await?;
        if answer.json()?["sessions"].as_array().context("the list has no sessions")?.is_empty() {
            return Ok(());
        }
        ensure!(Instant::now() < until, "removed sessions are listed: {answer}");
        tokio::time::sleep(POLL).await;
    }
}

/// A client of a single node, for [`Retention::judge`].
pub(super) fn node_client(url: String, token: Option<&str>, ca: Option<&[u8]>) -> anyhow::Result<Client> {
    Client::new(move || vec![url.clone()], token, ca)
}

#[cfg(test)]
mod tests {
    use testkit::Cluster;

    use super::*;

    #[test]
    fn a_run_without_any_part_of_this_load_fails() {
        let all = Counts { ended: 4, expired: 1, retried: 1, deleted: 1, reused: 1, undone: 0 };
        all.check().unwrap();
        for idle in [
            Counts { expired: 0, ..all },
            Counts { retried: 0, ..all },
            Counts { deleted: 0, ..all },
            Counts { reused: 0, ..all },
        ] {
            assert!(idle.check().is_err(), "{idle}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sessions_with_a_short_retention_pass_their_checks_on_one_node() {
        let temp = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(temp.path(), 1, "[node]\nshards = 2\n").await.unwrap();
        let client = || node_client(cluster.url(0), None, None).unwrap();
        // One lane for each combination of a size and a fate.
        let shards = (0..20).map(|lane| (RegionId(0), ShardId(lane % 2))).collect();
        let load = Box::pin(Retention::start(client(), 1, Durability::Local, shards)).await.unwrap();
        let counts = Box::pin(load.judge(&[(RegionId(0), client())])).await.unwrap();
        assert!(counts.expired > 0 && counts.undone == 0, "{counts}");
    }
}
