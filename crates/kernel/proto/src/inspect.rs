//! Reads and changes the messages of any method of the API, by their descriptors.
//!
//! The check of callers and the audit work for every method this way, also for a method whose
//! author has thought of neither.

use std::{
    collections::{BTreeSet, HashMap},
    sync::LazyLock,
};

use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, MethodDescriptor, ReflectMessage, Value};

use crate::json::pool;

/// Fields of requests that have resource names. A test of `neighbours` in the testbed fails for a
/// text that this module does not find, unless its list says that the text names no other fleet.
const NAMING: [&str; 7] = ["earlier_names", "name", "names", "parent", "fleet", "agent", "node"];

/// Beginnings of resource names. Other texts in the [`NAMING`] fields name nothing of the cluster.
const COLLECTIONS: [&str; 5] = ["notifiers/", "fleets/", "nodes/", "grants/", "tokens/"];

/// Fields that tell a reader of the audit nothing.
const TECHNICAL: [&str; 7] =
    ["notifier_id", "request_id", "etag", "agent_id", "fleet_id", "grant_id", "data"];

/// Messages whose own fields the audit names. The audit names any other message as a whole.
const ENTERED: [&str; 12] = [
    "WaitForAgentsRequest",
    "WaitForChangeRequest",
    "WaitForPurgeRequest",
    "TaskFilter",
    "Schedule",
    "Agent",
    "AgentSpec",
    "Fleet",
    "PlannedFleet",
    "CreateAgentRequest",
    "ExecStart",
    "ConnectionStart",
];

/// The names in a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// Resource names of everything that the request names.
    pub subjects: BTreeSet<String>,
    /// Names of the fields that the request sets.
    pub fields: BTreeSet<String>,
    /// The agents behind the model routes in the request, each as `FLEET/AGENT`.
    pub providers: BTreeSet<String>,
    /// Pairs of a fleet in the request and one of its callers, both as ids.
    pub callers: BTreeSet<(String, String)>,
    /// The idempotency key; empty for none.
    pub request_id: String,
}

/// Returns the descriptor of a method by its path, `/package.Service/Method`.
pub fn method(path: &str) -> Option<&'static MethodDescriptor> {
    static BY_PATH: LazyLock<HashMap<String, MethodDescriptor>> = LazyLock::new(|| {
        let mut all: HashMap<String, MethodDescriptor> = HashMap::new();
        for service in pool().services() {
            let name: &str = service.full_name();
            all.extend(service.methods().map(|it| (format!("/{name}/{}", it.name()), it)));
        }
        all
    });
    BY_PATH.get(path)
}

/// Returns whether a method has a stream of requests or of responses.
pub fn has_stream(path: &str) -> bool {
    method(path).is_some_and(|it| it.is_client_streaming() || it.is_server_streaming())
}

