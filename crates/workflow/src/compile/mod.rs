//! Compiles a document to a definition.

mod admission;
mod conversation;
pub(crate) mod scope;
mod size;
mod uses;
mod width;

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
};

use ids::Digest;
use machine::{Backoff, Block, Definition, Feature, Node, NodeKind, Recover, Retry, SessionLimits, limits};
use scope::{Order, Scope, When};
use sha2::Digest as _;
pub use uses::Uses;

use crate::{
    Spec, Task,
    diagnostics::{Diagnostics, Error, Errors, Position},
    document::{self, Document, Step},
    duration,
    edits::Edits,
    expression::Expression,
    references::{References, steps_used},
    steps::Action,
    tree::{Read as _, Reader, Text},
};

/// Part of every definition's digest: when the compiler changes, so do the digests.
const COMPILER: &str = "orchestra.workflow.1\n";
/// Default timeout of one attempt of an agent, in milliseconds. It leaves time for the next provider after one has been
/// silent for as long as a model may reason.
const AGENT_TIMEOUT_MS: u64 = 1_800_000;
/// Default timeout of one attempt of an HTTP request or of a call to an MCP server, in milliseconds.
const CALL_TIMEOUT_MS: u64 = 60_000;

/// Maximum number of warnings about one workflow.
const WARNINGS_MAX: usize = 50;

/// The digest of the definition that a source compiles to.
///
/// ```
/// let source = workflow::task("emails");
/// assert_eq!(workflow::digest(&source), workflow::compile("emails", &source).unwrap().hash);
/// ```
#[must_use]
pub fn digest(source: &str) -> Digest {
    Digest(sha2::Sha256::new().chain_update(COMPILER).chain_update(source).finalize().into())
}

/// Compiles a workflow.
///
/// ```
/// let source = "name: greet\nsteps:\n  - {id: hello, value: input.name}\n";
/// assert_eq!(workflow::compile("greet.yaml", source).unwrap().nodes.len(), 1);
///
/// let errors = workflow::compile("greet.yaml", &source.replace("input.name", "steps.bye.output")).unwrap_err();
/// assert_eq!((errors.len(), errors[0].line), (1, 3));
/// ```
///
/// # Errors
///
/// All errors, with their positions in the source. If the source is not valid YAML, only that is reported.
pub fn compile(file: &str, source: &str) -> Result<Definition, Errors> {
    compile_with(file, source, None, None)
}

/// What a workflow does that is valid, but probably not meant.
///
/// ```
/// let source = "name: pay\nsteps:
///   - {id: amount, value: input}
///   - {id: checked, wait: {approval: amount}}
///   - {id: pay, task: {queue: bank, input: steps.amount.output}}";
/// assert_eq!(workflow::warnings("pay.yaml", source)[0].line, 5);
/// ```
#[must_use]
pub fn warnings(file: &str, source: &str) -> Vec<Error> {
    let warnings = Diagnostics::new(file);
    let is_valid = compile_with(file, source, Some(&warnings), None).is_ok();
    let found = warnings.into_result(Some(())).err().filter(|_| is_valid);
    found.map(|found| found.iter().take(WARNINGS_MAX).cloned().collect()).unwrap_or_default()
}

fn compile_with(
    file: &str,
    source: &str,
    warnings: Option<&Diagnostics<'_>>,
    uses: Option<&RefCell<Uses>>,
) -> Result<Definition, Errors> {
    let diagnostics = Diagnostics::new(file);
    if source.len() > limits::VALUE_BYTES_MAX * 4 {
        let message = format!("a workflow can have at most {} bytes", limits::VALUE_BYTES_MAX * 4);
        diagnostics.add(Position::default(), message);
        return diagnostics.into_result(None);
    }
    let reader = Reader { source, diagnostics: &diagnostics };
    let document = document::parse(reader).and_then(|tree| Document::read(&tree, reader));
    let definition = document.map(|document| {
        let compiler = Compiler {
            diagnostics: &diagnostics,
            warnings,
            uses,
            default_retry: Retry {
                attempts_max: 3,
                backoff: Backoff::Exponential,
                delay_ms: 1_000,
                delay_max_ms: 60_000,
                jitter_permille: 200,
            },
            blocks: Vec::new(),
            nodes: Vec::new(),
            positions: Vec::new(),
            level_min: Cell::new(0),
            reads_error: Cell::new(false),
            extends_templates: Cell::new(false),
            conversation: None,
            is_conversation_joined: Cell::new(false),
            inputs: document.inputs.as_ref().map(|inputs| inputs.keys().map(String::as_str).collect()),
        };
        compiler.document(source, &document)
    });
    diagnostics.into_result(definition)
}

