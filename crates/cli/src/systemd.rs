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

use crate::output::warn;

/// The variables through which systemd asks. Only the main process of a unit may answer, so children must not get them.
pub(crate) const VARIABLES: [&str; 3] = [SOCKET, WATCHDOG_MICROS, WATCHDOG_PID];
const SOCKET: &str = "NOTIFY_SOCKET";
const WATCHDOG_MICROS: &str = "WATCHDOG_USEC";
const WATCHDOG_PID: &str = "WATCHDOG_PID";
/// How long a message waits for room, if systemd is busy.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports that the start has succeeded, with a line for `systemctl status`, and begins to feed the watchdog.
pub(crate) fn ready(status: &str) {
    static WATCHDOG: Once = Once::new();
    notify(&format!("READY=1\nSTATUS={status}"));
    WATCHDOG.call_once(|| {
        let variable = |name: &str| std::env::var(name).ok();
        let (micros, pid) = (variable(WATCHDOG_MICROS), variable(WATCHDOG_PID));
        let Some(interval) = watchdog_interval(micros.as_deref(), pid.as_deref()) else { return };
        // A task and not a thread, so that the watchdog notices a runtime that is stuck.
        tokio::spawn(async move {
            loop {
                notify("WATCHDOG=1");
                tokio::time::sleep(interval).await;
            }
        });
    });
}

/// Reports that the process is about to exit.
pub(crate) fn stopping() {
    notify("STOPPING=1\nSTATUS=stopping");
}

/// A third of the watchdog's timeout, so that one late message does no harm. `None` unless it watches this process.
fn watchdog_interval(micros: Option<&str>, pid: Option<&str>) -> Option<Duration> {
    let micros = micros?.parse::<u64>().ok().filter(|micros| *micros > 0)?;
    let is_watched = pid.is_none_or(|pid| pid == std::process::id().to_string());
    is_watched.then(|| Duration::from_micros(micros) / 3)
}

fn notify(message: &str) {
    static WARNING: Once = Once::new();
    let Some(socket) = std::env::var_os(SOCKET).filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, message) {
        WARNING.call_once(|| warn(&format!("cannot notify systemd at {SOCKET}={socket:?}: {error}")));
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_watched_process_feeds_the_watchdog() {
        let (own, second) = (std::process::id().to_string(), Some(Duration::from_secs(1)));
        assert_eq!(watchdog_interval(Some("3000000"), None), second);
        assert_eq!(watchdog_interval(Some("3000000"), Some(own.as_str())), second);
        assert_eq!(watchdog_interval(Some("3000000"), Some("0")), None);
        assert_eq!([None, Some("0"), Some("soon")].map(|micros| watchdog_interval(micros, None)), [None; 3]);
    }
}
