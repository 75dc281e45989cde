//! The built-in roles, and those of the configuration.

use std::{collections::BTreeMap, sync::Arc};

use api::Right;

use crate::Grant;

/// The role with every right.
pub const CLUSTER_ADMIN: &str = "cluster-admin";
/// The role of a configured token that names none.
pub const LEGACY: &str = "legacy";
/// Followed by a pattern, the role of a worker for some queues.
const WORKER_PREFIX: &str = "worker:";
const NAME_BYTES_MAX: usize = 64;

const VIEWER: &[Right] = &[
    Right::StatusRead,
    Right::SessionsRead,
    Right::WorkflowsRead,
    Right::SchedulesRead,
    Right::ConversationsRead,
    Right::MemoryRead,
    Right::QueuesRead,
    Right::SlaRead,
    Right::QuotasRead,
];
const DEVELOPER: &[Right] = &[
    Right::SessionsStart,
    Right::SessionsSignal,
    Right::SessionsCancel,
    Right::SessionsRetry,
    Right::SessionsFork,
    Right::SessionsScore,
    Right::WorkflowsApply,
    Right::SchedulesWrite,
    Right::MemoryWrite,
];
const OPERATOR: &[Right] = &[
    Right::SessionsResume,
    Right::SessionsDelete,
    Right::SessionsExport,
    Right::SessionsImport,
    Right::ConversationsDelete,
    Right::QueuesWrite,
    Right::CacheClear,
];
const APPROVER: &[Right] = &[Right::SessionsApprove, Right::SessionsScore];
const WORKER: &[Right] = &[Right::QueuesWork];
const AUDITOR: &[Right] = &[
    Right::SessionsExport,
    Right::TokensRead,
    Right::TenantsRead,
    Right::AuditRead,
    Right::KeysRead,
    Right::MetricsRead,
    Right::ClusterRead,
    Right::ClusterInspect,
];

const BUILT_IN: &[(&str, &[&[Right]])] = &[
    ("viewer", &[VIEWER]),
    ("developer", &[VIEWER, DEVELOPER]),
    ("operator", &[VIEWER, DEVELOPER, OPERATOR]),
    ("approver", &[VIEWER, APPROVER]),
    ("worker", &[WORKER]),
    (
        "tenant-admin",
        &[VIEWER, DEVELOPER, OPERATOR, APPROVER, WORKER, &[Right::TokensRead, Right::TokensWrite]],
    ),
    (LEGACY, &[VIEWER, DEVELOPER, OPERATOR, APPROVER, WORKER]),
    ("metrics", &[&[Right::MetricsRead]]),
    ("backup", &[&[Right::BackupsCreate]]),
    ("auditor", &[VIEWER, AUDITOR]),
    (CLUSTER_ADMIN, &[Right::ALL]),
];

/// A router looks for the region of a schedule or a namespace with the caller's token, before it changes one.
const PREREQUISITES: [(Right, Right); 2] =
    [(Right::SchedulesWrite, Right::SchedulesRead), (Right::MemoryWrite, Right::MemoryRead)];

/// What each role allows. The default has the built-in ones. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Roles(Arc<BTreeMap<String, Grant>>);

impl Default for Roles {
    fn default() -> Self {
        let grants = BUILT_IN.iter().map(|(name, sets)| ((*name).to_owned(), Grant::of(sets.concat())));
        Self(Arc::new(grants.collect()))
    }
}

impl Roles {
    /// Adds a role. Without `queues`, the right `queues.work` applies to all queues, and `sessions.start` to none.
    ///
    /// # Errors
    ///
    /// The name is invalid or taken, a right is unknown or of no use alone, or a pattern is invalid.
    pub fn define(&mut self, name: &str, rights: &[String], queues: Option<&[String]>) -> Result<(), String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!(
                "expected a name of 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`"
            ));
        }
        if self.0.contains_key(name) {
            return Err("this role is built in; choose another name".to_owned());
        }
        let rights: Vec<Right> = rights.iter().map(|name| parse_right(name)).collect::<Result<_, _>>()?;
        let mut grant = Grant::of(rights);
        let lacking = PREREQUISITES.iter().find(|(right, needed)| grant.has(*right) && !grant.has(*needed));
        if let Some((right, needed)) = lacking {
            return Err(format!("rights: {right} also needs {needed}"));
        }
        if let Some(queues) = queues {
            let (work, start) = (Right::QueuesWork, Right::SessionsStart);
            if !grant.has(work) && !grant.has(start) {
                return Err(format!("queues: has no effect without the right {work} or {start}"));
            }
            if queues.is_empty() {
                return Err("queues: expected at least one, or no such setting".to_owned());
            }
            for pattern in queues {
                check_pattern(pattern).map_err(|error| format!("queues: {error}"))?;
            }
            grant = grant.on_queues(queues);
        }
        Arc::make_mut(&mut self.0).insert(name.to_owned(), grant);
        Ok(())
    }

    /// The names of all roles, in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Checks that a role exists.
    ///
    /// # Errors
    ///
    /// It does not. The error lists those that do.
    pub fn check(&self, name: &str) -> Result<(), String> {
        if let Some(pattern) = name.strip_prefix(WORKER_PREFIX) {
            return check_pattern(pattern).map_err(|error| format!("role {name:?}: {error}"));
        }
        if self.0.contains_key(name) {
            return Ok(());
        }
        let known = self.names().collect::<Vec<_>>().join(", ");
        Err(format!("unknown role {name:?}; expected {WORKER_PREFIX}QUEUE or one of {known}"))
    }

    /// All that these roles allow. An unknown one allows nothing, as an issuer also names the roles of other services.
    #[must_use]
    pub fn grant(&self, names: &[String]) -> Grant {
        let mut grant = Grant::default();
        for name in names {
            let pattern = name.strip_prefix(WORKER_PREFIX).filter(|pattern| check_pattern(pattern).is_ok());
            if let Some(pattern) = pattern {
                grant.add(&Grant::of([Right::QueuesWork]).on_queues(&[pattern.to_owned()]));
            } else if let Some(role) = self.0.get(name) {
                grant.add(role);
            }
        }
        grant
    }
}

