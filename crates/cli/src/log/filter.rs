//! Parses log levels such as `warn,engine=debug`.

use tracing_subscriber::EnvFilter;

/// Builds the filter for these levels. An error says what was expected.
pub(crate) fn parse(levels: &str) -> Result<EnvFilter, String> {
    // The MCP library logs what servers say, which may echo a secret. Its errors are in the failures of steps.
    let directives = if levels.is_empty() { String::new() } else { format!("rmcp=off,{levels}") };
    EnvFilter::try_new(directives).map_err(|error| {
        format!("{levels:?}: {error}; expected a level, or levels per module, such as warn,engine=debug")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_quote_the_levels_as_they_were_given() {
        let error = parse("server=loud").unwrap_err();
        assert!(error.starts_with("\"server=loud\": "), "{error}");
    }
}
