//! Numbers the nodes and blocks of a corrected workflow like those of the definition that it replaces.
//!
//! Events and rows name steps by the numbers of their nodes, and events never change. So a step keeps its number if it
//! keeps its id, its list and its shape. New steps get further numbers. Removed ones stay in the definition without any
//! edges, so that their events still have a name.

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::mem::discriminant;

use aws_lc_rs::digest::{SHA256, digest};

use crate::{Block, Definition, Node, NodeKind, Wait};

/// A corrected workflow with the numbers of its predecessor.
pub(crate) struct Alignment {
    /// It has the source of the corrected workflow, and its digest too unless a number has changed.
    pub(crate) definition: Definition,
    /// For each block that is still in use, the block with which its unfinished scopes go on.
    pub(crate) successors: BTreeMap<u16, u16>,
}

impl Definition {
    /// The definition of a session after a correction, in which its steps keep their numbers.
    #[must_use]
    pub fn corrected_to(&self, corrected: &Self) -> Option<Self> {
        align(self, corrected).map(|alignment| alignment.definition)
    }
}

/// Aligns a valid definition with the one before it. `None` if both together need more numbers than there are.
pub(crate) fn align(old: &Definition, new: &Definition) -> Option<Alignment> {
    let detached = |node: &Node| Node { after: Vec::new(), next: Vec::new(), ..node.clone() };
    let (blocks, nodes) = (old.blocks.clone(), old.nodes.iter().map(detached).collect());
    let mut aligner = Aligner { old, new, blocks, nodes, successors: BTreeMap::new() };
    aligner.block(Some(0), 0)?;
    let Aligner { blocks, nodes, successors, .. } = aligner;
    let mut hash = new.hash;
    if blocks != new.blocks || nodes != new.nodes {
        let text = [&b"orchestra.correction.1\n"[..], &old.hash.0[..], &new.hash.0[..]].concat();
        hash.0.copy_from_slice(digest(&SHA256, &text).as_ref());
    }
    Some(Alignment { definition: Definition { hash, blocks, nodes, ..new.clone() }, successors })
}

struct Aligner<'a> {
    old: &'a Definition,
    new: &'a Definition,
    blocks: Vec<Block>,
    nodes: Vec<Node>,
    successors: BTreeMap<u16, u16>,
}

impl Aligner<'_> {
    /// Adds a block of the new definition, in which the block `before` continues. Returns its number.
    fn block(&mut self, before: Option<u16>, block: u16) -> Option<u16> {
        let (old, new) = (self.old, self.new);
        let old_list: &[u16] = match before {
            Some(before) => &old.blocks.get(usize::from(before))?.nodes,
            None => &[],
        };
        let by_name: BTreeMap<&str, u16> =
            old_list.iter().map(|&node| (old.node(node).name.as_str(), node)).collect();
        let new_list = &new.blocks.get(usize::from(block))?.nodes;
        let mut numbers = BTreeMap::new();
        for &node in new_list {
            let corrected = new.node(node);
            let kept = by_name.get(corrected.name.as_str()).copied();
            let kept = kept.filter(|&kept| has_same_shape(&old.node(kept).kind, &corrected.kind));
            numbers.insert(node, kept.or_else(|| push(&mut self.nodes, corrected.clone()))?);
        }
        let renumber = |nodes: &[u16]| -> Option<Vec<u16>> {
            nodes.iter().map(|node| numbers.get(node).copied()).collect()
        };
        let list = renumber(new_list)?;
        // The output of a finished scope is that of the last node of its block, so such scopes need the old block. The
        // root scope of a failed session is not finished.
        let number = match before.filter(|&before| before == 0 || old_list.last() == list.last()) {
            Some(number) => {
                self.blocks[usize::from(number)].nodes = list;
                number
            }
            None => push(&mut self.blocks, Block { nodes: list })?,
        };
        self.successors.extend(before.map(|before| (before, number)));
        for (&node, &target) in &numbers {
            let mut node = new.node(node).clone();
            (node.block, node.after, node.next) = (number, renumber(&node.after)?, renumber(&node.next)?);
            if let NodeKind::Wait(Wait::Approval { subject: Some(subject), .. }) = &mut node.kind {
                *subject = *numbers.get(&*subject)?;
            }
            self.inner_blocks(old.nodes.get(usize::from(target)), &mut node)?;
            self.nodes[usize::from(target)] = node;
        }
        Some(number)
    }

    /// Adds the blocks that a node runs. `before` is the same step in the old definition.
    fn inner_blocks(&mut self, before: Option<&Node>, node: &mut Node) -> Option<()> {
        if let Some(recover) = &mut node.recover {
            let before = before.and_then(|before| before.recover).map(|recover| recover.block);
            recover.block = self.block(before, recover.block)?;
        }
        let mut kind = before.map(|before| before.kind.clone());
        let known: BTreeMap<String, u16> =
            kind.iter_mut().flat_map(named_blocks).map(|(name, block)| (name, *block)).collect();
        for (name, block) in named_blocks(&mut node.kind) {
            *block = self.block(known.get(&name).copied(), *block)?;
        }
        Some(())
    }
}

/// The blocks of a kind of step, each with a name that tells it from the others.
fn named_blocks(kind: &mut NodeKind) -> Vec<(String, &mut u16)> {
    match kind {
        NodeKind::Branch { cases, otherwise } => {
            let blocks = cases.iter_mut().map(|case| &mut case.block).chain(otherwise.as_mut());
            blocks.enumerate().map(|(index, block)| (alloc::format!("{index}"), block)).collect()
        }
        NodeKind::Fork { branches: named } | NodeKind::Agent { tools: named, .. } => {
            named.iter_mut().map(|(name, block)| (name.clone(), block)).collect()
        }
        NodeKind::Map { block, .. } | NodeKind::Loop { block, .. } => alloc::vec![(String::new(), block)],
        NodeKind::Work
        | NodeKind::Task { .. }
        | NodeKind::Wait(_)
        | NodeKind::Memory
        | NodeKind::Child
        | NodeKind::Call => Vec::new(),
    }
}

/// Whether the rows of a step of one kind mean the same for the other.
fn has_same_shape(old: &NodeKind, new: &NodeKind) -> bool {
    match (old, new) {
        (NodeKind::Fork { branches: old }, NodeKind::Fork { branches: new }) => {
            old.iter().map(|(name, _)| name).eq(new.iter().map(|(name, _)| name))
        }
        (NodeKind::Branch { cases: old, .. }, NodeKind::Branch { cases: new, .. }) => old.len() == new.len(),
        _ => discriminant(old) == discriminant(new),
    }
}

/// Appends to a list, and returns the number of the element. The highest number stays free, for ranges of keys.
fn push<T>(list: &mut Vec<T>, element: T) -> Option<u16> {
    let number = u16::try_from(list.len()).ok().filter(|number| *number < u16::MAX)?;
    list.push(element);
    Some(number)
}
