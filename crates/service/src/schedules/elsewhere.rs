//! Starts the session of a schedule in the region of its lock or its conversation, which may be another one.

use api::{ApiError, Result, error};
use ids::SessionId;
use machine::{Command, Read as _, Schedule, ScheduleUpdate};
use proto::peer::{
    names_answer::Body as Answer,
    names_question::{self, Body as Question},
};

use super::Schedules;
use crate::{errors, names::unreadable};

/// Maximum number of other regions that are asked: that of the lock, and that of the key if the lock has changed.
const REGIONS_MAX: usize = 3;

impl Schedules {
    /// Starts a session as `schedule` describes it, once for each key.
    pub(super) async fn start_anywhere(
        &self,
        tenant: &str,
        schedule: Schedule,
        key: Option<String>,
    ) -> Result<SessionId> {
        let mut region = match Box::pin(self.start_here(tenant, &schedule, key.clone())).await {
            Err(ApiError { lives_in: Some(region), .. }) => region,
            started => return started,
        };
        let update = ScheduleUpdate::Set { schedule: Box::new(schedule), next: None };
        let start = names_question::Start {
            schedule: record::encode_command(&Command::Schedule {
                tenant: tenant.into(),
                name: String::new(),
                update,
            }),
            // A question may arrive several times.
            idempotency_key: key.unwrap_or_else(|| format!("schedule/{:032x}", rand::random::<u128>())),
        };
        let names = &self.starts.names;
        for _ in 0..REGIONS_MAX {
            match names.ask(region, Question::Start(start.clone())).await? {
                Some(Answer::Session(id)) => return id.parse().map_err(unreadable),
                Some(Answer::Region(next)) => region = names.known_region(next)?,
                _ => return Err(unreadable("expected a session")),
            }
        }
        Err(ApiError::new(
            error::UNAVAILABLE,
            "the workflow's lock is changing its region; retry the request",
        ))
    }

    async fn start_here(&self, tenant: &str, schedule: &Schedule, key: Option<String>) -> Result<SessionId> {
        let (_, _, mut start) = self.start_of(tenant, schedule).await?;
        start.idempotency_key = key;
        self.starts.start_for_schedule(tenant, start).await
    }

    /// Starts a session for the schedule of another region.
    pub(crate) async fn answer_start(&self, start: names_question::Start) -> Result<Option<Answer>> {
        let command = record::decode_command(&start.schedule).map_err(unreadable)?;
        let Command::Schedule { tenant, update: ScheduleUpdate::Set { schedule, .. }, .. } = command else {
            return Err(unreadable("expected a schedule"));
        };
        let id = Box::pin(self.start_here(&tenant, &schedule, Some(start.idempotency_key))).await?;
        Ok(Some(Answer::Session(id.to_string())))
    }

    /// Whether a session of any region has not ended. Those of a region that was removed have.
    pub(super) async fn is_running(&self, id: SessionId) -> Result<bool> {
        let names = &self.starts.names;
        if id.region() == names.region() {
            return self.is_running_here(id).await;
        }
        if !names.layout().is_ok_and(|layout| layout.regions.contains_key(&id.region())) {
            return Ok(false);
        }
        Ok(names.ask(id.region(), Question::Running(id.to_string())).await?.is_some())
    }

    pub(crate) async fn is_running_here(&self, id: SessionId) -> Result<bool> {
        let Ok(group) = self.shards.group_of(id) else { return Ok(false) };
        self.shards.read(group).await?;
        let view = group.latest();
        let is_running = view.session(id).is_some_and(|session| !session.status.is_ended());
        view.check().map(|()| is_running).map_err(errors::storage)
    }
}
