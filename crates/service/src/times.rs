//! Times as clients write them.

use ids::Timestamp;

/// Reads a client's time. The error says what was expected.
pub fn parse_time(field: &str, text: &str) -> Result<Timestamp, String> {
    let expected = |_| format!("{field}: expected a time such as 2026-12-31T08:30:00Z; found {text:?}");
    let time: jiff::Timestamp = text.parse().map_err(expected)?;
    // Nothing has happened before 1970.
    Ok(Timestamp(u64::try_from(time.as_microsecond()).unwrap_or(0)))
}
