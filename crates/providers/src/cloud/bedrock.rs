//! Amazon Bedrock (<https://docs.aws.amazon.com/bedrock/latest/userguide/endpoints.html>): its hosts, and credentials
//! from AWS's chain.

use std::time::Duration;

use aws_config::{
    Region, default_provider::credentials::DefaultCredentialsChain, profile::ProfileFileCredentialsProvider,
    provider_config::ProviderConfig,
};
use aws_credential_types::provider::{ProvideCredentials as _, error::CredentialsError};
use serde::{Deserialize, Serialize};

use super::{
    credentials::{Failure, Issued, Proof, causes},
    is_aws_region, is_set,
    signature::{Signer, wall_clock},
};
use crate::Secret;

/// The variable in which AWS's clients look for a key of Bedrock.
const KEY_VARIABLE: &str = "AWS_BEARER_TOKEN_BEDROCK";
/// The second endpoint of Bedrock, in its host's name and in signatures.
const MANTLE: &str = "bedrock-mantle";
/// How long credentials without an expiry are used. Then their file is read again.
const LASTING_LIFETIME: Duration = Duration::from_secs(900);
/// The sources of the chain, in its order.
const CHAIN: &str =
    "AWS_ACCESS_KEY_ID, the profile, a web identity, the container's role, the instance's role";

/// Amazon Bedrock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bedrock {
    /// Region of AWS, such as `us-east-1`.
    pub region: String,
    /// Profile in AWS's configuration files that has the credentials. Default: AWS's chain of credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Whether to use the endpoint `bedrock-mantle` instead of `bedrock-runtime`. Default: false.
    #[serde(default)]
    pub mantle: bool,
}

impl Bedrock {
    pub(super) fn check(&self, has_key: bool) -> Result<(), String> {
        if has_key && self.profile.is_some() {
            return Err("profile has no effect with api_key_env; remove one".to_owned());
        }
        if !is_aws_region(&self.region) {
            return Err(format!("region: expected a name such as us-east-1; found {:?}", self.region));
        }
        Ok(())
    }

    pub(super) fn host(&self) -> String {
        let region = &self.region;
        if self.mantle {
            return format!("{MANTLE}.{region}.api.aws");
        }
        let domain = match region.split('-').next() {
            Some("cn") => "amazonaws.com.cn",
            Some("eusc") => "amazonaws.eu",
            _ => "amazonaws.com",
        };
        format!("bedrock-runtime.{region}.{domain}")
    }

    /// The service for which requests to a host are signed.
    pub(super) fn service(&self, host: &str) -> &'static str {
        if self.mantle || host.contains(MANTLE) { MANTLE } else { "bedrock" }
    }

    pub(super) fn ambient_key(&self) -> Option<Secret> {
        (self.profile.is_none() && is_set(KEY_VARIABLE)).then(|| Secret::from_env(KEY_VARIABLE))
    }

    /// Gets credentials from a new chain, which reads its files again.
    pub(super) async fn issue(self, service: &'static str) -> Result<Issued, Failure> {
        let region = Region::new(self.region.clone());
        let (tried, provided) = match &self.profile {
            // The whole chain would prefer keys in the environment to the profile that was asked for.
            Some(profile) => {
                let config = ProviderConfig::without_region().with_region(Some(region));
                let provider = ProfileFileCredentialsProvider::builder()
                    .configure(&config)
                    .profile_name(profile)
                    .build();
                (format!("the profile {profile}"), provider.provide_credentials().await)
            }
            None => {
                let chain = Box::pin(DefaultCredentialsChain::builder().region(region).build()).await;
                (CHAIN.to_owned(), chain.provide_credentials().await)
            }
        };
        let credentials = provided.map_err(|error| {
            // The chain says this of every source, which would fill the message.
            let reason = causes(&error).replace("the credential provider was not enabled: ", "");
            let is_lasting = matches!(
                error,
                CredentialsError::InvalidConfiguration(_)
                    | CredentialsError::NonRecoverable(_)
                    | CredentialsError::SourceExpired(_)
            );
            Failure { message: format!("tried {tried}: {reason}"), may_pass: !is_lasting }
        })?;
        let lifetime = credentials
            .expiry()
            .map_or(LASTING_LIFETIME, |expiry| expiry.duration_since(wall_clock()).unwrap_or_default());
        let secrets = [Some(credentials.secret_access_key()), credentials.session_token()];
        let secrets = secrets.into_iter().flatten().map(str::to_owned).collect();
        let signer = Signer { credentials, region: self.region, service };
        Ok(Issued { proof: Proof::Signature(signer), secrets, lifetime })
    }
}
