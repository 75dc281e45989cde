//! The limits that a client sets for a session.

use machine::{OnExceeded, SessionLimits};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::Value;

use crate::{
    error::{ApiError, Result},
    number::WholeNumber,
};

/// The `budget` of a request. Zero sets no limit of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Budget {
    /// Steps started, excluding retries.
    #[schemars(range(max = u32::MAX))]
    pub steps: WholeNumber,
    /// Iterations of all loops together.
    #[schemars(range(max = u32::MAX))]
    pub iterations: WholeNumber,
    /// Tokens sent and received by all model calls.
    pub tokens: WholeNumber,
    /// Cost in millionths of a US dollar.
    pub cost_microusd: WholeNumber,
    /// Milliseconds from start to end.
    pub duration_ms: WholeNumber,
    /// What happens at a limit: `stop` fails the session, and `pause` asks for more in the inbox. By default, what the
    /// workflow says.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = OnExceeded::ALL.map(OnExceeded::name)))]
    pub on_exceeded: Option<String>,
    /// Milliseconds that a paused session waits for a decision before it fails. By default, 7 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decide_within_ms: Option<WholeNumber>,
}

/// Parses the `on_exceeded` of a budget.
pub fn on_exceeded(name: Option<&str>) -> Result<Option<OnExceeded>> {
    let Some(name) = name else { return Ok(None) };
    let known = OnExceeded::ALL.into_iter().find(|known| known.name() == name);
    let invalid = || ApiError::invalid(format!("budget.on_exceeded: expected stop or pause, found {name:?}"));
    known.ok_or_else(invalid).map(Some)
}

impl Budget {
    /// The limits, with zero for those that the client has not set.
    ///
    /// # Errors
    ///
    /// A field is not a whole number in its range.
    pub fn limits(&self) -> Result<SessionLimits> {
        let count = |number: &WholeNumber, field: &str| {
            let too_large = |_| ApiError::invalid(format!("{field}: expected at most {}", u32::MAX));
            u32::try_from(number.read(field)?).map_err(too_large)
        };
        Ok(SessionLimits {
            steps: count(&self.steps, "budget.steps")?,
            iterations: count(&self.iterations, "budget.iterations")?,
            tokens: self.tokens.read("budget.tokens")?,
            cost_microusd: self.cost_microusd.read("budget.cost_microusd")?,
            duration_ms: self.duration_ms.read("budget.duration_ms")?,
            bytes: 0,
            on_exceeded: on_exceeded(self.on_exceeded.as_deref())?,
            decide_within_ms: self
                .decide_within_ms
                .as_ref()
                .map_or(Ok(0), |ms| ms.read("budget.decide_within_ms"))?,
        })
    }

    /// Reads the field `budget`. serde alone would also take a list, as the limits in the order of this type.
    pub(crate) fn from_object<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        let value = Value::deserialize(deserializer)?;
        if !value.is_object() && !value.is_null() {
            return Err(D::Error::custom("budget: expected an object"));
        }
        // Clients know this error with the name of the field in double quotes.
        serde_json::from_value(value)
            .map_err(|error| D::Error::custom(format!("budget: {error}").replace('`', "\"")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(json: &str) -> Result<SessionLimits, String> {
        let budget = Budget::from_object(&mut serde_json::Deserializer::from_str(json));
        budget.map_err(|error| error.to_string())?.unwrap().limits().map_err(|error| error.detail)
    }

    #[test]
    fn a_mistaken_budget_is_refused_instead_of_lifted() {
        let expected = SessionLimits { steps: 5, tokens: 1_000, ..SessionLimits::default() };
        assert_eq!(limits(r#"{"steps": 5, "tokens": 1e3}"#), Ok(expected));
        for (json, error) in [
            ("[5]", "budget: expected an object"),
            (r#"{"token": 5}"#, r#"budget: unknown field "token", expected one of "steps""#),
            (r#"{"tokens": null}"#, "budget.tokens: expected a whole number"),
            (r#"{"steps": 4294967296}"#, "budget.steps: expected at most 4294967295"),
        ] {
            assert!(limits(json).is_err_and(|found| found.starts_with(error)), "{json}: {:?}", limits(json));
        }
    }
}
