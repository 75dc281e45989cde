//! The command `chaos sizes`: an agent reads a large PDF and calls a tool in each of many turns. Meanwhile leaders are
//! killed, and another region takes over. Then the session is backed up and restored, exported and imported, and
//! removed. Its bytes are compared at each station. Everything runs on loopback, so no run needs root.

mod conversation;
mod copies;
pub mod events;
mod pdf;
mod regions;
mod space;

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use ids::SessionId;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use testkit::{Cluster, ScriptedVendor, WithLogs as _, free_address};
use tokio::{task::JoinSet, time::Instant};

use self::{
    conversation::{Conversation, RESULT_BYTES},
    regions::{NODE_CONFIG, Regions},
};
use crate::{Verdict, scratch};

/// Timeout for the end of the session after its last turn.
const END_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of leaders that are killed before the takeover.
const KILLS: usize = 2;
/// A fault comes at most this many milliseconds after the model has answered, so it can hit any part of a turn.
const FAULT_DELAY_MS: u64 = 40;

/// The arguments of the command.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Seed for the content, and for the timing of the faults.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Size of the PDF in MiB.
    #[arg(long, value_parser = clap::value_parser!(u16).range(2..=40), default_value_t = 20)]
    pub mib: u16,
    /// Number of turns that call the tool.
    #[arg(long, value_parser = clap::value_parser!(u16).range(8..=999), default_value_t = 500)]
    pub turns: u16,
    /// Promote a standby of one node by hand. Otherwise it has three, and a witness lets it take over.
    #[arg(long)]
    pub by_hand: bool,
}

/// Makes one run, with its data in the system's temporary directory. The first violation ends it.
///
/// # Errors
///
/// That directory cannot be written.
pub async fn run(options: Options) -> anyhow::Result<Verdict> {
    let Options { seed, mib, turns, by_hand } = options;
    let (temp, pdf) = (scratch::directory("sizes")?, pdf::generate(seed, usize::from(mib) << 20));
    let mut run = Run {
        options,
        conversation: Arc::new(Conversation::new(seed, &pdf, turns.into())),
        pdf_bytes: pdf.len() as u64,
        began: Instant::now(),
        lines: vec![format!("seed {seed}, a PDF of {mib} MiB, {turns} results of {RESULT_BYTES} bytes")],
    };
    let checked = Box::pin(run.check(temp.path())).await;
    let mut verdict = Verdict { lines: run.lines, ..Verdict::default() };
    verdict.record_error(checked);
    if !verdict.passed() {
        let by_hand = if by_hand { " --by-hand" } else { "" };
        verdict
            .lines
            .push(format!("repeat with: chaos sizes --seed {seed} --mib {mib} --turns {turns}{by_hand}"));
    }
    Ok(scratch::keep_if_failed(verdict, temp))
}

struct Run {
    options: Options,
    conversation: Arc<Conversation>,
    pdf_bytes: u64,
    began: Instant,
    /// The stations that the session has passed.
    lines: Vec<String>,
}

impl Run {
    fn record(&mut self, station: &str) {
        self.lines.push(format!("  {:.1} s: {station}", self.began.elapsed().as_secs_f64()));
    }

