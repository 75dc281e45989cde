//! A secret by its name.

use std::{env, fmt, sync::Arc};

use crate::{
    Error,
    reference::Reference,
    rotation::{Rotation, rotation_variables},
    source::{Lookup, Source},
    stores,
};

/// A secret by reference. Read it again for every use, so that a rotated key takes effect without a restart.
#[derive(Clone)]
pub struct Secret(Arc<Named>);

struct Named {
    name: String,
    source: Source,
    rotation: Option<Rotation>,
}

impl Secret {
    /// The secret that a setting names: an environment variable, the file that `<variable>_FILE` names, or what a
    /// reference with `secret://` leads to. The value of the variable may be such a reference too.
    #[must_use]
    pub fn from_env(name: &str) -> Self {
        Self::among(name, &|variable| env::var(variable).ok())
    }

    pub(crate) fn among(name: &str, lookup: Lookup<'_>) -> Self {
        let reference = Reference::parse(name);
        let rotation = match &reference {
            Ok(Reference::Variable(variable)) => Rotation::of(variable, lookup),
            _ => None,
        };
        let source = reference.map_or_else(Source::Nowhere, |reference| Source::of(reference, lookup));
        Self(Arc::new(Named { name: name.to_owned(), source, rotation }))
    }

    /// Its current value. If that is in a store, the first read in a process blocks until the store has answered or
    /// timed out.
    ///
    /// # Errors
    ///
    /// It cannot be read. The error says where it was looked for.
    pub fn value(&self) -> Result<String, Error> {
        self.0.rotation.as_ref().and_then(Rotation::due).map_or_else(|| self.0.source.read(), Ok)
    }

    /// Like [`Secret::value`], for callers to whom all errors are alike.
    ///
    /// # Errors
    ///
    /// It cannot be read.
    pub fn read(&self) -> Result<String, String> {
        self.value().map_err(|error| error.message)
    }

    /// Whether its present or its next value is in a store.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.sources().any(|source| matches!(source, Source::Stored(_)))
    }

    /// Checks that a planned rotation will work.
    ///
    /// # Errors
    ///
    /// Its instant is malformed, or the new value cannot be read.
    pub fn check_rotation(&self) -> Result<(), Error> {
        self.0.rotation.as_ref().map_or(Ok(()), Rotation::check)
    }

    /// Checks that its value will stay up to date, although it can be read.
    ///
    /// # Errors
    ///
    /// Its store has failed when it was last asked, or a planned rotation will not work.
    pub fn check(&self) -> Result<(), Error> {
        if let Source::Stored(stored) = &self.0.source {
            stores::of_process().check(stored)?;
        }
        self.check_rotation()
    }

    /// Asks the stores for all these secrets at once, and blocks until no read of them has to wait any more.
    pub fn load(secrets: &[Self]) {
        let sources = || secrets.iter().flat_map(Self::sources);
        sources().for_each(Source::prefetch);
        for source in sources().filter(|source| matches!(source, Source::Stored(_))) {
            // The stores have logged a failure, and each use of the secret reports it.
            let _ = source.read();
        }
    }

    fn sources(&self) -> impl Iterator<Item = &Source> {
        [&self.0.source].into_iter().chain(self.0.rotation.iter().map(|rotation| &rotation.next))
    }
}

/// The variables that are read for the secret that a setting names, each also with `_FILE`: its own, and those that
/// plan its rotation.
#[must_use]
pub fn variables(name: &str) -> Vec<String> {
    match Reference::parse(name) {
        Ok(Reference::Variable(variable)) => [vec![variable.clone()], rotation_variables(&variable)].concat(),
        _ => Vec::new(),
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret(${})", self.0.name)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn secret(name: &str, variables: &[(&str, &str)]) -> Secret {
        let lookup =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Secret::among(name, &lookup)
    }

    #[test]
    fn a_setting_or_its_variable_may_be_a_reference() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "in-file\n").unwrap();
        let path = file.path().to_str().unwrap();
        let reference = format!("secret://file{path}");
        let variables =
            [("A", "plain"), ("B", reference.as_str()), ("C_FILE", path), ("D", "secret://env/D")];
        let read = |name: &str| secret(name, &variables).read();
        assert_eq!(read("secret://env/A").unwrap(), "plain");
        for name in [reference.as_str(), "B", "C"] {
            assert_eq!(read(name).unwrap(), "in-file", "{name}");
        }
        assert!(read("D").unwrap_err().contains("refers to another variable"));
        assert_eq!(read("E").unwrap_err(), "neither E nor E_FILE is set");
        assert_eq!(format!("{:?}", secret("A", &variables)), "Secret($A)");
    }

    #[test]
    fn the_new_value_counts_from_its_instant_on() {
        for variable in ["X_API_KEY_ROTATION_DATE", "X_KEY_ROTATION_DATE"] {
            for (date, expected) in [("2001-01-01", "new"), ("2999-01-01", "old"), ("", "old")] {
                let key =
                    secret("X_API_KEY", &[("X_API_KEY", "old"), ("X_API_KEY_NEW", "new"), (variable, date)]);
                assert_eq!((key.read().unwrap().as_str(), key.check_rotation()), (expected, Ok(())));
            }
        }
        assert_eq!(secret("K", &[("K", "old"), ("K_NEW", "new")]).read().unwrap(), "old");
    }

    #[test]
    fn a_rotation_that_cannot_work_is_reported_and_leaves_the_old_value() {
        for (date, next, expected) in [
            ("canary", ("K_NEW", "new"), "K_ROTATION_DATE: expected a time"),
            ("2001-01-01", ("K_NEW", ""), "K_NEW is empty"),
            ("2999-01-01", ("OTHER", ""), "neither K_NEW nor K_NEW_FILE"),
        ] {
            let key = secret("K", &[("K", "old"), ("K_ROTATION_DATE", date), next]);
            assert_eq!(key.read().unwrap(), "old");
            let error = key.check_rotation().unwrap_err().message;
            assert!(error.contains(expected) && !error.contains("canary"), "{error}");
        }
    }
}
