//! The key by which nodes know that a request comes from a router, and believe how long it has taken there.
//!
//! It is a hash of a secret that the nodes have anyway, so a router that has the key gains no other right.

use providers::Secret;

use super::{Config, Router, World, read_router_secret};

/// The variable in which `up` hands the key to its router.
pub const ROUTER_KEY_VARIABLE: &str = "ORCHESTRA_ROUTER_KEY";

impl Config {
    /// The keys that a node accepts: that of the routers' secret, and that of each token that has every right. A node
    /// does not know which of those is the token of its world.
    pub(crate) fn router_keys(&self) -> Result<Vec<String>, String> {
        let admins = self.tokens.iter().filter(|token| token.is_admin()).filter_map(|token| token.variable());
        admins.chain(self.auth.router_secret_env.as_deref()).map(read_key).collect()
    }
}

impl World {
    /// The key for the routers of a world; `None` if it has no tokens.
    ///
    /// # Errors
    ///
    /// The token of its clusters cannot be read.
    pub fn router_key(&self) -> Result<Option<String>, String> {
        self.token_variable().map(read_key).transpose()
    }
}

impl Router {
    /// The key that follows from its secret, or else the one that `up` has given it.
    pub(super) fn key(&self) -> Result<Option<String>, String> {
        match &self.secret_env {
            Some(variable) => read_router_secret(variable).map(|secret| Some(derive(&secret))),
            None => Ok(std::env::var(ROUTER_KEY_VARIABLE).ok()),
        }
    }
}

fn read_key(variable: &str) -> Result<String, String> {
    Secret::from_env(variable).read().map(|secret| derive(&secret))
}

fn derive(secret: &str) -> String {
    // The plain hash of a token is no secret: configurations and the audit log have all or a part of it.
    hex::encode(auth::digest(&format!("router key {}", secret.trim())))
}
