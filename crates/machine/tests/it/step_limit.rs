//! The limit of steps of a session that sets none.

use std::sync::Arc;

use ids::{RegionId, SessionId, ShardId};
use machine::{
    Command, Key, Read as _, Resume, Row, SessionLimits, SessionRow, SessionStatus, Tables as _,
    limits::SESSION_STEPS_DEFAULT,
};

use crate::script::Script;

fn id() -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), 1)
}

fn row(script: &Script) -> Arc<SessionRow> {
    script.tables.session(id()).unwrap()
}

/// Runs a session of two steps up to its second, as if its first were the last of the default.
fn at_the_default(limits: &str, change: impl FnOnce(&mut SessionRow)) -> Script {
    let mut script = Script::new();
    script.run("finalize", "");
    let steps = "[{id: a, value: '1'}, {id: b, value: '1'}]";
    script.run("define", &format!("name: w\nlimits: {{{limits}}}\nsteps: {steps}"));
    script.run("start 1", "");
    let mut session = row(&script);
    Arc::make_mut(&mut session).usage.steps = SESSION_STEPS_DEFAULT;
    change(Arc::make_mut(&mut session));
    script.tables.put(Key::Session(id()), Row::Session(session));
    script.run("complete 1 0.0 1", "");
    script
}

#[test]
fn a_session_fails_or_pauses_at_the_default_until_that_is_raised() {
    let (failed, paused) = (at_the_default("steps: 0", |_| ()), at_the_default("on_exceeded: pause", |_| ()));
    assert_eq!(row(&failed).error.as_ref().unwrap().failure.code, "limit_steps");
    assert_eq!(row(&paused).paused().unwrap().reason.code, "steps");
    for mut script in [failed, paused] {
        let raise = SessionLimits { steps: 5, ..SessionLimits::default() };
        script.apply(Command::Resume(Box::new(Resume { session: id(), pause: None, raise, by: "t".into() })));
        script.run("complete 1 0.1 1", "");
        assert_eq!(row(&script).status, SessionStatus::Completed);
    }
}

#[test]
fn sessions_with_a_higher_limit_or_from_an_earlier_level_go_on() {
    for mut script in
        [at_the_default("steps: 2000000", |_| ()), at_the_default("steps: 0", |row| row.keys = None)]
    {
        script.run("complete 1 0.1 1", "");
        assert_eq!(row(&script).status, SessionStatus::Completed);
    }
}
