//! An upper bound for the steps of a session that are unfinished at once. Each of them takes memory on the leader.

use std::collections::HashMap;

use machine::{Definition, NodeKind};

/// The width of a block of a valid definition.
///
/// The steps of a chain run one after another, so a chain is as wide as its widest step. Any division of the block into
/// chains gives an upper bound.
pub(super) fn of_block(definition: &Definition, block: u16) -> u64 {
    let node = |number: u16| &definition.nodes[usize::from(number)];
    let nodes = &definition.blocks[usize::from(block)].nodes;
    // A step continues the chain of its first predecessor, unless another step does.
    let successors: HashMap<u16, u16> =
        nodes.iter().filter_map(|&number| Some((*node(number).after.first()?, number))).collect();
    let begins_chain = |number: &&u16| {
        node(**number).after.first().is_none_or(|before| successors.get(before) != Some(number))
    };
    let of_chain = |&first: &u16| {
        let chain = std::iter::successors(Some(first), |number| successors.get(number).copied());
        chain.map(|number| of_step(definition, number)).max().unwrap_or(0)
    };
    nodes.iter().filter(begins_chain).map(of_chain).fold(0, u64::saturating_add)
}

/// The width of a step: itself, and the blocks that it runs at once.
fn of_step(definition: &Definition, number: u16) -> u64 {
    let node = &definition.nodes[usize::from(number)];
    let recovery = node.recover.map(|recover| recover.block);
    let blocks = definition.blocks_of(number).into_iter().filter(|block| Some(*block) != recovery);
    let widths = blocks.map(|block| of_block(definition, block));
    let inner = match node.kind {
        NodeKind::Fork { .. } => widths.fold(0, u64::saturating_add),
        NodeKind::Map { parallel, .. } | NodeKind::Agent { parallel, .. } => {
            widths.max().unwrap_or(0).saturating_mul(parallel.into())
        }
        NodeKind::Branch { .. } | NodeKind::Loop { .. } => widths.max().unwrap_or(0),
        NodeKind::Work
        | NodeKind::Task { .. }
        | NodeKind::Wait(_)
        | NodeKind::Memory
        | NodeKind::Child
        | NodeKind::Call => 0,
    };
    // A recovery runs instead of the other blocks.
    inner.max(recovery.map_or(0, |block| of_block(definition, block))).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_steps_add_up_and_maps_multiply() {
        let map = |id: &str, parallel: u16, steps: &str| {
            format!("{{id: {id}, map: {{items: input, parallel: {parallel}, steps: [{steps}]}}}}")
        };
        let (a, b) = ("{id: a, value: '1'}", "{id: b, value: '1'}");
        let beside = "{id: c, after: [], value: '1'}";
        let after_a = |id: &str| format!("{{id: {id}, after: [a], value: '1'}}");
        for (steps, expected) in [
            (format!("{a}, {b}"), 1),
            (format!("{a}, {beside}"), 2),
            (format!("{a}, {}, {}, {}", after_a("x"), after_a("y"), after_a("z")), 3),
            (format!("{{id: f, fork: {{x: [{a}], y: [{b}]}}}}"), 3),
            (format!("{}, {}", map("m", 8, a), map("n", 5, b)), 9),
            (map("m", 8, a).replace("]}}", &format!("]}}, recover: {{steps: [{}]}}}}", map("n", 20, b))), 22),
            (map("m", 10, &map("n", 4, &format!("{a}, {beside}"))), 91),
        ] {
            let definition = crate::compile("w", &format!("name: w\nsteps: [{steps}]")).unwrap();
            assert_eq!(of_block(&definition, 0), expected, "{steps}");
        }
        let nested = |steps: &str| crate::compile("w", &format!("name: w\nsteps: [{steps}]"));
        let two_levels = map("m", 256, &map("n", 256, a));
        assert!(nested(&two_levels).is_ok());
        let refused = nested(&map("o", 2, &two_levels)).unwrap_err().to_string();
        assert!(refused.contains("up to 131587 steps can run at once"), "{refused}");
    }
}
