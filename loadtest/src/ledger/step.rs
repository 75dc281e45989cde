//! Applies the sessions of [`crate::peers`] to a shard with the ledger, and to one at the feature level before it.
//! With the ledger, each call also passes through the journal of calls.
//!
//! The difference includes the other features of that level, so the ledger itself costs at most that much.

use std::{collections::VecDeque, path::Path, sync::Arc};

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use ids::{RegionId, Seq, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Call, Charge, Command, Definition, Durability, Effect, Feature, Input, Outcome, Pricing,
    Report, Resolution, ResolveStep, SessionLimits, StartSession, Usage, Work, ledger::LedgerUpdate,
};
use serde_json::json;
use storage::{CallJournal, StateDb, StateOptions, UnrecordedCall};
use tempfile::TempDir;

use crate::{
    cpu,
    peers::{
        orchestra::{WEEK, workflow},
        work::{self, STEPS, TURNS},
    },
};

const SHARD: ShardId = ShardId(0);
/// The defaults of a node.
const OPTIONS: StateOptions = StateOptions { block_cache_bytes: 64 << 20, cached_rows: 32_768 };
/// The sessions that are under way in the shard: its share of 256 clients.
const CONCURRENT: usize = 64;
/// The commands that are applied together.
const BATCH: usize = 8;
/// The sessions of a turn. By the shard's clock, they take a minute, so each turn has 60 ticks and folds its cells.
const SESSIONS: usize = 600;
const MICROS_PER_STEP: u64 = 60_000_000 / (SESSIONS * STEPS) as u64;
const MICROS_PER_TICK: u64 = 1_000_000;
/// The measured turns at each level.
const ROUNDS: usize = 12;

/// A command that is due, with the number of its session and of the model's answers in that so far.
struct Due {
    command: Command,
    session: usize,
    answers: usize,
}

struct Shard {
    state: StateDb,
    journal: CallJournal,
    definition: Arc<Definition>,
    has_ledger: bool,
    now: Timestamp,
    started: usize,
    _directory: TempDir,
}

