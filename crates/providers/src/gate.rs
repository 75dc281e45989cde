//! What a call passes on its way to a provider: the line for a slot, the circuit breaker, and its time limit.
//!
//! All tenants share these, so nothing that one of them chooses may count against the provider. No error tells for sure
//! whether its request is the cause, so the circuit of answers opens only once a trivial request has failed as well.

use std::{sync::Arc, time::Duration};

use headroom::Intake;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Breaker, BreakerState, CallError, Provider, ProviderOptions, Supervisor,
    router::{CIRCUIT_OPEN, before},
    slots::{Slot, Slots},
};

/// Who asks a model.
#[derive(Clone, Copy, Default)]
pub struct Caller<'a> {
    /// Tenants take turns at a provider whose slots are all taken.
    pub tenant: &'a str,
    /// How long the calls of all providers may take together. Waits for a slot or for memory do not count.
    pub timeout: Option<Duration>,
    /// Is told when the request begins to wait for a slot, and when it has one.
    pub on_wait: Option<&'a (dyn Fn(bool) + Sync)>,
    /// Receives the pieces of the answer as they arrive.
    pub on_delta: Option<crate::DeltaSink<'a>>,
    /// Whether a limit of cost applies, so that no model without a price is called.
    pub needs_price: bool,
    /// Decides about each call, and learns what it uses.
    pub supervisor: Option<&'a dyn Supervisor>,
    /// The memory of the answer.
    pub intake: Option<&'a Intake>,
}

impl std::fmt::Debug for Caller<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caller").field("tenant", &self.tenant).finish_non_exhaustive()
    }
}

/// A provider, and what protects it.
pub(crate) struct Gate {
    pub(crate) provider: Arc<dyn Provider>,
    pub(crate) slots: Slots,
    pub(crate) breaker: Mutex<Breaker>,
    /// Of embeddings, which vendors serve with other machines than answers.
    embedding_breaker: Mutex<Breaker>,
}

impl Gate {
    pub(crate) fn new(ProviderOptions { provider, concurrency, breaker }: ProviderOptions) -> Self {
        Self {
            provider,
            slots: Slots::new(concurrency),
            breaker: Mutex::new(Breaker::new(breaker)),
            embedding_breaker: Mutex::new(Breaker::new(breaker)),
        }
    }

    /// Waits until the caller has a slot, and may begin its call. Also returns whether it had to wait.
    async fn slot<'a>(&'a self, caller: Caller<'a>) -> (Slot<'a>, bool) {
        let mut has_waited = false;
        loop {
            let mut slot = self.slots.request(caller.tenant);
            has_waited |= slot.is_waiting();
            let on_wait = caller.on_wait.filter(|_| slot.is_waiting());
            on_wait.inspect(|on_wait| on_wait(true));
            slot.granted().await;
            on_wait.inspect(|on_wait| on_wait(false));
            let Some(supervisor) = caller.supervisor.filter(|supervisor| !supervisor.begin()) else {
                return (slot, has_waited);
            };
            // The calls of other supervisors go on.
            drop(slot);
            supervisor.until_resumed().await;
            has_waited = true;
        }
    }

    /// Makes a call for an answer when it is the caller's turn. Also returns how long it took, if it was made, and a
    /// suspicion if its failure would open the circuit.
    pub(crate) async fn complete<'a, T>(
        &'a self,
        caller: Caller<'a>,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> (Result<T, CallError>, Option<Duration>, Option<Suspicion<'a>>) {
        if caller.timeout.is_some_and(|left| left.is_zero()) {
            return (Err(timeout(false)), None, None);
        }
        let (slot, _) = self.slot(caller).await;
        let admitted = match Admitted::by(&self.breaker) {
            Ok(admitted) => admitted,
            Err(refused) => return (Err(refused), None, None),
        };
        let waited = || caller.intake.map_or(Duration::ZERO, Intake::waited);
        let (started, waited_before) = (Instant::now(), waited());
        let result = match caller.intake.zip(caller.timeout) {
            Some((intake, left)) => intake.within(left, call).await,
            None => before(caller.timeout.map(|left| started + left), call).await,
        };
        let mut suspicion = None;
        let result = match result {
            // Neither shows anything about the provider.
            Some(Err(error)) if error.is_timeout() || error.code == crate::SECRET_STORE_UNAVAILABLE => {
                Err(error)
            }
            Some(Err(error)) if error.unhealthy => {
                suspicion = admitted.suspect(&error, slot);
                Err(error)
            }
            Some(result) => admitted.judge(result),
            // The tenant chose this limit. The provider has limits of its own, which tell whether it hangs.
            None => Err(timeout(false)),
        };
        (result, Some(started.elapsed().saturating_sub(waited().saturating_sub(waited_before))), suspicion)
    }

    /// Makes a call for vectors. Both the slot and the answer must come before the deadline. Missing it counts against
    /// the provider only if the call `is_small`.
    pub(crate) async fn embed<T>(
        &self,
        caller: Caller<'_>,
        deadline: Option<Instant>,
        is_small: bool,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let (_slot, has_waited) = before(deadline, self.slot(caller)).await.ok_or_else(|| timeout(false))?;
        let admitted = Admitted::by(&self.embedding_breaker)?;
        match before(deadline, call).await {
            Some(result) => admitted.judge(result),
            // The provider has had only a part of the time, or much to do in it.
            None if has_waited || !is_small => Err(timeout(false)),
            None => admitted.judge(Err(timeout(true))),
        }
    }
}

