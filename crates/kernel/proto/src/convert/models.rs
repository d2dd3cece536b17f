//! Conversions of model routes, usage and networks between plain values and the public API.

use std::collections::BTreeMap;

use fleet_core::model::{ModelApi, ModelRoute, Models, Network, Provider, TokenCounts};
use fleet_types::{
    HostPort, RouteName,
    limits::{ROUTE_TEXT_BYTES_MAX, ROUTES_MAX},
};
use tonic::{Status, codegen::http::Uri};

use super::route_options;
use crate::{
    error::invalid_field,
    same_fields,
    v1::{self, agent_spec, model_route::Api},
};

/// Ends of paths that show that an address is that of a call, and no base address.
const CALL_PATHS: [&str; 4] = ["/completions", "/messages", "/responses", "/embeddings"];

/// Returns the format of a route as an API value.
pub fn api(api: ModelApi) -> Api {
    match api {
        ModelApi::OpenAi => Api::Openai,
        ModelApi::Anthropic => Api::Anthropic,
        ModelApi::Gemini => Api::Gemini,
        ModelApi::Http => Api::Http,
        ModelApi::Tcp => Api::Tcp,
    }
}

/// Returns the name of a format, as people write it; empty for an unspecified format.
pub fn api_name(api: Api) -> &'static str {
    match api {
        Api::Unspecified => "",
        Api::Openai => "openai",
        Api::Anthropic => "anthropic",
        Api::Gemini => "gemini",
        Api::Http => "http",
        Api::Tcp => "tcp",
    }
}

fn show_route(route: &ModelRoute) -> v1::ModelRoute {
    let (url, target_agent) = match &route.provider {
        Provider::Url(url) => (url.clone(), String::new()),
        Provider::Agent(agent) => (String::new(), agent.to_string()),
    };
    let secret = route.secret.as_ref().map(ToString::to_string).unwrap_or_default();
    v1::ModelRoute {
        api: api(route.api).into(),
        url,
        target_agent,
        secret,
        ..route_options::show(&route.options)
    }
}

/// Returns the routes of a fleet as an API map.
pub fn routes(models: &Models) -> BTreeMap<String, v1::ModelRoute> {
    models.routes.iter().map(|(name, route)| (name.to_string(), show_route(route))).collect()
}

/// Returns the TCP routes of a fleet, as the assignments of its agents carry them.
pub fn tcp_routes(models: &Models) -> BTreeMap<String, v1::ModelRoute> {
    let tcp = models.routes.iter().filter(|(_, route)| route.api == ModelApi::Tcp);
    tcp.map(|(name, route)| (name.to_string(), show_route(route))).collect()
}

/// Returns the server in an address of the form `tcp://HOST:PORT`.
pub fn tcp_server(url: &str) -> Option<HostPort> {
    let server: &str = url.strip_prefix("tcp://").filter(|it| !it.contains(['@', '/', '#']))?;
    let port: u16 = url.parse::<Uri>().ok()?.port_u16().filter(|it| *it > 0)?;
    HostPort::parse(server, port).ok()
}

fn tcp_address_mistake(url: &str) -> Option<String> {
    let why = "is not of the form tcp://HOST:PORT: write one like tcp://db.example.com:5432, and \
               give user, password and database to the client";
    (url.len() > ROUTE_TEXT_BYTES_MAX || tcp_server(url).is_none()).then(|| why.into())
}

/// Returns the mistake in the address of a server, if it has one.
fn address_mistake(url: &str) -> Option<String> {
    if url.len() > ROUTE_TEXT_BYTES_MAX {
        return Some(format!(
            "has {} bytes; at most {ROUTE_TEXT_BYTES_MAX} are possible",
            url.len()
        ));
    }
    if url.contains(['@', '?', '#']) {
        let why = "has a user, a query or a fragment: put parameters into `query`, and a key \
                   into `secret`";
        return Some(why.into());
    }
    let is_web = |uri: &Uri| {
        let after_host =
            uri.authority().zip(uri.host()).map(|(all, host)| &all.as_str()[host.len()..]);
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && (after_host == Some("") || uri.port_u16().is_some_and(|port| port > 0))
    };
    let is_address = url.parse::<Uri>().is_ok_and(|uri| is_web(&uri));
    (!is_address)
        .then(|| format!("{url:?} is no address: write one like https://api.openai.com/v1"))
}

