//! `[log]`: log level, format and destinations.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Logging.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// `text` or `json`. Default: `text`.
    pub format: LogFormat,
    /// A level, or levels by module: `info`, `warn,engine=debug`. `orchestra log` changes it at run time. Default:
    /// `info,openraft=error`.
    pub level: String,
    /// Directory for log files, in addition to standard error: one file per day, `orchestra.YYYY-MM-DD.log`. Up to
    /// 16,384 lines are buffered for the disk; lines beyond that are dropped, so that no request waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// Number of log files kept, 1 to 3,650. Default: 7.
    pub days_kept: usize,
    /// File to which lines are appended, in addition to standard error. It is never rotated, and it is left out with a
    /// warning if it cannot be opened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// URL of a log collector, in addition to standard error. It gets batches of lines by `POST` over HTTP or
    /// HTTPS, as `application/x-ndjson` or plain text. Up to 16,384 lines are buffered. Lines that it does not
    /// accept are sent five times within 15 seconds, then dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Environment variable with the collector's token, sent as `Authorization: Bearer`. Alternatively, the
    /// variable of this name with `_FILE` appended names a file with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_env: Option<String>,
}

impl Default for Log {
    fn default() -> Self {
        // While a peer is away, openraft logs warnings many times a second. The node itself reports it once a
        // minute.
        let level = "info,openraft=error".into();
        Self {
            format: LogFormat::Text,
            level,
            directory: None,
            days_kept: 7,
            file: None,
            url: None,
            token_env: None,
        }
    }
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Log {
    pub(super) fn check(&self) -> Result<(), String> {
        if !(1..=3_650).contains(&self.days_kept) {
            return Err(format!("log.days_kept must be 1 to 3650; found {}", self.days_kept));
        }
        match &self.url {
            Some(url) if !url.starts_with("http://") && !url.starts_with("https://") => {
                return Err(format!("log.url: expected http:// or https://, found {url:?}"));
            }
            Some(url) => {
                if let Err(error) = reqwest::Url::parse(url) {
                    return Err(format!("log.url: {error}"));
                }
            }
            None if self.token_env.is_some() => {
                return Err("log.token_env requires log.url".into());
            }
            None => {}
        }
        Ok(())
    }
}
