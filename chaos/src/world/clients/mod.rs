//! The load. Each file has the clients of one kind of resource, and says what they check. They run until the load
//! stops, and repeat every call until it is answered, so any refusal that they do not expect is a violation.

mod approvals;
mod budget;
mod calls;
mod conversations;
mod deletions;
mod locks;
mod memory;
mod schedule;
mod starts;
pub(super) mod streams;
mod tokens;
mod workers;

use futures_util::{FutureExt as _, future::try_join_all};
use sdk::worker;

use self::workers::Workers;
pub(super) use self::{
    conversations::{message, workflow as chat_workflow},
    memory::write_record,
    starts::{WORKFLOW, workflow},
};
use super::{call::Call, load::Load, promises::Promises, vendor::VendorLog, wait::until};
use crate::launcher::NAMES;

/// What the clients count, other than starts and the use of the budget.
const KINDS: [&str; 9] = [
    approvals::KIND,
    calls::KIND,
    conversations::KIND,
    deletions::KIND,
    locks::SESSIONS,
    locks::LEASES,
    memory::KIND,
    streams::KIND,
    tokens::KIND,
];

pub(super) struct Clients<'a> {
    load: &'a Load,
    vendor: VendorLog,
    promises: Promises<'a>,
    workers: Workers,
    /// The session that holds a lock from before the first fault until after the last.
    holder: String,
}

impl<'a> Clients<'a> {
    /// Applies the workflows, and stores what has to last for the whole run.
    pub(super) async fn set_up(load: &'a Load, vendor: VendorLog) -> anyhow::Result<Self> {
        let mut workflows = vec![workflow(1), approvals::workflow(), chat_workflow(), streams::workflow()];
        workflows.extend([memory::workflow(), schedule::workflow()]);
        workflows.extend(calls::workflows());
        for (router, workflow) in workflows.into_iter().enumerate() {
            load.must(router, &Call::post("/v1/workflows", workflow)).await?;
        }
        let promises = Promises::new(load);
        schedule::set_up(load).await?;
        let holder = locks::hold(load, &promises).await?;
        let workers = Workers::set_up(load).await?;
        Ok(Self { load, vendor, promises, workers, holder })
    }

    /// Runs the workers. Returns only if one gives up.
    pub(super) async fn serve(&self) -> Result<(), worker::Error> {
        self.workers.serve(self.load).await
    }

    /// Runs all other clients until the load stops.
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let Self { load, vendor, promises, .. } = self;
        let mut clients = vec![
            budget::spend(load, vendor).boxed_local(),
            conversations::talk(load, promises).boxed_local(),
            locks::compete_with_leases(load).boxed_local(),
            locks::compete_with_sessions(load).boxed_local(),
            tokens::create_and_revoke(load, promises).boxed_local(),
        ];
        for region in 0..NAMES.len() {
            clients.extend([
                approvals::decide(load, promises, region).boxed_local(),
                calls::run_chains(load, vendor, region).boxed_local(),
                deletions::delete_sessions(load, promises, region).boxed_local(),
                memory::remember(load, promises, region).boxed_local(),
                starts::repeat_starts(load, region).boxed_local(),
                streams::follow_sessions(load, region).boxed_local(),
            ]);
        }
        try_join_all(clients).await.map(drop)
    }

    /// Checks the latest promises, and waits until every kind of client has had a further success.
    pub(super) async fn until_going_on(&self) -> anyhow::Result<()> {
        let load = self.load;
        let budget = load.is_finalized.get().then_some(budget::KIND);
        let kinds = KINDS.into_iter().chain(starts::KINDS).chain(budget);
        let before: Vec<(&str, u64)> = kinds.map(|kind| (kind, load.count(kind))).collect();
        self.promises.check_new().await?;
        schedule::until_next_slot(load).await?;
        until("all clients to go on", async || {
            let stuck: Vec<_> = before.iter().filter(|(kind, count)| load.count(kind) == *count).collect();
            anyhow::ensure!(stuck.is_empty(), "there are no further {stuck:?}");
            Ok(())
        })
        .await
    }

    /// The checks that remain once the load has stopped.
    pub(super) async fn judge(&self) -> anyhow::Result<()> {
        self.promises.check_all().await?;
        locks::release(self.load, &self.holder).await?;
        self.workers.judge(self.load).await?;
        schedule::judge(self.load).await
    }
}
