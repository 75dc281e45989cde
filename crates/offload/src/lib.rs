//! Work on large values, which must not hold up the other tasks of a thread.

mod turns;

use std::{num::NonZero, sync::LazyLock, thread::available_parallelism, time::Duration};

use tokio::runtime::{Handle, RuntimeFlavor};

use self::turns::Turns;

/// Size up to which copying or scanning is quicker than handing a thread's tasks to another one, in bytes.
pub const INLINE_BYTES_MAX: usize = 256 << 10;

/// One more than there are cores, because some of the work waits for the disk.
static TURNS: LazyLock<Turns> =
    LazyLock::new(|| Turns::new(available_parallelism().map_or(1, NonZero::get) + 1, Duration::from_secs(5)));

/// Does work on about `bytes` bytes. If they are many, another thread takes over the other tasks of this one meanwhile,
/// and the work takes turns with other such work.
///
/// Unlike a task on the blocking pool, the work can borrow, for example a view of the rows.
///
/// ```
/// let text = "word ".repeat(100_000);
/// assert_eq!(offload::offload(text.len(), || text.split_whitespace().count()), 100_000);
/// ```
pub fn offload<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > INLINE_BYTES_MAX && can_move() {
        tokio::task::block_in_place(|| TURNS.run(work))
    } else {
        work()
    }
}

/// Like [`offload`], but at once: for work that mostly waits, or that is small as a rule but has no known size.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if can_move() { tokio::task::block_in_place(work) } else { work() }
}

fn can_move() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}
