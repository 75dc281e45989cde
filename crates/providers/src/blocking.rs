//! Work whose time grows with the size of a request.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Size up to which copying or hashing is quicker than handing over the thread's other tasks, in bytes.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Does work on this many bytes. If they are many, another thread takes over the other tasks of this one meanwhile.
/// Unlike a task on the blocking pool, the work can borrow the request.
pub(crate) fn run<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if bytes > INLINE_BYTES_MAX && Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
