//! Reports to the witness what this node uses and wants, and takes the shares that it grants.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use geo::Report;
use hashbrown::HashSet;
use mesh::{Mesh, Patience};
use proto::peer::{SharesAnswer, SharesQuestion, witness_answer, witness_question};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::{
    account::Account,
    budgets::Spend,
    handle::Shares,
    resource::{Kind, Meter, Resource},
    wire,
};

/// Pause between two rounds. A recall reaches a node with its next one.
const PAUSE: Duration = Duration::from_millis(200);
/// The same while a request waits.
const WAITING_PAUSE: Duration = Duration::from_millis(40);
/// The least pause, in which more requests gather.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// Number of resources without demand that are reported after each [`PAUSE`], in turn.
const SWEPT_PER_ROUND: usize = 128;
const PATIENCE: Patience = Patience { next_after: Duration::from_secs(1), timeout: Duration::from_secs(3) };

/// The rounds of a node while its cluster owns the region.
struct Rounds<'a> {
    shares: &'a Shares,
    mesh: &'a Mesh,
    holder: u64,
    round: u64,
    /// The limited resources whose turn has not come yet.
    unswept: Vec<Resource>,
    next_sweep: Duration,
    is_failing: bool,
}

type Reports = Vec<(Resource, Arc<Account>, Report)>;

impl Shares {
    /// Keeps the shares up to date, for as long as it is polled.
    pub async fn run(self: Arc<Self>) {
        let (Some(mesh), Some(catalog)) = (&self.mesh, self.catalog()) else { return };
        loop {
            let mut rounds = Rounds {
                shares: &self,
                mesh,
                holder: rand::random(),
                round: 0,
                unswept: Vec::new(),
                next_sweep: Duration::ZERO,
                is_failing: false,
            };
            while catalog.is_owned() {
                let mut pause = PAUSE;
                if catalog.may_act() {
                    self.acting_since.lock().get_or_insert_with(|| self.clock.boot());
                    if self.are_supported() {
                        pause = rounds.next().await;
                    }
                }
                sleep(PAUSE_MIN).await;
                let _ = timeout(pause, self.wanted.notified()).await;
            }
            *self.acting_since.lock() = None;
            self.accounts.lock().values().for_each(|account| account.forget());
            sleep(WAITING_PAUSE).await;
        }
    }
}

impl Rounds<'_> {
    /// Asks the witness, if there is anything to say. Returns the pause before the next round.
    async fn next(&mut self) -> Duration {
        let sent = self.shares.clock.boot();
        let (reports, has_defaults) = self.gather(sent);
        if reports.is_empty() && !has_defaults {
            return PAUSE;
        }
        let answer = self.ask(&reports).await;
        match &answer {
            Ok(_) => self.shares.is_declined.store(false, Ordering::Relaxed),
            Err(status) if status.code() == Code::Unimplemented => {
                self.shares.is_declined.store(true, Ordering::Relaxed);
            }
            Err(_) if self.is_failing => {}
            Err(status) => tracing::warn!(
                error = status.message(),
                "the witness grants no shares of budgets, quotas and limits of queues; what needs one waits"
            ),
        }
        self.is_failing = answer.is_err();
        match answer {
            Ok(answer) => self.accept(sent, &reports, answer),
            Err(_) => {
                for (_, account, _) in &reports {
                    account.set_due(true);
                }
                PAUSE
            }
        }
    }

    /// The reports of this round, and whether the witness may ask for others even if there are none.
    fn gather(&mut self, now: Duration) -> (Reports, bool) {
        let (shares, spend) = (self.shares, Spend(self.shares));
        let installed: Vec<_> = shares.meters.lock().iter().filter_map(Weak::upgrade).collect();
        let mut meters: Vec<&dyn Meter> = vec![&spend];
        for meter in &installed {
            meters.push(meter.as_ref());
        }
        if now >= self.next_sweep {
            self.next_sweep = now + PAUSE;
            self.sweep(&meters);
        }
        let due: Vec<(Resource, Arc<Account>)> = {
            let accounts = shares.accounts.lock();
            let due = accounts.iter().filter(|(_, account)| account.set_due(false));
            due.map(|(resource, account)| (resource.clone(), Arc::clone(account))).collect()
        };
        let mut reports = Vec::new();
        for (resource, account) in due {
            let read = || meters.iter().find_map(|meter| meter.read(&resource).transpose()).transpose();
            match account.report(now, read) {
                Ok(report) => reports.extend(report.map(|report| (resource, account, report))),
                Err(_) => _ = account.set_due(true),
            }
        }
        (reports, meters.iter().any(|meter| meter.has_defaults()))
    }

    /// Makes the next resources due. Their use changes without a request too, as when sessions end.
    fn sweep(&mut self, meters: &[&dyn Meter]) {
        if self.unswept.is_empty() {
            self.unswept = meters.iter().flat_map(|meter| meter.limited()).collect();
            let limited: HashSet<&Resource> = self.unswept.iter().collect();
            self.shares.accounts.lock().retain(|resource, account| {
                limited.contains(resource) || Arc::strong_count(account) > 1 || account.is_due()
            });
        }
        for resource in self.unswept.drain(self.unswept.len().saturating_sub(SWEPT_PER_ROUND)..) {
            self.shares.account(&resource).set_due(true);
        }
    }

    async fn ask(&mut self, reports: &Reports) -> Result<SharesAnswer, Status> {
        self.round += 1;
        let question = SharesQuestion {
            region: self.shares.region.0.into(),
            holder: self.holder,
            round: self.round,
            regions: self.mesh.layout().regions.keys().map(|region| region.0.into()).collect(),
            reports: reports.iter().map(|(resource, _, report)| wire::report(resource, *report)).collect(),
        };
        match self.mesh.ask_witness(witness_question::Body::Shares(question), PATIENCE).await? {
            witness_answer::Body::Shares(answer) if answer.grants.len() == reports.len() => Ok(answer),
            _ => Err(Status::internal("expected a grant for each report")),
        }
    }

    fn accept(&self, sent: Duration, reports: &Reports, answer: SharesAnswer) -> Duration {
        let (now, mut pause) = (self.shares.clock.boot(), PAUSE);
        for ((resource, account, report), grant) in reports.iter().zip(answer.grants) {
            let grant = wire::to_grant(grant);
            account.accept((sent, now), report, grant);
            if grant.share > report.held && matches!(resource.kind, Kind::Queue(_)) {
                self.shares.raised.send_replace(());
            }
            if grant.is_recall {
                pause = Duration::ZERO;
            } else if account.has_waiters() {
                pause = pause.min(WAITING_PAUSE);
            }
        }
        for resource in answer.asked.into_iter().filter_map(wire::to_resource) {
            if !self.shares.account(&resource).set_due(true) {
                pause = pause.min(WAITING_PAUSE);
            }
        }
        pause
    }
}
