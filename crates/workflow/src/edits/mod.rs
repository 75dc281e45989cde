//! How far a person's edit of an approved value reaches.
//!
//! An edited value is the output of the approval. The step that was approved keeps its own, and so do the data that it
//! was made of and whatever was computed from it. A later step that reads those would ignore the edit.

mod paths;
mod purposes;

use std::collections::{BTreeMap, BTreeSet};

use machine::{Definition, NodeKind, Wait};

use self::paths::{Path, Reads, expression_paths, reads};
pub use self::purposes::Purposes;
use crate::{Spec, Task};

/// Maximum number of places with an unedited value that are told apart. It bounds the work for each text.
const SOURCES_MAX: usize = 256;
/// Maximum number of approvals that are examined for warnings. Each reads all steps behind it.
const WARNED_APPROVALS_MAX: usize = 16;

/// What the steps behind an approval do with its value.
#[derive(Debug, Default)]
pub struct EditReach {
    /// The reads that an edit does not reach.
    pub unedited: Vec<UneditedRead>,
    /// Whether a later step or the model of a tool gets the edit.
    pub is_used: bool,
    /// Whether the edit is in the output of the session.
    pub is_output: bool,
    /// How the value relates to the arguments of the tool call around it.
    pub arguments: Option<Arguments>,
    /// The sources in the session's input: their fields, and their part of the value.
    inputs: Vec<(Vec<String>, Option<Vec<String>>)>,
}

/// How an approved value follows from the arguments of a tool.
#[derive(Debug)]
pub enum Arguments {
    /// It is the part of them to which these fields lead.
    Part(Vec<String>),
    /// It is computed from them.
    Computed,
}

/// A read of the value that was shown, behind its approval.
#[derive(Debug)]
pub struct UneditedRead {
    /// The node that reads it.
    pub node: u16,
    /// What it names, such as `arguments.amount`.
    pub path: String,
    /// The fields that lead to the part of the value on which it depends.
    pub part: Vec<String>,
}

/// A place with the value that was shown, or with something that depends on it.
#[derive(Clone, PartialEq)]
struct Source<'a> {
    path: Path<'a>,
    /// The part of the value on which it depends; `None` if it is the very value.
    part: Option<Path<'a>>,
}

impl<'a> Source<'a> {
    /// The part of the value on which a read depends, if it touches this place.
    fn part_behind(&self, read: &Path<'a>) -> Option<Path<'a>> {
        let below = || read.get(self.path.len()..).unwrap_or_default().to_vec();
        overlap(read, &self.path).then(|| self.part.clone().unwrap_or_else(below))
    }
}

/// Sources by the step or variable that has them, so that a read is compared with only those.
#[derive(Default)]
struct SourceIndex<'a>(BTreeMap<Path<'a>, Vec<Source<'a>>>);

impl<'a> SourceIndex<'a> {
    fn of(sources: &[Source<'a>]) -> Self {
        let mut index = Self::default();
        sources.iter().for_each(|source| index.add(source));
        index
    }

    fn add(&mut self, source: &Source<'a>) {
        self.0.entry(owner(&source.path).to_vec()).or_default().push(source.clone());
    }

    /// The sources that a path may touch.
    fn near(&self, path: &[&'a str]) -> &[Source<'a>] {
        self.0.get(owner(path)).map(Vec::as_slice).unwrap_or_default()
    }
}

/// The beginning of a path that names a step or a variable.
fn owner<'p, 'a>(path: &'p [&'a str]) -> &'p [&'a str] {
    path.get(..if path.first() == Some(&"steps") { 2 } else { 1 }).unwrap_or(path)
}

/// A definition with its parsed specifications.
#[derive(Debug)]
pub struct Edits<'a> {
    definition: &'a Definition,
    specs: Vec<Option<Spec>>,
    /// The node that runs each block.
    parents: BTreeMap<u16, u16>,
    /// The nodes by their block and their name.
    names: BTreeMap<(u16, &'a str), u16>,
}

impl<'a> Edits<'a> {
    /// Parses every step.
    #[must_use]
    pub fn new(definition: &'a Definition) -> Self {
        let specs = definition.nodes.iter().map(|node| Spec::parse(&node.spec).ok()).collect();
        let (mut parents, mut names, mut blocks) = (BTreeMap::new(), BTreeMap::new(), vec![0_u16]);
        // From the root, because a corrected definition also has the steps that were removed.
        while let Some(block) = blocks.pop() {
            for &node in &definition.blocks[usize::from(block)].nodes {
                names.insert((block, definition.nodes[usize::from(node)].name.as_str()), node);
                for inner in definition.blocks_of(node) {
                    parents.insert(inner, node);
                    blocks.push(inner);
                }
            }
        }
        Self { definition, specs, parents, names }
    }

