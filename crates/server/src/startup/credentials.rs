//! Reads the credentials that a node accepts, and follows their changes.

use std::{collections::BTreeMap, time::Duration};

use auth::{Certificates, Credential, Digest, Directory, Options, Roles, Tokens};
use consensus::{Clock as _, SystemClock};
use providers::{Redactor, Secret};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    Config,
    config::{Token, read_router_secret},
};

/// How often tokens are read again.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The credentials of the configuration, and the task that keeps its tokens and the keys of its issuers up to date.
pub(super) fn start(
    config: &Config,
    roles: &Roles,
    redactor: &Redactor,
) -> Result<(Tokens, AbortOnDropHandle<()>), String> {
    let regions = config.tenants.iter().map(|(name, tenant)| (name.clone(), tenant.regions.clone()));
    let directory = Directory { roles: roles.clone(), regions: regions.collect() };
    let source =
        Source { entries: config.tokens.clone(), directory: directory.clone(), redactor: redactor.clone() };
    let issuers = config.auth.jwt.iter().map(|(name, issuer)| issuer.options(name, redactor));
    let tokens = Tokens::new(Options {
        directory,
        tokens: source.read()?,
        issuers: issuers.collect::<Result<_, _>>()?,
        certificates: certificates(config, redactor)?,
        failures_per_minute: config.auth.failures_per_minute,
        clock: || SystemClock.wall(),
    })?;
    let followed = tokens.clone();
    let task = tokio::spawn(async move {
        tokio::join!(source.follow(&followed), followed.follow_keys());
    });
    Ok((tokens, AbortOnDropHandle::new(task)))
}

fn certificates(config: &Config, redactor: &Redactor) -> Result<Certificates, String> {
    let secret = config.auth.router_secret_env.as_deref().map(read_router_secret).transpose();
    let secret = secret.map_err(|error| format!("auth.router_secret_env: {error}"))?;
    secret.iter().for_each(|secret| redactor.learn(secret));
    let holders = config.auth.certificates.iter();
    let holders = holders.map(|(name, holder)| (name.clone(), (holder.tenant.clone(), holder.roles.clone())));
    Ok(Certificates { holders: holders.collect(), router_secret: secret.as_deref().map(auth::digest) })
}

/// Where the static tokens come from.
struct Source {
    entries: Vec<Token>,
    directory: Directory,
    redactor: Redactor,
}

impl Source {
    fn read(&self) -> Result<BTreeMap<Digest, Credential>, String> {
        let mut tokens = BTreeMap::new();
        for entry in &self.entries {
            let digest =
                self.digest(entry).map_err(|error| format!("token of tenant {}: {error}", entry.tenant))?;
            let credential = Credential {
                principal: self.directory.principal(entry.identity()),
                expires: entry.expiry()?,
            };
            if let Some(other) = tokens.insert(digest, credential) {
                return Err(format!(
                    "{}: the token of tenant {} equals one of tenant {}; every token must be unique",
                    entry.name(),
                    entry.tenant,
                    other.principal.tenant
                ));
            }
        }
        Ok(tokens)
    }

    fn digest(&self, entry: &Token) -> Result<Digest, String> {
        if let Some(digest) = entry.digest()? {
            return Ok(digest);
        }
        let value = Secret::from_env(&entry.token_env).read()?;
        // HTTP drops white space around a token, so nobody could present one that has any.
        let value = value.trim();
        if value.len() < 16 {
            return Err("expected at least 16 characters".to_owned());
        }
        self.redactor.learn(value);
        Ok(auth::digest(value))
    }

    /// Ends only if no token can change.
    async fn follow(&self, tokens: &Tokens) {
        if self.entries.iter().all(|entry| entry.variable().is_none()) {
            return;
        }
        let mut last_error: Option<String> = None;
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            let result = self.read().map(|read| tokens.replace(read));
            match &result {
                Ok(true) => tracing::info!("tokens reloaded"),
                // A file may be half written.
                Err(error) if last_error.as_ref() != Some(error) => {
                    tracing::warn!(%error, "cannot read the tokens again; keeping the current ones");
                }
                Ok(false) | Err(_) => {}
            }
            last_error = result.err();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_a_file_loses_its_byte_order_mark_and_white_space() {
        let (file, token) = (tempfile::NamedTempFile::new().unwrap(), "0123456789abcdef");
        std::fs::write(&file, format!("\u{feff}{token} \r\n \r\n")).unwrap();
        let entry = format!("[[tokens]]\ntenant = 't'\ntoken_env = 'secret://file{}'", file.path().display());
        let entries = Config::parse(&entry).unwrap().tokens;
        let source = Source { entries, directory: Directory::default(), redactor: Redactor::default() };
        assert!(source.read().unwrap().contains_key(&auth::digest(token)));
    }
}
