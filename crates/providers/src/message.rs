//! The earlier messages of a conversation, and the files that a model is shown.

mod file;
mod parse;

pub use self::{
    file::File,
    parse::{InvalidMessage, parse_files, parse_messages},
};
pub(crate) use self::{file::splice, parse::parse_message};
use crate::{Request, Turn};

/// An earlier message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Who wrote it.
    pub role: Role,
    /// Its texts and files, in order. Only the user's messages have files.
    pub content: Vec<Content>,
}

/// The author of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Whoever instructs the model. Such messages are appended to the system message.
    System,
    /// The user.
    User,
    /// The model.
    Assistant,
}

/// A part of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A text, which may be that of a text file.
    Text(String),
    /// A picture or a PDF.
    File(File),
}

impl Content {
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::File(_) => None,
        }
    }

    /// The size of a text that has about as many tokens.
    #[must_use]
    pub fn billed_bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::File(file) => file.billed_bytes(),
        }
    }

    fn file(&self) -> Option<&File> {
        match self {
            Self::Text(_) => None,
            Self::File(file) => Some(file),
        }
    }
}

impl Turn {
    /// The texts of its calls and results.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let calls = self.calls.iter().map(|call| call.arguments.as_str());
        let results = self.results.iter().flat_map(|result| {
            [result.text.as_str()].into_iter().chain(result.rest.iter().filter_map(Content::text))
        });
        [self.text.as_str()].into_iter().chain(calls).chain(results)
    }
}

impl Request {
    /// Whether the user has the last word before the model's turns, so that there is something to answer.
    #[must_use]
    pub fn ends_with_user(&self) -> bool {
        let last = self.messages.iter().rfind(|message| message.role != Role::System);
        !self.prompt.trim().is_empty()
            || !self.files.is_empty()
            || last.is_some_and(|message| message.role == Role::User)
    }

    fn contents(&self) -> impl Iterator<Item = &Content> {
        let messages = self.messages.iter().chain(self.turns.iter().flat_map(|turn| &turn.later));
        messages.flat_map(|message| &message.content).chain(&self.files)
    }

    /// What the results of tools have besides their first texts.
    fn result_contents(&self) -> impl Iterator<Item = &Content> {
        self.turns.iter().flat_map(|turn| &turn.results).flat_map(|result| &result.rest)
    }

    /// The pictures and PDFs that a model has to be able to read: all but those in the results of tools.
    pub(crate) fn required_files(&self) -> impl Iterator<Item = &File> {
        self.contents().filter_map(Content::file)
    }

    /// All its pictures and PDFs, also those of earlier messages and in the results of tools.
    pub(crate) fn attachments(&self) -> impl Iterator<Item = &File> {
        self.required_files().chain(self.result_contents().filter_map(Content::file))
    }

    /// The texts that come before the model's turns.
    pub(crate) fn opening_texts(&self) -> impl Iterator<Item = &str> {
        [self.system.as_str(), self.prompt.as_str()]
            .into_iter()
            .chain(self.contents().filter_map(Content::text))
    }

    /// The texts that the model has to read apart from the calls and results of its turns.
    pub(crate) fn texts_around_turns(&self) -> impl Iterator<Item = &str> {
        self.opening_texts().chain(self.tools.iter().map(|tool| tool.description.as_str()))
    }

    /// The texts that the model has to read.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.texts_around_turns().chain(self.turns.iter().flat_map(|turn| turn.texts()))
    }

    /// The size of those texts.
    pub(crate) fn text_bytes(&self) -> usize {
        self.texts().map(str::len).sum()
    }

    /// The size of a text that has about as many tokens as its texts and files.
    pub(crate) fn billed_bytes(&self) -> usize {
        self.text_bytes() + self.attachments().map(File::billed_bytes).sum::<usize>()
    }
}
