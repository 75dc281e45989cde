//! The turns of agents: which tools their models called, and the results.

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use ids::{Digest, ScopeId, Seq, SessionId, StepId};
use machine::{EventData, Key, NodeKind, OutputRef, Read, Row, StepDetail, limits};
use offload::offload;
use providers::{ENCODED_BYTES_MAX, SharedTurn, Turn};
use quick_cache::{
    DefaultHashBuilder, OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use serde_json::Value;

use super::{
    CONVERSATION_BYTES_MAX, Error, Values,
    results::{FILES_BYTES_MAX, RESULT_BYTES_MAX, drop_files, text_len},
};

/// How the JSON of a turn begins if its request has lacked what a vendor refuses.
const OMISSIONS: &str = r#"{"left_out":"#;
/// Approximate memory of all cached conversations, in bytes.
const CACHE_BYTES: u64 = 128 << 20;
/// So few that the cache does not divide its memory into parts, of which none would have room for a long one.
const CONVERSATIONS_EXPECTED: usize = 32;
/// The part of the cache that keeps entries until others are used repeatedly. It may fill up with agents that have
/// failed, and running ones then have only the rest. It must have room for the longest conversation.
const CACHE_HOT_SHARE: f64 = 0.54;
/// Number of turns that are read without leaving the thread's other tasks to another one.
const INLINE_TURNS_MAX: usize = 8;

/// For each agent that runs, the turns before its latest one. With these, a turn reads only its own rows and those of
/// the turn before it, and its request encodes only these two.
static CONVERSATIONS: LazyLock<Conversations> = LazyLock::new(conversations);

type Conversations = Cache<(SessionId, StepId), Conversation, Size>;

fn conversations() -> Conversations {
    let mut options = OptionsBuilder::new();
    options.estimated_items_capacity(CONVERSATIONS_EXPECTED).weight_capacity(headroom::scaled(CACHE_BYTES));
    match options.hot_allocation(CACHE_HOT_SHARE).build() {
        Ok(options) => {
            Cache::with_options(options, Size, DefaultHashBuilder::default(), DefaultLifecycle::default())
        }
        // Building fails only if a size is not set.
        Err(_) => Cache::with_weighter(CONVERSATIONS_EXPECTED, CACHE_BYTES, Size),
    }
}

#[derive(Clone)]
struct Size;

impl Weighter<(SessionId, StepId), Conversation> for Size {
    fn weight(&self, _: &(SessionId, StepId), conversation: &Conversation) -> u64 {
        let encoded_bytes = conversation.bytes.min(ENCODED_BYTES_MAX);
        (conversation.bytes + encoded_bytes + conversation.file_bytes + conversation.turns.len() * 1_024)
            as u64
    }
}

/// Turns with their results, oldest first.
#[derive(Clone, Default)]
struct Conversation {
    turns: Vec<Arc<StoredTurn>>,
    /// In the cache, the hash of the event of the turn that follows. It covers all earlier events, so an entry that is
    /// out of date is never used.
    next: Digest,
    bytes: usize,
    /// The size of the files in its results, which `bytes` does not count.
    file_bytes: usize,
}

impl Conversation {
    /// Adds a turn. If the files then have no room, the oldest go until half of it is free: vendors cache the beginning
    /// of a request, so that should rarely change.
    fn push(&mut self, mut stored: StoredTurn) {
        if stored.file_bytes > FILES_BYTES_MAX {
            stored.drop_files();
        }
        self.file_bytes += stored.file_bytes;
        if self.file_bytes > FILES_BYTES_MAX {
            for older in self.turns.iter_mut().filter(|older| older.file_bytes > 0) {
                if self.file_bytes > FILES_BYTES_MAX / 2 {
                    self.file_bytes -= older.file_bytes;
                    Arc::make_mut(older).drop_files();
                }
            }
        }
        self.turns.push(Arc::new(stored));
    }
}

/// A turn, and what its event says.
#[derive(Clone, Default)]
struct StoredTurn {
    turn: SharedTurn,
    /// The [`arguments_hash`] of each call.
    hashes: Vec<u128>,
    /// The scope of its first call.
    first: ScopeId,
    previous: Option<Seq>,
    digest: Digest,
    bytes: usize,
    file_bytes: usize,
}

impl StoredTurn {
    fn drop_files(&mut self) {
        drop_files(self.turn.to_mut());
        self.file_bytes = 0;
    }
}

/// Frees the cached turns of an agent that has its answer.
pub(crate) fn forget_conversation(session: SessionId, agent: StepId) {
    CONVERSATIONS.remove(&(session, agent));
}

/// Empties the cache of conversations. Rows that cannot be read look like missing ones, so it may hold a wrong result.
pub(crate) fn forget_conversations() {
    CONVERSATIONS.clear();
}

/// Models vary the order of fields and the spaces between them, and may write nothing for no arguments.
fn arguments_hash(arguments: &str) -> u128 {
    let mut value = serde_json::from_str::<Value>(arguments).unwrap_or_else(|_| Value::from(arguments));
    value.sort_all_objects();
    machine::hash(&[&value.to_string()])
}

/// The JSON of a turn with what [`Values::omissions`] is to return, if that has room.
pub(crate) fn with_omissions(turn: Bytes, omissions: Option<Value>) -> Bytes {
    let Some((omissions, fields)) = omissions.zip(turn.strip_prefix(b"{")) else { return turn };
    let json = [format!("{OMISSIONS}{omissions},").as_bytes(), fields].concat();
    if json.len() <= limits::VALUE_BYTES_MAX { json.into() } else { turn }
}

impl<R: Read> Values<'_, R> {
    /// The turns of an agent so far, oldest first.
    ///
    /// # Errors
    ///
    /// The turns are too large, or part of them is missing.
    pub fn turns(&self, agent: StepId, detail: StepDetail) -> Result<Vec<SharedTurn>, Error> {
        let StepDetail::Turn { answered, .. } = detail else { return Ok(Vec::new()) };
        let latest = self.stored_turn(answered)?;
        let mut conversation = self.turns_before(agent, &latest)?;
        self.append(&mut conversation, latest)?;
        Ok(conversation.turns.iter().map(|stored| stored.turn.clone()).collect())
    }

    /// What the request of an agent's last turn has lacked after a refusal; null if nothing.
    pub(crate) fn omissions(&self, detail: StepDetail) -> Value {
        let StepDetail::Turn { answered, .. } = detail else { return Value::Null };
        let event = self.view.event(self.session, answered);
        let read = || {
            let json = event.as_ref()?.data.value()?.strip_prefix(OMISSIONS.as_bytes())?;
            serde_json::Deserializer::from_slice(json).into_iter::<Value>().next()?.ok()
        };
        read().unwrap_or_default()
    }

    /// The turn of an event, without its results.
    fn stored_turn(&self, seq: Seq) -> Result<StoredTurn, Error> {
        let Some(Row::Event(event, digest)) = self.view.get(&Key::Event(self.session, seq)) else {
            return Err(Error::Missing(seq));
        };
        let EventData::ToolsCalled { answer, first, previous, .. } = &event.data else {
            return Err(Error::Missing(seq));
        };
        let answer = self.view.content(answer).ok_or(Error::MissingChunk)?;
        let turn: Turn = serde_json::from_slice(&answer).map_err(|_| Error::NotJson)?;
        let hashes = turn.calls.iter().map(|call| arguments_hash(&call.arguments)).collect();
        let (first, previous, bytes) = (*first, *previous, answer.len());
        Ok(StoredTurn { turn: turn.into(), hashes, first, previous, digest, bytes, file_bytes: 0 })
    }

    fn turns_before(&self, agent: StepId, latest: &StoredTurn) -> Result<Conversation, Error> {
        let key = (self.session, agent);
        let mut cached = latest.previous.and_then(|_| CONVERSATIONS.get(&key));
        let mut cached_before = |turn: &StoredTurn| cached.take_if(|cached| cached.next == turn.digest);
        let (mut found, mut unread, mut next) = (cached_before(latest), Vec::new(), latest.previous);
        while let Some(seq) = next.filter(|_| found.is_none()) {
            let turn = self.stored_turn(seq)?;
            (found, next) = (cached_before(&turn), turn.previous);
            unread.push(turn);
        }
        let mut conversation = Conversation { next: latest.digest, ..found.unwrap_or_default() };
        if !unread.is_empty() {
            offload(unread.len().saturating_sub(INLINE_TURNS_MAX) * RESULT_BYTES_MAX, || {
                unread.into_iter().rev().try_for_each(|turn| self.append(&mut conversation, turn))
            })?;
            CONVERSATIONS.insert(key, conversation.clone());
        }
        Ok(conversation)
    }

    /// Reads the results of a turn whose calls have ended, and adds it.
    fn append(&self, conversation: &mut Conversation, mut stored: StoredTurn) -> Result<(), Error> {
        let scopes = (stored.first.0..).take(stored.turn.calls.len()).map(ScopeId);
        for scope in scopes {
            let (result, file_bytes) = self.result(scope)?;
            stored.turn.to_mut().results.push(result);
            stored.file_bytes += file_bytes;
            // At once, as a turn may have many calls.
            if stored.file_bytes > FILES_BYTES_MAX {
                drop_files(stored.turn.to_mut());
            }
        }
        conversation.bytes += stored.bytes + stored.turn.results.iter().map(text_len).sum::<usize>();
        conversation.push(stored);
        if conversation.bytes + conversation.file_bytes > CONVERSATION_BYTES_MAX {
            return Err(Error::LongConversation);
        }
        Ok(())
    }

    /// The arguments of a call in an agent's current turn, as JSON.
    pub(super) fn arguments(&self, agent: StepId, place: u16) -> Result<String, Error> {
        let row = self.view.step(self.session, agent);
        let Some(StepDetail::Turn { answered, .. }) = row.map(|row| row.detail) else {
            return Ok("null".to_owned());
        };
        let answer = self.view.event(self.session, answered).ok_or(Error::Missing(answered))?;
        let answer = answer.data.value().ok_or(Error::Missing(answered))?;
        let answer = self.view.content(answer).ok_or(Error::MissingChunk)?;
        let mut turn: Turn = serde_json::from_slice(&answer).map_err(|_| Error::NotJson)?;
        let call = turn.calls.get_mut(usize::from(place));
        Ok(call.map_or_else(|| "null".to_owned(), |call| std::mem::take(&mut call.arguments)))
    }

    /// What sets a call in an agent's current turn apart from its others: the tool, the arguments, and the lowest
    /// number that no equal call has, unless that one has failed in an earlier turn. A model that is asked again may
    /// make the same calls in another order, and repeats one that has failed although it may have had its effect.
    pub(super) fn call_identity(&self, agent: StepId, place: u16) -> Result<String, Error> {
        let row = self.view.step(self.session, agent);
        let Some(StepDetail::Turn { answered, .. }) = row.map(|row| row.detail) else {
            return Ok(String::new());
        };
        let (latest, place) = (self.stored_turn(answered)?, usize::from(place));
        let (call, hash) =
            latest.turn.calls.get(place).zip(latest.hashes.get(place)).ok_or(Error::Missing(answered))?;
        let equal_calls = |stored: &StoredTurn| -> Vec<usize> {
            let is_equal =
                |&other: &usize| stored.hashes[other] == *hash && stored.turn.calls[other].tool == call.tool;
            (0..stored.hashes.len()).filter(is_equal).collect()
        };
        let mut taken = BTreeSet::new();
        for stored in &self.turns_before(agent, &latest)?.turns {
            let numbered =
                equal_calls(stored).into_iter().zip((0_u32..).filter(|number| !taken.contains(number)));
            let succeeded = numbered.filter(|(other, _)| !stored.turn.results[*other].failed);
            let numbers: Vec<u32> = succeeded.map(|(_, number)| number).collect();
            taken.extend(numbers);
        }
        let earlier = equal_calls(&latest).partition_point(|other| *other < place);
        let number = (0_u32..).filter(|number| !taken.contains(number)).nth(earlier).unwrap_or_default();
        Ok(format!("{} {hash} {number}", call.tool))
    }

    /// The output of a completed call of an agent with the same tool and arguments as one in its current turn. It may
    /// be a manifest.
    pub(crate) fn output_of_same_call(
        &self,
        agent: StepId,
        block: u16,
        place: u16,
    ) -> Result<Option<Bytes>, Error> {
        let row = self.view.step(self.session, agent);
        let Some(StepDetail::Turn { answered, .. }) = row.map(|row| row.detail) else { return Ok(None) };
        let latest = self.stored_turn(answered)?;
        let Some(&wanted) = latest.hashes.get(usize::from(place)) else { return Ok(None) };
        let before = self.turns_before(agent, &latest)?;
        for turn in std::iter::once(&latest).chain(before.turns.iter().rev().map(|turn| &**turn)) {
            for (scope, _) in
                (turn.first.0..).map(ScopeId).zip(&turn.hashes).filter(|(_, hash)| **hash == wanted)
            {
                let row = self.view.scope(self.session, scope);
                if row.is_some_and(|row| row.block == block && row.open == 0 && row.failed.is_none()) {
                    let output = OutputRef::Scope(scope);
                    return match self.stored_output(output) {
                        Some(stored) => Ok(Some(stored)),
                        None => self.text(output).map(|text| Some(text.into())),
                    };
                }
            }
        }
        Ok(None)
    }

    /// The name of the tool whose block a call runs.
    #[must_use]
    pub fn tool(&self, agent: StepId, block: u16) -> &str {
        match self.definition.nodes.get(usize::from(agent.node)).map(|node| &node.kind) {
            Some(NodeKind::Agent { tools, .. }) => {
                tools.iter().find(|(_, other)| *other == block).map_or("?", |(name, _)| name)
            }
            _ => "?",
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use std::cell::Cell;

    use ids::{RegionId, ShardId, Timestamp};
    use machine::{
        Admission, Command, Durability, Effect, Input, MemoryTables, Resolution, ResolveStep, SessionLimits,
        StartSession, Work,
    };
    use providers::ToolCall;

    use super::*;

    #[test]
    fn the_oldest_files_make_room_for_new_ones() {
        let mut conversation = Conversation::default();
        let mut push = |mib: usize| {
            conversation.push(StoredTurn { file_bytes: mib << 20, ..StoredTurn::default() });
            conversation.turns.iter().map(|turn| turn.file_bytes >> 20).collect::<Vec<_>>()
        };
        assert_eq!([push(6), push(5), push(4)][2], [6, 5, 4]);
        assert_eq!(push(17), [6, 5, 4, 0]);
        assert_eq!(push(3), [0, 0, 4, 0, 3]);
    }

    /// Counts the rows that are read.
    struct Counting<'t>(&'t MemoryTables, Cell<usize>);

    impl Read for Counting<'_> {
        fn get(&self, key: &Key) -> Option<Row> {
            self.1.set(self.1.get() + 1);
            self.0.get(key)
        }

        fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
            self.0.scan(from, to, limit)
        }
    }

    /// Applies a command, and returns the work that follows.
    fn apply(tables: &mut MemoryTables, command: Command) -> Option<Work> {
        let effects = machine::apply(tables, &Input { now: Timestamp::from_millis(1_000), command }).effects;
        effects
            .into_iter()
            .find_map(|effect| if let Effect::Dispatch(work) = effect { Some(work) } else { None })
    }

    fn resolve(
        tables: &mut MemoryTables,
        Work { session, step, dispatch, .. }: Work,
        resolution: Resolution,
    ) -> Work {
        let started_at = Timestamp::from_millis(900);
        let resolve = ResolveStep { session, step, dispatch, started_at, resolution, report: None };
        apply(tables, Command::ResolveStep(resolve)).unwrap()
    }

    #[test]
    fn a_late_turn_reads_no_more_rows_than_an_early_one() {
        let source = "name: w\nsteps:\n  - {id: a, agent: {role: r, prompt: p, turns: 500, tools: \
             [{name: t, description: d, task: {queue: q}}]}}\n";
        let definition = Arc::new(workflow::compile("w", source).unwrap());
        let (mut tables, session) = (MemoryTables::default(), SessionId::new(RegionId(0), ShardId(0), 500));
        apply(&mut tables, Command::Finalize { machine_version: machine::MACHINE_VERSION });
        apply(&mut tables, Command::PutDefinition(Arc::clone(&definition)));
        let start = StartSession {
            session,
            tenant: "t".into(),
            workflow: "w".into(),
            version: 0,
            definition: definition.hash,
            input: "null".into(),
            labels: Vec::new(),
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        };
        let mut agent = apply(&mut tables, Command::StartSession(Arc::new(start))).unwrap();
        let result = |number: usize| format!("{number} {}", "x".repeat(20_000));
        for number in 0..499 {
            let call = ToolCall {
                tool: "t".into(),
                arguments: format!("[{number}]"),
                id: String::new(),
                vendor_data: Value::Null,
            };
            let answer = serde_json::to_vec(&Turn { calls: vec![call], ..Turn::default() }).unwrap().into();
            let tool = resolve(&mut tables, agent, Resolution::Called { answer, calls: vec![0] });
            agent = resolve(&mut tables, tool, Resolution::Completed(format!("{:?}", result(number)).into()));
            let view = Counting(&tables, Cell::new(0));
            let detail = tables.step(session, agent.step).unwrap().detail;
            let turns = Values::new(&view, session, &definition).turns(agent.step, detail).unwrap();
            assert_eq!(turns.len(), number + 1);
            assert!([0, number / 2, number].iter().all(|turn| turns[*turn].results[0].text == result(*turn)));
            assert!(view.1.get() < 30, "turn {number} reads {} rows", view.1.get());
        }
        assert!(CONVERSATIONS.get(&(session, agent.step)).is_some());
        forget_conversation(session, agent.step);
        assert!(CONVERSATIONS.get(&(session, agent.step)).is_none());
    }

    #[test]
    fn agents_that_have_failed_leave_room_in_the_cache_for_running_ones() {
        let cache = conversations();
        let key = |number| (SessionId::new(RegionId(0), ShardId(0), number), StepId::default());
        for number in 0..5_000 {
            cache.insert(key(number), Conversation { bytes: 100_000, ..Conversation::default() });
        }
        assert!((4_750..5_000).all(|number| cache.get(&key(number)).is_some()));
        let longest = CONVERSATION_BYTES_MAX + usize::from(limits::TURNS_MAX) * 1_024;
        cache.insert(key(5_000), Conversation { bytes: longest, ..Conversation::default() });
        assert!(cache.get(&key(5_000)).is_some());
    }

    #[test]
    fn arguments_are_the_same_in_any_order() {
        assert_eq!(
            arguments_hash(r#"{"a": 1, "b": {"x": 1, "y": 2}}"#),
            arguments_hash(r#"{"b":{"y":2,"x":1},"a":1}"#)
        );
        assert_ne!(arguments_hash(r#"{"a": 1}"#), arguments_hash(r#"{"a": "1"}"#));
    }
}
