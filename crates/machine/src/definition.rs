//! Compiled workflows: what the machine needs to decide which step is next.
//!
//! A definition is a tree of blocks; within a block, nodes depend on one another (`after`). Prompts and conditions
//! are text in `spec` that only the leader reads.

use alloc::{boxed::Box, string::String, sync::Arc, vec, vec::Vec};

use ids::Digest;

use crate::{ApprovalRule, OnExceeded, limits};

/// A compiled workflow, addressed by the digest of its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Definition {
    /// SHA-256 over the source and the compiler's version.
    pub hash: Digest,
    /// Workflow name from the source.
    pub name: String,
    /// The source, as it was applied.
    pub source: String,
    /// All blocks; block 0 is the session's root block.
    pub blocks: Vec<Block>,
    /// All nodes of all blocks.
    pub nodes: Vec<Node>,
    /// Budget limits of its sessions.
    pub limits: SessionLimits,
    /// Retention of ended sessions, in milliseconds. Exactly [`limits::RETENTION_MS_DEFAULT`] if the source sets none.
    pub retention_ms: u64,
    /// Feature level that its keys need, beyond what the kinds of its nodes show; 0 for none. A leader of an older
    /// release would ignore them.
    pub level_min: u32,
}

/// A group of steps that is activated as a unit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Block {
    /// Its nodes, in source order. The output of the last one is the output of the block.
    pub nodes: Vec<u16>,
}

/// A step as defined in the workflow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Name, unique in its block.
    pub name: String,
    /// The block it belongs to.
    pub block: u16,
    /// Predecessors: the nodes of its block that it waits for.
    pub after: Vec<u16>,
    /// Successors: the inverse of `after`.
    pub next: Vec<u16>,
    /// Whether the leader must first evaluate whether the step runs at all.
    pub conditional: bool,
    /// Retry policy.
    pub retry: Retry,
    /// Recovery once no retry is left.
    pub recover: Option<Recover>,
    /// Timeout of one attempt, in milliseconds; 0 for none.
    pub timeout_ms: u64,
    /// What it does.
    pub kind: NodeKind,
    /// Prompts, conditions and expressions (JSON), read only by the leader.
    pub spec: String,
    /// The role of an agent. It is not stored, but derived from `spec`.
    pub role: Option<Arc<str>>,
}

/// What a step does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeKind {
    /// Work that yields a value: a model's answer, an evaluated expression.
    Work,
    /// Work done by a worker outside the cluster, which yields a value.
    Task {
        /// Queue that its workers serve.
        queue: String,
    },
    /// Runs the block of the first case whose condition holds.
    Branch {
        /// Cases, in source order.
        cases: Vec<Case>,
        /// Block to run if no case holds.
        otherwise: Option<u16>,
    },
    /// Runs several blocks in parallel and ends when all have ended.
    Fork {
        /// Name and block of each branch.
        branches: Vec<(String, u16)>,
    },
    /// Runs a block for every item of a list.
    Map {
        /// The block.
        block: u16,
        /// Items in flight at once.
        parallel: u16,
        /// Effect of a failed item on the map.
        on_failure: OnFailure,
    },
    /// Repeats a block until a condition holds.
    Loop {
        /// The block.
        block: u16,
        /// Maximum number of iterations.
        iterations_max: u32,
        /// Whether running out of iterations is a failure.
        fail_when_exhausted: bool,
        /// Whether it counts as a recovery from its first check that fails: from its start if it is conditional, and
        /// otherwise from its second iteration. Since feature level 5.
        repairs: bool,
    },
    /// Waits for a timer, a signal or an approval.
    Wait(Wait),
    /// Calls a model, runs the tools it requests and calls it again with their results, until it answers. Since
    /// feature level 3.
    Agent {
        /// Name and block of each tool.
        tools: Vec<(String, u16)>,
        /// Maximum number of model turns.
        turns_max: u16,
        /// Tool calls in flight at once.
        parallel: u16,
    },
    /// Work that uses agent memory and yields a value. Since feature level 3.
    Memory,
    /// Runs another workflow as a session of its own, and yields its output. Since feature level 4.
    Child,
    /// Work of the leader that has effects outside the cluster and yields a value. Since feature level 4.
    Call,
}

impl NodeKind {
    /// Whether it may use agent memory, which without `[mesh]` only the home region has. What a child uses is known
    /// only when it starts, and then it cannot go to another region.
    #[must_use]
    pub const fn needs_home_region(&self) -> bool {
        match self {
            Self::Memory | Self::Child => true,
            Self::Work
            | Self::Task { .. }
            | Self::Branch { .. }
            | Self::Fork { .. }
            | Self::Map { .. }
            | Self::Loop { .. }
            | Self::Wait(_)
            | Self::Agent { .. }
            | Self::Call => false,
        }
    }

