//! Whole numbers in requests.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::error::{ApiError, Result};

/// A whole number below 2^63 in any notation: 5.0 is one (JSON Schema, 6.1.1).
///
/// It is checked when it is read, so that the error can name the field and its range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WholeNumber(Value);

impl WholeNumber {
    /// The number, unless the client has sent something else.
    #[must_use]
    pub fn get(&self) -> Option<u64> {
        const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
        let float =
            || self.0.as_f64().filter(|float| float.fract() == 0.0 && (0.0..EXACT_MAX).contains(float));
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "whole, and below 2^53")]
        let number = self.0.as_u64().or_else(|| float().map(|float| float as u64));
        number.filter(|number| i64::try_from(*number).is_ok())
    }

    /// The number in the field with this name.
    ///
    /// # Errors
    ///
    /// The client has sent something else.
    pub fn read(&self, field: &str) -> Result<u64> {
        self.get().ok_or_else(|| ApiError::invalid(format!("{field}: expected a whole number")))
    }
}

/// Reads a field that may be null, so that `None` is left for one that is absent.
pub(crate) fn nullable<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<WholeNumber>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

impl Default for WholeNumber {
    fn default() -> Self {
        0.into()
    }
}

impl From<u64> for WholeNumber {
    fn from(number: u64) -> Self {
        Self(number.into())
    }
}

impl JsonSchema for WholeNumber {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "WholeNumber".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "integer", "minimum": 0, "maximum": i64::MAX})
    }
}
