//! HTTP and gRPC have the same fields in every operation that both offer.
//!
//! A field is named by its path, such as `request.budget.steps`. Lists add nothing to a path. The messages of gRPC
//! follow three conventions: `x_json` holds the JSON of `x`, `json` holds the whole object of HTTP, and `settings`
//! groups fields that HTTP has one level higher.

use std::collections::BTreeSet;

use api::{
    Operation::{self, *},
    operations::{Route, Rpc},
};
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use serde_json::Value;

use self::Difference::{GrpcOnly, HttpOnly, Renamed};

type Fields = BTreeSet<String>;

#[derive(Debug, Clone, Copy)]
enum Difference {
    HttpOnly(&'static [&'static str]),
    GrpcOnly(&'static [&'static str]),
    /// The fields within it are still compared, and other entries use their HTTP names.
    Renamed {
        http: &'static str,
        grpc: &'static str,
    },
}

/// The accepted differences. A new field belongs in both APIs, and not here.
const DIFFERENCES: &[(&[Operation], Difference)] = &[
    // The names differ, and clients depend on both.
    (&[GetSession], Renamed { http: "request.consistency", grpc: "request.stale" }),
    (&[ListSessionEvents], Renamed { http: "request.from", grpc: "request.from_seq" }),
    (&[GetMemoryUsage], Renamed { http: "response.usage", grpc: "response.periods" }),
    (
        &[
            GetNamespace,
            ConfigureNamespace,
            DeleteNamespace,
            CopyNamespace,
            VerifyNamespace,
            ReindexNamespace,
        ],
        Renamed { http: "request.namespace", grpc: "request.name" },
    ),
    // gRPC lacks these features.
    (&[StartSession], HttpOnly(&["request.id", "response.position", "response.warnings"])),
    (&[StartSessions], HttpOnly(&["response.results.body.position", "response.results.body.warnings"])),
    (&[ListSessions, ListSessionEvents], HttpOnly(&["request.consistency"])),
    (&[ListSessions], HttpOnly(&["request.orphaned", "request.progress", "request.own_usage"])),
    (&[AuditSession], HttpOnly(&["response.id"])),
    (&[ListWorkflows], HttpOnly(&["response.workflows.applied_at"])),
    (&[GetWorkflow], HttpOnly(&["response.versions", "response.inputs", "response.graph"])),
    (&[SearchRecords], HttpOnly(&["response.without_vector"])),
    (&[VerifyNamespace], HttpOnly(&["response.compared", "response.skipped"])),
    // gRPC starts no trials, and lists them by their label.
    (&[ListSessions], HttpOnly(&["request.trials"])),
    // Only routers read it, over HTTP.
    (&[ListWorkflows], HttpOnly(&["response.workflows.revision", "response.deleted"])),
    // HTTP takes a source in `workflow` or as the whole body, and says by its status whether a session is new.
    (&[StartSession], GrpcOnly(&["request.workflow_source", "response.created"])),
    (&[StartSessions], GrpcOnly(&["response.results.body.created"])),
    (&[ApplyWorkflow], GrpcOnly(&["request.source"])),
    // gRPC always has URLs instead of large values.
    (&[GetSession, ListSessionEvents], HttpOnly(&["request.links"])),
    // gRPC always streams events. HTTP sends pages, unless `Accept` asks for a stream.
    (&[ListSessionEvents], Renamed { http: "response.events", grpc: "response" }),
    (&[ListSessionEvents], HttpOnly(&["request.limit", "response.next", "response.ended"])),
    (&[ListSessionEvents], GrpcOnly(&["request.follow"])),
    // HTTP has the items as JSON within server-sent events, whose fields OpenAPI cannot describe.
    (&[StreamSession], GrpcOnly(&["response"])),
    // HTTP has a list of starts and one of responses, where gRPC has streams of tagged messages. Each start is that of
    // `StartSession`, and each error has the form that is usual in its protocol.
    (&[StartSessions], Renamed { http: "response.results.body", grpc: "response.started" }),
    (&[StartSessions], Renamed { http: "response.results.body.detail", grpc: "response.error.message" }),
    (&[StartSessions], Renamed { http: "response.results.status", grpc: "response.error.status" }),
    (&[StartSessions], Renamed { http: "response.results.body", grpc: "response.error" }),
    (
        &[StartSessions],
        HttpOnly(&["request.sessions", "response.results.body.type", "response.results.body.title"]),
    ),
    (
        &[StartSessions],
        GrpcOnly(&["request.start", "request.tag", "request.abandon", "request.traceparent", "response.tag"]),
    ),
    (&[StartSessions], GrpcOnly(&["request.wait", "request.batch", "response.batch"])),
    // The type of a failure has this field, which only descriptions fill.
    (&[StartSession], HttpOnly(&["response.error.answer"])),
    (&[StartSessions], HttpOnly(&["response.results.body.error.answer"])),
    // Several methods share a message, and these leave some of its fields empty.
    (&[ListWorkflows], GrpcOnly(&["response.workflows.source"])),
    (&[GetWorkflow], GrpcOnly(&["response.built_in"])),
    (&[ListMemory], GrpcOnly(&["response.namespaces.preset"])),
    (&[GetNamespace, ConfigureNamespace], GrpcOnly(&["response.preset"])),
    (&[GetRecord], GrpcOnly(&["response.score"])),
    (&[ListRecords], GrpcOnly(&["response.records.score"])),
    (&[ListChanges], GrpcOnly(&["response.changes.record.score"])),
];

