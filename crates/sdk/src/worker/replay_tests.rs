//! Tests of saved parts against a journal in memory, with paused time.

use std::{cell::Cell, collections::BTreeMap, future::pending};

use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, join_all},
};
use proto::api::{
    SavedResult, TaskWaits, awaited::Event, outcome::Result as Ended, saved_result::Result as Saved,
};
use serde_json::json;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// What a node does for one task.
#[derive(Default)]
struct Store {
    saved: Vec<SavedResult>,
    refusal: Option<TaskFailure>,
    timeout: Option<Duration>,
    runs: u32,
}

impl Store {
    fn with(saved: &[(&str, Value)]) -> Self {
        let mut store = Self::default();
        for (name, value) in saved {
            store.append((*name).to_owned(), Some(Saved::OutputJson(value.to_string())));
        }
        store
    }

    fn names(&self) -> Vec<&str> {
        self.saved.iter().map(|result| result.name.as_str()).collect()
    }

    fn append(&mut self, name: String, result: Option<Saved>) {
        assert!(name.len() <= 128 && !self.names().contains(&name.as_str()), "{name}");
        self.saved.push(SavedResult { name, result, ..SavedResult::default() });
    }

    async fn serve(&mut self, mut messages: mpsc::Receiver<HandlerMessage>) {
        while let Some(HandlerMessage::Save(save, reply)) = messages.recv().await {
            assert_eq!(save.after as usize, self.saved.len());
            pause(1).await;
            for result in save.results {
                self.append(result.name, result.result);
                self.saved.last_mut().unwrap().part = result.part;
            }
            pause(1).await;
            reply.send(self.refusal.clone()).unwrap();
        }
    }

    /// Runs a handler through all its waits.
    async fn finish(
        &mut self,
        handler: impl AsyncFn(Task) -> Result<Value, Failure>,
    ) -> Result<Value, Failure> {
        loop {
            self.runs += 1;
            let (sender, messages) = mpsc::channel(1);
            let parts = Arc::new(Parts::new(String::new(), self.saved.clone(), self.timeout, sender));
            let task = Task {
                id: String::new(),
                session: String::new(),
                step: String::new(),
                queue: String::new(),
                attempt: self.runs,
                input: Value::Null,
                idempotency_key: String::new(),
                traceparent: String::new(),
                timeout: None,
                memory_bytes: None,
                millicpus: None,
                parts: Arc::clone(&parts),
            };
            let ended = tokio::select! {
                biased;
                ended = timeout(3600 * SECOND, parts.run(handler(task))) => ended.expect("the handler hangs"),
                () = self.serve(messages) => unreachable!("the parts have a sender"),
            };
            match ended {
                Ok(result) => return result,
                Err(Ended::Failure(failure)) => return Err(failure.into()),
                Err(Ended::Waits(TaskWaits { waits })) => {
                    for wait in waits {
                        let result = match wait.event {
                            Some(Event::Signal(signal)) => Saved::OutputJson(json!(signal).to_string()),
                            _ => Saved::Elapsed(true),
                        };
                        self.append(wait.name, Some(result));
                    }
                }
                Err(other) => panic!("{other:?}"),
            }
        }
    }
}

async fn pause(ms: u64) {
    if ms > 0 {
        sleep(Duration::from_millis(ms)).await;
    }
}

async fn after<T>(ms: u64, value: T) -> Result<T, Failure> {
    pause(ms).await;
    Ok(value)
}

async fn never() -> Result<Value, Failure> {
    panic!("a saved part ran again")
}

#[tokio::test(start_paused = true)]
async fn loops_and_parts_that_start_together_may_share_a_name() {
    let handler = async |task: Task| {
        let mut results = Vec::new();
        for number in 0..2 {
            pause(10).await;
            results.push(Box::pin(task.run("a", || after(0, number))).await?);
        }
        pause(10).await;
        let task = &task;
        let together = (2..4).map(|number| async move { task.run("a", || after(9 - number, number)).await });
        for result in join_all(together).await {
            results.push(result?);
        }
        task.sleep(Duration::ZERO).await?;
        task.sleep(SECOND).await?;
        Ok(json!(results))
    };
    let mut store = Store::default();
    assert_eq!(store.finish(handler).await, Ok(json!([0, 1, 2, 3])));
    assert_eq!(store.names(), ["a", "a#2", "a#4", "a#3", "sleep#2"]);
}

