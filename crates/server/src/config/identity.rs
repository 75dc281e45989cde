//! `[auth]`: issuers of JWTs, and the holders of client certificates.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use auth::{ClaimRules, IssuerOptions, KeySource, Roles, SignatureAlgorithm, Tenancy, check_url};
use providers::{Redactor, Secret};
use serde::{Deserialize, Serialize};

use super::{Config, Tls};

/// Credentials other than static tokens. Give all nodes the same settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Auth {
    /// After this many wrong JWTs from one address in a minute, its new ones get 429 for the rest of that minute.
    /// Loopback is exempt. Default: 60.
    pub failures_per_minute: u32,
    /// Environment variable with the secret by which routers vouch for the certificates of their clients, and for the
    /// time that requests have taken at them: at least 32 visible ASCII characters. Routers have the same in
    /// `secret_env`. Those that `up` starts need it only for certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub router_secret_env: Option<String>,
    /// Issuers of JWTs, by a name of your choice. The name and a colon precede the subjects of an issuer.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub jwt: BTreeMap<String, Issuer>,
    /// Clients with certificates, by a URI, host or address among their alternative names. Needs `tls.clients.ca`, or
    /// routers that have it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub certificates: BTreeMap<String, CertificateHolder>,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            failures_per_minute: 60,
            router_secret_env: None,
            jwt: BTreeMap::new(),
            certificates: BTreeMap::new(),
        }
    }
}

/// A client with a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CertificateHolder {
    /// Its tenant.
    pub tenant: String,
    /// Its roles, at least one.
    pub roles: Vec<String>,
}

/// An issuer of JWTs. Its keys are found by OpenID Connect Discovery, unless `jwks`, `keys` or `secret_env` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    /// The claim `iss` of its tokens, to the letter.
    pub issuer: String,
    /// What the claim `aud` has to contain. For an access token of Cognito or Keycloak that names no API, its client.
    pub audience: String,
    /// What else `aud` may contain. Each of these services could use the tokens that it gets here too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_audiences: Vec<String>,
    /// Further clients at Cognito or Keycloak, such as the dashboard, whose access tokens need not name an API.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<String>,
    /// URL of its key set: `https://`, or `http://` on loopback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwks: Option<String>,
    /// Certificate authority of its HTTPS server, in PEM. Default: the authorities that the system trusts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// File with its key set, for nodes that cannot reach it. Read again every 10 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<PathBuf>,
    /// Environment variable with the secret of `HS256`, `HS384` or `HS512`: at least 32 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_env: Option<String>,
    /// The algorithms with which it signs. Default: `EdDSA`, `ES256` and `RS256`; with a secret, `HS256`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithms: Option<Vec<String>>,
    /// By how many seconds its clock may differ, at most 300. Default: 30.
    #[serde(default = "default_leeway")]
    pub leeway_seconds: u64,
    /// Tokens that are valid for longer are refused; at most 31,536,000. Default: 90,000.
    #[serde(default = "default_lifetime")]
    pub lifetime_max_seconds: u64,
    /// The tenant of all its tokens, whatever they claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The tenants that its tokens may claim. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<Vec<String>>,
    /// The roles that each value of the claim for roles gives; other values give none. Without it, the values are the
    /// roles, but those with a right on the whole cluster are ignored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<String, Vec<String>>,
    /// The names of its claims. A nested one is named by its path, such as `realm_access.roles`.
    #[serde(default)]
    pub claims: Claims,
}

/// The names of an issuer's claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Claims {
    /// The claim with the tenant.
    pub tenant: String,
    /// The claim with roles, groups or scopes: a list, or one text. Only `scope` and `scp` are split at spaces.
    pub roles: String,
    /// The claim that says who holds the token. Choose one that the holder cannot change.
    pub subject: String,
}

impl Default for Claims {
    fn default() -> Self {
        Self { tenant: "tenant".to_owned(), roles: "roles".to_owned(), subject: "sub".to_owned() }
    }
}

fn default_leeway() -> u64 {
    30
}

/// Azure's managed identities get tokens for a day, which Entra dates back by some minutes. A day is also the most that
/// Cognito and Okta allow.
fn default_lifetime() -> u64 {
    90_000
}

impl Auth {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Config {
    /// Whether it has no credentials, so that every client is the tenant `default` and may do everything.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.tokens.is_empty() && self.auth.jwt.is_empty() && self.auth.certificates.is_empty()
    }

    /// Whether a token, an issuer or a certificate can have this tenant.
    #[must_use]
    pub fn may_have_tenant(&self, name: &str) -> bool {
        let of_issuer = |issuer: &Issuer| match (&issuer.tenant, &issuer.tenants) {
            (Some(tenant), _) => tenant == name,
            (None, Some(tenants)) => tenants.iter().any(|tenant| tenant == name),
            (None, None) => true,
        };
        self.tokens.iter().any(|token| token.tenant == name)
            || self.auth.certificates.values().any(|holder| holder.tenant == name)
            || self.auth.jwt.values().any(of_issuer)
    }

