//! The environment of a run's nodes: network namespaces, disks with power cuts and adjustable clocks, as far as
//! the faults need them and the machine allows them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::Context as _;
use testkit::{Authority, HostSpec, Hosts, Loopback};

use crate::{cluster::Redis, disk::Disk, net::Network};

/// Validity of certificates that are not under test.
pub(crate) const CERTIFICATE_VALID: Duration = Duration::from_secs(86_400);

/// What the faults of a run require.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Needs {
    pub(crate) network: bool,
    pub(crate) disks: bool,
    pub(crate) clocks: bool,
    pub(crate) releases: bool,
    pub(crate) certificates: bool,
}

/// A build with a deliberate bug.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mutant {
    /// The program.
    pub program: PathBuf,
    /// The name of the bug.
    pub name: String,
}

pub(crate) struct Testbed {
    pub(crate) network: Option<Network>,
    /// The nodes' own disks; `None` if they use the machine's.
    pub(crate) disks: Option<BTreeMap<usize, Disk>>,
    /// The Redis that the nodes share, if the faults need one.
    pub(crate) redis: Option<Redis>,
    /// Files with the clock offset of each node; `None` if clocks are not adjustable.
    clocks: Option<BTreeMap<usize, PathBuf>>,
    mutant: Option<Mutant>,
    /// Issues the nodes' certificates; `None` if they have none.
    authority: Option<Authority>,
    /// The previous release, if the cluster starts with it.
    pub(crate) previous: Option<PathBuf>,
    seed: u64,
}

impl Testbed {
    pub(crate) fn prepare(
        needs: Needs,
        seed: u64,
        mutant: Option<Mutant>,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        // The certificates are issued for loopback only.
        anyhow::ensure!(
            !(needs.network && needs.certificates),
            "certificate faults and network faults cannot be combined in one cluster"
        );
        let can_mount = || -> anyhow::Result<bool> {
            let probe = tempfile::tempdir()?;
            Ok(Disk::mount(probe.path(), seed).is_some())
        };
        Ok(Self {
            network: if needs.network { Network::start(seed)? } else { None },
            redis: None,
            disks: (needs.disks && can_mount()?).then(BTreeMap::new),
            clocks: (needs.clocks && testkit::skewed_clock("+0").is_some()).then(BTreeMap::new),
            mutant,
            authority: needs.certificates.then(|| Authority::new(&directory.join("tls"))).transpose()?,
            previous: needs.releases.then(testkit::previous_binary).flatten(),
            seed,
        })
    }

    /// Copies the contents of the nodes' disks to the run's directory, where they outlive the mounts.
    pub(crate) fn keep_disks(&self, directory: &Path) -> anyhow::Result<()> {
        for node in self.disks.iter().flat_map(BTreeMap::keys) {
            let at = directory.join(format!("node-{node}"));
            testkit::copy_directory(&at.join("data"), &at.join("data-kept"))?;
        }
        Ok(())
    }

    /// Whether clocks can be adjusted.
    pub(crate) fn has_clocks(&self) -> bool {
        self.clocks.is_some()
    }

    /// Sets the clock offset of a node, in seconds from the correct time.
    pub(crate) fn set_clock(&self, node: usize, seconds: i64) -> anyhow::Result<()> {
        let file = self.clocks.as_ref().and_then(|clocks| clocks.get(&node));
        let file = file.ok_or_else(|| anyhow::anyhow!("the clock of node {node} is not adjustable"))?;
        Ok(fs::write(file, format!("{seconds:+}"))?)
    }

    /// Issues a new certificate to a node, valid for `valid` from now.
    pub(crate) fn certify(&self, node: usize, valid: Duration) -> anyhow::Result<()> {
        self.authority.as_ref().context("the nodes have no certificates")?.issue(node, valid)
    }

    /// Adapts the nodes' configuration to this environment.
    pub(crate) fn configure(&self, config: &str) -> String {
        match self.network {
            Some(_) => config.replacen("[node]\n", "[node]\ninsecure = true\n", 1) + crate::net::CONFIG,
            None => config.to_owned(),
        }
    }
}

/// Creates a file in `directory` with the offset of a host's wall clock, such as `+60` seconds, and returns its path.
pub(crate) fn make_clock_adjustable(host: &mut HostSpec, directory: &Path) -> anyhow::Result<PathBuf> {
    fs::create_dir_all(directory)?;
    let file = directory.join("clock-offset");
    fs::write(&file, "+0")?;
    let env = testkit::skewed_clock("+0").into_iter().flatten();
    // Without `FAKETIME`, `libfaketime` keeps reading the offset from the file.
    host.env.extend(env.filter(|(name, _)| name != "FAKETIME"));
    host.env.push(("FAKETIME_TIMESTAMP_FILE".into(), file.display().to_string()));
    host.env.push(("FAKETIME_CACHE_DURATION".into(), "1".into()));
    Ok(file)
}

/// A testbed shared by the faults and the cluster.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Mutex<Testbed>>);

impl Shared {
    pub(crate) fn new(testbed: Testbed) -> Self {
        Self(Arc::new(Mutex::new(testbed)))
    }

    /// Ignores lock poisoning: a panic cannot leave the testbed half changed.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Testbed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Hosts for Shared {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        let mut testbed = self.lock();
        let mut host = match &mut testbed.network {
            Some(network) => network.add_node(number)?,
            None => Loopback.place(number, directory)?,
        };
        host.program.clone_from(&testbed.previous);
        if let Some(mutant) = &testbed.mutant {
            host.program = Some(mutant.program.clone());
            host.env.push(("MUTANT".into(), mutant.name.clone()));
        }
        if let Some(authority) = &testbed.authority {
            authority.issue(number, CERTIFICATE_VALID)?;
            host.config = authority.config(number);
        }
        let seed = testbed.seed ^ number as u64;
        if let Some(disks) = &mut testbed.disks {
            let at = directory.join("data");
            fs::create_dir_all(&at)?;
            let disk = Disk::mount(&at, seed);
            disks.insert(number, disk.with_context(|| format!("cannot mount a disk at {}", at.display()))?);
        }
        if let Some(clocks) = &mut testbed.clocks {
            clocks.insert(number, make_clock_adjustable(&mut host, directory)?);
        }
        Ok(host)
    }

    fn token(&self) -> Option<String> {
        self.lock().network.as_ref().map(|network| network.token().to_owned())
    }

    fn ca(&self) -> Option<Vec<u8>> {
        self.lock().authority.as_ref().map(Authority::pem)
    }
}