    async fn check(&mut self, directory: &Path) -> anyhow::Result<()> {
        let model = Arc::clone(&self.conversation);
        let vendor = ScriptedVendor::start(free_address()?, move |request| model.answer(request)).await?;
        let mut regions = Box::pin(Regions::start(directory, self.options.by_hand, &vendor.config())).await?;
        let mut workers = JoinSet::new();
        for (name, cluster) in [("first", &regions.first), ("second", &regions.second)] {
            let endpoints = cluster.members().into_iter().map(|node| cluster.grpc_url(node)).collect();
            workers.spawn(Arc::clone(&self.conversation).work(name, endpoints));
        }
        let conversed = Box::pin(self.converse(&mut regions)).await;
        let id =
            conversed.with_logs(|| [&regions.first, &regions.second].map(Cluster::log_tails).concat())?;
        let owner = &regions.second;
        self.compare(owner, &id, "the new owner").await?;

        let config = format!("{NODE_CONFIG}{}", vendor.config());
        let other = Box::pin(copies::restored(owner, &directory.join("restored"), &config)).await?;
        let file = directory.join("export.jsonl");
        let bytes = copies::export(owner, &id, &file).await?;
        self.record(&format!("backed up, restored, and exported as {} KiB", bytes >> 10));
        self.compare(&other, &id, "the restored node").await?;
        // Once the restored node has no chunk left, the import has to bring all of them.
        let (first, second) = tokio::try_join!(self.remove(owner, &id), self.remove(&other, &id))?;
        self.record(&format!("at the new owner, {first}"));
        self.record(&format!("at the restored node, {second}"));
        let imported = copies::import(&other, &file).await?;
        self.compare(&other, &imported, "the import").await?;
        let removed = self.remove(&other, &imported).await?;
        self.record(&format!("after the import, {removed}"));
        Ok(())
    }

    /// Runs the session to its end, with faults at even distances. Returns its id.
    async fn converse(&mut self, regions: &mut Regions) -> anyhow::Result<String> {
        let (conversation, turns) = (Arc::clone(&self.conversation), usize::from(self.options.turns));
        let mut random = StdRng::seed_from_u64(self.options.seed);
        let started =
            copies::api(&regions.first, 0)?.post("/v1/sessions", &conversation.start_request()).await?;
        let id = started["id"].as_str().context("the response has no id")?;
        let shard = id.parse::<SessionId>().ok().context("the id is not that of a session")?.shard().0;
        let turn_before = |fault: usize| turns * fault / (KILLS + 2);
        conversation.allow(turn_before(1));
        for fault in 1..=KILLS + 1 {
            let turn = turn_before(fault);
            conversation.until_turn(turn).await?;
            let leader = regions.first.until_leader(shard).await?;
            if fault > KILLS {
                // The new owner repeats the turns that it lacks, but it needs the session.
                regions.until_copied().await?;
            }
            conversation.allow(turn_before(fault + 1));
            tokio::time::sleep(Duration::from_millis(random.random_range(0..FAULT_DELAY_MS))).await;
            if fault > KILLS {
                regions.lose_first().await?;
                self.record(&format!("the region was lost after turn {turn}, and the other took over"));
            } else {
                regions.first.kill(leader)?;
                conversation.until_turn(turn_before(fault + 1)).await?;
                regions.first.restart(leader).await?;
                regions.first.until_healthy().await?;
                conversation.check_input(&copies::api(&regions.first, leader)?, id).await?;
                self.record(&format!("the leader was killed after turn {turn}, and is back with the PDF"));
            }
        }
        conversation.allow(usize::MAX);
        conversation.until_turn(turns).await?;
        let events = copies::until_completed(&copies::api(&regions.second, 0)?, id, END_TIMEOUT).await?;
        self.record(&format!("completed with {events} events; the model got every byte in every turn"));
        Ok(id.to_owned())
    }

    /// Compares the session at every node of a cluster.
    async fn compare(&mut self, cluster: &Cluster, id: &str, station: &str) -> anyhow::Result<()> {
        for node in cluster.members() {
            let api = copies::api(cluster, node)?;
            let checked = Box::pin(self.conversation.check_session(&api, id)).await;
            checked.with_context(|| format!("{station}, node {node}"))?;
        }
        self.record(&format!("{station} has the PDF and all results, byte for byte"));
        Ok(())
    }

    async fn remove(&self, cluster: &Cluster, id: &str) -> anyhow::Result<String> {
        Box::pin(space::check_removal(cluster, id, self.pdf_bytes)).await.with_logs(|| cluster.log_tails())
    }
}
