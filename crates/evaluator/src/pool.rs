//! The node's side: a bounded number of children that handle one request at a time.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd as _, unix::process::ExitStatusExt as _},
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use procfs::process::Process;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::{Instant, sleep_until, timeout},
};
use workflow::evaluate;

use crate::{
    LARGE_BYTES, Limits,
    child::ARGUMENT,
    frame::{self, EvalRequest, EvalResponse, Ready, Receipt},
    turns::{Caller, Cost, Turns, WAITING_MAX},
};

const THIS_PROGRAM: &str = "/proc/self/exe";
/// Minimum interval between checks of a child's CPU time, which the kernel counts in ticks of this length.
const CPU_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Wall-clock limit of an evaluation as a multiple of its CPU limit, because the machine may be busy.
const WALL_CLOCK_FACTOR: u32 = 20;
/// Timeout for starting a child. It is generous, because the machine may be busy.
const START_TIMEOUT: Duration = Duration::from_secs(30);

type Reply = (Receipt, EvalResponse);

/// Options of an evaluator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The program to start as a child. It must call [`crate::run_if_child`] first.
    pub program: PathBuf,
    /// Maximum number of concurrent evaluations, and of children. One more is for a tenant that has none, and one
    /// handles large payloads.
    pub children: usize,
    /// Resource limits of one evaluation.
    pub limits: Limits,
}

impl Options {
    /// Starts this program itself as a child, with one child per core, up to 4.
    ///
    /// This works even after the program's file was replaced.
    #[must_use]
    pub fn of_this_program(limits: Limits) -> Self {
        // Through a descriptor if possible: under Valgrind, executing the link itself would start Valgrind.
        static PROGRAM: LazyLock<io::Result<File>> = LazyLock::new(|| File::open(THIS_PROGRAM));
        let cores = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
        let opened = PROGRAM.as_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
        Self { program: opened.as_deref().unwrap_or(THIS_PROGRAM).into(), children: cores.min(4), limits }
    }
}

/// Why an evaluation has no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The evaluation failed.
    #[error(transparent)]
    Text(#[from] evaluate::Error),
    /// The workflow is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The evaluation exceeded its limits.
    #[error(
        "evaluation {reason} (limits: {} MiB of memory, {} ms of CPU time)",
        .limits.memory >> 20,
        .limits.cpu.as_millis()
    )]
    Exceeded {
        /// How it exceeded them.
        reason: String,
        /// The limits.
        limits: Limits,
    },
    /// No child could be started or reached. The request itself is not the cause, so it can be retried.
    #[error("no evaluation process available: {0}")]
    Unavailable(io::Error),
    /// Too many of the tenant's evaluations are waiting.
    #[error("too many of the tenant's evaluations are waiting (limit: {WAITING_MAX})")]
    Overloaded,
}

/// The pool of a node's child processes.
#[derive(Debug)]
pub struct Evaluator {
    options: Options,
    small: Turns,
    /// Large payloads take turns, which bounds their memory, and small ones never wait for them.
    large: Turns,
    idle: Mutex<Vec<Running>>,
    exceeded: AtomicU64,
}

