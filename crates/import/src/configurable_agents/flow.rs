//! Turns the graph into nested steps: cycles into loops, routes into branches, and fans into forks and maps.

use std::collections::{BTreeSet, VecDeque};

use serde_json::{Map, Value, json};

use super::{
    Converter, State,
    edges::{END, Edges, START},
};
use crate::names::{identifier, object, quoted};

/// The field of the state that says, at the end of a loop's round, which node is next.
const NEXT: &str = "_next";
/// Number of rounds after which a cycle without a bound of its own fails.
const ROUNDS_MAX: u64 = 100;
/// Maximum number of branches, forks and loops inside one another.
const DEPTH_MAX: usize = 32;

/// The whole graph, or one of its cycles.
struct Region<'a> {
    /// Where it is entered. An edge back to it ends a round.
    first: &'a str,
    nodes: BTreeSet<&'a str>,
}

impl Region<'_> {
    fn is_loop(&self) -> bool {
        self.first != START
    }

    fn continues_at(&self, id: &str) -> bool {
        id != self.first && self.nodes.contains(id)
    }
}

/// Where a list of steps is.
#[derive(Clone, Copy)]
struct Place<'r, 'a> {
    region: &'r Region<'a>,
    /// The node before which it ends.
    stop: Option<&'a str>,
    depth: usize,
}

/// Steps, and the state after them.
type Arm = (Vec<Value>, State);

