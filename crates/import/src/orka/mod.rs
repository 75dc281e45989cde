//! OrKa: a queue of agents, to which routers and forks add others.
//!
//! An OrKa prompt can read every agent that has run. So routes become steps with `when`, and forks steps with `after`,
//! which keeps them all in one list. Two trial conversions learn what prompts read: first which forks must keep their
//! order, and then what the step of each agent has to produce.

mod agents;
mod blocks;
mod expression;
mod helpers;
mod memory;
mod repeat;
mod template;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use workflow::yaml::Node;

use crate::{
    Settings,
    names::{Ids, compact, identifier, list, object, quoted, title},
    notes::Notes,
};

const IGNORED: &str = "OrKa does not read it";
/// Maximum number of routers, forks and loops inside one another.
const DEPTH_MAX: usize = 32;

/// What a step gives for an agent.
#[derive(Debug, Clone)]
struct Output {
    agent: String,
    /// Such as `steps.a.output`.
    path: String,
    /// The step, and the routes in which alone it runs.
    guard: Option<(String, Guard)>,
    shape: Shape,
}

#[derive(Debug, Clone)]
enum Shape {
    /// A model's answer. Reading a field of it makes it an object in the next pass.
    Text,
    /// Any value, and the field that OrKa takes for its response.
    Data(Option<&'static str>),
    /// What a memory search has found.
    Records,
    /// The result of a router or a write, which is no answer.
    Control,
    Join(Vec<Output>),
    Loop(Vec<Output>),
}

impl Output {
    fn response(&self) -> String {
        if let Shape::Data(Some(field)) = self.shape {
            format!("{}.{field}", self.path)
        } else {
            self.path.clone()
        }
    }
}

/// A router's step, and some of its routes.
#[derive(Debug, Clone)]
struct Guard {
    router: String,
    routes: Vec<String>,
}

impl Guard {
    fn condition(&self) -> String {
        match &self.routes[..] {
            [route] => format!("steps.{}.output == {}", self.router, quoted(route)),
            routes => {
                format!("steps.{}.output in {}", self.router, list(routes.iter().map(|route| quoted(route))))
            }
        }
    }
}

/// A list of steps while it is built: that of the workflow, or of a loop.
#[derive(Default)]
struct List<'a> {
    agents: BTreeMap<&'a str, &'a Node>,
    steps: Vec<Value>,
    /// What has run, in that order.
    outputs: Vec<Output>,
    /// What the next step waits for, unless that is the previous one.
    after: Option<Vec<String>>,
    /// The routes that lead to the next step.
    guards: Vec<Guard>,
    /// The agents in the branches of the forks around the next step.
    beside: Vec<&'a str>,
    /// The outputs of each fork's branches.
    forks: BTreeMap<&'a str, Vec<Output>>,
    repeat: Option<repeat::Repeat>,
}

impl List<'_> {
    /// What a step that is added now would wait for.
    fn ends(&self) -> Vec<String> {
        let last = || {
            self.steps.last().and_then(|step| step["id"].as_str()).map(str::to_owned).into_iter().collect()
        };
        self.after.clone().unwrap_or_else(last)
    }

    fn push(&mut self, id: &str, fields: Value) {
        let after = self.after.take().filter(|after| *after != self.ends());
        let mut step = json!({"id": id, "after": after, "when": self.guards.last().map(Guard::condition)});
        for (name, field) in fields.as_object().into_iter().flatten() {
            step[name] = field.clone();
        }
        self.steps.push(compact(step));
    }

    /// Adds the step that stands for an agent.
    fn add(&mut self, (agent, id): (&str, &str), shape: Shape, fields: Value) {
        self.push(id, fields);
        let guard = self.guards.last().map(|guard| (id.to_owned(), guard.clone()));
        self.outputs.push(Output {
            agent: agent.to_owned(),
            path: format!("steps.{id}.output"),
            guard,
            shape,
        });
    }

    /// The step of an output, if that may have been skipped when the next step runs.
    fn skippable<'o>(&self, output: &'o Output) -> Option<&'o str> {
        let (step, of) = output.guard.as_ref()?;
        let implies =
            |own: &Guard| own.router == of.router && own.routes.iter().all(|route| of.routes.contains(route));
        (!self.guards.iter().any(implies)).then_some(step)
    }
}

