use std::{fs, io::Write as _, sync::Arc};

use api::audit::{
    AuditEntry,
    AuditFault::{self, Added, Changed, Removed, UnknownKey, Unsealed},
    AuditOutcome,
};
use ids::Timestamp;
use machine::{
    AuditCursor, AuditLink, AuditRow, AuditUpdate, Command, Input, Key, MemoryTables, Row, Tables as _,
    audit_head, audit_row,
};

use super::{
    Keys, chain,
    floods::Floods,
    new_id,
    spool::{self, Spool},
    verify::verify,
};

fn keys() -> Keys {
    Keys::new("the first key", &[])
}

fn entry(action: &str) -> AuditEntry {
    AuditEntry { id: new_id(), action: action.to_owned(), count: 1, ..AuditEntry::default() }
}

fn apply(tables: &mut MemoryTables, update: AuditUpdate) {
    let command = Command::Audit(Box::new(update));
    assert!(machine::apply(tables, &Input { now: Timestamp(0), command }).effects.is_empty());
}

fn append(tables: &mut MemoryTables, keys: &Keys, at: u64) {
    let update = chain::extend(&*tables, keys, Timestamp(at), &[entry("A")]).unwrap();
    apply(tables, update);
}

/// A log whose rows have their number as their time.
fn log(rows: u64) -> MemoryTables {
    let mut tables = MemoryTables::default();
    (1..=rows).for_each(|at| append(&mut tables, &keys(), at));
    tables
}

fn put(tables: &mut MemoryTables, seq: u64, row: AuditRow) {
    tables.put(Key::Audit(seq), Row::Audit(Box::new(row)));
}

fn link(tables: &MemoryTables, seq: u64) -> AuditLink {
    AuditLink { seq, mac: audit_row(tables, seq).unwrap().mac }
}

fn found(tables: &MemoryTables, keys: &Keys, anchor: Option<AuditLink>) -> Vec<(AuditFault, u64, u64)> {
    verify(tables, keys, anchor).findings.iter().map(|found| (found.fault, found.from, found.to)).collect()
}

/// Tampers with a log of five rows. The findings must also outlast further rows.
#[track_caller]
fn assert_named(expected: &[(AuditFault, u64, u64)], tamper: impl FnOnce(&mut MemoryTables)) {
    let mut tables = log(5);
    tamper(&mut tables);
    assert_eq!(found(&tables, &keys(), None), expected);
    (6..9).for_each(|at| append(&mut tables, &keys(), at));
    assert_eq!(found(&tables, &keys(), None), expected, "after further rows");
}

#[test]
fn changed_removed_and_added_rows_are_named_wherever_they_are() {
    assert_named(&[], |_| ());
    let row = |tables: &MemoryTables, seq| audit_row(tables, seq).unwrap();
    for seq in 1..=5 {
        assert_named(&[(Changed, seq, seq)], |tables| {
            let changed = AuditRow { entry: "{}".into(), ..row(tables, seq) };
            put(tables, seq, changed);
        });
        assert_named(&[(Removed, seq, seq)], |tables| tables.delete(&Key::Audit(seq)));
        assert_named(&[(Removed, seq, 5)], |tables| {
            (seq..=5).for_each(|seq| tables.delete(&Key::Audit(seq)))
        });
    }
    for seq in [0, 6, 7, 1_000, u64::MAX] {
        assert_named(&[(Added, seq, seq)], |tables| {
            let copy = row(tables, 3);
            put(tables, seq, copy);
        });
    }
    assert_named(&[(Changed, 2, 3)], |tables| {
        let (second, third) = (row(tables, 2), row(tables, 3));
        put(tables, 2, third);
        put(tables, 3, second);
    });
}

#[test]
fn a_verdict_says_that_it_omits_findings() {
    let mut tables = log(203);
    for number in 1..=101 {
        assert!(!verify(&tables, &keys(), None).more_findings);
        tables.delete(&Key::Audit(2 * number));
    }
    let verified = verify(&tables, &keys(), None);
    assert_eq!((verified.findings.len(), verified.more_findings), (100, true));
}

#[test]
fn an_end_that_is_cut_off_together_with_the_head_is_named() {
    assert_named(&[(Unsealed, 4, 4)], |tables| {
        tables.delete(&Key::Audit(5));
        tables.delete(&Key::AuditHead);
    });
    assert_named(&[(Unsealed, 4, 4)], |tables| {
        tables.delete(&Key::Audit(5));
        let mut head = audit_head(&*tables).unwrap();
        head.last = link(tables, 4);
        tables.put(Key::AuditHead, Row::AuditHead(Box::new(head)));
    });
}

#[test]
fn a_known_head_reveals_a_log_that_was_replaced() {
    let whole = log(5);
    let (anchor, mut earlier) = (Some(link(&whole, 5)), log(3));
    assert_eq!(found(&whole, &keys(), anchor), []);
    assert_eq!(found(&earlier, &keys(), anchor), [(Removed, 4, 5)]);
    (6..9).for_each(|at| append(&mut earlier, &keys(), at));
    assert_eq!(found(&earlier, &keys(), anchor), [(Changed, 5, 5)]);

    // A sink that had the five rows gets those that took their place.
    let cursor = AuditCursor { row: link(&whole, 5), at: Timestamp(5) };
    assert_eq!((chain::received(&whole, cursor), chain::received(&earlier, cursor)), (5, 3));
}

#[test]
fn a_new_key_continues_the_chain_and_needs_the_old_one_to_verify() {
    let (mut tables, both) = (log(3), Keys::new("the second key", &["the first key".to_owned()]));
    append(&mut tables, &both, 4);
    assert_eq!(found(&tables, &both, None), []);
    assert_eq!(found(&tables, &Keys::new("the second key", &[]), None), [(UnknownKey, 1, 3)]);
}

