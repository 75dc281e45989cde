//! A witness and its regions in memory.

use alloc::{collections::BTreeMap, format, vec};

use ids::Digest;
use proptest::prelude::*;

use super::*;
use crate::{
    Input, Key, MemoryTables, OnExceeded, QueueLimit, Quota, Read as _, Revision, Row, SessionLimits,
    ShardRow, TenantBudget, TenantStatus, TenantUpdate, Token, TokenId, TokenUpdate, WorkflowRow,
    read_tenant, read_token, read_tokens,
};

struct World {
    id: u128,
    witness: MemoryTables,
    regions: Vec<MemoryTables>,
    now: Timestamp,
}

fn shard() -> MemoryTables {
    let mut tables = MemoryTables::default();
    tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { machine_version: 5, ..ShardRow::default() })));
    for number in 1..4 {
        let (hash, limits) = (Digest([number; 32]), SessionLimits::default());
        let (name, source, blocks, nodes) = (String::new(), String::new(), Vec::new(), Vec::new());
        let definition =
            Definition { hash, name, source, blocks, nodes, limits, retention_ms: 0, level_min: 0 };
        tables.put(Key::Definition(hash), Row::Definition(Arc::new(definition)));
    }
    tables
}

impl World {
    fn new() -> Self {
        Self { id: 1, witness: shard(), regions: vec![shard(); 3], now: Timestamp(1) }
    }

    /// Applies a command to a region, or else to the witness.
    fn run(&mut self, region: Option<usize>, command: impl Into<Command>) -> Outcome {
        self.now.0 += 1_000;
        let tables = match region {
            Some(region) => &mut self.regions[region],
            None => &mut self.witness,
        };
        crate::apply(tables, &Input { now: self.now, command: command.into() }).outcome
    }

    fn join(&mut self, region: usize) {
        self.run(Some(region), WorldUpdate::Attach);
        let (head, number) = (read_head(&self.witness), RegionId(region.try_into().unwrap()));
        let is_member = head.witness == self.id && head.members.contains(&number);
        let known = entries_after(&self.witness, 0, usize::MAX);
        let entries = merge(&self.regions[region], Joiner { is_home: region == 0, is_member }, known);
        let put = WorldUpdate::Put { witness: self.id, seen: head.revision, entries, joins: Some(number) };
        assert_eq!(self.run(None, put), Outcome::Done);
        self.run(Some(region), WorldUpdate::Join(self.id));
        self.follow(region, usize::MAX);
    }

    /// Mirrors up to `limit` entries.
    fn follow(&mut self, region: usize, limit: usize) {
        let after = read_mirror(&self.regions[region]).unwrap().revision;
        let entries = entries_after(&self.witness, after, limit);
        let until = entries.get(limit - 1).map_or_else(|| revision(&self.witness), |last| last.revision);
        self.run(Some(region), WorldUpdate::Mirror { witness: self.id, after, until, entries });
    }

    fn joined(mut self) -> Self {
        (0..3).for_each(|region| self.join(region));
        self.settle();
        self
    }

    fn settle(&mut self) {
        (0..3).for_each(|region| self.follow(region, usize::MAX));
    }

    fn draft(&self, region: usize, command: &Command) -> WorldUpdate {
        let seen = read_mirror(&self.regions[region]).unwrap().revision;
        let entries = draft(&self.regions[region], self.now, command).unwrap();
        WorldUpdate::Put { witness: self.id, seen, entries, joins: None }
    }

    fn change(&mut self, region: usize, command: &Command) {
        assert_eq!(self.run(None, self.draft(region, command)), Outcome::Done);
        self.settle();
    }

    fn status(&self, region: usize) -> TenantStatus {
        read_tenant(&self.regions[region], "t").status
    }
}

/// The rows of all items, and the index of tokens.
fn items(tables: &MemoryTables) -> BTreeMap<Key, Row> {
    let is_shared = |key: &Key| matches!(key, Key::TenantToken(..)) || Item::of(key.clone()).is_some();
    tables.iter().filter(|(key, _)| is_shared(key)).map(|(key, row)| (key.clone(), row.clone())).collect()
}

fn token_id(number: u8) -> TokenId {
    TokenId::of(&Digest([number; 32]))
}

fn create(number: u8) -> Command {
    let (name, tenant, subject) = (String::new(), "t".into(), String::new());
    let token =
        Token { digest: Digest([number; 32]), name, tenant, subject, roles: Vec::new(), expires_at: None };
    Command::Token(TokenUpdate::Create { token: Box::new(token), by: String::new() })
}

fn revoke(number: u8) -> Command {
    Command::Token(TokenUpdate::Revoke(token_id(number)))
}

