//! Work on large values, which must not hold up the other tasks of a thread.

use machine::limits::VALUE_BYTES_MAX;

/// Does work whose duration grows with `bytes`. For many, other tasks move to another thread meanwhile.
pub fn blocking<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > VALUE_BYTES_MAX { tokio::task::block_in_place(work) } else { work() }
}
