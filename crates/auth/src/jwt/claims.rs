//! What the signed claims of a token have to say, and whom they describe.

use std::{collections::BTreeMap, time::Duration};

use ids::Timestamp;
use serde_json::Value;

use super::audience;
use crate::{
    Directory, LEGACY,
    failure::{Failure, Reason},
};

/// As in OpenID Connect Core, section 2.
const SUBJECT_BYTES_MAX: usize = 255;
/// The limit of the state machine.
const TENANT_BYTES_MAX: usize = 128;
/// The claims whose text is a list of words: that of RFC 8693, 4.2, and its name at Microsoft Entra ID. In any other,
/// such as `groups`, a text is one value, and may have spaces.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

/// Where the tenant of an issuer's tokens comes from.
#[derive(Debug, Clone)]
pub enum Tenancy {
    /// All have this tenant.
    Fixed(String),
    /// Each names its own.
    Claimed {
        /// The claim with the name.
        claim: String,
        /// The tenants that may be named; empty for all.
        allowed: Vec<String>,
    },
}

/// The rules for the claims of one issuer.
#[derive(Debug, Clone)]
pub struct ClaimRules {
    /// What `aud` has to contain.
    pub audience: String,
    /// What else `aud` may contain.
    pub other_audiences: Vec<String>,
    /// The clients whose tokens need no audience, besides one that is named like `audience`.
    pub clients: Vec<String>,
    /// By how much the clocks of the issuer and this node may differ.
    pub leeway: Duration,
    /// The longest time for which a token may be issued.
    pub lifetime_max: Duration,
    /// The tenant.
    pub tenancy: Tenancy,
    /// The claim that says who the holder is.
    pub subject_claim: String,
    /// The claim with the holder's roles, groups or scopes.
    pub roles_claim: String,
    /// The roles that each value of that claim gives. If there are none, the values are the roles.
    pub roles: BTreeMap<String, Vec<String>>,
}

/// What acceptable claims say.
pub(super) struct Accepted {
    pub(super) tenant: String,
    pub(super) subject: String,
    pub(super) roles: Vec<String>,
    /// Includes the leeway.
    pub(super) expires: Timestamp,
}

impl ClaimRules {
    pub(super) fn check(
        &self,
        claims: &Value,
        now: Timestamp,
        directory: &Directory,
    ) -> Result<Accepted, Failure> {
        audience::check(claims, &self.audience, &self.other_audiences, &self.clients)?;
        let expires = self.check_times(claims, now)?;
        let subject = text(claims, &self.subject_claim, SUBJECT_BYTES_MAX)?.to_owned();
        Ok(Accepted { tenant: self.tenant(claims)?, subject, roles: self.roles(claims, directory)?, expires })
    }

    /// Returns the first moment at which the token is refused.
    fn check_times(&self, claims: &Value, now: Timestamp) -> Result<Timestamp, Failure> {
        let leeway_ms = u64::try_from(self.leeway.as_millis()).unwrap_or(u64::MAX);
        let end = time(claims, "exp")?.ok_or_else(|| Reason::Claims.because("the claim exp is missing"))?;
        let expires = end.plus_millis(leeway_ms);
        if now >= expires {
            return Err(Reason::Expired.because(format!("it expired at {end}")));
        }
        // Many issuers leave out `nbf`, and some date it back.
        let begin = time(claims, "nbf")?.max(time(claims, "iat")?).unwrap_or(now);
        if begin > now.plus_millis(leeway_ms) {
            return Err(Reason::NotYetValid.because(format!("it is valid from {begin}")));
        }
        let lifetime = end.since(begin);
        if lifetime > self.lifetime_max + self.leeway {
            let (lifetime, max) = (lifetime.as_secs(), self.lifetime_max.as_secs());
            let detail = format!("it is valid for {lifetime} s, and lifetime_max_seconds is {max}");
            return Err(Reason::Lifetime.because(detail));
        }
        Ok(expires)
    }