/// An expression for the outputs of agents, by their ids. Of several runs, the last one counts.
fn by_agent<'o>(outputs: impl IntoIterator<Item = &'o Output>) -> String {
    let mut fields: Vec<(&str, String)> = Vec::new();
    for output in outputs {
        match (fields.iter_mut().find(|(agent, _)| *agent == output.agent), &output.guard) {
            (Some((_, code)), Some(_)) => *code = format!("{0} != null ? {0} : {code}", output.path),
            (Some((_, code)), None) => code.clone_from(&output.path),
            (None, _) => fields.push((&output.agent, output.path.clone())),
        }
    }
    object(fields)
}

/// The fields that prompts read, by agent; `*` for all of its output.
type Reads = BTreeMap<String, BTreeSet<String>>;
/// The entry of [`Reads`] with the agents that another branch of their fork reads.
const ACROSS: &str = "";

struct Converter<'a, 'b> {
    root: &'a Node,
    notes: &'b mut Notes,
    settings: &'b mut Settings,
    ids: Ids,
    reads: Reads,
    /// The agents that are being converted, the innermost last.
    open: Vec<&'a str>,
    converted: BTreeSet<*const Node>,
    /// The agents of all lists.
    defined: Vec<&'a Node>,
}

/// The workflow; `None` if the file has only settings.
pub(crate) fn convert(
    root: &Node,
    notes: &mut Notes,
    settings: &mut Settings,
) -> Result<Option<Value>, String> {
    let has_settings = blocks::convert(root, notes, settings);
    if !root.get("agents").exists() {
        let is_fragment = has_settings && !root.get("orchestrator").get("agents").exists();
        let error = notes.error(root, "an OrKa workflow requires `orchestrator` and `agents`");
        return is_fragment.then_some(None).ok_or(error);
    }
    let (mut reads, mut workflow) = (Reads::new(), Value::Null);
    let mut trials = [(); 2].map(|()| (notes.clone(), settings.clone()));
    let trials = trials.iter_mut().map(|(notes, settings)| (notes, settings));
    for (notes, settings) in trials.chain([(notes, settings)]) {
        let (ids, open, converted, defined) = Default::default();
        let mut converter = Converter { root, notes, settings, ids, reads, open, converted, defined };
        workflow = converter.workflow().map_err(|error| converter.notes.error(root, &error))?;
        reads = converter.reads;
    }
    Ok(Some(workflow))
}