    /// What the author should know of the first approvals, by the node that it concerns.
    pub(crate) fn warnings(&self) -> BTreeSet<(u16, String)> {
        let reaches =
            (0..).take(self.specs.len()).filter_map(|node| Some((&self.node(node).name, self.reach(node)?)));
        let warnings = reaches.take(WARNED_APPROVALS_MAX).flat_map(|(name, reach)| {
            reach.unedited.into_iter().map(move |UneditedRead { node, path, .. }| {
                let warning = format!(
                    "`{path}` ignores what a person edits in the approval `{name}`, so an edit of it is refused; the \
                     value that was approved is `steps.{name}.output`"
                );
                (node, warning)
            })
        });
        warnings.collect()
    }

    /// How far an edit reaches at this node; `None` unless it is an approval.
    #[must_use]
    pub fn reach(&self, approval: u16) -> Option<EditReach> {
        let node = self.definition.nodes.get(usize::from(approval))?;
        let NodeKind::Wait(Wait::Approval { subject: Some(subject), .. }) = node.kind else { return None };
        Some(self.follow(approval, vec![Source { path: self.output(subject), part: None }], true))
    }

    /// How far an edit in the child of this step reaches in the parent.
    #[must_use]
    pub fn reach_from_child(&self, step: u16, child: &EditReach) -> EditReach {
        let Some(Task::Child { input, .. }) = self.spec(step).map(|spec| &spec.task) else {
            // The handler of a task gets the output of its child.
            return EditReach { is_used: child.is_output, ..EditReach::default() };
        };
        let sources = child.inputs.iter().flat_map(|(fields, part)| {
            let fields: Path<'_> = fields.iter().map(String::as_str).collect();
            let part = part.as_ref().map(|part| part.iter().map(String::as_str).collect());
            made_of(input, &fields, part.as_ref())
        });
        self.follow(step, sources.collect(), child.is_output)
    }

    /// Examines all that runs behind a step, in its list and in those around it. `has_edit` tells whether the edit is
    /// in the output of that step.
    fn follow<'b>(&'b self, mut step: u16, mut sources: Vec<Source<'b>>, mut has_edit: bool) -> EditReach {
        let mut reach = EditReach::default();
        loop {
            self.add_origins(step, &mut sources);
            let index = self.add_derived(step, &mut sources);
            for later in self.behind(step) {
                self.examine(later, (step, has_edit), &index, &mut reach);
            }
            let arguments = || sources.iter().filter(|source| source.path[0] == "arguments");
            if reach.arguments.is_none() && arguments().next().is_some() {
                let whole = arguments().find(|source| source.part.is_none());
                reach.arguments = Some(
                    whole.map_or(Arguments::Computed, |source| Arguments::Part(owned(&source.path[1..]))),
                );
            }
            has_edit &= self.siblings(step).last() == Some(&step);
            let Some(&parent) = self.parents.get(&self.node(step).block) else {
                let inputs = sources.iter().filter(|source| source.path[0] == "input");
                let inputs =
                    inputs.map(|source| (owned(&source.path[1..]), source.part.as_deref().map(owned)));
                return EditReach { is_output: has_edit, inputs: inputs.collect(), ..reach };
            };
            sources.retain(|source| !self.names_sibling(&source.path, step));
            let is_recovery =
                self.node(parent).recover.is_some_and(|recover| recover.block == self.node(step).block);
            match self.spec(parent).map(|spec| &spec.task).filter(|_| !is_recovery) {
                // What follows an agent is about more than one call.
                Some(Task::Agent(_)) => return EditReach { is_used: reach.is_used || has_edit, ..reach },
                // The next iteration gets it as `last`.
                Some(Task::Loop(_)) => reach.is_used |= has_edit,
                // Of what an item was made of, only the list is about this one.
                Some(Task::Map(items) | Task::Batches { items, .. }) => {
                    let is_item = sources.iter().any(|source| source.path[0] == "item");
                    sources = if is_item { made_of(items, &[], Some(&Vec::new())) } else { Vec::new() };
                }
                _ => {}
            }
            step = parent;
        }
    }

