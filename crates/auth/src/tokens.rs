//! Bearer tokens.

use std::{collections::BTreeMap, sync::Arc};

use api::{ApiError, Result, Right};
use http::{HeaderMap, header};

use crate::Principal;

/// The configured tokens. Cheap to clone.
#[derive(Clone)]
pub struct Tokens {
    principals: Arc<BTreeMap<String, Arc<Principal>>>,
    /// The principal of every request, if there are no tokens.
    anybody: Option<Arc<Principal>>,
}

impl Tokens {
    /// Takes the principals by token. If there are none, every client is tenant `default` and may do everything.
    #[must_use]
    pub fn new(principals: BTreeMap<String, Principal>) -> Self {
        let anybody = principals.is_empty().then(|| Arc::new(Principal::anybody()));
        let principals = principals.into_iter().map(|(token, principal)| (token, Arc::new(principal)));
        Self { principals: Arc::new(principals.collect()), anybody }
    }

    /// Whether there are no tokens, so that every client may do everything.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.anybody.is_some()
    }

    /// The principal of an `Authorization` header.
    ///
    /// # Errors
    ///
    /// The header is missing, or has no valid token.
    pub fn authenticate(&self, authorization: Option<&str>) -> Result<Arc<Principal>> {
        if let Some(anybody) = &self.anybody {
            return Ok(Arc::clone(anybody));
        }
        // The scheme's name is case-insensitive (RFC 9110, 11.1).
        let (scheme, token) = authorization.and_then(|value| value.split_once(' ')).unzip();
        let token = token.filter(|_| scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("bearer")));
        let principal = token.and_then(|token| self.principals.get(token.trim()));
        principal.cloned().ok_or_else(ApiError::unauthenticated)
    }

    /// The principal of an `Authorization` header, if it has a right.
    ///
    /// # Errors
    ///
    /// The token is invalid, or lacks the right.
    pub fn authorize(&self, authorization: Option<&str>, right: Right) -> Result<Arc<Principal>> {
        let principal = self.authenticate(authorization)?;
        principal.require(right)?;
        Ok(principal)
    }
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens").field("count", &self.principals.len()).finish_non_exhaustive()
    }
}

/// The `Authorization` header of a request, if it is text.
#[must_use]
pub fn authorization(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()
}
