//! How the stores are reached. What is `None` comes from the vendor's usual variables.

use std::{path::PathBuf, time::Duration};

/// How the stores are reached, and how often.
#[derive(Debug, Clone)]
pub struct Options {
    /// The longest time between two reads of a secret from its store.
    pub refresh: Duration,
    /// How long a value stays in use while its store is unavailable.
    pub stale_max: Duration,
    /// Vault.
    pub vault: VaultOptions,
    /// The region of AWS for names that are no ARN.
    pub aws_region: Option<String>,
    /// The URL of AWS Secrets Manager.
    pub aws_secrets_url: Option<String>,
    /// The URL of AWS KMS.
    pub aws_kms_url: Option<String>,
    /// The URL of Google's Secret Manager.
    pub gcp_url: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            refresh: Duration::from_secs(60),
            stale_max: Duration::from_secs(86_400),
            vault: VaultOptions::default(),
            aws_region: None,
            aws_secrets_url: None,
            aws_kms_url: None,
            gcp_url: None,
        }
    }
}

/// How Vault is reached.
#[derive(Debug, Clone, Default)]
pub struct VaultOptions {
    /// Its URL.
    pub url: Option<String>,
    /// The namespace of all requests.
    pub namespace: Option<String>,
    /// A file with the authorities that sign its certificate, instead of the system's.
    pub ca: Option<PathBuf>,
    /// Where its token comes from.
    pub login: Option<Login>,
}

/// How a process gets a token of Vault. The credentials are named like any secret, but cannot be in a store.
#[derive(Debug, Clone)]
pub enum Login {
    /// Somebody else has logged in.
    Token {
        /// Names the token.
        token: String,
    },
    /// By the method AppRole.
    AppRole {
        /// Where the method is enabled.
        mount: String,
        /// The id of the role.
        role_id: String,
        /// Names the secret id.
        secret_id: String,
    },
    /// By the method Kubernetes.
    Kubernetes {
        /// Where the method is enabled.
        mount: String,
        /// The name of the role.
        role: String,
        /// Names the token of the service account.
        jwt: String,
    },
}
