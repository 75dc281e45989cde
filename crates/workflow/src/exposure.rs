//! `expose`: the endpoints that offer a workflow to clients of other protocols.

use crate::tree::{Kind, Read, Reader, Tree};

/// An endpoint that speaks another protocol than Orchestra's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// The workflow is a tool of the MCP server.
    Mcp,
    /// The workflow is a model of the OpenAI-compatible endpoint.
    OpenAi,
    /// The workflow is an agent of A2A.
    A2a,
}

impl Exposure {
    /// Its name in a workflow, and in the label `endpoint` of the sessions that it starts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mcp => "mcp",
            Self::OpenAi => "openai",
            Self::A2a => "a2a",
        }
    }
}

impl Read for Exposure {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader
            .keyword(tree, &[Self::Mcp, Self::OpenAi, Self::A2a].map(|exposure| (exposure.name(), exposure)))
    }
}

/// A list of endpoints, or a single one.
#[derive(Debug, Default)]
pub(crate) struct Exposures(pub(crate) Vec<Exposure>);

impl Exposures {
    /// The feature level from which all nodes can read the list.
    pub(crate) fn level(self) -> u32 {
        if self.0.contains(&Exposure::A2a) { 5 } else { 4 }
    }
}

impl Read for Exposures {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        match tree.kind {
            Kind::List(_) => Read::read(tree, reader).map(Self),
            _ => Read::read(tree, reader).map(|exposure| Self(vec![exposure])),
        }
    }
}