/// Continues after an error, with a placeholder for the invalid part.
pub(crate) struct Compiler<'a> {
    pub(crate) diagnostics: &'a Diagnostics<'a>,
    /// `None` unless somebody reads them.
    warnings: Option<&'a Diagnostics<'a>>,
    /// `None` unless somebody reads them.
    uses: Option<&'a RefCell<Uses>>,
    default_retry: Retry,
    blocks: Vec<Block>,
    nodes: Vec<Node>,
    /// Where the id of each node is.
    positions: Vec<Position>,
    level_min: Cell<u32>,
    /// Whether a text uses the variable `error`.
    reads_error: Cell<bool>,
    /// Whether a text uses what templates have beyond their library.
    pub(crate) extends_templates: Cell<bool>,
    conversation: Option<crate::ConversationSettings>,
    /// Whether an agent takes part in the conversation.
    is_conversation_joined: Cell<bool>,
    /// The names of the workflow's inputs in sorted order, if it declares any.
    inputs: Option<Vec<&'a str>>,
}

impl Compiler<'_> {
    /// Notes that the workflow uses something that came with a feature level. See [`Definition::level_min`].
    pub(crate) fn requires_level(&self, level: u32) {
        self.level_min.set(self.level_min.get().max(level));
    }

    /// Parses a duration of the workflow to milliseconds.
    pub(crate) fn duration_ms(&self, text: &str) -> Option<u64> {
        let ms = duration::duration_ms(text)?;
        if !duration::is_whole(text) {
            self.requires_level(Feature::FractionalDurations.level());
        }
        Some(ms)
    }

    fn document(mut self, source: &str, document: &Document) -> Definition {
        self.name(&document.name, "the workflow's name");
        for (name, input) in document.inputs.iter().flatten() {
            let has_valid_start = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
            if !has_valid_start || !name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_') {
                let message = format!(
                    "invalid input name {name:?}: expected a letter followed by letters, digits or _"
                );
                self.diagnostics.add(input.at, message);
            }
            if let Some(default) = input.default.as_ref().filter(|default| !input.kind.accepts(default)) {
                let message = format!("input `{name}`: expected {} as default, found {default}", input.kind);
                self.diagnostics.add(input.at, message);
            }
        }
        if let Some(retry) = &document.retry {
            self.default_retry = self.retry(retry);
        }
        if let Some(conversation) = &document.admission.conversation {
            self.begin_conversation(conversation);
        }
        self.block(&document.steps, &Scope::default(), 1);
        self.admission(&document.admission);
        if self.reads_error.get() || self.extends_templates.get() || document.has_profiles {
            self.requires_level(4);
        }
        if let Some(level) = document.exposure_level {
            self.requires_level(level);
            if document.name.value.starts_with("orchestra_") {
                let message = "names that begin with `orchestra_` are those of the MCP server's own tools";
                self.diagnostics.add(document.name.at, message);
            }
        }
        let limits = &document.limits;
        if limits.on_exceeded.is_some() {
            self.requires_level(4);
        }
        self.key_budget(limits);
        let (tokens, cost_microusd) =
            if limits.are_per_key() { (0, 0) } else { (limits.tokens, limits.cost_microusd()) };
        let bytes = limits.size.as_ref().map_or(0, |size| self.session_size(size));
        let definition = Definition {
            hash: digest(source),
            name: document.name.value.clone(),
            source: source.to_owned(),
            limits: SessionLimits {
                steps: limits.steps,
                tokens,
                cost_microusd,
                iterations: limits.iterations,
                duration_ms: self.duration_or(limits.duration.as_ref(), 0),
                bytes,
                on_exceeded: limits.on_exceeded,
                decide_within_ms: self.duration_or(limits.decide_within.as_ref(), 0),
            },
            retention_ms: self.retention_ms(document.retention.as_ref()),
            level_min: self.level_min.get(),
            blocks: self.blocks,
            nodes: self.nodes,
        };
        if self.diagnostics.is_empty()
            && let Err(invalid) = definition.check()
        {
            self.diagnostics.add(Position::default(), format!("invalid workflow: {invalid:?}"));
        }
        if self.diagnostics.is_empty() {
            let (width, limit) = (width::of_block(&definition, 0), limits::WIDTH_MAX);
            if width > limit {
                let message =
                    format!("up to {width} steps can run at once, the limit is {limit}: lower `parallel`");
                self.diagnostics.add(document.name.at, message);
            }
        }
        if let Some(warnings) = self.warnings.filter(|_| self.diagnostics.is_empty()) {
            for (node, warning) in Edits::new(&definition).warnings() {
                warnings.add(self.positions[usize::from(node)], format!("warning: {warning}"));
            }
        }
        definition
    }

    /// The default stands for a workflow that sets none, whose dead letters stay. So no setting yields that number.
    fn retention_ms(&self, set: Option<&Text>) -> u64 {
        let ms = self.duration_or(set, limits::RETENTION_MS_DEFAULT);
        ms + u64::from(set.is_some() && ms == limits::RETENTION_MS_DEFAULT)
    }

    pub(crate) fn name(&self, name: &Text, what: &str) {
        let mut chars = name.value.chars();
        let has_valid_start = chars.next().is_some_and(|char| char.is_ascii_alphabetic() || char == '_');
        let has_valid_rest = chars.all(|char| char.is_ascii_alphanumeric() || char == '_' || char == '-');
        if !has_valid_start || !has_valid_rest || name.value.len() > limits::NAME_BYTES_MAX {
            let message = format!(
                "{what} must be a letter followed by letters, digits, _ or -, at most {} in all; found {:?}",
                limits::NAME_BYTES_MAX,
                name.value.chars().take(40).collect::<String>()
            );
            self.diagnostics.add(name.at, message);
        }
    }

    /// Compiles a list of steps. Returns the number of its block.
    pub(crate) fn block(&mut self, steps: &[Step], outer: &Scope<'_>, depth: usize) -> u16 {
        let Some(first) = steps.first() else { return 0 };
        if depth > limits::NESTING_MAX {
            let message = format!("steps can be nested at most {} deep", limits::NESTING_MAX);
            self.diagnostics.add(first.id.at, message);
            return 0;
        }
        if self.nodes.len() + steps.len() > limits::NODES_MAX {
            let message = format!("more than {} steps in the workflow", limits::NODES_MAX);
            self.diagnostics.add(first.id.at, message);
            return 0;
        }
        let block = to_u16(self.blocks.len());
        let first = self.nodes.len();
        let nodes = to_u16(first)..to_u16(first + steps.len());
        self.blocks.push(Block { nodes: nodes.collect() });
        let mut indices = HashMap::with_capacity(steps.len());
        for (index, Step { id, .. }) in steps.iter().enumerate() {
            self.name(id, "a step's id");
            if id.value.contains('-') {
                let message = "a step's id must not contain `-`, which is a minus in expressions";
                self.diagnostics.add(id.at, message);
            }
            if indices.insert(id.value.as_str(), index).is_some() {
                self.diagnostics.add(id.at, format!("duplicate step id `{}`", id.value));
            }
            self.nodes.push(placeholder(&id.value, block));
            self.positions.push(id.at);
        }
        let after = self.edges(steps, first, &indices);
        let order = Order::of(to_u16(first), indices, after);
        if let Some(cycle) = order.cycle() {
            let names: Vec<_> =
                cycle.iter().chain(cycle.first()).map(|&at| steps[at].id.value.as_str()).collect();
            let message = format!("dependency cycle: {}", names.join(" → "));
            self.diagnostics.add(steps[cycle[0]].id.at, message);
        }
        for (index, step) in steps.iter().enumerate() {
            let scope = outer.inside(&order, When::Before(index));
            self.step(first + index, step, &scope, depth);
        }
        block
    }

    /// Connects the steps of a list. Returns the positions of the steps that each one waits for.
    ///
    /// A step waits for those in its `after`, or by default for the one before it.
    fn edges(&mut self, steps: &[Step], first: usize, indices: &HashMap<&str, usize>) -> Vec<Vec<usize>> {
        let mut edges = Vec::with_capacity(steps.len());
        for (index, step) in steps.iter().enumerate() {
            let (mut after, mut listed) = (Vec::new(), HashSet::new());
            if step.after.is_none() {
                after.extend(index.checked_sub(1));
            }
            for name in step.after.iter().flatten() {
                match indices.get(name.value.as_str()) {
                    Some(&before) => after.extend(listed.insert(before).then_some(before)),
                    None => {
                        let unknown = self.diagnostics.unknown("step", &name.value, indices.keys().copied());
                        let message = format!("after: {unknown}; expected a step of the same list");
                        self.diagnostics.add(name.at, message);
                    }
                }
            }
            for &before in &after {
                self.nodes[first + before].next.push(to_u16(first + index));
            }
            self.nodes[first + index].after = after.iter().map(|&before| to_u16(first + before)).collect();
            edges.push(after);
        }
        edges
    }

    fn step(&mut self, number: usize, step: &Step, scope: &Scope<'_>, depth: usize) {
        if self.diagnostics.has_enough() {
            return;
        }
        if let Some(when) = &step.when {
            self.expression(when, scope);
        }
        let Some(action) = &step.action else { return };
        let (kind, task) = action.compile(self, scope, depth);
        debug_assert_eq!(kind.changes_other_systems(), changes_other_systems(&task), "{kind:?}");
        // The steps of a child have had their attempts, and another child would pay for all of them again.
        let attempts_max = if kind == NodeKind::Child { 1 } else { self.default_retry.attempts_max };
        let default_retry = Retry { attempts_max, ..self.default_retry };
        let retry = step.retry.as_ref().map_or(default_retry, |retry| self.retry(retry));
        let recover = step.recover.as_ref().map(|recover| Recover {
            block: self.block(&recover.steps, &scope.of_recovery(), depth + 1),
            attempts_max: recover.max_attempts,
        });
        let default_timeout = default_timeout_ms(&task);
        let timeout_ms = self.duration_or(step.timeout.as_deref(), default_timeout.unwrap_or(0));
        if let Some(timeout) = step.timeout.as_ref().filter(|_| default_timeout.is_none()) {
            let message = "only agent, task, child, http and mcp steps have a `timeout`; for a wait, set it inside `wait`";
            self.diagnostics.add(timeout.at, message);
        }
        let resources = if let Action::Task(task) = action { task.resources } else { None };
        if resources.is_some() {
            self.requires_level(4);
        }
        let conversation =
            if let Action::Task(task) = action { self.take_turn(task.conversation) } else { None };
        let spec =
            Spec { when: step.when.as_ref().map(|when| when.value.clone()), task, resources, conversation };
        let node = &mut self.nodes[number];
        node.conditional = spec.when.is_some();
        node.retry = retry;
        node.recover = recover;
        node.timeout_ms = timeout_ms;
        node.kind = kind;
        node.role = if let Task::Agent(agent) = &spec.task { Some(agent.role.as_str().into()) } else { None };
        node.spec = serde_json::to_string(&spec).unwrap_or_default();
    }

    pub(crate) fn expression(&self, text: &Text, scope: &Scope<'_>) {
        let references = Expression::parse(&text.value).map(|expression| expression.references());
        self.references(text, "expression", references, scope);
    }

    pub(crate) fn references(
        &self,
        text: &Text,
        what: &str,
        found: Result<References, String>,
        scope: &Scope<'_>,
    ) {
        let errors = match found {
            Ok(found) => {
                self.reads_error.set(self.reads_error.get() || found.error);
                self.extends_templates.set(self.extends_templates.get() || found.extensions);
                // The leader finds the steps with a text search.
                let used = steps_used(&text.value);
                let missed = found.steps.iter().find(|step| used.binary_search(&step.as_str()).is_err());
                let missed = missed.map(|step| format!("write step `{step}` as `steps.{step}`"));
                missed
                    .into_iter()
                    .chain(scope.errors(found, self.inputs.as_deref(), self.diagnostics))
                    .collect()
            }
            Err(reason) => vec![reason],
        };
        for error in errors {
            self.diagnostics.add(text.at, format!("{what}: {error}"));
        }
    }

    fn retry(&self, retry: &document::Retry) -> Retry {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be in 0..=1")]
        let jitter_permille = (retry.jitter * 1000.0).round() as u16;
        Retry {
            attempts_max: retry.max_attempts,
            backoff: retry.backoff,
            delay_ms: self.duration_or(retry.delay.as_ref(), 1_000),
            delay_max_ms: self.duration_or(retry.max_delay.as_ref(), 60_000),
            jitter_permille,
        }
    }

    pub(crate) fn duration_or(&self, text: Option<&Text>, default: u64) -> u64 {
        let Some(text) = text else { return default };
        self.duration_ms(&text.value).unwrap_or_else(|| {
            let message =
                format!("expected a duration such as 500ms, 30s, 5m, 2h or 7d; found {:?}", text.value);
            self.diagnostics.add(text.at, message);
            default
        })
    }
}

