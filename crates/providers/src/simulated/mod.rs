//! A simulated vendor: real HTTP in the OpenAI-compatible and Anthropic wire formats, with streaming.
//!
//! Latency, errors, 429s, hangs and truncated streams are seeded, and calls are counted.
//!
//! Replies depend only on the request and the seed. If the request has a JSON Schema, the reply is generated
//! from the schema and words of the request; otherwise it quotes the request. If tools are offered, the
//! vendor calls one before it answers. Faults depend on the seed, the request and how often it was made. Embeddings are
//! similar for texts with similar words. A picture or a PDF counts as a line with its size and its SHA-256.

mod files;
mod hold;
mod reply;
mod wire;

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use axum::serve::ListenerExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{net::TcpListener, sync::watch};

/// How the vendor behaves. Rates are fractions of calls, between 0 and 1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Options {
    /// The seed of replies and faults.
    pub seed: u64,
    /// Minimum time to the first token, in milliseconds.
    pub latency_min_ms: u64,
    /// Maximum time to the first token, in milliseconds.
    pub latency_max_ms: u64,
    /// Rate of calls answered with status 500.
    pub error_rate: f64,
    /// Rate of calls answered with status 429.
    pub rate_limit_rate: f64,
    /// Rate of calls that are never answered.
    pub hang_rate: f64,
    /// Rate of streams that are truncated.
    pub truncate_rate: f64,
    /// Rate of replies that are not JSON although the request has a schema.
    pub malformed_rate: f64,
    /// Fraction of generated booleans that are true.
    pub true_rate: f64,
    /// Number of calls, at least 5, within which every kind of fault with a rate above 0 occurs at least
    /// once; 0 for no such guarantee.
    pub each_within: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seed: 1,
            latency_min_ms: 5,
            latency_max_ms: 40,
            error_rate: 0.0,
            rate_limit_rate: 0.0,
            hang_rate: 0.0,
            truncate_rate: 0.0,
            malformed_rate: 0.0,
            true_rate: 0.8,
            each_within: 0,
        }
    }
}

/// A fixed reply instead of a generated one. The first rule whose text occurs in the request applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Text that must occur in a user message or a tool result.
    pub contains: String,
    /// The reply.
    pub reply: String,
}

/// The counters of the vendor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Requests.
    pub calls: u64,
    /// Requests answered in full.
    pub completed: u64,
    /// Requests answered with 500 or 503.
    pub errors: u64,
    /// Requests answered with 429.
    pub rate_limits: u64,
    /// Requests that were never answered.
    pub hangs: u64,
    /// Truncated streams.
    pub truncated: u64,
    /// Requests for vectors that were answered.
    #[serde(default)]
    pub embedded: u64,
}

#[derive(Default)]
struct Counters {
    calls: AtomicU64,
    completed: AtomicU64,
    errors: AtomicU64,
    rate_limits: AtomicU64,
    hangs: AtomicU64,
    truncated: AtomicU64,
    embedded: AtomicU64,
}

/// The fault injected into a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Error,
    RateLimit,
    Hang,
    Truncate,
    Malformed,
}

/// How a vendor fails during an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// Every call is answered with 503.
    Refuses,
    /// No call is answered.
    Hangs,
}

struct Vendor {
    options: Options,
    outage: Arc<Mutex<Option<Outage>>>,
    is_holding: watch::Receiver<bool>,
    rules: Vec<Rule>,
    counters: Counters,
    /// How often each request was made, by its hash, so that a retry may have another result.
    seen: Mutex<HashMap<u64, u64>>,
    /// Number of calls for which a fault was drawn.
    drawn: AtomicU64,
}

/// A running vendor. It stops when dropped.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    outage: Arc<Mutex<Option<Outage>>>,
    is_holding: watch::Sender<bool>,
    task: tokio::task::JoinHandle<()>,
}

impl Server {
    /// The URL that `chat/completions` or `messages` is appended to.
    #[must_use]
    pub fn base_url(&self) -> String {
        format!("http://{}/v1/", self.address)
    }

    /// The address it listens on. `GET /counts` returns its counters.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts or ends an outage. Affected calls count as errors or hangs.
    pub fn set_outage(&self, outage: Option<Outage>) {
        *self.outage.lock() = outage;
    }

