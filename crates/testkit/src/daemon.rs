//! Background processes that never outlive a test.

use std::{
    fs, io,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process_group};

/// Kills its process group once its input closes. An orphaned group with a paused member gets SIGHUP (`exit(3)`).
const WATCHDOG: &str = "trap '' HUP; exec >&-; read _; kill -s KILL 0";
/// How long a drop waits for killed processes. One that is syncing a file ends only after that.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// A running program, such as Redis or a worker. It is killed on drop, and when this process is killed.
// `PR_SET_PDEATHSIG` would kill it as soon as the thread that started it ends.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    watchdog: Child,
}

impl Daemon {
    /// Starts a command, without standard input.
    ///
    /// # Errors
    ///
    /// The program or `sh` cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-c", WATCHDOG]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut watchdog = shell.process_group(0).spawn()?;
        // It closes its output once it ignores SIGHUP.
        watchdog.stdout.take().map(io::read_to_string).transpose()?;
        match command.stdin(Stdio::null()).process_group(watchdog.id().cast_signed()).spawn() {
            Ok(child) => Ok(Self { child, watchdog }),
            Err(error) => watchdog.wait().and(Err(error)),
        }
    }

    /// The program's process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to the program.
    ///
    /// # Errors
    ///
    /// The system refuses the signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// The program's exit status, or `None` while it runs.
    ///
    /// # Errors
    ///
    /// Those of [`Child::try_wait`].
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }
}

impl Drop for Daemon {
    #[expect(
        clippy::disallowed_methods,
        reason = "a drop cannot await, and a paused clock would never time out"
    )]
    fn drop(&mut self) {
        // Fails if the program has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Waiting closes the watchdog's input.
        let _ = self.watchdog.wait();
        // The program's children hold their ports until they have ended, and the next test may be given the same.
        let (group, until) = (Pid::from_child(&self.watchdog), Instant::now() + END_TIMEOUT);
        while has_threads(group) && Instant::now() < until {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Whether a thread of a process group has yet to end. Zombies stay in their group until `init` gets to them.
fn has_threads(group: Pid) -> bool {
    let entries =
        |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let id = group.as_raw_nonzero().to_string();
    let is_alive_in_group = |stat: String| {
        // After the name come the state, the parent and the group: `proc_pid_stat(5)`.
        let mut fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        fields.next() != Some("Z") && fields.nth(1) == Some(&id)
    };
    test_kill_process_group(group).is_ok()
        && entries("/proc".into())
            .flat_map(|process| entries(process.join("task")))
            .any(|thread| fs::read_to_string(thread.join("stat")).is_ok_and(is_alive_in_group))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_drop_frees_the_ports_of_the_programs_children() {
        for _ in 0..20 {
            let address = crate::free_address().unwrap();
            let listener = std::os::fd::OwnedFd::from(TcpListener::bind(address).unwrap());
            let (reader, writer) = io::pipe().unwrap();
            let mut shell = Command::new("sh");
            shell.args(["-c", "for _ in $(seq 20); do sleep 60 & done; echo >&2; wait"]);
            let daemon = Daemon::spawn(shell.stdout(listener).stderr(writer)).unwrap();
            drop(shell);
            io::Read::read_exact(&mut &reader, &mut [0]).unwrap();
            drop(daemon);
            TcpListener::bind(address).unwrap();
        }
    }
}
