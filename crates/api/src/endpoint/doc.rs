//! Builds the description of one operation in OpenAPI.

use ids::SessionId;
use machine::limits;
use schemars::{JsonSchema, Schema, json_schema};
use serde_json::{Value, json};

use super::schemas::{self, Schemas};
use crate::{
    error::Problem,
    operations::{Operation, Placement, Route},
    text::TextForm as _,
};

const JSON: &str = "application/json";
const PROBLEM: &str = "application/problem+json";

/// An Operation Object under construction.
#[derive(Debug)]
pub(crate) struct Doc<'a> {
    schemas: &'a mut Schemas,
    head: Value,
    parameters: Vec<Value>,
    body: Option<Value>,
    responses: Value,
}

impl<'a> Doc<'a> {
    pub(super) fn new(operation: Operation, route: &Route, schemas: &'a mut Schemas) -> Self {
        let mut head = json!({"operationId": operation.id()});
        match operation.right() {
            Some(right) => head["x-right"] = right.name().into(),
            None => head["security"] = json!([]),
        }
        let mut doc = Self { schemas, head, parameters: Vec::new(), body: None, responses: json!({}) };
        for name in route.parameters() {
            let is_session = name == "id" && route.policy.region == Placement::Session;
            doc.path(name, if is_session { SessionId::schema() } else { json_schema!({"type": "string"}) });
        }
        doc
    }

    pub(crate) fn summary(&mut self, text: &str) -> &mut Self {
        self.head["summary"] = text.into();
        self
    }

    pub(crate) fn description(&mut self, text: &str) -> &mut Self {
        self.head["description"] = text.into();
        self
    }

    /// Sets the schema of a parameter in the path.
    pub(crate) fn path(&mut self, name: &str, schema: Schema) -> &mut Self {
        self.parameter(name, "path", true, schema.to_value())
    }

    pub(crate) fn header(&mut self, name: &str, schema: Schema) -> &mut Self {
        self.parameter(name, "header", false, schema.to_value())
    }

    pub(crate) fn idempotency_key(&mut self) -> &mut Self {
        let schema = json_schema!({
            "description": "Makes the request idempotent: repeating it with the same key has no further effect.",
            "type": "string",
            "minLength": 1,
            "maxLength": limits::NAME_BYTES_MAX,
            "pattern": "^[!-~]+$",
        });
        self.header("Idempotency-Key", schema)
    }

    /// Adds a query parameter for each field of a type.
    pub(super) fn query<T: JsonSchema>(&mut self) {
        let mut query = schemas::request::<T>();
        let required = schemas::required_fields(&query);
        let Some(Value::Object(fields)) = query.remove("properties") else { return };
        for (name, mut schema) in fields {
            schemas::forbid_null(&mut schema);
            self.parameter(&name, "query", required.contains(&name), schema);
        }
    }

    fn parameter(&mut self, name: &str, location: &str, required: bool, mut schema: Value) -> &mut Self {
        let mut parameter = json!({"name": name, "in": location, "required": required});
        if let Some(text) = schema.as_object_mut().and_then(|schema| schema.shift_remove("description")) {
            parameter["description"] = text;
        }
        parameter["schema"] = schema;
        match self.parameters.iter_mut().find(|known| known["name"] == name && known["in"] == location) {
            Some(known) => *known = parameter,
            None => self.parameters.push(parameter),
        }
        self
    }

    /// Accepts a body of a media type.
    pub(crate) fn body_as(&mut self, media_type: &str, schema: Schema) -> &mut Self {
        let body = self.body.get_or_insert_with(|| json!({"required": true}));
        body["content"][media_type] = json!({"schema": schema});
        self
    }

    pub(crate) fn optional_body(&mut self) -> &mut Self {
        self.body.as_mut().expect("the operation has a body")["required"] = false.into();
        self
    }

    /// Declares a response without a body.
    pub(crate) fn empty(&mut self, status: u16, description: &str) -> &mut Self {
        self.responses[status.to_string()]["description"] = description.into();
        self
    }

    /// Declares a response in JSON.
    pub(crate) fn response<T: JsonSchema>(&mut self, status: u16, description: &str) -> &mut Self {
        self.empty(status, description).media::<T>(status, JSON)
    }

    /// Declares an error that deserves its own explanation.
    pub(crate) fn problem(&mut self, status: u16, description: &str) -> &mut Self {
        self.empty(status, description).media::<Problem>(status, PROBLEM)
    }

    /// Declares the errors of an operation that speaks another protocol.
    pub(crate) fn errors<T: JsonSchema>(&mut self) -> &mut Self {
        self.responses["default"]["content"][JSON] = json!({"schema": self.schemas.response::<T>()});
        self.responses["default"]["description"] = "An error in the form of the protocol".into();
        self
    }

    /// Adds a media type to a response.
    pub(crate) fn media<T: JsonSchema>(&mut self, status: u16, media_type: &str) -> &mut Self {
        let response = &mut self.responses[status.to_string()];
        if response.is_null() {
            response["description"] = "Success".into();
        }
        response["content"][media_type] = json!({"schema": self.schemas.response::<T>()});
        self
    }

    pub(super) fn has_json_success(&self) -> bool {
        let mut responses = self.responses.as_object().into_iter().flatten();
        responses.any(|(status, response)| status.starts_with('2') && !response["content"][JSON].is_null())
    }

    pub(super) fn finish(self) -> Value {
        let Self { schemas, head: mut operation, parameters, body, mut responses } = self;
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        if let Some(body) = body {
            operation["requestBody"] = body;
        }
        if responses["default"].is_null() {
            responses["default"]["description"] = "Problem details (RFC 9457)".into();
        }
        responses["default"]["content"][PROBLEM] = json!({"schema": schemas.response::<Problem>()});
        operation["responses"] = responses;
        operation
    }
}
