//! Loops: the inner workflow, its score, and what later rounds learn about earlier ones.

use serde_json::{Map, json};
use workflow::yaml::Node;

use super::{
    Converter, IGNORED, List, Output, Shape,
    agents::{QUEUE, WORKER},
    by_agent,
    expression::{AS_NUMBER, Term},
};
use crate::{
    Kind,
    names::{identifier, list as list_of, object, quoted},
};

/// The patterns of a loop that has none of its own.
const PATTERNS: [&str; 10] = [
    r"score:\s*(\d+\.?\d*)",
    r"rating:\s*(\d+\.?\d*)",
    r"confidence:\s*(\d+\.?\d*)",
    r"agreement:\s*(\d+\.?\d*)",
    r"consensus:\s*(\d+\.?\d*)",
    r"(?:AGREEMENT|SCORE|Score|Agreement):\s*(\d+\.?\d*)",
    r"(\d+\.?\d*)(?:/10|%|\s*out\s*of\s*10)",
    r"(\d+\.?\d*)\s*points?",
    r"0\.[6-9][0-9]?",
    r"([0-9]+\.[0-9]+)",
];
/// The agents whose answers are searched first, unless a loop names others.
const MODERATORS: [&str; 3] = ["agreement_moderator", "quality_moderator", "score_moderator"];
const CATEGORIES: [&str; 3] = ["insights", "improvements", "mistakes"];
/// Number of past rounds that OrKa keeps.
const PAST_MAX: u64 = 20;
/// Length from which the answers of a round do not fit into an expression, in bytes.
const EXPRESSION_BYTES_MAX: usize = 2_000;

/// The loop around a list.
#[derive(Debug, Clone)]
pub(super) struct Repeat {
    pub(super) agent: String,
    /// The expression for the earlier rounds.
    pub(super) past: String,
    /// What has run before the loop.
    pub(super) outer: Vec<Output>,
}

