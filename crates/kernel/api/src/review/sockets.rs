//! Finds gateways that would refuse every public WebSocket, or every browser at a host name.

use fleet_core::AgentSpec;
use serde_json::Value;

/// Returns the warning about an OpenClaw that would refuse the callers of its public first port.
pub(super) fn warning(spec: &AgentSpec, config: &Value) -> Option<String> {
    let gateway: &Value = &config["gateway"];
    let name: Option<&String> = spec.host_names.iter().find(|it| it.1 == 0).map(|it| &it.0);
    let is_public: bool = name.is_some() || spec.public_sockets.iter().any(|(_, port)| *port == 0);
    if spec.runtime.as_str() != "openclaw" || !is_public {
        return None;
    }
    if gateway["trustedProxies"][0].is_null() {
        let text: &str = "OpenClaw will refuse the callers of `public_sockets` and `host_names`, \
                          because it trusts no proxy: set gateway.trustedProxies to \
                          [\"127.0.0.1\"] in `config`";
        return Some(text.into());
    }
    name.filter(|_| gateway["controlUi"]["allowedOrigins"][0].is_null()).map(|name| {
        format!(
            "OpenClaw's control page will not connect at {name}: set \
             gateway.controlUi.allowedOrigins to [\"https://{name}\"] in `config`"
        )
    })
}
