//! What an import has to say about its source.

use std::fmt;

use workflow::yaml::Node;

/// What a note means for the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The result lacks it, or behaves differently.
    Lost,
    /// It works once something outside the workflow is set up, such as a worker.
    Setup,
    /// It changes no run in the other system either.
    Unused,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "lost",
            Self::Setup => "setup",
            Self::Unused => "unused",
        })
    }
}

/// A remark about a place in a source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Note {
    /// The name of the source.
    pub file: String,
    /// 1-based; 0 for the whole file.
    pub line: u64,
    /// 1-based; 0 for the whole line.
    pub column: u64,
    /// What it means.
    pub kind: Kind,
    /// The path of the value, and what became of it.
    pub message: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: {}: {}", self.file, self.line, self.column, self.kind, self.message)
    }
}

/// The notes about one file.
#[derive(Debug, Clone)]
pub(crate) struct Notes {
    pub(crate) file: String,
    notes: Vec<Note>,
}

impl Notes {
    pub(crate) fn new(file: &str) -> Self {
        Self { file: file.to_owned(), notes: Vec::new() }
    }

    fn push(&mut self, kind: Kind, workflow::Error { file, line, column, message }: workflow::Error) {
        self.notes.push(Note { file, line, column, kind, message });
    }

    /// Notes a value, if it exists. That also accounts for everything inside it.
    pub(crate) fn add(&mut self, kind: Kind, node: &Node, message: &str) {
        if node.exists() {
            node.skip();
            self.push(kind, node.error(&self.file, message));
        }
    }

    pub(crate) fn lost(&mut self, node: &Node, message: &str) {
        self.add(Kind::Lost, node, message);
    }

    pub(crate) fn setup(&mut self, node: &Node, message: &str) {
        self.add(Kind::Setup, node, message);
    }

    /// Notes the values that say where a model is, unless there is a model.
    pub(crate) fn without_model(&mut self, model: &Node, places: [&Node; 2]) {
        for place in places.into_iter().filter(|_| !model.exists()) {
            self.setup(
                place,
                "no `model` is named, so the agent has the role `default`: give that a model there",
            );
        }
    }

    /// Notes those of these fields that a mapping has.
    pub(crate) fn unused(&mut self, mapping: &Node, fields: &[&'static str], message: &str) {
        fields.iter().for_each(|field| self.add(Kind::Unused, mapping.get(field), message));
    }

    /// The error for a file that cannot be imported at all.
    pub(crate) fn error(&self, node: &Node, message: &str) -> String {
        node.error(&self.file, message).to_string()
    }

    /// All notes, with one for each value that nothing has read.
    pub(crate) fn finish(mut self, root: &Node) -> Vec<Note> {
        root.unread(&self.file).into_iter().for_each(|error| self.push(Kind::Lost, error));
        self.notes.sort();
        self.notes.dedup();
        self.notes
    }
}
