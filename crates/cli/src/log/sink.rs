//! Sends log lines to a collector over HTTP: batched `POST` requests of newline-delimited text.

use std::{
    io::{self, Write},
    time::Duration,
};

use anyhow::Context as _;
use backon::{BackoffBuilder as _, ExponentialBuilder};
use server::{Route, Secret, config::Log};
use tracing::subscriber::NoSubscriber;

/// Buffered bytes that trigger a request.
const REQUEST_BYTES: usize = 256 * 1024;
/// Request timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The delays between the five attempts of a batch, after which its lines are dropped.
const RETRIES: ExponentialBuilder =
    ExponentialBuilder::new().with_min_delay(Duration::from_secs(1)).with_max_times(4);

/// Buffers lines, and sends them on flush or once there are enough. Writes block during a request, so a dedicated
/// thread writes here, from a bounded queue.
pub(super) struct Sink {
    runtime: tokio::runtime::Runtime,
    client: reqwest::Client,
    url: reqwest::Url,
    token: Option<Secret>,
    content_type: &'static str,
    lines: Vec<u8>,
    /// Whether the last request failed. Only the first failure in a row is reported.
    failing: bool,
}

impl Sink {
    /// Creates a sink if the configuration names a collector.
    pub(super) fn new(log: &Log) -> anyhow::Result<Option<Self>> {
        let Some(url) = &log.url else { return Ok(None) };
        let url = reqwest::Url::parse(url).context("log.url")?;
        let client = Route::to(&url)
            .apply(reqwest::Client::builder())
            .timeout(TIMEOUT)
            // The token is meant for the collector only, not for hosts it redirects to.
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .context("log.url")?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("log.url")?;
        let content_type = match log.format {
            server::config::LogFormat::Json => "application/x-ndjson",
            server::config::LogFormat::Text => "text/plain; charset=utf-8",
        };
        let token = log.token_env.as_deref().map(Secret::from_env);
        Ok(Some(Self { runtime, client, url, token, content_type, lines: Vec::new(), failing: false }))
    }

    fn post(&self) -> Result<(), String> {
        let mut request = self.client.post(self.url.clone()).header("content-type", self.content_type);
        if let Some(token) = &self.token {
            // Read every time, because it may have been rotated.
            request = request.bearer_auth(token.read()?);
        }
        let request = request.body(self.lines.clone());
        let send = || self.runtime.block_on(async { request.send().await });
        // Otherwise the HTTP client's own log lines would be sent too, and cause further requests.
        let response = tracing::subscriber::with_default(NoSubscriber::new(), send);
        let status = response.map_err(|error| error.without_url().to_string())?.status();
        if status.is_success() { Ok(()) } else { Err(format!("HTTP {status}")) }
    }

    fn send(&mut self) {
        let mut delays = RETRIES.build();
        while !self.lines.is_empty() {
            match self.post() {
                Ok(()) => {
                    self.lines.clear();
                    self.failing = false;
                }
                Err(reason) => {
                    if !std::mem::replace(&mut self.failing, true) {
                        // Not logged, because the log line would end up here again.
                        let _ = writeln!(io::stderr(), "log.url: cannot send log lines, retrying: {reason}");
                    }
                    let Some(delay) = delays.next() else {
                        let _ = writeln!(
                            io::stderr(),
                            "log.url: dropped {} bytes of log lines",
                            self.lines.len()
                        );
                        self.lines.clear();
                        return;
                    };
                    std::thread::park_timeout(delay);
                }
            }
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lines.extend_from_slice(bytes);
        if self.lines.len() >= REQUEST_BYTES {
            self.send();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send();
        Ok(())
    }
}
