//! Result files in the output of a session.

use std::ops::Range;

use api::{ApiError, Result};
use ids::SessionId;
use machine::{SessionStatus, limits};
use workflow::payload;

use super::Reads;
use crate::large_values::{
    OUTPUT, Rendered, output, output_len,
    rewrite::{convert, slice, unescape},
    search_output, stream,
};

/// Maximum size of an output in which a result file is looked for.
const SEARCHED_BYTES_MAX: usize = limits::LARGE_VALUE_BYTES_MAX;

impl Reads {
    /// The content of a result file: an element `{path, content}` of the session's output, or of its field `files`.
    pub async fn file(&self, tenant: &str, id: SessionId, path: &str) -> Result<Rendered> {
        let missing =
            |hint: &str| ApiError::not_found(format!("file {path:?} in the output of session {id}{hint}"));
        let session = self.get(tenant, id, false).await?;
        if *session.summary.status != SessionStatus::Completed {
            return Err(missing(""));
        }
        let group = self.shards.group_of(id)?;
        if output_len(group, id)? > SEARCHED_BYTES_MAX {
            return Err(missing(&format!("; the full output is at {}", output::path(id))));
        }
        let path = path.to_owned();
        let find = move |output: &[u8]| {
            let content = find_content(output, &path)?;
            if content.len() > offload::INLINE_BYTES_MAX {
                return Some(Found::At(content));
            }
            unescape(&output[content]).map(Found::Text)
        };
        Ok(match search_output(group, tenant, id, find).await?.ok_or_else(|| missing(""))? {
            Found::Text(text) => Rendered::Whole(text.into_bytes()),
            Found::At(range) => {
                Rendered::Streamed(convert(slice(stream(group, id, OUTPUT)?, range), unescape))
            }
        })
    }
}

/// The content of a file. A large one is read again while it is sent.
enum Found {
    Text(String),
    At(Range<usize>),
}

/// Where the content of a file is, without its quotes.
fn find_content(output: &[u8], path: &str) -> Option<Range<usize>> {
    let has_path = |file: &[u8]| {
        let named = payload::field(file, "path").map(|named| serde_json::from_slice::<String>(&file[named]));
        named.is_some_and(|named| named.is_ok_and(|named| named == path))
    };
    let list = payload::field(output, "files").unwrap_or(0..output.len());
    let files = &output[list.clone()];
    let file = payload::elements(files).find(|file| has_path(&files[file.clone()]))?;
    let (at, file) = (list.start + file.start, &files[file]);
    let content = payload::field(file, "content").filter(|content| file[content.start] == b'"')?;
    Some(at + content.start + 1..at + content.end - 1)
}
