//! Budgets by key. There are too many keys for shares, so a node asks all shards and regions before a call.
//!
//! A shard or a region that does not answer counts with its last answer, so that its loss stops no calls elsewhere.

use std::sync::Arc;

use consensus::Group;
use ids::{RegionId, Timestamp};
use machine::{KeyBudget, KeySpend, PauseReason, read_key_spend};
use proto::peer::{SpendAnswer, spend_question::Subject};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    budgets::Balance,
    handle::Shares,
    heard::{Place, Question},
    overdraft::Overdraft,
    spend_questions,
};

impl Shares {
    /// The limits of a budget with what its key has spent in all regions; `None` if it has no limits.
    ///
    /// # Errors
    ///
    /// A shard of this node cannot be read.
    pub async fn key_balance(
        &self,
        tenant: &str,
        budget: &KeyBudget,
        overdraft: Option<Overdraft>,
    ) -> Result<Balance, storage::Error> {
        if !budget.limits.are_set() {
            return Ok(None);
        }
        let spend = self.key_spend(tenant, &budget.key, self.other_regions(tenant)).await?;
        let ceiling = budget.ceiling(spend.raised);
        Ok(Some((overdraft.map_or(ceiling, |overdraft| overdraft.widen(ceiling, spend.spent)), spend.spent)))
    }

    /// The first of these budgets that allows no more calls.
    ///
    /// # Errors
    ///
    /// A shard of this node cannot be read.
    pub async fn exceeded_key(
        &self,
        tenant: &str,
        budgets: &[KeyBudget],
        overdraft: Option<Overdraft>,
    ) -> Result<Option<(KeyBudget, PauseReason)>, storage::Error> {
        for budget in budgets {
            let balance = self.key_balance(tenant, budget, overdraft).await?;
            if let Some(reason) = balance.and_then(|(ceiling, spent)| ceiling.exceeded_by(spent)) {
                return Ok(Some((budget.clone(), reason.for_key())));
            }
        }
        Ok(None)
    }

    /// What a key has spent in this region, for another one.
    ///
    /// # Errors
    ///
    /// A shard of this node cannot be read.
    pub async fn answer_key(&self, tenant: &str, key: &str) -> Result<SpendAnswer, storage::Error> {
        let KeySpend { spent, raised } = self.key_spend(tenant, key, Vec::new()).await?;
        let [spent, raised] = [spent, raised].map(|usage| Some(spend_questions::amount(usage)));
        Ok(SpendAnswer { spent, raised, ..SpendAnswer::default() })
    }

    /// What a key has spent in this region and in some others. Asks all at once, because each takes a round trip.
    async fn key_spend(
        &self,
        tenant: &str,
        key: &str,
        regions: Vec<RegionId>,
    ) -> Result<KeySpend, storage::Error> {
        let (wall, began) = (self.clock.wall(), Instant::now());
        let (mut sum, mut asking) = (KeySpend::default(), JoinSet::new());
        let about = |place: Place| Question { place, tenant: tenant.to_owned(), key: key.to_owned() };
        for group in self.groups.values() {
            if group.is_hosted() {
                sum += read(group, tenant, key, wall)?;
                continue;
            }
            let question = about(Place::Shard(group.shard()));
            if let Some(spend) = self.heard.known(&question, began) {
                sum += spend;
                continue;
            }
            let (group, heard) = (group.clone(), Arc::clone(&self.heard));
            asking.spawn_blocking(move || {
                let answer = read(&group, &question.tenant, &question.key, wall).ok();
                heard.note(question, (began, Instant::now()), answer)
            });
        }
        for region in regions {
            let question = about(Place::Region(region));
            if let Some(spend) = self.heard.known(&question, began) {
                sum += spend;
            } else if let Some(mesh) = &self.mesh {
                let answering = spend_questions::ask(mesh, region, tenant, Subject::Key(key.to_owned()));
                let heard = Arc::clone(&self.heard);
                asking.spawn(async move {
                    let answer = answering.await.ok().map(|answer| spend_questions::key_spend(&answer));
                    heard.note(question, (began, Instant::now()), answer)
                });
            }
        }
        while let Some(answered) = asking.join_next().await {
            // It fails only while the node stops.
            sum += answered.unwrap_or_default();
        }
        Ok(sum)
    }
}

fn read(group: &Group, tenant: &str, key: &str, wall: Timestamp) -> Result<KeySpend, storage::Error> {
    let view = group.latest();
    let row = read_key_spend(&view, tenant, key);
    view.check()?;
    Ok(row.map(|row| row.spend(group.now().unwrap_or(wall))).unwrap_or_default())
}
