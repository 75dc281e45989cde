//! Named conversations: who adds to them, and how they are removed.

use std::{collections::BTreeMap, sync::Arc};

use ids::{Digest, RegionId, Seq, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Chunk, Command, ConversationRow, Durability, Exchange, Failure, FailureClass, History,
    IfLocked, Input, Key, Lock, MACHINE_VERSION, MemoryTables, Outcome, Pause, Read as _, Refusal, Reply,
    Resolution, ResolveStep, SessionLimits, SessionStatus, StartSession, Value, apply, check_chunks,
    conversation_lock, pending_effects, read_conversation, read_exchange, split_value,
};

const SOURCE: &str = "name: w
retention: 1s
conversation: {name: c}
steps:
  - {id: a, agent: {role: r, prompt: p, conversation: true}}
  - {id: b, value: '1'}
";
const RETENTION_MS: u64 = 10_000;

fn session(unique: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), unique)
}

fn failed() -> Resolution {
    let failure = Failure::new(FailureClass::Permanent, "broken", "it broke");
    Resolution::Failed { failure, random: 0, pause: Pause::default() }
}

struct Shard {
    tables: MemoryTables,
    now: Timestamp,
    definition: Digest,
}

impl Shard {
    fn new() -> Self {
        let definition = Arc::new(workflow::compile("w", SOURCE).unwrap());
        let mut shard = Self {
            tables: MemoryTables::default(),
            now: Timestamp::from_millis(1),
            definition: definition.hash,
        };
        shard.run(Command::Finalize { machine_version: MACHINE_VERSION }).unwrap();
        shard.run(Command::PutDefinition(definition)).unwrap();
        shard.run(Command::Tally).unwrap();
        shard
    }

    fn run(&mut self, command: Command) -> Result<Outcome, Refusal> {
        let output = apply(&mut self.tables, &Input { now: self.now, command });
        crate::tenants::check_tallies(&self.tables);
        match output.outcome {
            Outcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        }
    }

    fn start(&mut self, unique: u128) {
        let lock = Lock { key: conversation_lock("c"), limit: 1, if_locked: IfLocked::Wait, hold_ms: 0 };
        let start = StartSession {
            version: 0,
            session: session(unique),
            tenant: "t".into(),
            workflow: "w".into(),
            definition: self.definition,
            input: "{}".into(),
            labels: vec![],
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission { lock: Some(lock), ..Admission::default() },
        };
        self.run(Command::StartSession(Arc::new(start))).unwrap();
    }

    /// The command that resolves the only pending step.
    fn resolving(&self, resolution: Resolution) -> Command {
        let [work] = pending_effects(&self.tables, None, 2).0[..] else {
            panic!("expected one pending step")
        };
        let (session, step, dispatch) = (work.session, work.step, work.dispatch);
        Command::ResolveStep(ResolveStep {
            session,
            step,
            dispatch,
            started_at: self.now,
            resolution,
            report: None,
        })
    }

    fn resolve(&mut self, resolution: Resolution) -> Result<Outcome, Refusal> {
        self.run(self.resolving(resolution))
    }

    fn row(&self) -> Option<ConversationRow> {
        read_conversation(&self.tables, "t", "c")
    }

    /// A reply of a model that was sent only the last exchange.
    fn reply(&self, question: Value) -> Resolution {
        let row = self.row().unwrap_or_default();
        Resolution::Replied(Box::new(Reply {
            output: "\"a\"".into(),
            exchange: Exchange { question, answer: "\"a\"".into(), tokens: 1 },
            conversation: row.id,
            context_from: row.exchanges,
            retention_ms: RETENTION_MS,
            notes: machine::Notes::default(),
        }))
    }

    /// Runs a whole session.
    fn say(&mut self, unique: u128, question: Value) {
        self.start(unique);
        self.resolve(self.reply(question)).unwrap();
        self.resolve(Resolution::Completed("1".into())).unwrap();
    }

