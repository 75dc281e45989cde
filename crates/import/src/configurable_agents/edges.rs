//! The graph of a workflow, from all spellings of edges that the schema and the documents of its system have.

use std::collections::{BTreeMap, BTreeSet};

use workflow::yaml::Node;

use crate::notes::Notes;

pub(super) const START: &str = "START";
pub(super) const END: &str = "END";
/// Maximum number of nodes. Finding where branches meet takes quadratic time.
const NODES_MAX: usize = 500;

/// When an edge is taken: if its condition holds, and its loop has not had its last round.
#[derive(Clone, Copy, Default)]
pub(super) struct When<'a> {
    pub(super) condition: Option<&'a Node>,
    pub(super) is_negated: bool,
    pub(super) rounds: Option<u64>,
}

/// The edges from one node.
#[derive(Default)]
pub(super) struct Edges<'a> {
    /// The first of these whose condition holds is taken.
    pub(super) routes: Vec<(When<'a>, &'a str)>,
    /// Otherwise, all of these are.
    pub(super) targets: Vec<&'a str>,
    /// The edge's `parallel`, if the only target runs for each item of a list.
    pub(super) each: Option<&'a Node>,
}

impl<'a> Edges<'a> {
    pub(super) fn all(&self) -> Vec<&'a str> {
        let end = self.targets.is_empty().then_some(END);
        self.routes.iter().map(|(_, target)| *target).chain(self.targets.iter().copied()).chain(end).collect()
    }
}

/// Whether a value is absent, or a list of nothing.
fn is_blank(value: &Node) -> bool {
    !value.items().iter().any(Node::exists)
}

pub(super) struct Graph<'a> {
    pub(super) nodes: BTreeMap<&'a str, &'a Node>,
    /// For [`START`] and every node.
    pub(super) edges: BTreeMap<&'a str, Edges<'a>>,
}

impl<'a> Graph<'a> {
    pub(super) fn read(root: &'a Node, notes: &mut Notes) -> Result<Self, String> {
        let (mut nodes, mut order) = (BTreeMap::new(), vec![START]);
        for node in root.get("nodes").items() {
            let id = node.get("id").or(node.get("name")).text().ok_or("every node requires `id`")?;
            node.get("name").text();
            if [START, END].contains(&id) || nodes.insert(id, node).is_some() {
                return Err(format!("the id `{id}` is taken"));
            }
            order.push(id);
        }
        if !(1..=NODES_MAX).contains(&nodes.len()) {
            return Err(format!("expected 1 to {NODES_MAX} nodes; found {}", nodes.len()));
        }
        let mut graph = Self { nodes, edges: order.iter().map(|id| (*id, Edges::default())).collect() };
        for edge in root.get("edges").items() {
            let sources = edge.get("from").or(edge.get("from_parallel"));
            if is_blank(sources) {
                notes.lost(edge, "expected `from`");
            }
            for from in graph.names(sources, START, notes) {
                graph.add(from, edge, notes);
            }
        }
        // The older dialect has no START: it begins with the nodes to which nothing leads, or else the first one.
        if graph.edges[START].all() == [END] {
            let entered: BTreeSet<&str> = graph.edges.values().flat_map(Edges::all).collect();
            let mut first: Vec<&str> =
                order[1..].iter().copied().filter(|id| !entered.contains(id)).collect();
            first.extend(first.is_empty().then_some(order[1]));
            graph.edges.entry(START).or_default().targets = first;
        }
        let reached = graph.reach([START], &|_| true);
        for (_, node) in graph.nodes.iter().filter(|(id, _)| !reached.contains(*id)) {
            notes.lost(node, "no edge leads to this node");
        }
        Ok(graph)
    }

