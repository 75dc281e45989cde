//! The memory and processors that a task needs.

use serde::{Deserialize, Serialize};

use crate::tree::{Fields, Read, Reader, Text, Tree};

/// What a task needs of its worker. Zero means that it does not say.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// Processors, in thousandths.
    pub millicpus: u32,
}

impl Resources {
    /// Parses an amount of memory.
    ///
    /// ```
    /// assert_eq!(workflow::Resources::parse_memory("512MiB"), Ok(512 << 20));
    /// assert_eq!(workflow::Resources::parse_memory("1G"), Ok(1 << 30));
    /// assert!(workflow::Resources::parse_memory("512").is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// It is not a positive integer with a unit.
    pub fn parse_memory(text: &str) -> Result<u64, String> {
        let (number, unit) =
            text.split_at(text.find(|char: char| !char.is_ascii_digit()).unwrap_or(text.len()));
        let unit: u64 = match unit {
            "MiB" | "Mi" | "M" => 1 << 20,
            "GiB" | "Gi" | "G" => 1 << 30,
            _ => 0,
        };
        let bytes = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
        bytes
            .filter(|bytes| *bytes > 0)
            .ok_or_else(|| format!("expected memory such as 512MiB or 2GiB; found {text:?}"))
    }

    /// Parses a number of processors into thousandths.
    ///
    /// ```
    /// assert_eq!(workflow::Resources::parse_cpus("0.5"), Ok(500));
    /// assert!(workflow::Resources::parse_cpus("0").is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// It is not a number from 0.01 to 4096.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be in range")]
    pub fn parse_cpus(text: &str) -> Result<u32, String> {
        match text.parse::<f64>() {
            Ok(cpus) if (0.01..=4096.0).contains(&cpus) => Ok((cpus * 1000.0).round() as u32),
            _ => Err(format!("expected a number of processors from 0.01 to 4096; found {text:?}")),
        }
    }
}

impl Read for Resources {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "resources", reader)?;
        let memory_bytes = amount(fields.optional("memory"), Self::parse_memory, reader);
        let millicpus = amount(fields.optional("cpus"), Self::parse_cpus, reader);
        fields.deny_unknown();
        Some(Self { memory_bytes, millicpus })
    }
}

fn amount<T: Default>(text: Option<Text>, parse: fn(&str) -> Result<T, String>, reader: Reader<'_>) -> T {
    let parsed =
        text.and_then(|text| parse(&text.value).map_err(|error| reader.diagnostics.add(text.at, error)).ok());
    parsed.unwrap_or_default()
}