/// Whether a retry must not run a completed step again. The machine reads that from the [`NodeKind`], which must agree.
const fn changes_other_systems(task: &Task) -> bool {
    match task {
        Task::External(_) | Task::Child { .. } | Task::Http(_) | Task::Mcp(_) => true,
        Task::Agent(_)
        | Task::Value(_)
        | Task::Template(_)
        | Task::Branch(_)
        | Task::Map(_)
        | Task::Batches { .. }
        | Task::Loop(_)
        | Task::Memory(_)
        | Task::Nothing => false,
    }
}

/// The timeout of a step that sets none; 0 for no limit. `None` if it may not set one.
const fn default_timeout_ms(task: &Task) -> Option<u64> {
    match task {
        Task::Agent(_) => Some(AGENT_TIMEOUT_MS),
        Task::Http(_) | Task::Mcp(_) => Some(CALL_TIMEOUT_MS),
        Task::External(_) | Task::Child { .. } => Some(0),
        Task::Value(_)
        | Task::Template(_)
        | Task::Branch(_)
        | Task::Map(_)
        | Task::Batches { .. }
        | Task::Loop(_)
        | Task::Memory(_)
        | Task::Nothing => None,
    }
}

fn placeholder(name: &str, block: u16) -> Node {
    Node {
        name: name.to_owned(),
        block,
        after: Vec::new(),
        next: Vec::new(),
        conditional: false,
        retry: Retry {
            attempts_max: 1,
            backoff: Backoff::Constant,
            delay_ms: 0,
            delay_max_ms: 0,
            jitter_permille: 0,
        },
        recover: None,
        timeout_ms: 0,
        kind: NodeKind::Work,
        spec: String::new(),
        role: None,
    }
}

/// Converts the number of a node or block. It fits: nodes are limited to [`limits::NODES_MAX`], with a few blocks
/// each.
fn to_u16(number: usize) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}
