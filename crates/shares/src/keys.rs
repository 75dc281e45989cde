//! Budgets by key. There are too many keys for shares, so a node asks all shards and regions before a call.
//!
//! A region that does not answer counts with its last answer.

use std::time::Duration;

use consensus::Group;
use ids::{RegionId, Timestamp};
use machine::{KeyBudget, KeySpend, PauseReason, read_key_spend};
use proto::peer::{SpendAnswer, spend_question::Subject};
use tokio::task::{JoinSet, spawn_blocking};

use crate::{budgets::Balance, handle::Shares, spend_questions};

/// For how long the answer of a region is used without asking again.
const FRESH: Duration = Duration::from_secs(1);
/// For how long a region is not asked after it has been silent, so that it delays few calls.
const SILENT: Duration = Duration::from_secs(5);
/// Number of answers at which all are forgotten.
const ANSWERS_MAX: usize = 10_000;

impl Shares {
    /// The limits of a budget with what its key has spent in all regions; `None` if it has no limits.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub async fn key_balance(&self, tenant: &str, budget: &KeyBudget) -> Result<Balance, storage::Error> {
        if !budget.limits.are_set() {
            return Ok(None);
        }
        let mut spend = self.key_spend_elsewhere(tenant, &budget.key).await;
        spend += self.key_spend_here(tenant, &budget.key).await?;
        Ok(Some((budget.ceiling(spend.raised), spend.spent)))
    }

    /// The first of these budgets that allows no more calls.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub async fn exceeded_key(
        &self,
        tenant: &str,
        budgets: &[KeyBudget],
    ) -> Result<Option<(KeyBudget, PauseReason)>, storage::Error> {
        for budget in budgets {
            let balance = self.key_balance(tenant, budget).await?;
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
    /// A shard cannot be read.
    pub async fn answer_key(&self, tenant: &str, key: &str) -> Result<SpendAnswer, storage::Error> {
        let KeySpend { spent, raised } = self.key_spend_here(tenant, key).await?;
        let [spent, raised] = [spent, raised].map(|usage| Some(spend_questions::amount(usage)));
        Ok(SpendAnswer { spent, raised, ..SpendAnswer::default() })
    }

    /// Reads the shards of other nodes side by side, because each read takes a round trip.
    async fn key_spend_here(&self, tenant: &str, key: &str) -> Result<KeySpend, storage::Error> {
        let (wall, mut sum, mut reads) = (self.clock.wall(), KeySpend::default(), Vec::new());
        for group in self.groups.values() {
            if group.is_hosted() {
                sum += read(group, tenant, key, wall)?;
            } else {
                let (group, tenant, key) = (group.clone(), tenant.to_owned(), key.to_owned());
                reads.push((group.shard(), spawn_blocking(move || read(&group, &tenant, &key, wall))));
            }
        }
        for (shard, reading) in reads {
            sum += reading.await.map_err(|_| storage::Error::Unreachable { shard })??;
        }
        Ok(sum)
    }

    async fn key_spend_elsewhere(&self, tenant: &str, key: &str) -> KeySpend {
        let (regions, now, mut sum) = (self.other_regions(), self.clock.boot(), KeySpend::default());
        let Some(mesh) = &self.mesh else { return sum };
        let name = |region: RegionId| (region, tenant.to_owned(), key.to_owned());
        let is_due = |region: &RegionId| {
            let heard = self.heard.lock();
            heard.silent_until.get(region).is_none_or(|until| *until <= now)
                && heard.answers.get(&name(*region)).is_none_or(|(at, _)| *at + FRESH <= now)
        };
        let mut asking = JoinSet::new();
        for region in regions.iter().copied().filter(is_due) {
            let answer = spend_questions::ask(mesh, region, tenant, Subject::Key(key.to_owned()));
            asking.spawn(async move { (region, answer.await) });
        }
        let answers = asking.join_all().await;
        let mut heard = self.heard.lock();
        if heard.answers.len() >= ANSWERS_MAX {
            heard.answers.retain(|(_, of, other), _| (of.as_str(), other.as_str()) == (tenant, key));
        }
        for (region, answer) in answers {
            match answer {
                Ok(answer) => {
                    _ = heard.answers.insert(name(region), (now, spend_questions::key_spend(&answer)))
                }
                Err(_) => _ = heard.silent_until.insert(region, now + SILENT),
            }
        }
        for region in regions {
            sum += heard.answers.get(&name(region)).map(|(_, spend)| *spend).unwrap_or_default();
        }
        sum
    }
}

fn read(group: &Group, tenant: &str, key: &str, wall: Timestamp) -> Result<KeySpend, storage::Error> {
    let view = group.latest();
    let row = read_key_spend(&view, tenant, key);
    view.check()?;
    Ok(row.map(|row| row.spend(group.now().unwrap_or(wall))).unwrap_or_default())
}
