//! What a step asks of models, and which of its settings a call has sent.

use machine::Call;
use providers::Wire;
use workflow::{Format, Task};

use super::notes;
use crate::attribute::{Attribute, Value};

/// What a step asks of models.
#[derive(Debug, Clone)]
pub(crate) enum Request {
    Answer(Settings),
    /// An answer to a client's own request, whose settings are in no event of the step.
    Relayed,
    Vectors,
    /// Unknown, as a worker makes the calls.
    Reported,
}

impl Request {
    pub(crate) fn new(task: Task) -> Self {
        match task {
            Task::Memory(_) => Self::Vectors,
            Task::Agent(agent) => match agent.output {
                Format::Vectors => Self::Vectors,
                Format::Message => Self::Relayed,
                Format::Text | Format::Code | Format::Json | Format::Schema(_) => Self::Answer(Settings {
                    is_json: matches!(agent.output, Format::Json | Format::Schema(_)),
                    temperature: agent.temperature,
                    max_tokens: (agent.max_tokens > 0).then_some(agent.max_tokens),
                    effort: agent.effort,
                }),
            },
            _ => Self::Reported,
        }
    }
}

/// What the definition of an agent sets. The node's configuration only adds to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    is_json: bool,
    temperature: Option<f64>,
    max_tokens: Option<u32>,
    effort: Option<String>,
}

impl Settings {
    /// The attributes of those that a call is known to have sent.
    pub(super) fn attributes<'a>(&self, call: &Call, wire: Option<Wire>) -> Vec<Attribute<'a>> {
        let mut attributes = Vec::new();
        if !notes::has_request(call) {
            return attributes;
        }
        if self.is_json {
            attributes.push(("gen_ai.output.type", Value::Text("json")));
        }
        if !notes::are_complete(call) {
            return attributes;
        }
        if let Some(temperature) = self.temperature.filter(|_| !notes::mention(call, "temperature")) {
            attributes.push(("gen_ai.request.temperature", Value::Double(temperature)));
        }
        if let Some(max_tokens) = notes::max_tokens(call, self.max_tokens) {
            attributes.push(("gen_ai.request.max_tokens", Value::Number(max_tokens.into())));
        }
        if let Some(level) = wire.zip(self.effort.as_deref()).and_then(|(wire, effort)| level(wire, effort))
            && !notes::mention(call, "effort")
            && !notes::mention(call, "thinking")
        {
            attributes.push(("gen_ai.request.reasoning.level", Value::Text(level)));
        }
        attributes
    }
}

/// An effort as a wire format spells it; `None` if it sends something else. The conventions want the exact text.
fn level(wire: Wire, effort: &str) -> Option<&'static str> {
    let levels: &[&'static str] = match wire {
        Wire::OpenAi | Wire::Responses => &["none", "minimal", "low", "medium", "high", "xhigh", "max"],
        Wire::Anthropic => &["low", "medium", "high", "xhigh", "max"],
        Wire::Gemini => &["MINIMAL", "LOW", "MEDIUM", "HIGH", "XHIGH"],
        Wire::Ollama => &["low", "medium", "high"],
    };
    levels.iter().copied().find(|level| level.eq_ignore_ascii_case(effort))
}

#[cfg(test)]
mod tests {
    use machine::{Charge, Failure, FailureClass};
    use serde_json::{Value as Json, json};

    use super::*;

    /// The temperature, the token limit and the level of reasoning in a call's span.
    fn sent(call: &Call) -> Json {
        let effort = Some("low".to_owned());
        let settings = Settings { is_json: false, temperature: Some(0.0), max_tokens: Some(9_000), effort };
        let attributes = settings.attributes(call, Some(Wire::Anthropic)).into_iter();
        let found: Json = attributes.map(|(name, value)| (name, value.to_json())).collect();
        let names = ["temperature", "max_tokens", "reasoning.level"];
        names.iter().map(|name| found[format!("gen_ai.request.{name}")].clone()).collect()
    }

    #[test]
    fn a_setting_that_was_changed_does_not_have_the_value_of_the_step() {
        for (note, expected) in [
            ("store was refused, and left out", json!([0.0, 9_000, "low"])),
            ("temperature was refused, and left out", json!([null, 9_000, "low"])),
            ("max_tokens was refused, and sent as max_completion_tokens", json!([0.0, 9_000, "low"])),
            ("max_tokens was refused, and lowered to 4096", json!([0.0, 4_096, "low"])),
            ("max_tokens was refused, and left out: the default limit applies", json!([0.0, null, "low"])),
            ("effort was refused, and left out", json!([0.0, 9_000, null])),
            ("earlier turns without thinking were refused: thinking is disabled", json!([0.0, 9_000, null])),
            (providers::PROBE_NOTE, json!([null, null, null])),
        ] {
            assert_eq!(
                sent(&Call { adjustments: vec![note.to_owned()], ..Call::default() }),
                expected,
                "{note}"
            );
        }
    }

    #[test]
    fn a_call_that_was_not_made_or_was_cut_off_has_no_settings() {
        let failed = |code: &str, charge: Option<Charge>| {
            let failure = Some(Failure::new(FailureClass::Transient, code, String::new()));
            sent(&Call { failure, charge, ..Call::default() })
        };
        let (made, unknown) = (Some(Charge::default()), json!([null, null, null]));
        assert_eq!(failed("rate_limited", made), json!([0.0, 9_000, "low"]));
        assert_eq!(failed("timeout", made), unknown);
        assert_eq!(failed("circuit_open", None), unknown);
        let charge = Some(Charge { is_interrupted: true, ..Charge::default() });
        assert_eq!(sent(&Call { charge, ..Call::default() }), unknown);
    }
}
