//! Agent: calls a model, which may call tools. Each tool is a block of steps that see the model's arguments as
//! `arguments`.

use std::collections::HashSet;

use machine::NodeKind;
use serde_json::{Value, json};

use super::{
    Child, Task, parallel,
    toolset::{KINDS, McpTool, ONE_KIND, Toolset},
};
use crate::{
    compile::{Compiler, scope::Scope},
    diagnostics::Position,
    document::Steps,
    evaluate,
    spec::{self, CacheUse, Format},
    template,
    tree::{Fields, Kind, Read, Reader, Text, Tree},
};

/// Maximum length of a tool's name that every vendor accepts, in characters.
const NAME_CHARS_MAX: usize = 64;

/// An agent, as the document has it.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) role: Text,
    pub(crate) system: Option<Text>,
    pub(crate) prompt: Option<Text>,
    pub(crate) messages: Option<Text>,
    pub(crate) files: Option<Text>,
    pub(crate) effort: Option<Effort>,
    pub(crate) transcript: bool,
    /// Where it says that it takes part in the conversation.
    pub(crate) conversation: Option<Position>,
    pub(crate) output: Output,
    pub(crate) max_tokens: u32,
    pub(crate) temperature: Option<f64>,
    /// `true`, `false` or a duration.
    pub(crate) cache: Option<Text>,
    pub(crate) tools: Vec<Tool>,
    pub(crate) turns: u16,
    pub(crate) calls: Option<u32>,
    pub(crate) parallel: u16,
}

/// Default for the maximum number of model calls of an agent with tools.
const TURNS_DEFAULT: u16 = 50;

impl Read for Agent {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "an agent", reader)?;
        let (role, prompt) = (fields.required("role"), fields.optional("prompt"));
        let (messages, files, effort) =
            (fields.optional("messages"), fields.optional("files"), fields.optional("effort"));
        let transcript = fields.optional("transcript").unwrap_or(true);
        if !fields.has("prompt") && !fields.has("messages") {
            reader.diagnostics.add(tree.at, "an agent requires `prompt` or `messages`");
        }
        let takes_part = fields.optional("conversation").unwrap_or(false);
        let conversation = takes_part.then(|| fields.position("conversation"));
        if takes_part && !fields.has("prompt") && fields.has("messages") {
            let message = "an agent in a conversation requires `prompt`, which is the user's message";
            reader.diagnostics.add(tree.at, message);
        }
        let (system, temperature) = (fields.optional("system"), fields.optional("temperature"));
        let (output, cache) = (fields.optional("output").unwrap_or(Output::Text), fields.optional("cache"));
        let max_tokens = fields.optional("max_tokens").unwrap_or_default();
        if temperature.is_some_and(|temperature| !(0.0..=2.0).contains(&temperature)) {
            reader.diagnostics.add(fields.position("temperature"), "temperature must be between 0 and 2");
        }
        let tools = fields.optional("tools").map(|Toolset(tools)| tools).unwrap_or_default();
        for name in ["turns", "calls", "parallel"] {
            if fields.has(name) && !fields.has("tools") {
                reader.diagnostics.add(fields.position(name), format!("{name} requires `tools`"));
            }
        }
        let turns = fields.optional("turns").unwrap_or(TURNS_DEFAULT);
        if !(2..=machine::limits::TURNS_MAX).contains(&turns) {
            let max = machine::limits::TURNS_MAX;
            reader.diagnostics.add(fields.position("turns"), format!("turns must be between 2 and {max}"));
        }
        let calls = fields.optional("calls");
        if calls == Some(0) {
            reader.diagnostics.add(fields.position("calls"), "calls must be at least 1");
        }
        let parallel = parallel(&mut fields, reader);
        fields.deny_unknown();
        let role = role?;
        Some(Self {
            role,
            system,
            prompt,
            messages,
            files,
            effort,
            transcript,
            conversation,
            output,
            max_tokens,
            temperature,
            cache,
            tools,
            turns,
            calls,
            parallel,
        })
    }
}

impl Agent {
    pub(super) fn compile(
        &self,
        compiler: &mut Compiler<'_>,
        scope: &Scope<'_>,
        depth: usize,
    ) -> (NodeKind, spec::Task) {
        let has_content = self.messages.is_some() || self.files.is_some() || self.effort.is_some();
        if has_content || self.turns > machine::limits::TURNS_MAX_LEVEL_3 || !self.transcript {
            compiler.requires_level(4);
        }
        (self.kind(compiler, scope, depth), self.task(compiler, scope))
    }

    /// The kind of node: an agent without tools is a single call of a model.
    fn kind(&self, compiler: &mut Compiler<'_>, scope: &Scope<'_>, depth: usize) -> NodeKind {
        if self.tools.is_empty() {
            return NodeKind::Work;
        }
        let mut names = HashSet::new();
        let mut tools = Vec::with_capacity(self.tools.len());
        for Tool { name, arguments, steps, .. } in &self.tools {
            compiler.name(name, "a tool's name");
            if name.value.len() > NAME_CHARS_MAX {
                let message = format!("a tool's name can have at most {NAME_CHARS_MAX} characters");
                compiler.diagnostics.add(name.at, message);
            }
            if !names.insert(name.value.as_str()) {
                compiler.diagnostics.add(name.at, format!("duplicate tool name `{}`", name.value));
            }
            if let Some((schema, at)) = arguments {
                if let Err(error) = evaluate::check_is_schema(schema) {
                    compiler.diagnostics.add(*at, error.to_string());
                } else if schema.get("type").and_then(Value::as_str) != Some("object") {
                    compiler.diagnostics.add(*at, "`arguments` must be a JSON Schema with `type: object`");
                }
            }
            tools.push((name.value.clone(), compiler.block(steps, &scope.of_tool(), depth + 1)));
        }
        NodeKind::Agent { tools, turns_max: self.turns, parallel: self.parallel }
    }