    fn delete(&mut self, id: u64) {
        self.run(Command::DeleteConversation { tenant: "t".into(), name: "c".into(), id }).unwrap();
    }

    /// Fires all timers that are due after this long.
    fn wait(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        while self.run(Command::FireTimers) == Ok(Outcome::Fired { more: true }) {}
        assert_eq!(check_chunks(&self.tables), Ok(()));
    }

    /// The number of all rows of conversations.
    fn rows(&self) -> usize {
        let is_of_conversation =
            |key: &Key| matches!(key, Key::Conversation(..) | Key::Exchange(..) | Key::ConversationTimer(..));
        self.tables.iter().filter(|(key, _)| is_of_conversation(key)).count()
    }
}

#[test]
fn sessions_take_turns_and_each_answer_is_added_once() {
    let mut shard = Shard::new();
    for unique in 1..=3 {
        shard.start(unique);
    }
    let first = shard.resolving(shard.reply("1".into()));
    shard.run(first.clone()).unwrap();
    assert!(matches!(shard.run(first), Err(Refusal::Stale { .. })));
    // The first session fails after its answer, the second before it, and the third is canceled.
    shard.resolve(failed()).unwrap();
    shard.resolve(failed()).unwrap();
    let late = shard.resolving(shard.reply("3".into()));
    shard.run(Command::Cancel { session: session(3), reason: String::new() }).unwrap();
    assert_eq!(shard.run(late), Err(Refusal::Ended(session(3))));
    assert_eq!(shard.row().unwrap().exchanges, 1);

    shard.run(Command::Retry { session: session(1) }).unwrap();
    shard.resolve(Resolution::Completed("1".into())).unwrap();
    assert_eq!(shard.tables.session(session(1)).unwrap().status, SessionStatus::Completed);
    shard.run(Command::Retry { session: session(2) }).unwrap();
    shard.resolve(shard.reply("2".into())).unwrap();
    let authors = [1, 2, 3].map(|number| read_exchange(&shard.tables, 1, number).map(|row| row.session));
    assert_eq!(authors, [Some(session(1)), Some(session(2)), None]);
    assert_eq!(read_conversation(&shard.tables, "other", "c"), None);
}

#[test]
fn a_copy_of_a_session_adds_nothing() {
    let mut shard = Shard::new();
    shard.say(1, "1".into());
    let before = shard.row();
    let events: Vec<_> = (0..).map_while(|seq| shard.tables.event(session(1), Seq(seq))).collect();
    for (unique, count) in [(2, events.len()), (3, 1)] {
        let history = Arc::new(History {
            lock: None,
            budgets: Vec::new(),
            origin: session(1),
            labels: vec![],
            limits: SessionLimits::default(),
            events: events[..count].to_vec(),
            items: BTreeMap::new(),
        });
        let (session, durability) = (session(unique), Durability::Local);
        shard
            .run(Command::ImportSession { session, tenant: "t".into(), history, durability, version: 0 })
            .unwrap();
    }
    assert_eq!(shard.resolve(shard.reply("3".into())), Err(Refusal::WrongResolution));
    assert_eq!((shard.row(), shard.rows()), (before, 3));
}

#[test]
fn chunks_outlive_their_session_until_the_conversation_expires() {
    let mut shard = Shard::new();
    let text: Value = format!("{:?}", (0..100_000).collect::<Vec<u32>>()).into();
    let (manifest, chunks) = split_value(&text);
    shard.start(1);
    assert!(matches!(shard.resolve(shard.reply(manifest.clone())), Err(Refusal::MissingChunk(_))));
    shard.resolve(failed()).unwrap();
    for chunk in &chunks {
        shard.run(Command::PutChunk(Chunk::new(chunk.clone()))).unwrap();
    }
    shard.say(2, manifest.clone());
    shard.wait(RETENTION_MS - 1);
    assert_eq!(shard.tables.session(session(2)), None);
    shard.say(3, manifest);
    shard.wait(RETENTION_MS - 1);
    let question = read_exchange(&shard.tables, 1, 1).unwrap().exchange.question;
    assert!(shard.tables.content(&question) == Some(text));
    assert_eq!(shard.tables.shard().chunks, chunks.len() as u64);
    shard.wait(1);
    assert_eq!((shard.rows(), shard.tables.shard().chunks), (0, 0));
}

