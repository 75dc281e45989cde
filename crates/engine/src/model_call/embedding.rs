//! Agents that turn a client's texts into vectors.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use offload::offload;
use providers::{Content, InvalidParameter, Link, Request};
use serde_json::Value;

use crate::job::Job;

/// The node's model of embeddings.
pub(crate) fn link(job: &Job) -> Option<Link> {
    let (provider, model) = job.context.services.memory.embedding_model()?.split_once('/')?;
    Some(Link { provider: provider.into(), model: model.into() })
}

/// Reads a client's texts, as the files of a request.
pub(super) fn parse(body: Value) -> Result<Request, InvalidParameter> {
    let files = providers::parse_texts(body)?.into_iter().map(Content::Text).collect();
    Ok(Request { files, ..Request::default() })
}

/// The texts of a request that [`parse`] has read.
pub(super) fn texts(request: Request) -> Vec<String> {
    let text = |file| match file {
        Content::Text(text) => Some(text),
        Content::File(_) => None,
    };
    request.files.into_iter().filter_map(text).collect()
}

/// The output of the step: each vector as the base64 of its little-endian floats.
pub(super) fn output(vectors: &[Vec<f32>]) -> Bytes {
    let encode = |vector: &Vec<f32>| {
        STANDARD.encode(vector.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>())
    };
    let len = vectors.iter().map(|vector| size_of_val(&vector[..])).sum();
    offload(len, || vectors.iter().map(encode).collect::<Value>().to_string()).into()
}
