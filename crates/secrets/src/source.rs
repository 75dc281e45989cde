//! Where one value comes from, once the environment has been consulted.

use std::path::PathBuf;

use crate::{
    Error,
    reference::{Reference, Stored, is_reference},
    stores,
};

/// Finds the value of a variable. Tests have their own, because the environment of a process cannot be changed.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// It has no `Debug`, because it may hold the value.
pub(crate) enum Source {
    /// The value of a variable.
    Text(String),
    /// `label` names the file in errors.
    File {
        path: PathBuf,
        label: String,
    },
    Stored(Stored),
    /// Why there is no value.
    Nowhere(String),
}

impl Source {
    /// What a setting names.
    pub(crate) fn of(reference: Reference, lookup: Lookup<'_>) -> Self {
        match reference {
            Reference::Variable(name) => Self::of_variable(&name, lookup)
                .unwrap_or_else(|| Self::Nowhere(format!("neither {name} nor {name}_FILE is set"))),
            Reference::File(path) => Self::File { label: path.display().to_string(), path },
            Reference::Stored(stored) => Self::Stored(stored),
        }
    }

    /// Like [`Source::literal`], but the value of the variable may be a reference.
    pub(crate) fn of_variable(name: &str, lookup: Lookup<'_>) -> Option<Self> {
        Some(match Self::literal(name, lookup)? {
            Self::Text(text) if is_reference(&text) => match Reference::parse(&text) {
                // Two variables could name each other.
                Ok(Reference::Variable(_)) => {
                    Self::Nowhere(format!("{name} refers to another variable; name that one instead"))
                }
                Ok(reference) => Self::of(reference, lookup),
                Err(error) => Self::Nowhere(format!("{name}: {error}")),
            },
            source => source,
        })
    }

    /// A variable, or else the file that `NAME_FILE` names. `None` if neither is set.
    pub(crate) fn literal(name: &str, lookup: Lookup<'_>) -> Option<Self> {
        lookup(name).map(Self::Text).or_else(|| {
            let path = lookup(&format!("{name}_FILE"))?;
            Some(Self::File { label: format!("{name}_FILE={path}"), path: path.into() })
        })
    }

    /// Has its store asked for the value, without waiting for it.
    pub(crate) fn prefetch(&self) {
        if let Self::Stored(stored) = self {
            stores::of_process().prefetch(stored);
        }
    }

    pub(crate) fn read(&self) -> Result<String, Error> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File { path, label } => match textfile::read_to_string(path) {
                Ok(text) => Ok(without_line_end(&text)),
                Err(error) => Err(Error::missing(format!("{label}: {error}"))),
            },
            Self::Stored(stored) => stores::of_process().read(stored),
            Self::Nowhere(reason) => Err(Error::missing(reason.as_str())),
        }
    }
}

/// Editors and `echo` end a text with a line break, which is no part of the secret.
pub(crate) fn without_line_end(text: &str) -> String {
    text.trim_end_matches(['\n', '\r']).to_owned()
}
