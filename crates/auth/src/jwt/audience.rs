//! Whether a token is meant for this cluster: it is an access token, and names the cluster or one of its clients.

use serde_json::Value;

use crate::failure::{Failure, Reason};

/// The claims by which Cognito and Keycloak mark tokens that are no access tokens, but may have the same audience.
const OTHER_KINDS: [(&str, &[&str]); 2] =
    [("token_use", &["id", "refresh"]), ("typ", &["ID", "Serialized-ID", "Refresh", "Offline", "Logout"])];
/// Keycloak's own pages for users, which it adds to the audiences of their tokens.
const KEYCLOAK_ACCOUNT: &str = "account";

/// The arguments are those of [`ClaimRules`](super::ClaimRules).
pub(super) fn check(claims: &Value, own: &str, others: &[String], clients: &[String]) -> Result<(), Failure> {
    for (name, kinds) in OTHER_KINDS {
        if let Some(kind) = claims[name].as_str().filter(|kind| kinds.contains(kind)) {
            return Err(Reason::Claims.because(format!("expected an access token, found {name} {kind:?}")));
        }
    }
    let audiences = match &claims["aud"] {
        Value::Null => &[],
        Value::Array(several) => several.as_slice(),
        one => std::slice::from_ref(one),
    };
    let is_keycloak = claims["typ"] == "Bearer";
    // Unless they are set up to name an API, these issuers say only which client has asked for the token.
    let client = match claims["token_use"].as_str() {
        Some("access") => claims["client_id"].as_str(),
        _ => claims["azp"].as_str().filter(|_| is_keycloak),
    };
    let is_own = |audience: &str| audience == own;
    let is_issuer = |audience: &str| is_keycloak && audience == KEYCLOAK_ACCOUNT;
    let named = || audiences.iter().map(|audience| audience.as_str().unwrap_or_default());
    let is_meant = if named().all(is_issuer) {
        client.is_some_and(|client| is_own(client) || clients.iter().any(|known| known == client))
    } else {
        // Any other service that a token is meant for could present it here, so each one has to be known.
        let is_other = |audience: &str| others.iter().any(|other| other == audience);
        named().any(is_own) && named().all(|one| is_own(one) || is_issuer(one) || is_other(one))
    };
    if is_meant {
        return Ok(());
    }
    let client = client.map(|client| format!(", for the client {client:?}")).unwrap_or_default();
    let found = &claims["aud"];
    let detail = format!("expected {own:?}, and besides only other_audiences; found {found}{client}");
    Err(Reason::Audience.because(detail))
}