    /// Whether it may change another system, so that a retry must not run it again once it has completed.
    #[must_use]
    pub const fn changes_other_systems(&self) -> bool {
        match self {
            Self::Task { .. } | Self::Call | Self::Child => true,
            Self::Work
            | Self::Branch { .. }
            | Self::Fork { .. }
            | Self::Map { .. }
            | Self::Loop { .. }
            | Self::Wait(_)
            | Self::Agent { .. }
            | Self::Memory => false,
        }
    }
}

/// A case of a branch. Its condition is in the node's `spec`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Case {
    /// The block to run.
    pub block: u16,
}

/// What a wait step waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// A span of time.
    Timer {
        /// Milliseconds.
        for_ms: u64,
    },
    /// A signal by name.
    Signal {
        /// The name.
        name: String,
        /// Milliseconds until the step fails; 0 for never.
        timeout_ms: u64,
    },
    /// A person's decision.
    Approval {
        /// Node of the same block whose output is up for approval. If approved, it becomes this step's output.
        subject: Option<u16>,
        /// Who may decide; `None` for anybody. Since feature level 4.
        by: Option<Box<ApprovalRule>>,
        /// Milliseconds until the step fails; 0 for never.
        timeout_ms: u64,
    },
}

/// Effect of a failed item on its map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    /// The map fails.
    Fail,
    /// The other items continue; the failed item's output is its error.
    Continue,
}

/// Retry policy of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    /// Maximum number of attempts, including the first.
    pub attempts_max: u32,
    /// How the delay grows.
    pub backoff: Backoff,
    /// The first delay, in milliseconds.
    pub delay_ms: u64,
    /// The longest delay, in milliseconds.
    pub delay_max_ms: u64,
    /// Maximum jitter in either direction, in 1/1000 of the delay. The leader draws the random number.
    pub jitter_permille: u16,
}

/// How the delay between attempts grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backoff {
    /// `delay`
    Constant,
    /// `delay × n`
    Linear,
    /// `delay × 2^(n−1)`
    Exponential,
}

/// Recovery of a step that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Recover {
    /// The block. Its output becomes the step's.
    pub block: u16,
    /// Maximum number of recoveries.
    pub attempts_max: u32,
}

/// Budget limits of a session. 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SessionLimits {
    /// Steps started, excluding retries. Since feature level 5, 0 means [`crate::limits::SESSION_STEPS_DEFAULT`].
    pub steps: u32,
    /// Tokens sent and received by all model calls.
    pub tokens: u64,
    /// Cost in millionths of a US dollar.
    pub cost_microusd: u64,
    /// Iterations of all loops together.
    pub iterations: u32,
    /// Milliseconds from start to end.
    pub duration_ms: u64,
    /// Bytes of all values; since feature level 4. Here 0 means [`crate::limits::SESSION_BYTES_DEFAULT`].
    pub bytes: u64,
    /// What happens at a limit. `None` stops as well, but checks less often. Since feature level 4.
    pub on_exceeded: Option<OnExceeded>,
    /// Milliseconds that a paused session waits for a decision; 0 for [`limits::DECIDE_MS_DEFAULT`]. Since feature
    /// level 4.
    pub decide_within_ms: u64,
}

impl Retry {
    /// The delay in milliseconds after `failed` failed attempts. `random` is in `0..=1000`.
    #[must_use]
    pub fn delay_ms(&self, failed: u32, random: u16) -> u64 {
        let grown = match self.backoff {
            Backoff::Constant => self.delay_ms,
            Backoff::Linear => self.delay_ms.saturating_mul(u64::from(failed)),
            Backoff::Exponential => {
                let doublings = failed.saturating_sub(1).min(62);
                self.delay_ms.saturating_mul(1u64 << doublings)
            }
        };
        let delay = grown.min(self.delay_max_ms);
        let spread = delay / 1000 * u64::from(self.jitter_permille)
            + delay % 1000 * u64::from(self.jitter_permille) / 1000;
        // From delay − spread (random 0) to delay + spread (random 1000).
        (delay - spread.min(delay))
            .saturating_add(spread.saturating_mul(2) * u64::from(random.min(1000)) / 1000)
    }
}

/// Why a definition is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invalid {
    /// More nodes than [`limits::NODES_MAX`].
    TooManyNodes(usize),
    /// A reference to a node or block that does not exist, or to a node of another block. Holds the referring
    /// node, or the missing node itself if a block lists it.
    Dangling(u16),
    /// A dependency cycle, in order.
    Cycle(Vec<u16>),
    /// A block without nodes.
    EmptyBlock(u16),
    /// Blocks nested deeper than [`limits::NESTING_MAX`].
    TooDeep(u16),
}

