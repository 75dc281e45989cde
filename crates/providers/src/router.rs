//! From a role to an answer: fallback chains, circuit breakers, concurrency limits and a report of every call.

mod call;
mod embed;
mod meter;
mod probe;
mod round;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use machine::{CachedAnswer, Call, Failure, FailureClass, Report};
use tokio::time::Instant;

pub use self::{
    embed::{BatchLimits, FinishedEmbedding},
    probe::PROBE_NOTE,
};
use crate::{
    BreakerOptions, BreakerState, CacheOptions, CacheStatus, CallError, Caller, Completion, PendingEntry,
    Prices, Provider, Redactor, Request, Reuse, SharedStore,
    cache::{self, Cache, Hit},
    gate::Gate,
};

/// The role whose chain serves roles without one.
const DEFAULT_ROLE: &str = "default";

/// The error code of a call that was not made because the circuit breaker is open.
pub(crate) const CIRCUIT_OPEN: &str = "circuit_open";

/// Options of a router.
#[derive(Debug)]
pub struct RouterOptions {
    /// The fallback chain of each role, first choice first. Roles without a chain use `default`.
    pub roles: BTreeMap<String, Vec<Link>>,
    /// What models cost.
    pub prices: Prices,
    /// Removes secrets from messages.
    pub redactor: Redactor,
    /// Size of the cache of answers.
    pub cache: CacheOptions,
    /// Where nodes share their answers.
    pub shared: Option<Arc<dyn SharedStore>>,
    /// Observes every call when it ends.
    pub observer: Option<Arc<dyn CallObserver>>,
}

/// Observes provider calls. Runs on the calling task and must not block.
pub trait CallObserver: std::fmt::Debug + Send + Sync + 'static {
    /// A call has ended. Not called for calls that were never made, for example because the circuit breaker is open.
    fn called(&self, call: &FinishedCall<'_>);

    /// A request with a [`Reuse`] was answered, from the cache or by a provider, or has failed.
    fn looked_up(&self, reuse: &Reuse, result: Lookup);

    /// A provider has turned texts into vectors.
    fn embedded(&self, call: &FinishedEmbedding<'_>);
}

/// Whether a request was answered from the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// It was.
    Hit {
        /// What the call would have cost, in millionths of a US dollar.
        saved_microusd: u64,
        /// Whether the answer came from the shared store.
        is_shared: bool,
    },
    /// There was no such answer, or it was too old.
    Miss,
    /// A new answer was wanted.
    Bypassed,
}

/// A finished call.
#[derive(Debug, Clone, Copy)]
pub struct FinishedCall<'a> {
    /// The provider's name.
    pub provider: &'a str,
    /// The model, as the provider names it.
    pub model: &'a str,
    /// How long it took, without the wait for a slot.
    pub took: Duration,
    /// Its result.
    pub result: &'a Result<Completion, CallError>,
}

/// A provider and model in a fallback chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// The provider's name.
    pub provider: String,
    /// The model, as the provider names it.
    pub model: String,
}

/// Options of a provider.
#[derive(Clone)]
pub struct ProviderOptions {
    /// The vendor.
    pub provider: Arc<dyn Provider>,
    /// Maximum number of concurrent calls.
    pub concurrency: usize,
    /// When its circuit breaker opens.
    pub breaker: BreakerOptions,
}

/// The result of asking a role's chain.
#[derive(Debug)]
pub struct Answer {
    /// The answer, or why there is none.
    pub result: Result<Completion, Failure>,
    /// How long to wait before asking again: the shortest delay of the providers that may recover; zero if one of
    /// them named none.
    pub retry_after: Duration,
    /// Whether any provider was asked. False if every circuit breaker was open.
    pub asked: bool,
    /// Every call, including those refused by a circuit breaker, with tokens and cost.
    pub report: Report,
    /// Where to keep the answer once it is known to be usable; `None` if it must not be used again.
    pub pending: Option<PendingEntry>,
}

impl Answer {
    /// One after which there is no reason to wait.
    fn at_once(result: Result<Completion, Failure>, report: Report, pending: Option<PendingEntry>) -> Self {
        Self { result, retry_after: Duration::ZERO, asked: true, report, pending }
    }
}

