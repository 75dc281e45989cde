//! Why a credential is refused. The client is told nothing of it, and the log not too often.

use std::{
    convert::Infallible,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use api::{ApiError, error};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);
/// Number of addresses whose failures are remembered.
const ADDRESSES_MAX: usize = 16_384;
/// Lines per minute for all addresses together, so that many of them cannot fill the disk either.
const LINES_MAX: u32 = 600;
/// Details quote what a stranger has sent.
const DETAIL_CHARS_MAX: usize = 300;

/// The kind of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Missing,
    UnknownToken,
    UnknownCertificate,
    RouterSecret,
    TooLarge,
    Malformed,
    Issuer,
    Algorithm,
    UnknownKey,
    Signature,
    Audience,
    Expired,
    NotYetValid,
    Lifetime,
    Claims,
    IssuerUnavailable,
    Limited,
}

impl Reason {
    pub(crate) fn because(self, detail: impl Into<String>) -> Failure {
        Failure { reason: self, detail: detail.into(), wait: Duration::ZERO }
    }
}

/// A refused credential.
#[derive(Debug, Clone)]
pub struct Failure {
    pub(crate) reason: Reason,
    /// For the log. It never contains a token.
    detail: String,
    /// How long the address remains limited.
    wait: Duration,
}

impl Failure {
    /// The reason, as the log and the metrics name it.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self.reason {
            Reason::Missing => "missing",
            Reason::UnknownToken => "unknown_token",
            Reason::UnknownCertificate => "unknown_certificate",
            Reason::RouterSecret => "router_secret",
            Reason::TooLarge => "too_large",
            Reason::Malformed => "malformed",
            Reason::Issuer => "issuer",
            Reason::Algorithm => "algorithm",
            Reason::UnknownKey => "unknown_key",
            Reason::Signature => "signature",
            Reason::Audience => "audience",
            Reason::Expired => "expired",
            Reason::NotYetValid => "not_yet_valid",
            Reason::Lifetime => "lifetime",
            Reason::Claims => "claims",
            Reason::IssuerUnavailable => "issuer_unavailable",
            Reason::Limited => "limited",
        }
    }

    /// The answer to the client. It is the same for all wrong credentials.
    #[must_use]
    pub fn refusal(&self) -> ApiError {
        match self.reason {
            // In these two cases the token may be right, and a worker gives up for good when it is told otherwise.
            Reason::IssuerUnavailable => {
                ApiError::new(error::UNAVAILABLE, "this node has no keys of the token's issuer at present")
            }
            Reason::Limited => {
                let detail = "too many wrong tokens have come from this address";
                let ms = u64::try_from(self.wait.as_millis()).unwrap_or(u64::MAX).max(1);
                ApiError { retry_after_ms: Some(ms), ..ApiError::new(error::RATE_LIMITED, detail) }
            }
            _ => ApiError::unauthenticated(),
        }
    }
}

/// What has happened in the minute since `began`.
#[derive(Debug, Clone, Copy)]
struct Window {
    began: Instant,
    count: u32,
    /// A bit for each reason that is in the log.
    logged: u32,
}

impl Window {
    fn new() -> Self {
        Self { began: Instant::now(), count: 0, logged: 0 }
    }

    fn current(&mut self) -> &mut Self {
        if self.began.elapsed() >= MINUTE {
            *self = Self::new();
        }
        self
    }
}

/// The recent failures of each address.
pub(crate) struct Failures {
    per_minute: u32,
    /// Each counts the JWTs that were checked in vain.
    addresses: Cache<IpAddr, Arc<Mutex<Window>>>,
    /// Counts the lines of the log.
    lines: Mutex<Window>,
}

impl Failures {
    pub(crate) fn new(per_minute: u32) -> Self {
        Self { per_minute, addresses: Cache::new(ADDRESSES_MAX), lines: Mutex::new(Window::new()) }
    }

    /// Fails if no further signature is checked for this address in this minute.
    pub(crate) fn check(&self, address: IpAddr) -> Result<(), Failure> {
        let Some(window) = self.addresses.get(&network(address)) else { return Ok(()) };
        let Window { began, count, .. } = *window.lock().current();
        if count < self.per_minute {
            return Ok(());
        }
        let failure = Reason::Limited.because(format!("{count} wrong JWTs within a minute"));
        Err(Failure { wait: MINUTE.saturating_sub(began.elapsed()), ..failure })
    }

    /// Counts a JWT that was checked in vain.
    pub(crate) fn count(&self, address: IpAddr) {
        self.window(address).lock().current().count += 1;
    }

    /// Logs the first failure of each kind that an address has in a minute, and the others only for debugging.
    pub(crate) fn log(&self, address: IpAddr, failure: &Failure) {
        let detail: String = failure.detail.chars().take(DETAIL_CHARS_MAX).collect();
        let reason = failure.reason();
        if self.is_news(address, failure.reason) {
            tracing::info!(%address, %reason, %detail, "authentication failed");
        } else {
            tracing::debug!(%address, %reason, %detail, "authentication failed");
        }
    }

    fn is_news(&self, address: IpAddr, reason: Reason) -> bool {
        let (window, bit) = (self.window(address), 1_u32 << reason as u32);
        let mut window = window.lock();
        let window = window.current();
        if window.logged & bit != 0 {
            return false;
        }
        window.logged |= bit;
        let mut lines = self.lines.lock();
        let lines = lines.current();
        lines.count = lines.count.saturating_add(1);
        lines.count <= LINES_MAX
    }

    fn window(&self, address: IpAddr) -> Arc<Mutex<Window>> {
        let new = || Ok::<_, Infallible>(Arc::new(Mutex::new(Window::new())));
        let Ok(window) = self.addresses.get_or_insert_with(&network(address), new);
        window
    }
}

/// One client has a whole /64 network of IPv6.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_network_is_limited_for_the_rest_of_its_minute() {
        let failures = Failures::new(2);
        failures.count(address("2001:db8::1"));
        assert!(failures.check(address("2001:db8::3")).is_ok());
        failures.count(address("2001:db8::2"));
        tokio::time::advance(Duration::from_secs(45)).await;
        let refusal = failures.check(address("2001:db8::3")).unwrap_err().refusal();
        assert_eq!((refusal.code.status, refusal.retry_after_ms), (429, Some(15_000)));
        assert!(failures.check(address("2001:db8:0:1::1")).is_ok());
        tokio::time::advance(Duration::from_secs(15)).await;
        assert!(failures.check(address("2001:db8::3")).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_gets_each_reason_of_an_address_once_a_minute() {
        let (failures, client) = (Failures::new(60), address("192.0.2.1"));
        let reasons = [Reason::Expired, Reason::Expired, Reason::Audience];
        assert_eq!(reasons.map(|reason| failures.is_news(client, reason)), [true, false, true]);
        tokio::time::advance(MINUTE).await;
        assert!(failures.is_news(client, Reason::Expired));
        let others = (0..1_000_u32).map(|number| IpAddr::from(number.to_be_bytes()));
        assert_eq!(others.filter(|other| failures.is_news(*other, Reason::Expired)).count(), 599);
    }
}