impl<'a> Converter<'a, '_> {
    pub(super) fn all(&mut self, state: &mut State) -> Result<Vec<Value>, String> {
        let region = Region { first: START, nodes: self.graph.nodes.keys().copied().collect() };
        self.entered(Place { region: &region, stop: None, depth: 0 }, state)
    }

    /// The steps of a whole region.
    fn entered(&mut self, place: Place<'_, 'a>, state: &mut State) -> Result<Vec<Value>, String> {
        let mut steps = Vec::new();
        if let Some(next) = self.visit(place.region.first, place, state, &mut steps)? {
            steps.extend(self.sequence(next, place, state)?);
        }
        Ok(steps)
    }

    fn sequence(
        &mut self,
        from: &'a str,
        place: Place<'_, 'a>,
        state: &mut State,
    ) -> Result<Vec<Value>, String> {
        if place.depth > DEPTH_MAX {
            return Err(format!("routes, fans and cycles are nested more than {DEPTH_MAX} deep"));
        }
        let (mut steps, mut next) = (Vec::new(), Some(from));
        while let Some(id) = next.filter(|id| Some(*id) != place.stop) {
            self.ids.check()?;
            if !place.region.continues_at(id) {
                if place.region.is_loop() {
                    state.set(NEXT, quoted(id), false);
                }
                break;
            }
            let cycle = self.cycle(id, place.region);
            next = if cycle.is_empty() {
                self.visit(id, place, state, &mut steps)?
            } else {
                self.repeat(&Region { first: id, nodes: cycle }, place, state, &mut steps)?
            };
        }
        Ok(steps)
    }

    /// The nodes of the cycles through a node, within a region.
    fn cycle(&self, id: &'a str, region: &Region<'a>) -> BTreeSet<&'a str> {
        let onward =
            |from: &str| self.graph.reach(self.graph.edges[from].all(), &|id| region.continues_at(id));
        let mut nodes = onward(id);
        if !nodes.contains(id) {
            return BTreeSet::new();
        }
        nodes.retain(|other| region.continues_at(other) && onward(other).contains(id));
        nodes
    }

    /// Adds the steps of a node and its edges. Returns the node with which the list goes on.
    fn visit(
        &mut self,
        id: &'a str,
        place: Place<'_, 'a>,
        state: &mut State,
        steps: &mut Vec<Value>,
    ) -> Result<Option<&'a str>, String> {
        steps.extend(self.node(id, state));
        let (mut id, mut edges) = (id, &self.graph.edges[id]);
        while let (Some(each), [target]) = (edges.each, &edges.targets[..]) {
            steps.push(self.map(each, target, state));
            (id, edges) = (*target, self.graph.edges.get(target).ok_or("`target_node` must be a node")?);
            self.ids.check()?;
        }
        let mut cases = Vec::new();
        for (when, target) in &edges.routes {
            cases.push((self.condition(when, state, place.region.is_loop()), *target));
        }
        self.follow((id, cases, edges), place, state, steps)
    }

    fn follow(
        &mut self,
        (id, cases, edges): (&str, Vec<(String, &'a str)>, &Edges<'a>),
        place: Place<'_, 'a>,
        state: &mut State,
        steps: &mut Vec<Value>,
    ) -> Result<Option<&'a str>, String> {
        if cases.is_empty() && edges.targets.len() < 2 {
            return Ok(Some(edges.targets.first().copied().unwrap_or(END)));
        }
        let targets = edges.all().into_iter().chain(cases.iter().map(|(_, target)| *target));
        let meeting = self.meeting(&targets.collect::<Vec<_>>(), place.region);
        let inner = Place { stop: meeting, depth: place.depth + 1, ..place };
        let mut arms = Vec::new();
        for (_, target) in &cases {
            arms.push(self.arm(&[*target], inner, state)?);
        }
        let (mut otherwise, after) = self.arm(&edges.targets, inner, state)?;
        if cases.is_empty() {
            steps.append(&mut otherwise);
            *state = after;
            return Ok(meeting);
        }
        arms.push((otherwise, after));
        let changed = state.changed(arms.iter().map(|(_, state)| state));
        let may_be_null =
            |name: &str| arms.iter().any(|(_, state)| state.get(name).is_none_or(|field| field.may_be_null));
        if arms.iter().all(|(steps, _)| steps.is_empty()) {
            // The routes only say how the loop goes on.
            for name in &changed {
                let tests = cases.iter().map(|(test, _)| format!("{test} ? ")).chain([String::new()]);
                let choices: Vec<String> =
                    tests.zip(&arms).map(|(test, arm)| test + &arm.1.code(name)).collect();
                state.set(name, format!("({})", choices.join(" : ")), false);
            }
            return Ok(meeting);
        }
        let step = self.ids.fresh(&format!("after_{}", identifier(id)));
        for name in &changed {
            state.set(name, format!("steps.{step}.output.{}", identifier(name)), may_be_null(name));
        }
        let mut lists: Vec<Value> = arms.into_iter().map(|arm| self.closed(arm, &changed)).collect();
        let otherwise = lists.pop();
        let cases = cases.iter().zip(lists).map(|((when, _), steps)| json!({"when": when, "steps": steps}));
        steps.push(
            json!({"id": step, "branch": {"cases": cases.collect::<Vec<_>>(), "otherwise": otherwise}}),
        );
        Ok(meeting)
    }

    /// The steps of an arm, and one that collects these fields.
    fn closed(&mut self, (mut steps, state): Arm, fields: &[String]) -> Value {
        steps.push(json!({"id": self.ids.fresh("state"), "value": state.object(fields)}));
        steps.into()
    }

    /// The steps from some nodes, which run in parallel.
    fn arm(&mut self, targets: &[&'a str], place: Place<'_, 'a>, before: &State) -> Result<Arm, String> {
        let mut state = before.clone();
        if targets.len() < 2 {
            return Ok((self.sequence(targets.first().copied().unwrap_or(END), place, &mut state)?, state));
        }
        let meeting = self.meeting(targets, place.region);
        let (step, mut branches, mut seen) = (self.ids.fresh("parallel"), Map::new(), BTreeSet::new());
        for target in targets {
            let arm =
                self.arm(&[*target], Place { stop: meeting, depth: place.depth + 1, ..place }, before)?;
            let is_inside = |id: &str| place.region.continues_at(id) && Some(id) != meeting;
            for shared in self.graph.reach([*target], &is_inside).into_iter().filter(|id| is_inside(id)) {
                if !seen.insert(shared) {
                    self.notes.lost(
                        self.graph.nodes[shared],
                        "only some parallel paths meet here, so it runs in each",
                    );
                }
            }
            let (branch, changed) = (identifier(target), before.changed([&arm.1]));
            for name in &changed {
                if state.get(name) != before.get(name) && name != NEXT {
                    self.notes.lost(
                        self.root.get("edges"),
                        &format!("parallel nodes write `{name}`; the last one counts"),
                    );
                }
                let may_be_null = arm.1.get(name).is_none_or(|field| field.may_be_null);
                state.set(name, format!("steps.{step}.output.{branch}.{}", identifier(name)), may_be_null);
            }
            if branches.insert(branch, self.closed(arm, &changed)).is_some() {
                let message = format!("`{target}` replaces a parallel node with a similar id; rename one");
                self.notes.lost(self.root.get("edges"), &message);
            }
        }
        let mut steps = vec![json!({"id": step, "fork": branches})];
        if let Some(next) = meeting {
            steps.extend(self.sequence(next, place, &mut state)?);
        }
        Ok((steps, state))
    }

    /// The first node of the region through which all paths from these lead.
    fn meeting(&self, targets: &[&'a str], region: &Region<'a>) -> Option<&'a str> {
        let (mut pending, mut seen) = (VecDeque::from([*targets.first()?]), BTreeSet::new());
        while let Some(id) = pending.pop_front() {
            if !region.continues_at(id) || !seen.insert(id) {
                continue;
            }
            let before =
                self.graph.reach(targets.iter().copied(), &|other| other != id && region.continues_at(other));
            // A cycle back to an arm would make the meeting part of that arm's loop.
            let is_last = || {
                let after = self.graph.reach([id], &|other| region.continues_at(other));
                before.iter().all(|other| *other == id || !after.contains(other))
            };
            if before.iter().all(|other| region.continues_at(other)) && is_last() {
                return Some(id);
            }
            pending.extend(self.graph.edges[id].all());
        }
        None
    }

    fn repeat(
        &mut self,
        region: &Region<'a>,
        place: Place<'_, 'a>,
        state: &mut State,
        steps: &mut Vec<Value>,
    ) -> Result<Option<&'a str>, String> {
        let name = identifier(region.first);
        let (step, round) = (self.ids.fresh(&format!("{name}_loop")), self.ids.fresh("round"));
        let written: Vec<String> = region.nodes.iter().flat_map(|id| self.outputs(id)).collect();
        let mut fields: Vec<String> =
            state.0.iter().map(|(name, _)| name.clone()).chain(written.clone()).collect();
        let mut seen = BTreeSet::new();
        fields.retain(|name| written.contains(name) && seen.insert(name.clone()));
        let carried = fields.iter().map(|name| {
            (identifier(name), format!("last != null ? last.{} : {}", identifier(name), state.code(name)))
        });
        let mut body = vec![json!({"id": round, "value": object(carried)})];
        for name in &fields {
            let may_be_null = state.get(name).is_none_or(|field| field.may_be_null);
            state.set(name, format!("steps.{round}.output.{}", identifier(name)), may_be_null);
        }
        let (next, mut inner) = (format!("steps.{step}.output.{NEXT}"), state.clone());
        body.extend(self.entered(Place { region, stop: None, depth: place.depth + 1 }, &mut inner)?);
        for name in &fields {
            let may_be_null = inner.get(name).is_none_or(|field| field.may_be_null);
            state.set(name, format!("steps.{step}.output.{}", identifier(name)), may_be_null);
        }
        fields.push(NEXT.to_owned());
        let end = self.ids.fresh("state");
        body.push(json!({"id": end, "value": inner.object(&fields)}));
        if !json!(body[1..]).to_string().contains(&format!("steps.{round}.")) {
            body.remove(0);
        }
        let edges = || region.nodes.iter().map(|id| &self.graph.edges[id]);
        let rounds = edges()
            .flat_map(|edges| &edges.routes)
            .filter_map(|(when, _)| when.rounds)
            .fold(ROUNDS_MAX, u64::max);
        let until = format!("steps.{end}.output.{NEXT} != {}", quoted(region.first));
        steps.push(json!({"id": step, "loop": {"until": until, "max_iterations": rounds, "steps": body}}));
        let exits: BTreeSet<&str> =
            edges().flat_map(Edges::all).filter(|id| !region.nodes.contains(id)).collect();
        let mut cases: Vec<_> =
            exits.into_iter().map(|exit| (format!("{next} == {}", quoted(exit)), exit)).collect();
        let edges = Edges { targets: Vec::from_iter(cases.pop().map(|(_, exit)| exit)), ..Edges::default() };
        self.follow((&step, cases, &edges), place, state, steps)
    }
}