/// The state of a provider.
#[derive(Debug, Clone)]
pub struct ProviderStatus {
    /// Its name.
    pub name: String,
    /// The state of its circuit breaker.
    pub breaker: BreakerState,
    /// Whether recent calls have kept its circuit from closing.
    pub is_down: bool,
    /// Calls in flight.
    pub in_flight: usize,
    /// Whether its answers are simulated.
    pub simulated: bool,
}

/// Why a router cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouterError {
    /// A chain contains a provider that is not configured.
    #[error("role `{role}` uses provider `{provider}`, which is not configured; expected one of {known}")]
    UnknownProvider {
        /// The role.
        role: String,
        /// The provider.
        provider: String,
        /// The configured providers.
        known: String,
    },
    /// There is no `default` chain.
    #[error("no provider chain is configured for role `default`")]
    NoDefault,
}

/// Answers requests through the fallback chain of a role.
pub struct Router {
    providers: BTreeMap<String, Gate>,
    cache: Option<Arc<Cache>>,
    options: RouterOptions,
    has_transcripts: bool,
}

impl Router {
    /// Creates a router over the given providers.
    ///
    /// # Errors
    ///
    /// A chain contains an unknown provider, or there are providers but no default chain.
    pub fn new(
        providers: BTreeMap<String, ProviderOptions>,
        options: RouterOptions,
    ) -> Result<Self, RouterError> {
        if !providers.is_empty() && options.roles.get(DEFAULT_ROLE).is_none_or(Vec::is_empty) {
            return Err(RouterError::NoDefault);
        }
        for (role, chain) in &options.roles {
            if let Some(link) = chain.iter().find(|link| !providers.contains_key(&link.provider)) {
                let known = providers.keys().cloned().collect::<Vec<_>>().join(", ");
                return Err(RouterError::UnknownProvider {
                    role: role.clone(),
                    provider: link.provider.clone(),
                    known,
                });
            }
        }
        // Loads the table of prices if a model needs it, so that no call waits for that.
        options
            .roles
            .values()
            .flatten()
            .for_each(|link| drop(options.prices.find(&link.provider, &link.model)));
        let providers = providers.into_iter().map(|(name, options)| (name, Gate::new(options)));
        let cache = Cache::new(options.cache, options.shared.clone());
        Ok(Self { providers: providers.collect(), cache, options, has_transcripts: true })
    }

    /// Sets whether its callers keep what they ask, as they do by default.
    #[must_use]
    pub fn with_transcripts(self, has_transcripts: bool) -> Self {
        Self { has_transcripts, ..self }
    }

    /// See [`Router::with_transcripts`].
    #[must_use]
    pub fn has_transcripts(&self) -> bool {
        self.has_transcripts
    }

    /// The state of its providers.
    #[must_use]
    pub fn status(&self) -> Vec<ProviderStatus> {
        let now = Instant::now();
        let status = self.providers.iter().map(|(name, entry)| {
            let (in_flight, simulated) = (entry.slots.in_flight(), entry.provider.is_simulated());
            let breaker = entry.breaker.lock();
            let (breaker, is_down) = (breaker.state(now), breaker.is_down(now));
            ProviderStatus { name: name.clone(), breaker, is_down, in_flight, simulated }
        });
        status.collect()
    }

    /// The state of the cache; `None` if it is off.
    #[must_use]
    pub fn cache(&self) -> Option<CacheStatus> {
        self.cache.as_deref().map(Cache::status)
    }

