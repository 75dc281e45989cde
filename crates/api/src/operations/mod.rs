//! The table of operations, and the way from a request to its row.
//!
//! Nodes build their routes from the table, so a route without a row does not exist, and a row without a handler does
//! not compile.

mod audited;
mod policy;
mod residency;
mod right;
mod table;

use std::{collections::BTreeMap, sync::LazyLock};

use http::Method;

pub use self::{
    audited::Audited,
    policy::{Placement, Policy, Retry, Route, Rpc, ServiceLevel, Surface},
    right::Right,
    table::Operation,
};

/// The operations of each path. axum uses the same library, so both read a path alike.
static PATHS: LazyLock<matchit::Router<Vec<(Method, Operation)>>> = LazyLock::new(|| {
    let mut methods: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (operation, route) in Operation::routes() {
        methods.entry(route.path).or_default().push((route.method, operation));
    }
    let mut paths = matchit::Router::new();
    for (path, operations) in methods {
        paths.insert(path, operations).expect("the paths of the table do not conflict");
    }
    paths
});

impl Operation {
    /// All operations that are served over HTTP, with their routes.
    pub fn routes() -> impl Iterator<Item = (Self, Route)> {
        Self::ALL.iter().filter_map(|operation| Some((*operation, operation.http()?)))
    }

    /// The operation of an HTTP request.
    #[must_use]
    pub fn from_http(method: &Method, path: &str) -> Option<Self> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let operations = PATHS.at(path).ok()?.value;
        operations.iter().find(|(known, _)| known == method).map(|(_, operation)| *operation)
    }

    /// Whether it takes the requests of A2A.
    #[must_use]
    pub const fn is_a2a(self) -> bool {
        matches!(self, Self::ServeA2a | Self::ServeA2aWithSlash)
    }

    /// The `operationId` in `openapi.json`, such as `startSession`.
    #[must_use]
    pub fn id(self) -> String {
        let (first, rest) = self.name().split_at(1);
        first.to_lowercase() + rest
    }
}

/// The value of a parameter in the path of a request, still percent-encoded.
#[must_use]
pub fn path_parameter<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    PATHS.at(path).ok()?.params.get(name)
}