    pub(super) fn check_credentials(&self) -> Result<(), String> {
        let (roles, auth) = (self.access_roles()?, &self.auth);
        for (number, token) in (1..).zip(&self.tokens) {
            token.check(&roles).map_err(|error| format!("entry {number} of [[tokens]]: {error}"))?;
        }
        for (name, issuer) in &auth.jwt {
            issuer.check(name, &roles).map_err(|error| format!("auth.jwt.{name}: {error}"))?;
            let mut earlier = auth.jwt.iter().take_while(|(other, _)| *other != name);
            if let Some((other, _)) = earlier.find(|(_, other)| other.issuer == issuer.issuer) {
                return Err(format!(
                    "auth.jwt.{name}: issuer: auth.jwt.{other} has the same; keep one of them"
                ));
            }
        }
        for (name, holder) in &auth.certificates {
            holder.check(name, &roles).map_err(|error| format!("auth.certificates.{name:?}: {error}"))?;
        }
        let is_verified =
            self.tls.as_ref().is_some_and(Tls::verifies_clients) || auth.router_secret_env.is_some();
        if !auth.certificates.is_empty() && !is_verified {
            return Err(
                "[auth.certificates] needs tls.clients.ca or, behind routers, auth.router_secret_env".into(),
            );
        }
        if auth.failures_per_minute == 0 {
            return Err("auth.failures_per_minute: expected at least 1".into());
        }
        Ok(())
    }
}

impl CertificateHolder {
    fn check(&self, name: &str, roles: &Roles) -> Result<(), String> {
        if name.is_empty() || name.contains('*') || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("expected an exact name, such as spiffe://corp/worker or worker.example".into());
        }
        check_tenant(&self.tenant)?;
        check_roles(&self.roles, roles).map_err(|error| format!("roles: {error}"))
    }
}

impl Issuer {
    fn check(&self, name: &str, roles: &Roles) -> Result<(), String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=32).contains(&name.len()) || !name.bytes().all(is_plain) {
            return Err("expected a name of 1 to 32 letters, digits, `-` and `_`".into());
        }
        let Claims { tenant, roles: roles_claim, subject } = &self.claims;
        if [&self.issuer, &self.audience, tenant, roles_claim, subject].iter().any(|text| text.is_empty()) {
            return Err("issuer, audience and the names of claims must not be empty".into());
        }
        if self.leeway_seconds > 300 || !(1..=31_536_000).contains(&self.lifetime_max_seconds) {
            return Err(
                "expected leeway_seconds of at most 300, and lifetime_max_seconds from 1 to 31536000".into(),
            );
        }
        if self.tenant.is_some() && (self.tenants.is_some() || *tenant != Claims::default().tenant) {
            return Err(
                "with `tenant`, no claim names the tenant: remove it, or tenants and claims.tenant".into()
            );
        }
        if self.tenants.as_ref().is_some_and(Vec::is_empty) {
            return Err("tenants: expected at least one; without the setting, all are allowed".into());
        }
        self.tenant
            .iter()
            .chain(self.tenants.iter().flatten())
            .try_for_each(|tenant| check_tenant(tenant))?;
        for (value, given) in &self.roles {
            check_roles(given, roles).map_err(|error| format!("roles.{value}: {error}"))?;
        }
        self.options(name, &Redactor::default()).map(drop)
    }

    /// Reads no file and no secret yet.
    pub(crate) fn options(&self, name: &str, redactor: &Redactor) -> Result<IssuerOptions, String> {
        let tenancy = match &self.tenant {
            Some(tenant) => Tenancy::Fixed(tenant.clone()),
            None => Tenancy::Claimed {
                claim: self.claims.tenant.clone(),
                allowed: self.tenants.clone().unwrap_or_default(),
            },
        };
        Ok(IssuerOptions {
            name: name.to_owned(),
            issuer: self.issuer.clone(),
            keys: self.key_source(redactor)?,
            algorithms: self.accepted_algorithms()?,
            rules: ClaimRules {
                audience: self.audience.clone(),
                other_audiences: self.other_audiences.clone(),
                clients: self.clients.clone(),
                leeway: Duration::from_secs(self.leeway_seconds),
                lifetime_max: Duration::from_secs(self.lifetime_max_seconds),
                tenancy,
                subject_claim: self.claims.subject.clone(),
                roles_claim: self.claims.roles.clone(),
                roles: self.roles.clone(),
            },
        })
    }

    fn key_source(&self, redactor: &Redactor) -> Result<KeySource, String> {
        match (&self.jwks, &self.keys, &self.secret_env, self.ca.clone()) {
            (None, None, None, ca) => {
                check_url(&self.issuer).map_err(|error| format!("issuer: {error}; or set jwks or keys"))?;
                Ok(KeySource::Published { url: None, ca })
            }
            (Some(url), None, None, ca) => {
                let url = check_url(url).map_err(|error| format!("jwks: {error}"))?;
                Ok(KeySource::Published { url: Some(url), ca })
            }
            (None, Some(path), None, None) => Ok(KeySource::File(path.clone())),
            (None, None, Some(variable), None) => {
                let (secret, redactor) = (Secret::from_env(variable), redactor.clone());
                Ok(KeySource::Secret(Box::new(move || secret.read().inspect(|value| redactor.learn(value)))))
            }
            _ => {
                Err("expected at most one of jwks, keys and secret_env, and ca with neither of the last two"
                    .into())
            }
        }
    }

    fn accepted_algorithms(&self) -> Result<Vec<SignatureAlgorithm>, String> {
        let has_secret = self.secret_env.is_some();
        let (defaults, known) = if has_secret {
            ("HS256", "HS256, HS384 or HS512")
        } else {
            ("EdDSA ES256 RS256", "EdDSA, ES256, ES384, RS256 to RS512 or PS256 to PS512, or a secret_env")
        };
        let names: Vec<&str> = match &self.algorithms {
            Some(names) => names.iter().map(String::as_str).collect(),
            None => defaults.split(' ').collect(),
        };
        if names.is_empty() {
            return Err(format!("algorithms: expected {known}"));
        }
        // If both kinds were allowed together, a public key could be passed off as a secret.
        let parse = |name: &str| {
            let algorithm =
                SignatureAlgorithm::from_name(name).filter(|found| found.is_symmetric() == has_secret);
            algorithm.ok_or_else(|| format!("algorithms: expected {known}; found {name:?}"))
        };
        names.into_iter().map(parse).collect()
    }
}