#[test]
fn a_deleted_conversation_goes_in_steps_and_spares_its_successor() {
    let mut shard = Shard::new();
    for unique in 1..=600 {
        shard.say(unique, "1".into());
    }
    assert_eq!(shard.row().unwrap().context_from, 599);
    shard.start(601);
    let begun_before = shard.reply("2".into());
    shard.delete(1);
    assert_eq!(shard.row(), None);
    shard.resolve(begun_before).unwrap();
    shard.delete(1);

    assert_eq!(shard.run(Command::FireTimers), Ok(Outcome::Fired { more: true }));
    assert!((300..600).contains(&shard.rows()), "{}", shard.rows());
    shard.wait(0);
    let row = shard.row().unwrap();
    assert_eq!((row.id, row.exchanges, row.context_from, shard.rows()), (2, 1, 1, 3));
}

/// A task that is started in the conversation.
const TASK: &str = "name: w\nsteps: [{id: t, task: {queue: q}}]\n";

impl Shard {
    fn with_workflow(source: &str) -> Self {
        let (mut shard, definition) = (Self::new(), Arc::new(workflow::compile("w", source).unwrap()));
        shard.definition = definition.hash;
        shard.run(Command::PutDefinition(definition)).unwrap();
        shard
    }

    /// The sessions whose work is given out.
    fn working(&self) -> Vec<SessionId> {
        pending_effects(&self.tables, None, 9).0.iter().map(|work| work.session).collect()
    }

    /// Lets the working task wait for a person.
    fn ask(&mut self) {
        let (name, title, value) = ("ask".into(), "May I?".into(), Some("1".into()));
        let wait =
            machine::NewWait { name, kind: machine::WaitKind::Question, for_ms: 0, title, value, role: None };
        self.resolve(Resolution::Opened(Box::new(machine::Opening { wait, child: None }))).unwrap();
        self.resolve(Resolution::Waiting { closed: vec![] }).unwrap();
    }

    /// Lets the working task wait for a new child, which runs the same workflow.
    fn call(&mut self, unique: u128) {
        let (name, kind) = ("call".into(), machine::WaitKind::Child(session(unique)));
        let wait = machine::NewWait { name, kind, for_ms: 0, title: "w".into(), value: None, role: None };
        let child = Some(machine::ChildStart {
            session: session(unique),
            workflow: "w".into(),
            version: 0,
            definition: self.definition,
            input: "{}".into(),
            labels: vec![],
            branch: 7,
            budget: None,
        });
        let waiting = self.resolving(Resolution::Waiting { closed: vec![] });
        self.resolve(Resolution::Opened(Box::new(machine::Opening { wait, child }))).unwrap();
        self.run(waiting).unwrap();
    }

    fn withdraw(&mut self, unique: u128, by: u128) -> Result<Outcome, Refusal> {
        let definition = self.tables.definition(self.definition).unwrap();
        let (asking, step, question) = machine::open_approvals(&self.tables, session(unique), &definition)[0];
        let approval = machine::Approval::withdrawal(session(by), question, "never mind".into());
        self.run(Command::Approve { session: asking, step: Some(step), approval })
    }

    fn unfinished(&self) -> Vec<SessionId> {
        machine::unfinished_turns(&self.tables, "t", "c", 9)
    }
}

