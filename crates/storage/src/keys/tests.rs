use super::*;
use ids::RegionId;
use proptest::prelude::*;

fn session() -> impl Strategy<Value = SessionId> {
    (0u16..4, 0u16..4, prop_oneof![0u128..4, any::<u128>()])
        .prop_map(|(region, shard, unique)| SessionId::new(RegionId(region), ShardId(shard), unique))
}

fn step() -> impl Strategy<Value = StepId> {
    (0u32..4, 0u16..300).prop_map(|(scope, node)| StepId::new(ScopeId(scope), node))
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof!["[a-c\u{0}]{0,3}", "\\PC{0,4}"]
}

fn timer() -> impl Strategy<Value = TimerKind> {
    prop_oneof![
        Just(TimerKind::Deadline),
        step().prop_map(TimerKind::Step),
        Just(TimerKind::Retention),
        Just(TimerKind::Start),
        Just(TimerKind::Unlock),
        Just(TimerKind::Notice),
    ]
}

fn memory_key() -> impl Strategy<Value = Key> {
    let id = || (0u64..3).prop_map(NamespaceId);
    let kind = prop_oneof![
        any::<u64>().prop_map(MemoryTimerKind::Change),
        any::<u128>().prop_map(MemoryTimerKind::Request),
        Just(MemoryTimerKind::Deleted),
    ];
    prop_oneof![
        (text(), text()).prop_map(|(tenant, name)| Key::NamespaceName(tenant, name)),
        id().prop_map(Key::Namespace),
        (id(), text()).prop_map(|(id, key)| Key::Memory(id, key)),
        (id(), any::<u64>()).prop_map(|(id, change)| Key::MemoryChange(id, change)),
        (id(), any::<u128>()).prop_map(|(id, request)| Key::MemoryRequest(id, request)),
        (0u64..3, id(), kind).prop_map(|(at, id, kind)| Key::MemoryTimer(Timestamp(at), id, kind)),
        (id(), any::<u64>()).prop_map(|(id, hour)| Key::MemoryUsage(id, hour)),
    ]
}

fn chunk_key() -> impl Strategy<Value = Key> {
    let digest = || any::<[u8; 32]>().prop_map(Digest);
    prop_oneof![
        (session(), digest()).prop_map(|(id, digest)| Key::Holding(id, digest)),
        digest().prop_map(Key::Chunk),
        digest().prop_map(Key::ChunkHolders),
        (0u64..3, digest()).prop_map(|(at, digest)| Key::ChunkTimer(Timestamp(at), digest)),
    ]
}

fn conversation_key() -> impl Strategy<Value = Key> {
    prop_oneof![
        (text(), text()).prop_map(|(tenant, name)| Key::Conversation(tenant, name)),
        (0u64..3, any::<u64>()).prop_map(|(id, number)| Key::Exchange(id, number)),
        (0u64..3, 0u64..3, 0u64..3, text(), text()).prop_map(|(at, id, next, tenant, name)| {
            Key::ConversationTimer(Timestamp(at), id, next, tenant, name)
        }),
    ]
}

fn world_key() -> impl Strategy<Value = Key> {
    let within = prop_oneof![
        Just(WorldKey::Mirror),
        Just(WorldKey::Head),
        any::<u64>().prop_map(WorldKey::Entry),
        text().prop_map(WorldKey::Revision),
    ];
    within.prop_map(Key::World)
}

fn name_key() -> impl Strategy<Value = Key> {
    let kind = || (0usize..3).prop_map(|kind| NameKind::ALL[kind]);
    let name =
        || (kind(), text(), text()).prop_map(|(kind, tenant, text)| Box::new(Name { kind, tenant, text }));
    prop_oneof![
        name().prop_map(Key::Marker),
        (0u64..3, name()).prop_map(|(at, name)| Key::MarkerReview(Timestamp(at), name)),
        any::<u128>().prop_map(Key::Pointer),
        kind().prop_map(Key::Directory),
    ]
}

fn audit_key() -> impl Strategy<Value = Key> {
    prop_oneof![
        Just(Key::AuditHead),
        text().prop_map(Key::Versions),
        (text(), text(), text(), session())
            .prop_map(|(tenant, queue, version, id)| Key::Pinned(Box::new([tenant, queue, version]), id)),
        Just(Key::AuditSent),
        any::<u64>().prop_map(Key::Audit),
        any::<u128>().prop_map(Key::AuditId),
    ]
}

fn ledger_key() -> impl Strategy<Value = Key> {
    let period =
        (proptest::sample::select(&Span::ALL[..]), 0u64..2, proptest::sample::select(&Detail::ALL[..]));
    prop_oneof![
        Just(Key::LedgerHead),
        any::<u128>().prop_map(Key::LedgerSource),
        (0u64..2, text(), any::<u128>())
            .prop_map(|(minute, tenant, series)| Key::OpenCell(minute, tenant, series)),
        (period, text(), any::<u128>())
            .prop_map(|((span, slot, detail), tenant, series)| Key::Cell(span, slot, detail, tenant, series)),
        any::<u64>().prop_map(|until| Key::Outage(Timestamp(until))),
        (0u64..2, text(), 0u64..2, 0u128..2, any::<u64>()).prop_map(|(month, tenant, at, origin, number)| {
            Key::BilledCall(Month(month), tenant, Timestamp(at), origin, number)
        }),
    ]
}