/// The definition 0 deletes the workflow.
fn apply(name: &str, definition: u8, revision: Option<Revision>) -> Command {
    Command::ApplyWorkflow {
        tenant: "t".into(),
        name: name.into(),
        definition: Digest([definition; 32]),
        revision,
    }
}

fn tenant(update: TenantUpdate) -> Command {
    Command::Tenant { tenant: "t".into(), update }
}

fn set_status(status: TenantStatus) -> Command {
    tenant(TenantUpdate::SetStatus(status))
}

fn limit(tasks: u32) -> Command {
    let limit = (tasks > 0).then_some(QueueLimit { tasks, per_ms: 0 });
    Command::LimitQueue { tenant: "t".into(), queue: "q".into(), limit }
}

fn command() -> impl Strategy<Value = Command> {
    let budget = |tokens| TenantBudget { cost_microusd: 0, tokens, on_exceeded: OnExceeded::Stop };
    prop_oneof![
        (1u8..4).prop_map(create),
        (1u8..4).prop_map(revoke),
        (0u8..2, 0u8..4).prop_map(|(name, definition)| apply(&format!("w{name}"), definition, None)),
        prop_oneof![Just(TenantStatus::Active), Just(TenantStatus::Suspended)].prop_map(set_status),
        (0usize..2, 0u64..3)
            .prop_map(|(quota, limit)| tenant(TenantUpdate::SetQuotas(vec![(Quota::ALL[quota], limit)]))),
        (0u32..3).prop_map(limit),
        (0u64..3).prop_map(move |tokens| Command::LimitTenant {
            tenant: "t".into(),
            budget: (tokens > 0).then(|| budget(tokens)),
        }),
    ]
}

/// Rows without their times and revisions, which depend on where and when a command was drafted.
fn timeless(mut rows: BTreeMap<Key, Row>) -> BTreeMap<Key, Row> {
    rows.retain(|_, row| !matches!(row, Row::Workflow(row) if row.definition == WorkflowRow::DELETED));
    for row in rows.values_mut() {
        match row {
            Row::Token(row) => {
                (row.created_at, row.revoked_at) = (Timestamp(0), row.revoked_at.and(Some(Timestamp(0))));
            }
            Row::Workflow(row) => (row.applied_at, row.revision, row.earlier) = (Timestamp(0), 0, None),
            Row::Tenant(row) => row.since = Timestamp(0),
            _ => {}
        }
    }
    rows
}

proptest! {
    /// Regions lag and are restored, and drafts arrive late and again.
    #[test]
    fn regions_end_like_one_cluster_that_got_each_accepted_command_once(
        steps in prop::collection::vec((0u8..8, 0usize..3, any::<prop::sample::Index>(), command()), 1..80),
    ) {
        let (mut world, mut single) = (World::new().joined(), shard());
        let (mut sent, mut backups) = (Vec::new(), world.regions.clone());
        for (kind, region, index, command) in steps {
            match kind {
                0..=2 => sent.push((world.draft(region, &command), command, false)),
                3 => world.follow(region, 1 + index.index(3)),
                4 => core::mem::swap(&mut world.regions[region], &mut backups[region]),
                _ if sent.is_empty() => {}
                _ => {
                    let index = index.index(sent.len());
                    let (put, command, was_taken) = &mut sent[index];
                    if world.run(None, put.clone()) == Outcome::Done {
                        prop_assert!(!core::mem::replace(was_taken, true));
                        crate::apply(&mut single, &Input { now: world.now, command: command.clone() });
                        world.follow(region, usize::MAX);
                    }
                }
            }
        }
        world.settle();
        for region in &world.regions {
            prop_assert!(is_caught_up(region, revision(&world.witness)));
            prop_assert_eq!(items(region), items(&world.regions[0]));
        }
        prop_assert_eq!(timeless(items(&world.regions[0])), timeless(items(&single)));
    }

    #[test]
    fn regions_that_differed_agree_after_joining_and_keep_every_revocation(
        before in prop::collection::vec((0usize..3, command()), 0..40),
        order in Just(vec![0usize, 1, 2]).prop_shuffle(),
    ) {
        let mut world = World::new();
        for (region, command) in before {
            world.run(Some(region), command);
        }
        let tokens: Vec<_> = world.regions.iter().flat_map(|region| read_tokens(region, None)).collect();
        let is_suspended = (0..3).any(|region| world.status(region) == TenantStatus::Suspended);
        order.into_iter().for_each(|region| world.join(region));
        world.settle();
        prop_assert!(world.regions.iter().all(|region| items(region) == items(&world.regions[0])));
        prop_assert_eq!(world.status(1) == TenantStatus::Suspended, is_suspended);
        for row in tokens {
            let merged = read_token(&world.regions[2], TokenId::of(&row.token.digest)).unwrap();
            prop_assert!(row.revoked_at.is_none() || merged.revoked_at.is_some());
        }
    }
}