#[tokio::test(start_paused = true)]
async fn branches_that_timers_delay_need_names_of_their_own() {
    for (names, delays) in
        [(["a", "b"], [5, 7]), (["a", "a"], [50, 0]), (["a", "a"], [5, 70]), (["a", "a"], [5, 5])]
    {
        let handler = async |task: Task| {
            let branch = async |index: usize| {
                for _ in 0..2 {
                    pause(delays[(index + task.attempt as usize) % 2]).await;
                    assert_eq!(task.run(names[index], || after(0, index)).await?, index);
                }
                Ok::<_, Failure>(())
            };
            tokio::try_join!(branch(0), branch(1))?;
            task.sleep(SECOND).await.map(|()| Value::Null)
        };
        let code = Store::default().finish(handler).await.err().map(|failure| failure.code);
        assert_eq!(code.as_deref(), (names[0] == names[1]).then_some("ambiguous_part"), "{delays:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_loser_of_a_race_loses_again_without_running() {
    for _ in 0..20 {
        let started = Cell::new(0);
        let handler = async |task: Task| {
            let slow = || {
                started.set(started.get() + 1);
                after(if task.attempt == 1 { 99 } else { 0 }, 1)
            };
            let winner = tokio::select! {
                slow = task.run("ask", slow) => slow? + 10,
                quick = task.run("ask", || after(5, 2)) => quick? + 20,
            };
            task.sleep(SECOND).await.map(|()| json!(winner))
        };
        assert_eq!((Store::default().finish(handler).await, started.get()), (Ok(json!(22)), 1));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_parts_hold_up_only_a_busy_handler_and_only_once() {
    let saved = [("old", json!(0)), ("a", json!(1)), ("old#2", json!(0)), ("b", json!(2))];
    let plain = async |task: Task| Ok(json!([task.run("a", never).await?, task.run("b", never).await?]));
    let busy = async |task: Task| timeout(60 * SECOND, plain(task)).await.unwrap();
    let began = Instant::now();
    assert_eq!((Store::with(&saved).finish(plain).await, began.elapsed().as_secs()), (Ok(json!([1, 2])), 0));
    assert_eq!((Store::with(&saved).finish(busy).await, began.elapsed().as_secs()), (Ok(json!([1, 2])), 5));
    let mut hurried = Store { timeout: Some(2 * SECOND), ..Store::with(&saved) };
    assert_eq!((hurried.finish(busy).await, began.elapsed().as_secs()), (Ok(json!([1, 2])), 6));
}

#[tokio::test(start_paused = true)]
async fn tasks_of_release_0_3_find_their_results() {
    let handler = async |task: Task| {
        let group =
            async || Ok(json!([task.run("order #7", never).await?, task.run("x", || after(0, 1)).await?]));
        let results = json!([task.run("group", group).await?, task.run("x", || after(0, 2)).await?]);
        task.sleep(SECOND).await.map(|()| results)
    };
    let mut store = Store::with(&[("order #7", json!(7))]);
    assert_eq!(store.finish(handler).await, Ok(json!([[7, 1], 2])));
    assert_eq!(store.names(), ["order #7", "#format", "group#/x", "group", "x", "sleep"]);
    let mut store = Store::with(&[("x", json!(1)), ("group", json!(0)), ("x#2", json!(2))]);
    assert_eq!(store.finish(handler).await.unwrap_err().code, "ambiguous_part");

    let pages = async |task: Task| {
        let page = || task.run("page", || task.run("fetch", || after(0, 9)));
        Ok(json!([page().await?, page().await?, page().await?]))
    };
    let saved = [("fetch", json!(0)), ("page", json!(0)), ("fetch#2", json!(1))];
    assert_eq!(Store::with(&saved[..2]).finish(pages).await, Ok(json!([0, 9, 9])));
    assert_eq!(Store::with(&saved).finish(pages).await, Ok(json!([0, 1, 9])));
}

#[tokio::test(start_paused = true)]
async fn a_wait_inside_a_part_fails_at_once() {
    let direct = async |task: Task| task.run("poll", || task.signal("go", None)).await.map(|_| Value::Null);
    let spawned = async |task: Task| {
        let inner = task.clone();
        task.run("poll", async || tokio::spawn(async move { inner.renew(&json!(1)).await }).await.unwrap())
            .await
    };
    for failed in [Store::default().finish(direct).await, Store::default().finish(spawned).await] {
        assert_eq!(
            failed.map_err(|failure| (failure.code, failure.permanent)),
            Err(("wait_in_part".into(), true))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_save_ends_the_task_whatever_the_handler_does() {
    let refusal = Failure::permanent("result_too_large", "too much".into());
    let handler = async |task: Task| {
        let _ = task.run("a", || after(0, 1)).await;
        pending().await
    };
    let mut store = Store { refusal: Some(refusal.clone().into()), ..Store::default() };
    assert_eq!(store.finish(handler).await, Err(refusal));
}

#[tokio::test(start_paused = true)]
async fn values_that_would_change_are_refused_with_their_path() {
    async fn refusal<T: Clone + serde::Serialize + serde::de::DeserializeOwned>(value: T) -> String {
        let handler = async |task: Task| Ok(json!(task.run("a", || after(0, value.clone())).await.is_ok()));
        let failure = Store::default().finish(handler).await.unwrap_err();
        assert_eq!((failure.code.as_str(), failure.permanent), ("malformed_output", true));
        failure.message
    }
    let scores = BTreeMap::from([("ann".to_owned(), vec![None, Some(f64::NAN)])]);
    assert!(refusal(scores).await.contains(r#"$["ann"][1] is NaN"#));
    assert!(refusal(Ok::<_, ()>((1, u128::from(u64::MAX) + 1))).await.contains("$.Ok[1] is an integer"));
    assert!(refusal(vec![Some(None::<u8>)]).await.contains("$[0] is `Some`"));
    assert!(refusal(BTreeMap::from([((1, 2), 3)])).await.contains("$ has the key [1,2]"));
}

/// SplitMix64.
struct Dice(Cell<u64>);

impl Dice {
    fn roll(&self, sides: u64) -> u64 {
        self.0.set(self.0.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mix = |bits: u64, shift: u32, factor: u64| (bits ^ (bits >> shift)).wrapping_mul(factor);
        mix(mix(mix(self.0.get(), 30, 0xbf58_476d_1ce4_e5b9), 27, 0x94d0_49bb_1331_11eb), 31, 1) % sides
    }
}

#[derive(Debug)]
enum Program {
    Part(String),
    Failing(String),
    /// A timer, and a part whose name nothing else has.
    Late(String),
    Sleep,
    Signal,
    Nested(String, Box<Program>),
    Steps(Vec<Program>),
    Branches(Vec<Program>),
    Race(Box<[Program; 2]>),
}

fn generate(dice: &Dice, depth: u32, may_wait: bool) -> Program {
    let name = ["a", "a", "b", "a#2", &"€".repeat(42)][usize::try_from(dice.roll(5)).unwrap()].to_owned();
    let inner = |may_wait| generate(dice, depth - 1, may_wait);
    match dice.roll(6) + if depth == 0 { 0 } else { 5 } {
        0 => Program::Failing(name),
        1 => Program::Late(dice.roll(u64::MAX).to_string()),
        2 if may_wait => Program::Sleep,
        3 if may_wait => Program::Signal,
        6 => Program::Nested(name, Box::new(inner(false))),
        7 | 8 => Program::Steps((0..2 + dice.roll(3)).map(|_| inner(may_wait)).collect()),
        9 => Program::Branches((0..2 + dice.roll(2)).map(|index| inner(may_wait && index == 1)).collect()),
        10 => Program::Race(Box::new([inner(false), inner(false)])),
        _ => Program::Part(name),
    }
}

/// Runs a program, with other delays each time. Each part returns its path, and checks that it gets it back.
fn interpret<'a>(
    task: &'a Task,
    dice: &'a Dice,
    program: &'a Program,
    path: String,
) -> LocalBoxFuture<'a, Value> {
    async move {
        let inner = |index: usize, program| interpret(task, dice, program, format!("{path}.{index}"));
        let delay = || dice.roll(2) * dice.roll(30);
        match program {
            Program::Part(name) | Program::Late(name) => {
                pause(if matches!(program, Program::Late(_)) { delay() } else { 0 }).await;
                assert_eq!(task.run(name, || after(delay(), path.clone())).await.unwrap(), path);
                json!(path)
            }
            Program::Failing(name) => {
                let fail = async || {
                    pause(delay()).await;
                    Err::<(), _>(Failure::permanent("no", path.clone()))
                };
                assert_eq!(task.run(name, fail).await.unwrap_err().message, path);
                json!("failed")
            }
            Program::Sleep => json!(task.sleep(SECOND).await.is_ok()),
            Program::Signal => json!(task.signal("a", None).await.unwrap()),
            Program::Nested(name, program) => task.run(name, || inner(0, program).map(Ok)).await.unwrap(),
            Program::Steps(steps) => {
                let mut results = Vec::new();
                for (index, step) in steps.iter().enumerate() {
                    results.push(inner(index, step).await);
                }
                json!(results)
            }
            Program::Branches(all) => {
                json!(join_all(all.iter().enumerate().map(|(index, one)| inner(index, one))).await)
            }
            Program::Race(both) => {
                let winner =
                    tokio::select! { biased; _ = inner(0, &both[0]) => 0, _ = inner(1, &both[1]) => 1 };
                // Either may win, but the winner must be the one that was saved as such.
                assert_eq!(task.run("a", || after(0, winner)).await.unwrap(), winner, "{path}");
                json!("raced")
            }
        }
    }
    .boxed_local()
}

#[tokio::test(start_paused = true)]
async fn interrupted_runs_end_like_an_uninterrupted_one() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("SEED").unwrap_or_else(|| rand::random::<u32>().into());
    // With these, a delivery meets a `select!` just when tokio's budget is used up.
    let exhausting = [10_017_540, 20_005_929, 30_015_316];
    for seed in (first..first + number("HANDLERS").unwrap_or(300)).chain(exhausting) {
        println!("SEED={seed}");
        let dice = Dice(Cell::new(seed));
        let program = generate(&dice, 1 + u32::try_from(dice.roll(4)).unwrap(), true);
        let handler = async |task: Task| Ok(interpret(&task, &dice, &program, String::new()).await);
        let began = Instant::now();
        let expected = Store::default().finish(handler).await.unwrap();
        let ms = u64::try_from(began.elapsed().as_millis()).unwrap();
        let mut store = Store::default();
        for _ in 0..=dice.roll(5) {
            let _ = timeout(Duration::from_millis(dice.roll(ms + 1)), store.finish(handler)).await;
        }
        for _ in 0..2 {
            assert_eq!(store.finish(handler).await.as_ref(), Ok(&expected), "{program:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_call_of_a_model_waits_for_other_branches_but_does_not_take_the_place_of_a_saved_one() {
    let call = async |task: &Task, name: &str| {
        task.run_part(Part::model(name), || async { Ok(1) }).await.map_err(Failure::from)
    };
    let mut store = Store::default();
    store.finish(async |task: Task| Ok(json!(call(&task, "desk").await?))).await.unwrap();
    for _ in 0..2 {
        let renamed = async |task: Task| {
            task.run("added", || after(0, 0)).await?;
            Ok(json!(call(&task, "help").await?))
        };
        assert_eq!(store.finish(renamed).await.unwrap_err().code, "code_changed");
    }
    assert_eq!(store.names(), ["desk", "added"]);
    let beside = async |task: Task| {
        let slow = async {
            task.run("slow", || after(20_000, 0)).await?;
            call(&task, "desk").await
        };
        Ok(json!(tokio::try_join!(slow, call(&task, "other"))?))
    };
    assert_eq!(store.finish(beside).await.unwrap(), json!([1, 1]));

    store.saved.truncate(1);
    for (ms, expected) in [(100_000, Err("code_changed".to_owned())), (20_000, Ok(json!([1, 1])))] {
        let outside_of_parts = async |task: Task| {
            let late = async {
                pause(ms).await;
                call(&task, "desk").await
            };
            Ok(json!(tokio::try_join!(late, call(&task, "other"))?))
        };
        assert_eq!(store.finish(outside_of_parts).await.map_err(|failure| failure.code), expected);
    }
}