impl<'a> Converter<'a, '_> {
    fn workflow(&mut self) -> Result<Value, String> {
        let (root, mut list) = (self.root, List::default());
        self.list(root, &mut list)?;
        self.result(&mut list);
        for agent in
            self.defined.iter().filter(|agent| !self.converted.contains(&std::ptr::from_ref(**agent)))
        {
            self.notes.add(crate::Kind::Unused, agent, "no list, route or fork leads to this agent");
        }
        let file = std::path::Path::new(&self.notes.file).file_stem().unwrap_or_default().to_string_lossy();
        let name = title(root.get("orchestrator").get("id").text().unwrap_or(&file));
        let description = root.get("description").or(root.get("meta").get("description")).text();
        let workflow = compact(json!({"name": name, "description": description, "steps": list.steps}));
        self.notes.unused(root, &["meta", "version", "name"], IGNORED);
        Ok(workflow)
    }

    /// Converts `orchestrator` and `agents`, of the file or of a loop.
    fn list(&mut self, workflow: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        for agent in workflow.get("agents").items() {
            if let Some(id) = agent.get("id").text() {
                list.agents.insert(id, agent);
                self.defined.push(agent);
            }
        }
        let orchestrator = workflow.get("orchestrator");
        blocks::orchestrator(orchestrator, self.notes);
        let mut pending: Vec<&Node> = orchestrator.get("agents").items().iter().collect();
        if !orchestrator.exists() {
            pending = workflow.get("agents").items().iter().map(|agent| agent.get("id")).collect();
        }
        // The first agent whose `depends_on` have run is next. Names that are not in the list do not count.
        let mut waiting: BTreeMap<&str, usize> = BTreeMap::new();
        pending.iter().filter_map(|name| name.text()).for_each(|name| *waiting.entry(name).or_default() += 1);
        while !pending.is_empty() {
            let is_ready = |name: &&Node| {
                let (own, agent) = (name.text(), name.text().and_then(|name| list.agents.get(name)));
                let needed = agent.map(|agent| agent.get("depends_on").texts()).unwrap_or_default();
                needed
                    .iter()
                    .all(|name| Some(*name) == own || waiting.get(name).is_none_or(|count| *count == 0))
            };
            let next = pending.remove(pending.iter().position(is_ready).ok_or("`depends_on` has a cycle")?);
            waiting.entry(next.text().unwrap_or_default()).and_modify(|count| *count -= 1);
            self.named(next, list)?;
        }
        Ok(())
    }

    /// Converts the agent that a value names.
    fn named(&mut self, name: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        let Some(id) = name.text() else { return Ok(()) };
        match list.agents.get(id) {
            None => self.notes.lost(name, &workflow::unknown("agent", id, list.agents.keys().copied())),
            Some(_) if self.open.contains(&id) => {
                self.notes.lost(name, &format!("leads back to `{id}`; write the cycle as a `loop`"));
            }
            Some(agent) => return self.agent(agent, list),
        }
        Ok(())
    }

    fn agent(&mut self, agent: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        self.ids.check()?;
        if self.open.len() >= DEPTH_MAX {
            return Err(format!("routers, forks and loops are nested more than {DEPTH_MAX} deep"));
        }
        let id = agent.get("id").text().unwrap_or("agent");
        self.converted.insert(agent);
        self.open.push(id);
        agent.get("depends_on").texts();
        self.notes.unused(
            agent,
            &["queue", "description", "is_terminal", "capabilities"],
            "it changes no step",
        );
        let kind = agent.get("type").text().unwrap_or_default().trim().to_lowercase();
        if matches!(&*kind, "router" | "fork" | "join" | "loop" | "failover") {
            self.notes.unused(agent, &["prompt", "input"], IGNORED);
        }
        match &*kind {
            "router" => self.router(id, agent, list)?,
            "fork" => self.fork(id, agent, list)?,
            "join" => self.join(id, agent, list),
            "loop" => self.repeat(id, agent, list)?,
            "failover" => self.failover(id, agent, list)?,
            "memory" => self.memory(id, agent, list),
            _ => self.leaf((id, &kind), agent, list),
        }
        self.open.pop();
        Ok(())
    }

    fn router(&mut self, id: &str, agent: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        let params = agent.get("params");
        let (key, routes) = (params.get("decision_key"), params.get("routing_map").entries());
        let Some(decider) = key.text().filter(|_| !routes.is_empty()) else {
            self.notes.lost(agent, "a router requires `params.decision_key` and `params.routing_map`");
            return Ok(());
        };
        for (route, _) in routes.iter().filter(|(_, targets)| !targets.exists()) {
            self.notes
                .lost(key, &format!("the route `{route}` names no agent; write `[]` if none is to run"));
        }
        let routes: Vec<(String, &Node)> =
            routes.iter().map(|(route, targets)| (route_name(route), targets)).collect();
        let source = format!("{{{{ safe_get_response({}, 'none') }}}}", quoted(decider));
        let answer = self.translate(key, &source, list, &[]);
        let answer = answer.trim_start_matches("{{ ").trim_end_matches(" }}");
        let step = self.ids.fresh(id);
        list.add((id, &step), Shape::Control, json!({"template": decision(answer, &routes)}));
        // An agent on several routes is one step, as far as their orders agree.
        let mut merged: Vec<(&Node, Vec<String>)> = Vec::new();
        for (route, targets) in routes {
            let (mut from, mut own) = (0, Vec::new());
            for target in targets.items() {
                let Some(at) = merged[from..].iter().position(|(known, _)| known.text() == target.text())
                else {
                    own.push((target, vec![route.clone()]));
                    continue;
                };
                merged[from + at].1.push(route.clone());
                let (at, count) = (from + at, own.len());
                merged.splice(at..at, own.drain(..));
                from = at + count + 1;
            }
            merged.append(&mut own);
        }
        for (target, routes) in merged {
            list.guards.push(Guard { router: step.clone(), routes });
            self.named(target, list)?;
            list.guards.pop();
        }
        Ok(())
    }

    fn fork(&mut self, id: &'a str, agent: &'a Node, list: &mut List<'a>) -> Result<(), String> {
        let is_parallel = agent.get("mode").text() == Some("parallel");
        self.notes.unused(agent, &["group"], IGNORED);
        let (branches, start, known) = (agent.get("targets").items(), list.ends(), list.outputs.len());
        if branches.is_empty() {
            self.notes.lost(agent.get("type"), "a fork requires `targets`");
        }
        let (mut outputs, mut ends, outer) = (Vec::new(), Vec::new(), list.beside.len());
        list.beside.extend(branches.iter().flat_map(Node::texts));
        // Unless told otherwise, OrKa runs the last branch first, and each one sees what those before it have given.
        let is_read = |name: &&str| self.reads.get(ACROSS).is_some_and(|agents| agents.contains(*name));
        if !is_parallel && list.beside[outer..].iter().any(is_read) {
            branches.iter().rev().flat_map(Node::items).try_for_each(|name| self.named(name, list))?;
            list.beside.truncate(outer);
            list.forks.insert(id, list.outputs[known..].to_vec());
            return Ok(());
        }
        for branch in branches {
            list.after = Some(start.clone());
            branch.items().iter().try_for_each(|name| self.named(name, list))?;
            outputs.extend(list.outputs.drain(known..));
            ends.extend(list.ends().into_iter().filter(|end| !start.contains(end)));
        }
        list.beside.truncate(outer);
        list.after = Some(if ends.is_empty() { start } else { ends });
        list.outputs.extend(outputs.iter().cloned());
        list.forks.insert(id, outputs);
        Ok(())
    }

    /// Whatever follows a fork waits for its branches, so a join only collects their outputs.
    fn join(&mut self, id: &str, agent: &Node, list: &mut List<'_>) {
        self.notes.unused(
            agent,
            &["max_retries", "timeout"],
            "the next step waits until the branches have ended",
        );
        let Some(outputs) = agent.get("group").text().and_then(|group| list.forks.get(group)).cloned() else {
            return self.notes.lost(agent.get("group").or(agent), "expected the id of a fork that has run");
        };
        let value = by_agent(outputs.iter().filter(|output| !matches!(output.shape, Shape::Control)));
        list.add((id, &self.ids.fresh(id)), Shape::Join(outputs), json!({"value": value}));
    }

    /// Makes the last answer the output of the session.
    fn result(&mut self, list: &mut List<'_>) {
        let is_answer = |output: &&Output| !matches!(output.shape, Shape::Control | Shape::Records);
        let answers: Vec<&Output> = list.outputs.iter().filter(is_answer).collect();
        let first = answers.iter().rposition(|output| output.guard.is_none()).unwrap_or(0);
        let mut value = "null".to_owned();
        for output in &answers[first..] {
            self.reads.entry(output.agent.clone()).or_default().insert("*".to_owned());
            value = match output.guard {
                Some(_) => format!("{} != null ? {}\n: {value}", output.path, output.response()),
                None => output.response(),
            };
        }
        let is_result = |last: &String| answers.is_empty() || value == format!("steps.{last}.output");
        if !matches!(&list.ends()[..], [last] if is_result(last)) {
            list.push(&self.ids.fresh("result"), json!({"value": value}));
        }
    }

    fn is_read(&self, agent: &str, field: &str) -> bool {
        self.reads.get(agent).is_some_and(|fields| fields.contains(field) || fields.contains("*"))
    }

    /// An id for a step that prepares that of an agent.
    fn helper_id(&mut self, agent: &str, purpose: &str) -> String {
        self.ids.fresh(&format!("{}_{purpose}", identifier(agent)))
    }
}