#[test]
fn a_turn_that_waits_for_a_person_lets_others_pass_and_then_goes_first() {
    let mut shard = Shard::with_workflow(TASK);
    for unique in 1..=3 {
        shard.wait(1);
        shard.start(unique);
    }
    shard.ask();
    assert_eq!((shard.working(), shard.unfinished()), (vec![session(2)], vec![session(1)]));
    assert_eq!(machine::open_turns(&shard.tables, "t", "c", 9), [2, 3, 1].map(session));
    shard.withdraw(1, 2).unwrap();
    assert_eq!((shard.working(), shard.unfinished()), (vec![session(2)], vec![session(1)]));
    for next in [vec![session(1)], vec![session(3)], vec![]] {
        shard.resolve(shard.reply("1".into())).unwrap();
        assert_eq!(shard.working(), next);
    }
    let authors = [1, 2, 3].map(|number| read_exchange(&shard.tables, 1, number).unwrap().session);
    assert_eq!(authors, [2, 1, 3].map(session));
    let sent = [2, 1, 3].map(|number| read_exchange(&shard.tables, 1, number).unwrap().sent_at);
    assert!(sent.is_sorted_by(|one, next| one < next), "{sent:?}");

    // Canceled while it is aside, and while it is in line again.
    for (unique, is_in_line) in [(10, false), (20, true)] {
        shard.start(unique);
        shard.ask();
        shard.start(unique + 1);
        if is_in_line {
            shard.withdraw(unique, unique + 1).unwrap();
        }
        shard.run(Command::Cancel { session: session(unique), reason: String::new() }).unwrap();
        shard.resolve(shard.reply("1".into())).unwrap();
    }
    let is_of_lock = |key: &Key| matches!(key, Key::Lock(..) | Key::LockPlace(..) | Key::Queued(_));
    assert_eq!(shard.tables.iter().filter(|(key, _)| is_of_lock(key)).count(), 0);
}

#[test]
fn a_turn_lets_others_pass_while_its_descendant_waits_for_a_person() {
    let mut shard = Shard::with_workflow(TASK);
    shard.start(1);
    shard.start(2);
    shard.call(11);
    shard.call(12);
    assert_eq!((shard.working(), shard.unfinished()), (vec![session(12)], vec![]));
    shard.ask();
    assert_eq!((shard.working(), shard.unfinished()), (vec![session(2)], vec![session(1)]));

    shard.withdraw(1, 2).unwrap();
    assert_eq!(shard.working(), [session(2), session(12)]);
    // The end of its child gives the turn work, for which it needs the conversation.
    shard.run(Command::Cancel { session: session(11), reason: String::new() }).unwrap();
    assert_eq!(shard.working(), [session(2)]);
    shard.resolve(shard.reply("1".into())).unwrap();
    assert_eq!(shard.working(), [session(1)]);
}

#[test]
fn a_withdrawal_needs_no_role() {
    let steps = "[{id: v, value: '1'}, {id: w, wait: {approval: v, by: {role: admin}}}]";
    let mut shard = Shard::with_workflow(&format!("name: w\nsteps: {steps}\n"));
    shard.start(1);
    shard.start(2);
    shard.resolve(Resolution::Completed("1".into())).unwrap();
    assert_eq!(shard.working(), [session(2)]);
    shard.withdraw(1, 2).unwrap();
    assert_eq!(shard.tables.session(session(1)).unwrap().status, SessionStatus::Failed);
}

#[test]
fn notes_change_with_the_exchange_and_go_with_the_conversation() {
    let mut shard = Shard::with_workflow(TASK);
    for (unique, context_from, state, summary) in
        [(1, 1, Some(r#"{"a":1}"#), None), (2, 2, None, Some(r#""new""#)), (3, 1, None, Some(r#""old""#))]
    {
        shard.start(unique);
        let Resolution::Replied(mut reply) = shard.reply("1".into()) else { panic!("no reply") };
        reply.context_from = context_from;
        reply.notes = machine::Notes { state: state.map(Value::from), summary: summary.map(Value::from) };
        shard.resolve(Resolution::Replied(reply)).unwrap();
    }
    let notes = machine::read_notes(&shard.tables, 1);
    assert_eq!((notes.state, notes.summary), (Some(r#"{"a":1}"#.into()), Some(r#""new""#.into())));
    shard.delete(1);
    shard.wait(0);
    assert_eq!(shard.rows(), 0);
}
