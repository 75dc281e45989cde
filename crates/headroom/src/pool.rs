//! The handles: the headroom, its pools, and their leases.

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;

use crate::{
    ledger::{Claim, Ledger, Usage, Use},
    limit::{AMPLE_SIZE, size_for},
};

/// Memory of a lease that does not count, so that large work cannot keep small work out.
pub const FREE_BYTES: usize = 64 << 10;
/// No lease counts for more, so that sums cannot overflow whatever length a peer announces.
const COUNTED_BYTES_MAX: usize = usize::MAX >> 8;

static PROCESS: LazyLock<Headroom> = LazyLock::new(|| Headroom::new(size_for(None)));

/// The pool of this process for a use.
#[must_use]
pub fn pool(of: Use) -> Pool {
    PROCESS.pool(of)
}

/// The size of a cache or buffer of this process, which is `full` if it has 4 GiB or more.
#[must_use]
pub fn scaled(full: u64) -> u64 {
    PROCESS.scaled(full)
}

/// The memory for all uses.
#[derive(Clone)]
pub struct Headroom(Arc<Mutex<Ledger>>);

/// The memory for one use.
#[derive(Debug, Clone)]
pub struct Pool {
    headroom: Headroom,
    of: Use,
}

/// Memory that counts until this is dropped.
#[derive(Debug)]
pub struct Lease {
    pool: Pool,
    tenant: Arc<str>,
    bytes: usize,
    /// Its place among the leases, from when it first asks for memory that counts.
    number: u64,
}

/// A lease that is in line for a larger size.
struct Wait<'a> {
    lease: &'a mut Lease,
    bytes: usize,
}

impl Headroom {
    /// Headroom of this many bytes, apart from that of the process.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let headroom = Self(Arc::default());
        headroom.resize(bytes);
        headroom
    }

    /// That of this process.
    #[must_use]
    pub fn process() -> &'static Self {
        &PROCESS
    }

    /// Changes its size. Leases keep what they hold.
    pub fn resize(&self, bytes: usize) {
        self.0.lock().resize(bytes);
    }

    /// Its size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.lock().size()
    }

    /// The part of a full size that is in proportion to it, but at least an eighth.
    pub(crate) fn scaled(&self, full: u64) -> u64 {
        let eighths = (self.size() as u64).div_ceil(AMPLE_SIZE / 8).clamp(1, 8);
        full.saturating_mul(eighths).div_ceil(8)
    }

    /// Its pool for a use.
    #[must_use]
    pub fn pool(&self, of: Use) -> Pool {
        Pool { headroom: self.clone(), of }
    }
}

impl fmt::Debug for Headroom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Headroom").finish_non_exhaustive()
    }
}

impl Pool {
    /// A lease that holds nothing yet. Callers that know no tenant share the name `""`.
    #[must_use]
    pub fn lease(&self, tenant: &str) -> Lease {
        Lease { pool: self.clone(), tenant: tenant.into(), bytes: 0, number: 0 }
    }

    /// A lease, if there is room for it now.
    #[must_use]
    pub fn try_reserve(&self, tenant: &str, bytes: usize) -> Option<Lease> {
        let mut lease = self.lease(tenant);
        lease.try_grow(bytes).then_some(lease)
    }

    /// Waits for a lease. One that is larger than the pool is granted once it is alone.
    pub async fn reserve(&self, tenant: &str, bytes: usize) -> Lease {
        let mut lease = self.lease(tenant);
        lease.grow(bytes).await;
        lease
    }

    /// What it holds, and may hold.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.headroom.0.lock().usage(self.of)
    }
}

fn counted(bytes: usize) -> usize {
    bytes.saturating_sub(FREE_BYTES).min(COUNTED_BYTES_MAX)
}

impl Lease {
    /// Its size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `more` bytes, if there is room for them now.
    #[must_use]
    pub fn try_grow(&mut self, more: usize) -> bool {
        let bytes = self.bytes.saturating_add(more);
        self.take(bytes, |ledger, of, _| ledger.count_refusal(of)).is_none()
    }

    /// Waits until it has `more` bytes more. If the wait is given up, [`Lease::bytes`] tells whether it has got them.
    pub async fn grow(&mut self, more: usize) {
        let bytes = self.bytes.saturating_add(more);
        if let Some(granted) = self.take(bytes, Ledger::enqueue) {
            let _wait = Wait { lease: self, bytes };
            // The sender is dropped only by a grant, or by the end of this wait.
            let _ = granted.await;
        }
    }

    /// Waits until it has at least this size.
    pub async fn grow_to(&mut self, bytes: usize) {
        self.grow(bytes.saturating_sub(self.bytes)).await;
    }

    /// Adds `more` bytes even if there is no room. For memory that is taken already, and that nobody can give up.
    pub fn overdraw(&mut self, more: usize) {
        let bytes = self.bytes.saturating_add(more);
        self.take(bytes, Ledger::overdraw);
        self.bytes = bytes;
    }

    /// Returns what it holds beyond this size.
    pub fn shrink_to(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        let surplus = counted(self.bytes) - counted(bytes);
        self.bytes = bytes;
        if surplus > 0 {
            self.pool.headroom.0.lock().release(self.pool.of, &self.tenant, surplus);
        }
    }

    /// Grows to `bytes` at once, or else returns the result of `otherwise`, which runs under the same lock.
    fn take<T>(
        &mut self,
        bytes: usize,
        otherwise: impl FnOnce(&mut Ledger, Use, &Claim<'_>) -> T,
    ) -> Option<T> {
        let (held, of) = (counted(self.bytes), self.pool.of);
        let more = counted(bytes) - held;
        if more > 0 {
            let mut ledger = self.pool.headroom.0.lock();
            if held == 0 {
                self.number = ledger.tick();
            }
            let claim = Claim { tenant: &self.tenant, number: self.number, held, more };
            if !ledger.try_take(of, &claim) {
                return Some(otherwise(&mut ledger, of, &claim));
            }
        }
        self.bytes = bytes;
        None
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let Lease { pool, tenant, number, bytes } = &mut *self.lease;
        let was_waiting = pool.headroom.0.lock().withdraw(pool.of, tenant, *number);
        if !was_waiting {
            *bytes = self.bytes;
        }
    }
}
