//! Routes for checkpoints of the node's state, from which backups are copied file by file.

use std::{io::ErrorKind, sync::Arc};

use ::backup::Manifest;
use axum::{
    body::Body as ResponseBody,
    extract::{Path, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use tokio_util::io::ReaderStream;

use super::{Admin, Json};
use crate::{
    app::App,
    backups::{checkpoint, directory},
    error::{self, ApiError},
};

type Result<T> = std::result::Result<T, ApiError>;

/// Size of the read buffer in bytes.
const READ_BYTES: usize = 256 << 10;

fn io(what: &str) -> impl FnOnce(std::io::Error) -> ApiError {
    let what = what.to_owned();
    move |error| ApiError::new(error::UNAVAILABLE, format!("cannot {what}: {error}"))
}

/// Checks the form of a checkpoint id: digits and dashes only, so that it cannot be a path.
fn checked(id: &str) -> Result<&str> {
    let is_id = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    if is_id { Ok(id) } else { Err(ApiError::not_found(format!("checkpoint {id:?}"))) }
}

/// Makes a checkpoint of every shard, with everything acknowledged so far.
pub(super) async fn create(
    State(app): State<Arc<App>>,
    _admin: Admin,
) -> Result<(StatusCode, Json<Manifest>)> {
    let manifest = checkpoint(app.sessions.node(), &app.config).await;
    let manifest = manifest.map_err(|error| ApiError::new(error::UNAVAILABLE, error.to_string()))?;
    Ok((StatusCode::CREATED, Json(manifest)))
}

/// A file of a checkpoint.
pub(super) async fn file(
    State(app): State<Arc<App>>,
    _admin: Admin,
    Path((id, name)): Path<(String, String)>,
) -> Result<Response> {
    let checkpoint = directory(app.sessions.node()).join(checked(&id)?);
    // Accept only names from the directory itself, so that the name cannot be a path.
    let listed = checkpoint.read_dir().map_err(|_| ApiError::not_found(format!("checkpoint {id}")))?;
    let found = listed.flatten().find(|entry| entry.file_name().to_str() == Some(&name));
    let found = found.ok_or_else(|| ApiError::not_found(format!("file {name:?} of checkpoint {id}")))?;
    let opened = tokio::fs::File::open(found.path()).await.map_err(io("open a checkpoint file"))?;
    let length = opened.metadata().await.map_err(io("read the length of a checkpoint file"))?.len();
    let body = ResponseBody::from_stream(ReaderStream::with_capacity(opened, READ_BYTES));
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, length.to_string()),
    ];
    Ok((headers, body).into_response())
}

/// Deletes a checkpoint. Idempotent.
pub(super) async fn remove(
    State(app): State<Arc<App>>,
    _admin: Admin,
    Path(id): Path<String>,
) -> Result<StatusCode> {
    match std::fs::remove_dir_all(directory(app.sessions.node()).join(checked(&id)?)) {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(StatusCode::NO_CONTENT),
        Err(error) => Err(io("remove a checkpoint")(error)),
    }
}
