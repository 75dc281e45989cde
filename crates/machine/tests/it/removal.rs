//! Removal of sessions that have more rows than one command deletes.

use machine::{Key, TimerKind};

use crate::script::Script;

const WORKFLOW: &str = "
name: wide
retention: 1s
steps:
  - {id: all, map: {items: input, steps: [{id: one, value: item}]}}
";

/// The numbers of sessions and of retention timers.
fn counts(script: &Script) -> (usize, usize) {
    let count = |of: fn(&Key) -> bool| script.tables.iter().filter(|(key, _)| of(key)).count();
    (
        count(|key| matches!(key, Key::Session(_))),
        count(|key| matches!(key, Key::Timer(_, _, TimerKind::Retention))),
    )
}

/// A timer left behind would remove the next session with that id as soon as it ends.
#[test]
fn deleting_a_session_during_its_removal_leaves_no_timer_behind() {
    for begin_removal in ["delete 1", "advance 1001"] {
        let mut script = Script::new();
        script.run("define", WORKFLOW);
        let items = format!("items 1 0.0 {}", vec!["1"; 1_500].join(","));
        for line in ["finalize", "start 1", &items, "cancel 1 unwanted", begin_removal] {
            script.run(line, "");
        }
        assert_eq!(counts(&script), (1, 1), "{begin_removal}: rows remain");
        assert!(script.run("delete 1", "").starts_with("done"));
        let (sessions, timers) = counts(&script);
        assert_eq!(timers, sessions, "{begin_removal}");
        script.run("advance 0", "");
        assert_eq!(counts(&script), (0, 0), "{begin_removal}");
    }
}