fn timeout(unhealthy: bool) -> CallError {
    CallError { unhealthy, ..CallError::timeout() }
}

/// A call that a circuit breaker has admitted. If it is dropped, it has shown nothing about the provider.
struct Admitted<'a> {
    breaker: &'a Mutex<Breaker>,
    is_probe: bool,
}

impl<'a> Admitted<'a> {
    fn by(breaker: &'a Mutex<Breaker>) -> Result<Self, CallError> {
        let (mut state, now) = (breaker.lock(), Instant::now());
        state.admit(now).map_err(|wait| {
            let message =
                format!("circuit breaker is open after repeated failures; the last was {}", state.cause);
            CallError { retry_after: Some(wait), ..CallError::transient(CIRCUIT_OPEN, message, false) }
        })?;
        Ok(Self { breaker, is_probe: state.state(now) == BreakerState::HalfOpen })
    }

    /// Records a failure that the request may have caused.
    fn suspect(mut self, error: &CallError, slot: Slot<'a>) -> Option<Suspicion<'a>> {
        self.is_probe = false;
        self.breaker.lock().cause = error.cause();
        let is_due = self.breaker.lock().suspect(Instant::now());
        is_due.then(|| Suspicion { breaker: self.breaker, is_settled: false, _slot: slot })
    }

    fn judge<T>(mut self, result: Result<T, CallError>) -> Result<T, CallError> {
        self.is_probe = false;
        match &result {
            Err(error) if error.unhealthy => {
                let mut breaker = self.breaker.lock();
                breaker.cause = error.cause();
                breaker.failed(Instant::now());
            }
            // Any response, even a rejection, shows that the provider is up.
            Ok(_) | Err(_) => self.breaker.lock().succeeded(),
        }
        result
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        if self.is_probe {
            self.breaker.lock().probe_abandoned(Instant::now());
        }
    }
}

/// That a provider may be down. Other calls go on until it is settled. If it is dropped, the next failure renews it.
pub(crate) struct Suspicion<'a> {
    breaker: &'a Mutex<Breaker>,
    is_settled: bool,
    /// That of the failed call, for the trivial one.
    _slot: Slot<'a>,
}

impl Suspicion<'_> {
    /// Opens the circuit, or forgets the failures.
    pub(crate) fn settle(mut self, is_up: bool) {
        self.is_settled = true;
        if is_up {
            self.breaker.lock().succeeded();
        } else {
            self.breaker.lock().confirm(Instant::now());
        }
    }
}

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            self.breaker.lock().suspicion_abandoned(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;
    use crate::{BreakerOptions, CallFuture, Request};

    const SECOND: Duration = Duration::from_secs(1);

    /// The tests bring their own calls.
    struct Unused;

    impl Provider for Unused {
        fn complete<'a>(&'a self, _: &'a Request) -> CallFuture<'a> {
            Box::pin(std::future::pending())
        }
    }

    fn gate() -> Gate {
        Gate::new(ProviderOptions {
            provider: Arc::new(Unused),
            concurrency: 1,
            breaker: BreakerOptions::default(),
        })
    }

    /// The code with which a call of three seconds ends; empty if it succeeds.
    async fn call(gate: &Gate, timeout: Duration) -> &'static str {
        let answer = async {
            tokio::time::sleep(3 * SECOND).await;
            Ok(())
        };
        let (result, ..) =
            gate.complete(Caller { timeout: Some(timeout), ..Caller::default() }, answer).await;
        result.err().map_or("", |error| error.code)
    }

    async fn fail(gate: &Gate) -> Option<Suspicion<'_>> {
        let failing = async { Err::<(), _>(CallError::transient("unavailable", "", true)) };
        gate.complete(Caller::default(), failing).await.2
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_slot_uses_up_no_timeout() {
        let (gate, started) = (gate(), Instant::now());
        let codes = tokio::join!(call(&gate, 4 * SECOND), call(&gate, 4 * SECOND), call(&gate, 4 * SECOND));
        assert_eq!((codes, started.elapsed()), (("", "", ""), 9 * SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenants_timeout_neither_opens_the_circuit_nor_keeps_it_open() {
        let gate = gate();
        for _ in 0..10 {
            assert_eq!(call(&gate, SECOND).await, "timeout");
        }
        for _ in 0..4 {
            assert!(fail(&gate).await.is_none());
        }
        drop(fail(&gate).await.unwrap());
        fail(&gate).await.unwrap().settle(false);
        assert_eq!(call(&gate, 4 * SECOND).await, CIRCUIT_OPEN);
        tokio::time::sleep(BreakerOptions::default().rest).await;
        assert_eq!(call(&gate, SECOND).await, "timeout");
        assert_eq!(call(&gate, 4 * SECOND).await, "", "the next call is the probe");
    }
}
