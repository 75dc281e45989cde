//! Which texts of `template` steps end in a name or a request, and so are rendered as strictly as those.

use std::collections::{BTreeMap, BTreeSet};

use machine::{Definition, NodeKind, Wait};
use serde_json::Value;

use super::{
    Edits, overlap, owned,
    paths::{Path, expression_paths, template_paths},
};
use crate::{
    MemoryOperation, Task,
    evaluate::{Purpose, Template},
};

/// Maximum number of fields that are followed into an output. A longer path stands for all that is below these.
const FIELDS_MAX: usize = 4;

/// For each `template` step, the parts of its output that are no free text.
#[derive(Debug, Default)]
pub struct Purposes(BTreeMap<u16, Vec<(Vec<String>, Purpose)>>);

impl Purposes {
    /// Follows every name and request of a workflow back through the steps that pass values on.
    #[must_use]
    pub fn new(definition: &Definition) -> Self {
        let (steps, mut purposes) = (Edits::new(definition), Self::default());
        for purpose in [Purpose::Request, Purpose::Name] {
            // The steps whose outputs end there, each with the fields that do.
            let mut todo: Vec<(u16, Path<'_>)> = Vec::new();
            for (node, spec) in (0..).zip(&steps.specs) {
                let texts = spec.iter().flat_map(|spec| strict_texts(&spec.task, purpose));
                todo.extend(sources(&steps, node, texts.flat_map(|text| template_paths(text))));
            }
            let mut seen = BTreeSet::new();
            while let Some((step, fields)) = todo.pop() {
                if !seen.insert((step, fields.clone())) {
                    continue;
                }
                let read = match (steps.spec(step).map(|spec| &spec.task), &steps.node(step).kind) {
                    (Some(Task::Value(text)), _) if crate::plain::path(text).is_some() => {
                        expression_paths(text).iter().map(|path| [&path[..], &fields].concat()).collect()
                    }
                    (Some(Task::Value(text)), _) => expression_paths(text),
                    (Some(Task::Template(value)), _) => {
                        purposes.0.entry(step).or_default().push((owned(&fields), purpose));
                        let texts =
                            texts(value, &[]).into_iter().filter(|(place, _)| overlap(place, &fields));
                        texts.flat_map(|(_, text)| template_paths(text)).collect()
                    }
                    (_, &NodeKind::Wait(Wait::Approval { subject: Some(subject), .. })) => {
                        vec![[&steps.output(subject)[..], &fields].concat()]
                    }
                    _ => Vec::new(),
                };
                todo.extend(sources(&steps, step, read));
                todo.extend(results(definition, step, &fields));
            }
        }
        purposes
    }

    /// The templates in the value of a step, in the order of [`crate::texts_of`].
    #[must_use]
    pub fn templates(&self, node: u16, value: &Value) -> Vec<Template> {
        let template = |(place, text): (Path<'_>, &str)| {
            let contains = |fields: &[String]| fields.iter().zip(&place).all(|(field, other)| field == other);
            let field = || ["template"].iter().chain(&place).copied().collect::<Vec<_>>().join(".");
            match self.0.get(&node).into_iter().flatten().find(|(fields, _)| contains(fields)) {
                Some((_, Purpose::Request)) => Template::request(field(), text),
                Some((_, Purpose::Name)) => Template::name(field(), text),
                Some((_, Purpose::Text)) | None => Template::text(text),
            }
        };
        texts(value, &[]).into_iter().map(template).collect()
    }
}

/// The steps whose outputs these paths name, as `reader` sees them, each with the fields below its output.
fn sources<'a>(
    steps: &'a Edits<'_>,
    reader: u16,
    paths: impl IntoIterator<Item = Path<'a>>,
) -> Vec<(u16, Path<'a>)> {
    let (mut found, mut has_item) = (Vec::new(), false);
    for path in paths {
        has_item |= path[0] == "item";
        let step = steps.step_of(&path, reader).filter(|_| path.get(2) != Some(&"status"));
        found.extend(step.map(|step| (step, path.iter().skip(3).take(FIELDS_MAX).copied().collect())));
    }
    let parent = |step: &u16| steps.parents.get(&steps.node(*step).block).copied();
    let map = std::iter::successors(parent(&reader), parent).find_map(|step| match &steps.spec(step)?.task {
        Task::Map(items) | Task::Batches { items, .. } => Some((step, items)),
        _ => None,
    });
    if let Some((map, items)) = map.filter(|_| has_item) {
        found.extend(sources(steps, map, expression_paths(items)));
    }
    found
}

/// The last steps of the lists in a step, whose outputs make these fields of its own.
fn results<'a>(definition: &Definition, step: u16, fields: &[&'a str]) -> Vec<(u16, Path<'a>)> {
    let last = |block: u16| definition.blocks[usize::from(block)].nodes.last().copied();
    let node = &definition.nodes[usize::from(step)];
    let lists = definition.blocks_of(step).into_iter().filter_map(|block| {
        let below = match &node.kind {
            _ if node.recover.is_some_and(|recover| recover.block == block) => fields,
            NodeKind::Agent { .. } => return None,
            NodeKind::Map { .. } => &[],
            NodeKind::Fork { branches } => {
                let is_read = |name: &String| fields.first().is_none_or(|field| *field == name.as_str());
                branches.iter().find(|(name, other)| *other == block && is_read(name))?;
                fields.get(1..).unwrap_or_default()
            }
            _ => fields,
        };
        Some((last(block)?, below.to_vec()))
    });
    lists.collect()
}

/// The templates of a step that have this purpose.
fn strict_texts(task: &Task, purpose: Purpose) -> Vec<&String> {
    match task {
        Task::Http(call) if matches!(purpose, Purpose::Request) => {
            let fields = call.query.iter().chain(&call.headers).map(|(_, value)| value);
            call.url.values.iter().chain(fields).collect()
        }
        Task::Memory(memory) if matches!(purpose, Purpose::Name) => {
            let key = match &memory.operation {
                MemoryOperation::Write { key, .. } => key.as_ref(),
                MemoryOperation::Read(key)
                | MemoryOperation::Delete(key)
                | MemoryOperation::Search { prefix: key, .. } => Some(key),
            };
            key.into_iter().chain([&memory.namespace]).collect()
        }
        Task::Http(_)
        | Task::Memory(_)
        | Task::Agent(_)
        | Task::External(_)
        | Task::Value(_)
        | Task::Template(_)
        | Task::Branch(_)
        | Task::Map(_)
        | Task::Batches { .. }
        | Task::Loop(_)
        | Task::Child { .. }
        | Task::Mcp(_)
        | Task::Nothing => Vec::new(),
    }
}

/// The texts in a value, each with the fields that lead to it or to its outermost list.
fn texts<'a>(value: &'a Value, place: &[&'a str]) -> Vec<(Path<'a>, &'a str)> {
    match value {
        Value::String(text) => vec![(place.to_vec(), text)],
        Value::Array(items) => {
            items.iter().flat_map(|item| texts(item, &[])).map(|(_, text)| (place.to_vec(), text)).collect()
        }
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, field)| texts(field, &[place, &[name.as_str()]].concat()))
            .collect(),
        _ => Vec::new(),
    }
}
