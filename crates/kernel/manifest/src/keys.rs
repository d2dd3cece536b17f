//! Names of API fields, as users write them in manifests.

use fleet_proto::error::metadata;
use tonic::Status;

/// Returns the key of a manifest that belongs to a field of the API.
pub fn key_of(field: &str) -> String {
    let field = field.trim_start_matches("agent.").trim_start_matches("spec.");
    let field = field.trim_start_matches("fleet.").trim_start_matches("schedule.");
    let field = field.replace("config_json:", "config.").replace("config_json", "config");
    match field.split('.').next().unwrap_or_default() {
        "agent_id" | "fleet_id" => String::new(),
        "recipient" => "agent".into(),
        "attempts_max" => "attempts".into(),
        "requests" => field.replacen("requests", "wants", 1),
        "models" => field.replace("target_agent", "agent"),
        "home" => field.replace("copy_age_max_seconds", "copy_age_max"),
        "node_labels" | "runtime_version" | "apart" | "spread_by" => format!("wants.{field}"),
        _ => field,
    }
}

/// Returns the message of a refusal, in which the key of a manifest stands for the field of the
/// API.
pub fn message(status: &Status) -> String {
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return "a node runs an older version without this feature: upgrade all nodes first".into();
    }
    let field = metadata(status, "field").unwrap_or_default();
    let field = field.rsplit("].").next().unwrap_or_default();
    if field.is_empty() {
        return status.message().to_owned();
    }
    let key = match key_of(field) {
        key if key.is_empty() => key,
        key => format!("{key}: "),
    };
    status.message().replacen(&format!("{field}: "), &key, 1)
}

#[cfg(test)]
mod tests {
    use fleet_proto::error::{Part, invalid_field};

    use super::*;

    #[test]
    fn refusals_name_keys_of_manifests() {
        let refusal = invalid_field("R", "agent.spec.command", "", "runtime exec needs a command");
        assert_eq!(message(&refusal), "command: runtime exec needs a command");
        let part = Part { kind: "agent", subject: "demo/a", path: "requests[1]" };
        let said = message(&part.refused(&refusal));
        assert_eq!(said, "agent demo/a: command: runtime exec needs a command");
        assert_eq!(message(&Status::not_found("no agent")), "no agent");
    }
}
