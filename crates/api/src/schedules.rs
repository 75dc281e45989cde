//! Schedules, which start sessions at certain times.

use std::{borrow::Cow, collections::BTreeMap};

use ids::{SessionId, Timestamp};
use machine::{Durability, Fired, Schedule, ScheduleRow, SessionLimits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    ApiError, Done, Result, Text, WholeNumber,
    endpoint::{Describe, Endpoint},
    name,
    operations::Operation,
    sessions::{Budget, default_limit, durability},
};

/// Lists the tenant's schedules.
pub const LIST: Endpoint<ListQuery, (), SchedulePage> = Endpoint::new(Operation::ListSchedules, |doc| {
    doc.summary("List the schedules by name");
});

/// Gets a schedule.
pub const GET: Endpoint<(), (), ScheduleInfo> = Endpoint::new(Operation::GetSchedule, |doc| {
    doc.summary("Get a schedule, and what became of its last slot").path("name", name::schema());
});

/// Creates or replaces a schedule.
pub const SET: Endpoint<(), SetBody, ScheduleInfo> = Endpoint::new(Operation::SetSchedule, |doc| {
    doc.summary(
        "Start sessions of a workflow at certain times; setting an identical schedule changes nothing",
    )
    .path("name", name::schema());
});

/// Deletes a schedule, if it exists.
pub const DELETE: Endpoint<(), (), Done> = Endpoint::new(Operation::DeleteSchedule, |doc| {
    doc.summary("Delete a schedule; the sessions that it has started remain").path("name", name::schema());
});

/// Pauses a schedule.
pub const PAUSE: Endpoint<(), (), ScheduleInfo> = Endpoint::new(Operation::PauseSchedule, |doc| {
    doc.summary("Pause a schedule").path("name", name::schema());
});

/// Resumes a paused schedule.
pub const RESUME: Endpoint<(), (), ScheduleInfo> = Endpoint::new(Operation::ResumeSchedule, |doc| {
    doc.summary("Resume a schedule with its next slot from now on").path("name", name::schema());
});

/// Starts a session of a schedule at once.
pub const RUN: Endpoint<(), (), ScheduleRun> = Endpoint::new(Operation::RunSchedule, |doc| {
    doc.summary(
        "Start a session of a schedule now, even if the schedule is paused or its last session still runs",
    )
    .description("Its label `slot` is `manual`. The schedule does not count it, and keeps its next slot.")
    .path("name", name::schema())
    .idempotency_key();
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &GET, &SET, &DELETE, &PAUSE, &RESUME, &RUN];

/// Selects a page of schedules.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Page size; values outside 1 to 100 are clamped.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The settings of a schedule.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetBody {
    /// Cron pattern: minute, hour, day of the month, month, day of the week; with six fields, the first is the second.
    pub cron: String,
    /// IANA name of the time zone.
    #[serde(default = "utc")]
    pub time_zone: String,
    /// Name of the workflow. Each session has the version that is current at its start.
    pub workflow: String,
    /// Input of the sessions, at most 16 KiB.
    #[serde(default)]
    pub input: Value,
    /// Labels of the sessions, which also have the labels `schedule` and `slot`.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 30, "propertyNames" = {"minLength": 1, "maxLength": 128}))]
    #[schemars(extend("additionalProperties" = {"type": "string", "maxLength": 128}))]
    pub labels: BTreeMap<String, String>,
    /// Limits of each session.
    #[serde(default, deserialize_with = "Budget::from_object", skip_serializing_if = "Option::is_none")]
    pub budget: Option<Budget>,
    /// What must have the session's state before anybody learns of it: `local`, the cluster; `geo`, another cluster as
    /// well. By default, what the workflow says.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["local", "geo", null]))]
    pub durability: Option<String>,
    /// Start a session even if the previous one has not ended.
    #[serde(default)]
    pub overlap: bool,
    /// Skip slots that are more than 60 s late. Otherwise one session makes up for them.
    #[serde(default)]
    pub skip_missed: bool,
    /// The schedule ends once it has started this many sessions, counted from its creation; 0 for no end.
    #[serde(default = "no_end")]
    #[schemars(extend("maximum" = u32::MAX))]
    pub max_runs: WholeNumber,
}

fn utc() -> String {
    "UTC".to_owned()
}

fn no_end() -> WholeNumber {
    WholeNumber::from(0)
}

impl TryFrom<SetBody> for Schedule {
    type Error = ApiError;

    fn try_from(body: SetBody) -> Result<Self> {
        let max_runs = body.max_runs.get().filter(|runs| u32::try_from(*runs).is_ok());
        let max_runs = max_runs.ok_or_else(|| {
            ApiError::invalid(format!("max_runs: expected a whole number from 0 to {}", u32::MAX))
        })?;
        Ok(Self {
            cron: body.cron,
            time_zone: body.time_zone,
            workflow: body.workflow,
            input: body.input.to_string().into(),
            labels: body.labels.into_iter().collect(),
            limits: body.budget.map(|budget| budget.limits()).transpose()?.unwrap_or_default(),
            durability: durability(body.durability.as_deref())?,
            overlap: body.overlap,
            skip_missed: body.skip_missed,
            max_runs,
            starter: None,
        })
    }
}