impl Shard {
    fn open(directory: &Path, level: u32) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir_in(directory)?;
        let definition = workflow::compile("reader", &workflow(WEEK)).map_err(|error| anyhow!("{error}"))?;
        let (state, definition) = (StateDb::open(directory.path(), OPTIONS)?, Arc::new(definition));
        let (now, mut batch) = (Timestamp::from_millis(1_800_000_000_000), state.batch(SHARD));
        for command in
            [Command::Finalize { machine_version: level }, Command::PutDefinition(Arc::clone(&definition))]
        {
            apply(&mut batch, now, command)?;
        }
        batch.commit(b"applied")?;
        Ok(Self {
            state,
            journal: CallJournal::open(directory.path())?.0,
            definition,
            has_ledger: Feature::Ledger.is_in(level),
            now,
            started: 0,
            _directory: directory,
        })
    }

    fn start(&self, session: usize) -> Due {
        let command = Command::StartSession(Arc::new(StartSession {
            session: SessionId::new(RegionId(0), SHARD, session as u128 + 1),
            tenant: "default".into(),
            workflow: self.definition.name.clone(),
            version: 1,
            definition: self.definition.hash,
            input: json!({"question": work::text(session, 0)}).to_string().into(),
            labels: Vec::new(),
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        }));
        Due { command, session, answers: 0 }
    }

    /// What a worker or the model answers.
    fn resolve(&self, work: Work, session: usize, answers: usize) -> Due {
        let answers = answers + usize::from(!work.external);
        let resolution = if work.external || answers == TURNS {
            Resolution::Completed(json!(work::text(session, answers)).to_string().into())
        } else {
            let answer = Bytes::from_static(br#"{"calls":[{"id":"call_1","tool":"read","arguments":"{}"}]}"#);
            Resolution::Called { answer, calls: vec![0] }
        };
        // Durations spread over many buckets of a histogram, as those of real models do.
        let latency_ms = ((session * TURNS + answers) * 7_919 % 20_000) as u64;
        let report = (!work.external).then(|| Box::new(self.report(latency_ms)));
        if let Some(report) = report.as_ref().filter(|_| self.has_ledger) {
            self.journal(work, &report.calls);
        }
        let started_at = Timestamp(self.now.0 - 1_000 * latency_ms);
        let Work { step, dispatch, .. } = work;
        let resolve = ResolveStep { session: work.session, step, dispatch, started_at, resolution, report };
        Due { command: Command::ResolveStep(resolve), session, answers }
    }

    /// Writes a call and clears it, as a node does before its request and after its outcome.
    fn journal(&self, Work { session, step, dispatch, .. }: Work, calls: &[Call]) {
        let command = Command::CountStopped { session, step, calls: calls.to_vec() }.once(session, 1, 0);
        let (slot, outcome) = (self.journal.take_slot(), Some((dispatch, Seq(0))));
        self.journal.write(&slot, &UnrecordedCall { shard: SHARD, command, outcome });
        self.journal.clear(slot);
    }

    fn report(&self, latency_ms: u64) -> Report {
        let usage = Usage { tokens_in: 10_000, tokens_out: 50, cost_microusd: 10_100 };
        let charge =
            self.has_ledger.then(|| Charge { usage, pricing: Pricing::Configured, ..Charge::default() });
        let call =
            Call { provider: "vendor".into(), model: "m".into(), latency_ms, charge, ..Call::default() };
        Report { provider: "vendor".into(), model: "m".into(), usage, calls: vec![call], ..Report::default() }
    }

    /// Runs sessions to their ends, and writes their rows to the disk. Returns the processor time per step in µs.
    fn turn(&mut self, sessions: usize) -> anyhow::Result<f64> {
        let (before, end, mut steps) = (cpu::own_seconds()?, self.started + sessions, 0_u32);
        let mut queue = VecDeque::new();
        while self.started < end || !queue.is_empty() {
            while self.started < end && queue.len() < CONCURRENT {
                queue.push_back(self.start(self.started));
                self.started += 1;
            }
            let (mut batch, last) = (self.state.batch(SHARD), self.now);
            self.now = Timestamp(last.0 + MICROS_PER_STEP * BATCH.min(queue.len()) as u64);
            batch.reserve(BATCH);
            if self.has_ledger && self.now.0 / MICROS_PER_TICK > last.0 / MICROS_PER_TICK {
                let tick = LedgerUpdate::Tick { tick_ms: 2_000, labels: Vec::new(), counts_gap: true };
                apply(&mut batch, self.now, Command::Ledger(Box::new(tick)))?;
            }
            for _ in 0..BATCH {
                let Some(Due { command, session, answers }) = queue.pop_front() else { break };
                for effect in apply(&mut batch, self.now, command)? {
                    if let Effect::Dispatch(work) = effect {
                        queue.push_back(self.resolve(work, session, answers));
                        steps += 1;
                    }
                }
            }
            batch.commit(b"applied")?;
        }
        self.state.flush()?;
        ensure!(steps as usize == sessions * STEPS, "{sessions} sessions have had {steps} steps");
        Ok((cpu::own_seconds()? - before) * 1e6 / f64::from(steps))
    }
}

fn apply(batch: &mut storage::Batch<'_>, now: Timestamp, command: Command) -> anyhow::Result<Vec<Effect>> {
    let output = machine::apply(batch, &Input { now, command });
    ensure!(!matches!(output.outcome, Outcome::Refused(_)), "a command was refused: {:?}", output.outcome);
    Ok(output.effects)
}

/// For each round, the processor time per step in µs, without the ledger and with it. Each goes first in half of the
/// rounds, which cancels out a drift of the machine's speed.
pub(super) fn alternate(directory: &Path) -> anyhow::Result<Vec<[f64; 2]>> {
    let level = Feature::Ledger.level();
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        let mut micros = [0.0; 2];
        for side in [round % 2, 1 - round % 2] {
            // A new database, so that no compaction of one turn runs during another.
            let mut shard = Shard::open(directory, [level - 1, level][side])?;
            shard.turn(CONCURRENT)?;
            micros[side] = shard.turn(SESSIONS)?;
        }
        rounds.push(micros);
    }
    Ok(rounds)
}

#[cfg(test)]
mod tests {
    use machine::ledger::read_calls;

    use super::*;

    #[test]
    fn only_the_shard_with_the_ledger_has_a_row_for_each_call() {
        let (temp, level) = (tempfile::tempdir().unwrap(), Feature::Ledger.level());
        for (level, calls) in [(level - 1, 0), (level, 3 * TURNS)] {
            let mut shard = Shard::open(temp.path(), level).unwrap();
            let began = shard.now;
            shard.turn(3).unwrap();
            let rows =
                read_calls(&shard.state.view(SHARD), began..shard.now.plus_millis(1), None, None, 1_000);
            assert_eq!(rows.len(), calls, "level {level}");
        }
    }
}