/// The roles of an entry of `[[tokens]]`. One that is neither given a role nor a purpose has [`LEGACY`].
#[must_use]
pub fn token_roles(named: &[String], admin: bool, metrics: bool) -> Vec<String> {
    let implied =
        [(named.is_empty() && !admin && !metrics, LEGACY), (admin, CLUSTER_ADMIN), (metrics, "metrics")];
    let mut roles = named.to_vec();
    for (applies, role) in implied {
        if applies && !named.iter().any(|name| name == role) {
            roles.push(role.to_owned());
        }
    }
    roles
}

fn parse_right(name: &str) -> Result<Right, String> {
    Right::from_name(name).ok_or_else(|| {
        let all = Right::ALL.iter().map(|right| right.name());
        let resource = name.split('.').next();
        let related: Vec<&str> = all.clone().filter(|known| known.split('.').next() == resource).collect();
        let expected = if related.is_empty() { all.collect() } else { related };
        format!("rights: unknown right {name:?}; expected one of {}", expected.join(", "))
    })
}

fn check_pattern(pattern: &str) -> Result<(), String> {
    if pattern.is_empty() || pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
        return Err(format!("expected the name of a queue, or its beginning and `*`; found {pattern:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn roles_add_up_and_unknown_ones_give_nothing() {
        let roles = Roles::default();
        let grant = roles.grant(&names(&["metrics", "payroll", "backup", "worker:a*b", "worker:"]));
        assert_eq!(grant.rights().collect::<Vec<_>>(), [Right::MetricsRead, Right::BackupsCreate]);
        assert_eq!(roles.grant(&[]), Grant::default());
        assert!(roles.check("payroll").unwrap_err().contains("one of approver, auditor"));
        assert!(roles.check("worker:a*b").unwrap_err().contains("its beginning and `*`"));
    }

    #[test]
    fn the_roles_of_a_tenant_reach_no_further() {
        for role in ["viewer", "developer", "operator", "approver", "worker", "tenant-admin", LEGACY] {
            let grant = Roles::default().grant(&names(&[role]));
            assert_eq!(grant.rights().find(|right| right.is_cluster_wide()), None, "{role}");
        }
    }

    #[test]
    fn a_worker_serves_the_queues_of_its_roles() {
        let mut roles = Roles::default();
        roles.define("tester", &names(&["queues.work"]), Some(&names(&["test"]))).unwrap();
        let grant = roles.grant(&names(&["worker:build-*", "tester", "viewer"]));
        let served = ["build-", "build-arm", "test", "build", "tests", "deploy"].map(|of| grant.serves(of));
        assert_eq!(served, [true, true, true, false, false, false]);
        assert!(roles.grant(&names(&["worker"])).serves("deploy"));
        assert!(!roles.grant(&names(&["operator"])).serves("deploy"));
    }

    #[test]
    fn only_a_token_without_roles_is_legacy() {
        assert_eq!(token_roles(&[], false, false), [LEGACY]);
        assert_eq!(token_roles(&[], false, true), ["metrics"]);
        assert_eq!(token_roles(&[], true, false), [CLUSTER_ADMIN]);
        assert_eq!(token_roles(&names(&["viewer"]), false, true), ["viewer", "metrics"]);
    }

    #[test]
    fn a_wrong_role_is_explained() {
        let refusal = |name: &str, rights: &[&str], queues: Option<&[&str]>| {
            Roles::default().define(name, &names(rights), queues.map(names).as_deref()).unwrap_err()
        };
        assert!(refusal("viewer", &[], None).contains("built in"));
        assert!(refusal("worker:a", &[], None).contains("expected a name"));
        assert!(refusal("a", &["memory.drop"], None).ends_with("one of memory.read, memory.write"));
        assert!(refusal("a", &["memory.write"], None).ends_with("also needs memory.read"));
        assert!(refusal("a", &["sessions.read"], Some(&["q"])).contains("no effect"));
        assert!(refusal("a", &["queues.work"], Some(&[])).contains("at least one"));
        assert!(refusal("a", &["queues.work"], Some(&["*-arm"])).contains("found \"*-arm\""));
    }
}