impl Evaluator {
    /// Creates an empty pool. Children are started on demand.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self {
            small: Turns::new(options.children, 1),
            large: Turns::new(1, 0),
            idle: Mutex::default(),
            exceeded: AtomicU64::new(0),
            options,
        }
    }

    /// Number of evaluations that exceeded their limits.
    #[must_use]
    pub fn exceeded(&self) -> u64 {
        self.exceeded.load(Ordering::Relaxed)
    }

    /// Waits for the caller's turn, sends a request to a child, and returns its response. Dropping the future kills
    /// the child.
    ///
    /// # Errors
    ///
    /// The evaluation fails or exceeds its limits, or no child is available.
    pub async fn evaluate(
        &self,
        caller: Caller<'_>,
        request: &EvalRequest,
        payload: &[u8],
    ) -> Result<EvalResponse, Error> {
        self.evaluate_holding(caller, request, payload, std::future::ready(())).await
    }

    /// Like [`Self::evaluate`], but awaits `hold` once it is the caller's turn, and keeps its result until the response
    /// arrives.
    ///
    /// # Errors
    ///
    /// As for [`Self::evaluate`].
    pub async fn evaluate_holding<G>(
        &self,
        caller: Caller<'_>,
        request: &EvalRequest,
        payload: &[u8],
        hold: impl Future<Output = G>,
    ) -> Result<EvalResponse, Error> {
        let (is_large, limits) =
            (payload.len() >= LARGE_BYTES, self.options.limits.for_payload(payload.len()));
        let turns = if is_large { &self.large } else { &self.small };
        let mut turn = turns.take(caller).await.ok_or(Error::Overloaded)?;
        let _held = hold.await;
        turn.charge(Cost::Since(Instant::now()));
        if payload.len() > frame::FRAME_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the variables are larger than {} bytes",
                frame::FRAME_BYTES_MAX
            )));
        }
        let mut frames = frame::encode(request).map_err(Error::Unavailable)?;
        let length =
            u32::try_from(payload.len()).map_err(|error| Error::Unavailable(io::Error::other(error)))?;
        frames.extend_from_slice(&length.to_le_bytes());
        // One write is cheaper than two, unless it takes a large copy.
        let (joined, rest) = payload.split_at(if is_large { 0 } else { payload.len() });
        frames.extend_from_slice(joined);
        // A child cannot raise the limits with which it was started.
        let idle = if is_large { None } else { self.idle() };
        let mut child = match idle {
            Some(child) => child,
            None => Running::start(&self.options.program, limits).await.map_err(Error::Unavailable)?,
        };
        let (Receipt { cpu, is_last }, response) =
            match Self::watch(&mut child, [&frames, rest], limits.cpu).await {
                Ok(reply) => reply,
                Err(reason) => {
                    self.exceeded.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(reason, "evaluation exceeded its limits; replacing its process");
                    return Err(Error::Exceeded { reason, limits });
                }
            };
        turn.charge(Cost::Used(cpu));
        if !is_last && !is_large {
            self.idle.lock().push(child);
        }
        match response {
            EvalResponse::Failed(error) => Err(error.into()),
            EvalResponse::Invalid(error) => Err(Error::Invalid(error)),
            response => Ok(response),
        }
    }

    /// An idle child. Discards those that have exited in the meantime.
    fn idle(&self) -> Option<Running> {
        let mut idle = self.idle.lock();
        while let Some(mut child) = idle.pop() {
            if !child.has_exited() {
                return Some(child);
            }
        }
        None
    }

    /// Waits for the response of a child and enforces its limits. The error says how it exceeded them.
    async fn watch(child: &mut Running, frames: [&[u8]; 2], cpu: Duration) -> Result<Reply, String> {
        let (before, pid) = (cpu_time(child.pid), child.pid);
        let started = Instant::now();
        let mut next_check = started + cpu.max(CPU_CHECK_INTERVAL);
        let exchange = child.pipes.exchange(frames);
        tokio::pin!(exchange);
        let error = loop {
            tokio::select! {
                reply = &mut exchange => match reply {
                    Ok(reply) => return Ok(reply),
                    Err(error) => break error,
                },
                () = sleep_until(next_check) => {
                    let used = cpu_time(pid).saturating_sub(before);
                    if used >= cpu {
                        return Err(format!("used more than {} ms of CPU time", cpu.as_millis()));
                    }
                    if started.elapsed() >= cpu * WALL_CLOCK_FACTOR {
                        return Err(format!("timed out after {} ms", (cpu * WALL_CLOCK_FACTOR).as_millis()));
                    }
                    next_check = Instant::now() + (cpu - used).max(CPU_CHECK_INTERVAL);
                }
            }
        };
        if !matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) {
            // The child is still there, and waits for its next request.
            return Err(format!("has a result that cannot be read: {error}"));
        }
        match child.process.wait().await {
            // The Rust runtime aborts a process without memory, and the kernel ends one whose stack cannot grow.
            Ok(status) if matches!(status.signal(), Some(libc::SIGABRT | libc::SIGSEGV)) => {
                Err("ran out of memory or stack space".into())
            }
            Ok(status) => Err(format!("terminated its process ({status})")),
            Err(_) => Err(format!("lost its process: {error}")),
        }
    }
}

/// CPU time that a process has used so far; zero if unknown.
fn cpu_time(pid: i32) -> Duration {
    let stat = Process::new(pid).and_then(|process| process.stat());
    stat.map_or(Duration::ZERO, |stat| {
        Duration::from_millis((stat.utime + stat.stime) * 1000 / procfs::ticks_per_second())
    })
}

/// A running child process.
#[derive(Debug)]
struct Running {
    process: Child,
    pid: i32,
    pipes: Pipes,
}

#[derive(Debug)]
struct Pipes {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Running {
    async fn start(program: &Path, Limits { memory, cpu }: Limits) -> io::Result<Self> {
        let mut process = Command::new(program)
            .arg0("orchestra")
            .args([ARGUMENT, &memory.to_string(), &cpu.as_millis().to_string()])
            // Environment variables may contain secrets.
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let (Some(input), Some(output), Some(pid)) =
            (process.stdin.take(), process.stdout.take(), process.id())
        else {
            return Err(io::Error::other("child process has no pipes"));
        };
        let pid = i32::try_from(pid).map_err(io::Error::other)?;
        let mut pipes = Pipes { input, output: BufReader::new(output) };
        let Ready { problem } = timeout(START_TIMEOUT, pipes.read()).await??;
        match problem {
            None => Ok(Self { process, pid, pipes }),
            Some(problem) => {
                Err(io::Error::other(format!("cannot restrict the evaluation process: {problem}")))
            }
        }
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }
}

impl Pipes {
    async fn exchange(&mut self, frames: [&[u8]; 2]) -> io::Result<Reply> {
        for bytes in frames {
            self.input.write_all(bytes).await?;
        }
        Ok((self.read().await?, self.read().await?))
    }

    async fn read<T: DeserializeOwned + Send + 'static>(&mut self) -> io::Result<T> {
        let mut prefix = [0; 4];
        self.output.read_exact(&mut prefix).await?;
        let mut message = vec![0; frame::length(prefix)?];
        self.output.read_exact(&mut message).await?;
        if message.len() < LARGE_BYTES {
            return frame::decode(&message).map_err(io::Error::other);
        }
        let parsed = tokio::task::spawn_blocking(move || frame::decode::<T>(&message));
        parsed.await?.map_err(io::Error::other)
    }
}
