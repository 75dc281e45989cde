//! `expose`: the endpoints that offer a workflow to clients of other protocols.

use crate::tree::{Kind, Read, Reader, Tree};

/// An endpoint that speaks another protocol than Orchestra's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// The workflow is a tool of the MCP server.
    Mcp,
    /// The workflow is a model of the OpenAI-compatible endpoint.
    OpenAi,
}

impl Exposure {
    /// Its name in a workflow, and in the label `endpoint` of the sessions that it starts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mcp => "mcp",
            Self::OpenAi => "openai",
        }
    }
}

impl Read for Exposure {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.keyword(tree, &[Self::Mcp, Self::OpenAi].map(|exposure| (exposure.name(), exposure)))
    }
}

/// A list of endpoints, or a single one.
#[derive(Debug, Default)]
pub(crate) struct Exposures(pub(crate) Vec<Exposure>);

impl Read for Exposures {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        match tree.kind {
            Kind::List(_) => Read::read(tree, reader).map(Self),
            _ => Read::read(tree, reader).map(|exposure| Self(vec![exposure])),
        }
    }
}
