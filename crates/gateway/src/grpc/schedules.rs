//! Schedules over gRPC.

use std::collections::BTreeMap;

use ::api::{
    schedules::{LastSlot, ScheduleInfo},
    sessions::durability,
};
use machine::Schedule;
use proto::api::{self, schedule_service_server::ScheduleService};
use tonic::{Request, Response};

use super::{
    Reply, Service,
    convert::{optional, page_size, parse_json, to_limits},
};
use crate::{audit, rights};

fn to_schedule(of: ScheduleInfo) -> api::Schedule {
    let settings = api::ScheduleSettings {
        cron: of.cron,
        time_zone: of.time_zone,
        workflow: of.workflow,
        input_json: of.input.to_string(),
        labels: of.labels.into_iter().collect(),
        budget: Some(api::Budget {
            steps: of.budget.steps,
            iterations: of.budget.iterations,
            tokens: of.budget.tokens,
            cost_microusd: of.budget.cost_microusd,
            duration_ms: of.budget.duration_ms,
            on_exceeded: of.budget.on_exceeded.unwrap_or_default(),
            decide_within_ms: of.budget.decide_within_ms.unwrap_or_default(),
        }),
        durability: of.durability.unwrap_or_default().into_owned(),
        overlap: of.overlap,
        skip_missed: of.skip_missed,
        max_runs: of.max_runs,
    };
    let last_slot = |LastSlot { at, result, reason }| api::LastSlot {
        at: at.to_string(),
        result: result.into_owned(),
        reason: reason.unwrap_or_default(),
    };
    api::Schedule {
        name: of.name,
        region: of.region.unwrap_or_default(),
        settings: Some(settings),
        set_at: of.set_at.to_string(),
        paused: of.paused,
        next_slot: of.next_slot.map(|at| at.to_string()).unwrap_or_default(),
        next_slots: of.next_slots.iter().map(ToString::to_string).collect(),
        last_slot: of.last_slot.map(last_slot),
        session: of.session.map(|id| id.to_string()).unwrap_or_default(),
        started: of.started,
        skipped: of.skipped,
    }
}

#[tonic::async_trait]
impl ScheduleService for Service {
    async fn list_schedules(
        &self,
        request: Request<api::ListSchedulesRequest>,
    ) -> Reply<api::ListSchedulesResponse> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let cursor = optional(request.cursor);
        let page =
            self.gateway.schedules.schedules(&tenant, cursor.as_deref(), page_size(request.limit)).await?;
        Ok(Response::new(api::ListSchedulesResponse {
            schedules: page.schedules.into_iter().map(to_schedule).collect(),
            next_cursor: page.next_cursor.unwrap_or_default(),
            missing_regions: page.missing_regions,
        }))
    }

    async fn get_schedule(&self, request: Request<api::GetScheduleRequest>) -> Reply<api::Schedule> {
        let tenant = self.tenant(&request)?;
        let found = self.gateway.schedules.schedule(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(to_schedule(found)))
    }

    async fn set_schedule(&self, request: Request<api::SetScheduleRequest>) -> Reply<api::Schedule> {
        let tenant = self.tenant(&request)?;
        let starter = rights::starter(&self.gateway, self.caller(&request)?);
        audit::name(request.extensions(), &request.get_ref().name);
        let api::SetScheduleRequest { name, settings } = request.into_inner();
        let of = settings.unwrap_or_default();
        let schedule = Schedule {
            cron: of.cron,
            time_zone: optional(of.time_zone).unwrap_or_else(|| "UTC".to_owned()),
            workflow: of.workflow,
            input: parse_json("input_json", &of.input_json)?.to_string().into(),
            // In order, so that the same request again changes nothing.
            labels: of.labels.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect(),
            limits: of.budget.map(to_limits).transpose()?.unwrap_or_default(),
            durability: durability(optional(of.durability).as_deref())?,
            overlap: of.overlap,
            skip_missed: of.skip_missed,
            max_runs: of.max_runs,
            starter: starter.as_deref().map(str::to_owned),
        };
        let set = self.gateway.schedules.set_schedule(&tenant, &name, schedule).await?;
        Ok(Response::new(to_schedule(set)))
    }

    async fn pause_schedule(&self, request: Request<api::PauseScheduleRequest>) -> Reply<api::Schedule> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        let paused = self.gateway.schedules.pause_schedule(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(to_schedule(paused)))
    }

    async fn resume_schedule(&self, request: Request<api::ResumeScheduleRequest>) -> Reply<api::Schedule> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        let resumed = self.gateway.schedules.resume_schedule(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(to_schedule(resumed)))
    }

    async fn delete_schedule(
        &self,
        request: Request<api::DeleteScheduleRequest>,
    ) -> Reply<api::DeleteScheduleResponse> {
        let tenant = self.tenant(&request)?;
        audit::name(request.extensions(), &request.get_ref().name);
        self.gateway.schedules.delete_schedule(&tenant, &request.into_inner().name).await?;
        Ok(Response::new(api::DeleteScheduleResponse {}))
    }
}
