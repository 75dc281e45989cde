//! Forks, exports and imports of sessions.

use std::borrow::Cow;

use ids::SessionId;
use machine::limits;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    endpoint::{Describe, Endpoint},
    number::WholeNumber,
    operations::Operation,
    sessions::{Continued, ReadQuery, Started},
    text::Text,
};

/// The name of the format of exported histories.
pub const FORMAT: &str = "orchestra-history/1";
/// The name of the format whose `history` is only a head, and which parts follow.
pub const FORMAT_IN_PARTS: &str = "orchestra-history/2";
/// The `kind` of a [`Part`].
pub const PART_KIND: &str = "history_part";
/// The media type of [`EXPORT_PARTS`].
pub const PARTS_MEDIA_TYPE: &str = "application/x-ndjson";
/// Maximum size of a request of an import in bytes: a history or part at its limit in base64, and a workflow.
pub const IMPORT_BODY_BYTES_MAX: usize = limits::IMPORT_BYTES_MAX * 2;

/// Whether an operation has a body of up to [`IMPORT_BODY_BYTES_MAX`].
#[must_use]
pub fn is_import(operation: Operation) -> bool {
    matches!(operation, Operation::ImportSession | Operation::BeginImport | Operation::ContinueImport)
}

pub(crate) const ENDPOINTS: &[&dyn Describe] =
    &[&FORK, &EXPORT, &IMPORT, &EXPORT_PARTS, &BEGIN_IMPORT, &CONTINUE_IMPORT];

/// Starts a session that continues another one.
pub const FORK: Endpoint<(), ForkRequest, Continued> = Endpoint::new(Operation::ForkSession, |doc| {
    doc.summary("Fork a session: start a new one that continues from one of its events")
        .description("It keeps all earlier results, the keys of its effects and its lock.")
        .idempotency_key()
        .response::<Started>(200, "The session that an earlier identical request created")
        .response::<Started>(201, "A new session");
});

/// Exports a session.
pub const EXPORT: Endpoint<ReadQuery, (), ExportedSession> = Endpoint::new(Operation::ExportSession, |doc| {
    doc.summary("Export a session, to import it into another cluster")
        .description("413 for a session that can only be exported in parts.")
        .response::<ExportedSession>(200, "The export, to be sent to `POST /v1/sessions/import`");
});

/// Starts a session that continues an exported one.
pub const IMPORT: Endpoint<(), ImportRequest, Continued> = Endpoint::new(Operation::ImportSession, |doc| {
    doc.summary("Import a session: start a new one that continues an exported one")
        .description(
            "Needs the right `workflows.apply` too. 409 if the original goes on in this cluster, or if another \
             session has its lock.",
        )
        .response::<Started>(200, "The session that an earlier import of this history created")
        .response::<Started>(201, "A new session");
});

/// Exports a session of any size.
pub const EXPORT_PARTS: Endpoint<ReadQuery, (), ()> = Endpoint::new(Operation::ExportSessionParts, |doc| {
    doc.summary("Export a session of any size, as a stream")
        .description(
            "The first line is the body for `POST /v1/imports`. Each further line is a body for \
             `POST /v1/imports/{id}`. The stream is complete if its last line has `last`.",
        )
        .empty(200, "One JSON object per line")
        .media::<Part>(200, PARTS_MEDIA_TYPE);
});

/// Begins an import in parts.
pub const BEGIN_IMPORT: Endpoint<(), BeginImportRequest, ImportProgress> =
    Endpoint::new(Operation::BeginImport, |doc| {
        doc.summary("Begin to import a session that was exported in parts")
            .description("The import is removed if no part arrives for an hour.")
            .idempotency_key();
    });

/// Sends the next part of an import.
pub const CONTINUE_IMPORT: Endpoint<(), Part, ImportProgress> =
    Endpoint::new(Operation::ContinueImport, |doc| {
        doc.summary("Send the next part of an import").description(
            "Parts go in their order, and may be repeated. The session appears with the last one.",
        );
    });

/// The first line of an export in parts.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginImportRequest {
    /// The name and version of the format.
    #[schemars(extend("const" = FORMAT_IN_PARTS))]
    pub format: String,
    /// The source of the workflow with which the session started.
    pub workflow: String,
    /// `history` as returned by `GET /v1/sessions/{id}/history/parts`; 400 for anything else.
    #[schemars(length(min = 4), extend("contentEncoding" = "base64"))]
    pub history: String,
    /// The id of the exported session. It is ignored.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub session: String,
}

/// A further line of an export in parts.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "HistoryPart")]
pub struct Part {
    /// Tells a part from the other lines of a file.
    #[schemars(extend("const" = PART_KIND))]
    pub kind: String,
    /// Chunks of large values in base64. Each comes once, before the events that need it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chunks: Vec<String>,
    /// The source of the corrected workflow that the last of its events names.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub workflow: String,
    /// Events in base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub history: String,
    /// Whether it has the last event.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
}

/// The state of an import in parts.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ImportProgress {
    /// The id of the import, which becomes that of its session.
    pub id: Text<SessionId>,
    /// The new session; null until the last part has arrived.
    pub session: Option<Continued>,
}

/// Where a fork leaves the original session.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ForkRequest {
    /// The sequence number of the last event to copy. Later events of the same command are copied too. By default,
    /// the last event of the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<WholeNumber>,
}

/// An exported session, for import elsewhere.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "History")]
pub struct ExportedSession {
    /// The name and version of the format.
    pub format: Cow<'static, str>,
    /// The id of the session.
    pub session: Text<SessionId>,
    /// The source of its workflow.
    pub workflow: String,
    /// Its history in base64.
    pub history: String,
}

impl ExportedSession {
    /// Whether one request can import it. The messages of many failures can make it too large for that.
    #[must_use]
    pub fn fits_one_request(&self) -> bool {
        // The other fields, with the names of all.
        const REST_BYTES: usize = 256;
        let workflow = Value::from(self.workflow.as_str()).to_string();
        self.history.len() + workflow.len() + REST_BYTES <= IMPORT_BODY_BYTES_MAX
    }
}

/// A session to import, as it was exported.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// The name and version of the format.
    #[schemars(extend("const" = FORMAT))]
    pub format: String,
    /// The source of the workflow.
    pub workflow: String,
    /// `history` as returned by `GET /v1/sessions/{id}/history`; 400 for anything else.
    #[schemars(length(min = 4), extend("contentEncoding" = "base64"))]
    pub history: String,
    /// The id of the exported session. It is ignored.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schemars(with = "String")]
    pub session: Value,
}
