//! Sessions that are pinned to versions of their workers.

use std::sync::Arc;

use ids::Timestamp;
use machine::{
    Command, Failure, FailureClass, Input, MACHINE_VERSION, MemoryTables, Outcome, Pause, Resolution,
    VersionPin, VersionUpdate, apply, pending_effects, pinned_sessions,
};

use crate::cost::{resolve, run, session, start};

fn pin(version: &str) -> Command {
    let pin = VersionPin { queue: "q".into(), version: version.into() };
    Command::Versions(Box::new(VersionUpdate::Pin { session: session(), pin }))
}

fn move_to(version: &str) -> Command {
    let (queues, version) = (vec!["q".into()], version.into());
    Command::Versions(Box::new(VersionUpdate::Move { session: session(), queues, version }))
}

fn needed(tables: &MemoryTables) -> Vec<String> {
    assert_eq!(pinned_sessions(tables, "other", 9), []);
    let pins = pinned_sessions(tables, "t", 9).into_iter();
    pins.inspect(|(_, sessions)| assert_eq!(*sessions, [session()])).map(|(pin, _)| pin.version).collect()
}

#[test]
fn the_first_pin_holds_and_is_needed_while_the_session_has_not_ended() {
    let source = "name: w\nsteps: [{id: a, task: {queue: q, input: input}}]";
    let (definition, mut tables) =
        (Arc::new(workflow::compile("w", source).unwrap()), MemoryTables::default());
    run(&mut tables, Command::Finalize { machine_version: MACHINE_VERSION });
    run(&mut tables, Command::PutDefinition(Arc::clone(&definition)));
    run(&mut tables, Command::StartSession(start(&definition).into()));
    run(&mut tables, pin("1"));
    run(&mut tables, pin("1"));
    let other = apply(&mut tables, &Input { now: Timestamp::from_millis(1), command: pin("2") });
    assert!(matches!(other.outcome, Outcome::Refused(_)));
    assert_eq!(needed(&tables), ["1"]);

    let failure = Failure::new(FailureClass::Permanent, "broken", "");
    let failed = Resolution::Failed { failure, random: 0, pause: Pause::default() };
    let work = pending_effects(&tables, None, 1).0[0];
    run(&mut tables, resolve(work, failed));
    run(&mut tables, move_to("2"));
    assert!(needed(&tables).is_empty());
    run(&mut tables, Command::Retry { session: session() });
    assert_eq!(needed(&tables), ["2"]);
    run(&mut tables, move_to(""));
    assert!(needed(&tables).is_empty());
}
