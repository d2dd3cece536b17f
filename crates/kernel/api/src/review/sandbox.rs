//! Finds configurations that turn on OpenClaw's own sandbox, which no agent can start.

use serde_json::Value;

/// Returns the warning about a configuration of OpenClaw whose tools would run in a container.
///
/// Only a warning, because releases have accepted such agents. The other backends, such as `ssh`,
/// run the tools on another machine.
pub(super) fn warning(config: &Value) -> Option<String> {
    let defaults: &Value = &config["agents"]["defaults"]["sandbox"];
    let needs_containers = |sandbox: &Value| {
        let setting = |key: &str| sandbox[key].as_str().or(defaults[key].as_str());
        matches!(setting("mode"), Some("all" | "non-main"))
            && matches!(setting("backend"), None | Some("docker" | "podman"))
    };
    let owner: String = if needs_containers(defaults) {
        "defaults".into()
    } else {
        let mut entries = config["agents"]["entries"].as_object()?.iter();
        format!("entries.{:.128}", entries.find(|(_, it)| needs_containers(&it["sandbox"]))?.0)
    };
    Some(format!(
        "OpenClaw's own sandbox cannot work here, because agents cannot start containers, so \
         messages would fail: set agents.{owner}.sandbox.mode to \"off\". The node confines the \
         whole gateway anyway"
    ))
}
