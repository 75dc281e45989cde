//! Documents, which a node splits into records.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Maximum size of the text of a document.
pub const DOCUMENT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of the name of a document. The key of a piece also has `#` and five digits.
pub const DOCUMENT_NAME_BYTES_MAX: usize = machine::limits::MEMORY_KEY_BYTES_MAX - 6;

/// A document to import.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Document {
    /// Identifies it within the namespace, in at most 250 bytes. Its pieces get the keys `NAME#00001` and so on.
    #[schemars(length(min = 1, max = DOCUMENT_NAME_BYTES_MAX))]
    pub name: String,
    /// At most 8 MiB. An empty text removes the document.
    pub text: String,
    /// By default `markdown` if the name ends in `.md`, `.markdown` or `.mdx`, and otherwise `text`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<DocumentFormat>,
    /// Maximum number of characters of a piece, without a heading before it: 100 to 8,000, and by default 1,500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub piece_chars: Option<usize>,
    /// How many characters a piece may repeat from the one before: up to half of `piece_chars`, and by default none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap_chars: Option<usize>,
    /// For every piece, which also gets `document`, the name, and `piece`, its number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Map<String, Value>>,
}

/// Where a document is best split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DocumentFormat {
    /// Between paragraphs, or else lines, sentences or words.
    Text,
    /// Before headings, or else between blocks, sentences or words.
    Markdown,
}

impl DocumentFormat {
    /// The format that the extension of a name stands for.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        match name.rsplit_once('.')?.1.to_ascii_lowercase().as_str() {
            "md" | "markdown" | "mdx" => Some(Self::Markdown),
            "txt" | "text" | "rst" | "adoc" => Some(Self::Text),
            _ => None,
        }
    }
}

/// What the import of a document has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImportedDocument {
    /// The number of its pieces.
    pub pieces: usize,
    /// How many were written. A piece that is as before and does not expire is left alone, and keeps its vector.
    pub written: usize,
    /// How many pieces of the earlier text were removed.
    pub removed: usize,
}