#[test]
fn a_merge_takes_the_latest_workflow_and_the_limits_of_home_but_undoes_no_change() {
    let mut world = World::new();
    world.run(Some(0), apply("w", 1, Some(Revision::New(5))));
    world.run(Some(1), apply("w", 2, Some(Revision::New(6))));
    (0..3).for_each(|region| drop(world.run(Some(region), limit(u32::try_from(region).unwrap() + 1))));
    world.run(Some(2), set_status(TenantStatus::Suspended));
    [1, 0].into_iter().for_each(|region| world.join(region));
    assert!(!is_caught_up(&world.regions[2], revision(&world.witness)));
    world.run(None, world.draft(0, &set_status(TenantStatus::Active)));
    world.join(2);
    assert_eq!(workflow_rows(&world.regions[2])[0].1.definition, Digest([2; 32]));
    assert_eq!(crate::queue_limits(&world.regions[2], None)[0].2.tasks, 1);
    assert_eq!(world.status(2), TenantStatus::Active);
}

#[test]
fn a_backup_from_before_the_merge_brings_nothing_back() {
    let mut world = World::new();
    for command in [create(1), limit(1), apply("w", 1, None), set_status(TenantStatus::Suspended)] {
        world.run(Some(0), command);
    }
    let backup = world.regions[0].clone();
    for command in [revoke(1), limit(0), apply("w", 0, None), set_status(TenantStatus::Active)] {
        world.run(Some(0), command);
    }
    let mut world = world.joined();
    world.regions[0] = backup;
    world.join(0);
    assert_eq!(items(&world.regions[0]), items(&world.regions[1]));
}

#[test]
fn changes_without_the_witness_outlast_its_return_and_its_loss() {
    let mut world = World::new().joined();
    for command in [create(1), limit(1)] {
        world.change(0, &command);
    }
    for command in [WorldUpdate::Detach.into(), revoke(1), create(2), limit(0)] {
        world.run(Some(1), command);
    }
    let expected = items(&world.regions[1]);
    world.join(1);
    world.settle();
    assert_eq!(items(&world.regions[0]), expected);

    (world.id, world.witness, world.regions[2]) = (2, shard(), shard());
    world.join(2);
    assert!(!is_caught_up(&world.regions[0], revision(&world.witness)));
    assert_eq!(items(&world.joined().regions[2]), expected);
}

#[test]
fn a_deletion_ends_in_each_region_only_after_it_has_looked_for_data() {
    let mut world = World::new().joined();
    for command in [create(1), limit(1), apply("w", 1, None)] {
        world.change(0, &command);
    }
    let backup = world.regions[1].clone();
    world.change(0, &set_status(TenantStatus::Deleting));
    let since = deleting_since(&world.witness, "t").unwrap();
    world.run(None, WorldUpdate::EndDeletion { tenant: "t".into(), since });
    world.regions[1] = backup;
    world.settle();
    assert_eq!([0, 1].map(|region| world.status(region)), [TenantStatus::Deleting; 2]);
    assert_eq!(items(&world.regions[1]).len(), 1, "only the tenant's own row is left");
    world.change(2, &set_status(TenantStatus::Active));
    assert_eq!(
        deleting_since(&world.witness, "t"),
        None,
        "a request that is too early does not begin it again"
    );

    world.run(Some(0), set_status(TenantStatus::Deleted));
    world.change(0, &set_status(TenantStatus::Active));
    world.change(0, &create(2));
    world.run(None, WorldUpdate::EndDeletion { tenant: "t".into(), since });
    world.settle();
    assert!(
        world.status(2) == TenantStatus::Active && world.regions[2].get(&Key::Token(token_id(2))).is_some()
    );
}

#[test]
fn a_deletion_in_one_region_before_the_merge_removes_no_data_in_another() {
    let mut world = World::new();
    world.run(Some(1), set_status(TenantStatus::Deleting));
    let world = world.joined();
    assert_eq!([0, 1].map(|region| world.status(region)), [TenantStatus::Deleted, TenantStatus::Deleting]);
}

#[test]
fn the_last_use_of_a_token_stays_in_its_region() {
    let mut world = World::new().joined();
    world.change(0, &create(1));
    world.run(Some(1), Command::Token(TokenUpdate::Use(token_id(1))));
    world.change(1, &revoke(1));
    let is_used = |region: usize| read_token(&world.regions[region], token_id(1)).unwrap().used_on.is_some();
    assert_eq!([0, 1].map(is_used), [false, true]);
}
