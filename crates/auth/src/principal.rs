//! The authenticated sender of a request, and its rights.

use std::sync::Arc;

use api::{ApiError, Result, Right, error};

use crate::{CLUSTER_ADMIN, Grant, Scope};

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The tenant whose data it sees.
    pub tenant: String,
    /// The numbers of the regions that may store the data of its tenant; empty for all.
    pub regions: Vec<u16>,
    /// Who it is: a person or a service. It stays the same when its credential is replaced.
    pub subject: Arc<str>,
    /// The id of the token or certificate that it presented, never the secret.
    pub credential: Arc<str>,
    /// The names of its roles.
    pub roles: Arc<[String]>,
    /// What its roles allow.
    pub grant: Grant,
    /// What else confines it, if it has presented the token for a session or a conversation.
    pub scope: Option<Arc<Scope>>,
}

impl Principal {
    /// Every client of a node without credentials: it is the tenant `default`, and may do everything.
    #[must_use]
    pub fn anybody() -> Self {
        Self {
            tenant: "default".to_owned(),
            regions: Vec::new(),
            subject: "anonymous".into(),
            credential: "none".into(),
            roles: Arc::new([CLUSTER_ADMIN.to_owned()]),
            grant: Grant::of(Right::ALL.iter().copied()),
            scope: None,
        }
    }

    /// Whether the principal has a right.
    #[must_use]
    pub fn has(&self, right: Right) -> bool {
        self.grant.has(right)
    }

    /// Checks that the principal has a right.
    ///
    /// # Errors
    ///
    /// It does not. The error names the right and the principal's roles.
    pub fn require(&self, right: Right) -> Result<()> {
        if self.has(right) {
            return Ok(());
        }
        let roles = if self.roles.is_empty() { "none".to_owned() } else { self.roles.join(", ") };
        let hint = match right {
            Right::MetricsRead => ". Metrics cover all tenants: use a token with the role `metrics`",
            _ if right.is_cluster_wide() => {
                ". It concerns all tenants: use a token with such a role, or with `admin = true` in [[tokens]]"
            }
            _ => "",
        };
        let detail = format!("this request needs the right {right}, which your roles ({roles}) lack{hint}");
        Err(ApiError::new(error::FORBIDDEN, detail))
    }

    /// Checks that the principal may serve a queue.
    ///
    /// # Errors
    ///
    /// It may not. The error says which queues it may serve.
    pub fn require_queue(&self, queue: &str) -> Result<()> {
        if self.grant.serves(queue) {
            return Ok(());
        }
        self.require(Right::QueuesWork)?;
        let detail = format!("queue {queue:?}: your roles allow only {}", self.grant.queues().join(", "));
        Err(ApiError::new(error::FORBIDDEN, detail))
    }

    /// Checks that the principal may start a task directly on a queue, where no approval of a workflow precedes it.
    ///
    /// # Errors
    ///
    /// It may not. The error says what it needs.
    pub fn require_queue_start(&self, queue: &str) -> Result<()> {
        if self.grant.starts_on(queue) {
            return Ok(());
        }
        let (apply, start) = (Right::WorkflowsApply, Right::SessionsStart);
        let detail = format!(
            "queue {queue:?}: a start without a workflow needs the right {apply}, or a role of [access_roles] \
             with {start} that names the queue in `queues`. Start an applied workflow, or ask for such a role"
        );
        Err(ApiError::new(error::FORBIDDEN, detail))
    }

    /// Checks that the principal itself has all that it wants to give to another.
    ///
    /// # Errors
    ///
    /// It lacks one of the rights or queues.
    pub fn require_grant(&self, wanted: &Grant) -> Result<()> {
        wanted.rights().try_for_each(|right| self.require(right))?;
        // `*` occurs only at the end, so a pattern that matches the text of another matches all of its queues.
        wanted.queues().iter().try_for_each(|pattern| self.require_queue(pattern))?;
        wanted.start_queues().iter().try_for_each(|pattern| self.require_queue_start(pattern))
    }

    /// Checks that the region with this number may store the data of its tenant.
    ///
    /// # Errors
    ///
    /// It may not. The error says which regions may.
    pub fn require_region(&self, region: u16) -> Result<()> {
        if self.regions.is_empty() || self.regions.contains(&region) {
            return Ok(());
        }
        let detail = format!(
            "this is region {region}, and the tenant is kept within the regions {:?}: here it can only read, cancel \
             and delete what it has",
            self.regions
        );
        Err(ApiError::new(error::WRONG_REGION, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Roles;

    #[test]
    fn nobody_gives_more_than_they_have() {
        let grant = |role: &str| Roles::default().grant(&[role.to_owned()]);
        let may_give = |own: &str, wanted: &str| {
            Principal { grant: grant(own), ..Principal::anybody() }.require_grant(&grant(wanted)).is_ok()
        };
        assert!(may_give("tenant-admin", "operator") && may_give("tenant-admin", "worker:build-*"));
        assert!(!may_give("legacy", "tenant-admin") && !may_give("tenant-admin", "auditor"));
        assert!(may_give("worker:build-*", "worker:build-arm*"));
        assert!(!may_give("worker:build-*", "worker:build*") && !may_give("worker:build-*", "worker"));
        assert!(!may_give("worker:build", "worker:build*"));
    }

    #[test]
    fn a_start_on_a_queue_needs_a_role_that_names_it_or_may_apply_workflows() {
        let (mut roles, start) = (Roles::default(), ["sessions.start".to_owned()]);
        roles.define("clerk", &start, None).unwrap();
        roles.define("builder", &start, Some(&["build-*".to_owned()])).unwrap();
        let holder = |names: &str| {
            let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
            Principal { grant: roles.grant(&names), ..Principal::anybody() }
        };
        for (names, expected) in [
            ("developer", [true, true]),
            ("builder", [true, false]),
            ("builder worker:pay", [true, false]),
            ("clerk", [false, false]),
            ("clerk worker", [false, false]),
        ] {
            let starts = ["build-arm", "pay"].map(|queue| holder(names).require_queue_start(queue).is_ok());
            assert_eq!(starts, expected, "{names}");
        }
        let builder = holder("builder");
        assert!(builder.require_queue("build-arm").is_err(), "it may not serve the queue");
        assert!(holder("clerk").require_grant(&builder.grant).is_err());
        assert!(holder("developer").require_grant(&builder.grant).is_ok());
    }
}
