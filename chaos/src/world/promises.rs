//! What the world has acknowledged, as reads whose answers may never change again.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use anyhow::ensure;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    call::{Answer, Call},
    load::Load,
    wait::POLL,
};

const READS_AT_ONCE: usize = 16;

#[derive(Debug, Clone)]
pub(super) enum Expected {
    Status(u16),
    /// A success, with this value at a JSON pointer.
    Field(&'static str, Value),
}

impl Expected {
    pub(super) const GONE: Self = Self::Status(404);

    fn is_met_by(&self, answer: &Answer) -> bool {
        match self {
            Self::Status(status) => answer.status == *status,
            Self::Field(pointer, value) => {
                answer.is_success() && answer.body.pointer(pointer).is_some_and(|found| is_same(found, value))
            }
        }
    }
}

/// Fields that the previous release does not send. During an upgrade, a promise and its read may meet different ones.
const ADDED_FIELDS: [&str; 1] = ["sent_at"];

fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            one.keys().chain(other.keys()).all(|name| match one.get(name).zip(other.get(name)) {
                Some((one, other)) => is_same(one, other),
                None => ADDED_FIELDS.contains(&name.as_str()),
            })
        }
        _ => one == other,
    }
}

#[derive(Clone)]
struct Promise {
    /// What was acknowledged, such as "a deletion".
    what: &'static str,
    read: Call,
    expected: Expected,
    /// A read that begins earlier may still get another answer.
    holds_from: Instant,
}

impl Promise {
    async fn check(&self, load: &Load, router: usize) -> anyhow::Result<()> {
        let Self { what, read, expected, holds_from } = self;
        loop {
            let (began, answer) = (Instant::now(), load.ask(router, read).await?);
            if expected.is_met_by(&answer) {
                return Ok(());
            }
            ensure!(began < *holds_from, "{what} was acknowledged, but {answer} instead of {expected:?}");
            sleep(POLL).await;
        }
    }
}

/// All promises so far.
pub(super) struct Promises<'a> {
    load: &'a Load,
    all: RefCell<Vec<Promise>>,
    /// How many of them [`Promises::check_new`] has seen.
    checked: Cell<usize>,
}

impl<'a> Promises<'a> {
    pub(super) fn new(load: &'a Load) -> Self {
        Self { load, all: RefCell::default(), checked: Cell::new(0) }
    }

    /// Records a promise that holds from now on, and checks it at a router.
    pub(super) async fn add(
        &self,
        router: usize,
        what: &'static str,
        read: Call,
        expected: Expected,
    ) -> anyhow::Result<()> {
        self.add_within(Duration::ZERO, router, what, read, expected).await
    }

    /// Like [`Promises::add`], for a change that may take some time to reach every node.
    pub(super) async fn add_within(
        &self,
        delay: Duration,
        router: usize,
        what: &'static str,
        read: Call,
        expected: Expected,
    ) -> anyhow::Result<()> {
        let promise = Promise { what, read, expected, holds_from: Instant::now() + delay };
        self.all.borrow_mut().push(promise.clone());
        promise.check(self.load, router).await
    }

    /// Checks the promises that were made since the last call.
    pub(super) async fn check_new(&self) -> anyhow::Result<()> {
        let count = self.all.borrow().len();
        self.check_from(self.checked.replace(count)).await
    }

    pub(super) async fn check_all(&self) -> anyhow::Result<()> {
        self.check_from(0).await
    }

    async fn check_from(&self, first: usize) -> anyhow::Result<()> {
        let promises = self.all.borrow()[first..].to_vec();
        let checks = promises.iter().enumerate().map(|(router, promise)| promise.check(self.load, router));
        stream::iter(checks).buffer_unordered(READS_AT_ONCE).try_collect::<()>().await
    }
}
