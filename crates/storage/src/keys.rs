//! Byte encoding of keys. Byte order is the order of [`Key`], and the tag of a table is never reused.
//!
//! A shard's state key is `shard u16 ‖ incarnation u32 ‖ tag u8 ‖ fields`. Numbers are big-endian. In
//! strings, zero bytes are escaped as `00 ff`, and `00 00` marks the end, so no encoded string is a prefix of
//! another. Node keys start with `ff`, above every shard.

use ids::{Digest, NamespaceId, ScopeId, Seq, SessionId, ShardId, StepId, Timestamp};
use machine::{
    Key, MemoryTimerKind, Month, Name, NameKind, TimerKind,
    ledger::{Detail, Span},
    world::WorldKey,
};

use crate::Error;

/// The tag of each table, in the order of the variants of [`Key`].
#[derive(Clone, Copy)]
#[repr(u8)]
enum Tag {
    Shard = 1,
    Definition = 2,
    Workflow = 3,
    Session = 4,
    Scope = 5,
    Step = 6,
    Item = 7,
    Event = 8,
    Pending = 9,
    Listener = 10,
    Signal = 11,
    SignalId = 12,
    Idempotency = 13,
    Timer = 14,
    ByTenant = 15,
    Alert = 16,
    Unreferenced = 17,
    CacheCleared = 18,
    NamespaceName = 19,
    Namespace = 20,
    Memory = 21,
    MemoryChange = 22,
    MemoryRequest = 23,
    MemoryTimer = 24,
    MemoryUsage = 25,
    Ownership = 26,
    Schedule = 27,
    ScheduleSlot = 28,
    Queued = 29,
    Lock = 30,
    LockPlace = 31,
    QueueLimit = 32,
    InboxCursor = 33,
    Inbox = 34,
    Expired = 35,
    Holding = 36,
    Chunk = 37,
    ChunkHolders = 38,
    ChunkTimer = 39,
    Import = 40,
    Staged = 41,
    TenantBudget = 42,
    TenantPause = 43,
    Spend = 44,
    Conversation = 45,
    Exchange = 46,
    ConversationTimer = 47,
    IdempotencyTimer = 48,
    LedgerHead = 49,
    LedgerSource = 50,
    OpenCell = 51,
    Cell = 52,
    Outage = 53,
    BilledCall = 54,
    KeyPause = 60,
    KeySpend = 61,
    KeySpendTimer = 62,
    Token = 210,
    TenantToken = 211,
    Tenant = 220,
    Tally = 221,
    TallyCursor = 222,
    World = 225,
    Versions = 232,
    Pinned = 233,
    AuditHead = 235,
    AuditSent = 236,
    Audit = 237,
    AuditId = 238,
    RegionUse = 239,
    Marker = 240,
    MarkerReview = 241,
    Pointer = 242,
    Directory = 243,
    Tenures = 245,
}

/// The tags of the tables of [`crate::pack`], which have no variants of [`Key`].
pub(crate) const SUMMARY_TAG: u8 = 250;
pub(crate) const PACK_TAG: u8 = 251;

/// Key prefix of one incarnation of a shard.
pub(crate) fn prefix(shard: ShardId, incarnation: u32) -> [u8; 6] {
    let mut prefix = [0; 6];
    prefix[..2].copy_from_slice(&shard.0.to_be_bytes());
    prefix[2..].copy_from_slice(&incarnation.to_be_bytes());
    prefix
}

/// Exclusive upper bound of the keys of one incarnation of a shard.
pub(crate) fn after(shard: ShardId, incarnation: u32) -> [u8; 6] {
    match incarnation.checked_add(1) {
        Some(next) => prefix(shard, next),
        None => prefix(ShardId(shard.0.saturating_add(1)), 0),
    }
}

/// Decodes the shard and incarnation of a shard key.
pub(crate) fn read_prefix(key: &[u8]) -> Result<(ShardId, u32), Error> {
    let (Some(shard), Some(incarnation)) =
        (key.first_chunk(), key.get(2..).and_then(|rest| rest.first_chunk()))
    else {
        return Err(Error::corrupt(format!("state, key {key:02x?}"), "not a shard key"));
    };
    Ok((ShardId(u16::from_be_bytes(*shard)), u32::from_be_bytes(*incarnation)))
}