/// Returns the mistake in the base address of a provider, if it has one.
pub(super) fn url_mistake(url: &str) -> Option<String> {
    if let Some(mistake) = address_mistake(url) {
        return Some(mistake);
    }
    let uri: Uri = url.parse().ok()?;
    let path = uri.path().trim_end_matches('/');
    CALL_PATHS.iter().any(|end| path.ends_with(end)).then(|| {
        format!(
            "{url:?} is the address of one call: write the base, like https://api.openai.com/v1"
        )
    })
}

/// Parses one route. `field` is its path in the request.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field and advice.
pub fn parse_route(field: &str, route: &v1::ModelRoute) -> Result<ModelRoute, Status> {
    let invalid = |key: &str, value: &str, why: String| {
        invalid_field("ROUTE_INVALID", &format!("{field}.{key}"), value, why)
    };
    let api = match route.api() {
        Api::Openai => ModelApi::OpenAi,
        Api::Anthropic => ModelApi::Anthropic,
        Api::Gemini => ModelApi::Gemini,
        Api::Http => ModelApi::Http,
        Api::Tcp => ModelApi::Tcp,
        Api::Unspecified => {
            let why = "name the format of the calls: openai, anthropic, gemini, http or tcp";
            return Err(invalid("api", &route.api.to_string(), why.into()));
        }
    };
    let mistake = match api {
        ModelApi::Tcp => tcp_address_mistake,
        ModelApi::Http => address_mistake,
        ModelApi::OpenAi | ModelApi::Anthropic | ModelApi::Gemini => url_mistake,
    };
    let provider = match (route.url.as_str(), route.target_agent.as_str()) {
        (url, agent) if url.is_empty() == agent.is_empty() => {
            return Err(invalid("url", "", "state either a url or an agent".into()));
        }
        ("", agent) => Provider::Agent(
            agent.parse().map_err(|error| invalid("target_agent", agent, format!("{error}")))?,
        ),
        // The error lacks the value, because an address that is not valid may have a key.
        (url, _) => match mistake(url) {
            Some(why) => return Err(invalid("url", "", why)),
            None => Provider::Url(url.to_owned()),
        },
    };
    // The error lacks the value, because people put the key itself into this field.
    let no_name = |_| {
        let why = "is no name of a secret: store the key with `fleet-cluster secret set \
                   FLEET/NAME`, and write NAME here";
        invalid("secret", "", why.into())
    };
    let secret = (!route.secret.is_empty()).then(|| route.secret.parse().map_err(no_name));
    Ok(ModelRoute {
        api,
        provider,
        secret: secret.transpose()?,
        options: route_options::parse(field, route)?,
    })
}

/// Parses the routes, the budget and the callers of a fleet.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field and advice.
pub fn parse_models(fleet: &v1::Fleet) -> Result<Models, Status> {
    if fleet.models.len() > ROUTES_MAX {
        let why = format!("a fleet has at most {ROUTES_MAX} routes");
        let count = fleet.models.len().to_string();
        return Err(invalid_field("LIMIT_REACHED", "fleet.models", &count, why));
    }
    let mut routes = BTreeMap::new();
    for (name, route) in &fleet.models {
        let parsed: RouteName =
            name.parse().map_err(|e| invalid_field("INVALID_NAME", "fleet.models", name, e))?;
        routes.insert(parsed, parse_route(&format!("fleet.models.{name}"), route)?);
    }
    route_options::check_together(&fleet.models)?;
    let callers = super::tasks::parse_callers(&fleet.callers)?;
    Ok(Models {
        routes,
        tokens_per_day: fleet.tokens_per_day,
        quota: super::usage::parse_fleet_quota(fleet)?,
        prices: super::usage::parse_prices(&fleet.prices)?,
        bounds: fleet.bounds.as_ref().map(super::bounds::parse).transpose()?,
        defaults: super::bounds::parse_defaults(fleet)?,
        callers,
        repeats_chats: crate::v1::ChatRepeats::parse("fleet.chat_repeats", fleet.chat_repeats)?,
        trials_ignore_chats: fleet.trials_ignore_chats,
        currency: super::hosting::parse_currency(&fleet.currency)?,
        contact: super::hosting::parse_notice("fleet.contact", &fleet.contact)?,
    })
}

