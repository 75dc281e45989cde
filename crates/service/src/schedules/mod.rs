//! Schedules: what starts sessions at certain times.
//!
//! A schedule and its sessions are in one shard, so that a slot and the session that it starts are one command. Only a
//! session with a lock is in the region and the shard of that lock. It is started first, under an idempotency key for
//! its slot.

mod cron;
mod elsewhere;
mod firing;

use std::{collections::BTreeSet, sync::Arc};

use api::{
    ApiError, Result, Text, error,
    schedules::{ScheduleInfo, SchedulePage},
};
use consensus::Group;
use ids::{SessionId, Timestamp};
use machine::{
    Command, Definition, Key, Outcome, Read as _, Row, Schedule, ScheduleRow, ScheduleUpdate, SlotAction,
    hash, limits,
};

use self::cron::Cron;
use crate::{
    approvals::approvers,
    errors,
    shards::Shards,
    slot_keys::{self, LABELS},
    starts::{Begin, Start, Starts, check_budget},
    workflows::{Release, WorkflowRef},
};

/// Maximum number of schedules per page. The input of each has up to 16 KiB.
const SCHEDULES_MAX: usize = 100;
/// Number of coming slots that a schedule shows.
const NEXT_SLOTS: usize = 5;
/// A slot that is this much too late was missed, in microseconds.
const MISSED_US: u64 = 60_000_000;

/// Keeps the tenants' schedules, and starts their sessions.
pub struct Schedules {
    shards: Shards,
    starts: Arc<Starts>,
    /// The tenants that are kept within other regions.
    excluded: BTreeSet<String>,
}

impl Schedules {
    /// Creates the service. No session starts unless [`Self::run`] is running.
    #[must_use]
    pub fn new(shards: Shards, starts: Arc<Starts>) -> Self {
        Self { shards, starts, excluded: BTreeSet::new() }
    }

    /// Starts no sessions for these tenants, which are kept within other regions.
    #[must_use]
    pub fn excluding(self, excluded: BTreeSet<String>) -> Self {
        Self { excluded, ..self }
    }

    /// The tenant's schedules, by name. A page begins after the schedule `after`.
    pub async fn schedules(&self, tenant: &str, after: Option<&str>, limit: usize) -> Result<SchedulePage> {
        let limit = limit.clamp(1, SCHEDULES_MAX);
        let (schedules, next_cursor) = self
            .shards
            .page_by_name(Key::Schedule, tenant, (after, limit), |_, row| match row {
                (Key::Schedule(_, name), Row::Schedule(row)) => Some((name.clone(), describe(name, *row))),
                _ => None,
            })
            .await?;
        self.shards.until_all_copied().await?;
        Ok(SchedulePage { schedules, next_cursor, missing_regions: Vec::new() })
    }

    /// A schedule.
    pub async fn schedule(&self, tenant: &str, name: &str) -> Result<ScheduleInfo> {
        let group = self.group_of_schedule(tenant, name)?;
        self.shards.read(group).await?;
        let found = find(group, tenant, name);
        self.shards.until_copied(group).await?;
        Ok(describe(name.to_owned(), found?))
    }

    /// Creates or replaces a schedule.
    pub async fn set_schedule(&self, tenant: &str, name: &str, schedule: Schedule) -> Result<ScheduleInfo> {
        let group = self.group_of_schedule(tenant, name)?;
        let (labels_max, labels) = (limits::LABELS_MAX - LABELS.len(), schedule.labels.len());
        if labels > labels_max {
            return Err(ApiError::invalid(format!("labels: expected at most {labels_max}, found {labels}")));
        }
        if let Some((label, _)) = schedule.labels.iter().find(|(label, _)| LABELS.contains(&label.as_str())) {
            return Err(ApiError::invalid(format!("labels: the schedule sets the label {label:?} itself")));
        }
        approvers::check_labels(schedule.labels.iter().map(|(key, _)| key))?;
        let next = self.next_slot(group, &schedule)?;
        if next.is_none() {
            return Err(invalid(format!("cron: {:?} matches no time", schedule.cron)));
        }
        // What would prevent a start is reported now, and not at the first slot.
        let (_, definition, mut start) = self.start_of(tenant, &schedule).await?;
        self.starts.declared_begin(tenant, &definition, &mut start).await?;
        let declared = self.starts.workflows.declared(&definition);
        if declared.budget.as_ref().is_some_and(|budget| budget.per.is_none()) {
            return Err(invalid(
                "the workflow's limits have a `period`: a schedule needs `per` with it".to_owned(),
            ));
        }
        self.starts.capacity.check_files(&start.input)?;
        declared
            .inputs
            .complete_payload(start.input)
            .map_err(|error| ApiError::invalid(error.to_string()))?;
        self.starts
            .store
            .check_durability(schedule.durability.or(declared.durability).unwrap_or_default())?;
        self.starts.capacity.bounded(schedule.limits)?;
        check_budget(schedule.limits, &definition)?;
        self.update_schedule(tenant, name, ScheduleUpdate::Set { schedule: Box::new(schedule), next })
            .await?;
        self.schedule(tenant, name).await
    }

