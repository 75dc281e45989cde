//! Keeps a connection: makes it, watches over it, and replaces it when it fails.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use backon::{BackoffBuilder as _, ExponentialBuilder};
use parking_lot::Mutex;
use redis::{FromRedisValue, Pipeline, Value};
use tokio::{
    sync::{mpsc, watch},
    time::{self, Instant, MissedTickBehavior},
};

use crate::{
    Info, Options,
    connect::{Failure, Wire, connect, within},
    sentinel::Discovery,
};

/// Longest pause while Redis cannot be reached.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pauses between tries to connect while Redis cannot be reached.
const UNREACHABLE: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(PAUSE_MAX)
    .without_max_times();
/// The pauses while connections fail soon after they were made. Each such connection delays some callers.
const UNSTABLE: ExponentialBuilder = UNREACHABLE.with_max_delay(Duration::from_secs(15));
/// A connection that has lasted this long was stable.
const STABLE: Duration = Duration::from_secs(10);
/// Interval between checks of a connection that nobody may be using.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks after which the servers are asked about themselves again.
const CHECKS_PER_INFO: u32 = 15;
/// Number of missing responses in a row after which a connection is replaced. The client library never replaces one
/// by itself: its cluster client stays with a server that hangs, even after that was replaced in the cluster.
const TIMEOUTS_MAX: u32 = 3;
/// The key with which vector sets are tried. It never exists.
const VECTORS_PROBE: &str = "orchestra:probe:vectors";

/// The connection, or why there is none.
pub(crate) type State = Result<Connection, String>;

/// The current connection of a keeper.
#[derive(Debug, Clone)]
pub(crate) struct Link(pub(crate) watch::Receiver<State>);

impl Link {
    pub(crate) fn connection(&self) -> Option<Connection> {
        self.0.borrow().as_ref().ok().cloned()
    }

    /// Runs the commands of an operator, who is told why they fail. That has no effect on the connection: searches may
    /// work although such a command is not allowed.
    pub(crate) async fn run_for_operator<T: FromRedisValue>(
        &self,
        commands: &Pipeline,
        timeout: Duration,
    ) -> Result<T, String> {
        let state = self.0.borrow().clone();
        let mut connection = state.map_err(|error| format!("Redis is unavailable: {error}"))?;
        within(timeout, connection.wire.run(commands)).await.map_err(|error| format!("Redis: {error}"))
    }
}

/// A connection that worked when it was last used.
#[derive(Clone)]
pub(crate) struct Connection {
    wire: Wire,
    health: Arc<Health>,
}

struct Health {
    /// Responses that have been missing since the last one came.
    timeouts: AtomicU32,
    /// Tells the keeper to replace the connection, and why.
    failed: mpsc::Sender<String>,
    info: Mutex<Info>,
    /// The server's refusal, if it lacks or forbids a command that vector sets need.
    vectors_denied: OnceLock<String>,
}

/// Keeps a connection for as long as anybody uses it. A connection is good if it can run the commands of `probe`.
pub(crate) async fn run(
    options: Arc<Options>,
    mut discovery: Discovery,
    probe: Pipeline,
    state: watch::Sender<State>,
    name: &'static str,
) {
    let (mut unreachable, mut unstable) = (UNREACHABLE.build(), UNSTABLE.build());
    loop {
        let (error, pause) = match Connection::open(&options, &mut discovery, &probe).await {
            Ok((connection, failure)) => {
                let Info { version, has_vectors, .. } = connection.info();
                tracing::info!(connection = name, version, vector_sets = has_vectors, "connected to Redis");
                drop(state.send_replace(Ok(connection.clone())));
                let since = Instant::now();
                let error = tokio::select! {
                    error = connection.watch(failure, options.timeout) => error,
                    () = discovery.master_changed() => "the Sentinels name another master".to_owned(),
                };
                if since.elapsed() >= STABLE {
                    (unreachable, unstable) = (UNREACHABLE.build(), UNSTABLE.build());
                }
                (error, unstable.next())
            }
            Err(failure) => {
                // A server that restarts again and again is still used soon after it is back.
                unstable = UNSTABLE.build();
                (failure.to_string(), unreachable.next())
            }
        };
        let is_known = state.borrow().as_ref().is_err_and(|known| *known == error);
        if !is_known {
            tracing::warn!(connection = name, %error, "Redis is unavailable");
            drop(state.send_replace(Err(error)));
        }
        // Not all nodes at the same time.
        time::sleep(pause.unwrap_or(PAUSE_MAX).mul_f64(rand::random_range(0.5..1.0))).await;
    }
}

impl Connection {
    async fn open(
        options: &Options,
        discovery: &mut Discovery,
        probe: &Pipeline,
    ) -> Result<(Self, mpsc::Receiver<String>), Failure> {
        let mut wire = connect(options, discovery).await?;
        within::<Value>(options.timeout, wire.run(probe)).await?;
        let (failed, failure) = mpsc::channel(1);
        let health = Health {
            timeouts: AtomicU32::new(0),
            failed,
            info: Mutex::default(),
            vectors_denied: OnceLock::new(),
        };
        let connection = Self { wire, health: Arc::new(health) };
        connection.update_info(options.timeout).await;
        // Many users may not run `INFO`. A search would not tell either: a server without vector sets quotes the vector
        // in its error, which the client library then cannot read.
        if connection.info().version.is_empty() {
            let mut query = redis::pipe();
            query.cmd("VCARD").arg(VECTORS_PROBE);
            connection.run_on_vectors::<Value>(&query, options.timeout).await;
        }
        Ok((connection, failure))
    }

