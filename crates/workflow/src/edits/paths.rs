//! The values of a session that the texts of a step name.

use serde_json::Value;

use crate::{MemoryOperation, Spec, Task};

/// A variable and the fields below it, such as `steps`, `plan`, `output`.
pub(super) type Path<'a> = Vec<&'a str>;

/// What one expression or template reads.
pub(super) struct Reads<'a> {
    pub(super) paths: Vec<Path<'a>>,
    pub(super) is_template: bool,
}

/// What each text of a step reads, without the steps inside it.
pub(super) fn reads(spec: &Spec) -> Vec<Reads<'_>> {
    let (mut expressions, mut templates): (Vec<&String>, Vec<&String>) =
        (spec.when.iter().collect(), Vec::new());
    match &spec.task {
        Task::Agent(agent) => {
            expressions.extend([&agent.messages, &agent.files, &agent.request].into_iter().flatten());
            templates.extend([&agent.system, &agent.prompt]);
        }
        Task::External(text)
        | Task::Value(text)
        | Task::Map(text)
        | Task::Loop(text)
        | Task::Batches { items: text, .. }
        | Task::Child { input: text, .. } => expressions.push(text),
        Task::Template(value) => strings(value, &mut templates),
        Task::Branch(conditions) => expressions.extend(conditions),
        Task::Memory(memory) => {
            templates.push(&memory.namespace);
            match &memory.operation {
                MemoryOperation::Write { content, key, metadata, ttl, .. } => {
                    templates.extend(key.iter().chain(ttl).chain([content]));
                    expressions.extend(metadata);
                }
                MemoryOperation::Read(key) | MemoryOperation::Delete(key) => templates.push(key),
                MemoryOperation::Search { text, prefix, context, metadata, .. } => {
                    templates.extend([text, prefix, context]);
                    expressions.extend(metadata);
                }
            }
        }
        // Its other texts see the result of this expression as `arguments`, and cannot name a step of the call.
        Task::Http(call) if call.arguments.is_some() => expressions.extend(&call.arguments),
        Task::Http(call) => {
            expressions.extend(&call.json);
            let fields = call.query.iter().chain(&call.headers).map(|(_, value)| value);
            templates.extend(call.url.values.iter().chain(fields).chain(&call.text));
        }
        Task::Mcp(call) => expressions.push(&call.arguments),
        Task::Nothing => {}
    }
    let expressions =
        expressions.into_iter().map(|text| Reads { paths: expression_paths(text), is_template: false });
    let templates =
        templates.into_iter().map(|text| Reads { paths: template_paths(text), is_template: true });
    expressions.chain(templates).collect()
}

fn strings<'a>(value: &'a Value, found: &mut Vec<&'a String>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| strings(item, found)),
        Value::Object(fields) => fields.values().for_each(|field| strings(field, found)),
        _ => {}
    }
}

/// The values of the session that a template names.
pub(super) fn template_paths(template: &str) -> Vec<Path<'_>> {
    tags(template).flat_map(expression_paths).collect()
}

/// The code between the delimiters of a template.
fn tags(template: &str) -> impl Iterator<Item = &str> {
    let between = move |(open, close)| {
        template
            .split(open)
            .skip(1)
            .map(move |rest: &str| rest.split_once(close).map_or(rest, |(code, _)| code))
    };
    [("{{", "}}"), ("{%", "%}")].into_iter().flat_map(between)
}

/// The values of the session that a piece of code names. It has been parsed already, so this only has to skip strings.
pub(super) fn expression_paths(mut code: &str) -> Vec<Path<'_>> {
    let mut found = Vec::new();
    while let Some(first) = code.chars().next() {
        if let Some((_, rest)) = string(code) {
            code = rest;
        } else if let Some((variable, mut rest)) = name(code) {
            let mut path = vec![variable];
            while let Some((name, after)) = field(rest) {
                path.push(name);
                rest = after;
            }
            // The last name is that of a function.
            if rest.starts_with('(') {
                path.pop();
            }
            if matches!(path[..], ["steps", _, ..] | ["input" | "arguments" | "item", ..]) {
                found.push(path);
            }
            code = rest;
        } else {
            // A field of something else is no variable.
            code = match field(code) {
                Some((_, rest)) if first == '.' => rest,
                _ => &code[first.len_utf8()..],
            };
        }
    }
    found
}

/// Splits off `.name`, `.?name` or `["name"]`.
fn field(code: &str) -> Option<(&str, &str)> {
    let code = code.trim_start();
    match code.strip_prefix('.') {
        Some(rest) => name(rest.trim_start_matches('?').trim_start()),
        None => {
            let (name, rest) = string(code.strip_prefix('[')?.trim_start())?;
            Some((name, rest.trim_start().strip_prefix(']')?))
        }
    }
}

fn name(code: &str) -> Option<(&str, &str)> {
    let end = code.find(|char: char| !char.is_alphanumeric() && char != '_').unwrap_or(code.len());
    (end > 0).then(|| code.split_at(end))
}

/// Splits off a string in quotes, and returns what is between them.
fn string(code: &str) -> Option<(&str, &str)> {
    let quote = code.chars().next().filter(|char| ['"', '\''].contains(char))?;
    let (inside, mut is_escaped) = (&code[1..], false);
    let end = inside.find(|char| {
        let is_end = char == quote && !is_escaped;
        is_escaped = char == '\\' && !is_escaped;
        is_end
    });
    Some(end.map_or((inside, ""), |end| (&inside[..end], &inside[end + 1..])))
}
