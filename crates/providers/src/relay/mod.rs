//! Requests that a client has written in OpenAI's format, and that go to a vendor of any wire format.

mod hints;
mod history;
mod parse;
mod tokens;

use serde::Serialize;
use serde_json::{Map, Value, json};

pub use self::{
    hints::is_hint,
    parse::{parse_chat, parse_texts},
};
use crate::{CallError, Wire};

/// The failure code of a request with a parameter that is not supported.
pub const UNSUPPORTED_PARAMETER: &str = "unsupported_parameter";

/// What only a client's own request has. The client gets the answer as it is, also if that is empty or truncated, and
/// only its hints are left out to please a vendor.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct Relay {
    top_p: Option<f64>,
    stop: Vec<String>,
    seed: Option<i64>,
    presence_penalty: Option<f64>,
    frequency_penalty: Option<f64>,
    tool_choice: Option<ToolChoice>,
    /// Whether the model may call only one tool in an answer.
    pub is_serial: bool,
    /// The tools whose arguments have to satisfy their schemas.
    pub strict_tools: Vec<String>,
    /// What a vendor gets if it takes it, by the names that chat completions have.
    #[serde(serialize_with = "hints::serialize_verbosity", skip_serializing_if = "hints::lack_verbosity")]
    pub(crate) hints: Map<String, Value>,
}

/// How the model's choice of tools is restricted.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) enum ToolChoice {
    None,
    Required,
    Named(String),
}

/// A parameter of a client's request, which each wire format writes in its own way.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Parameter<'a> {
    TopP(f64),
    Stop(&'a [String]),
    Seed(i64),
    PresencePenalty(f64),
    FrequencyPenalty(f64),
    ToolChoice(&'a ToolChoice),
    /// At most one tool call in an answer. The choice of tools, if there is one, has been written before.
    SerialCalls(Option<&'a ToolChoice>),
}

impl Relay {
    /// Its parameters, in the order in which they are written.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = Parameter<'_>> {
        let parameters = [
            self.top_p.map(Parameter::TopP),
            (!self.stop.is_empty()).then_some(Parameter::Stop(&self.stop)),
            self.seed.map(Parameter::Seed),
            self.presence_penalty.map(Parameter::PresencePenalty),
            self.frequency_penalty.map(Parameter::FrequencyPenalty),
            self.tool_choice.as_ref().map(Parameter::ToolChoice),
            self.is_serial.then_some(Parameter::SerialCalls(self.tool_choice.as_ref())),
        ];
        parameters.into_iter().flatten()
    }

    /// Adds the parameters to the body of a request.
    ///
    /// # Errors
    ///
    /// The wire format has no place for one that decides what the answer means.
    pub(crate) fn write(&self, wire: Wire, body: &mut Value) -> Result<(), CallError> {
        for parameter in self.parameters() {
            if !wire.set_parameter(body, parameter) && parameter.is_binding() {
                let (name, wire) = (parameter.name(), wire.name());
                let message = format!("{name}: the wire format {wire} has no such parameter");
                return Err(CallError::permanent(UNSUPPORTED_PARAMETER, message));
            }
        }
        Ok(())
    }
}

impl Parameter<'_> {
    /// Whether an answer is wrong without it. Those of sampling only make some answers more likely, and calls after the
    /// first one can be taken out of the answer.
    fn is_binding(self) -> bool {
        matches!(self, Self::Stop(_) | Self::ToolChoice(_))
    }

    /// Its name in the client's request.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::TopP(_) => "top_p",
            Self::Stop(_) => "stop",
            Self::Seed(_) => "seed",
            Self::PresencePenalty(_) => "presence_penalty",
            Self::FrequencyPenalty(_) => "frequency_penalty",
            Self::ToolChoice(_) => "tool_choice",
            Self::SerialCalls(_) => "parallel_tool_calls",
        }
    }

    /// Its value in the format of the client's request.
    pub(crate) fn value(self) -> Value {
        match self {
            Self::TopP(number) | Self::PresencePenalty(number) | Self::FrequencyPenalty(number) => {
                number.into()
            }
            Self::Stop(sequences) => json!(sequences),
            Self::Seed(seed) => seed.into(),
            Self::ToolChoice(ToolChoice::None) => "none".into(),
            Self::ToolChoice(ToolChoice::Required) => "required".into(),
            Self::ToolChoice(ToolChoice::Named(name)) => {
                json!({"type": "function", "function": {"name": name}})
            }
            Self::SerialCalls(_) => false.into(),
        }
    }
}