    /// While this is set, streamed answers pause after half of their bytes.
    pub fn hold_streams(&self, is_holding: bool) {
        self.is_holding.send_replace(is_holding);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts a vendor.
///
/// # Errors
///
/// The address cannot be bound.
pub async fn serve(address: SocketAddr, options: Options, rules: Vec<Rule>) -> std::io::Result<Server> {
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    let outage = Arc::new(Mutex::new(None));
    let is_holding = watch::Sender::new(false);
    let vendor = Arc::new(Vendor {
        options,
        outage: Arc::clone(&outage),
        is_holding: is_holding.subscribe(),
        rules,
        counters: Counters::default(),
        seen: Mutex::new(HashMap::new()),
        drawn: AtomicU64::new(0),
    });
    let listener = listener.tap_io(|stream| {
        // If the stream is already closed, reading it fails.
        let _ = stream.set_nodelay(true);
    });
    let task = tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, wire::routes(vendor)).await {
            tracing::error!(%error, "the simulated vendor stopped");
        }
    });
    Ok(Server { address, outage, is_holding, task })
}

impl Vendor {
    fn counts(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            calls: read(&self.counters.calls),
            completed: read(&self.counters.completed),
            errors: read(&self.counters.errors),
            rate_limits: read(&self.counters.rate_limits),
            hangs: read(&self.counters.hangs),
            truncated: read(&self.counters.truncated),
            embedded: read(&self.counters.embedded),
        }
    }

    /// Draws the latency and the fault of a call.
    fn draw_fault(&self, request_hash: u64) -> (Duration, Fault) {
        let times = {
            let mut seen = self.seen.lock();
            // Bounds memory. The counts of all requests start over.
            if seen.len() > 100_000 {
                seen.clear();
            }
            let times = seen.entry(request_hash).or_insert(0);
            *times += 1;
            *times
        };
        let mut random = reply::Random::new(self.options.seed ^ request_hash.rotate_left(17) ^ times);
        let span = self.options.latency_max_ms.saturating_sub(self.options.latency_min_ms);
        let latency = self.options.latency_min_ms + if span == 0 { 0 } else { random.below(span + 1) };
        let rates = [
            (self.options.error_rate, Fault::Error),
            (self.options.rate_limit_rate, Fault::RateLimit),
            (self.options.hang_rate, Fault::Hang),
            (self.options.truncate_rate, Fault::Truncate),
            (self.options.malformed_rate, Fault::Malformed),
        ];
        let number = self.drawn.fetch_add(1, Ordering::Relaxed);
        for (place, (rate, fault)) in (0u64..).zip(rates) {
            // Each kind of fault has its own place among the calls, which the seed determines.
            let kinds = rates.len() as u64;
            let turns = self.options.each_within / kinds;
            let turn = reply::Random::new(self.options.seed ^ place).below(turns.max(1));
            if turns > 0 && rate > 0.0 && number == turn * kinds + place {
                return (Duration::from_millis(latency), fault);
            }
        }
        let mut draw = random.share();
        for (rate, fault) in rates {
            if draw < rate {
                return (Duration::from_millis(latency), fault);
            }
            draw -= rate;
        }
        (Duration::from_millis(latency), Fault::None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_kind_occurs_within_the_configured_number_of_calls() {
        for seed in 0..200 {
            let rate = 1e-9;
            let options = Options {
                seed,
                error_rate: rate,
                rate_limit_rate: rate,
                hang_rate: rate,
                truncate_rate: rate,
                each_within: 50,
                ..Options::default()
            };
            let vendor = Vendor {
                options,
                outage: Arc::default(),
                is_holding: watch::channel(false).1,
                rules: Vec::new(),
                counters: Counters::default(),
                seen: Mutex::default(),
                drawn: AtomicU64::new(0),
            };
            let faults: Vec<Fault> = (0..50).map(|request| vendor.draw_fault(request).1).collect();
            for fault in [Fault::Error, Fault::RateLimit, Fault::Hang, Fault::Truncate] {
                let count = faults.iter().filter(|of| **of == fault).count();
                assert_eq!(count, 1, "seed {seed}: {fault:?}: {faults:?}");
            }
            assert!(!faults.contains(&Fault::Malformed), "its rate is 0");
        }
    }
}
