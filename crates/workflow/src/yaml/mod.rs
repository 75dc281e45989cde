//! YAML files that are not workflows, such as tests and the files of other systems. JSON is YAML too.
//!
//! A [`Node`] remembers what was read of it, so that a reader can report everything that it has not understood.

mod write;

use parking_lot::Mutex;
use serde_json::Value;
pub use write::write;

use crate::{
    diagnostics::{Diagnostics, Error, Errors, Position},
    suggestion::unknown,
    tree::{self, Kind, Read as _, Reader, Tree},
};

/// Maximum size of a file, in bytes.
const FILE_BYTES_MAX: usize = 4 << 20;

/// A value and its place in a file.
#[derive(Debug)]
pub struct Node {
    /// Such as `agents[2].prompt`.
    path: String,
    at: Position,
    content: Content,
    reading: Mutex<Reading>,
}

#[derive(Debug)]
enum Content {
    Absent,
    /// The value, and how it is written.
    Scalar(Value, String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

#[derive(Debug)]
struct Reading {
    is_read: bool,
    /// What it should have been.
    expected: Option<&'static str>,
    /// The fields that were asked for.
    known: Vec<&'static str>,
}

static ABSENT: Node = Node::new(String::new(), Position::FILE, Content::Absent);

/// Parses a file.
///
/// ```
/// let file = workflow::yaml::parse("a.yaml", "limit: 3\nnmae: x\n").unwrap();
/// assert_eq!((file.get("limit").whole(), file.get("name").text()), (Some(3), None));
/// let error = file.unread("a.yaml").remove(0).to_string();
/// assert_eq!(error, "a.yaml:2:1: unknown field `nmae` (did you mean `name`?)");
/// ```
///
/// # Errors
///
/// The text is not YAML, or too long.
pub fn parse(file: &str, source: &str) -> Result<Node, Errors> {
    let diagnostics = Diagnostics::new(file);
    let reader = Reader { source, diagnostics: &diagnostics };
    if source.len() > FILE_BYTES_MAX {
        diagnostics.add(Position::FILE, format!("a file can have at most {FILE_BYTES_MAX} bytes"));
        return diagnostics.into_result(None);
    }
    let node = tree::parse(reader).map(|tree| Node::of(&tree, tree.at, String::new(), reader));
    diagnostics.into_result(node)
}

impl Node {
    const fn new(path: String, at: Position, content: Content) -> Self {
        let reading = Mutex::new(Reading { is_read: false, expected: None, known: Vec::new() });
        Self { path, at, content, reading }
    }

    fn of(tree: &Tree, at: Position, path: String, reader: Reader<'_>) -> Self {
        let content = match &tree.kind {
            Kind::Null => Content::Absent,
            Kind::Plain(..) | Kind::Text(_) => Content::Scalar(
                Value::read(tree, reader).unwrap_or_default(),
                reader.scalar(tree).unwrap_or_default().to_owned(),
            ),
            Kind::List(items) => {
                let item = |(index, item): (usize, &Tree)| {
                    Self::of(item, item.at, format!("{path}[{index}]"), reader)
                };
                Content::List(items.iter().enumerate().map(item).collect())
            }
            Kind::Map(entries) => {
                let dot = if path.is_empty() { "" } else { "." };
                let entries = entries.iter().map(|(key, value)| {
                    let path = format!("{path}{dot}{}", key.value);
                    (key.value.clone(), Self::of(value, key.at, path, reader))
                });
                Content::Map(entries.collect())
            }
        };
        Self::new(path, at, content)
    }

    /// Whether it has a value other than null.
    #[must_use]
    pub fn exists(&self) -> bool {
        !matches!(self.content, Content::Absent)
    }

    /// Whether it is a mapping.
    #[must_use]
    pub fn is_mapping(&self) -> bool {
        matches!(self.content, Content::Map(_))
    }

    /// Whether it is a list.
    #[must_use]
    pub fn is_list(&self) -> bool {
        matches!(self.content, Content::List(_))
    }

    /// A field of a mapping. If there is none, a node that does not exist.
    #[must_use]
    pub fn get(&self, name: &'static str) -> &Self {
        let entries = self.entries();
        let mut reading = self.reading.lock();
        if !entries.is_empty() && !reading.known.contains(&name) {
            reading.known.push(name);
        }
        entries.iter().find(|(key, _)| key == name).map_or(&ABSENT, |(_, node)| node)
    }

    /// This node if it exists, else the other one.
    #[must_use]
    pub fn or<'a>(&'a self, other: &'a Self) -> &'a Self {
        if self.exists() { self } else { other }
    }

    /// The fields of a mapping.
    #[must_use]
    pub fn entries(&self) -> &[(String, Self)] {
        if let Content::Map(entries) = &self.content {
            return entries;
        }
        self.expect("a mapping");
        &[]
    }

    /// The items of a list. Any other value counts as a list of itself.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        match &self.content {
            Content::Absent => &[],
            Content::List(items) => items,
            Content::Scalar(..) | Content::Map(_) => std::slice::from_ref(self),
        }
    }

