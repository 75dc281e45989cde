//! Fault injection for the guard's test: a debug build aborts at the end of an evaluation whose variables contain the
//! text of `ORCHESTRA_TEST_POISON`. A release build ignores it.

use std::sync::LazyLock;

/// Aborts the process when it is dropped. Drop it before the step's journal entry, or the crash leaves no suspect.
pub(crate) struct Poison;

impl Drop for Poison {
    fn drop(&mut self) {
        std::process::abort();
    }
}

pub(crate) fn poison(variables: &[u8]) -> Option<Poison> {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| std::env::var("ORCHESTRA_TEST_POISON").unwrap_or_default());
    if !cfg!(debug_assertions) || TEXT.is_empty() {
        return None;
    }
    variables.windows(TEXT.len()).find(|part| *part == TEXT.as_bytes()).map(|_| Poison)
}