    /// Runs commands on one server. In a cluster, they must have the same key. Any error ends the connection: the next
    /// one is only used once the probe works.
    pub(crate) async fn run<T: FromRedisValue>(&self, commands: &Pipeline, timeout: Duration) -> Option<T> {
        let response = within(timeout, self.wire.clone().run(commands)).await;
        self.record(response)
    }

    /// Like [`Self::run`], for commands that only vector sets need. The connection outlasts their denial.
    pub(crate) async fn run_on_vectors<T: FromRedisValue>(
        &self,
        commands: &Pipeline,
        timeout: Duration,
    ) -> Option<T> {
        let response = within(timeout, self.wire.clone().run(commands)).await;
        if let Err(error) = &response
            && error.is_denial()
        {
            if self.health.vectors_denied.set(error.to_string()).is_ok() {
                tracing::warn!(%error, "Redis allows no vector sets, so each node keeps its vectors");
            }
            return None;
        }
        self.record(response)
    }

    /// Takes note of what a response says about the connection.
    fn record<T>(&self, response: Result<T, Failure>) -> Option<T> {
        let health = &self.health;
        match response {
            Ok(value) => {
                health.timeouts.store(0, Ordering::Relaxed);
                return Some(value);
            }
            Err(Failure::Timeout(_))
                if health.timeouts.fetch_add(1, Ordering::Relaxed) + 1 < TIMEOUTS_MAX => {}
            // A full channel means that it has already failed.
            Err(error) => drop(health.failed.try_send(error.to_string())),
        }
        None
    }

    pub(crate) fn info(&self) -> Info {
        self.health.info.lock().clone()
    }

    pub(crate) fn vectors_denied(&self) -> Option<&str> {
        self.health.vectors_denied.get().map(String::as_str)
    }

    /// Checks the connection until it fails. Returns why.
    async fn watch(&self, mut failure: mpsc::Receiver<String>, timeout: Duration) -> String {
        let mut interval = time::interval(CHECK_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut timeouts, mut checks) = (0, 0);
        loop {
            tokio::select! {
                // The sender lives as long as `self`.
                Some(error) = failure.recv() => return error,
                _ = interval.tick() => {}
            }
            match within::<Value>(timeout, self.wire.clone().run_everywhere(&redis::cmd("PING"))).await {
                Ok(_) => timeouts = 0,
                Err(Failure::Timeout(_)) if timeouts + 1 < TIMEOUTS_MAX => timeouts += 1,
                Err(error) => return error.to_string(),
            }
            checks += 1;
            if checks % CHECKS_PER_INFO == 0 {
                self.update_info(timeout).await;
            }
        }
    }

    /// Asks the servers about themselves. Keeps what is known if they do not tell.
    async fn update_info(&self, timeout: Duration) {
        let response = within(timeout, self.wire.clone().run_everywhere(&redis::cmd("INFO"))).await;
        if let Ok(response) = response {
            *self.health.info.lock() = parse_info(response);
        }
    }
}

/// Parses the responses of one or several servers. Describes the one that has the least memory left.
fn parse_info(response: Value) -> Info {
    let (mut texts, mut left) = (Vec::new(), vec![response]);
    while let Some(value) = left.pop() {
        match value {
            // A cluster's response: the addresses of the servers, and what each said.
            Value::Map(servers) => left.extend(servers.into_iter().map(|(_, text)| text)),
            value => texts.extend(redis::from_redis_value::<String>(value)),
        }
    }
    let servers = texts.iter().map(|text| {
        let field = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
        };
        Info {
            // Valkey reports the last release of Redis that it is compatible with, too.
            version: match field("valkey_version") {
                "" => field("redis_version").to_owned(),
                version => format!("{version} (Valkey)"),
            },
            memory: field("used_memory").parse().unwrap_or(0),
            memory_resident: field("used_memory_rss").parse().unwrap_or(0),
            memory_max: field("maxmemory").parse().unwrap_or(0),
            has_vectors: text.contains("module:name=vectorset,"),
        }
    });
    servers.max_by(|one, other| one.memory_share().total_cmp(&other.memory_share())).unwrap_or_default()
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("info", &self.info()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_that_of_the_fullest_server() {
        let server = |used, max| {
            let text =
                format!("# Server\r\nredis_version:7.0.15\r\nused_memory:{used}\r\nmaxmemory:{max}\r\n");
            Value::BulkString(text.into())
        };
        let address = |port| Value::SimpleString(format!("127.0.0.1:{port}"));
        let servers =
            vec![(address(1), server(50, 100)), (address(2), server(60, 100)), (address(3), server(99, 0))];
        let info = parse_info(Value::Map(servers));
        assert_eq!(info, Info { version: "7.0.15".into(), memory: 60, memory_max: 100, ..Info::default() });
        assert_eq!(parse_info(server(5, 0)).memory_share(), 0.0);
        let valkey = Value::BulkString("redis_version:7.2.4\r\nvalkey_version:9.1.0\r\n".into());
        assert_eq!(parse_info(valkey).version, "9.1.0 (Valkey)");
    }
}
