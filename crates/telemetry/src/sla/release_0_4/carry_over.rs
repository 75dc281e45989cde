//! Carries the slots of all nodes into the ledger of shard 0, once every shard is at feature level 5.

use std::{sync::Arc, time::Duration};

use consensus::{Group, Node, ProposeError};
use machine::{
    Command, Feature,
    ledger::{LedgerUpdate, read_head},
};
use sla::{Cell, Maintenance};
use tokio::time::{Instant, sleep};

use super::ClusterSlots;
use crate::sla::FIRST_SHARD;

/// Pause between two looks at the shard. It is also the time that the nodes get to notice the new feature level.
const POLL: Duration = Duration::from_secs(1);
/// How long the leader waits for a member, which may be restarting. What only that one has measured is lost afterwards.
const PATIENCE: Duration = Duration::from_secs(300);
/// Pause before the members are asked again.
const MISSING_PAUSE: Duration = Duration::from_secs(4);
/// Maximum number of cells per command.
const CELLS_MAX: usize = 256;

/// Returns once the slots have been carried over, by this node as the leader of shard 0 or by another one.
pub(crate) async fn run(node: Arc<Node>, maintenance: Vec<Maintenance>) {
    let Some(group) = node.groups().get(&FIRST_SHARD) else { return };
    let (mut due_since, mut proposed) = (None, None);
    loop {
        sleep(POLL).await;
        let Some(head) = read_head(&group.latest()) else { continue };
        if head.is_carried_over {
            // Only now, because a proposal that has failed may be committed all the same.
            if let Some(cells) = proposed {
                tracing::info!(cells, "carried earlier measurements into the ledger");
            }
            return;
        }
        if !group.is_leader() || !Feature::Ledger.is_in(node.machine_version()) {
            due_since = None;
            continue;
        }
        let Some(waited) = due_since.as_ref().map(Instant::elapsed) else {
            due_since = Some(Instant::now());
            continue;
        };
        let slots = ClusterSlots::ask(&node).await;
        let mut missing = node.peers().nodes();
        missing.retain(|member| !slots.includes(*member));
        if !missing.is_empty() {
            if waited < PATIENCE {
                sleep(MISSING_PAUSE).await;
                continue;
            }
            tracing::warn!(
                ?missing,
                "carrying earlier measurements into the ledger without those of some nodes"
            );
        }
        let cells = tokio::task::block_in_place(|| slots.merge(&maintenance, Some(head.since)));
        proposed = Some(cells.len());
        if let Err(error) = propose(group, &cells).await {
            tracing::debug!(%error, "cannot carry earlier measurements into the ledger; retrying");
        }
    }
}

async fn propose(group: &Group, cells: &[Cell]) -> Result<(), ProposeError> {
    let parts = cells.chunks(CELLS_MAX).map(|part| (part.to_vec(), false));
    for (cells, is_last) in parts.chain([(Vec::new(), true)]) {
        group.propose_here(Command::Ledger(Box::new(LedgerUpdate::CarryOver { cells, is_last }))).await?;
    }
    Ok(())
}
