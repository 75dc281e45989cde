//! Collects the errors in a workflow, so that all are reported at once, in the order of the source.

use std::{
    cell::{Cell, RefCell},
    fmt,
    ops::Deref,
};

use serde_saphyr::Location;

use crate::suggestion::unknown;

/// A position in the source: line and column, 1-based; 0 for the whole file. Kept small, because there are
/// many.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Position {
    line: u32,
    column: u32,
}

impl Position {
    pub(crate) const FILE: Self = Self { line: 0, column: 0 };

    pub(crate) fn error(self, file: &str, message: String) -> Error {
        Error { file: file.to_owned(), line: self.line.into(), column: self.column.into(), message }
    }
}

impl From<&Location> for Position {
    fn from(location: &Location) -> Self {
        let number = |number| u32::try_from(number).unwrap_or(u32::MAX);
        Self { line: number(location.line()), column: number(location.column()) }
    }
}

/// Maximum number of errors that are displayed. Further ones are only counted.
const LISTED_MAX: usize = 50;
/// Maximum number of errors that are kept.
const KEPT_MAX: usize = 10_000;
/// Number of errors from which no further steps are checked.
const ENOUGH: usize = 1_000;
/// Work for the suggestions of one file, as pairs of characters that are compared. Later errors have none.
const SUGGESTION_WORK_MAX: usize = 16 << 20;
/// What a comparison of two names takes beside their characters, in the same unit.
const COMPARISON_WORK: usize = 64;

/// An error and its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {message}")]
pub struct Error {
    /// The name of the source.
    pub file: String,
    /// 1-based; 0 for the whole file.
    pub line: u64,
    /// 1-based; 0 for the whole line.
    pub column: u64,
    /// What is wrong, and what was expected.
    pub message: String,
}

/// The errors in a workflow, at least one. Displayed one per line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Errors(Vec<Error>);

impl Deref for Errors {
    type Target = [Error];

    fn deref(&self) -> &[Error] {
        &self.0
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, error) in self.0.iter().take(LISTED_MAX).enumerate() {
            let separator = if number == 0 { "" } else { "\n" };
            write!(f, "{separator}{error}")?;
        }
        match self.0.len().checked_sub(LISTED_MAX) {
            Some(more) if self.0.len() >= ENOUGH => write!(f, "\n… and at least {more} more"),
            Some(more @ 1..) => write!(f, "\n… and {more} more"),
            _ => Ok(()),
        }
    }
}

impl std::error::Error for Errors {}

/// Collects errors, so that one does not hide the others.
pub(crate) struct Diagnostics<'a> {
    file: &'a str,
    errors: RefCell<Vec<Error>>,
    suggestion_work: Cell<usize>,
}

impl<'a> Diagnostics<'a> {
    pub(crate) fn new(file: &'a str) -> Self {
        Self { file, errors: RefCell::default(), suggestion_work: Cell::new(0) }
    }

    pub(crate) fn add(&self, at: Position, message: impl Into<String>) {
        let mut errors = self.errors.borrow_mut();
        if errors.len() < KEPT_MAX {
            errors.push(at.error(self.file, message.into()));
        }
    }

    /// The message for an unknown name, where a file can have thousands of both known and unknown ones.
    pub(crate) fn unknown<'k>(&self, what: &str, name: &str, known: impl Iterator<Item = &'k str>) -> String {
        let work = &self.suggestion_work;
        let count = if work.get() < SUGGESTION_WORK_MAX { usize::MAX } else { 0 };
        let charge =
            |known: &&str| work.set(work.get().saturating_add(COMPARISON_WORK + name.len() * known.len()));
        unknown(what, name, known.take(count).inspect(charge))
    }

    /// Whether there are so many errors that nobody would read further ones.
    pub(crate) fn has_enough(&self) -> bool {
        self.errors.borrow().len() >= ENOUGH
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.errors.borrow().is_empty()
    }

    /// Returns the result if there was no error.
    pub(crate) fn into_result<T>(self, result: Option<T>) -> Result<T, Errors> {
        let mut errors = self.errors.into_inner();
        match result {
            Some(result) if errors.is_empty() => Ok(result),
            _ => {
                errors.sort_by_key(|error| (error.line, error.column));
                errors.dedup();
                Err(Errors(errors))
            }
        }
    }
}