    fn tenant(&self, claims: &Value) -> Result<String, Failure> {
        match &self.tenancy {
            Tenancy::Fixed(tenant) => Ok(tenant.clone()),
            Tenancy::Claimed { claim, allowed } => {
                let tenant = text(claims, claim, TENANT_BYTES_MAX)?.to_owned();
                if allowed.is_empty() || allowed.contains(&tenant) {
                    return Ok(tenant);
                }
                Err(Reason::Claims.because(format!("{tenant:?} is not among the issuer's tenants")))
            }
        }
    }

    fn roles(&self, claims: &Value, directory: &Directory) -> Result<Vec<String>, Failure> {
        let invalid = || Reason::Claims.because(format!("{}: expected texts", self.roles_claim));
        let values: Vec<&str> = match lookup(claims, &self.roles_claim) {
            Value::Null if is_left_out(claims, &self.roles_claim) => {
                let remedy = "have it list only the groups of this application, or use application roles";
                let detail =
                    format!("{}: the issuer has left out too many values; {remedy}", self.roles_claim);
                return Err(Reason::Claims.because(detail));
            }
            Value::Null => Vec::new(),
            Value::String(words) if SCOPE_CLAIMS.contains(&self.roles_claim.as_str()) => {
                words.split(' ').filter(|word| !word.is_empty()).collect()
            }
            Value::String(value) => vec![value.as_str()],
            Value::Array(values) => {
                values.iter().map(Value::as_str).collect::<Option<Vec<_>>>().ok_or_else(invalid)?
            }
            _ => return Err(invalid()),
        };
        let mut roles: Vec<String> = if self.roles.is_empty() {
            // Whoever may name a role at the issuer must not get at the other tenants by that alone. And a group
            // that happens to be called `legacy` is not meant to do everything.
            let counts = |role: &&str| *role != LEGACY && !directory.is_cluster_wide(role);
            values.into_iter().filter(counts).map(str::to_owned).collect()
        } else {
            values.into_iter().filter_map(|value| self.roles.get(value)).flatten().cloned().collect()
        };
        roles.sort();
        roles.dedup();
        Ok(roles)
    }
}

/// A claim by its name, which may be a URL, or else by a path such as `realm_access.roles`. The names on that path may
/// have dots too, as the ids of Keycloak's clients do.
fn lookup<'a>(claims: &'a Value, name: &str) -> &'a Value {
    let nested = || {
        let mut found = name
            .match_indices('.')
            .filter_map(|(at, _)| Some(lookup(claims.get(&name[..at])?, &name[at + 1..])));
        found.find(|value| !value.is_null())
    };
    claims.get(name).or_else(nested).unwrap_or(&Value::Null)
}

/// Whether a token only says where a claim is (OpenID Connect Core, 5.6.2), as those of Entra do beyond 200 groups.
/// Reading it would take a credential for the issuer's directory.
fn is_left_out(claims: &Value, name: &str) -> bool {
    claims["_claim_names"].get(name).is_some() || (name == "groups" && claims.get("hasgroups").is_some())
}

fn text<'a>(claims: &'a Value, name: &str, bytes_max: usize) -> Result<&'a str, Failure> {
    let value = lookup(claims, name);
    let is_name = |text: &&str| (1..=bytes_max).contains(&text.len()) && !text.contains(char::is_control);
    value.as_str().filter(is_name).ok_or_else(|| {
        Reason::Claims.because(format!("{name}: expected a text of 1 to {bytes_max} bytes, found {value}"))
    })
}

/// A claim in seconds since 1970, which may have a fraction.
fn time(claims: &Value, name: &str) -> Result<Option<Timestamp>, Failure> {
    let Some(value) = claims.get(name) else { return Ok(None) };
    let since = value.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let micros = since.and_then(|since| u64::try_from(since.as_micros()).ok());
    let invalid = || Reason::Claims.because(format!("{name}: expected seconds since 1970, found {value}"));
    micros.map(|micros| Some(Timestamp(micros))).ok_or_else(invalid)
}
