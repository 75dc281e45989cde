//! How large requests may be, and the errors that name these limits.

use machine::limits::LARGE_VALUE_BYTES_MAX;

use crate::{
    endpoint::BODY_BYTES_MAX,
    error::{ApiError, TOO_LARGE},
    operations::Operation,
};

/// Maximum size of a body or message that carries a value: the value at its limit, and an ordinary body.
pub const LARGE_BODY_BYTES_MAX: usize = LARGE_VALUE_BYTES_MAX + BODY_BYTES_MAX;
/// Maximum size of a gRPC request apart from its value. It is the default of most libraries.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a URL. The `http` crate allows no more.
pub const URL_BYTES_MAX: usize = 65_534;

/// Whether the requests of an operation carry a value, and so may have [`LARGE_BODY_BYTES_MAX`].
#[must_use]
pub const fn carries_value(operation: Operation) -> bool {
    use Operation::{ApproveStep, SignalSession, StartSession, StartSessions};
    matches!(operation, StartSession | StartSessions | SignalSession | ApproveStep)
        || operation.is_a2a()
        || matches!(
            operation,
            Operation::CreateChatCompletion
                | Operation::CreateResponse
                | Operation::CreateEmbeddings
                | Operation::ServeMcp
                | Operation::ImportDocument
        )
}

/// Refuses `what` for exceeding a limit in bytes.
#[must_use]
pub fn too_large(what: &str, limit: usize) -> ApiError {
    let mut detail = format!("{what} exceeds the limit of {limit} bytes");
    if limit == LARGE_BODY_BYTES_MAX {
        detail = format!("{detail}, of which a value may have {LARGE_VALUE_BYTES_MAX}");
    }
    ApiError::new(TOO_LARGE, detail)
}
