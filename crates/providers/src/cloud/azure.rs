//! Azure OpenAI and Microsoft Foundry: tokens of Entra ID, from the first source that the environment has.

use std::{env, sync::Arc, time::Duration};

use azure_core::{
    Error,
    credentials::{AccessToken, TokenCredential},
    error::ErrorKind,
    http::{ClientOptions, RetryOptions, Transport},
    time::OffsetDateTime,
};
use azure_identity::{
    AzureCliCredential, ClientAssertionCredentialOptions, ClientSecretCredential,
    ClientSecretCredentialOptions, ManagedIdentityCredential, ManagedIdentityCredentialOptions,
    UserAssignedId, WorkloadIdentityCredential, WorkloadIdentityCredentialOptions,
};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde::{Deserialize, Serialize};

use super::{
    check_label,
    credentials::{Failure, Issued, causes},
    is_set,
};
use crate::{Redactor, Secret, Wire};

const FOUNDRY_DOMAIN: &str = "services.ai.azure.com";
/// The variable with which Microsoft's clients narrow their chain.
const CHOICE_VARIABLE: &str = "AZURE_TOKEN_CREDENTIALS";
const SECRET_VARIABLE: &str = "AZURE_CLIENT_SECRET";
/// Timeout of each source. Outside of Azure, the library would go on asking for a managed identity for over a minute.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Azure OpenAI, or Microsoft Foundry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Azure {
    /// Name of the resource, as in `NAME.openai.azure.com`. Give either this or the provider's `base_url`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// Scope of the tokens of Entra ID, for a sovereign cloud or a gateway. Default: that of Azure OpenAI, or of
    /// Foundry for its hosts and for Claude.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
}

impl Azure {
    pub(super) fn check(&self, has_url: bool, has_key: bool) -> Result<(), String> {
        if has_key && self.scope.is_some() {
            return Err("scope has no effect with api_key_env; remove one".to_owned());
        }
        match (&self.resource, has_url) {
            (Some(resource), false) => check_label("resource", resource, "acme, for acme.openai.azure.com"),
            (Some(_), true) => Err("resource has no effect with base_url; remove one".to_owned()),
            (None, false) => Err("resource is missing: set it, or the provider's base_url".to_owned()),
            (None, true) => Ok(()),
        }
    }

    pub(super) fn host(&self, wire: Wire) -> String {
        let domain = if wire == Wire::Anthropic { FOUNDRY_DOMAIN } else { "openai.azure.com" };
        format!("{}.{domain}", self.resource.as_deref().unwrap_or_default())
    }

    pub(super) fn scope(&self, wire: Wire, host: &str) -> String {
        let is_foundry = wire == Wire::Anthropic || host.ends_with(FOUNDRY_DOMAIN);
        let audience = if is_foundry { "ai" } else { "cognitiveservices" };
        self.scope.clone().unwrap_or_else(|| format!("https://{audience}.azure.com/.default"))
    }
}

/// A source of tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    ClientSecret,
    WorkloadIdentity,
    ManagedIdentity,
    Cli,
}