    /// The nodes that a value names. Besides them, it may name `terminal`.
    fn names(&self, value: &'a Node, terminal: &str, notes: &mut Notes) -> Vec<&'a str> {
        let mut names = value.texts();
        names.retain(|name| {
            let is_known = *name == terminal || self.nodes.contains_key(name);
            if !is_known {
                notes.lost(value, &workflow::unknown("node", name, self.nodes.keys().copied()));
            }
            is_known
        });
        names
    }

    fn add(&mut self, from: &'a str, edge: &'a Node, notes: &mut Notes) {
        let (repeat, parallel) = (edge.get("loop"), edge.get("parallel"));
        let (mut routes, mut targets) = (Vec::new(), Vec::new());
        if repeat.exists() {
            let until =
                repeat.get("condition_field").or(repeat.get("until")).or(repeat.get("break_condition"));
            let rounds = Some(repeat.get("max_iterations").whole().unwrap_or(10));
            if repeat.get("break_on_error").flag() == Some(false) {
                notes.lost(repeat.get("break_on_error"), "a failure ends the loop; see `recover`");
            }
            // With `exit_to`, `to` is where the next round begins.
            let (exit, to) = (repeat.get("exit_to"), self.names(edge.get("to"), END, notes));
            let is_back = |to: &&str| exit.exists() || self.reach([*to], &|_| true).contains(from);
            let back = to.first().copied().filter(is_back);
            if back.is_some() && to.len() > 1 {
                notes.lost(edge.get("to"), "a round begins at one node, and only the first of these counts");
            }
            if is_blank(exit) && is_blank(edge.get("to")) {
                notes.lost(edge, "expected `exit_to`; the workflow ends after this loop");
            }
            targets = if back.is_some() || to.is_empty() { self.names(exit, END, notes) } else { to };
            let condition = until.exists().then_some(until);
            routes.push((When { condition, is_negated: true, rounds }, back.unwrap_or(from)));
        } else {
            let fan = if parallel.is_mapping() { parallel.get("target_node") } else { parallel };
            for route in edge.get("routes").items().iter().chain([edge]) {
                let condition = route.get("condition");
                let logic = if condition.is_mapping() { condition.get("logic") } else { condition };
                if condition.is_mapping() {
                    notes.unused(condition, &["type"], super::IGNORED);
                }
                let condition = logic.text().filter(|text| text.trim() != "default").map(|_| logic);
                let when = When { condition, is_negated: false, rounds: route.get("max_iterations").whole() };
                let to = route.get("to").or(route.get("to_parallel"));
                let is_edge = std::ptr::eq(route, edge);
                let named = if is_edge { to.or(fan) } else { to };
                let lacks_target = is_blank(named) && (!is_edge || is_blank(edge.get("routes")));
                let to = self.names(named, END, notes);
                match (&to[..], condition.is_some() || when.rounds.is_some()) {
                    (_, false) if lacks_target => {
                        notes.lost(route.or(edge), "expected `to`: a node, or END; the workflow ends here");
                    }
                    (_, false) => targets.extend(to),
                    ([target], true) => routes.push((when, *target)),
                    (_, true) => notes.lost(route, "expected one target for a condition"),
                }
            }
        }
        for join in self.names(edge.get("join"), END, notes) {
            for edges in self.edges.iter_mut().filter(|(id, _)| targets.contains(id)).map(|(_, edges)| edges)
            {
                edges.targets.extend((!edges.targets.contains(&join)).then_some(join));
            }
        }
        let edges = self.edges.entry(from).or_default();
        edges.routes.extend(routes);
        targets.retain(|target| !edges.targets.contains(target));
        edges.targets.extend(targets);
        edges.each = edges.each.or_else(|| parallel.is_mapping().then_some(parallel));
        if edges.each.is_some() && (edges.targets.len() > 1 || !edges.routes.is_empty()) {
            notes.lost(edge, &format!("`parallel` over a list must be the only way on from `{from}`"));
        }
    }

    /// The nodes to which paths from these lead, themselves included. Paths go on only through `open` nodes.
    pub(super) fn reach(
        &self,
        from: impl IntoIterator<Item = &'a str>,
        open: &dyn Fn(&str) -> bool,
    ) -> BTreeSet<&'a str> {
        let (mut pending, mut reached) = (Vec::from_iter(from), BTreeSet::new());
        while let Some(id) = pending.pop() {
            if reached.insert(id) && open(id) {
                pending.extend(self.edges.get(id).map(Edges::all).unwrap_or_default());
            }
        }
        reached
    }

    /// Whether a node or an edge writes this field of the state.
    pub(super) fn writes(&self, field: &str) -> bool {
        let collected =
            self.edges.values().filter_map(|edges| edges.each).map(|each| each.get("collect_field"));
        self.nodes
            .values()
            .map(|node| node.get("outputs"))
            .chain(collected)
            .any(|names| names.texts().contains(&field))
    }
}