#[test]
fn of_two_proposals_the_second_is_void_and_no_entry_is_chained_twice() {
    let (mut tables, entries) = (log(1), [entry("A"), entry("B")]);
    let extend =
        |tables: &MemoryTables, entries: &[AuditEntry]| chain::extend(tables, &keys(), Timestamp(2), entries);
    for update in [extend(&tables, &entries[..1]), extend(&tables, &entries[1..])] {
        apply(&mut tables, update.unwrap());
    }
    assert!(chain::is_chained(&tables, &entries[0]) && !chain::is_chained(&tables, &entries[1]));
    let again = extend(&tables, &entries).unwrap();
    apply(&mut tables, again);
    assert_eq!(extend(&tables, &entries), None);
    let verified = verify(&tables, &keys(), None);
    assert_eq!((verified.rows, verified.findings.len()), (3, 0));
}

#[test]
fn rows_expire_by_their_authentic_time_once_the_sink_has_them() {
    let mut tables = log(700);
    let expire = |tables: &mut MemoryTables, before, through| {
        while let Some(update) = chain::expire(&*tables, &keys(), Timestamp(before), through) {
            apply(tables, update);
        }
        verify(&*tables, &keys(), None).rows
    };
    let first = audit_row(&tables, 1).unwrap();
    assert_eq!(expire(&mut tables, 601, 10), 690);
    assert_eq!(expire(&mut tables, 601, u64::MAX), 100);
    assert_eq!(found(&tables, &keys(), None), []);
    assert_eq!(machine::Read::get(&tables, &Key::AuditId(first.id)), None);

    let backdated = AuditRow { at: Timestamp(0), ..audit_row(&tables, 601).unwrap() };
    put(&mut tables, 601, backdated);
    put(&mut tables, 1, first);
    assert_eq!(expire(&mut tables, 601, u64::MAX), 101);
    assert_eq!(found(&tables, &keys(), None), [(Added, 1, 1), (Changed, 601, 601)]);
}

#[test]
fn a_spool_outlasts_a_crash_and_takes_no_forged_line() {
    let temp = tempfile::tempdir().unwrap();
    let open = |directory: &std::path::Path, former: &[std::path::PathBuf]| {
        let (spool, rejected) = Spool::open(directory, former, Arc::new(keys())).unwrap();
        let (_, entries) = spool.waiting(0, 10);
        let mut outcomes: Vec<_> = entries.into_iter().map(|entry| (entry.action, entry.outcome)).collect();
        outcomes.sort_by(|one, other| one.0.cmp(&other.0));
        (spool, outcomes, rejected)
    };
    let (spool, ..) = open(temp.path(), &[]);
    let [finished, interrupted, withdrawn] = ["finished", "interrupted", "withdrawn"].map(entry);
    [&finished, &interrupted, &withdrawn].into_iter().for_each(|entry| spool.begin(entry));
    spool.persist().unwrap();
    spool.finish(AuditEntry { outcome: AuditOutcome::Done, ..finished });
    spool.withdraw(&withdrawn.id);
    spool.persist().unwrap();
    let path = temp.path().join(spool::FILE);
    let forged = format!("{} {}\ntorn", "0".repeat(64), serde_json::to_string(&entry("forged")).unwrap());
    fs::File::options().append(true).open(&path).unwrap().write_all(forged.as_bytes()).unwrap();

    let expected =
        [("finished".to_owned(), AuditOutcome::Done), ("interrupted".to_owned(), AuditOutcome::Unknown)];
    let (_, outcomes, rejected) = open(temp.path(), &[]);
    assert_eq!((outcomes, rejected), (expected.to_vec(), 1));

    let new = tempfile::tempdir().unwrap();
    let (spool, outcomes, rejected) = open(new.path(), std::slice::from_ref(&path));
    assert_eq!((outcomes, rejected, path.exists()), (expected.to_vec(), 0, false));
    spool.settle(|_| true);
    spool.persist().unwrap();
    assert!(fs::read(new.path().join(spool::FILE)).unwrap().is_empty());
}

#[test]
fn a_flood_of_denials_is_counted_and_hides_no_known_caller() {
    let (mut floods, mut entries) = (Floods::default(), Vec::new());
    let denied = |action: &str| AuditEntry { outcome: AuditOutcome::Denied, ..entry(action) };
    for number in 0..10_000_u32 {
        let address = Some(std::net::Ipv4Addr::from_bits(number % 500).to_string());
        entries.extend(floods.admit(AuditEntry { address, ..denied("ListSessions") }, true));
        let action = if number % 2 == 0 { "RemoveNode" } else { "DrainNode" };
        entries.extend(floods.admit(AuditEntry { subject: Some("loud".into()), ..denied(action) }, true));
    }
    let quiet = AuditEntry { subject: Some("quiet".into()), ..denied("SetBudget") };
    assert_eq!(floods.admit(quiet.clone(), true), Some(quiet.clone()));
    assert_eq!(floods.admit(quiet, false), None, "without room it is counted");
    entries.extend(floods.end_period());
    assert_eq!(entries.iter().map(|entry| entry.count).sum::<u64>(), 20_001);
    assert_eq!(entries.len(), 10 * (3 + 1) + 1 + (20 + 1) + 1);
    let loud = entries.iter().find(|entry| entry.action == "Several").unwrap();
    assert_eq!(loud.subject.as_deref(), Some("loud"));
    assert_eq!(loud.request.as_deref(), Some(r#"{"DrainNode":4990,"RemoveNode":4990}"#));
    assert!(floods.end_period().is_empty());
}
