//! What regions ask each other about calls of models: the spend of a budget key, and the usage of a session.

use std::{sync::Arc, time::Duration};

use consensus::Group;
use ids::{RegionId, Seq, SessionId};
use machine::{KeySpend, Pricing, Read as _, SessionStatus, Usage};
use mesh::{Mesh, Patience, Status};
use proto::peer::{
    SpendAnswer, SpendQuestion, region_answer, region_question, spend_answer::Amount, spend_question::Subject,
};
use tokio::time::timeout;

use crate::handle::Shares;

/// Short, because a worker waits for it with its save.
const PATIENCE: Patience =
    Patience { next_after: Duration::from_millis(400), timeout: Duration::from_secs(1) };
/// For a person's request.
const RESET_PATIENCE: Patience =
    Patience { next_after: Duration::from_secs(2), timeout: Duration::from_secs(10) };
/// Number of the last events of a session in which its last call is looked for.
const EVENTS_READ_MAX: usize = 8;

/// Asks another region.
pub(crate) fn ask(
    mesh: &Arc<Mesh>,
    region: RegionId,
    tenant: &str,
    subject: Subject,
) -> impl Future<Output = Result<SpendAnswer, Status>> + Send + use<> {
    let patience = if matches!(subject, Subject::ResetKey(_)) { RESET_PATIENCE } else { PATIENCE };
    let (mesh, question) =
        (Arc::clone(mesh), SpendQuestion { tenant: tenant.to_owned(), subject: Some(subject) });
    async move {
        let asking = Box::pin(mesh.ask_region(region, region_question::Body::Spend(question), patience));
        match timeout(patience.timeout, asking).await {
            Ok(Ok(region_answer::Body::Spend(answer))) => Ok(answer),
            Ok(Ok(_)) => Err(Status::internal("expected an answer about spend")),
            Ok(Err(status)) => Err(status),
            Err(_) => Err(Status::unavailable("no answer in time")),
        }
    }
}

pub(crate) const fn amount(Usage { tokens_in, tokens_out, cost_microusd }: Usage) -> Amount {
    Amount { tokens_in, tokens_out, cost_microusd }
}

pub(crate) fn key_spend(answer: &SpendAnswer) -> KeySpend {
    let [spent, raised] = [answer.spent, answer.raised].map(|amount| {
        let Amount { tokens_in, tokens_out, cost_microusd } = amount.unwrap_or_default();
        Usage { tokens_in, tokens_out, cost_microusd }
    });
    KeySpend { spent, raised }
}

impl Shares {
    /// What a completed session of a tenant has used, in any region. `None` if there is none, or nobody can tell in
    /// time.
    pub async fn session_usage(&self, tenant: &str, id: SessionId) -> Option<SpendAnswer> {
        if id.region() != self.region {
            let mesh = self.mesh.as_ref().filter(|_| self.other_regions(tenant).contains(&id.region()))?;
            let answer = ask(mesh, id.region(), tenant, Subject::Session(id.to_string())).await;
            return answer.ok().filter(|answer| answer.spent.is_some());
        }
        let group = self.groups.get(&id.shard())?;
        if let Some(usage) = read_usage(group, tenant, id) {
            return Some(usage);
        }
        // Another node may have answered the call before this one has learnt of its end.
        timeout(PATIENCE.timeout, Box::pin(group.linearize())).await.ok()?.ok()?;
        read_usage(group, tenant, id)
    }

    /// Has all other regions remove what a key has spent.
    ///
    /// # Errors
    ///
    /// One that has not. The others are asked all the same.
    pub async fn reset_key_elsewhere(&self, tenant: &str, key: &str) -> Result<(), RegionId> {
        let Some(mesh) = &self.mesh else { return Ok(()) };
        let mut result = Ok(());
        for region in self.other_regions(tenant) {
            let answer = ask(mesh, region, tenant, Subject::ResetKey(key.to_owned())).await;
            if answer.is_err() {
                result = Err(region);
            }
        }
        self.heard.forget(tenant, key);
        result
    }
}

fn read_usage(group: &Group, tenant: &str, id: SessionId) -> Option<SpendAnswer> {
    let view = group.latest();
    let row =
        view.session(id).filter(|row| row.tenant == tenant && row.status == SessionStatus::Completed)?;
    // The first event has the request, which may be large.
    let mut latest = (1..row.next_seq.0).rev().take(EVENTS_READ_MAX);
    let report = latest.find_map(|seq| view.event(id, Seq(seq))?.data.report().cloned()).unwrap_or_default();
    view.check().ok()?;
    let pricing = report.calls.last().and_then(|call| call.charge).map(|charge| charge.pricing);
    Some(SpendAnswer {
        spent: Some(amount(row.total_usage().models)),
        raised: None,
        is_unpriced: pricing == Some(Pricing::Unpriced) && !report.simulated,
        provider: report.provider,
        model: report.model,
        budget_keys: row.admission.budgets.iter().map(|budget| budget.key.clone()).collect(),
    })
}