#[test]
fn http_and_grpc_have_the_same_fields() {
    let document = api::openapi::document();
    let descriptors = FileDescriptorSet::decode(proto::api::DESCRIPTORS).unwrap();
    let mut problems = Vec::new();
    for operation in Operation::ALL {
        let entries = DIFFERENCES.iter().filter(|(operations, _)| operations.contains(operation));
        let accepted: Vec<Difference> = entries.map(|(_, difference)| *difference).collect();
        let (Some(route), Some(rpc)) = (operation.http(), operation.grpc()) else {
            assert!(accepted.is_empty(), "{operation:?} is not offered by both APIs");
            continue;
        };
        let found = compare(&http_fields(&document, &route), grpc_fields(&descriptors, &rpc), &accepted);
        problems.extend(found.iter().map(|problem| format!("{operation:?}: {problem}")));
    }
    assert!(problems.is_empty(), "HTTP and gRPC have drifted apart:\n{}", problems.join("\n"));
}

#[test]
fn new_differences_and_stale_entries_are_reported() {
    let http = ["id", "limit", "limit_ms", "usage.bytes", "input.a"].map(String::from).into();
    let grpc = ["id", "periods.bytes", "periods.rows", "input.json", "value.json"].map(String::from).into();
    let accepted = [
        Renamed { http: "usage", grpc: "periods" },
        Renamed { http: "id", grpc: "key" },
        HttpOnly(&["limit", "id"]),
        GrpcOnly(&["tag"]),
    ];
    let expected = [
        "the entry for key is stale",
        "the entry for id is stale",
        "the entry for tag is stale",
        "only HTTP has limit_ms",
        "only gRPC has usage.rows",
        "only gRPC has value.json",
    ];
    assert_eq!(compare(&http, grpc, &accepted), expected);
}

/// Reports the differences that are not accepted, and the accepted ones that do not exist.
fn compare(http: &Fields, mut grpc: Fields, accepted: &[Difference]) -> Vec<String> {
    let mut stale = Vec::new();
    for difference in accepted {
        if let Renamed { http: to, grpc: from } = *difference {
            let renamed = remove(&mut grpc, from);
            stale.extend(renamed.is_empty().then_some(from));
            grpc.extend(renamed.iter().map(|field| field.replacen(from, to, 1)));
        }
    }
    let (mut http_only, mut grpc_only) = (http - &grpc, &grpc - http);
    // JSON text has whatever HTTP has at the same path.
    grpc_only.retain(|field| {
        field.strip_suffix(".json").is_none_or(|path| remove(&mut http_only, path).is_empty())
    });
    for difference in accepted {
        let (fields, paths) = match *difference {
            HttpOnly(paths) => (&mut http_only, paths),
            GrpcOnly(paths) => (&mut grpc_only, paths),
            Renamed { .. } => continue,
        };
        stale.extend(paths.iter().copied().filter(|path| remove(fields, path).is_empty()));
    }
    let stale = stale.iter().map(|path| format!("the entry for {path} is stale"));
    stale
        .chain(http_only.iter().map(|field| format!("only HTTP has {field}")))
        .chain(grpc_only.iter().map(|field| format!("only gRPC has {field}")))
        .collect()
}

