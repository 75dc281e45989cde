//! `[[tokens]]`: static access tokens.

use auth::{Digest, Identity, Roles};
use ids::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

/// An access token. It needs either `token_env` or `token_sha256`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The tenant it authenticates.
    pub tenant: String,
    /// Environment variable with the token. A file or a secret store is read again every 2 seconds.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token_env: String,
    /// SHA-256 of the token, in hexadecimal. The node then never holds the token itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_sha256: Option<String>,
    /// Who holds it, as approvals and the audit log record. Give the tokens of one holder the same. Default: the name
    /// of its variable, or the beginning of its SHA-256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Its roles. Without any, and without `admin` and `metrics`, it may do everything within its tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// The time from which it is refused, such as `2030-01-01T00:00:00Z`.
    #[serde(default, deserialize_with = "time_as_text", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>", extend("format" = "date-time")))]
    pub expires: Option<String>,
    /// Whether it may change, drain and back up the cluster, which affects all tenants. Default: false.
    #[serde(default)]
    pub admin: bool,
    /// Whether it has the role `metrics`, and so may read `/metrics`, which covers all tenants. Default: false. Without
    /// `roles`, it can do nothing else.
    #[serde(default)]
    pub metrics: bool,
}

/// Accepts a time with or without quotes. As text, it survives the conversions of a configuration to JSON and back.
fn time_as_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match toml::Value::deserialize(deserializer)? {
        toml::Value::Datetime(time) => Ok(Some(time.to_string())),
        toml::Value::String(text) => Ok(Some(text)),
        _ => Err(D::Error::custom("expected a time such as 2030-01-01T00:00:00Z")),
    }
}

impl Token {
    /// The variable with the token, unless only its SHA-256 is known.
    #[must_use]
    pub fn variable(&self) -> Option<&str> {
        Some(self.token_env.as_str()).filter(|variable| !variable.is_empty())
    }

    /// Whether it has every right.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.admin || self.roles.iter().any(|role| role == auth::CLUSTER_ADMIN)
    }

    /// Names it in messages, without revealing it.
    pub(crate) fn name(&self) -> &str {
        let digest = self.token_sha256.as_deref().unwrap_or_default();
        self.variable().or_else(|| digest.get(..16)).unwrap_or_default()
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity {
            tenant: self.tenant.clone(),
            subject: self.subject.as_deref().unwrap_or_else(|| self.name()).into(),
            credential: format!("static:{}", self.name()).into(),
            roles: auth::token_roles(&self.roles, self.admin, self.metrics).into(),
        }
    }

    /// The value of `token_sha256`.
    pub(crate) fn digest(&self) -> Result<Option<Digest>, String> {
        let Some(digits) = &self.token_sha256 else { return Ok(None) };
        let mut digest = Digest::default();
        // The value is not quoted, as it may be the token by mistake.
        hex::decode_to_slice(digits, &mut digest)
            .map_err(|_| "token_sha256: expected 64 hexadecimal digits, as `sha256sum` prints".to_owned())?;
        if digest == auth::digest("") {
            return Err("token_sha256: this is the SHA-256 of an empty text".to_owned());
        }
        Ok(Some(digest))
    }

    /// The value of `expires`.
    pub(crate) fn expiry(&self) -> Result<Option<Timestamp>, String> {
        let Some(text) = &self.expires else { return Ok(None) };
        let time: jiff::Timestamp = text.parse().map_err(|_| {
            format!("expires: expected a time with its offset, such as 2030-01-01T00:00:00Z; found {text}")
        })?;
        Ok(Some(Timestamp(u64::try_from(time.as_microsecond()).unwrap_or(0))))
    }

    pub(super) fn check(&self, roles: &Roles) -> Result<(), String> {
        if self.variable().is_some() == self.digest()?.is_some() {
            return Err("expected either token_env or token_sha256".to_owned());
        }
        if self.subject.as_ref().is_some_and(|subject| !(1..=255).contains(&subject.len())) {
            return Err("subject: expected 1 to 255 bytes".to_owned());
        }
        self.expiry()?;
        self.roles.iter().try_for_each(|role| roles.check(role)).map_err(|error| format!("roles: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const ENTRY: &str = "[[tokens]]\ntenant = 'shop'\n";

    #[test]
    fn a_wrong_entry_is_named() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        for (lines, expected) in [
            (String::new(), "expected either token_env or token_sha256"),
            (format!("token_env = 'T'\ntoken_sha256 = '{}'", "a".repeat(64)), "expected either"),
            ("token_sha256 = 'canary-token'".to_owned(), "token_sha256: expected 64 hexadecimal digits"),
            (format!("token_sha256 = '{empty}'"), "token_sha256: this is the SHA-256 of an empty text"),
            ("token_env = 'T'\nexpires = 2030-01-01".to_owned(), "expires: expected a time with its offset"),
            ("token_env = 'T'\nroles = ['develper']".to_owned(), "roles: unknown role"),
            ("token_env = 'T'\nsubject = ''".to_owned(), "subject: expected"),
        ] {
            let error = Config::parse(&format!("{ENTRY}{lines}")).unwrap().check().unwrap_err().to_string();
            assert!(error.starts_with(&format!("entry 1 of [[tokens]]: {expected}")), "{error}");
            assert!(!error.contains("canary"), "{error}");
        }
    }

    #[test]
    fn an_expiry_survives_printing_and_a_backup() {
        let config =
            Config::parse(&format!("{ENTRY}token_env = 'T'\nexpires = 2030-01-01T01:00:00+01:00")).unwrap();
        let restored = Config::from_backup(&serde_json::to_value(&config).unwrap()).unwrap();
        for text in [config.print(), restored] {
            let expiry = Config::parse(&text).unwrap().tokens[0].expiry().unwrap().unwrap();
            assert_eq!(expiry.to_string(), "2030-01-01T00:00:00.000000Z");
        }
    }
}
