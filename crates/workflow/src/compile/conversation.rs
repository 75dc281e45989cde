//! Checks a workflow's `conversation`, and gives its settings to the agents that take part.

use super::Compiler;
use crate::{
    conversation::{Conversation, ConversationSettings},
    diagnostics::Position,
};

impl Compiler<'_> {
    /// Call it before the steps are compiled.
    pub(super) fn begin_conversation(&mut self, conversation: &Conversation) {
        self.requires_level(4);
        let default = ConversationSettings::default();
        let retention_ms = self.duration_or(conversation.retention.as_ref(), default.retention_ms);
        if let Some(retention) = conversation.retention.as_ref().filter(|_| retention_ms == 0) {
            self.diagnostics.add(retention.at, "the retention of a conversation must be above 0");
        }
        let bytes_max = conversation.size.as_ref().map_or(default.bytes_max, |size| self.session_size(size));
        let Conversation { context_tokens, on_overflow, .. } = *conversation;
        self.conversation =
            Some(ConversationSettings { context_tokens, on_overflow, retention_ms, bytes_max });
    }

    /// The settings for an agent that takes part, and says so at this position.
    pub(crate) fn join_conversation(&self, at: Position) -> Option<ConversationSettings> {
        self.is_conversation_joined.set(true);
        if self.conversation.is_none() {
            let message = "the workflow has no conversation: add `conversation: {name: \"{{ input.user }}\"}` to its \
                           top level";
            self.diagnostics.add(at, message);
        }
        self.conversation
    }

    /// The settings for a task, if it says at some position that it takes part.
    pub(super) fn take_turn(&self, at: Option<Position>) -> Option<ConversationSettings> {
        let settings = self.join_conversation(at?);
        self.requires_level(machine::Feature::Turns.level());
        settings
    }

    /// Call it after the steps are compiled.
    pub(super) fn end_conversation(&self, conversation: &Conversation) {
        // An agent with another mistake was not compiled.
        if !self.is_conversation_joined.get() && self.diagnostics.is_empty() {
            let message =
                "no agent takes part in the conversation: give an agent or a task `conversation: true`";
            self.diagnostics.add(conversation.name.at, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{ConversationSettings, OnOverflow, Spec, Task};

    const NAME: &str = "conversation: {name: '{{ input.user }}'}";
    const AGENT: &str = "prompt: Hi., conversation: true";

    fn source(top: &str, agent: &str) -> String {
        format!("name: w\n{top}\nsteps: [{{id: a, agent: {{role: r, {agent}}}}}]\n")
    }

    #[test]
    fn an_agent_gets_the_settings_and_a_start_the_lock() {
        let top =
            "conversation: {name: all, context_tokens: 9, on_overflow: fail, retention: 2s, size: 1MiB}";
        let definition = crate::compile("w", &source(top, AGENT)).unwrap();
        let Task::Agent(agent) = Spec::parse(&definition.nodes[0].spec).unwrap().task else {
            panic!("no agent")
        };
        let (on_overflow, bytes_max) = (OnOverflow::Fail, 1 << 20);
        let expected =
            ConversationSettings { context_tokens: 9, on_overflow, retention_ms: 2_000, bytes_max };
        assert_eq!((agent.conversation, definition.level_min), (Some(expected), 4));
        let admission = crate::declared(&definition.source).admission;
        assert_eq!((admission.is_conversation, admission.lock.unwrap().key.as_str()), (true, "all"));
    }

    #[test]
    fn mistakes_say_what_to_write() {
        for (top, agent, expected) in [
            ("", AGENT, "the workflow has no conversation"),
            (NAME, "prompt: Hi.", "no agent takes part"),
            (NAME, "messages: input.chat, conversation: true", "requires `prompt`"),
            ("conversation: {name: input.user}", AGENT, "name: expected a template"),
            ("conversation: {name: '{{ steps.a.output }}'}", AGENT, "only `input` is known"),
            ("conversation: {name: c, context_tokens: 0}", AGENT, "between 1 and 2000000"),
            ("conversation: {name: c, on_overflow: drop}", AGENT, "one of trim, fail"),
            ("conversation: {name: c}\nlock: {key: k}", AGENT, "has a lock of its own"),
        ] {
            let error = crate::compile("w", &source(top, agent)).unwrap_err().to_string();
            assert!(error.contains(expected), "{top}: {error}");
        }
    }
}