impl Source {
    /// The sources to try. One that the environment sets up is the only one: if it fails, another would sign in as
    /// somebody else.
    fn chain(choice: &str, has: impl Fn(&str) -> bool) -> Result<Vec<Self>, String> {
        let choice = choice.trim().to_ascii_lowercase();
        Ok(match choice.as_str() {
            "environmentcredential" => vec![Self::ClientSecret],
            "workloadidentitycredential" => vec![Self::WorkloadIdentity],
            "managedidentitycredential" => vec![Self::ManagedIdentity],
            "azureclicredential" | "dev" => vec![Self::Cli],
            "" | "prod" if has(SECRET_VARIABLE) => vec![Self::ClientSecret],
            "" | "prod" if has("AZURE_CLIENT_CERTIFICATE_PATH") => {
                return Err(format!(
                    "AZURE_CLIENT_CERTIFICATE_PATH is not supported: set {SECRET_VARIABLE} or \
                     AZURE_FEDERATED_TOKEN_FILE instead, or use a managed identity"
                ));
            }
            "" | "prod" if has("AZURE_FEDERATED_TOKEN_FILE") => vec![Self::WorkloadIdentity],
            "" if !has("IDENTITY_ENDPOINT") => vec![Self::Cli, Self::ManagedIdentity],
            "" | "prod" => vec![Self::ManagedIdentity],
            _ => {
                return Err(format!(
                    "{CHOICE_VARIABLE}: expected prod, dev, EnvironmentCredential, WorkloadIdentityCredential, \
                     ManagedIdentityCredential or AzureCliCredential; found {choice:?}"
                ));
            }
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::ClientSecret => SECRET_VARIABLE,
            Self::WorkloadIdentity => "AZURE_FEDERATED_TOKEN_FILE",
            Self::ManagedIdentity => "the managed identity",
            Self::Cli => "`az login`",
        }
    }

    /// A new credential, which has no token in its cache, and reads its file again.
    fn credential(self, redactor: &Redactor) -> Result<Arc<dyn TokenCredential>, Error> {
        // The step retries, and meanwhile tries its other providers.
        let client_options = ClientOptions { retry: RetryOptions::none(), ..ClientOptions::default() };
        let credential: Arc<dyn TokenCredential> = match self {
            Self::ClientSecret => {
                let missing = |message: String| Error::with_message(ErrorKind::Credential, message);
                let variable = |name: &str| env::var(name).map_err(|_| missing(format!("{name} is not set")));
                let secret = Secret::from_env(SECRET_VARIABLE).read().map_err(missing)?;
                redactor.learn(&secret);
                let (tenant, client) = (variable("AZURE_TENANT_ID")?, variable("AZURE_CLIENT_ID")?);
                let options = ClientSecretCredentialOptions { client_options };
                ClientSecretCredential::new(&tenant, client, secret.into(), Some(options))?
            }
            Self::WorkloadIdentity => {
                WorkloadIdentityCredential::new(Some(WorkloadIdentityCredentialOptions {
                    credential_options: ClientAssertionCredentialOptions { client_options },
                    ..WorkloadIdentityCredentialOptions::default()
                }))?
            }
            Self::ManagedIdentity => {
                // A proxy would ask the metadata service of its own machine.
                let client =
                    reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
                let client = client.build().map_err(|error| Error::new(ErrorKind::Other, error))?;
                let transport = Some(Transport::new(Arc::new(client)));
                let id = env::var("AZURE_CLIENT_ID").ok().filter(|id| !id.is_empty());
                ManagedIdentityCredential::new(Some(ManagedIdentityCredentialOptions {
                    user_assigned_id: id.map(UserAssignedId::ClientId),
                    client_options: ClientOptions { transport, ..client_options },
                }))?
            }
            Self::Cli => AzureCliCredential::new(None)?,
        };
        Ok(credential)
    }

    async fn token(self, scope: &str, redactor: &Redactor) -> Result<AccessToken, Failure> {
        let credential = offload::blocking(|| self.credential(redactor));
        let credential = credential.map_err(|error| Failure { message: reason(&error), may_pass: false })?;
        let scopes = [scope];
        let Ok(token) = tokio::time::timeout(SOURCE_TIMEOUT, credential.get_token(&scopes, None)).await
        else {
            return Err(Failure { message: format!("no answer within {SOURCE_TIMEOUT:?}"), may_pass: true });
        };
        token.map_err(|error| {
            let status = error.downcast_ref::<Error>().unwrap_or(&error).http_status().map(u16::from);
            Failure { message: reason(&error), may_pass: !matches!(status, Some(400 | 401 | 403)) }
        })
    }
}

/// Gets a token from the first source that has one.
pub(super) async fn issue(scope: String, redactor: Redactor) -> Result<Issued, Failure> {
    let chain = Source::chain(&env::var(CHOICE_VARIABLE).unwrap_or_default(), is_set);
    let chain = chain.map_err(|message| Failure { message, may_pass: false })?;
    let (mut tried, mut may_pass) = (Vec::new(), false);
    for source in chain {
        match source.token(&scope, &redactor).await {
            Ok(token) => return issued(&token),
            Err(failure) => {
                tried.push(format!("{} ({})", source.name(), failure.message));
                may_pass |= failure.may_pass;
            }
        }
    }
    Err(Failure { message: format!("tried {}", tried.join(", ")), may_pass })
}

fn issued(token: &AccessToken) -> Result<Issued, Failure> {
    let value = HeaderValue::from_str(&format!("Bearer {}", token.token.secret()))
        .map_err(|_| Failure { message: "the token has a control character".to_owned(), may_pass: false })?;
    let lifetime = Duration::try_from(token.expires_on - OffsetDateTime::now_utc()).unwrap_or_default();
    Ok(Issued::bearer(HeaderMap::from_iter([(AUTHORIZATION, value)]), lifetime))
}

/// The causes of an error, without the library's wrapper, which repeats the first and adds a link.
fn reason(error: &Error) -> String {
    causes(error.downcast_ref::<Error>().unwrap_or(error))
}

#[cfg(test)]
mod tests {
    use super::{Source::*, *};

    #[test]
    fn the_metadata_service_is_asked_only_without_other_credentials() {
        let chain = |choice: &str, set: &[&str]| Source::chain(choice, |name| set.contains(&name));
        let file = "AZURE_FEDERATED_TOKEN_FILE";
        assert_eq!(chain("", &[SECRET_VARIABLE, file]), Ok(vec![ClientSecret]));
        assert_eq!(chain("prod", &[file, "IDENTITY_ENDPOINT"]), Ok(vec![WorkloadIdentity]));
        assert_eq!(chain("", &["IDENTITY_ENDPOINT"]), Ok(vec![ManagedIdentity]));
        assert_eq!(chain("", &[]), Ok(vec![Cli, ManagedIdentity]));
        assert_eq!(chain("prod", &[]), Ok(vec![ManagedIdentity]));
        assert_eq!(chain("AzureCliCredential", &[SECRET_VARIABLE]), Ok(vec![Cli]));
        assert!(chain("", &["AZURE_CLIENT_CERTIFICATE_PATH"]).unwrap_err().contains("not supported"));
        assert!(chain("any", &[]).unwrap_err().starts_with("AZURE_TOKEN_CREDENTIALS: expected"));
    }
}