/// Checks the model of an agent, which is empty or has the form `route/model`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_model(model: &str) -> Result<String, Status> {
    let is_valid = model.split_once('/').is_some_and(|(route, name)| {
        route.parse::<RouteName>().is_ok()
            && (1..=ROUTE_TEXT_BYTES_MAX).contains(&name.len())
            && name.chars().all(|letter| letter.is_ascii_graphic())
    });
    if model.is_empty() || is_valid {
        return Ok(model.to_owned());
    }
    let why = format!(
        "{model:.80} is not of the form ROUTE/MODEL: write a route of the fleet's `models` and the \
         provider's name for the model, like main/gpt-6.1-terra"
    );
    Err(invalid_field("MODEL_INVALID", "agent.spec.model", model, why))
}

/// Returns the network of an agent as an API number.
///
/// The default is unspecified, so that agents without this setting look as in earlier releases.
pub fn network(network: Network) -> i32 {
    match network {
        Network::All => agent_spec::Network::Unspecified,
        Network::Internet => agent_spec::Network::Internet,
        Network::Local => agent_spec::Network::Local,
    }
    .into()
}

/// Parses a network. `field` is its path in the request.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for a number that this release does not know.
pub fn parse_network(field: &str, number: i32) -> Result<Network, Status> {
    match agent_spec::Network::try_from(number) {
        Ok(agent_spec::Network::Unspecified | agent_spec::Network::All) => Ok(Network::All),
        Ok(agent_spec::Network::Internet) => Ok(Network::Internet),
        Ok(agent_spec::Network::Local) => Ok(Network::Local),
        Err(_) => {
            let why = "use NETWORK_ALL, NETWORK_INTERNET or NETWORK_LOCAL";
            Err(invalid_field("NETWORK_INVALID", field, &number.to_string(), why))
        }
    }
}

same_fields!(TokenCounts => v1::TokenCounts {
    input => input_tokens,
    cached_input => cached_input_tokens,
    output => output_tokens,
    estimated => estimated_tokens,
    cache_write => cache_write_tokens,
    estimated_output => estimated_output_tokens,
    cost => cost_nanos,
    priced_calls,
    calls,
    calls_without_figures,
    failed_calls,
});

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(url: &str, secret: &str) -> Option<String> {
        let (url, secret) = (url.into(), secret.into());
        let route = v1::ModelRoute { api: Api::Openai.into(), url, secret, ..Default::default() };
        parse_route("fleet.models.main", &route).err().map(|it| format!("{it:?}"))
    }

    #[test]
    fn only_base_addresses_are_accepted() {
        for url in ["https://api.openai.com/v1/", "http://10.0.0.7:8000", "http://[fd00::1]/a/b"] {
            assert_eq!(refusal(url, "provider"), None, "{url}");
        }
        for url in [
            "",
            "api.openai.com",
            "ftp://a",
            "http://a:99999",
            "http://a b",
            "http://a/v1/messages",
        ] {
            assert!(refusal(url, "").is_some(), "{url}");
        }
    }

    #[test]
    fn a_refusal_never_repeats_a_key() {
        for (url, secret) in
            [("https://u:sk-KEY@a", ""), ("https://a?key=sk-KEY", ""), ("https://a", "sk-KEY")]
        {
            assert!(!refusal(url, secret).unwrap().contains("sk-KEY"), "{url} {secret}");
        }
    }

    #[test]
    fn a_model_has_a_route_and_a_name_that_may_have_slashes() {
        assert!(["", "main/gpt-5", "main/meta/llama:8b"].iter().all(|it| parse_model(it).is_ok()));
        assert!(
            ["main", "main/", "/gpt", "Main/x", "a/b c"].iter().all(|it| parse_model(it).is_err())
        );
    }
}