    /// Reads a scalar, if `read` accepts it as it is written.
    pub fn scalar<'a, T>(
        &'a self,
        expected: &'static str,
        read: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        let found = if let Content::Scalar(_, text) = &self.content { read(text) } else { None };
        if found.is_some() {
            self.skip();
        }
        self.expect(expected);
        found
    }

    /// Reads any scalar, as it is written.
    pub fn text(&self) -> Option<&str> {
        self.scalar("a string", Some)
    }

    /// Reads a list of scalars.
    pub fn texts(&self) -> Vec<&str> {
        self.items().iter().filter_map(Self::text).collect()
    }

    /// Reads a number that is not negative, quoted or not.
    pub fn number(&self) -> Option<f64> {
        let read =
            |text: &str| text.replace('_', "").parse().ok().filter(|number| (0.0..1e15).contains(number));
        self.scalar("a number that is not negative", read)
    }

    /// Reads a whole number, quoted or not.
    pub fn whole(&self) -> Option<u64> {
        self.scalar("a whole number", |text| {
            text.strip_suffix(".0").unwrap_or(text).replace('_', "").parse().ok()
        })
    }

    /// Reads a boolean, also in the spellings of YAML 1.1.
    pub fn flag(&self) -> Option<bool> {
        self.scalar("true or false", |text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Some(true),
            "false" | "no" | "off" => Some(false),
            _ => None,
        })
    }

    /// Reads any value.
    pub fn json(&self) -> Value {
        self.skip();
        self.peek()
    }

    /// The value, which does not count as read.
    #[must_use]
    pub fn peek(&self) -> Value {
        match &self.content {
            Content::Absent => Value::Null,
            Content::Scalar(value, _) => value.clone(),
            Content::List(items) => items.iter().map(Self::peek).collect(),
            Content::Map(entries) => entries.iter().map(|(key, node)| (key.clone(), node.peek())).collect(),
        }
    }

    /// Counts the node as read, with everything inside it.
    pub fn skip(&self) {
        self.reading.lock().is_read = true;
    }

    fn expect(&self, expected: &'static str) {
        self.reading.lock().expected = Some(expected);
    }

    /// A message about this node, with its place.
    #[must_use]
    pub fn error(&self, file: &str, message: &str) -> Error {
        let separator = if self.path.is_empty() { "" } else { ": " };
        self.at.error(file, format!("{}{separator}{message}", self.path))
    }

    /// The values that were not read, and why. Empty ones do not count.
    #[must_use]
    pub fn unread(&self, file: &str) -> Vec<Error> {
        let mut errors = Vec::new();
        self.add_unread(file, &mut errors);
        errors
    }

    fn add_unread(&self, file: &str, errors: &mut Vec<Error>) {
        let (expected, known) = match &*self.reading.lock() {
            Reading { is_read: true, .. } => return,
            reading => (reading.expected, reading.known.clone()),
        };
        let found = match (&self.content, expected) {
            (Content::Absent, _) => return,
            (Content::List(items), None) => {
                return items.iter().for_each(|item| item.add_unread(file, errors));
            }
            (Content::Map(entries), None) => {
                for (key, node) in entries {
                    if known.contains(&key.as_str()) || node.is_touched() {
                        node.add_unread(file, errors);
                    } else if node.exists() {
                        let message = unknown("field", key, known.iter().copied());
                        errors.push(node.at.error(file, self.error(file, &message).message));
                    }
                }
                return;
            }
            (Content::Scalar(_, text), _) => format!("{:?}", text.chars().take(40).collect::<String>()),
            (Content::List(_), _) => "a list".to_owned(),
            (Content::Map(_), _) => "a mapping".to_owned(),
        };
        let expected = expected.map_or_else(|| "no such value here".to_owned(), str::to_owned);
        errors.push(self.error(file, &format!("expected {expected}; found {found}")));
    }

    /// Whether anything has looked at the node, or into it.
    fn is_touched(&self) -> bool {
        let is_touched = {
            let reading = self.reading.lock();
            reading.is_read || reading.expected.is_some() || !reading.known.is_empty()
        };
        is_touched
            || match &self.content {
                Content::List(items) => items.is_empty() || items.iter().any(Self::is_touched),
                Content::Map(entries) => {
                    entries.is_empty() || entries.iter().any(|(_, node)| node.is_touched())
                }
                Content::Absent | Content::Scalar(..) => false,
            }
    }
}
