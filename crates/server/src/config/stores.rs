//! `[secrets]`: the stores that references to secrets lead to.

use std::{path::PathBuf, time::Duration};

use secrets::{Login, Options, Redactor, Secret, VaultOptions};
use serde::{Deserialize, Serialize};

use super::Config;

/// Where Kubernetes puts the token of a pod's service account.
const SERVICE_ACCOUNT_TOKEN: &str = "secret://file/var/run/secrets/kubernetes.io/serviceaccount/token";

/// How the stores are reached that references with `secret://` and master keys name. A store that nothing names is
/// never called.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct SecretStores {
    /// Longest time between two reads of a secret from its store, 1 to 86,400.
    pub refresh_seconds: u64,
    /// How long the last value of a secret stays in use while its store is unavailable.
    pub stale_seconds: u64,
    /// HashiCorp Vault. If a mount has slashes, end it with two in a reference: `secret://vault/teams/kv//app#key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault: Option<Vault>,
    /// AWS Secrets Manager and KMS. The credentials are the same as for backups in S3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aws: Option<Aws>,
    /// Google's Secret Manager. The credentials are in the file that `GOOGLE_APPLICATION_CREDENTIALS` names, or else
    /// those of `gcloud` or of the machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcp: Option<Gcp>,
}

/// HashiCorp Vault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Vault {
    /// URL, with `https://` unless it is on loopback. Default: `VAULT_ADDR`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Namespace of all requests. Default: `VAULT_NAMESPACE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Authorities that sign its certificate, in PEM. Default: `VAULT_CACERT`, or those of the system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Environment variable with a token, for a node that does not log in by itself. Default: `VAULT_TOKEN`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_env: Option<String>,
    /// Login with AppRole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approle: Option<AppRole>,
    /// Login with the service account of a pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Kubernetes>,
}

/// Login with AppRole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AppRole {
    /// Id of the role.
    pub role_id: String,
    /// Environment variable with the secret id.
    pub secret_id_env: String,
    /// Where the method is enabled. Default: `approle`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
}

/// Login with the service account of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Kubernetes {
    /// Name of the role in Vault.
    pub role: String,
    /// Environment variable with the token of the service account. Default: the file that Kubernetes mounts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt_env: Option<String>,
    /// Where the method is enabled. Default: `kubernetes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
}

/// AWS Secrets Manager and KMS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Aws {
    /// Region of the secrets and keys that are not named by an ARN. Default: `AWS_REGION`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// URL of Secrets Manager. Default: `AWS_ENDPOINT_URL_SECRETS_MANAGER`, or that of the region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets_url: Option<String>,
    /// URL of KMS. Default: `AWS_ENDPOINT_URL_KMS`, or that of the region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kms_url: Option<String>,
}

/// Google's Secret Manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Gcp {
    /// Its URL. Default: `https://secretmanager.googleapis.com`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

impl Default for SecretStores {
    fn default() -> Self {
        let options = Options::default();
        let (refresh_seconds, stale_seconds) = (options.refresh.as_secs(), options.stale_max.as_secs());
        Self { refresh_seconds, stale_seconds, vault: None, aws: None, gcp: None }
    }
}

impl SecretStores {
    /// Whether nothing is set.
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Makes these the stores of the process, before any secret is read. `redactor` learns what they return.
    ///
    /// # Errors
    ///
    /// A setting is invalid.
    pub fn open(&self, redactor: &Redactor) -> Result<(), String> {
        secrets::open(self.options()?, redactor);
        Ok(())
    }

    /// The variables with which a process gets into the stores, besides those of AWS.
    pub(super) fn credential_variables(&self) -> Vec<&str> {
        let named = self.vault.iter().flat_map(Vault::credentials).flatten();
        named.chain(["VAULT_TOKEN", "GOOGLE_APPLICATION_CREDENTIALS"]).collect()
    }

    fn options(&self) -> Result<Options, String> {
        if !(1..=86_400).contains(&self.refresh_seconds) {
            return Err(format!(
                "secrets.refresh_seconds must be 1 to 86400; found {}",
                self.refresh_seconds
            ));
        }
        let aws = self.aws.clone().unwrap_or_default();
        Ok(Options {
            refresh: Duration::from_secs(self.refresh_seconds),
            stale_max: Duration::from_secs(self.stale_seconds),
            vault: self.vault.as_ref().map(Vault::options).transpose()?.unwrap_or_default(),
            aws_region: aws.region,
            aws_secrets_url: checked_url("aws.secrets_url", aws.secrets_url)?,
            aws_kms_url: checked_url("aws.kms_url", aws.kms_url)?,
            gcp_url: checked_url("gcp.url", self.gcp.as_ref().and_then(|gcp| gcp.url.clone()))?,
        })
    }
}