/// OrKa's YAML reads these keys as booleans.
fn route_name(key: &str) -> String {
    if matches!(key, "True" | "TRUE" | "False" | "FALSE") { key.to_lowercase() } else { key.to_owned() }
}

/// A template for the route that an answer selects: the answer itself, in lower case, or else the yes or no in it.
fn decision(answer: &str, routes: &[(String, &Node)]) -> String {
    let names = list(routes.iter().map(|(route, _)| quoted(route)));
    let answer = if answer.contains(' ') { format!("({answer})") } else { answer.to_owned() };
    let mut normal = format!("{answer} | string | trim | lower");
    if routes.iter().any(|(route, _)| *route != route.to_lowercase()) {
        normal = format!("{answer} if {answer} in {names} else {normal}");
    }
    if !routes.iter().any(|(route, _)| route == "true" || route == "false") {
        return format!("{{{{ {normal} }}}}");
    }
    format!(
        "{{% set answer = {normal} -%}}\n\
         {{% set yes = answer | regex_findall('\\\\b(true|yes)\\\\b') -%}}\n\
         {{% set no = answer | regex_findall('\\\\b(false|no)\\\\b') -%}}\n\
         {{{{ answer if answer in {names} else 'true' if yes and not no else 'false' if no and not yes else '' }}}}"
    )
}