    /// Adds what the sources were made of, as `reader` sees it.
    fn add_origins<'b>(&'b self, reader: u16, sources: &mut Vec<Source<'b>>) {
        let mut next = 0;
        while let Some(Source { path, part }) = sources.get(next).filter(|_| next < SOURCES_MAX).cloned() {
            next += 1;
            let Some(step) = self.step_of(&path, reader) else { continue };
            let (Some(spec), fields) = (self.spec(step), path.get(3..).unwrap_or_default()) else { continue };
            let origins = match (&spec.task, &self.node(step).kind) {
                (Task::Value(text), _) if spec.when.is_none() => made_of(text, fields, part.as_ref()),
                (Task::Value(_) | Task::Template(_), _) => {
                    let texts = reads(spec).into_iter().skip(usize::from(spec.when.is_some()));
                    texts
                        .flat_map(|text| text.paths)
                        .map(|path| Source { path, part: Some(Vec::new()) })
                        .collect()
                }
                (_, &NodeKind::Wait(Wait::Approval { subject: Some(subject), .. })) => {
                    vec![Source { path: [&self.output(subject)[..], fields].concat(), part }]
                }
                _ => Vec::new(),
            };
            for origin in origins {
                if !sources.contains(&origin) {
                    sources.push(origin);
                }
            }
        }
    }

    /// Adds the outputs of the steps beside `current` that read a source without waiting for it. Returns the index
    /// of all sources.
    fn add_derived<'b>(&'b self, current: u16, sources: &mut Vec<Source<'b>>) -> SourceIndex<'b> {
        let (behind, mut index) = (self.behind(current), SourceIndex::of(sources));
        for &step in self.siblings(current).iter().filter(|&step| *step != current && !behind.contains(step))
        {
            let path = self.output(step);
            if index.near(&path).iter().any(|source| overlap(&source.path, &path)) {
                continue;
            }
            let read: Vec<Path<'_>> =
                self.reads_within(step).into_iter().flat_map(|(_, text)| text.paths).collect();
            let parts = read
                .iter()
                .flat_map(|read| index.near(read).iter().filter_map(|source| source.part_behind(read)));
            let mut parts: BTreeSet<Path<'_>> = parts.collect();
            if sources.len() + parts.len() > SOURCES_MAX && !parts.is_empty() {
                parts = [Vec::new()].into();
            }
            for source in parts.into_iter().map(|part| Source { path: path.clone(), part: Some(part) }) {
                index.add(&source);
                sources.push(source);
            }
        }
        index
    }

    /// Records what a step reads of the value, behind the approval or a step around it.
    fn examine<'b>(
        &'b self,
        step: u16,
        (before, has_edit): (u16, bool),
        sources: &SourceIndex<'b>,
        reach: &mut EditReach,
    ) {
        let (node, output) = (self.node(before), self.output(before));
        let when = self.spec(step).and_then(|spec| spec.when.as_deref()).unwrap_or_default();
        let when: String =
            when.chars().filter(|char| !char.is_whitespace() && !['\'', '"'].contains(char)).collect();
        if when == format!("steps.{}.status==skipped", node.name) {
            return;
        }
        for (reader, Reads { paths, is_template }) in self.reads_within(step) {
            let edited: Vec<&Path<'_>> =
                paths.iter().filter(|path| has_edit && overlap(path, &output)).collect();
            reach.is_used |= !edited.is_empty();
            // Such a text chooses between both values, or tells a reader about both.
            let may_name_both = is_template
                || node.conditional
                || matches!(node.kind, NodeKind::Branch { .. })
                || paths.iter().any(|path| path[..] == ["steps", node.name.as_str(), "status"]);
            for (read, source) in
                paths.iter().flat_map(|read| sources.near(read).iter().map(move |source| (read, source)))
            {
                let Some(part) = source.part_behind(read) else { continue };
                let is_same_part = |edited: &&Path<'_>| overlap(edited.get(3..).unwrap_or_default(), &part);
                if !(may_name_both && edited.iter().any(is_same_part)) {
                    reach.unedited.push(UneditedRead {
                        node: reader,
                        path: read.join("."),
                        part: owned(&part),
                    });
                }
            }
        }
    }

    /// What a step and those inside it read of the values that the step itself can see.
    fn reads_within(&self, step: u16) -> Vec<(u16, Reads<'_>)> {
        let node = self.node(step);
        let mut all: Vec<_> =
            self.spec(step).map(reads).into_iter().flatten().map(|text| (step, text)).collect();
        if let NodeKind::Wait(Wait::Approval { subject: Some(subject), .. }) = node.kind {
            all.push((step, Reads { paths: vec![self.output(subject)], is_template: false }));
        }
        for block in self.definition.blocks_of(step) {
            let hidden = match node.kind {
                _ if node.recover.is_some_and(|recover| recover.block == block) => "",
                NodeKind::Map { .. } => "item",
                NodeKind::Agent { .. } => "arguments",
                _ => "",
            };
            for &inner in &self.definition.blocks[usize::from(block)].nodes {
                for (reader, mut text) in self.reads_within(inner) {
                    text.paths.retain(|path| path[0] != hidden && !self.names_sibling(path, inner));
                    all.push((reader, text));
                }
            }
        }
        all
    }

    /// The steps of its list that wait for a step, directly or not.
    fn behind(&self, step: u16) -> BTreeSet<u16> {
        let (mut found, mut todo) = (BTreeSet::new(), vec![step]);
        while let Some(step) = todo.pop() {
            todo.extend(self.node(step).next.iter().filter(|&&next| found.insert(next)));
        }
        found
    }

    /// The step that a path names, as `reader` sees it.
    fn step_of(&self, path: &Path<'_>, reader: u16) -> Option<u16> {
        let mut readers =
            std::iter::successors(Some(reader), |&step| self.parents.get(&self.node(step).block).copied());
        readers.find_map(|reader| self.sibling(path, reader))
    }

    fn names_sibling(&self, path: &Path<'_>, step: u16) -> bool {
        self.sibling(path, step).is_some()
    }

    fn sibling(&self, path: &Path<'_>, step: u16) -> Option<u16> {
        let ["steps", name, ..] = path[..] else { return None };
        self.names.get(&(self.node(step).block, name)).copied()
    }

    fn siblings(&self, step: u16) -> &'a [u16] {
        &self.definition.blocks[usize::from(self.node(step).block)].nodes
    }

    fn output(&self, step: u16) -> Path<'a> {
        vec!["steps", &self.node(step).name, "output"]
    }

    fn node(&self, step: u16) -> &'a machine::Node {
        &self.definition.nodes[usize::from(step)]
    }

    fn spec(&self, step: u16) -> Option<&Spec> {
        self.specs.get(usize::from(step))?.as_ref()
    }
}

/// The sources of these fields of an expression's value, which stand for `part` of the approved one.
fn made_of<'a>(expression: &'a str, fields: &[&'a str], part: Option<&Path<'a>>) -> Vec<Source<'a>> {
    let is_copy = crate::plain::path(expression).is_some();
    let source = |path: Path<'a>| match is_copy {
        true => Source { path: [&path[..], fields].concat(), part: part.cloned() },
        false => Source { path, part: Some(Vec::new()) },
    };
    expression_paths(expression).into_iter().map(source).collect()
}

/// Whether one value contains the other.
fn overlap(first: &[&str], second: &[&str]) -> bool {
    first.iter().zip(second).all(|(first, second)| first == second)
}

fn owned(path: &[&str]) -> Vec<String> {
    path.iter().map(|&field| field.to_owned()).collect()
}

#[cfg(test)]
mod tests;
