//! Network namespaces and addresses, through the `ip` command.

use std::{net::Ipv4Addr, path::Path, process::Command};

use anyhow::{Context as _, bail};

const PREFIX: &str = "orchestra-";

/// A network namespace. Dropping it deletes it.
pub(super) struct Namespace(String);

fn ip(arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("ip").args(arguments).output().context("run `ip` (package iproute2)")?;
    if !output.status.success() {
        bail!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl Namespace {
    pub(super) fn new(name: &str) -> anyhow::Result<Self> {
        ip(&["netns", "add", name])?;
        let namespace = Self(name.to_owned());
        ip(&["-n", name, "link", "set", "lo", "up"])?;
        Ok(namespace)
    }

    /// Moves a device into the namespace.
    pub(super) fn take(&self, device: &str) -> anyhow::Result<()> {
        ip(&["link", "set", device, "netns", &self.0]).map(drop)
    }

    /// The ids of the processes in the namespace.
    pub(super) fn processes(&self) -> anyhow::Result<Vec<i32>> {
        Ok(ip(&["netns", "pids", &self.0])?.lines().map(str::parse).collect::<Result<_, _>>()?)
    }

    /// Command prefix that runs a program in the namespace.
    pub(super) fn command(&self) -> Vec<String> {
        ["ip", "netns", "exec", &self.0].map(str::to_owned).to_vec()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Fails if the namespace is already gone.
        let _ = ip(&["netns", "del", &self.0]);
    }
}

/// Assigns an address to a device and brings it up.
pub(super) fn assign_address(
    namespace: Option<&Namespace>,
    device: &str,
    address: Ipv4Addr,
    mtu: u16,
) -> anyhow::Result<()> {
    let prefix: Vec<&str> = namespace.map(|namespace| vec!["-n", namespace.0.as_str()]).unwrap_or_default();
    let run = |arguments: &[&str]| ip(&[&prefix, arguments].concat());
    run(&["addr", "add", &format!("{address}/24"), "dev", device])?;
    run(&["link", "set", device, "mtu", &mtu.to_string(), "txqueuelen", "10000", "up"])?;
    Ok(())
}

/// Finds an unused subnet in `10.77.x.0/24` and returns its third byte.
pub(super) fn free_subnet(run: u32) -> anyhow::Result<u8> {
    let used = ip(&["-4", "-o", "addr"])?;
    let first = u8::try_from(run % 250).unwrap_or_default();
    (0..250u8)
        .map(|step| first.wrapping_add(step) % 250)
        .find(|subnet| !used.contains(&format!(" 10.77.{subnet}.")))
        .context("no free subnet in 10.77.0.0/16")
}

/// Removes the namespaces of finished runs. Their names contain the process id of the run.
pub(super) fn remove_stale() -> anyhow::Result<()> {
    for line in ip(&["netns", "list"])?.lines() {
        let Some(name) = line.split_whitespace().next() else { continue };
        let Some(run) = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()) else { continue };
        if run.parse::<u32>().is_ok() && !Path::new("/proc").join(run).exists() {
            ip(&["netns", "del", name])?;
        }
    }
    Ok(())
}