impl Vault {
    fn credentials(&self) -> [Option<&str>; 3] {
        [
            self.token_env.as_deref(),
            self.approle.as_ref().map(|approle| approle.secret_id_env.as_str()),
            self.kubernetes.as_ref().and_then(|kubernetes| kubernetes.jwt_env.as_deref()),
        ]
    }

    fn options(&self) -> Result<VaultOptions, String> {
        let login = match (self.token_env.clone(), self.approle.clone(), self.kubernetes.clone()) {
            (token, None, None) => token.map(|token| Login::Token { token }),
            (None, Some(AppRole { role_id, secret_id_env, mount }), None) => {
                let mount = mount.unwrap_or_else(|| "approle".to_owned());
                Some(Login::AppRole { mount, role_id, secret_id: secret_id_env })
            }
            (None, None, Some(Kubernetes { role, jwt_env, mount })) => {
                let mount = mount.unwrap_or_else(|| "kubernetes".to_owned());
                let jwt = jwt_env.unwrap_or_else(|| SERVICE_ACCOUNT_TOKEN.to_owned());
                Some(Login::Kubernetes { mount, role, jwt })
            }
            _ => return Err("[secrets.vault] takes only one of token_env, approle and kubernetes".into()),
        };
        if self.credentials().into_iter().flatten().any(secrets::is_stored) {
            return Err("[secrets.vault]: the credentials for Vault must be in a variable or a file".into());
        }
        let url = checked_url("vault.url", self.url.clone())?;
        Ok(VaultOptions { url, namespace: self.namespace.clone(), ca: self.ca.clone(), login })
    }
}

fn checked_url(setting: &str, url: Option<String>) -> Result<Option<String>, String> {
    let checked = url.as_deref().map_or(Ok(()), secrets::check_url);
    checked.map(|()| url).map_err(|error| format!("secrets.{setting}: {error}"))
}

impl Config {
    /// Makes the stores in `[secrets]` those of the process, before any secret is read. `redactor` learns what they
    /// return.
    ///
    /// # Errors
    ///
    /// A setting is invalid.
    pub fn open_secrets(&self, redactor: &Redactor) -> Result<(), String> {
        self.secrets.open(redactor)
    }

    pub(super) fn check_secrets(&self) -> Result<(), String> {
        self.secrets.options()?;
        self.secret_variables().iter().try_for_each(|name| secrets::check_reference(name))
    }

    /// Waits for the first answer of the stores about each secret that is named, so that no use of one has to.
    pub(crate) async fn load_secrets(&self) {
        let named: Vec<Secret> = self.secret_variables().iter().map(|name| Secret::from_env(name)).collect();
        let load = move || {
            Secret::load(&named);
            for error in named.iter().filter_map(|secret| secret.check_rotation().err()) {
                tracing::warn!(%error, "the planned rotation of a secret will not take place");
            }
        };
        // After a panic, each secret is read when it is first used.
        let _ = tokio::task::spawn_blocking(load).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<(), String> {
        Config::parse(text)?.check().map_err(|error| error.to_string())
    }

    #[test]
    fn references_and_stores_are_checked_without_a_connection() {
        let provider =
            "[roles]\ndefault = ['p/m']\n[providers.p]\nwire = 'openai'\nbase_url = 'http://127.0.0.1:1'\n";
        let references = "api_key_env = 'secret://vault/kv/a#b'\nheaders_env = {x-key = 'secret://aws/a'}";
        assert_eq!(check(&format!("{provider}{references}")), Ok(()));
        for (text, expected) in [
            (format!("{provider}api_key_env = 'secret://vault/kv/a'").as_str(), "vault/MOUNT/PATH#FIELD"),
            ("[secrets]\nrefresh_seconds = 0", "secrets.refresh_seconds must be 1 to 86400"),
            ("[secrets.vault]\nurl = 'http://vault.example'", "secrets.vault.url: expected a URL"),
            (
                "[secrets.aws]\nkms_url = 'https://a:canary@kms.example'",
                "secrets.aws.kms_url: expected a URL",
            ),
            ("[secrets.vault]\ntoken_env = 'T'\nkubernetes = {role = 'r'}", "only one of"),
            ("[secrets.vault]\ntoken_env = 'secret://vault/kv/a#b'", "in a variable or a file"),
        ] {
            let error = check(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("canary"), "{error}");
        }
        assert!(!Config::default().print().contains("[secrets]"));
    }
}
