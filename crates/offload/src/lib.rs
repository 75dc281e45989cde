//! Work on large values, which must not hold up the other tasks of a thread.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Size up to which copying or scanning is quicker than handing a thread's tasks to another one, in bytes.
pub const INLINE_BYTES_MAX: usize = 256 << 10;

/// Does work on about `bytes` bytes. If they are many, another thread takes over the other tasks of this one meanwhile.
///
/// Unlike a task on the blocking pool, the work can borrow, for example a view of the rows.
///
/// ```
/// let text = "word ".repeat(100_000);
/// assert_eq!(offload::offload(text.len(), || text.split_whitespace().count()), 100_000);
/// ```
pub fn offload<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    let can_move =
        || Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if bytes > INLINE_BYTES_MAX && can_move() { tokio::task::block_in_place(work) } else { work() }
}
