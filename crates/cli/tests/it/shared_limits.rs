//! Budgets, quotas and the limits of queues count all regions together: three without standbys, and a witness.

use std::sync::Arc;

use futures_util::future::join_all;
use providers::simulated;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};

use crate::{
    fixture::any_port,
    queues::{Running, start_worker},
    shared_state::{ADMIN, AP, EU, SHOP, US, WITNESS, World, send},
};

const REGIONS: [usize; 3] = [EU, US, AP];

fn one_step(step: Value) -> Value {
    json!({"workflow": {"name": "w", "steps": [step]}})
}

/// Starts a session of the shop that does not end by itself.
async fn start_waiting(world: &World, region: usize) -> (u16, Value) {
    send(
        &world.url(region),
        SHOP,
        "POST /v1/sessions",
        one_step(json!({"id": "a", "wait": {"signal": "go"}})),
    )
    .await
}

async fn until_status(world: &World, region: usize, (token, session): (&str, &Value), status: &str) {
    let request = format!("GET /v1/sessions/{}", session["id"].as_str().unwrap());
    world.until(region, token, &request, |_, session| session["status"] == status).await;
}

async fn until_sessions(world: &World, region: usize, used: u64) {
    world
        .until(region, SHOP, "GET /v1/tenant", |_, list| list["tenants"][0]["quotas"][0]["used"] == used)
        .await;
}

async fn a_quota_admits_as_many_as_it_says(world: &mut World) {
    world.ok(EU, ADMIN, "POST /v1/tenants/shop/quotas", json!({"quotas": {"sessions": 10}})).await;
    let burst = join_all((0..30).map(|number| start_waiting(world, number % 3))).await;
    let (admitted, refused): (Vec<_>, Vec<_>) =
        burst.into_iter().enumerate().partition(|(_, of)| of.0 == 201);
    assert_eq!(admitted.len(), 10, "{refused:?}");
    for (_, (status, problem)) in refused {
        assert!(status == 429 && problem["detail"].as_str().unwrap().contains("uses 10 of 10"), "{problem}");
    }

    world.start(WITNESS, "").await;
    for region in REGIONS {
        assert_eq!(start_waiting(world, region).await.0, 429, "a new leader grants nothing again");
        until_sessions(world, region, 10).await;
    }

    for (number, (_, session)) in admitted {
        let request = format!("POST /v1/sessions/{}/cancel", session["id"].as_str().unwrap());
        world.ok(number % 3, SHOP, &request, json!({})).await;
    }
    until_sessions(world, AP, 0).await;
    for _ in 0..10 {
        assert_eq!(start_waiting(world, AP).await.0, 201, "one region may use it all");
    }
    assert_eq!(start_waiting(world, EU).await.0, 429);
}

async fn a_queue_runs_one_task_at_a_time(world: &World) {
    world.ok(EU, ADMIN, "PUT /v1/queues/q", json!({"limit": 1})).await;
    let (running, gate) = (watch::Sender::new(Running::default()), Arc::new(Semaphore::new(0)));
    let mut sessions = Vec::new();
    for region in REGIONS {
        start_worker(format!("http://{}", world.addresses[region][1]), Some(ADMIN), &running, &gate);
        let start = one_step(json!({"id": "a", "task": {"queue": "q", "input": "1"}}));
        sessions.push(world.ok(region, ADMIN, "POST /v1/sessions", start).await);
    }
    for region in REGIONS {
        world.until(region, ADMIN, "GET /v1/queues", |_, list| list["queues"][0]["running"] == 1).await;
    }
    gate.add_permits(REGIONS.len());
    for (region, session) in sessions.iter().enumerate() {
        until_status(world, region, (ADMIN, session), "completed").await;
    }
    assert_eq!(running.borrow().most, 1);
}

async fn a_budget_pauses_other_regions_until_it_is_raised(world: &World) {
    let ask =
        || one_step(json!({"id": "a", "agent": {"role": "writer", "prompt": "About {{ session.id }}"}}));
    world.ok(EU, ADMIN, "PUT /v1/budgets/ops", json!({"tokens": 1})).await;
    let first = world.ok(EU, ADMIN, "POST /v1/sessions", ask()).await;
    until_status(world, EU, (ADMIN, &first), "completed").await;
    let second = world.ok(US, ADMIN, "POST /v1/sessions", ask()).await;
    let spent =
        world.ok(EU, ADMIN, "GET /v1/budgets", Value::Null).await["budgets"][0]["spent"]["tokens"].take();
    world.until(US, ADMIN, "GET /v1/inbox", |_, inbox| inbox["paused"][0]["spent"] == spent).await;
    world.until(AP, ADMIN, "GET /v1/budgets", |_, list| list["budgets"][0]["exceeded"] == true).await;
    world.ok(AP, ADMIN, "PUT /v1/budgets/ops", json!({"tokens": 1_000_000})).await;
    until_status(world, US, (ADMIN, &second), "completed").await;
}

async fn a_key_counts_in_all_regions_until_one_resets_it(world: &World) {
    let mut ask =
        one_step(json!({"id": "a", "agent": {"role": "writer", "prompt": "About {{ session.id }}"}}));
    ask["budget"] = json!({"tokens": 1, "on_exceeded": "pause"});
    // On a busy machine, a region may not answer in time, and then counts with nothing.
    for key in 0..200 {
        ask["budget_key"] = json!(key.to_string());
        let first = world.ok(EU, ADMIN, "POST /v1/sessions", ask.clone()).await;
        until_status(world, EU, (ADMIN, &first), "completed").await;
        let second = world.ok(US, ADMIN, "POST /v1/sessions", ask.clone()).await;
        let get = format!("GET /v1/sessions/{}", second["id"].as_str().unwrap());
        world.until(US, ADMIN, &get, |_, of| of["status"] == "completed" || of["paused"].is_object()).await;
        if world.ok(US, ADMIN, &get, Value::Null).await["paused"]["reason"] == "key_tokens" {
            world.ok(AP, ADMIN, &format!("DELETE /v1/budget-keys?key={key}"), Value::Null).await;
            return until_status(world, US, (ADMIN, &second), "completed").await;
        }
    }
    panic!("no key has counted in another region");
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_count_all_regions_together() {
    let mut world = World::new();
    world.start(WITNESS, "").await;
    let vendor = simulated::serve(any_port(), simulated::Options::default(), vec![]).await.unwrap();
    let model = format!(
        "[roles]\ndefault = ['v/m']\n[providers.v]\nwire = 'openai'\nbase_url = '{}'\nsimulated = true\n",
        vendor.base_url()
    );
    world.join(&REGIONS, &model).await;
    a_quota_admits_as_many_as_it_says(&mut world).await;
    a_queue_runs_one_task_at_a_time(&world).await;
    a_budget_pauses_other_regions_until_it_is_raised(&world).await;
    a_key_counts_in_all_regions_until_one_resets_it(&world).await;
}