/// Encodes a key, without the shard prefix.
#[must_use]
pub fn encode_key(key: &Key) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(48);
    append_key(&mut bytes, key);
    bytes
}

/// Encodes a key with the prefix of its shard.
pub(crate) fn stored_key(prefix: [u8; 6], key: &Key) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    bytes.extend_from_slice(&prefix);
    append_key(&mut bytes, key);
    bytes
}

/// Like [`encode_key`], at the end of a buffer.
#[expect(clippy::too_many_lines, reason = "an arm for every table")]
pub(crate) fn append_key(out: &mut Vec<u8>, key: &Key) {
    let mut out = Writer(out);
    match key {
        Key::Shard => out.tag(Tag::Shard),
        Key::Definition(digest) => out.tag(Tag::Definition).raw(&digest.0),
        Key::Workflow(tenant, name) => out.tag(Tag::Workflow).text(tenant).text(name),
        Key::Session(id) => out.tag(Tag::Session).session(*id),
        Key::Scope(id, scope) => out.tag(Tag::Scope).session(*id).raw(&scope.0.to_be_bytes()),
        Key::Step(id, step) => out.tag(Tag::Step).session(*id).step(*step),
        Key::Item(id, step, index) => out.tag(Tag::Item).session(*id).step(*step).raw(&index.to_be_bytes()),
        Key::Event(id, seq) => out.tag(Tag::Event).session(*id).number(seq.0),
        Key::Pending(id, step) => out.tag(Tag::Pending).session(*id).step(*step),
        Key::Listener(id, name, step) => out.tag(Tag::Listener).session(*id).text(name).step(*step),
        Key::Signal(id, name, seq) => out.tag(Tag::Signal).session(*id).text(name).number(seq.0),
        Key::SignalId(id, signal) => out.tag(Tag::SignalId).session(*id).raw(&signal.to_be_bytes()),
        Key::Idempotency(tenant, lock_key, key) => {
            out.tag(Tag::Idempotency).text(tenant).text(lock_key).text(key)
        }
        Key::Timer(at, id, kind) => {
            out.tag(Tag::Timer).number(at.0).session(*id);
            match kind {
                TimerKind::Deadline => out.raw(&[0]),
                TimerKind::Step(step) => out.raw(&[1]).step(*step),
                TimerKind::Retention => out.raw(&[2]),
                TimerKind::Start => out.raw(&[3]),
                TimerKind::Unlock => out.raw(&[4]),
                TimerKind::Notice => out.raw(&[5]),
            }
        }
        Key::ByTenant(tenant, age, id) => out.tag(Tag::ByTenant).text(tenant).number(*age).session(*id),
        Key::Alert(name) => out.tag(Tag::Alert).text(name),
        Key::Unreferenced(digest) => out.tag(Tag::Unreferenced).raw(&digest.0),
        Key::CacheCleared(tenant) => out.tag(Tag::CacheCleared).text(tenant),
        Key::NamespaceName(tenant, name) => out.tag(Tag::NamespaceName).text(tenant).text(name),
        Key::Namespace(id) => out.tag(Tag::Namespace).number(id.0),
        Key::Memory(id, key) => out.tag(Tag::Memory).number(id.0).text(key),
        Key::MemoryChange(id, change) => out.tag(Tag::MemoryChange).number(id.0).number(*change),
        Key::MemoryRequest(id, request) => {
            out.tag(Tag::MemoryRequest).number(id.0).raw(&request.to_be_bytes())
        }
        Key::MemoryTimer(at, id, kind) => {
            out.tag(Tag::MemoryTimer).number(at.0).number(id.0);
            match kind {
                MemoryTimerKind::Change(change) => out.raw(&[0]).number(*change),
                MemoryTimerKind::Request(request) => out.raw(&[1]).raw(&request.to_be_bytes()),
                MemoryTimerKind::Deleted => out.raw(&[2]),
            }
        }
        Key::MemoryUsage(id, hour) => out.tag(Tag::MemoryUsage).number(id.0).number(*hour),
        Key::Ownership(of) => out.tag(Tag::Ownership).text(of),
        Key::Schedule(tenant, name) => out.tag(Tag::Schedule).text(tenant).text(name),
        Key::ScheduleSlot(at, tenant, name) => {
            out.tag(Tag::ScheduleSlot).number(at.0).text(tenant).text(name)
        }
        Key::Queued(id) => out.tag(Tag::Queued).session(*id),
        Key::Lock(tenant, key) => out.tag(Tag::Lock).text(tenant).text(key),
        Key::LockPlace(tenant, key, place, id) => {
            out.tag(Tag::LockPlace).text(tenant).text(key).number(place.0).session(*id)
        }
        Key::QueueLimit(tenant, queue) => out.tag(Tag::QueueLimit).text(tenant).text(queue),
        Key::Expired(at, id) => out.tag(Tag::Expired).number(at.0).session(*id),
        Key::Holding(id, digest) => out.tag(Tag::Holding).session(*id).raw(&digest.0),
        Key::Chunk(digest) => out.tag(Tag::Chunk).raw(&digest.0),
        Key::ChunkHolders(digest) => out.tag(Tag::ChunkHolders).raw(&digest.0),
        Key::ChunkTimer(at, digest) => out.tag(Tag::ChunkTimer).number(at.0).raw(&digest.0),
        Key::Import(id) => out.tag(Tag::Import).session(*id),
        Key::Staged(id, inner) => out.tag(Tag::Staged).session(*id).raw(&encode_key(inner)),
        Key::TenantBudget(tenant) => out.tag(Tag::TenantBudget).text(tenant),
        Key::TenantPause(tenant, since, id) => {
            out.tag(Tag::TenantPause).text(tenant).number(since.0).session(*id)
        }
        Key::Spend(month, tenant) => out.tag(Tag::Spend).number(month.0).text(tenant),
        Key::Conversation(tenant, name) => out.tag(Tag::Conversation).text(tenant).text(name),
        Key::Exchange(id, number) => out.tag(Tag::Exchange).number(*id).number(*number),
        Key::ConversationTimer(at, id, next, tenant, name) => {
            out.tag(Tag::ConversationTimer).number(at.0).number(*id).number(*next).text(tenant).text(name)
        }
        Key::IdempotencyTimer(at, names) => {
            out.tag(Tag::IdempotencyTimer).number(at.0).text(&names[0]).text(&names[1]).text(&names[2])
        }
        Key::LedgerHead => out.tag(Tag::LedgerHead),
        Key::LedgerSource(source) => out.tag(Tag::LedgerSource).raw(&source.to_be_bytes()),
        Key::OpenCell(minute, tenant, series) => {
            out.tag(Tag::OpenCell).number(*minute).text(tenant).raw(&series.to_be_bytes())
        }
        Key::Cell(span, slot, detail, tenant, series) => {
            out.tag(Tag::Cell).raw(&[*span as u8]).number(*slot);
            out.raw(&[*detail as u8]).text(tenant).raw(&series.to_be_bytes())
        }
        Key::Outage(until) => out.tag(Tag::Outage).number(until.0),
        Key::BilledCall(month, tenant, at, origin, number) => {
            out.tag(Tag::BilledCall).number(month.0).text(tenant);
            out.number(at.0).raw(&origin.to_be_bytes()).number(*number)
        }
        Key::KeyPause(id) => out.tag(Tag::KeyPause).session(*id),
        Key::KeySpend(tenant, key) => out.tag(Tag::KeySpend).text(tenant).text(key),
        Key::KeySpendTimer(at, tenant, key) => {
            out.tag(Tag::KeySpendTimer).number(at.0).text(tenant).text(key)
        }
        Key::Token(id) => out.tag(Tag::Token).number(id.0),
        Key::TenantToken(tenant, id) => out.tag(Tag::TenantToken).text(tenant).number(id.0),
        Key::Tenant(tenant) => out.tag(Tag::Tenant).text(tenant),
        Key::Tally(tenant) => out.tag(Tag::Tally).text(tenant),
        Key::TallyCursor => out.tag(Tag::TallyCursor),
        Key::World(WorldKey::Mirror) => out.tag(Tag::World).raw(&[0]),
        Key::World(WorldKey::Head) => out.tag(Tag::World).raw(&[1]),
        Key::World(WorldKey::Entry(revision)) => out.tag(Tag::World).raw(&[2]).number(*revision),
        Key::World(WorldKey::Revision(item)) => out.tag(Tag::World).raw(&[3]).text(item),
        Key::Marker(name) => out.tag(Tag::Marker).name(name),
        Key::MarkerReview(at, name) => out.tag(Tag::MarkerReview).number(at.0).name(name),
        Key::Pointer(id) => out.tag(Tag::Pointer).raw(&id.to_be_bytes()),
        Key::Directory(kind) => out.tag(Tag::Directory).raw(&[*kind as u8]),
        Key::Tenures => out.tag(Tag::Tenures),
        Key::RegionUse(month, name) => out.tag(Tag::RegionUse).number(month.0).text(name),
        Key::Versions(tenant) => out.tag(Tag::Versions).text(tenant),
        Key::Pinned(names, id) => {
            out.tag(Tag::Pinned).text(&names[0]).text(&names[1]).text(&names[2]).session(*id)
        }
        Key::AuditHead => out.tag(Tag::AuditHead),
        Key::AuditSent => out.tag(Tag::AuditSent),
        Key::Audit(seq) => out.tag(Tag::Audit).number(*seq),
        Key::AuditId(id) => out.tag(Tag::AuditId).raw(&id.to_be_bytes()),
        Key::InboxCursor(id, step) => out.tag(Tag::InboxCursor).session(*id).step(*step),
        Key::Inbox(tenant, since, id, step) => {
            out.tag(Tag::Inbox).text(tenant).number(since.0).session(*id).step(*step)
        }
    };
}