/// A page of schedules.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ScheduleList")]
pub struct SchedulePage {
    /// The schedules, by name.
    pub schedules: Vec<ScheduleInfo>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A schedule and its state.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Schedule")]
pub struct ScheduleInfo {
    /// Name of the schedule.
    pub name: String,
    /// Cron pattern: minute, hour, day of the month, month, day of the week; with six fields, the first is the second.
    pub cron: String,
    /// IANA name of the time zone.
    pub time_zone: String,
    /// Name of the workflow. Each session has the version that is current at its start.
    pub workflow: String,
    /// Input of the sessions, at most 16 KiB.
    pub input: Value,
    /// Labels of the sessions, which also have the labels `schedule` and `slot`.
    #[schemars(extend("maxProperties" = 30))]
    pub labels: BTreeMap<String, String>,
    /// Limits of each session; 0 for none.
    pub budget: ScheduleBudget,
    /// `local` or `geo`; null for what the workflow says.
    pub durability: Option<Cow<'static, str>>,
    /// Start a session even if the previous one has not ended.
    pub overlap: bool,
    /// Skip slots that are more than 60 s late. Otherwise one session makes up for them.
    pub skip_missed: bool,
    /// The schedule ends once it has started this many sessions, counted from its creation; 0 for no end.
    pub max_runs: u64,
    /// When the schedule was last set.
    pub set_at: Text<Timestamp>,
    /// Whether it is paused.
    pub paused: bool,
    /// Time of the next session; null if the schedule is paused or has ended.
    pub next_slot: Option<Text<Timestamp>>,
    /// Its next slots, at most five, beginning with `next_slot`.
    #[serde(default)]
    pub next_slots: Vec<Text<Timestamp>>,
    /// What became of its last slot; null before the first.
    pub last_slot: Option<LastSlot>,
    /// Id of the session that it started last.
    pub session: Option<Text<SessionId>>,
    /// Number of sessions that it has started.
    pub started: u64,
    /// Number of slots for which it started none.
    pub skipped: u64,
    /// In a list of a router: the name of the region that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

/// A session of a schedule that was started outside its slots.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleRun {
    /// Id of the session.
    pub session: Text<SessionId>,
}

/// What became of a slot.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LastSlot {
    /// Time of the slot.
    pub at: Text<Timestamp>,
    /// `overlapped`: the previous session had not ended. `missed`: it was too late.
    #[schemars(extend("enum" = ["started", "overlapped", "missed", "failed"]))]
    pub result: Cow<'static, str>,
    /// Why no session could start.
    pub reason: Option<String>,
}

/// The limits of each session of a schedule; 0 for no limit.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = {"type": "integer"}))]
pub struct ScheduleBudget {
    /// Maximum number of steps.
    pub steps: u32,
    /// Maximum number of iterations.
    pub iterations: u32,
    /// Maximum number of tokens.
    pub tokens: u64,
    /// Maximum cost, in millionths of a US dollar.
    pub cost_microusd: u64,
    /// Maximum duration, in milliseconds.
    pub duration_ms: u64,
    /// What happens at a limit, if the schedule says so: `stop` or `pause`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exceeded: Option<String>,
    /// How long a paused session waits for a decision, in milliseconds, if the schedule says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decide_within_ms: Option<u64>,
}

impl From<SessionLimits> for ScheduleBudget {
    fn from(limits: SessionLimits) -> Self {
        let SessionLimits {
            steps,
            tokens,
            cost_microusd,
            iterations,
            duration_ms,
            on_exceeded,
            decide_within_ms,
            ..
        } = limits;
        let on_exceeded = on_exceeded.map(|policy| policy.name().to_owned());
        let decide_within_ms = Some(decide_within_ms).filter(|ms| *ms > 0);
        Self { steps, iterations, tokens, cost_microusd, duration_ms, on_exceeded, decide_within_ms }
    }
}

impl ScheduleInfo {
    /// Describes a stored schedule.
    #[must_use]
    pub fn new(name: String, row: ScheduleRow) -> Self {
        let ScheduleRow { schedule, set_at, paused, next, last, session, started, skipped } = row;
        let last_slot = last.map(|(at, fired)| {
            let (result, reason) = match fired {
                Fired::Started => ("started", None),
                Fired::Overlapped => ("overlapped", None),
                Fired::Missed => ("missed", None),
                Fired::Failed(reason) => ("failed", Some(reason)),
            };
            LastSlot { at: Text(at), result: result.into(), reason }
        });
        Self {
            region: None,
            name,
            cron: schedule.cron,
            time_zone: schedule.time_zone,
            workflow: schedule.workflow,
            input: serde_json::from_slice(&schedule.input).unwrap_or_default(),
            labels: schedule.labels.into_iter().collect(),
            budget: schedule.limits.into(),
            durability: schedule.durability.map(Durability::name).map(Cow::Borrowed),
            overlap: schedule.overlap,
            skip_missed: schedule.skip_missed,
            max_runs: schedule.max_runs,
            set_at: Text(set_at),
            paused,
            next_slot: next.map(Text),
            next_slots: next.map(Text).into_iter().collect(),
            last_slot,
            session: session.map(Text),
            started,
            skipped,
        }
    }
}
