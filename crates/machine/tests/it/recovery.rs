//! What golden scripts do not show about recoveries.

use ids::{RegionId, Seq, SessionId, ShardId, StepId};
use machine::Read as _;

use crate::script::Script;

#[test]
fn container_records_the_failure_that_it_recovers_from() {
    let mut script = Script::new();
    script.run("finalize", "");
    let step = "{id: f, fork: {x: [{id: a, value: '1'}]}, recover: {steps: [{id: r, value: '1'}]}}";
    script.run("define", &format!("name: w\nsteps: [{step}]"));
    script.run("start 1", "");
    let failed = script.run("fail 1 1.1 permanent", "");
    assert!(failed.contains("2 step_failed 1.1"), "{failed}");
    let fork = script.tables.step(SessionId::new(RegionId(0), ShardId(0), 1), StepId::default());
    assert_eq!(fork.unwrap().failed, Some(Seq(2)));
}
