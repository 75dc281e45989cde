//! The syntax of references: `secret://KIND/PATH#FIELD`.

use std::{fmt, path::PathBuf};

const SCHEME: &str = "secret://";

/// Where a secret is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reference {
    Variable(String),
    File(PathBuf),
    Stored(Stored),
}

/// A secret in a store.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Stored {
    Vault { mount: String, path: String, field: String },
    Aws { id: String, field: Option<String> },
    Gcp { version: String, field: Option<String> },
}

/// Whether a text is meant as a reference, and not as the name of a variable.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    text.starts_with(SCHEME)
}

/// Whether a text is a valid reference to a store, and so needs no variable or file of its own.
#[must_use]
pub fn is_stored(text: &str) -> bool {
    matches!(Reference::parse(text), Ok(Reference::Stored(_)))
}

/// Checks the syntax of a text, if it is meant as a reference.
///
/// # Errors
///
/// The reference is malformed; the error shows the right form.
pub fn check_reference(text: &str) -> Result<(), String> {
    Reference::parse(text).map(drop)
}

impl Reference {
    /// A text without the scheme is the name of a variable.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let Some(rest) = text.strip_prefix(SCHEME) else { return Ok(Self::Variable(text.to_owned())) };
        let (kind, rest) = rest.split_once('/').unwrap_or((rest, ""));
        let (parsed, form) = match kind {
            "env" => (variable(rest), "env/NAME"),
            "file" => (file(rest), "file/PATH, with a path from the root directory"),
            "vault" => (vault(rest).map(Self::Stored), "vault/MOUNT/PATH#FIELD"),
            "aws" => (aws(rest).map(Self::Stored), "aws/NAME or an ARN, and optionally #FIELD"),
            "gcp" => {
                (gcp(rest).map(Self::Stored), "gcp/projects/P/secrets/S/versions/V, and optionally #FIELD")
            }
            _ => (None, " and then env, file, vault, aws or gcp"),
        };
        parsed.ok_or_else(|| format!("{text:?}: expected {SCHEME}{form}"))
    }
}

fn variable(name: &str) -> Option<Reference> {
    let is_name = !name.is_empty() && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_');
    is_name.then(|| Reference::Variable(name.to_owned()))
}

fn file(path: &str) -> Option<Reference> {
    (!path.is_empty()).then(|| Reference::File(PathBuf::from("/").join(path)))
}

fn vault(text: &str) -> Option<Stored> {
    let (location, field) = split_field(text)?;
    // Nothing else tells where a mount with slashes ends.
    let (mount, path) = location.split_once("//").or_else(|| location.split_once('/'))?;
    let field = field.filter(|_| is_path(mount) && is_path(path))?;
    Some(Stored::Vault { mount: mount.to_owned(), path: path.to_owned(), field })
}

fn aws(text: &str) -> Option<Stored> {
    let (id, field) = split_field(text)?;
    is_aws_id(id).then(|| Stored::Aws { id: id.to_owned(), field })
}

fn gcp(text: &str) -> Option<Stored> {
    let (version, field) = split_field(text)?;
    let segments: Vec<&str> = version.split('/').collect();
    let is_version = match segments[..] {
        ["projects", _, "secrets", _, "versions", _] => true,
        // It becomes part of a host name.
        ["projects", _, "locations", location, "secrets", _, "versions", _] => {
            location.chars().all(|char| char.is_ascii_alphanumeric() || char == '-')
        }
        _ => false,
    };
    (is_version && is_path(version)).then(|| Stored::Gcp { version: version.to_owned(), field })
}

/// Separates the field, if there is one. `None` if it is empty.
fn split_field(text: &str) -> Option<(&str, Option<String>)> {
    match text.split_once('#') {
        None => Some((text, None)),
        Some((_, "")) => None,
        Some((location, field)) => Some((location, Some(field.to_owned()))),
    }
}

/// Whether a text stays the same as the path of a URL.
pub(crate) fn is_path(text: &str) -> bool {
    !text.contains(char::is_control) && text.split('/').all(|segment| !["", ".", ".."].contains(&segment))
}

/// Whether a text has only what AWS allows in names and ARNs.
pub(crate) fn is_aws_id(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|char| char.is_ascii_alphanumeric() || "/_+=.@-:!".contains(char))
}

impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (location, field) = match self {
            Self::Vault { mount, path, field } => {
                let separator = if mount.contains('/') { "//" } else { "/" };
                (format!("vault/{mount}{separator}{path}"), Some(field))
            }
            Self::Aws { id, field } => (format!("aws/{id}"), field.as_ref()),
            Self::Gcp { version, field } => (format!("gcp/{version}"), field.as_ref()),
        };
        write!(f, "{SCHEME}{location}")?;
        field.map_or(Ok(()), |field| write!(f, "#{field}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_of_every_kind_are_read() {
        assert_eq!(Reference::parse("KEY"), Ok(Reference::Variable("KEY".into())));
        assert_eq!(Reference::parse("secret://env/KEY"), Ok(Reference::Variable("KEY".into())));
        for text in ["secret://file/run/key", "secret://file//run/key"] {
            assert_eq!(Reference::parse(text), Ok(Reference::File("/run/key".into())));
        }
        for text in [
            "secret://vault/kv/apps/a#key",
            "secret://vault/teams/kv//a#key",
            "secret://aws/prod/key",
            "secret://aws/arn:aws:secretsmanager:eu-west-1:123456789012:secret:a-Ab1#key",
            "secret://gcp/projects/p/secrets/s/versions/latest",
            "secret://gcp/projects/p/locations/europe-west3/secrets/s/versions/2",
        ] {
            let Ok(Reference::Stored(stored)) = Reference::parse(text) else { panic!("{text}") };
            assert_eq!(stored.to_string(), text);
        }
    }

    #[test]
    fn a_malformed_reference_is_refused_with_the_right_form() {
        for (text, expected) in [
            ("", "env, file, vault, aws or gcp"),
            ("azure/a", "env, file, vault, aws or gcp"),
            ("env/A-B", "env/NAME"),
            ("file/", "file/PATH"),
            ("vault/kv/a", "MOUNT/PATH#FIELD"),
            ("vault/kv#key", "MOUNT/PATH#FIELD"),
            ("vault/kv/../a#key", "MOUNT/PATH#FIELD"),
            ("aws/a#", "aws/NAME"),
            ("aws/a b", "aws/NAME"),
            ("gcp/projects/p/secrets/s", "versions/V"),
            ("gcp/projects/p/locations/a.example?/secrets/s/versions/1", "versions/V"),
        ] {
            let error = check_reference(&format!("secret://{text}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
