//! Which steps an expression or template may refer to: those that have always run before it.

use std::{cell::OnceCell, collections::HashMap};

use crate::{diagnostics::Diagnostics, references::References};

/// The order of the steps of one list.
pub(crate) struct Order<'a> {
    /// The node number of the first step.
    first: u16,
    /// The positions of the steps in the list, by id.
    pub(super) indices: HashMap<&'a str, usize>,
    /// For each step, the positions of the steps that it waits for.
    after: Vec<Vec<usize>>,
    /// For each step, the first step of its chain. In a chain, each step waits only for the previous one.
    /// Most lists are a single chain.
    chain: Vec<usize>,
    /// For each step, a bit for each step that has run before it. Only references across chains need them.
    earlier: OnceCell<Vec<Vec<u64>>>,
}

impl<'a> Order<'a> {
    /// Creates the order of steps from the positions of those that each one waits for.
    pub(crate) fn of(first: u16, indices: HashMap<&'a str, usize>, after: Vec<Vec<usize>>) -> Self {
        let mut chain: Vec<usize> = Vec::with_capacity(after.len());
        for (step, after) in after.iter().enumerate() {
            let follows = step > 0 && after[..] == [step - 1];
            chain.push(if follows { chain[step - 1] } else { step });
        }
        Self { first, indices, after, chain, earlier: OnceCell::new() }
    }

    /// Visits each step after those that it waits for. Returns for each step how many of those were never visited.
    fn in_order(&self, mut visit: impl FnMut(usize)) -> Vec<usize> {
        let mut pending: Vec<usize> = self.after.iter().map(Vec::len).collect();
        let mut next = vec![Vec::new(); self.after.len()];
        for (step, after) in self.after.iter().enumerate() {
            after.iter().for_each(|&before| next[before].push(step));
        }
        let mut ready: Vec<usize> = (0..pending.len()).filter(|&step| pending[step] == 0).collect();
        while let Some(before) = ready.pop() {
            visit(before);
            for &step in &next[before] {
                pending[step] -= 1;
                if pending[step] == 0 {
                    ready.push(step);
                }
            }
        }
        pending
    }

    /// Returns a cycle of steps that wait for one another, if there is one.
    pub(crate) fn cycle(&self) -> Option<Vec<usize>> {
        let pending = self.in_order(|_| ());
        // Every remaining step waits for another remaining one, so going back leads into a cycle.
        let (mut seen, mut at) = (Vec::new(), pending.iter().position(|&count| count > 0)?);
        let mut is_seen = vec![false; pending.len()];
        while !std::mem::replace(&mut is_seen[at], true) {
            seen.push(at);
            at = self.after[at].iter().copied().find(|&before| pending[before] > 0).unwrap_or(at);
        }
        let mut cycle = seen.split_off(seen.iter().position(|&step| step == at).unwrap_or_default());
        cycle.reverse();
        Some(cycle)
    }

    /// Whether a step has always run when another one starts.
    pub(super) fn has_run(&self, step: usize, current: usize) -> bool {
        if (self.chain[current]..current).contains(&step) {
            return true;
        }
        // A step behind a cycle has no bits. The cycle is its error.
        let earlier = &self.earlier.get_or_init(|| self.earlier_steps())[current];
        earlier.get(step / 64).is_none_or(|bits| bits & (1 << (step % 64)) != 0)
    }

    fn earlier_steps(&self) -> Vec<Vec<u64>> {
        let mut earlier = vec![Vec::new(); self.after.len()];
        self.in_order(|step| {
            let mut bits = vec![0_u64; self.after.len().div_ceil(64)];
            for &before in &self.after[step] {
                bits.iter_mut().zip(&earlier[before]).for_each(|(bits, more): (_, &u64)| *bits |= *more);
                bits[before / 64] |= 1 << (before % 64);
            }
            earlier[step] = bits;
        });
        earlier
    }

    /// The error in a reference from step `current` to `step`; `None` if it is valid.
    fn check(&self, name: &str, step: usize, current: usize) -> Option<String> {
        match self.has_run(step, current) {
            true => None,
            false if step == current => Some(format!("step `{name}` cannot refer to its own output")),
            false => Some(format!("step `{name}` may not have run yet; add it to `after`")),
        }
    }
}

/// When an expression or template is evaluated.
#[derive(Clone, Copy)]
pub(crate) enum When {
    /// Before this step of the list.
    Before(usize),
    /// After the whole list.
    After,
}

/// Where an expression or template is in the workflow.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scope<'a> {
    pub(super) enclosing: Option<(&'a Order<'a>, When, &'a Scope<'a>)>,
    /// The number of maps around it.
    pub(super) maps: usize,
    in_loop: bool,
    in_recovery: bool,
    /// The number of tools around it.
    pub(super) tools: usize,
}

