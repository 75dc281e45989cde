use ids::Timestamp;
use machine::{Read as _, SessionStatus, Work};
use serde_json::json;
use tokio::task::JoinHandle;

use super::*;
use crate::{
    Services,
    fixture::{Fixture, until},
    job::{Context, Job},
    work,
};

const MIB: usize = 1 << 20;

/// A shard whose sessions have this step, and draw from `headroom`.
async fn start(step: &str, headroom: &Headroom) -> Fixture {
    let mut fixture = Fixture::start().await;
    fixture.finalize().await;
    fixture.definition = fixture.define_step("task", step).await;
    let step_memory = Arc::new(StepMemory::new(headroom.clone()));
    let services = Services { step_memory, ..fixture.context.services.clone() };
    fixture.context = Arc::new(Context::new(fixture.group().clone(), services));
    fixture
}

/// Starts a session whose input has a text of 200 KiB, and runs its step.
async fn run(fixture: &Fixture, unique: u128) -> (Work, JoinHandle<()>) {
    let input = json!({"text": "x".repeat(200 << 10)}).to_string();
    let work = Work { external: false, ..fixture.start_with_input(unique, input).await };
    let job = Job::new(Arc::clone(&fixture.context), work);
    let running = async move {
        let permit = job.context.permits.acquire(&job).await;
        Box::pin(work::run(&job, Timestamp(0), None, permit)).await;
    };
    (work, tokio::spawn(running))
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_wait_for_a_provider_hold_no_prompt() {
    let headroom = Headroom::new(1_024 * MIB);
    let fixture = start("{id: a, agent: {role: default, prompt: '{{ input.text }}'}}", &headroom).await;
    let (pool, mut calls) = (headroom.pool(Use::Steps), Vec::new());
    for unique in 1..=8 {
        calls.push(run(&fixture, unique).await);
    }
    // The vendor takes one call at a time, and never answers. One more is kept ready.
    while calls.len() > 1 {
        let is_waiting = |(work, _): &(Work, _)| fixture.context.permits.is_waiting(work.session, work.step);
        let waiting = || calls.iter().filter(|call| is_waiting(call)).count();
        let two = 2 * (600 << 10) - 2 * FREE_BYTES;
        until("two calls are built", || waiting() == calls.len() - 1 && pool.usage().held == two).await;
        let (_, in_flight) = calls.remove(calls.iter().position(|call| !is_waiting(call)).unwrap_or(0));
        in_flight.abort();
        let _ = in_flight.await;
    }
    calls[0].1.abort();
    until("all is returned", || pool.usage().held == 0).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_waits_for_memory_and_then_completes() {
    let headroom = Headroom::new(MIB);
    let fixture = start("{id: a, value: input.text}", &headroom).await;
    let pool = headroom.pool(Use::Steps);
    let all = pool.try_reserve("other", MIB).unwrap();
    let (work, running) = run(&fixture, 1).await;
    until("it waits", || pool.usage().waiting == 1).await;
    drop(all);
    running.await.unwrap();
    assert_eq!(fixture.group().latest().session(work.session).unwrap().status, SessionStatus::Completed);
    assert_eq!(pool.usage().held, 0);
    fixture.stop().await;
}
