//! Why a node cannot start.

use edge::listeners::ListenError;

use crate::config;

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] config::Error),
    /// The data directory, a database or Raft failed.
    #[error(transparent)]
    Node(#[from] consensus::Error),
    /// An address is unavailable.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The secret of a provider, a token or the webhook is missing or invalid.
    #[error("{0}")]
    Secret(String),
    /// The TLS certificates are unusable.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// The service level objectives are invalid.
    #[error("configuration: [sla]: {0}")]
    Objectives(sla::Error),
    /// The alert rules are invalid.
    #[error("configuration: [alerts]: {0}")]
    Alerts(sla::Error),
    /// The trace export is misconfigured.
    #[error("configuration: {0}")]
    Traces(String),
    /// The data directory is new, and the configuration neither founds nor joins a cluster.
    #[error("{} is a new data directory: create a cluster with --found, join one with --join HOST:PORT,…, or copy the one in [partner] with --standby", .0.display())]
    NewDirectory(std::path::PathBuf),
    /// The data belongs to another region than the configuration names.
    #[error(
        "{} is for the sessions of region {found}, but node.region is {configured}: restore a backup of that region \
         with `orchestra backup restore --region {configured}`, or correct the directory, node.join or node.region",
        path.display()
    )]
    OtherRegion {
        /// The data directory.
        path: std::path::PathBuf,
        /// The region of its data, or of the cluster that it would join.
        found: u16,
        /// The region in the configuration.
        configured: u16,
    },
    /// The connection to the other cluster of a pair is misconfigured.
    #[error("configuration: {0}")]
    Partner(String),
    /// The other cluster could not be copied.
    #[error(transparent)]
    Standby(#[from] regions::CopyError),
    /// The data has to be raised to a feature level that another node of the cluster cannot apply.
    #[error(
        "{nodes}: a release before 0.4 cannot run beside this one. Stop all nodes and start them with this release, \
         or first upgrade the cluster to 0.4, node by node"
    )]
    OldPeers {
        /// Their names and releases.
        nodes: String,
    },
    /// The entries that wait for the audit log cannot be read.
    #[error("audit-spool in the data directory: {0}")]
    Audit(std::io::Error),
    /// The evaluator of workflow texts does not work.
    #[error("evaluation: {0}")]
    Evaluation(evaluator::Error),
}