fn text(message: &DynamicMessage, field: &str) -> Option<String> {
    let value = message.get_field_by_name(field)?;
    value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

impl Names {
    /// Returns the names in the first request of a method; none if the bytes are no such request.
    pub fn of_request(path: &str, bytes: &[u8]) -> Option<Self> {
        let mut request = DynamicMessage::decode(method(path)?.input(), bytes).ok()?;
        let request_id = text(&request, "request_id").unwrap_or_default();
        let mut names = Self { request_id, ..Self::default() };
        names.collect(&mut request, "");
        Some(names)
    }

    /// Adds the names in a message. `parent` is the fleet that an enclosing message names.
    fn collect(&mut self, message: &mut DynamicMessage, parent: &str) {
        // `fields_mut` visits only the fields that are set, while `fields` tries all declared ones.
        let set: Vec<(FieldDescriptor, &mut Value)> = message.fields_mut().collect();
        let stated = |name: &str| {
            let (_, value) = set.iter().find(|(field, _)| field.name() == name)?;
            value.as_str().filter(|text| !text.is_empty())
        };
        let new_fleet = stated("fleet_id").map(|id| format!("fleets/{id}"));
        let parent: String = new_fleet.as_deref().or(stated("parent")).unwrap_or(parent).into();
        self.subjects.extend(new_fleet);
        let fleet = if parent.is_empty() { stated("name").unwrap_or_default() } else { &parent };
        let fleet = fleet_core::model::fleet_in(fleet).unwrap_or_default().to_owned();
        self.subjects
            .extend(stated("agent_id").map(|id| [parent.as_str(), "/agents/", id].concat()));
        self.subjects.extend(stated("grant_id").map(|id| format!("grants/{id}")));
        self.subjects.extend(stated("notifier_id").map(|id| format!("notifiers/{id}")));
        for (field, value) in set {
            let name = field.name();
            let entries = value.as_map().into_iter().flat_map(|map| map.values());
            let routes = entries.filter_map(Value::as_message);
            self.providers.extend(routes.filter_map(|route| text(route, "target_agent")));
            let values: &mut [Value] = match value {
                Value::List(values) => values,
                value => std::slice::from_mut(value),
            };
            for value in values {
                match value {
                    Value::String(text) if NAMING.contains(&name) => {
                        if COLLECTIONS.iter().any(|collection| text.starts_with(collection)) {
                            self.subjects.insert(text.clone());
                        }
                    }
                    Value::String(caller) if name == "callers" => {
                        self.callers.insert((fleet.clone(), caller.clone()));
                        self.fields.insert(name.to_owned());
                    }
                    Value::Message(inner) if ENTERED.contains(&inner.descriptor().name()) => {
                        self.collect(inner, &parent);
                    }
                    _ if TECHNICAL.contains(&name) || self.fields.contains(name) => {}
                    Value::Message(inner) if inner.fields().next().is_none() => {}
                    _ => drop(self.fields.insert(name.to_owned())),
                }
            }
        }
    }
}

/// Removes the commands, the configurations and the values of variables from a message.
fn hide_values(message: &mut DynamicMessage) {
    let descriptor = message.descriptor();
    if matches!(descriptor.name(), "AgentSpec" | "Fleet") {
        message.clear_field_by_name("config_json");
        message.clear_field_by_name("command");
        message.clear_field_by_name("setup");
        message.clear_field_by_name("build");
        if let Some(Value::Map(variables)) = message.get_field_by_name_mut("environment") {
            variables.values_mut().for_each(|value| *value = Value::String(String::new()));
        }
    }
    if descriptor.name() == "ModelRoute" {
        message.clear_field_by_name("headers");
        message.clear_field_by_name("query");
    }
    if let Some(mark) = descriptor.get_field_by_name("values_hidden") {
        message.set_field(&mark, Value::Bool(true));
    }
    for (_, value) in message.fields_mut() {
        let values: Vec<&mut Value> = match value {
            Value::List(values) => values.iter_mut().collect(),
            Value::Map(values) => values.values_mut().collect(),
            value => vec![value],
        };
        values.into_iter().filter_map(Value::as_message_mut).for_each(hide_values);
    }
}

/// Returns a response of a method without commands, configurations and the values of variables;
/// none if the bytes are no such response.
pub fn without_values(path: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    let mut response = DynamicMessage::decode(method(path)?.output(), bytes).ok()?;
    hide_values(&mut response);
    Some(response.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn spec() -> v1::AgentSpec {
        v1::AgentSpec {
            runtime: "exec".into(),
            command: vec!["MARK".into()],
            config_json: "MARK".into(),
            environment: [("TZ".into(), "MARK".into())].into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_request_names_its_agents_and_fields_and_no_value() {
        let agent = Some(Box::new(v1::Agent { spec: Some(spec()), ..Default::default() }));
        let create = v1::CreateAgentRequest { agent_id: "a".into(), agent, ..Default::default() };
        let planned = |id: &str| v1::PlannedFleet {
            fleet_id: id.into(),
            fleet: None,
            requests: vec![create.clone()],
            adopt: false,
        };
        let request = v1::CreateFleetsAndAgentsRequest {
            fleets: vec![planned("f"), planned("g")],
            ..Default::default()
        };
        let path = "/fleet.v1.AgentService/CreateFleetsAndAgents";
        let names = Names::of_request(path, &request.encode_to_vec()).unwrap();
        let subjects = ["fleets/f", "fleets/f/agents/a", "fleets/g", "fleets/g/agents/a"];
        assert!(names.subjects.iter().eq(subjects), "{names:?}");
        assert!(names.fields.iter().eq(["command", "config_json", "environment", "runtime"]));
    }

    #[test]
    fn no_specification_in_a_response_keeps_a_value() {
        let agent =
            v1::Agent { spec: Some(spec()), spec_in_force: Some(spec()), ..Default::default() };
        let list = v1::ListAgentsResponse { agents: vec![agent], ..Default::default() };
        let bytes = without_values("/fleet.v1.AgentService/ListAgents", &list.encode_to_vec());
        let list = v1::ListAgentsResponse::decode(&*bytes.unwrap()).unwrap();
        let text = format!("{list:?}");
        assert!(!text.contains("MARK") && text.contains("TZ"), "{text}");
        assert!(list.agents[0].values_hidden);
    }
}
