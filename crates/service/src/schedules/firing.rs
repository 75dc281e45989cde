//! Starts the sessions of schedules when their slots have come, in the shards that this node leads.

use std::{sync::Arc, time::Duration};

use consensus::Group;
use futures_util::future::join_all;
use ids::Timestamp;
use machine::{Command, ScheduleSlot, due_schedules};
use tokio::sync::watch;

use super::Schedules;

/// How often the shards are checked for slots that are due.
const INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of slots that are handled at the same time.
const SLOTS_MAX: usize = 64;

impl Schedules {
    /// Handles slots until the node stops.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        let mut tick = tokio::time::interval(INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let work = async {
            loop {
                tick.tick().await;
                fire_due(&self).await;
            }
        };
        tokio::select! {
            () = work => {}
            _ = stopping.wait_for(|stop| *stop) => {}
        }
    }
}

async fn fire_due(schedules: &Schedules) {
    let groups = schedules.shards.node().groups().values().filter(|group| group.is_leader());
    join_all(groups.map(|group| fire_due_of(schedules, group))).await;
}

async fn fire_due_of(schedules: &Schedules, group: &Group) {
    let mut last = (Timestamp(0), String::new(), String::new());
    if group.now().is_none() {
        // The clock of the shard runs once its leader has added an entry.
        let has_slots = !due_schedules(&group.latest(), &last, Timestamp(u64::MAX), 1).is_empty();
        if !has_slots || group.propose(Command::FireTimers).await.is_err() {
            return;
        }
    }
    let Some(now) = group.now() else { return };
    loop {
        let due = due_schedules(&group.latest(), &last, now, SLOTS_MAX);
        join_all(due.iter().map(|slot| fire(schedules, group, now, slot))).await;
        match due.into_iter().nth(SLOTS_MAX - 1) {
            Some(slot) => last = slot,
            None => return,
        }
    }
}

async fn fire(schedules: &Schedules, group: &Group, now: Timestamp, (slot, tenant, name): &ScheduleSlot) {
    match schedules.fire(group, tenant, name).await {
        Ok(true) => drop(schedules.starts.started.inc()),
        Ok(false) => {}
        // Once, not at every retry.
        Err(error) if now.since(*slot) < INTERVAL * 2 => {
            tracing::warn!(tenant, schedule = name, %error, "a scheduled session will be late");
        }
        Err(error) => tracing::debug!(tenant, schedule = name, %error, "a scheduled session is late"),
    }
}
