//! The limits of the wire admit all that the state machine does.

use bytes::Bytes;
use machine::limits::{IMPORT_EVENTS_MAX, IMPORT_ROWS_MAX, LARGE_VALUE_BYTES_MAX};
use proto::{
    envelope::{Kind, seal},
    footprint::check_history,
    storage::{Event, SessionHistory, session_history::Items},
};

#[test]
fn workers_can_send_the_largest_value() {
    assert_eq!(proto::pieces::VALUE_BYTES_MAX, LARGE_VALUE_BYTES_MAX);
}

#[test]
fn the_densest_history_that_a_node_accepts_passes() {
    let event = Event { digest: Bytes::from_static(&[1; 32]), ..Default::default() };
    let history = SessionHistory {
        events: vec![event; IMPORT_EVENTS_MAX],
        items: vec![Items { step: None, items: vec![Bytes::from_static(b"0"); IMPORT_ROWS_MAX] }],
        ..Default::default()
    };
    assert_eq!(check_history(&seal(Kind::History, &history)), Ok(()));
}
