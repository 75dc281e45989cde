//! Who holds how much, and whose turn it is.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use tokio::sync::oneshot;

/// What memory is held for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// What clients and workers send, while it arrives and is decoded.
    Requests,
    /// What steps read and send: their inputs, prompts and files.
    Steps,
    /// What vendors and tools return, until it is committed.
    Results,
    /// What clients and workers have yet to read.
    Responses,
}

impl Use {
    /// All uses.
    pub const ALL: [Self; 4] = [Self::Requests, Self::Steps, Self::Results, Self::Responses];

    /// Its name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Steps => "steps",
            Self::Results => "results",
            Self::Responses => "responses",
        }
    }
}

/// The state of one use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Bytes that its leases hold.
    pub held: usize,
    /// Bytes that they may hold, beside what the other uses hold now.
    pub limit: usize,
    /// Number of leases that wait.
    pub waiting: usize,
    /// How often a lease that could not wait was refused.
    pub refusals: u64,
}

/// A lease that asks for more.
pub(crate) struct Claim<'a> {
    pub(crate) tenant: &'a Arc<str>,
    /// Lower for older leases.
    pub(crate) number: u64,
    pub(crate) held: usize,
    pub(crate) more: usize,
}

#[derive(Debug)]
struct Waiter {
    held: usize,
    more: usize,
    grant: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct Tenant {
    held: usize,
    /// When it arrived, or last got or returned memory.
    last_turn: u64,
    /// By the numbers of their leases.
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug, Default)]
struct Account {
    held: usize,
    /// The part of `held` whose leases wait for more.
    stalled: usize,
    waiting: usize,
    refusals: u64,
    /// Only those that hold or wait.
    tenants: HashMap<Arc<str>, Tenant>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    size: usize,
    accounts: [Account; Use::ALL.len()],
    /// Numbers leases and turns.
    clock: u64,
}

impl Ledger {
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn resize(&mut self, size: usize) {
        self.size = size;
        self.serve();
    }

    pub(crate) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    pub(crate) fn usage(&self, of: Use) -> Usage {
        let Account { held, waiting, refusals, .. } = self.accounts[of as usize];
        Usage { held, limit: self.limit(of), waiting, refusals }
    }

    fn limit(&self, of: Use) -> usize {
        let own = self.size / 8;
        let others = Use::ALL.into_iter().filter(|other| *other != of);
        let borrowed: usize =
            others.map(|other| self.accounts[other as usize].held.saturating_sub(own)).sum();
        own + (self.size / 2).saturating_sub(borrowed)
    }

    /// Whether there is room for a tenant that holds `held` bytes.
    fn fits(&self, of: Use, held: usize, more: usize) -> bool {
        let limit = self.limit(of);
        let for_others = if held == 0 { 0 } else { limit / 8 };
        self.accounts[of as usize].held.saturating_add(more) <= limit - for_others
    }

    /// Grants a claim if that passes nobody whose turn it is.
    pub(crate) fn try_take(&mut self, of: Use, claim: &Claim<'_>) -> bool {
        let account = &self.accounts[of as usize];
        let held = account.tenants.get(claim.tenant).map_or(0, |tenant| tenant.held);
        let is_next = account.next().is_none_or(|(name, tenant, number, _)| {
            if name == claim.tenant { claim.number < number } else { held < tenant.held }
        });
        let is_alone = account.held == claim.held && (claim.held > 0 || account.waiting == 0);
        let is_granted = is_alone || (is_next && self.fits(of, held, claim.more));
        if is_granted {
            let now = self.tick();
            self.accounts[of as usize].add(claim.tenant, claim.more, now);
        }
        is_granted
    }

    pub(crate) fn overdraw(&mut self, of: Use, claim: &Claim<'_>) {
        let now = self.tick();
        self.accounts[of as usize].add(claim.tenant, claim.more, now);
    }

    pub(crate) fn count_refusal(&mut self, of: Use) {
        self.accounts[of as usize].refusals += 1;
    }

