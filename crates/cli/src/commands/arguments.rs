//! Parses the kinds of arguments that several commands have.

/// A duration, in milliseconds.
pub(super) fn duration(text: &str) -> Result<u64, String> {
    workflow::duration_ms(text).ok_or_else(|| "expected a duration such as 30s, 5m, 2h or 7d".to_owned())
}

pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = parts.ok_or_else(|| format!("expected key=value; found {text:?}"))?;
    Ok((key.to_owned(), value.to_owned()))
}