    /// Pauses a schedule.
    pub async fn pause_schedule(&self, tenant: &str, name: &str) -> Result<ScheduleInfo> {
        self.schedule(tenant, name).await?;
        self.update_schedule(tenant, name, ScheduleUpdate::Pause).await?;
        self.schedule(tenant, name).await
    }

    /// Resumes a paused schedule with its next slot from now on.
    pub async fn resume_schedule(&self, tenant: &str, name: &str) -> Result<ScheduleInfo> {
        let group = self.group_of_schedule(tenant, name)?;
        self.shards.read(group).await?;
        let next = self.next_slot(group, &find(group, tenant, name)?.schedule)?;
        self.update_schedule(tenant, name, ScheduleUpdate::Resume { next }).await?;
        self.schedule(tenant, name).await
    }

    /// Starts a session of a schedule outside its slots, and leaves the schedule as it is.
    pub async fn run_schedule(
        &self,
        (tenant, name): (&str, &str),
        starter: Option<Arc<str>>,
        key: Option<&str>,
    ) -> Result<SessionId> {
        let group = self.group_of_schedule(tenant, name)?;
        self.shards.read(group).await?;
        let mut schedule = find(group, tenant, name)?.schedule;
        schedule
            .labels
            .extend(LABELS.map(str::to_owned).into_iter().zip([name, "manual"].map(str::to_owned)));
        schedule.starter = starter.as_deref().map(str::to_owned);
        let key = key.map(|key| slot_keys::key(&[name, "manual", key]));
        Box::pin(self.start_anywhere(tenant, schedule, key)).await
    }

    /// Deletes a schedule, if it exists. The sessions that it has started remain.
    pub async fn delete_schedule(&self, tenant: &str, name: &str) -> Result<()> {
        self.update_schedule(tenant, name, ScheduleUpdate::Remove).await
    }

    async fn update_schedule(&self, tenant: &str, name: &str, update: ScheduleUpdate) -> Result<()> {
        let group = self.group_of_schedule(tenant, name)?;
        let command = Command::Schedule { tenant: tenant.into(), name: name.into(), update };
        self.shards.propose(group, command).await.map(drop)
    }

    /// Handles the next slot of a schedule, which is due. Returns whether a session has started.
    async fn fire(&self, group: &Group, tenant: &str, name: &str) -> Result<bool> {
        let (schedule, slot) = match find(group, tenant, name) {
            Ok(ScheduleRow { schedule, next: Some(slot), .. }) => (schedule, slot),
            // It has been changed meanwhile.
            Ok(_) => return Ok(false),
            Err(error) if error.code == error::NOT_FOUND => return Ok(false),
            Err(error) => return Err(error),
        };
        let now = self.now(group);
        let missed = Timestamp(now.0.saturating_sub(MISSED_US));
        let command = |next, action| {
            let update = ScheduleUpdate::Fire { slot, next, action };
            Command::Schedule { tenant: tenant.to_owned(), name: name.to_owned(), update }
        };
        let (next, started) = match Cron::parse(&schedule.cron, &schedule.time_zone) {
            // This node does not know the time zone.
            Err(reason) => (None, Err(invalid(reason))),
            Ok(cron) => {
                let next = cron.next(slot.max(if schedule.skip_missed { missed } else { now }));
                if schedule.skip_missed && slot < missed {
                    return self.shards.propose(group, command(next, SlotAction::Miss)).await.map(|_| false);
                }
                let start = |action| command(next, action);
                (next, self.start_scheduled(group, (tenant, name), (&schedule, slot), start).await)
            }
        };
        match started {
            Err(error) if !is_temporary(&error) => {
                tracing::warn!(tenant, schedule = name, %error, "cannot start a scheduled session");
                let mut reason = error.to_string();
                reason.truncate(reason.floor_char_boundary(limits::MESSAGE_BYTES_MAX));
                self.shards.propose(group, command(next, SlotAction::Fail(reason))).await.map(|_| false)
            }
            started => started,
        }
    }