impl Definition {
    /// Whether its source has anything that came with level 4 or later. Only then do its texts get what that level has
    /// added to them, such as the variable `error`: in an older workflow, the same text means something else.
    #[must_use]
    pub const fn uses_level_4(&self) -> bool {
        self.level_min >= 4
    }

    /// Blocks that a node runs, including its recovery block.
    #[must_use]
    pub fn blocks_of(&self, node: u16) -> Vec<u16> {
        let Some(node) = self.nodes.get(usize::from(node)) else { return Vec::new() };
        let mut blocks = match &node.kind {
            NodeKind::Work
            | NodeKind::Memory
            | NodeKind::Child
            | NodeKind::Call
            | NodeKind::Task { .. }
            | NodeKind::Wait(_) => Vec::new(),
            NodeKind::Branch { cases, otherwise } => {
                cases.iter().map(|case| case.block).chain(*otherwise).collect()
            }
            NodeKind::Fork { branches: named } | NodeKind::Agent { tools: named, .. } => {
                named.iter().map(|(_, block)| *block).collect()
            }
            NodeKind::Map { block, .. } | NodeKind::Loop { block, .. } => vec![*block],
        };
        blocks.extend(node.recover.map(|recover| recover.block));
        blocks
    }

    /// Checks the structure: all references are valid, there are no cycles, and depth and size are within limits.
    ///
    /// # Errors
    ///
    /// The first problem found and where it is.
    pub fn check(&self) -> Result<(), Invalid> {
        if self.nodes.len() > limits::NODES_MAX {
            return Err(Invalid::TooManyNodes(self.nodes.len()));
        }
        for (number, block) in (0u16..).zip(&self.blocks) {
            if block.nodes.is_empty() {
                return Err(Invalid::EmptyBlock(number));
            }
            if let Some(&node) = block.nodes.iter().find(|&&node| usize::from(node) >= self.nodes.len()) {
                return Err(Invalid::Dangling(node));
            }
        }
        for (number, node) in (0u16..).zip(&self.nodes) {
            let in_block = |other: &u16| {
                self.nodes.get(usize::from(*other)).is_some_and(|other| other.block == node.block)
            };
            let blocks_exist =
                self.blocks_of(number).iter().all(|&block| usize::from(block) < self.blocks.len());
            if !node.after.iter().chain(&node.next).all(in_block) || !blocks_exist {
                return Err(Invalid::Dangling(number));
            }
        }
        for block in &self.blocks {
            self.check_acyclic(block)?;
        }
        self.check_depth()
    }

    /// Kahn's algorithm: if nodes remain when none is ready, they contain a cycle.
    fn check_acyclic(&self, block: &Block) -> Result<(), Invalid> {
        let mut remaining: alloc::collections::BTreeMap<u16, usize> =
            block.nodes.iter().map(|&node| (node, self.nodes[usize::from(node)].after.len())).collect();
        let mut ready: Vec<u16> =
            remaining.iter().filter(|(_, count)| **count == 0).map(|(node, _)| *node).collect();
        while let Some(node) = ready.pop() {
            remaining.remove(&node);
            for next in &self.nodes[usize::from(node)].next {
                if let Some(count) = remaining.get_mut(next) {
                    *count = count.saturating_sub(1);
                    if *count == 0 {
                        ready.push(*next);
                    }
                }
            }
        }
        let Some((&start, _)) = remaining.first_key_value() else { return Ok(()) };
        // Every remaining node waits for another remaining one, so following those edges must reach a node twice.
        let mut path = vec![start];
        loop {
            let last = path[path.len() - 1];
            let Some(&before) =
                self.nodes[usize::from(last)].after.iter().find(|node| remaining.contains_key(node))
            else {
                return Err(Invalid::Cycle(path));
            };
            if let Some(at) = path.iter().position(|&node| node == before) {
                path.drain(..at);
                path.reverse();
                return Err(Invalid::Cycle(path));
            }
            path.push(before);
        }
    }

    fn check_depth(&self) -> Result<(), Invalid> {
        let mut level = vec![0u16];
        for _ in 0..limits::NESTING_MAX {
            level = level
                .iter()
                .flat_map(|&block| self.blocks.get(usize::from(block)).map(|block| block.nodes.as_slice()))
                .flatten()
                .flat_map(|&node| self.blocks_of(node))
                .collect();
            if level.is_empty() {
                return Ok(());
            }
        }
        let owner = (0u16..).zip(&self.nodes).find(|(number, _)| self.blocks_of(*number).contains(&level[0]));
        Err(Invalid::TooDeep(owner.map_or(0, |(number, _)| number)))
    }

    pub(crate) fn node(&self, node: u16) -> &Node {
        &self.nodes[usize::from(node)]
    }
}
