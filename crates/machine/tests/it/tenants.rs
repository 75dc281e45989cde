//! The tallies of tenants, and their quotas and status.

use std::{collections::BTreeMap, sync::Arc};

use machine::{
    Command, Durability, Key, MemoryRequest, MemoryTables, MemoryUpdate, NewMemory, Quota, Row,
    SessionLimits, TALLIED_PER_COMMAND, Tally, TallyCursor, TenantStatus, TenantUpdate, Value, read_tally,
    read_tenant, tally_cursor, tenant_rows, tenants_with_tally,
};

use crate::trees::{LEAF, World, session};

/// Checks that every tally is the sum of its tenant's rows before the cursor.
pub(crate) fn check_tallies(tables: &MemoryTables) {
    let (cursor, mut sums) = (tally_cursor(tables), BTreeMap::<String, Tally>::new());
    for row in tables.iter() {
        let (tenant, at, sessions, records, bytes) = match row {
            (Key::Session(id), Row::Session(row)) => (
                &row.tenant,
                TallyCursor::Session(*id),
                u64::from(!row.status.is_ended()),
                0,
                row.usage.bytes,
            ),
            (Key::Namespace(id), Row::Namespace(row)) => {
                (&row.tenant, TallyCursor::Namespace(*id), 0, row.records, row.bytes)
            }
            (Key::Conversation(tenant, name), Row::Conversation(row)) => {
                (tenant, TallyCursor::Conversation(tenant.clone(), name.clone()), 0, 0, row.bytes)
            }
            (Key::Tally(tenant), _) => (tenant, TallyCursor::End, 0, 0, 0),
            _ => continue,
        };
        let sum = sums.entry(tenant.clone()).or_default();
        if Some(at) < cursor {
            *sum += Tally { sessions, records, bytes, started: 0 };
        }
    }
    for (tenant, sum) in sums {
        assert_eq!(Tally { started: 0, ..read_tally(tables, &tenant) }, sum, "{tenant}, before {cursor:?}");
    }
}

fn run(world: &mut World, command: Command) {
    world.apply(command);
    check_tallies(&world.tables);
}

fn start(world: &World, number: u128) -> Command {
    Command::StartSession(
        World::start(session(number), &world.definitions[LEAF], SessionLimits::default()).into(),
    )
}

fn memory(update: MemoryUpdate) -> Command {
    Command::Memory { tenant: "u".into(), namespace: "n".into(), update }
}

fn write(id: u128, key: &str) -> Command {
    let record = NewMemory {
        key: key.into(),
        content: "text".into(),
        metadata: Value::from_static(b"{}"),
        importance: 0,
        weight: 1_000,
        long_term: false,
        ttl_ms: 0,
        expires_at: None,
        if_version: None,
    };
    memory(MemoryUpdate::Write { request: MemoryRequest { id, repeatable_ms: 1 }, records: vec![record] })
}

fn update(tenant: &str, update: TenantUpdate) -> Command {
    Command::Tenant { tenant: tenant.into(), update }
}

#[test]
fn tallies_catch_up_with_rows_that_change_meanwhile() {
    let (mut world, last) = (World::new(LEAF), TALLIED_PER_COMMAND as u128 + 10);
    for number in 1..=last {
        world.apply(start(&world, number));
    }
    run(&mut world, write(1, "a"));
    assert!(tenants_with_tally(&world.tables).is_empty(), "nothing is counted until a quota needs it");

    run(&mut world, Command::Tally);
    assert_eq!(read_tally(&world.tables, "t").sessions, TALLIED_PER_COMMAND as u64);
    for session in [1, last].map(session) {
        run(&mut world, Command::Cancel { session, reason: String::new() });
        run(&mut world, Command::Delete { session });
    }
    let late = start(&world, last + 1);
    run(&mut world, late);
    run(&mut world, write(2, "b"));
    run(&mut world, Command::Tally);
    assert_eq!(tally_cursor(&world.tables), Some(TallyCursor::End));
    let [t, u] = ["t", "u"].map(|tenant| read_tally(&world.tables, tenant));
    assert_eq!((u128::from(t.sessions), t.started, u.records, u.bytes), (last, 1, 2, 14));
}

#[test]
fn imports_count_and_removals_give_everything_back() {
    let mut world = World::new(LEAF);
    run(&mut world, Command::Tally);
    world.work(LEAF);
    let (history, durability) = (Arc::new(world.history(session(0))), Durability::Local);
    run(
        &mut world,
        Command::ImportSession { session: session(1), tenant: "t".into(), history, durability, version: 0 },
    );
    run(&mut world, write(1, "a"));
    run(&mut world, update("t", TenantUpdate::Forget));
    let tally = read_tally(&world.tables, "t");
    assert!(tally.bytes > 0 && (tally.sessions, tally.started) == (0, 1), "{tally:?}");

    let deletions = [0, 1].map(|number| Command::Delete { session: session(number) });
    let forgetting = ["t", "u"].map(|tenant| update(tenant, TenantUpdate::Forget));
    for command in
        deletions.into_iter().chain([memory(MemoryUpdate::Delete), Command::FireTimers]).chain(forgetting)
    {
        run(&mut world, command);
    }
    assert!(tenants_with_tally(&world.tables).is_empty());
}

#[test]
fn a_deletion_cannot_be_undone_or_skipped_and_ends_the_quotas() {
    use TenantStatus::{Active, Deleted, Deleting, Suspended};
    let mut world = World::new(LEAF);
    for changes in [vec![(Quota::Sessions, 1), (Quota::Workers, 2)], vec![(Quota::Sessions, 0)]] {
        world.apply(update("t", TenantUpdate::SetQuotas(changes)));
    }
    assert_eq!(Vec::from_iter(read_tenant(&world.tables, "t").limits.iter()), [(Quota::Workers, 2)]);
    let changes = [
        (Deleted, Active),
        (Suspended, Suspended),
        (Deleting, Deleting),
        (Active, Deleting),
        (Deleted, Deleted),
        (Active, Active),
    ];
    for (requested, expected) in changes {
        world.apply(update("t", TenantUpdate::SetStatus(requested)));
        assert_eq!(read_tenant(&world.tables, "t").status, expected, "after {requested:?}");
    }
    assert!(tenant_rows(&world.tables, 1).is_empty());
}
