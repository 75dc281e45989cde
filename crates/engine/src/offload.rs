//! Keeps work on large values from holding up the other tasks of a thread.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Size up to which copying or scanning is quicker than handing a thread's tasks to another one, in bytes.
pub(crate) const INLINE_BYTES_MAX: usize = 256 << 10;

/// Does work on about `bytes` bytes. It may borrow a view of the rows, so the other tasks move, and not the work.
pub(crate) fn offload<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let can_move =
        || Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if bytes > INLINE_BYTES_MAX && can_move() { tokio::task::block_in_place(work) } else { work() }
}