    /// Whether any provider is simulated.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        self.providers.values().any(|entry| entry.provider.is_simulated())
    }

    /// The prices of models.
    #[must_use]
    pub fn prices(&self) -> &Prices {
        &self.options.prices
    }

    /// Removes secrets from texts.
    #[must_use]
    pub fn redactor(&self) -> &Redactor {
        &self.options.redactor
    }

    /// An unusable answer as the event of its step keeps it.
    #[must_use]
    pub fn kept_answer(&self, answer: &str) -> String {
        machine::excerpt(&self.options.redactor.redact(answer), machine::limits::VALUE_BYTES_MAX)
    }

    fn links(&self, role: &str) -> &[Link] {
        let default = || self.options.roles.get(DEFAULT_ROLE).map(Vec::as_slice);
        self.own_links(role).or_else(default).unwrap_or_default()
    }

    /// The chain of a configured role. `provider/model` stands for a chain of that model alone, if a role has it.
    fn own_links(&self, role: &str) -> Option<&[Link]> {
        self.options.roles.get(role).map(Vec::as_slice).or_else(|| {
            let (provider, model) = role.split_once('/')?;
            let mut links = self.options.roles.values().flatten();
            links.find(|link| link.provider == provider && link.model == model).map(std::slice::from_ref)
        })
    }

    /// The fallback chain of each role.
    #[must_use]
    pub fn roles(&self) -> &BTreeMap<String, Vec<Link>> {
        &self.options.roles
    }

    /// The providers in a role's chain, first choice first.
    #[must_use]
    pub fn chain(&self, role: &str) -> Vec<&str> {
        self.links(role).iter().map(|link| link.provider.as_str()).collect()
    }

    /// The configured role that serves a role, and how many calls its providers take at a time.
    #[must_use]
    pub fn capacity<'a>(&self, role: &'a str) -> (&'a str, usize) {
        let gates = self.links(role).iter().filter_map(|link| self.providers.get(&link.provider));
        let calls = gates.map(|gate| gate.slots.concurrency).fold(0, usize::saturating_add);
        (if self.own_links(role).is_some() { role } else { DEFAULT_ROLE }, calls)
    }

    /// What a call may use at most, roughly: at the highest price of the role's chain, and without a vendor's cache.
    #[must_use]
    pub fn estimate(&self, role: &str, request: &Request) -> machine::Usage {
        let tokens = crate::estimate::tokens(request);
        let usages = self.links(role).iter().map(|link| self.tariff(link).charge(&tokens).usage);
        usages.max_by_key(|usage| usage.cost_microusd).unwrap_or_default()
    }

    /// Tries the role's chain until a provider answers, or has answered the same request before. The chain sets the
    /// provider and the model of the request. `reuse` is `None` if the answer may differ from one call to the next.
    pub async fn ask(
        &self,
        role: &str,
        mut request: Request,
        mut caller: Caller<'_>,
        reuse: Option<&Reuse>,
    ) -> Answer {
        let reuse = self.cache.as_ref().zip(reuse);
        let looked_up = |result| {
            if let Some((observer, (_, reuse))) = self.options.observer.as_ref().zip(reuse) {
                observer.looked_up(reuse, result);
            }
        };
        let mut report = Report::default();
        let mut last: Option<CallError> = None;
        let (mut asked, mut retry_after) = (false, None::<Duration>);
        let is_read = reuse.is_some_and(|(_, reuse)| reuse.read);
        let not_found = if is_read { Lookup::Miss } else { Lookup::Bypassed };
        for link in self.links(role) {
            let Some(entry) = self.providers.get(&link.provider) else { continue };
            request.provider.clone_from(&link.provider);
            request.model.clone_from(&link.model);
            let priced = if caller.needs_price { self.check_price(link) } else { Ok(()) };
            if let Err(error) = priced.and_then(|()| entry.provider.check(&request)) {
                report.calls.push(skipped(link, &error));
                last.get_or_insert(error);
                continue;
            }
            caller.on_delta.inspect(|on_delta| on_delta(crate::Delta::Restart));
            let mut pending = None;
            if let Some((cache, reuse)) = reuse {
                let key = cache::key(&reuse.scope, entry.provider.endpoint(), &request);
                let deadline = caller.timeout.map(|left| Instant::now() + left);
                // On the heap, so that the calls that wait for a model need no space for it.
                match Box::pin(cache.find(key, reuse, deadline)).await {
                    Ok(hit) => {
                        let is_shared = hit.is_shared;
                        let answer = self.reused(link, hit, report);
                        let saved_microusd = answer.report.cached.unwrap_or_default().saved_microusd;
                        looked_up(Lookup::Hit { saved_microusd, is_shared });
                        return answer;
                    }
                    Err(entry) => pending = Some(entry),
                }
            }
            if let Some(supervisor) = caller.supervisor.filter(|_| caller.timeout != Some(Duration::ZERO))
                && let Err(failure) = supervisor.approve().await
            {
                looked_up(not_found);
                return Answer::at_once(Err(failure), report, None);
            }
            let (result, mut call, took, suspicion) = self.call((entry, link), &request, caller).await;
            caller.timeout = caller.timeout.map(|left| left.saturating_sub(took));
            match result {
                Ok(mut completion) => {
                    call.adjustments = std::mem::take(&mut completion.adjustments);
                    meter::add(&mut report, call);
                    report.provider.clone_from(&link.provider);
                    report.model.clone_from(&link.model);
                    report.simulated = entry.provider.is_simulated();
                    looked_up(not_found);
                    return Answer::at_once(Ok(completion), report, pending);
                }
                Err(mut error) => {
                    if error.is_timeout() {
                        caller.timeout = Some(Duration::ZERO);
                    }
                    asked |= ![CIRCUIT_OPEN, crate::SECRET_STORE_UNAVAILABLE].contains(&error.code);
                    if error.class == FailureClass::Transient {
                        let wait = error.retry_after.unwrap_or_default();
                        retry_after = Some(retry_after.map_or(wait, |shortest| shortest.min(wait)));
                    }
                    tracing::info!(provider = %link.provider, code = error.code, reason = %error.message, "call failed");
                    if let Some(details) = error.details.take() {
                        call.adjustments = details.adjustments;
                        call.answer = details.answer.map(|answer| self.kept_answer(&answer));
                    }
                    meter::add(&mut report, call);
                    if let Some(suspicion) = suspicion {
                        let probe = Box::pin(self.settle(suspicion, (entry, link), caller)).await;
                        meter::add(&mut report, probe);
                    }
                    last = Some(error);
                }
            }
        }
        let failure = chain_failure(role, last, retry_after.is_some());
        looked_up(not_found);
        // An empty chain does not recover by waiting, so it does not count as untried.
        let asked = asked || retry_after.is_none();
        let retry_after = retry_after.unwrap_or_default();
        Answer { result: Err(failure), retry_after, asked, report, pending: None }
    }

    /// Answers with what a provider has answered before. It costs nothing.
    fn reused(&self, link: &Link, Hit { completion, age, .. }: Hit, mut report: Report) -> Answer {
        let before = self.tariff(link).charge(&completion.usage).usage;
        report.provider.clone_from(&link.provider);
        report.model.clone_from(&link.model);
        report.simulated = self.providers.get(&link.provider).is_some_and(|of| of.provider.is_simulated());
        report.cached = Some(CachedAnswer {
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            saved_microusd: before.cost_microusd,
        });
        Answer::at_once(Ok(completion), report, None)
    }
}

/// The entry for a model that cannot take the request, and was not asked.
fn skipped(link: &Link, error: &CallError) -> Call {
    let failure = Some(Failure::new(error.class, error.code, error.message.clone()));
    Call { provider: link.provider.clone(), model: link.model.clone(), failure, ..Call::default() }
}

/// Why a role's chain has no answer: its last error, but as transient if any of its providers may recover.
fn chain_failure(role: &str, last: Option<CallError>, may_recover: bool) -> Failure {
    let Some(error) = last else {
        return Failure::new(
            FailureClass::Permanent,
            "no_provider",
            format!("role `{role}`: {}", crate::NO_PROVIDER_ADVICE),
        );
    };
    let class = if may_recover { FailureClass::Transient } else { error.class };
    Failure::new(class, error.code, error.message)
}

/// Waits for `work`. Returns `None` if the deadline passes first, or has already passed.
pub(crate) async fn before<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    let Some(deadline) = deadline else { return Some(work.await) };
    if deadline <= Instant::now() {
        return None;
    }
    tokio::time::timeout_at(deadline, work).await.ok()
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("roles", &self.options.roles).finish_non_exhaustive()
    }
}
