//! A file's settings, while variables and the tier fill in what it leaves open, and the record of what counted.
//!
//! - **Invariant:** the record names settings and their sources, never a value, which might be a secret.

use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// Which settings came from elsewhere than the file, and which variables had no effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origins {
    offers: Vec<Offer>,
    warnings: Vec<String>,
}

/// A value that a variable or the tier has for a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Offer {
    setting: String,
    source: String,
    /// What counts instead, if anything.
    winner: Option<String>,
}

impl Origins {
    /// One sentence for each setting that a variable or the tier has a value for. It says which source counts.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let note = |Offer { setting, source, winner }: &Offer| match winner {
            None => format!("{setting} is set by {source}"),
            Some(winner) => format!("{setting} is set by {winner}, which wins over {source}"),
        };
        self.offers.iter().map(note).collect()
    }

    /// One sentence for each variable that is ignored because of its value.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether a setting has its value from a variable of a similar system, or from the tier.
    #[must_use]
    pub fn is_filled_in(&self, setting: &str) -> bool {
        self.offers.iter().any(|offer| offer.setting == setting && offer.winner.is_none())
    }

    /// Records that `winner`, such as a flag, has replaced the value of a setting.
    pub fn overrule(&mut self, setting: &str, winner: &str) {
        for offer in self.offers.iter_mut().filter(|offer| offer.setting == setting) {
            offer.winner = Some(winner.to_owned());
        }
    }
}

/// Settings that are not final yet. The first value for a setting stays, so sources come in order of precedence.
#[derive(Debug)]
pub(super) struct Draft {
    table: Table,
    origins: Origins,
}

impl Draft {
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let table: Table = text.trim_start_matches('\u{feff}').parse().map_err(|error| message(&error))?;
        Ok(Self { table, origins: Origins::default() })
    }

    /// Drops top-level tables that belong to something else.
    pub(super) fn without(mut self, tables: &[&str]) -> Self {
        for name in tables {
            self.table.remove(*name);
        }
        self
    }

    pub(super) fn get(&self, path: &[&str]) -> Option<&Value> {
        let (first, rest) = path.split_first()?;
        rest.iter().try_fold(self.table.get(*first)?, |value, key| value.get(*key))
    }

    /// Sets a setting, unless it has a value already, and records which source counts.
    pub(super) fn offer(&mut self, source: &str, path: &[&str], value: impl Into<Value>) {
        let Some((key, tables)) = path.split_last() else { return };
        if self.get(path).is_some() {
            return self.decline(source, path);
        }
        let mut table = &mut self.table;
        for name in tables {
            // Reading the settings reports a value that should have been a table.
            let Value::Table(inner) = table.entry(*name).or_insert_with(|| Value::Table(Table::new())) else {
                return;
            };
            table = inner;
        }
        table.insert((*key).to_owned(), value.into());
        self.origins.offers.push(Offer { setting: path.join("."), source: source.to_owned(), winner: None });
    }

    /// Records that a setting, which has a value, makes that of `source` pointless.
    pub(super) fn decline(&mut self, source: &str, path: &[&str]) {
        let setting = path.join(".");
        let earlier =
            self.origins.offers.iter().find(|offer| offer.setting == setting && offer.winner.is_none());
        let winner = earlier.map_or_else(|| "the file".to_owned(), |offer| offer.source.clone());
        self.origins.offers.push(Offer { setting, source: source.to_owned(), winner: Some(winner) });
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.origins.warnings.push(warning);
    }

    pub(super) fn finish<T: DeserializeOwned>(self) -> Result<(T, Origins), String> {
        // Through text, because dates do not survive a direct conversion of values.
        let text = toml::to_string(&self.table).map_err(|error| error.to_string())?;
        Ok((toml::from_str(&text).map_err(|error| message(&error))?, self.origins))
    }
}

fn message(error: &toml::de::Error) -> String {
    error.to_string().trim_end().to_owned()
}
