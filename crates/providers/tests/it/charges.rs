//! Each call that is made has its own charge, however it ends.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use machine::Call;
use parking_lot::Mutex;
use providers::{
    BreakerOptions, CacheOptions, CallError, CallFuture, Caller, Completion, Delta, DeltaSink, EmbedFuture,
    Embeddings, Link, Price, Prices, Provider, ProviderOptions, Redactor, Request, Router, RouterOptions,
    Supervisor, Usage,
};
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn tokens(tokens_in: u64, tokens_out: u64) -> Usage {
    Usage { tokens_in, tokens_out, ..Usage::default() }
}

/// The name of a model says how it answers.
struct Scripted;

impl Provider for Scripted {
    fn complete<'a>(&'a self, request: &'a Request) -> CallFuture<'a> {
        self.complete_streaming(request, None, None, None)
    }

    fn complete_streaming<'a>(
        &'a self,
        request: &'a Request,
        _: Option<Duration>,
        on_delta: Option<DeltaSink<'a>>,
        _: Option<&'a headroom::Intake>,
    ) -> CallFuture<'a> {
        Box::pin(async move {
            on_delta.inspect(|on_delta| on_delta(Delta::Used(tokens(100, 0))));
            let error = |code| CallError::transient(code, "", false);
            match request.model.as_str() {
                "refuses" => Err(error("unavailable")),
                "breaks" => Err(CallError { usage: Some(tokens(100, 20)), ..error("stream_broken") }),
                "silent" => Err(error("first_token_timeout")),
                "endless" => pending().await,
                _ => Ok(Completion { usage: tokens(100, 50), ..Completion::default() }),
            }
        })
    }

    fn embed<'a>(&'a self, model: &'a str, texts: &'a [String]) -> EmbedFuture<'a> {
        Box::pin(async move {
            match (model, texts[0].as_str()) {
                ("endless", _) => pending().await,
                (_, "too long") => Err(CallError::transient("unavailable", "", true)),
                _ => Ok(Embeddings { vectors: vec![vec![1.0]], usage: tokens(1, 0) }),
            }
        })
    }

    fn check(&self, request: &Request) -> Result<(), CallError> {
        if request.model == "blind" { Err(CallError::permanent("unsupported_file", "")) } else { Ok(()) }
    }
}

#[derive(Default)]
struct Ended(Mutex<Vec<Call>>);

impl Supervisor for Ended {
    fn ended(&self, call: &Call) {
        self.0.lock().push(call.clone());
    }
}

fn link(model: &str) -> Link {
    Link { provider: "p".into(), model: model.into() }
}

/// A token costs a millionth of a US dollar, and ten at `breaks`.
fn router(models: &[&str]) -> Router {
    let price = |model: &&str| {
        let each = if *model == "breaks" { 10_000_000 } else { 1_000_000 };
        ((*model).to_owned(), Price { input: each, output: each, ..Price::default() })
    };
    let options = RouterOptions {
        roles: BTreeMap::from([("default".to_owned(), models.iter().map(|model| link(model)).collect())]),
        prices: Prices::new(models.iter().map(price).collect(), BTreeMap::new()),
        redactor: Redactor::default(),
        cache: CacheOptions::default(),
        shared: None,
        observer: None,
    };
    let provider =
        ProviderOptions { provider: Arc::new(Scripted), concurrency: 1, breaker: BreakerOptions::default() };
    Router::new(BTreeMap::from([("p".to_owned(), provider)]), options).unwrap()
}

/// The cost of each call that has a charge, and whether it was interrupted.
fn costs(calls: &[Call]) -> Vec<(u64, bool)> {
    let charges = calls.iter().filter_map(|call| call.charge);
    charges.map(|charge| (charge.usage.cost_microusd, charge.is_interrupted)).collect()
}

#[tokio::test]
async fn the_charges_of_a_chain_add_up_to_its_usage() {
    let (router, ended) = (router(&["blind", "refuses", "breaks", "silent", "answers"]), Ended::default());
    let caller = Caller { supervisor: Some(&ended), ..Caller::default() };
    let report = router.ask("default", Request::default(), caller, None).await.report;
    assert_eq!(costs(&report.calls), [(0, false), (1_200, false), (100, false), (150, false)]);
    assert_eq!((report.usage.cost_microusd, report.usage.tokens_in), (1_450, 300));
    assert_eq!(*ended.0.lock(), report.calls[1..]);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_stopped_or_times_out_is_charged_once() {
    let (router, ended) = (router(&["endless", "answers"]), Ended::default());
    let caller = Caller { supervisor: Some(&ended), ..Caller::default() };
    timeout(SECOND, router.ask("default", Request::default(), caller, None)).await.unwrap_err();
    let limited = Caller { timeout: Some(SECOND), ..caller };
    let report = router.ask("default", Request::default(), limited, None).await.report;
    assert_eq!((costs(&report.calls), report.calls.len()), (vec![(100, false)], 2));
    assert_eq!(costs(&ended.0.lock()), [(100, true), (100, false)]);
}

#[tokio::test(start_paused = true)]
async fn embeddings_are_charged_when_they_fail_or_are_stopped() {
    let (router, ended) = (router(&["answers", "endless"]), Ended::default());
    let caller = Caller { supervisor: Some(&ended), ..Caller::default() };
    let (texts, endless) = (["too long".to_owned()], link("endless"));
    let (result, report) = router.embed(&link("answers"), caller, &texts, None).await;
    assert_eq!(result.unwrap_err().code, "unavailable");
    assert_eq!(costs(&report.calls), [(0, false), (1, false)], "the second is the probe");

    let (result, report) = router.embed(&endless, caller, &texts, Some(Instant::now() + SECOND)).await;
    assert_eq!(result.unwrap_err().code, "timeout");
    assert_eq!((report.usage.cost_microusd, report.token_details.estimated), (2, true));
    timeout(SECOND, router.embed(&endless, caller, &texts, None)).await.unwrap_err();
    assert_eq!(costs(&ended.0.lock()), [(0, false), (1, false), (2, false), (2, true)]);
}