/// Decodes a key without its shard prefix; `None` if the bytes are not a key.
#[must_use]
#[expect(clippy::too_many_lines, reason = "an arm for every table")]
pub fn decode_key(bytes: &[u8]) -> Option<Key> {
    let (&tag, rest) = bytes.split_first()?;
    let mut read = Reader(rest);
    let key = match tag {
        1 => Key::Shard,
        2 => Key::Definition(Digest(read.take()?)),
        3 => Key::Workflow(read.text()?, read.text()?),
        4 => Key::Session(read.session()?),
        5 => Key::Scope(read.session()?, ScopeId(u32::from_be_bytes(read.take()?))),
        6 => Key::Step(read.session()?, read.step()?),
        7 => Key::Item(read.session()?, read.step()?, u32::from_be_bytes(read.take()?)),
        8 => Key::Event(read.session()?, Seq(read.number()?)),
        9 => Key::Pending(read.session()?, read.step()?),
        10 => Key::Listener(read.session()?, read.text()?, read.step()?),
        11 => Key::Signal(read.session()?, read.text()?, Seq(read.number()?)),
        12 => Key::SignalId(read.session()?, u128::from_be_bytes(read.take()?)),
        13 => Key::Idempotency(read.text()?, read.text()?, read.text()?),
        14 => {
            let (at, id) = (Timestamp(read.number()?), read.session()?);
            let kind = match read.take::<1>()? {
                [0] => TimerKind::Deadline,
                [1] => TimerKind::Step(read.step()?),
                [2] => TimerKind::Retention,
                [3] => TimerKind::Start,
                [4] => TimerKind::Unlock,
                [5] => TimerKind::Notice,
                _ => return None,
            };
            Key::Timer(at, id, kind)
        }
        15 => Key::ByTenant(read.text()?, read.number()?, read.session()?),
        16 => Key::Alert(read.text()?),
        17 => Key::Unreferenced(Digest(read.take()?)),
        18 => Key::CacheCleared(read.text()?),
        19 => Key::NamespaceName(read.text()?, read.text()?),
        20 => Key::Namespace(read.namespace()?),
        21 => Key::Memory(read.namespace()?, read.text()?),
        22 => Key::MemoryChange(read.namespace()?, read.number()?),
        23 => Key::MemoryRequest(read.namespace()?, u128::from_be_bytes(read.take()?)),
        24 => {
            let (at, id) = (Timestamp(read.number()?), read.namespace()?);
            let kind = match read.take::<1>()? {
                [0] => MemoryTimerKind::Change(read.number()?),
                [1] => MemoryTimerKind::Request(u128::from_be_bytes(read.take()?)),
                [2] => MemoryTimerKind::Deleted,
                _ => return None,
            };
            Key::MemoryTimer(at, id, kind)
        }
        25 => Key::MemoryUsage(read.namespace()?, read.number()?),
        26 => Key::Ownership(read.text()?),
        27 => Key::Schedule(read.text()?, read.text()?),
        28 => Key::ScheduleSlot(Timestamp(read.number()?), read.text()?, read.text()?),
        29 => Key::Queued(read.session()?),
        30 => Key::Lock(read.text()?, read.text()?),
        31 => Key::LockPlace(read.text()?, read.text()?, Timestamp(read.number()?), read.session()?),
        32 => Key::QueueLimit(read.text()?, read.text()?),
        33 => Key::InboxCursor(read.session()?, read.step()?),
        34 => Key::Inbox(read.text()?, Timestamp(read.number()?), read.session()?, read.step()?),
        35 => Key::Expired(Timestamp(read.number()?), read.session()?),
        36 => Key::Holding(read.session()?, Digest(read.take()?)),
        37 => Key::Chunk(Digest(read.take()?)),
        38 => Key::ChunkHolders(Digest(read.take()?)),
        39 => Key::ChunkTimer(Timestamp(read.number()?), Digest(read.take()?)),
        40 => Key::Import(read.session()?),
        41 => Key::Staged(read.session()?, Box::new(read.inner_key()?)),
        42 => Key::TenantBudget(read.text()?),
        43 => Key::TenantPause(read.text()?, Timestamp(read.number()?), read.session()?),
        44 => Key::Spend(Month(read.number()?), read.text()?),
        45 => Key::Conversation(read.text()?, read.text()?),
        46 => Key::Exchange(read.number()?, read.number()?),
        47 => {
            let at = Timestamp(read.number()?);
            Key::ConversationTimer(at, read.number()?, read.number()?, read.text()?, read.text()?)
        }
        48 => Key::IdempotencyTimer(
            Timestamp(read.number()?),
            Box::new([read.text()?, read.text()?, read.text()?]),
        ),
        49 => Key::LedgerHead,
        50 => Key::LedgerSource(u128::from_be_bytes(read.take()?)),
        51 => Key::OpenCell(read.number()?, read.text()?, u128::from_be_bytes(read.take()?)),
        52 => {
            let (span, slot, detail) = (read.one_of(Span::ALL)?, read.number()?, read.one_of(Detail::ALL)?);
            Key::Cell(span, slot, detail, read.text()?, u128::from_be_bytes(read.take()?))
        }
        53 => Key::Outage(Timestamp(read.number()?)),
        54 => {
            let (month, tenant, at) = (Month(read.number()?), read.text()?, Timestamp(read.number()?));
            Key::BilledCall(month, tenant, at, u128::from_be_bytes(read.take()?), read.number()?)
        }
        60 => Key::KeyPause(read.session()?),
        61 => Key::KeySpend(read.text()?, read.text()?),
        62 => Key::KeySpendTimer(Timestamp(read.number()?), read.text()?, read.text()?),
        210 => Key::Token(machine::TokenId(read.number()?)),
        211 => Key::TenantToken(read.text()?, machine::TokenId(read.number()?)),
        220 => Key::Tenant(read.text()?),
        221 => Key::Tally(read.text()?),
        222 => Key::TallyCursor,
        225 => Key::World(match read.take::<1>()? {
            [0] => WorldKey::Mirror,
            [1] => WorldKey::Head,
            [2] => WorldKey::Entry(read.number()?),
            [3] => WorldKey::Revision(read.text()?),
            _ => return None,
        }),
        232 => Key::Versions(read.text()?),
        233 => Key::Pinned(Box::new([read.text()?, read.text()?, read.text()?]), read.session()?),
        235 => Key::AuditHead,
        236 => Key::AuditSent,
        237 => Key::Audit(read.number()?),
        238 => Key::AuditId(u128::from_be_bytes(read.take()?)),
        240 => Key::Marker(read.name()?),
        241 => Key::MarkerReview(Timestamp(read.number()?), read.name()?),
        242 => Key::Pointer(u128::from_be_bytes(read.take()?)),
        243 => Key::Directory(read.one_of(NameKind::ALL)?),
        239 => Key::RegionUse(Month(read.number()?), read.text()?),
        245 => Key::Tenures,
        _ => return None,
    };
    read.0.is_empty().then_some(key)
}