    fn task(&self, compiler: &Compiler<'_>, scope: &Scope<'_>) -> spec::Task {
        compiler.name(&self.role, "a role");
        for text in self.system.iter().chain(&self.prompt) {
            compiler.references(text, "template", template::references(&text.value), scope);
        }
        for text in self.messages.iter().chain(&self.files) {
            compiler.expression(text, scope);
        }
        let output = match &self.output {
            Output::Text => Format::Text,
            Output::Code => Format::Code,
            Output::Json => Format::Json,
            Output::Schema(schema, at) => {
                if let Err(error) = evaluate::check_is_schema(schema) {
                    compiler.diagnostics.add(*at, error.to_string());
                }
                Format::Schema(schema.clone())
            }
        };
        spec::Task::Agent(Box::new(spec::Agent {
            role: self.role.value.clone(),
            system: self.system.as_ref().map(|text| text.value.clone()).unwrap_or_default(),
            prompt: self.prompt.as_ref().map(|text| text.value.clone()).unwrap_or_default(),
            messages: self.messages.as_ref().map(|text| text.value.clone()),
            files: self.files.as_ref().map(|text| text.value.clone()),
            request: None,
            effort: self.effort.map(|effort| effort.0.to_owned()),
            no_transcript: !self.transcript,
            conversation: self.conversation.and_then(|at| compiler.join_conversation(at)),
            output,
            max_tokens: self.max_tokens,
            temperature: self.temperature,
            cache: self.cache.as_ref().and_then(|text| cache_use(compiler, text)),
            tools: self.tools.iter().map(described).collect(),
            calls_max: self.calls,
        }))
    }
}

pub(super) fn cache_use(compiler: &Compiler<'_>, text: &Text) -> Option<CacheUse> {
    let found = match text.value.as_str() {
        "true" => Some(CacheUse::Allowed),
        "false" => Some(CacheUse::Never),
        text => compiler.duration_ms(text).map(CacheUse::UpToMs),
    };
    if found.is_none() {
        let message = format!("cache must be true, false or a duration such as 4h; found {:?}", text.value);
        compiler.diagnostics.add(text.at, message);
    }
    found
}

/// A tool, as it is described to the model.
fn described(tool: &Tool) -> spec::Tool {
    let arguments = tool.arguments.as_ref().map(|(schema, _)| schema.clone());
    let mut arguments =
        arguments.unwrap_or_else(|| if tool.is_child { Value::Null } else { json!({"type": "object"}) });
    // Some vendors refuse an object schema without `properties`.
    if let Some(schema) = arguments.as_object_mut() {
        schema.entry("properties").or_insert_with(|| json!({}));
    }
    spec::Tool {
        name: tool.name.value.clone(),
        description: tool.description.value.clone(),
        arguments,
        reuse: tool.reuse,
        listing: tool.mcp.as_ref().and_then(|mcp| mcp.listing.clone()),
    }
}

/// How much a model reasons.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Effort(&'static str);

impl Read for Effort {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let levels = ["none", "minimal", "low", "medium", "high", "xhigh", "max"];
        reader.keyword(tree, &levels.map(|level| (level, Self(level))))
    }
}

/// The required format of an answer.
#[derive(Debug, Clone)]
pub(crate) enum Output {
    Text,
    Code,
    Json,
    Schema(Value, Position),
}

impl Read for Output {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        if matches!(tree.kind, Kind::Map(_)) {
            let mut fields = Fields::of(tree, "output", reader)?;
            let (schema, at) = (fields.required("schema"), fields.position("schema"));
            fields.deny_unknown();
            return Some(Self::Schema(schema?, at));
        }
        reader.keyword(tree, &[("text", Self::Text), ("code", Self::Code), ("json", Self::Json)])
    }
}

/// A tool that a model may call: steps that run with the arguments from the model.
#[derive(Debug)]
pub(crate) struct Tool {
    pub(crate) name: Text,
    pub(crate) description: Text,
    pub(crate) arguments: Option<(Value, Position)>,
    pub(crate) steps: Steps,
    pub(crate) reuse: bool,
    /// Whether it is a workflow, which says what the tool does not.
    pub(crate) is_child: bool,
    pub(crate) mcp: Option<McpTool>,
}

impl Read for Tool {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a tool", reader)?;
        let (name, is_child) = (fields.required("name"), fields.has("child"));
        let description = match is_child {
            true => {
                fields.optional("description").or_else(|| Some(Text { value: String::new(), at: tree.at }))
            }
            false => fields.required("description"),
        };
        let arguments = fields.optional("arguments").map(|schema| (schema, fields.position("arguments")));
        let task = fields.optional::<Task>("task").map(|task| Steps::of_tool(task, tree.at));
        let child = fields.optional::<Child>("child").map(|child| Steps::of_child(child, tree.at));
        let steps = fields.optional("steps").or(child);
        let reuse = fields.optional("reuse").unwrap_or(false);
        if reuse && (fields.has("steps") || is_child) {
            reader.diagnostics.add(fields.position("reuse"), "reuse requires `task`, `http` or `mcp`");
        }
        // A `Toolset` reads the tools with `http` or `mcp`, and those with several kinds. Here they are only suggested.
        let has_kind = KINDS.map(|kind| fields.has(kind)).contains(&true);
        // A misspelt field has already been reported.
        if fields.deny_unknown() && !has_kind {
            reader.diagnostics.add(tree.at, ONE_KIND);
        }
        Some(Self {
            name: name?,
            description: description?,
            arguments,
            steps: steps.or(task)?,
            reuse,
            is_child,
            mcp: None,
        })
    }
}