    /// Puts a claim in line. The receiver is ready once it has been granted.
    pub(crate) fn enqueue(&mut self, of: Use, claim: &Claim<'_>) -> oneshot::Receiver<()> {
        let (now, (grant, granted)) = (self.tick(), oneshot::channel());
        let account = &mut self.accounts[of as usize];
        let new = || Tenant { last_turn: now, ..Tenant::default() };
        let tenant = account.tenants.entry(Arc::clone(claim.tenant)).or_insert_with(new);
        tenant.waiting.insert(claim.number, Waiter { held: claim.held, more: claim.more, grant });
        account.waiting += 1;
        account.stalled += claim.held;
        self.serve();
        granted
    }

    /// Takes a claim out of line. Returns `false` if it has been granted.
    pub(crate) fn withdraw(&mut self, of: Use, tenant: &str, number: u64) -> bool {
        let account = &mut self.accounts[of as usize];
        let was_waiting = account.dequeue(tenant, number).is_some();
        if was_waiting {
            account.forget_if_idle(tenant);
            self.serve();
        }
        was_waiting
    }

    pub(crate) fn release(&mut self, of: Use, name: &str, bytes: usize) {
        let now = self.tick();
        let account = &mut self.accounts[of as usize];
        account.held -= bytes;
        if let Some(tenant) = account.tenants.get_mut(name) {
            (tenant.held, tenant.last_turn) = (tenant.held - bytes, now);
        }
        account.forget_if_idle(name);
        self.serve();
    }

    /// Grants what can be granted. What one use returns may be room for another.
    fn serve(&mut self) {
        for of in Use::ALL {
            while let Some((name, number)) = self.grantable(of) {
                let now = self.tick();
                let account = &mut self.accounts[of as usize];
                let Some(waiter) = account.dequeue(&name, number) else { break };
                account.add(&name, waiter.more, now);
                // A lease that has stopped waiting finds that it was granted.
                let _ = waiter.grant.send(());
            }
        }
    }

    fn grantable(&self, of: Use) -> Option<(Arc<str>, u64)> {
        let account = &self.accounts[of as usize];
        let (name, tenant, number, waiter) = account.next()?;
        if account.held == 0 || self.fits(of, tenant.held, waiter.more) {
            return Some((Arc::clone(name), number));
        }
        if account.stalled < account.held {
            return None;
        }
        // Nothing would ever be returned. It is always the same holder that goes on, so only one exceeds the limit.
        let holders = account.tenants.iter().filter_map(|(name, tenant)| {
            tenant.waiting.iter().find(|(_, waiter)| waiter.held > 0).map(|(number, _)| (name, *number))
        });
        holders.min_by_key(|(_, number)| *number).map(|(name, number)| (Arc::clone(name), number))
    }
}

impl Account {
    /// The oldest waiting lease of the tenant that holds least, and among those has waited longest for its turn.
    fn next(&self) -> Option<(&Arc<str>, &Tenant, u64, &Waiter)> {
        if self.waiting == 0 {
            return None;
        }
        let waiting = self.tenants.iter().filter(|(_, tenant)| !tenant.waiting.is_empty());
        let (name, tenant) = waiting.min_by_key(|(_, tenant)| (tenant.held, tenant.last_turn))?;
        tenant.waiting.first_key_value().map(|(number, waiter)| (name, tenant, *number, waiter))
    }

    fn add(&mut self, name: &Arc<str>, bytes: usize, now: u64) {
        let tenant = self.tenants.entry(Arc::clone(name)).or_default();
        (tenant.held, tenant.last_turn) = (tenant.held + bytes, now);
        self.held += bytes;
    }

    fn dequeue(&mut self, name: &str, number: u64) -> Option<Waiter> {
        let waiter = self.tenants.get_mut(name)?.waiting.remove(&number)?;
        self.waiting -= 1;
        self.stalled -= waiter.held;
        Some(waiter)
    }

    fn forget_if_idle(&mut self, name: &str) {
        if self.tenants.get(name).is_some_and(|tenant| tenant.held == 0 && tenant.waiting.is_empty()) {
            self.tenants.remove(name);
        }
    }
}
