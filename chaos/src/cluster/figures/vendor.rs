//! Two vendors with different prices, and what they bill.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;
use testkit::{Piece, ScriptedVendor, free_address};
use tokio::sync::watch;

/// A model. Its prices are in US dollars per million tokens, and so in millionths of a dollar per token.
#[derive(Clone, Copy)]
struct Model {
    provider: &'static str,
    name: &'static str,
    input_usd: u64,
    output_usd: u64,
    /// The share of its answers that break off after they were billed.
    break_rate: f64,
}

/// The chain of the role `writer`. The role `auditor` has only the last model.
const MODELS: [Model; 2] = [
    Model { provider: "dear", name: "large", input_usd: 30, output_usd: 70, break_rate: 0.3 },
    Model { provider: "cheap", name: "small", input_usd: 1, output_usd: 3, break_rate: 0.0 },
];
pub(super) const ROLES: [&str; 2] = ["writer", "auditor"];
const CHAINS: &str = "[roles]\ndefault = [\"cheap/small\"]\nauditor = [\"cheap/small\"]\n\
     writer = [\"dear/large\", \"cheap/small\"]\n";
/// Above what a node estimates for any prompt or answer, so that no estimate exceeds the bill.
pub(super) const TOKENS_MIN: u64 = 100;
const TOKENS_MAX: u64 = 400;

/// What a call has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) tokens_in: u64,
    pub(super) tokens_out: u64,
    pub(super) cost_microusd: u64,
}

impl Usage {
    /// These tokens at the prices of a provider. One that does not exist charges nothing.
    pub(super) fn priced(provider: &str, tokens_in: u64, tokens_out: u64) -> Self {
        let model = MODELS.iter().find(|model| model.provider == provider);
        let cost_microusd =
            model.map_or(0, |model| tokens_in * model.input_usd + tokens_out * model.output_usd);
        Self { tokens_in, tokens_out, cost_microusd }
    }
}

/// A call on the bill.
#[derive(Debug, Clone)]
pub(super) struct BillItem {
    pub(super) role: String,
    pub(super) provider: &'static str,
    pub(super) model: &'static str,
    pub(super) usage: Usage,
}

/// The calls of each session, by its key.
pub(super) type Bill = BTreeMap<String, Vec<BillItem>>;

/// How the calls of one session go wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mishap {
    /// Every answer breaks off.
    BreakOff,
    /// No answer ends until the mishap is over.
    Hang,
}

struct State {
    random: Mutex<StdRng>,
    bill: Mutex<Bill>,
    /// By the key of the session.
    mishaps: watch::Sender<BTreeMap<String, Mishap>>,
}

/// The running vendors. They bill a call as soon as it arrives.
pub(super) struct Vendors {
    state: Arc<State>,
    servers: Vec<ScriptedVendor>,
}

/// The template of a prompt, from which a vendor learns whom to bill.
pub(super) fn prompt(role: &str) -> String {
    format!("|{{{{ input.key }}}}|{role}|")
}

impl Vendors {
    pub(super) async fn start(seed: u64) -> anyhow::Result<Self> {
        let state = Arc::new(State {
            random: Mutex::new(StdRng::seed_from_u64(seed)),
            bill: Mutex::default(),
            mishaps: watch::Sender::new(BTreeMap::new()),
        });
        let mut servers = Vec::new();
        for model in MODELS {
            let state = Arc::clone(&state);
            servers
                .push(ScriptedVendor::start(free_address()?, move |body| state.answer(model, body)).await?);
        }
        Ok(Self { state, servers })
    }

    /// The tables of a node that uses these vendors. Answers that break off on purpose open no circuit.
    pub(super) fn config(&self) -> String {
        let mut config = CHAINS.to_owned();
        for (Model { provider, name, input_usd, output_usd, .. }, server) in MODELS.iter().zip(&self.servers)
        {
            config += &server.provider().replacen("scripted", provider, 1);
            config += &format!(
                "circuit_failures = 1000\ncircuit_window_seconds = 1\n\
                 [prices.\"{provider}/{name}\"]\ninput_usd = {input_usd}.0\noutput_usd = {output_usd}.0\n"
            );
        }
        config
    }

    pub(super) fn begin_mishap(&self, key: &str, mishap: Mishap) {
        self.state.mishaps.send_modify(|mishaps| {
            mishaps.insert(key.to_owned(), mishap);
        });
    }

    pub(super) fn end_mishap(&self, key: &str) {
        self.state.mishaps.send_modify(|mishaps| {
            mishaps.remove(key);
        });
    }

    pub(super) fn has_billed(&self, key: &str) -> bool {
        self.state.bill.lock().unwrap_or_else(PoisonError::into_inner).contains_key(key)
    }

    pub(super) fn bill(&self) -> Bill {
        self.state.bill.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl State {
    fn answer(&self, model: Model, request: &Value) -> BoxStream<'static, Piece> {
        let messages = request["messages"].to_string();
        let [key, role] = [1, 2].map(|field| messages.split('|').nth(field).unwrap_or_default().to_owned());
        let mut random = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        let [tokens_in, tokens_out] = [(); 2].map(|()| random.random_range(TOKENS_MIN..=TOKENS_MAX));
        let latency = Duration::from_millis(random.random_range(5..120));
        let mishap = self.mishaps.borrow().get(&key).copied();
        let breaks_off = mishap == Some(Mishap::BreakOff) || random.random_bool(model.break_rate);
        drop(random);

        let usage = Usage::priced(model.provider, tokens_in, tokens_out);
        let item = BillItem { role, provider: model.provider, model: model.name, usage };
        self.bill.lock().unwrap_or_else(PoisonError::into_inner).entry(key.clone()).or_default().push(item);

        let mut mishaps = self.mishaps.subscribe();
        let end = stream::once(async move {
            tokio::time::sleep(latency).await;
            // Fails only once the vendors have stopped.
            let _ = mishaps.wait_for(|mishaps| mishaps.get(&key) != Some(&Mishap::Hang)).await;
            stream::iter((!breaks_off).then_some(Piece::Finish))
        });
        let beginning = [Piece::Text("ok".to_owned()), Piece::Billed { tokens_in, tokens_out }];
        stream::iter(beginning).chain(end.flatten()).boxed()
    }
}