fn key() -> impl Strategy<Value = Key> {
    prop_oneof![
        3 => audit_key(),
        3 => name_key(),
        3 => world_key(),
        8 => ledger_key(),
        1 => Just(Key::Tenures),
        1 => (0u64..3, text()).prop_map(|(month, name)| Key::RegionUse(Month(month), name)),
        1 => (0u64..3, text(), text(), text())
            .prop_map(|(at, tenant, scope, key)| Key::IdempotencyTimer(Timestamp(at), Box::new([tenant, scope, key]))),
        3 => conversation_key(),
        4 => chunk_key(),
        7 => memory_key(),
        20 => session_key(),
    ]
}

fn session_key() -> impl Strategy<Value = Key> {
    prop_oneof![
        Just(Key::Shard),
        any::<[u8; 32]>().prop_map(|bytes| Key::Definition(Digest(bytes))),
        (text(), text()).prop_map(|(tenant, name)| Key::Workflow(tenant, name)),
        session().prop_map(Key::Session),
        (session(), 0u32..9).prop_map(|(id, scope)| Key::Scope(id, ScopeId(scope))),
        (session(), step()).prop_map(|(id, step)| Key::Step(id, step)),
        (session(), step(), any::<u32>()).prop_map(|(id, step, index)| Key::Item(id, step, index)),
        (session(), any::<u64>()).prop_map(|(id, seq)| Key::Event(id, Seq(seq))),
        (session(), step()).prop_map(|(id, step)| Key::Pending(id, step)),
        (session(), text(), step()).prop_map(|(id, name, step)| Key::Listener(id, name, step)),
        (session(), text(), any::<u64>()).prop_map(|(id, name, seq)| Key::Signal(id, name, Seq(seq))),
        (session(), any::<u128>()).prop_map(|(id, signal)| Key::SignalId(id, signal)),
        (text(), text(), text()).prop_map(|(tenant, lock, key)| Key::Idempotency(tenant, lock, key)),
        (0u64..3, session(), timer()).prop_map(|(at, id, kind)| Key::Timer(Timestamp(at), id, kind)),
        (text(), any::<u64>(), session()).prop_map(|(tenant, age, id)| Key::ByTenant(tenant, age, id)),
        text().prop_map(Key::Alert),
        any::<[u8; 32]>().prop_map(|bytes| Key::Unreferenced(Digest(bytes))),
        text().prop_map(Key::CacheCleared),
        text().prop_map(Key::Ownership),
        (text(), text()).prop_map(|(tenant, name)| Key::QueueLimit(tenant, name)),
        (text(), text()).prop_map(|(tenant, name)| Key::Schedule(tenant, name)),
        (0u64..3, text(), text()).prop_map(|(at, tenant, name)| Key::ScheduleSlot(
            Timestamp(at),
            tenant,
            name
        )),
        session().prop_map(Key::KeyPause),
        (text(), text()).prop_map(|(tenant, key)| Key::KeySpend(tenant, key)),
        (0u64..3, text(), text()).prop_map(|(at, tenant, key)| Key::KeySpendTimer(
            Timestamp(at),
            tenant,
            key
        )),
        (0u64..3).prop_map(|id| Key::Token(machine::TokenId(id))),
        (text(), 0u64..3).prop_map(|(tenant, id)| Key::TenantToken(tenant, machine::TokenId(id))),
        session().prop_map(Key::Queued),
        session().prop_map(Key::Import),
        text().prop_map(Key::TenantBudget),
        text().prop_map(Key::Tenant),
        text().prop_map(Key::Tally),
        Just(Key::TallyCursor),
        (text(), 0u64..3, session()).prop_map(|(tenant, at, id)| Key::TenantPause(tenant, Timestamp(at), id)),
        (0u64..3, text()).prop_map(|(month, tenant)| Key::Spend(Month(month), tenant)),
        (session(), session(), step())
            .prop_map(|(id, of, step)| Key::Staged(id, Box::new(Key::Pending(of, step)))),
        (0u64..3, session()).prop_map(|(at, id)| Key::Expired(Timestamp(at), id)),
        (session(), step()).prop_map(|(id, step)| Key::InboxCursor(id, step)),
        (text(), 0u64..3, session(), step()).prop_map(|(tenant, since, id, step)| Key::Inbox(
            tenant,
            Timestamp(since),
            id,
            step
        )),
        (text(), text()).prop_map(|(tenant, key)| Key::Lock(tenant, key)),
        (text(), text(), 0u64..3, session()).prop_map(|(tenant, key, place, id)| Key::LockPlace(
            tenant,
            key,
            Timestamp(place),
            id
        )),
    ]
}

proptest! {
    #[test]
    fn keys_round_trip(key in key()) {
        prop_assert_eq!(decode_key(&encode_key(&key)), Some(key));
    }

    #[test]
    fn encoding_preserves_key_order(a in key(), b in key()) {
        prop_assert_eq!(encode_key(&a).cmp(&encode_key(&b)), a.cmp(&b));
    }

    #[test]
    fn only_canonical_encodings_are_decoded(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
        if let Some(key) = decode_key(&bytes) {
            prop_assert_eq!(encode_key(&key), bytes);
        }
    }
}