fn check_tenant(name: &str) -> Result<(), String> {
    if (1..=128).contains(&name.len()) {
        return Ok(());
    }
    Err(format!("expected a tenant of 1 to 128 bytes, found {name:?}"))
}

fn check_roles(names: &[String], roles: &Roles) -> Result<(), String> {
    if names.is_empty() {
        return Err("expected at least one role".into());
    }
    names.iter().try_for_each(|name| roles.check(name))
}

/// Reads the secret by which routers vouch for certificates. It becomes one word of a header.
pub(crate) fn read_router_secret(variable: &str) -> Result<String, String> {
    let secret = Secret::from_env(variable).read()?;
    if secret.len() < 32 || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("expected a secret of at least 32 visible ASCII characters".into());
    }
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ISSUER: &str = "[auth.jwt.corp]\nissuer = 'https://id.example/'\naudience = 'orchestra'\n";

    fn check(text: &str) -> Result<(), String> {
        Config::parse(text)?.check().map_err(|error| error.to_string())
    }

    #[test]
    fn wrong_issuers_are_refused() {
        for (lines, expected) in [
            ("algorithms = ['none']", "algorithms: expected EdDSA"),
            ("algorithms = ['RS256', 'HS256']", "found \"HS256\""),
            ("algorithms = ['RS256']\nsecret_env = 'S'", "algorithms: expected HS256"),
            ("algorithms = []", "algorithms: expected"),
            ("jwks = 'http://id.example/keys'", "jwks: expected an https:// URL"),
            ("jwks = 'https://id.example/keys'\nkeys = 'k.json'", "at most one of"),
            ("keys = 'k.json'\nca = 'ca.pem'", "at most one of"),
            ("leeway_seconds = 301", "leeway_seconds of at most 300"),
            ("tenant = 'a'\ntenants = ['b']", "no claim names the tenant"),
            ("tenants = []", "tenants: expected at least one"),
            ("roles = {sre = ['admin']}", "roles.sre: unknown role"),
        ] {
            let error = check(&format!("{ISSUER}{lines}")).unwrap_err();
            assert!(error.starts_with("auth.jwt.corp: ") && error.contains(expected), "{error}");
        }
        assert!(check(&ISSUER.replace("https", "http")).unwrap_err().contains("or set jwks or keys"));
        let twice = format!("{ISSUER}{}", ISSUER.replace("corp", "other"));
        assert!(check(&twice).unwrap_err().contains("auth.jwt.corp has the same"));
    }

    #[test]
    fn certificates_need_an_exact_name_and_somebody_who_verifies_them() {
        let holder = "[auth.certificates.'spiffe://corp/worker']\ntenant = 'shop'\nroles = ['worker']\n";
        let secret = "[auth]\nrouter_secret_env = 'S'\n";
        assert_eq!(check(&format!("{secret}{holder}")), Ok(()));
        assert!(check(holder).unwrap_err().contains("needs tls.clients.ca"));
        assert_eq!(check(secret), Ok(()));
        assert!(check(&holder.replace("corp/worker", "corp/*")).unwrap_err().contains("an exact name"));
        assert!(check(&holder.replace("['worker']", "[]")).unwrap_err().contains("at least one role"));
    }

    #[test]
    fn an_issuer_counts_as_credentials_and_has_tenants() {
        let exposed = "[node]\nhttp = '192.0.2.1:7100'\ninsecure = true\n";
        let kept = "[tenants.shop]\nregions = [1]\n";
        assert_eq!(check(&format!("{exposed}{kept}{ISSUER}")), Ok(()));
        assert!(check(&format!("{kept}{ISSUER}tenants = ['lab']")).unwrap_err().starts_with("tenants.shop"));
        let config = Config::parse(&format!("{ISSUER}claims.roles = 'groups'")).unwrap();
        assert_eq!(Config::parse(&config.print()).unwrap().auth, config.auth);
    }
}