/// Removes and returns the field at a path, or all fields within it.
fn remove(fields: &mut Fields, path: &str) -> Fields {
    let prefix = format!("{path}.");
    fields.extract_if(.., |field| field == path || field.starts_with(&prefix)).collect()
}

/// The paths of the fields within a field, or its own if it has none.
fn nest(name: &str, children: Fields) -> Fields {
    if children.is_empty() {
        return Fields::from([name.to_owned()]);
    }
    children.iter().map(|child| format!("{name}.{child}")).collect()
}

fn both_directions(request: &Fields, response: &Fields) -> Fields {
    let request = request.iter().map(|field| format!("request.{field}"));
    request.chain(response.iter().map(|field| format!("response.{field}"))).collect()
}

fn http_fields(document: &Value, route: &Route) -> Fields {
    let operation = &document["paths"][route.documented_path()][route.method.as_str().to_lowercase()];
    let body = |body: &Value| schema_fields(document, &body["content"]["application/json"]["schema"]);
    let mut request = body(&operation["requestBody"]);
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let name = parameter["name"].as_str().expect("a parameter has a name");
        request.insert(name.to_lowercase().replace('-', "_"));
    }
    let responses = operation["responses"].as_object().expect("every route is described");
    let successes = responses.iter().filter(|(status, _)| status.starts_with('2'));
    both_directions(&request, &successes.flat_map(|(_, response)| body(response)).collect())
}

fn schema_fields(document: &Value, schema: &Value) -> Fields {
    let target = schema["$ref"].as_str().map(|uri| document.pointer(&uri[1..]).expect("references resolve"));
    let choices =
        ["oneOf", "anyOf", "allOf"].iter().filter_map(|keyword| schema[keyword].as_array()).flatten();
    let parts = choices.chain(target).chain(schema.get("items"));
    let mut fields: Fields = parts.flat_map(|part| schema_fields(document, part)).collect();
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        fields.extend(nest(name, schema_fields(document, property)));
    }
    fields
}

fn grpc_fields(descriptors: &FileDescriptorSet, rpc: &Rpc) -> Fields {
    let method = descriptors
        .file
        .iter()
        .flat_map(|file| &file.service)
        .filter(|service| rpc.service.rsplit('.').next() == Some(service.name()))
        .flat_map(|service| &service.method)
        .find(|method| method.name() == rpc.method)
        .expect("every method of the table is declared");
    let fields = |name| message_fields(descriptors, name);
    both_directions(&fields(method.input_type()), &fields(method.output_type()))
}

/// The fields of a type. Scalars and maps have none.
fn message_fields(descriptors: &FileDescriptorSet, type_name: &str) -> Fields {
    let message = descriptors.file.iter().find_map(|file| {
        find_message(&file.message_type, type_name.strip_prefix(&format!(".{}.", file.package()))?)
    });
    let message =
        message.filter(|message| !message.options.as_ref().is_some_and(|options| options.map_entry()));
    let mut fields = Fields::new();
    for field in message.into_iter().flat_map(|message| &message.field) {
        let is_batch = field.type_name() == type_name;
        let children = if is_batch { Fields::new() } else { message_fields(descriptors, field.type_name()) };
        fields.extend(match field.name().strip_suffix("_json") {
            Some(name) => Fields::from([format!("{name}.json")]),
            None if field.name() == "settings" => children,
            None => nest(field.name(), children),
        });
    }
    fields
}

fn find_message<'a>(messages: &'a [DescriptorProto], name: &str) -> Option<&'a DescriptorProto> {
    match name.split_once('.') {
        Some((outer, inner)) => find_message(&find_message(messages, outer)?.nested_type, inner),
        None => messages.iter().find(|message| message.name() == name),
    }
}
