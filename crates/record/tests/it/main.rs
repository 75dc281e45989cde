//! Encodings of stored and sent values are stable.
//!
//! Data of earlier releases must remain readable, and replicas of two releases must agree on the digest of a
//! row.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod admission;
mod approvals;
mod audit;
mod chunks;
mod conversations;
mod effect_keys;
mod events;
mod fuzz;
mod imports;
mod key_budgets;
mod ledger;
mod limits;
mod memory;
mod names;
mod rows;
mod schedules;
mod spend;
mod state;
mod tenants;
mod tokens;
mod trees;
mod values;
mod waits;

use std::{fmt::Write as _, fs, path::PathBuf};

use bytes::Bytes;
use ids::{Digest, Epoch, Position, Timestamp};
use machine::{Command, event_digest};

/// Every value is encoded to the bytes in the golden file, one value per line.
///
/// `UPDATE_EXPECT=1` writes the current bytes. A changed line means a changed format.
#[test]
fn stored_encodings_match_the_golden_file() {
    let hex = |bytes: &[u8]| {
        bytes.iter().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
    };
    let mut found = String::new();
    let mut line = |what: &str, bytes: &[u8]| {
        let _ = writeln!(found, "{what}: {}", hex(bytes));
    };
    for (name, command) in values::commands() {
        let bytes = record::encode_command(&command);
        assert_eq!(record::decode_command(&bytes).unwrap(), command, "{name}");
        line(&format!("command {name}"), &bytes);
    }
    for (name, key, row) in rows::rows() {
        let bytes = record::encode_row(&row);
        assert_eq!(record::decode_row(&key, &bytes).unwrap(), row, "{name}");
        line(&format!("row {name}"), &bytes);
    }
    for (name, outcome) in values::outcomes() {
        let bytes = record::encode_outcome(&outcome);
        assert_eq!(record::decode_outcome(&bytes).unwrap(), outcome, "{name}");
        line(&format!("outcome {name}"), &bytes);
    }
    for event in events::events().into_iter().chain(events::newer_events()).chain(trees::events()) {
        line(&format!("digest of event {}", event.data.kind()), &event_digest(Digest([9; 32]), &event).0);
    }
    for (name, bytes) in
        approvals::encodings().into_iter().chain(waits::encodings()).chain(effect_keys::encodings())
    {
        line(name, &bytes);
    }
    let history = values::history();
    let bytes = record::encode_history(&history);
    assert_eq!(record::decode_history(&bytes).unwrap(), history);
    line("history", &bytes);
    let mut entry = record::Entry {
        incarnation: 1,
        epoch: Epoch(2),
        position: Position(3),
        now: Timestamp(4),
        machine_version: 2,
        commands: vec![Command::FireTimers, Command::Finalize { machine_version: 2 }],
        before: 0,
    };
    for before in [0, 152] {
        entry.before = before;
        let bytes: Bytes = entry.encode();
        assert_eq!(record::Entry::decode(bytes.clone()).unwrap(), entry);
        line("entry", &bytes);
        line("chain", &record::chain(before, &bytes).to_be_bytes());
    }

    let file = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/it/testdata/golden.txt");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        fs::write(&file, &found).unwrap();
    }
    let expected = fs::read_to_string(&file).unwrap_or_default();
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected);
    }
    assert_eq!(found.lines().count(), expected.lines().count());
}
