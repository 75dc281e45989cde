//! Clients that each start a session when their last one has ended, and check its output. They go on while a system is
//! filled and then measured, because it would remove its backlog in a pause. No client waits for a slow session, or
//! most of them would be idle.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    usage::Server,
    work::{self, TURNS},
};

/// Fewer than the starts that may be unanswered on a stream.
pub(crate) const SESSIONS_MAX: u16 = 1_000;
/// Leaves room for the slow sessions.
pub(crate) const CLIENTS_MAX: u16 = 600;
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_mins(2);

/// A session that has completed.
pub(crate) struct Ended {
    pub(crate) id: String,
    pub(crate) output: String,
}

/// A running system that does the work.
pub(crate) trait System: Send + Sync + 'static {
    /// Runs a session to its end. `input` is JSON.
    fn session(&self, client: usize, input: String) -> impl Future<Output = anyhow::Result<Ended>> + Send;

    /// How many sessions are gone, given the ids of all that have ended, in that order.
    async fn removed(&self, ended: &[String]) -> anyhow::Result<usize>;

    fn servers(&self) -> anyhow::Result<Vec<Server>>;
}

/// An idempotency key, like those that the SDKs make up.
pub(crate) fn random_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Runs a session and checks its output. Returns its id and how long it took.
async fn run_checked<S: System>(
    system: &S,
    client: usize,
    number: usize,
) -> anyhow::Result<(String, Duration)> {
    let (input, began) = (work::input(number), Instant::now());
    let ended = timeout(SESSION_TIMEOUT, Box::pin(system.session(client, input))).await;
    let Ended { id, output } = ended.with_context(|| format!("session {number} has stalled"))??;
    ensure!(output == work::text(number, TURNS), "{id} has a wrong output: {output:?}");
    Ok((id, began.elapsed()))
}

/// Runs the sessions with these numbers to their ends, `clients` at a time.
pub(crate) async fn run_all<S: System>(
    system: &S,
    clients: u16,
    numbers: Range<usize>,
) -> anyhow::Result<()> {
    let session = |number: usize| async move { run_checked(system, number, number).await.map(drop) };
    stream::iter(numbers).map(anyhow::Ok).try_for_each_concurrent(usize::from(clients), session).await
}

/// The id of a session, and how long it took unless it is a slow one.
type End = (String, Option<Duration>);

/// What the clients share.
struct Shared {
    next_number: AtomicUsize,
    is_stopping: AtomicBool,
    ends: mpsc::UnboundedSender<End>,
}

async fn run_client<S: System>(
    system: Arc<S>,
    shared: Arc<Shared>,
    client: usize,
    delay: Duration,
) -> anyhow::Result<()> {
    sleep(delay).await;
    let mut slow = JoinSet::new();
    while !shared.is_stopping.load(Ordering::Relaxed) {
        let number = shared.next_number.fetch_add(1, Ordering::Relaxed);
        let (system, ends, is_slow) = (Arc::clone(&system), shared.ends.clone(), work::is_slow(number));
        let session = async move {
            let (id, duration) = run_checked(&*system, client, number).await?;
            ends.send((id, (!is_slow).then_some(duration)))?;
            anyhow::Ok(())
        };
        if is_slow {
            slow.spawn(session);
        } else {
            session.await?;
        }
        while let Some(exit) = slow.try_join_next() {
            exit??;
        }
    }
    while let Some(exit) = slow.join_next().await {
        exit??;
    }
    Ok(())
}

/// Running clients. The first session that fails is the error of whichever method waits at that time.
pub(crate) struct Load {
    /// The sessions that have ended, in that order.
    pub(crate) ids: Vec<String>,
    /// How long those took that are not slow.
    pub(crate) durations: Vec<Duration>,
    ends: mpsc::UnboundedReceiver<End>,
    clients: JoinSet<anyhow::Result<()>>,
    shared: Arc<Shared>,
}

impl Load {
    pub(crate) fn start<S: System>(system: &Arc<S>, count: u16) -> Self {
        Self::start_over(system, count, Duration::ZERO)
    }

    /// Starts the clients one after another, evenly over `time`.
    pub(crate) fn start_over<S: System>(system: &Arc<S>, count: u16, time: Duration) -> Self {
        let (sender, ends) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared {
            next_number: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
            ends: sender,
        });
        let mut clients = JoinSet::new();
        for client in 0..count {
            let delay = time * u32::from(client) / u32::from(count);
            clients.spawn(run_client(Arc::clone(system), Arc::clone(&shared), usize::from(client), delay));
        }
        Self { ids: Vec::new(), durations: Vec::new(), ends, clients, shared }
    }

    async fn next_end(&mut self) -> anyhow::Result<()> {
        tokio::select! {
            Some((id, duration)) = self.ends.recv() => {
                self.ids.push(id);
                self.durations.extend(duration);
                Ok(())
            }
            exit = self.clients.join_next() => {
                exit.context("there are no clients")???;
                bail!("a client has stopped")
            }
        }
    }

    /// Waits until this many sessions have ended in all.
    pub(crate) async fn until_ended(&mut self, sessions: usize) -> anyhow::Result<()> {
        while self.ids.len() < sessions {
            self.next_end().await?;
        }
        Ok(())
    }

    /// Waits for some time, and notes all sessions that have ended until then.
    pub(crate) async fn run_for(&mut self, time: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        while let Ok(result) = timeout_at(deadline, self.next_end()).await {
            result?;
        }
        Ok(())
    }

    /// Waits for the sessions that are under way. Returns the ids of all.
    pub(crate) async fn finish(mut self) -> anyhow::Result<Vec<String>> {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        while let Some(exit) = self.clients.join_next().await {
            exit??;
        }
        while let Ok((id, _)) = self.ends.try_recv() {
            self.ids.push(id);
        }
        Ok(self.ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers as the session whose number it finds in an input: after a second, or after 100 if that is a slow one.
    struct Fake(fn(&str) -> usize);

    impl System for Fake {
        async fn session(&self, _client: usize, input: String) -> anyhow::Result<Ended> {
            let number = self.0(&input);
            sleep(Duration::from_secs(if work::is_slow(number) { 100 } else { 1 })).await;
            Ok(Ended { id: number.to_string(), output: work::text(number, TURNS) })
        }

        async fn removed(&self, _ended: &[String]) -> anyhow::Result<usize> {
            Ok(0)
        }

        fn servers(&self) -> anyhow::Result<Vec<Server>> {
            Ok(Vec::new())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_output_of_another_session_fails_the_load() {
        let mut load = Load::start(&Arc::new(Fake(|_| 0)), 1);
        load.run_for(Duration::from_millis(1_500)).await.unwrap();
        assert_eq!(load.ids, ["0"]);
        let error = load.run_for(Duration::from_secs(1)).await.unwrap_err().to_string();
        assert!(error.starts_with("0 has a wrong output: \"#0.20#"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_goes_on_beside_its_slow_session() {
        let system = Fake(|input| input.split(['#', '.']).nth(1).unwrap().parse().unwrap());
        let mut load = Load::start(&Arc::new(system), 1);
        load.run_for(Duration::from_millis(7_500)).await.unwrap();
        assert_eq!(load.ids.join(" "), "0 1 2 3 4 6 7");
        assert_eq!(load.finish().await.unwrap().join(" "), "0 1 2 3 4 6 7 8 5");
    }
}