pub(crate) fn append_session(out: &mut Vec<u8>, id: SessionId) {
    Writer(out).session(id);
}

pub(crate) fn decode_session(bytes: &[u8]) -> Option<SessionId> {
    let mut read = Reader(bytes);
    read.session().filter(|_| read.0.is_empty())
}

struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn tag(&mut self, tag: Tag) -> &mut Self {
        self.raw(&[tag as u8])
    }

    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    fn session(&mut self, id: SessionId) -> &mut Self {
        self.raw(&id.region().0.to_be_bytes())
            .raw(&id.shard().0.to_be_bytes())
            .raw(&id.unique().to_be_bytes())
    }

    fn step(&mut self, step: StepId) -> &mut Self {
        self.raw(&step.scope.0.to_be_bytes()).raw(&step.node.to_be_bytes())
    }

    fn name(&mut self, name: &Name) -> &mut Self {
        self.raw(&[name.kind as u8]).text(&name.tenant).text(&name.text)
    }

    fn text(&mut self, text: &str) -> &mut Self {
        for &byte in text.as_bytes() {
            self.0.push(byte);
            if byte == 0 {
                self.0.push(0xff);
            }
        }
        self.raw(&[0, 0])
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    /// The variant that a byte numbers.
    fn one_of<T, const N: usize>(&mut self, variants: [T; N]) -> Option<T> {
        let [number] = self.take()?;
        variants.into_iter().nth(number.into())
    }

    /// All the rest, as a key that is not staged itself.
    fn inner_key(&mut self) -> Option<Key> {
        let bytes = std::mem::take(&mut self.0);
        if bytes.first() == Some(&(Tag::Staged as u8)) { None } else { decode_key(bytes) }
    }

    fn name(&mut self) -> Option<Box<Name>> {
        Some(Box::new(Name { kind: self.one_of(NameKind::ALL)?, tenant: self.text()?, text: self.text()? }))
    }

    fn namespace(&mut self) -> Option<NamespaceId> {
        self.number().map(NamespaceId)
    }

    fn session(&mut self) -> Option<SessionId> {
        let region = u16::from_be_bytes(self.take()?);
        let shard = u16::from_be_bytes(self.take()?);
        SessionId::from_parts(region, shard, u128::from_be_bytes(self.take()?))
    }

    fn step(&mut self) -> Option<StepId> {
        let scope = ScopeId(u32::from_be_bytes(self.take()?));
        Some(StepId::new(scope, u16::from_be_bytes(self.take()?)))
    }

    fn text(&mut self) -> Option<String> {
        let mut text = Vec::new();
        loop {
            match self.take::<1>()? {
                [0] => match self.take::<1>()? {
                    [0] => return String::from_utf8(text).ok(),
                    [0xff] => text.push(0),
                    _ => return None,
                },
                [byte] => text.push(byte),
            }
        }
    }
}

#[cfg(test)]
mod tests;