impl<'a> Converter<'a, '_> {
    pub(super) fn repeat(&mut self, id: &str, agent: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        self.notes.unused(agent, &["fallback_score", "timeout_score"], IGNORED);
        let (rounds, threshold) = (
            agent.get("max_loops").whole().unwrap_or(5),
            agent.get("score_threshold").number().unwrap_or(0.8),
        );
        let (has_past, past) = (self.is_read(id, "past_loops"), self.helper_id(id, "past"));
        let is_kept = agent.get("persist_across_runs").flag() == Some(true) && has_past;
        let repeat = Repeat {
            agent: id.to_owned(),
            past: format!("steps.{past}.output"),
            outer: list.outputs.clone(),
        };
        let mut inner = List { agents: list.agents.clone(), repeat: Some(repeat.clone()), ..List::default() };
        let (mut first, namespace) = ("[]".to_owned(), format!("past_loops.{}", identifier(id)));
        if is_kept {
            let kept = self.helper_id(id, "kept");
            list.push(&kept, json!({"memory": {"namespace": namespace, "search": "", "limit": PAST_MAX}}));
            // The newest record comes first.
            let places = list_of((0..PAST_MAX).rev().map(|place| place.to_string()));
            first = format!(
                "\n{places}\n.map(at, at < size(steps.{kept}.output), steps.{kept}.output[at].metadata)"
            );
        }
        if has_past {
            inner.push(&past, json!({"value": format!("last != null ? last.past_loops : {first}")}));
        }
        self.list(agent.get("internal_workflow"), &mut inner)?;
        if inner.outputs.is_empty() {
            self.notes.lost(agent.get("type"), "a loop requires `internal_workflow` with an agent that runs");
        }
        let (answers, outputs) = self.answers(id, &mut inner);
        let score = self.score(id, agent, &answers, &mut inner);
        let is_met = format!("double({score}) >= {threshold:?}");
        let mut result = vec![
            ("loops_completed", "iteration".to_owned()),
            ("final_score", format!("double({score})")),
            ("threshold_met", is_met.clone()),
            ("result", answers),
        ];
        if has_past {
            let (summary, past) = (self.summary(id, agent, &score, &mut inner), &repeat.past);
            if is_kept {
                let write =
                    json!({"namespace": namespace, "write": "round {{ iteration }}", "metadata": summary});
                inner.push(&self.helper_id(id, "keep"), json!({"memory": write}));
            }
            let newest = list_of((1..PAST_MAX).map(|index| index.to_string()));
            let kept = format!("(size({past}) < {PAST_MAX} ? {past}\n  : {newest}.map(at, {past}[at]))");
            let kept = if is_kept || rounds > PAST_MAX { &kept } else { past };
            result.push(("past_loops", format!("{kept} + [{summary}]")));
        } else {
            self.notes.unused(
                agent,
                &["past_loops_metadata", "cognitive_extraction"],
                "nothing reads the past loops",
            );
        }
        inner.push(&self.helper_id(id, "result"), json!({"value": object(result)}));
        let step = self.ids.fresh(id);
        let inside = |output: Output| {
            let path = format!("steps.{step}.output.result[{}]", quoted(&output.agent));
            let shape = if output.guard.is_some() { Shape::Data(None) } else { output.shape };
            Output { path, guard: None, shape, ..output }
        };
        let shape = Shape::Loop(outputs.into_iter().map(inside).collect());
        let fields = json!({
            "until": is_met,
            "max_iterations": rounds,
            "on_exhausted": "continue",
            "steps": inner.steps,
        });
        list.add((id, &step), shape, json!({"loop": fields}));
        Ok(())
    }

    /// Adds a step with the answers of a round by agent. Returns its expression, and what it has.
    fn answers(&mut self, id: &str, inner: &mut List<'_>) -> (String, Vec<Output>) {
        let is_answer = |output: &&Output| matches!(output.shape, Shape::Text | Shape::Data(_));
        let mut outputs: Vec<Output> = inner.outputs.iter().filter(is_answer).cloned().collect();
        let (step, value) = (self.helper_id(id, "answers"), by_agent(&outputs));
        if value.len() < EXPRESSION_BYTES_MAX {
            inner.push(&step, json!({"value": value}));
        } else {
            let text =
                |output: &Output| (output.agent.clone(), format!("{{{{ {} }}}}", inner.text(output)).into());
            inner.push(&step, json!({"template": outputs.iter().map(text).collect::<Map<_, _>>()}));
            outputs.iter_mut().for_each(|output| output.shape = Shape::Data(None));
        }
        (format!("steps.{step}.output"), outputs)
    }

    /// Adds the step that finds the score of a round. Returns its expression.
    fn score(&mut self, id: &str, agent: &Node, answers: &str, inner: &mut List<'_>) -> String {
        let (step, config) = (self.helper_id(id, "score"), agent.get("score_extraction_config"));
        let (scoring, preferred) = (agent.get("scoring"), agent.get("high_priority_agents"));
        let by_criteria = scoring.get("preset").exists() && asks_for_criteria(agent.get("internal_workflow"));
        if by_criteria || config.get("agreement_fallback").flag() == Some(true) {
            self.notes.setup(scoring.or(config), &format!("the score {WORKER}"));
            [config, preferred].into_iter().for_each(Node::skip);
            let input = object([("score", quoted(id)), ("previous_outputs", answers.to_owned())]);
            inner.push(&step, json!({"task": {"queue": QUEUE, "input": input}}));
            return format!("steps.{step}.output");
        }
        self.notes.add(
            Kind::Unused,
            scoring,
            "it scores criteria in JSON, for which no agent of the loop asks",
        );
        let mut first = if preferred.exists() { preferred.texts() } else { MODERATORS.to_vec() };
        let mut patterns = agent.get("score_extraction_pattern").texts();
        for strategy in config.get("strategies").items() {
            match (strategy.get("type").text(), strategy.get("key").text().unwrap_or("response")) {
                (Some("pattern"), _) => patterns.extend(strategy.get("patterns").texts()),
                (Some("agent_key"), "response") if patterns.is_empty() => {
                    first.extend(strategy.get("agents").texts());
                    self.notes.unused(strategy, &["transform"], IGNORED);
                }
                (Some(kind @ ("agent_key" | "json" | "nested_path" | "direct_key")), key)
                    if kind != "direct_key" || !inner.agents.contains_key(key) =>
                {
                    self.notes.add(
                        Kind::Unused,
                        strategy,
                        "OrKa finds no score with it that the patterns miss",
                    );
                }
                _ => self.notes.lost(strategy, "expected the type `pattern` or `agent_key`"),
            }
        }
        let source = config.or(agent.get("score_extraction_pattern"));
        let patterns =
            self.patterns(source, if patterns.is_empty() { PATTERNS.to_vec() } else { patterns }, "");
        let first =
            first.iter().filter_map(|name| inner.outputs.iter().rfind(|output| output.agent == *name));
        let texts = first.map(|output| inner.text(output)).chain([inner.texts()]);
        let found: Vec<String> = texts.map(|texts| format!("{texts} | regex_findall(patterns)")).collect();
        let template = format!(
            "{{% set patterns = {patterns} -%}}\n\
             {{% set found = {} -%}}\n\
             {{% set score = found | {AS_NUMBER} -%}}\n\
             {{{{ score if score <= 1 else [score / 100, 1] | min }}}}",
            found.join("\n  + ")
        );
        inner.push(&step, json!({"template": template}));
        format!("steps.{step}.output")
    }

    /// A list of those patterns that work here.
    fn patterns(&mut self, node: &Node, patterns: Vec<&str>, flags: &str) -> String {
        let mut usable = Vec::new();
        for pattern in
            patterns.into_iter().map(|pattern| quoted(&format!("{flags}{}", pattern.replace(r"\Z", r"\z"))))
        {
            match workflow::evaluate::render(&format!("{{{{ '' | regex_findall({pattern}) }}}}"), &json!({}))
            {
                Ok(_) => usable.push(pattern),
                Err(_) => self.notes.lost(node, &format!("the pattern {pattern} is not valid here")),
            }
        }
        format!("[\n  {}]", usable.join(",\n  "))
    }

    /// Adds the step that describes a round to later ones. Returns its expression.
    fn summary(&mut self, id: &str, agent: &Node, score: &str, inner: &mut List<'_>) -> String {
        let (extraction, mut found) = (agent.get("cognitive_extraction"), Map::new());
        let length = extraction.get("max_length_per_category").whole().unwrap_or(300) + 3;
        let is_enabled = extraction.get("enabled").flag() != Some(false);
        self.notes.unused(extraction, &["agent_priorities"], IGNORED);
        for (category, patterns) in extraction.get("extract_patterns").entries() {
            if !is_enabled || !CATEGORIES.contains(&&**category) {
                self.notes.add(Kind::Unused, patterns, IGNORED);
                continue;
            }
            let (texts, patterns) = (inner.texts(), self.patterns(patterns, patterns.texts(), "(?is)"));
            let template = format!(
                "{{% set patterns = {patterns} -%}}\n\
                 {{% set found %}}{{% for text in {texts} -%}}\n\
                 {{% for part in text | regex_findall(patterns) if 10 < part | trim | length <= 200 -%}}\n\
                 {{{{ part | split | join(' ') }}}}\n\
                 {{% endfor %}}{{% endfor %}}{{% endset -%}}\n\
                 {{{{ found | lines | unique | join(' | ') | truncate({length}) }}}}"
            );
            found.insert(category.clone(), template.into());
        }
        let (lessons, step) = (self.helper_id(id, "lessons"), self.helper_id(id, "summary"));
        let lesson = |name| match found.contains_key(name) {
            true => (name, Term::value(format!("steps.{lessons}.output.{name}"))),
            false => (name, Term::Missing),
        };
        let mut variables = CATEGORIES.map(lesson).to_vec();
        variables.extend([
            ("score", Term::value(format!("({score} | float)"))),
            ("timestamp", Term::value("session.now")),
        ]);
        // These templates see no agent's output in OrKa.
        let empty = List { repeat: inner.repeat.clone(), ..List::default() };
        let declared = agent.get("past_loops_metadata");
        let mut summary = self.templates(declared, &empty, &variables);
        let defaults = if declared.entries().is_empty() { &CATEGORIES[..] } else { &[] };
        for name in ["loop_number", "score", "timestamp"].iter().chain(defaults) {
            if summary.get(name).is_none() {
                summary[name] =
                    self.translate(declared, &format!("{{{{ {name} }}}}"), &empty, &variables).into();
            }
        }
        if summary.to_string().contains(&lessons) {
            inner.push(&lessons, json!({"template": found}));
        }
        inner.push(&step, json!({"template": summary}));
        format!("steps.{step}.output")
    }
}

impl List<'_> {
    /// The response of an output in a template; empty if its step was skipped.
    fn text(&self, output: &Output) -> String {
        let response = output.response();
        self.skippable(output)
            .map_or_else(|| response.clone(), |_| format!("({response} if {} else '')", output.path))
    }

    /// A list of all answers, in a template.
    fn texts(&self) -> String {
        let answers =
            self.outputs.iter().filter(|output| matches!(output.shape, Shape::Text | Shape::Data(_)));
        format!("[{}]", answers.map(|output| self.text(output)).collect::<Vec<_>>().join(",\n  "))
    }
}

/// Whether an agent of a workflow may answer with groups of booleans, as in `{"safety": {"is_valid": true}}`.
fn asks_for_criteria(workflow: &Node) -> bool {
    workflow.get("agents").items().iter().any(|agent| {
        let (kind, prompt) = (agent.get("type").peek(), agent.get("prompt").peek());
        let prompt = prompt.as_str().unwrap_or_default().replace(char::is_whitespace, "").replace('\'', "\"");
        let has_groups = prompt.contains("\":{\"") && prompt.to_lowercase().contains("true");
        has_groups || kind == "loop_validator" || kind == "plan_validator"
    })
}
