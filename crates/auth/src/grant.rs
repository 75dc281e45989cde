//! What a set of roles allows.

use api::Right;

const _: () = assert!(Right::ALL.len() <= u64::BITS as usize);

/// Rights, and the queues to which they apply. The default allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grant {
    rights: u64,
    /// Names of queues. A final `*` stands for any rest.
    queues: Vec<String>,
    /// The queues on which it may start a task without a workflow, in the same form.
    start_queues: Vec<String>,
}

impl Grant {
    /// These rights. If `queues.work` is among them, it applies to all queues.
    pub fn of(rights: impl IntoIterator<Item = Right>) -> Self {
        let mut grant = Self::default();
        for right in rights {
            grant.rights |= bit(right);
        }
        if grant.has(Right::QueuesWork) {
            grant.queues.push("*".to_owned());
        }
        grant
    }

    /// Confines `queues.work` to the queues that match a pattern, and extends `sessions.start` to them.
    pub(crate) fn on_queues(self, queues: &[String]) -> Self {
        let with = |right| if self.has(right) { queues.to_vec() } else { Vec::new() };
        Self { queues: with(Right::QueuesWork), start_queues: with(Right::SessionsStart), ..self }
    }

    /// Only those of these rights that it has. It serves no queue, and starts tasks where it did.
    pub(crate) fn within(&self, rights: impl IntoIterator<Item = Right>) -> Self {
        let start_queues =
            if self.has(Right::WorkflowsApply) { vec!["*".to_owned()] } else { self.start_queues.clone() };
        Self { rights: self.rights & Self::of(rights).rights, queues: Vec::new(), start_queues }
    }

    /// Adds all that another one allows.
    pub(crate) fn add(&mut self, other: &Self) {
        self.rights |= other.rights;
        self.queues.extend(other.queues.iter().cloned());
        self.start_queues.extend(other.start_queues.iter().cloned());
    }

    /// Whether it includes a right.
    #[must_use]
    pub fn has(&self, right: Right) -> bool {
        self.rights & bit(right) != 0
    }

    /// Its rights, in the order of [`Right::ALL`].
    pub fn rights(&self) -> impl Iterator<Item = Right> {
        Right::ALL.iter().copied().filter(|right| self.has(*right))
    }

    /// The patterns of the queues that it may serve.
    #[must_use]
    pub fn queues(&self) -> &[String] {
        &self.queues
    }

    /// Whether it may serve every queue.
    #[must_use]
    pub fn serves_all(&self) -> bool {
        self.queues.iter().any(|pattern| pattern == "*")
    }

    /// Whether it may serve a queue.
    #[must_use]
    pub fn serves(&self, queue: &str) -> bool {
        is_among(&self.queues, queue)
    }

    /// The patterns of the queues that its roles name for starts.
    pub(crate) fn start_queues(&self) -> &[String] {
        &self.start_queues
    }

    /// Whether it may start a task on a queue without a workflow. Whoever may apply one could write that task into it.
    pub(crate) fn starts_on(&self, queue: &str) -> bool {
        self.has(Right::WorkflowsApply) || is_among(&self.start_queues, queue)
    }
}

fn is_among(patterns: &[String], queue: &str) -> bool {
    patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => queue.starts_with(prefix),
        None => queue == pattern,
    })
}

const fn bit(right: Right) -> u64 {
    1 << right as u32
}
