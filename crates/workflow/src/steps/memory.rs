//! Memory: writes, reads, searches or deletes records that outlive the session.

use crate::{
    compile::{Compiler, scope::Scope},
    spec::{self, MemoryLife, MemoryOperation, MemoryReason},
    template,
    tree::{Fields, Read, Reader, Text, Tree},
};

/// Maximum number of records that a search finds.
const LIMIT_MAX: u16 = 100;

#[derive(Debug)]
pub(crate) struct Memory {
    namespace: Text,
    operation: Operation,
}

#[derive(Debug)]
enum Operation {
    Write { content: Text, key: Option<Text>, metadata: Option<Text>, life: MemoryLife, ttl: Option<Text> },
    Read(Text),
    Search(Box<Search>),
    Delete(Text),
}

#[derive(Debug)]
struct Search {
    text: Text,
    prefix: Option<Text>,
    context: Option<Text>,
    metadata: Option<Text>,
    limit: Option<u16>,
    min_score: Option<f64>,
    half_life: Option<Text>,
}

impl Read for Memory {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "memory", reader)?;
        let namespace = fields.required("namespace");
        let operations = ["write", "read", "search", "delete"];
        let given: Vec<&str> = operations.into_iter().filter(|name| fields.has(name)).collect();
        let operation = match given[..] {
            ["write"] => write(&mut fields, reader),
            ["read"] => fields.optional("read").map(Operation::Read),
            ["search"] => search(&mut fields, reader),
            ["delete"] => fields.optional("delete").map(Operation::Delete),
            _ => {
                reader.diagnostics.add(tree.at, "memory must have one of write, read, search, delete");
                return None;
            }
        };
        fields.deny_unknown();
        Some(Self { namespace: namespace?, operation: operation? })
    }
}

fn write(fields: &mut Fields<'_, '_>, reader: Reader<'_>) -> Option<Operation> {
    let life = MemoryLife {
        importance: share(fields, "importance", reader).unwrap_or(0.0),
        reason: fields.optional("reason"),
        long_term: fields.optional("long_term"),
        ttl_ms: 0,
    };
    let (key, metadata, ttl) = (fields.optional("key"), fields.optional("metadata"), fields.optional("ttl"));
    Some(Operation::Write { content: fields.optional("write")?, key, metadata, life, ttl })
}

fn search(fields: &mut Fields<'_, '_>, reader: Reader<'_>) -> Option<Operation> {
    let (prefix, context, metadata) =
        (fields.optional("prefix"), fields.optional("context"), fields.optional("metadata"));
    let (min_score, half_life) = (share(fields, "min_score", reader), fields.optional("half_life"));
    let limit = fields.optional("limit");
    if limit.is_some_and(|limit| !(1..=LIMIT_MAX).contains(&limit)) {
        reader.diagnostics.add(fields.position("limit"), format!("limit must be between 1 and {LIMIT_MAX}"));
    }
    let text = fields.optional("search")?;
    Some(Operation::Search(Box::new(Search { text, prefix, context, metadata, limit, min_score, half_life })))
}

/// Reads a number from 0 to 1.
fn share(fields: &mut Fields<'_, '_>, name: &'static str, reader: Reader<'_>) -> Option<f64> {
    let share = fields.optional(name);
    if share.is_some_and(|share| !(0.0..=1.0).contains(&share)) {
        reader.diagnostics.add(fields.position(name), format!("{name} must be between 0 and 1"));
    }
    share
}

impl Read for MemoryReason {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let keywords = [
            ("user_correction", Self::UserCorrection),
            ("positive_feedback", Self::PositiveFeedback),
            ("successful_answer", Self::SuccessfulAnswer),
            ("routine_query", Self::RoutineQuery),
        ];
        reader.keyword(tree, &keywords)
    }
}

impl Memory {
    pub(super) fn compile(&self, compiler: &Compiler<'_>, scope: &Scope<'_>) -> spec::Task {
        let template = |text: &Text| {
            compiler.references(text, "template", template::references(&text.value), scope);
            text.value.clone()
        };
        let expression = |text: &Text| {
            compiler.expression(text, scope);
            text.value.clone()
        };
        let operation = match &self.operation {
            Operation::Write { content, key, metadata, life, ttl } => {
                let computed = ttl.as_ref().filter(|ttl| ttl.value.contains('{'));
                compiler.extends_templates.set(compiler.extends_templates.get() || computed.is_some());
                let fixed = ttl.as_ref().filter(|_| computed.is_none());
                MemoryOperation::Write {
                    content: template(content),
                    key: key.as_ref().map(template),
                    metadata: metadata.as_ref().map(expression),
                    life: MemoryLife { ttl_ms: compiler.duration_or(fixed, 0), ..*life },
                    ttl: computed.map(template),
                }
            }
            Operation::Read(key) => MemoryOperation::Read(template(key)),
            Operation::Search(search) => MemoryOperation::Search {
                text: template(&search.text),
                prefix: search.prefix.as_ref().map(template).unwrap_or_default(),
                context: search.context.as_ref().map(template).unwrap_or_default(),
                metadata: search.metadata.as_ref().map(expression),
                limit: search.limit,
                min_score: search.min_score,
                half_life_ms: search.half_life.as_ref().map(|time| compiler.duration_or(Some(time), 0)),
            },
            Operation::Delete(key) => MemoryOperation::Delete(template(key)),
        };
        spec::Task::Memory(Box::new(spec::Memory { namespace: template(&self.namespace), operation }))
    }
}