impl<'a> Scope<'a> {
    pub(crate) fn inside(&'a self, order: &'a Order<'a>, when: When) -> Self {
        Self { enclosing: Some((order, when, self)), ..*self }
    }

    pub(crate) fn of_map(self) -> Self {
        Self { maps: self.maps + 1, ..self }
    }

    pub(crate) fn of_loop(self) -> Self {
        Self { in_loop: true, ..self }
    }

    pub(crate) fn of_recovery(self) -> Self {
        Self { in_recovery: true, ..self }
    }

    pub(crate) fn of_tool(self) -> Self {
        Self { tools: self.tools + 1, ..self }
    }

    /// The errors in the references of a text. `inputs` are those of the workflow, sorted, if it declares any.
    pub(crate) fn errors(
        &self,
        references: References,
        inputs: Option<&[&str]>,
        diagnostics: &Diagnostics<'_>,
    ) -> Vec<String> {
        let mut errors = references.errors;
        errors.extend(references.steps.iter().filter_map(|step| self.check(step, diagnostics)));
        if let Some(inputs) = inputs {
            let missing =
                references.inputs.iter().filter(|input| inputs.binary_search(&input.as_str()).is_err());
            errors.extend(missing.map(|input| diagnostics.unknown("input", input, inputs.iter().copied())));
        }
        if references.item && self.maps == 0 {
            errors.push("`item` and `index` are only available in a map".to_owned());
        }
        if references.iteration && !self.in_loop {
            errors.push("`iteration` and `last` are only available in a loop".to_owned());
        }
        if references.error && !self.in_recovery {
            errors.push("`error` is only available in the steps of `recover`".to_owned());
        }
        if references.arguments && self.tools == 0 {
            errors.push("`arguments` is only available in a tool".to_owned());
        }
        errors
    }

    /// The error in a reference to a step, if any. A name refers to the nearest step that has it.
    fn check(&self, name: &str, diagnostics: &Diagnostics<'_>) -> Option<String> {
        let mut scope = self;
        while let Some((order, when, outer)) = scope.enclosing {
            match (order.indices.get(name), when) {
                (Some(_), When::After) => return None,
                (Some(&step), When::Before(at)) => return order.check(name, step, at),
                (None, _) => scope = outer,
            }
        }
        let unknown = diagnostics.unknown("step", name, self.names());
        Some(format!("{unknown}; steps inside other steps are not visible here"))
    }

    /// The node number of a step of the same list that has always run before.
    pub(crate) fn sibling(&self, name: &str, diagnostics: &Diagnostics<'_>) -> Result<u16, String> {
        let Some((order, When::Before(at), _)) = self.enclosing else {
            return Err(diagnostics.unknown("step", name, [].into_iter()));
        };
        let Some(&step) = order.indices.get(name) else {
            let unknown = diagnostics.unknown("step", name, order.indices.keys().copied());
            return Err(format!("{unknown}; expected a step of the same list"));
        };
        let number = order.first.saturating_add(u16::try_from(step).unwrap_or(u16::MAX));
        order.check(name, step, at).map_or(Ok(number), Err)
    }

    /// All steps that a name could refer to, including those that have not run.
    fn names(&self) -> impl Iterator<Item = &'a str> {
        let lists = std::iter::successors(self.enclosing, |(_, _, outer)| outer.enclosing);
        lists.flat_map(|(order, ..)| order.indices.keys().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_run_covers_steps_on_every_path() {
        // A diamond, followed by a long chain of steps.
        let mut after = vec![vec![], vec![0], vec![0], vec![1, 2]];
        after.extend((3..100).map(|before| vec![before]));
        let order = Order::of(0, HashMap::new(), after);
        assert_eq!(order.cycle(), None);
        assert!(order.has_run(0, 3) && order.has_run(1, 3) && order.has_run(2, 3) && order.has_run(1, 99));
        assert!(
            !order.has_run(1, 2) && !order.has_run(3, 1) && !order.has_run(99, 99) && order.has_run(98, 99)
        );
    }

    #[test]
    fn a_cycle_excludes_the_steps_that_depend_on_it() {
        let cycle = |after: &[Vec<usize>]| Order::of(0, HashMap::new(), after.to_vec()).cycle();
        assert_eq!(cycle(&[vec![], vec![2, 0], vec![3], vec![1], vec![3]]), Some(vec![3, 2, 1]));
        assert_eq!(cycle(&[vec![0]]), Some(vec![0]));
    }
}
