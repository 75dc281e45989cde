//! Tells systemd the state of this process, as `sd_notify(3)` describes. Does nothing unless systemd asks for it.

use std::{
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    sync::Once,
    time::Duration,
};

use sd_notify::NotifyState;

use crate::output::warn;

/// The variables through which systemd asks. Only the main process of a unit may answer, so children must not get them.
pub(crate) const VARIABLES: [&str; 3] = [SOCKET, "WATCHDOG_USEC", "WATCHDOG_PID"];
const SOCKET: &str = "NOTIFY_SOCKET";
/// How long a message waits for room, if systemd is busy.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports that the start has succeeded, with a line for `systemctl status`, and begins to feed the watchdog.
pub(crate) fn ready(status: &str) {
    static WATCHDOG: Once = Once::new();
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    WATCHDOG.call_once(|| {
        let Some(timeout) = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()) else {
            return;
        };
        // A task and not a thread, so that the watchdog notices a runtime that is stuck.
        tokio::spawn(async move {
            loop {
                notify(&[NotifyState::Watchdog]);
                // So one late message does no harm.
                tokio::time::sleep(timeout / 3).await;
            }
        });
    });
}

/// Reports that the process is about to exit.
pub(crate) fn stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn notify(states: &[NotifyState<'_>]) {
    static WARNING: Once = Once::new();
    let Some(socket) = std::env::var_os(SOCKET).filter(|socket| !socket.is_empty()) else { return };
    let lines: Vec<String> = states.iter().map(NotifyState::to_string).collect();
    if let Err(error) = send(&socket, &lines.join("\n")) {
        WARNING.call_once(|| warn(&format!("cannot notify systemd at {SOCKET}={socket:?}: {error}")));
    }
}

/// `sd_notify::notify` reaches no abstract socket, and blocks for as long as systemd does not read.
fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}
