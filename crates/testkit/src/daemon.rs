//! Background processes that never outlive a test.

use std::{
    io,
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

/// Kills its process group once its input closes. An orphaned group with a paused member gets SIGHUP (`exit(3)`).
const WATCHDOG: &str = "trap '' HUP; exec >&-; read _; kill -s KILL 0";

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
    fn drop(&mut self) {
        // Fails if the program has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Waiting closes the watchdog's input.
        let _ = self.watchdog.wait();
    }
}
