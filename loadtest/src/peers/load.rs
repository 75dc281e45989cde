//! Clients that each start a session when their last one has ended, and check its output. They go on while a system is
//! filled and then measured, because it would remove its backlog in a pause.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use super::{
    usage::Server,
    work::{self, TURNS},
};

/// Fewer than the starts that may be unanswered on a stream.
pub(crate) const CLIENTS_MAX: u16 = 1_000;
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

/// Running clients. The first session that fails is the error of whichever method waits at that time.
pub(crate) struct Load {
    /// The sessions that have ended, in that order.
    pub(crate) ids: Vec<String>,
    /// How long each of them took.
    pub(crate) durations: Vec<Duration>,
    ends: mpsc::UnboundedReceiver<(String, Duration)>,
    clients: JoinSet<anyhow::Result<()>>,
    is_stopping: Arc<AtomicBool>,
}

impl Load {
    pub(crate) fn start<S: System>(system: &Arc<S>, count: u16) -> Self {
        let (sender, ends) = mpsc::unbounded_channel();
        let (next, is_stopping) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let mut clients = JoinSet::new();
        for client in 0..usize::from(count) {
            let (system, sender) = (Arc::clone(system), sender.clone());
            let (next, is_stopping) = (Arc::clone(&next), Arc::clone(&is_stopping));
            clients.spawn(async move {
                while !is_stopping.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let (input, began) = (work::input(number), Instant::now());
                    let ended = timeout(SESSION_TIMEOUT, Box::pin(system.session(client, input))).await;
                    let Ended { id, output } =
                        ended.with_context(|| format!("session {number} has stalled"))??;
                    ensure!(output == work::text(number, TURNS), "{id} has a wrong output: {output:?}");
                    sender.send((id, began.elapsed()))?;
                }
                anyhow::Ok(())
            });
        }
        Self { ids: Vec::new(), durations: Vec::new(), ends, clients, is_stopping }
    }

    async fn next_end(&mut self) -> anyhow::Result<()> {
        tokio::select! {
            Some((id, duration)) = self.ends.recv() => {
                self.ids.push(id);
                self.durations.push(duration);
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
        self.is_stopping.store(true, Ordering::Relaxed);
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

    /// Takes a second, and always gives the answer of the first session.
    struct Parrot;

    impl System for Parrot {
        async fn session(&self, _client: usize, _input: String) -> anyhow::Result<Ended> {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(Ended { id: "parrot".into(), output: work::text(0, TURNS) })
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
        let mut load = Load::start(&Arc::new(Parrot), 1);
        load.run_for(Duration::from_millis(1_500)).await.unwrap();
        assert_eq!(load.ids, ["parrot"]);
        let error = load.run_for(Duration::from_secs(1)).await.unwrap_err().to_string();
        assert!(error.starts_with("parrot has a wrong output: \"#0.20#"), "{error}");
    }
}
