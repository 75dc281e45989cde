//! Agent memory: namespaces of records that outlive sessions.

mod documents;
mod namespaces;
mod preset;
mod records;

pub use self::{
    documents::{DOCUMENT_BYTES_MAX, DOCUMENT_NAME_BYTES_MAX, Document, DocumentFormat, ImportedDocument},
    namespaces::{
        Copied, CopyBody, MemoryUsage, NamespaceInfo, NamespacePage, NamespacesQuery, Period, Settings,
        Usage, UsageQuery, VerifiedMemory,
    },
    preset::Preset,
    records::{
        Change, Changes, ChangesQuery, DeleteQuery, FoundRecords, KeyQuery, NewRecord, RECORDS_MAX, Record,
        RecordMatch, RecordPage, RecordsQuery, SearchBody, WriteBody, WrittenRecords,
    },
};
use crate::{
    Done,
    endpoint::{Describe, Endpoint},
    name,
    operations::Operation,
};

/// Lists the tenant's namespaces.
pub const LIST: Endpoint<NamespacesQuery, (), NamespacePage> = Endpoint::new(Operation::ListMemory, |doc| {
    doc.summary("List the namespaces of agent memory by name");
});

/// Gets a namespace.
pub const GET: Endpoint<(), (), NamespaceInfo> = Endpoint::new(Operation::GetNamespace, |doc| {
    doc.summary("Get a namespace of agent memory").path("namespace", name::schema());
});

/// Changes the given settings of a namespace.
pub const CONFIGURE: Endpoint<(), Settings, NamespaceInfo> =
    Endpoint::new(Operation::ConfigureNamespace, |doc| {
        doc.summary(
            "Set how long records are kept that are written from now on; creates the namespace if necessary",
        )
        .path("namespace", name::schema())
        .optional_body();
    });

/// Deletes a namespace.
pub const DELETE: Endpoint<(), (), Done> = Endpoint::new(Operation::DeleteNamespace, |doc| {
    doc.summary("Delete a namespace with all its records, if it exists").path("namespace", name::schema());
});

/// Lists the records of a namespace.
pub const LIST_RECORDS: Endpoint<RecordsQuery, (), RecordPage> =
    Endpoint::new(Operation::ListRecords, |doc| {
        doc.summary("List records by key").path("namespace", name::schema());
    });

/// Writes records.
pub const WRITE: Endpoint<(), WriteBody, WrittenRecords> = Endpoint::new(Operation::WriteRecords, |doc| {
    doc.summary("Write records, all or none; creates the namespace if necessary")
        .path("namespace", name::schema());
});

/// Imports a document.
pub const IMPORT_DOCUMENT: Endpoint<(), Document, ImportedDocument> = Endpoint::new(
    Operation::ImportDocument,
    |doc| {
        doc.summary("Split a text into records, which replace those of the same document")
            .description(
                "It creates the namespace if necessary. Until it is done, a search can find pieces of both texts. \
                 After a failure, repeat it.",
            )
            .path("namespace", name::schema());
    },
);

/// Gets a record.
pub const GET_RECORD: Endpoint<KeyQuery, (), Record> = Endpoint::new(Operation::GetRecord, |doc| {
    doc.summary("Get a record by its key").path("namespace", name::schema());
});

/// Deletes a record.
pub const DELETE_RECORD: Endpoint<DeleteQuery, (), Done> = Endpoint::new(Operation::DeleteRecord, |doc| {
    doc.summary("Delete a record, if it exists").path("namespace", name::schema());
});

/// Searches a namespace.
pub const SEARCH: Endpoint<(), SearchBody, FoundRecords> = Endpoint::new(Operation::SearchRecords, |doc| {
    doc.summary("Find the records that match a text best")
        .description("Records after the first 2 MiB are left out.")
        .path("namespace", name::schema())
        .optional_body();
});

/// Copies a namespace.
pub const COPY: Endpoint<(), CopyBody, Copied> = Endpoint::new(Operation::CopyNamespace, |doc| {
    doc.summary("Copy a namespace, as it is now, into a new one; the records keep their ages")
        .path("namespace", name::schema());
});

/// Checks the vectors of a namespace in Redis.
pub const VERIFY: Endpoint<(), (), VerifiedMemory> = Endpoint::new(Operation::VerifyNamespace, |doc| {
    doc.summary("Compare the vectors of a large namespace in Redis with its records")
        .path("namespace", name::schema());
});

/// Has the vectors of a namespace in Redis written again.
pub const REINDEX: Endpoint<(), (), Done> = Endpoint::new(Operation::ReindexNamespace, |doc| {
    doc.summary(
        "Remove the vectors of a namespace from Redis; the next searches write them again, and \
             find the same meanwhile",
    )
    .path("namespace", name::schema());
});

/// Lists the changes of a namespace, or waits for some.
pub const CHANGES: Endpoint<ChangesQuery, (), Changes> = Endpoint::new(Operation::ListChanges, |doc| {
    doc.summary("List records that were written or deleted, in order").path("namespace", name::schema());
});

/// Counts the changes of a namespace by hour or day.
pub const USAGE: Endpoint<UsageQuery, (), MemoryUsage> = Endpoint::new(Operation::GetMemoryUsage, |doc| {
    doc.summary("Get how many records were written, deleted and expired in the last 90 days")
        .path("namespace", name::schema());
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[
    &LIST,
    &GET,
    &CONFIGURE,
    &DELETE,
    &LIST_RECORDS,
    &WRITE,
    &IMPORT_DOCUMENT,
    &GET_RECORD,
    &DELETE_RECORD,
    &SEARCH,
    &COPY,
    &VERIFY,
    &REINDEX,
    &CHANGES,
    &USAGE,
];
