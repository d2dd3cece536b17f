//! Describes the calls in OpenAPI 3.1, with the comments of the protos.

use std::{
    collections::{HashMap, HashSet},
    sync::LazyLock,
};

use fleet_proto::{DESCRIPTORS, json::pool};
use hyper::body::Bytes;
use prost::Message as _;
use prost_reflect::{
    EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use prost_types::FileDescriptorSet;
use serde_json::{Map, Value, json};

use super::{
    download, is_served, path_of,
    values::{DURATION, MASK, TIME},
};

pub(super) const PATH: &str = "/openapi.json";

/// The document, which is the same for all clusters of a release.
pub(super) static DOCUMENT: LazyLock<Bytes> =
    LazyLock::new(|| Writer::new().document().to_string().into());

/// The statuses with which any call can fail.
const FAILURES: [(&str, &str); 13] = [
    ("400", "The request is invalid."),
    ("401", "The token is missing, wrong, expired or revoked."),
    ("403", "The grant lacks the role or the fleet."),
    ("404", "The request names something that does not exist."),
    ("408", "The request arrived too slowly."),
    ("409", "The state of the cluster, a bound or a limit rules the call out."),
    ("410", "The data is lost."),
    ("413", "The request is too large."),
    ("429", "A queue is full. Try again later."),
    ("500", "The server has a defect."),
    ("501", "The voters run a release that lacks the call."),
    ("503", "The leader or a node is away. Repeat the call with the same requestId."),
    ("504", "The call took too long. Repeat the call with the same requestId."),
];

fn error_schema() -> Value {
    let error = json!({
        "type": "object",
        "required": ["code", "message"],
        "properties": {
            "code": {"type": "string", "description": "The stable reason, like FLEET_NOT_FOUND."},
            "message": {"type": "string", "description": "What happened, and what to do."},
            "type": {"type": "string", "description": "The class of the error."},
            "param": {"type": ["string", "null"], "description": "Path of the invalid field."},
            "metadata": {
                "type": "object",
                "additionalProperties": {"type": "string"},
                "description": "Details, such as `field`, `value` and `subject`.",
            },
        },
    });
    json!({"type": "object", "required": ["error"], "properties": {"error": error}})
}

fn content(schema: &Value) -> Value {
    json!({"application/json": {"schema": schema}})
}

fn reference(section: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{section}/{name}")})
}

fn is_request(kind: &MessageDescriptor) -> bool {
    kind.package_name() == "fleet.v1" && kind.name().ends_with("Request")
}

fn add_parts(kind: &MessageDescriptor, parts: &mut HashSet<String>) {
    for field in kind.fields() {
        if let Kind::Message(part) = field.kind()
            && parts.insert(part.full_name().into())
        {
            add_parts(&part, parts);
        }
    }
}

/// Collects the schemas that the calls use.
struct Writer {
    /// The comments, by the name of their file and their place in its descriptor.
    comments: HashMap<(String, Vec<i32>), String>,
    schemas: Map<String, Value>,
    /// Full names of the messages that can be a part of a request.
    parts_of_requests: HashSet<String>,
}

impl Writer {
    fn new() -> Self {
        let mut comments = HashMap::new();
        let commented = FileDescriptorSet::decode(DESCRIPTORS).expect("valid descriptors");
        for file in commented.file.iter().filter(|it| it.package() == "fleet.v1") {
            for place in file.source_code_info.iter().flat_map(|it| &it.location) {
                let Some(comment) = &place.leading_comments else { continue };
                let text: String = comment.trim().replace("\n ", "\n");
                comments.insert((file.name().to_owned(), place.path.clone()), text);
            }
        }
        let mut parts_of_requests = HashSet::new();
        for request in pool().all_messages().filter(is_request) {
            add_parts(&request, &mut parts_of_requests);
        }
        Self {
            comments,
            parts_of_requests,
            schemas: Map::from_iter([("Error".to_owned(), error_schema())]),
        }
    }

    fn comment(&self, file: &FileDescriptor, place: &[i32]) -> &str {
        self.comments.get(&(file.name().to_owned(), place.to_vec())).map_or("", String::as_str)
    }

    /// Returns the reference to a named schema, and writes the schema at its first use.
    fn named(&mut self, full_name: &str, write: impl FnOnce(&mut Self) -> Value) -> Value {
        let name: &str = full_name.trim_start_matches("fleet.v1.");
        if !self.schemas.contains_key(name) {
            // A message may contain itself.
            self.schemas.insert(name.to_owned(), Value::Null);
            self.schemas[name] = write(self);
        }
        reference("schemas", name)
    }

    fn enumeration(&self, kind: &EnumDescriptor) -> Value {
        let file: FileDescriptor = kind.parent_file();
        let mut description = format!("{}\n", self.comment(&file, kind.path()));
        for value in kind.values() {
            description +=
                &format!("\n- `{}`: {}", value.name(), self.comment(&file, value.path()));
        }
        let names: Vec<String> = kind.values().map(|it| it.name().to_owned()).collect();
        json!({"type": "string", "enum": names, "description": description})
    }

    fn message(&mut self, kind: &MessageDescriptor) -> Value {
        let properties: Map<String, Value> =
            kind.fields().map(|it| (it.json_name().to_owned(), self.field(&it))).collect();
        let description: &str = self.comment(&kind.parent_file(), kind.path());
        let required: Vec<String> = kind
            .fields()
            .filter(|it| self.is_required(it))
            .map(|it| it.json_name().into())
            .collect();
        json!({
            "type": "object",
            "description": description,
            "properties": properties,
            "required": required,
        })
    }

    fn is_required(&self, field: &FieldDescriptor) -> bool {
        let message = field.parent_message();
        // An update with a mask may leave out any field of a part.
        if self.parts_of_requests.contains(message.full_name()) {
            return false;
        }
        if is_request(message) {
            return self.comment(&field.parent_file(), field.path()).contains("Required.");
        }
        // Responses include default values.
        !field.supports_presence()
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema: Value = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let values: Value = self.value(entry.map_entry_value_field().kind());
                json!({"type": "object", "additionalProperties": values})
            }
            kind if field.is_list() => json!({"type": "array", "items": self.value(kind)}),
            kind => self.value(kind),
        };
        schema["description"] = self.comment(&field.parent_file(), field.path()).into();
        schema
    }

    fn value(&mut self, kind: Kind) -> Value {
        let text = |pattern: &str| json!({"type": "string", "pattern": pattern});
        match kind {
            Kind::String => json!({"type": "string"}),
            Kind::Bool => json!({"type": "boolean"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Float | Kind::Double => json!({"type": "number"}),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({"type": "integer", "format": "int32"})
            }
            Kind::Uint32 | Kind::Fixed32 => {
                json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX})
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => text("^-?[0-9]{1,19}$"),
            Kind::Uint64 | Kind::Fixed64 => text("^[0-9]{1,20}$"),
            Kind::Enum(kind) => self.named(kind.full_name(), |this| this.enumeration(&kind)),
            Kind::Message(kind) => match kind.full_name() {
                DURATION => text(r"^-?[0-9]{1,12}(\.[0-9]{1,9})?s$"),
                TIME => json!({"type": "string", "format": "date-time"}),
                MASK => json!({"type": "string"}),
                name => self.named(name, |this| this.message(&kind)),
            },
        }
    }

    fn operation(&mut self, method: &MethodDescriptor) -> Value {
        let request: Value = self.value(Kind::Message(method.input()));
        let response: Value = match method.is_server_streaming() {
            true => json!({download::MEDIA_TYPE: {}}),
            false => content(&self.value(Kind::Message(method.output()))),
        };
        let mut responses = json!({"200": {"description": "The response.", "content": response}});
        for (status, _) in FAILURES {
            responses[status] = reference("responses", status);
        }
        json!({
            "operationId": method.name(),
            "tags": [method.parent_service().name()],
            "description": self.comment(&method.parent_file(), method.path()),
            "requestBody": {"content": content(&request)},
            "responses": responses,
        })
    }

    fn document(mut self) -> Value {
        let mut paths = Map::new();
        for service in pool().services() {
            for method in service.methods().filter(is_served) {
                paths.insert(path_of(&method), json!({"post": self.operation(&method)}));
            }
        }
        let error: Value = content(&reference("schemas", "Error"));
        let failures = FAILURES.map(|(status, description)| {
            (status.to_owned(), json!({"description": description, "content": error}))
        });
        json!({
            "openapi": "3.1.0",
            "info": {"title": "fleet-cluster", "version": env!("CARGO_PKG_VERSION")},
            "security": [{"grant": []}],
            "paths": paths,
            "components": {
                "securitySchemes": {"grant": {"type": "http", "scheme": "bearer"}},
                "responses": Map::from_iter(failures),
                "schemas": self.schemas,
            },
        })
    }
}
