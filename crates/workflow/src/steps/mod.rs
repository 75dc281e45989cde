//! Kinds of steps: their fields in a document, and what they compile to. A value is just an expression, so it has no
//! file.

mod agent;
mod approvers;
mod branch;
mod child;
mod fork;
mod http;
mod map;
mod mcp;
mod memory;
mod relay;
mod repeat;
mod task;
mod template;
mod toolset;
mod wait;

use machine::NodeKind;

pub(crate) use child::Child;
pub(crate) use task::Task;
pub(crate) use toolset::with_list_steps;

use self::{agent::Agent, branch::Branch, fork::Fork, map::Map, memory::Memory, repeat::Loop, wait::Wait};
use crate::{
    compile::{Compiler, scope::Scope},
    spec,
    tree::{Fields, Read, Reader, Text, Tree},
};

/// What a step does.
#[derive(Debug)]
pub(crate) enum Action {
    Agent(Box<Agent>),
    Relay(Box<relay::Relay>),
    Task(Box<Task>),
    Value(Text),
    Template(Box<template::Template>),
    Branch(Box<Branch>),
    Fork(Fork),
    Map(Box<Map>),
    Loop(Box<Loop>),
    Wait(Box<Wait>),
    Memory(Box<Memory>),
    Child(Box<Child>),
    Http(Box<http::Http>),
    Mcp(Box<mcp::Mcp>),
}

type ReadAction = fn(&mut Fields<'_, '_>) -> Option<Action>;

/// The field of a step that says what it does, and how to read it.
pub(crate) const KINDS: [(&str, ReadAction); 13] = [
    ("agent", |fields| fields.optional("agent").map(|relay::AgentAction(action)| action)),
    ("task", |fields| fields.optional("task").map(Action::Task)),
    ("value", |fields| fields.optional("value").map(Action::Value)),
    ("template", |fields| fields.optional("template").map(Action::Template)),
    ("branch", |fields| fields.optional("branch").map(Action::Branch)),
    ("fork", |fields| fields.optional("fork").map(Action::Fork)),
    ("map", |fields| fields.optional("map").map(Action::Map)),
    ("loop", |fields| fields.optional("loop").map(Action::Loop)),
    ("wait", |fields| fields.optional("wait").map(Action::Wait)),
    ("memory", |fields| fields.optional("memory").map(Action::Memory)),
    ("child", |fields| fields.optional("child").map(Action::Child)),
    ("http", |fields| fields.optional("http").map(Action::Http)),
    ("mcp", |fields| fields.optional("mcp").map(Action::Mcp)),
];

impl Action {
    /// Compiles the step and those inside it. Returns what the machine sees, and what the leader evaluates.
    pub(crate) fn compile(
        &self,
        compiler: &mut Compiler<'_>,
        scope: &Scope<'_>,
        depth: usize,
    ) -> (NodeKind, spec::Task) {
        match self {
            Self::Agent(agent) => agent.compile(compiler, scope, depth),
            Self::Relay(relay) => relay.compile(compiler, scope),
            Self::Task(task) => task.compile(compiler, scope),
            Self::Value(value) => {
                compiler.expression(value, scope);
                (NodeKind::Work, spec::Task::Value(value.value.clone()))
            }
            Self::Template(template) => template.compile(compiler, scope),
            Self::Branch(branch) => branch.compile(compiler, scope, depth),
            Self::Fork(fork) => fork.compile(compiler, scope, depth),
            Self::Map(map) => map.compile(compiler, scope, depth),
            Self::Loop(repeat) => repeat.compile(compiler, scope, depth),
            Self::Wait(wait) => wait.compile(compiler, scope),
            Self::Child(child) => child.compile(compiler, scope),
            Self::Memory(memory) => (NodeKind::Memory, memory.compile(compiler, scope)),
            Self::Http(http) => http.compile(compiler, scope),
            Self::Mcp(mcp) => mcp.compile(compiler, scope),
        }
    }
}

/// Reads the maximum number of blocks that run at the same time.
fn parallel(fields: &mut Fields<'_, '_>, reader: Reader<'_>) -> u16 {
    let (parallel, max) = (fields.optional("parallel").unwrap_or(4), machine::limits::MAP_PARALLEL_MAX);
    if parallel == 0 || parallel > max {
        reader.diagnostics.add(fields.position("parallel"), format!("parallel must be between 1 and {max}"));
    }
    parallel
}

impl Read for machine::OnFailure {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.keyword(tree, &[("fail", Self::Fail), ("continue", Self::Continue)])
    }
}
