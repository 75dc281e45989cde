//! Reading sessions: one or a list, with their events, steps, calls and profile.
//!
//! - **Invariant:** a read that is not stale ends with a wait until what it shows is durable.

mod asks;
mod calls;
mod describe;
mod events;
mod files;
mod filter;
mod journal;
mod list;
mod profile;
mod progress;
mod spans;
mod steps;

use std::sync::Arc;

use api::{
    Result, Text,
    sessions::{Session, Summary},
};
use engine::values::Values;
use ids::{Seq, SessionId, StepId};
use machine::{Read as _, SessionStatus, limits};
use serde_json::{Value, json};
use workers::{Running, Workers};
use workflow::SpecCache;

pub(crate) use self::events::PageSize;
use self::steps::{build_steps, step_rows};
pub use self::{
    asks::{Ask, Asks},
    filter::Filter,
};
use crate::{
    errors,
    large_values::{self, output},
    session_store::{STEPS_MAX, SessionStore, checked, owned, report_durability},
    shards::Shards,
    show,
};

/// Reads and lists the tenants' sessions.
pub struct Reads {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) workers: Arc<Workers>,
    pub(crate) providers: Arc<providers::Router>,
    pub(crate) specs: Arc<SpecCache>,
    pub(crate) evaluator: Arc<evaluator::Evaluator>,
}

impl Reads {
    /// A session with its steps and output.
    pub async fn get(&self, tenant: &str, id: SessionId, stale: bool) -> Result<Session> {
        let mut session = self.read_session(tenant, id, stale).await?;
        if !stale {
            report_durability(&mut session.summary, self.store.until_durable(id).await?);
        }
        Ok(session)
    }

    /// Work of a session in flight, as reported by the leader of its shard.
    async fn running(&self, id: SessionId) -> Vec<Running> {
        self.workers.running_at_leader(id).await.unwrap_or_default()
    }

    async fn read_session(&self, tenant: &str, id: SessionId, stale: bool) -> Result<Session> {
        let group = self.shards.group_of(id)?;
        if !stale {
            self.shards.read(group).await?;
        }
        let running = self.running(id).await;
        // Before the session, so that what is shown is at least as recent.
        let as_of = stale.then(|| checked(&group.latest(), |rows| Ok(Text(rows.shard().now)))).transpose()?;
        let view = group.session_view(id);
        let (row, definition) = checked(&view, |view| owned(view, tenant, id))?;
        let values = Values::new(&view, id, &definition);
        let unavailable = |error: engine::values::Error| json!({"unavailable": error.to_string()});
        let output = (row.status == SessionStatus::Completed).then(|| {
            large_values::read_within(&values, large_values::OUTPUT, large_values::INLINE_BYTES_MAX)
        });
        let (output, output_url) = match output {
            None => (Value::Null, None),
            // Every part of it was checked before it was stored, so only the depth of the whole can be wrong.
            Some(Ok(Some(text))) => match serde_json::from_slice(&text) {
                Ok(output) => (output, None),
                Err(_) => (Value::Null, Some(output::path(id))),
            },
            Some(Ok(None)) => (large_values::output_placeholder(), None),
            Some(Err(error)) => (unavailable(error), None),
        };
        let (rows, more) = step_rows(&view, id, StepId::default(), STEPS_MAX);
        let steps = build_steps(&view, (id, &definition), &self.specs, &running, rows);
        let input = match view.value(id, Seq(0)) {
            Some(stored) if machine::is_chunked(&stored) => large_values::placeholder(Seq(0)),
            _ => values.input().unwrap_or_else(unavailable),
        };
        view.check().map_err(errors::storage)?;
        let progress = progress::latest(&running).filter(|_| row.status == SessionStatus::Running);
        let budget_keys = row.admission.budgets.iter().map(|budget| budget.key.clone()).collect();
        let summary = Summary { progress, ..show::summary(id, row) };
        Ok(Session {
            summary,
            input,
            input_url: None,
            output,
            output_url,
            steps,
            steps_truncated: more.is_some(),
            budget_keys,
            as_of,
        })
    }
}

const _: () = assert!(STEPS_MAX <= limits::NODES_MAX, "a response need not hold every step");