/// A parameter that is wrong, or is not supported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct InvalidParameter {
    /// Where it is, such as `tools[2].function.name`.
    pub path: String,
    /// What is wrong, and what is expected.
    pub reason: String,
    /// Whether OpenAI would accept it.
    pub is_unsupported: bool,
}

impl InvalidParameter {
    fn wrong(path: &str, reason: impl Into<String>) -> Self {
        Self { path: path.to_owned(), reason: reason.into(), is_unsupported: false }
    }

    /// A parameter that is not supported.
    #[must_use]
    pub fn unsupported(path: &str) -> Self {
        let reason = "this parameter or value is not supported here; leave it out".to_owned();
        Self { path: path.chars().take(128).collect(), reason, is_unsupported: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialect::Dialect;

    fn chat(more: Value) -> Value {
        let tools = json!([{"type": "function", "function": {"name": "look"}}]);
        let mut chat = json!({"messages": [{"role": "user", "content": "first"}], "tools": tools});
        chat.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        chat
    }

    const WIRES: [Wire; 5] = [Wire::OpenAi, Wire::Responses, Wire::Anthropic, Wire::Gemini, Wire::Ollama];

    #[test]
    fn a_parameter_that_a_wire_format_lacks_is_refused_by_name_only_if_it_binds() {
        let parameters = json!({"top_p": 0.5, "stop": "END", "seed": 7, "presence_penalty": 1, "frequency_penalty": 1,
            "tool_choice": "required", "parallel_tool_calls": false});
        for (name, value) in parameters.as_object().unwrap() {
            let relay = parse_chat(chat(json!({name: value}))).unwrap().relay.unwrap();
            for wire in WIRES {
                let mut body = json!({});
                let binds = ["stop", "tool_choice"].contains(&name.as_str());
                match relay.write(wire, &mut body) {
                    Ok(()) if binds || wire == Wire::OpenAi => {
                        assert_ne!(body, json!({}), "{name} for {wire:?}")
                    }
                    Ok(()) => {}
                    Err(error) => assert!(binds && error.message.starts_with(name), "{error}"),
                }
            }
        }
    }

    #[test]
    fn hints_change_nothing_and_only_verbosity_tells_cached_answers_apart() {
        let key = |more| serde_json::to_string(&parse_chat(chat(more)).unwrap().relay).unwrap();
        let hints = json!({"service_tier": "flex", "prompt_cache_retention": "24h", "function_call": "auto",
            "prediction": {"type": "content", "content": "a"}, "prompt_cache_options": {"ttl": "30m"}});
        assert_eq!(parse_chat(chat(hints)), parse_chat(chat(json!({}))));
        assert_eq!(key(json!({"prompt_cache_key": "run 7"})), key(json!({})));
        assert_ne!(key(json!({"verbosity": "low"})), key(json!({"verbosity": "high"})));
    }

    #[test]
    fn only_allowed_tools_are_offered() {
        let tool = |name: &str| json!({"type": "function", "function": {"name": name}});
        let allowing = |name: &str| {
            let choice = json!({"type": "allowed_tools", "allowed_tools": {"mode": "required", "tools": [tool(name)]}});
            parse_chat(chat(json!({"tools": [tool("look"), tool("pay")], "tool_choice": choice})))
        };
        let request = allowing("pay").unwrap();
        assert_eq!(request.tools.iter().map(|tool| tool.name.as_str()).collect::<Vec<_>>(), ["pay"]);
        assert_eq!(request.relay.unwrap().tool_choice, Some(ToolChoice::Required));
        assert_eq!(allowing("see").unwrap_err().path, "tool_choice");
    }

    #[test]
    fn a_result_keeps_its_picture_whatever_the_detail() {
        let picture =
            json!({"type": "image_url", "image_url": {"url": "data:image/png;base64,YQ==", "detail": "low"}});
        let request = parse_chat(chat(json!({"messages": [
            {"role": "user", "content": "Look."},
            {"role": "assistant", "tool_calls": [{"id": "a", "function": {"name": "look", "arguments": "{}"}}]},
            {"role": "tool", "tool_call_id": "a", "name": "look", "content": ["before", picture, "after"]},
        ]})));
        let result = request.unwrap().turns[0].results[0].clone();
        let rest: Vec<_> = result.rest.iter().map(crate::Content::text).collect();
        assert_eq!((result.text.as_str(), rest), ("before", vec![None, Some("after")]));
    }

    #[test]
    fn token_numbers_stand_for_their_text() {
        let texts = |input: Value| parse_texts(json!({"input": input}));
        assert_eq!(texts(json!([9906, 1917])).unwrap(), ["Hello world"]);
        // The last one is the first byte of a character: clients cut long texts at any token.
        assert_eq!(texts(json!([[9906], [1917, 127]])).unwrap(), ["Hello", " world\u{fffd}"]);
        assert_eq!(texts(json!("")).unwrap(), [" "]);
        for wrong in [json!([[9906], []]), json!([9906, "a"]), json!([-1]), json!([4_000_000]), json!([""])] {
            assert_eq!(texts(wrong).unwrap_err().path, "input");
        }
        assert!(texts(vec![0; 300_001].into()).unwrap_err().reason.contains("at most 300000"));
    }

    #[test]
    fn mistakes_and_unsupported_parameters_are_named() {
        for (more, path, is_unsupported) in [
            (json!({"n": 2}), "n", true),
            (json!({"logprobs": true}), "logprobs", true),
            (json!({"logit_bias": {"1": 2}}), "logit_bias", true),
            (json!({"temprature": 1}), "temprature", true),
            (json!({"tools": [{"type": "custom"}]}), "tools[0].type", true),
            (json!({"web_search_options": {}}), "web_search_options", true),
            (json!({"temperature": 3}), "temperature", false),
            (json!({"max_tokens": "many"}), "max_tokens", false),
            (json!({"tool_choice": {"type": "function", "function": {"name": "see"}}}), "tool_choice", false),
            (json!({"messages": []}), "messages", false),
            (
                json!({"messages": [{"role": "user", "content": "a"}, {"role": "king"}]}),
                "messages[1].role",
                false,
            ),
            (
                json!({"messages": [{"role": "tool", "tool_call_id": "a", "content": "b"}]}),
                "messages[0].tool_call_id",
                false,
            ),
        ] {
            let error = parse_chat(chat(more)).unwrap_err();
            assert_eq!((error.path.as_str(), error.is_unsupported), (path, is_unsupported), "{error}");
            assert_eq!(error.reason.contains("is not supported"), is_unsupported, "{error}");
        }
        assert!(
            parse_chat(chat(json!({"n": 1, "logprobs": false, "logit_bias": {}, "audio": null}))).is_ok()
        );
    }

    #[test]
    fn earlier_calls_and_the_messages_after_them_keep_their_order_in_every_wire_format() {
        let call =
            |id: &str| json!({"id": id, "type": "function", "function": {"name": "look", "arguments": "{}"}});
        let request = parse_chat(chat(json!({"messages": [
            {"role": "user", "content": "first"},
            {"role": "assistant", "content": null, "tool_calls": [call("a"), call("b")]},
            {"role": "tool", "tool_call_id": "b", "content": "third"},
            {"role": "tool", "tool_call_id": "a", "content": [{"type": "text", "text": "second"}]},
            {"role": "assistant", "content": "fourth"},
            {"role": "user", "content": "fifth"},
        ]})));
        for wire in WIRES {
            let body = Dialect::default().body(wire, request.as_ref().unwrap()).to_json(0);
            let body = String::from_utf8(body).unwrap();
            let places = ["first", "second", "third", "fourth", "fifth"].map(|text| body.find(text).unwrap());
            assert!(places.is_sorted() && !body.contains("[tool call"), "{body}");
        }
    }
}