    async fn start_scheduled(
        &self,
        group: &Group,
        (tenant, name): (&str, &str),
        (schedule, slot): (&Schedule, Timestamp),
        command: impl FnOnce(SlotAction) -> Command,
    ) -> Result<bool> {
        if self.excluded.contains(tenant) {
            let detail =
                "the tenant is kept within other regions: delete the schedule here, and set it again";
            return Err(ApiError::new(error::WRONG_REGION, detail));
        }
        let (release, definition, mut start) = self.start_of(tenant, schedule).await?;
        let values = [name.to_owned(), slot.to_string()];
        let labels: Vec<_> = LABELS.map(str::to_owned).into_iter().zip(values).collect();
        start.labels.extend(labels.iter().cloned());
        let begin = self.starts.declared_begin(tenant, &definition, &mut start).await?.unwrap_or_default();
        // The shard only sees whether a session of its own overlaps.
        let has_lock = !begin.lock_key().is_empty();
        let previous = find(group, tenant, name)?.session.filter(|_| !schedule.overlap);
        if let Some(previous) = previous.filter(|id| has_lock || self.shards.group_of(*id).is_err())
            && self.is_running(previous).await?
        {
            return self.shards.propose(group, command(SlotAction::Record(None))).await.map(|_| false);
        }
        if has_lock {
            let key = slot_keys::key(&[name, &slot.to_string()]);
            let schedule =
                Schedule { labels: [schedule.labels.clone(), labels].concat(), ..schedule.clone() };
            let session = Box::pin(self.start_anywhere(tenant, schedule, Some(key))).await?;
            // The start has counted the session.
            return self
                .shards
                .propose(group, command(SlotAction::Record(Some(session))))
                .await
                .map(|_| false);
        }
        let region = self.shards.node().identity().region;
        let id = SessionId::mint(region, group.shard(), self.shards.node().clock().wall(), rand::random());
        // Only the log can tell of them: nobody waits for a response.
        self.starts.workflows.roles.check(&definition);
        let prepared = self.starts.prepare(tenant, id, (release, &definition), Some(&begin), &mut start)?;
        let _reservation = self.starts.admit(tenant, prepared.durability).await?;
        let command = command(SlotAction::Start(Box::new(prepared)));
        let outcome = self.starts.propose_start(group, definition, command).await?;
        Ok(matches!(outcome, Outcome::Started { created: true, .. }))
    }

    /// The workflow of a schedule, and the request that starts one of its sessions.
    async fn start_of(&self, tenant: &str, schedule: &Schedule) -> Result<(Release, Arc<Definition>, Start)> {
        let workflow = WorkflowRef::Name(schedule.workflow.clone());
        let (release, definition) = self.starts.workflows.definition(tenant, &workflow).await?;
        let start = Start {
            workflow,
            input: serde_json::from_slice::<serde_json::Value>(&schedule.input).unwrap_or_default().into(),
            id: None,
            idempotency_key: None,
            begin: Begin::default(),
            labels: schedule.labels.iter().cloned().collect(),
            limits: schedule.limits,
            durability: schedule.durability,
            trace: None,
            is_outside_home_region: false,
            starter: schedule.starter.as_deref().map(Arc::from),
        };
        Ok((release, definition, start))
    }

    /// The first slot from now on, by the clock of the shard.
    fn next_slot(&self, group: &Group, schedule: &Schedule) -> Result<Option<Timestamp>> {
        let cron = Cron::parse(&schedule.cron, &schedule.time_zone).map_err(invalid)?;
        Ok(cron.next(self.now(group)))
    }

    fn now(&self, group: &Group) -> Timestamp {
        group.now().unwrap_or_else(|| self.shards.node().clock().wall())
    }

    fn group_of_schedule(&self, tenant: &str, name: &str) -> Result<&Group> {
        memory::check_name("schedule", name).map_err(errors::invalid_memory)?;
        self.shards.group(self.shards.shard_of(hash(&[tenant, name])))
    }
}

/// A stored schedule with its next slots.
fn describe(name: String, row: ScheduleRow) -> ScheduleInfo {
    let cron = Cron::parse(&row.schedule.cron, &row.schedule.time_zone).ok();
    let runs_left = match row.schedule.max_runs {
        0 => NEXT_SLOTS,
        runs => usize::try_from(runs.saturating_sub(row.started)).unwrap_or(NEXT_SLOTS),
    };
    let slots = std::iter::successors(row.next, |slot| cron.as_ref()?.next(*slot));
    let next_slots = slots.take(runs_left.min(NEXT_SLOTS)).map(Text).collect();
    ScheduleInfo { next_slots, ..ScheduleInfo::new(name, row) }
}

fn find(group: &Group, tenant: &str, name: &str) -> Result<ScheduleRow> {
    let view = group.latest();
    let row = view.get(&Key::Schedule(tenant.into(), name.into()));
    view.check().map_err(errors::storage)?;
    match row {
        Some(Row::Schedule(row)) => Ok(*row),
        _ => Err(ApiError::not_found(format!("schedule {name:?}"))),
    }
}

fn invalid(detail: String) -> ApiError {
    ApiError::new(error::INVALID_SCHEDULE, detail)
}

/// Whether the same request may succeed later.
fn is_temporary(error: &ApiError) -> bool {
    let temporary = [
        error::OVERLOADED,
        error::WRITES_STOPPED,
        error::STANDBY,
        error::NOT_COPIED,
        error::UNAVAILABLE,
        error::INTERNAL,
    ];
    temporary.contains(&error.code) || error.retry_after_ms.is_some()
}
