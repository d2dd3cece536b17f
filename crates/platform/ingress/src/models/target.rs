//! Lists the routes and models that may answer a call, and builds the request for each of them.

use std::hash::{DefaultHasher, Hash, Hasher};

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_client::outbound::Options;
use fleet_core::model::{allows_model, split_fallback};
use fleet_proto::{
    convert::route_options::secrets_of, host::FleetRoutes, providers, v1::ModelRoute,
};
use fleet_types::AgentId;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, request::Parts};

use super::{
    failures::Subject,
    formats::{self, Call, Kind},
    request::Facts,
    upstream::base_of,
};

/// Returns the value of a secret of the route `name`; empty if the secret has no value.
fn value_of<'a>(fleet: &'a FleetRoutes, name: &str, secret: &str) -> &'a str {
    let is_key: bool = fleet.routes.get(name).is_some_and(|route| route.secret == secret);
    let value: Option<&String> =
        if is_key { fleet.keys.get(name) } else { fleet.secrets.get(secret) };
    value.map_or("", |it| it.trim())
}

/// Returns whether a call can use the route `name`: with all its secrets, or by a fallback.
pub(super) fn is_usable(fleet: &FleetRoutes, name: &str) -> bool {
    fleet.routes.get(name).is_some_and(|route| {
        !route.fallback.is_empty()
            || secrets_of(route).all(|secret| !value_of(fleet, name, secret).is_empty())
    })
}

/// Returns a number that changes with the address, the credentials or the connection of a route.
pub(super) fn fingerprint(fleet: &FleetRoutes, name: &str) -> u64 {
    let mut hasher: DefaultHasher = DefaultHasher::new();
    if let Some(route) = fleet.routes.get(name) {
        (route.api, &route.url, &route.target_agent, &route.ca, &route.proxy).hash(&mut hasher);
        (&route.query, &route.headers, &route.secret_headers, &route.key_header).hash(&mut hasher);
        if !route.user.is_empty() {
            route.user.hash(&mut hasher);
        }
        if !route.provider.is_empty() {
            route.provider.hash(&mut hasher);
        }
        secrets_of(route).for_each(|secret| value_of(fleet, name, secret).hash(&mut hasher));
    }
    hasher.finish()
}

/// Returns the key `transcription` of a bot, which is empty if the bot has none.
pub(super) fn transcription_of<'a>(fleet: &'a FleetRoutes, bot: &AgentId) -> &'a str {
    fleet.transcribers.get(bot.agent.as_str()).map_or("", String::as_str)
}

/// Returns the host and the port of an address, in one spelling.
fn server_at(url: &str) -> Option<(String, u16)> {
    let url: Uri = url.parse().ok()?;
    let usual_port: u16 = if url.scheme_str() == Some("http") { 80 } else { 443 };
    let host: String = url.host()?.trim_end_matches('.').to_ascii_lowercase();
    Some((host, url.port_u16().unwrap_or(usual_port)))
}

/// A route and a model that may answer a call.
pub(super) struct Target<'a> {
    fleet: &'a FleetRoutes,
    pub(super) route: &'a ModelRoute,
    pub(super) subject: Subject,
}

impl<'a> Target<'a> {
    /// Returns the target that an agent has called, still without a model.
    pub(super) fn called(fleet: &'a FleetRoutes, agent: &AgentId, name: &str) -> Option<Self> {
        let route: &ModelRoute = fleet.routes.get(name)?;
        let subject: Subject = Subject {
            agent: agent.clone(),
            route: name.to_owned(),
            fingerprint: fingerprint(fleet, name),
            model: String::new(),
            is_conversation: false,
            transcriber: None,
            is_for_search: false,
            is_fallback: false,
            replaces_model: false,
        };
        Some(Self { fleet, route, subject })
    }

    /// Returns whether the route `name` leads to the same agent, or to the same host and port.
    /// Paths do not count, because a server may answer alike at several.
    pub(super) fn shares_server(&self, name: &str) -> bool {
        let server = |it: &ModelRoute| (it.target_agent.clone(), server_at(&it.url));
        self.fleet.routes.get(name).is_some_and(|it| server(it) == server(self.route))
    }

    /// Returns whether the route allows every model that a request names.
    pub(super) fn allows(&self, head: &Parts, call: &Call<'_>, facts: &Facts) -> bool {
        let allowed: &[String] = &self.route.allowed_models;
        let is_ambiguous = || facts.names_other_models || formats::may_name_model(head);
        call.kind == Kind::Free
            || allowed.is_empty()
            || allows_model(allowed, &facts.model) && !is_ambiguous()
    }

    /// Returns this target, followed by the fallbacks that suit a call.
    pub(super) fn with_fallbacks(self, head: &Parts, call: &Call<'_>, facts: &Facts) -> Vec<Self> {
        let route: &ModelRoute = self.route;
        let mut all: Vec<Self> = vec![self];
        for (name, model) in route.fallback.iter().map(|it| split_fallback(it)) {
            let own: &Subject = &all[0].subject;
            let Some(mut next) = Self::called(all[0].fleet, &own.agent, name) else { continue };
            let suits: bool = match model {
                // A chat model cannot transcribe, and the vectors of two models do not compare.
                Some(_) => own.is_conversation && !own.model.is_empty(),
                None => next.allows(head, call, facts),
            };
            let model: &str = model.unwrap_or(&facts.model);
            if suits && !all.iter().any(|it| it.names() == (name, model)) {
                next.subject.model = model.to_owned();
                next.subject.is_fallback = true;
                next.subject.is_conversation = own.is_conversation;
                next.subject.transcriber.clone_from(&own.transcriber);
                next.subject.is_for_search = own.is_for_search;
                next.subject.replaces_model = name == own.route;
                all.push(next);
            }
        }
        all
    }

    /// Returns the name of the provider behind the route, if the cluster knows the provider.
    pub(super) fn provider(&self) -> Option<&'a str> {
        let stated = Some(self.route.provider.as_str()).filter(|it| !it.is_empty());
        stated.or_else(|| providers::at(&self.route.url))
    }

    /// Returns the target for the voice notes of the bot that chats with this target.
    pub(super) fn transcriber(&self) -> Option<Self> {
        let Subject { agent, route, .. } = &self.subject;
        let is_openai = self.provider() == Some("openai");
        let usual = is_openai.then_some((route.as_str(), providers::TRANSCRIBER));
        let (route, model) = transcription_of(self.fleet, agent).split_once('/').or(usual)?;
        let mut target = Self::called(self.fleet, agent, route)?;
        target.subject.model = model.into();
        Some(target)
    }

    /// Returns the names of the route and of the model.
    pub(super) fn names(&self) -> (&str, &str) {
        (&self.subject.route, &self.subject.model)
    }

    fn value(&self, secret: &str) -> &'a str {
        value_of(self.fleet, &self.subject.route, secret)
    }

    /// Returns the secret values that the provider gets, and could repeat in an answer.
    pub(super) fn keys(&self) -> Vec<&'a str> {
        let names = self.route.secret_headers.values().chain([&self.route.secret]);
        // A provider repeats a token without a scheme such as `Bearer`.
        names.filter_map(|name| self.value(name).split_whitespace().last()).collect()
    }

    /// Returns the encoded user and key, if the route has a Basic login.
    pub(super) fn basic_login(&self) -> Option<String> {
        let login = || format!("{}:{}", self.route.user, self.value(&self.route.secret));
        (!self.route.user.is_empty()).then(|| BASE64_STANDARD.encode(login()))
    }

    /// Returns the base address of the provider.
    pub(super) fn base(&self) -> String {
        self.route.target_agent.parse().map_or_else(|_| self.route.url.clone(), |it| base_of(&it))
    }

    /// Returns the settings of the connection; none if the provider is an agent.
    pub(super) fn connection(&self) -> Option<Options> {
        (!self.route.url.is_empty()).then(|| Options {
            ca: self.route.ca.clone(),
            proxy: self.route.proxy.clone(),
            proxy_login: self.value(&self.route.proxy_secret).to_owned(),
            ..Options::default()
        })
    }

    fn headers(&self, head: &Parts) -> Option<HeaderMap> {
        let route: &ModelRoute = self.route;
        let mut headers: HeaderMap = formats::request_headers(head);
        let mut set = |name: &str, value: &str| {
            let mut value: HeaderValue = HeaderValue::from_bytes(value.as_bytes()).ok()?;
            value.set_sensitive(true);
            headers.insert(name.parse::<HeaderName>().ok()?, value);
            Some(())
        };
        if let Some(login) = self.basic_login() {
            set("authorization", &format!("Basic {login}"))?;
        } else if !route.secret.is_empty() {
            let name: &str = formats::key_header(route, &head.headers);
            let is_bearer: bool = name.eq_ignore_ascii_case("authorization");
            let scheme: &str = if is_bearer { "Bearer " } else { "" };
            set(name, &format!("{scheme}{}", self.value(&route.secret)))?;
        }
        route.headers.iter().try_for_each(|(name, value)| set(name, value))?;
        route.secret_headers.iter().try_for_each(|(name, secret)| set(name, self.value(secret)))?;
        Some(headers)
    }

    /// Returns the request for the provider, without its body. `model` replaces the path's model.
    ///
    /// The error says what the operator must correct.
    pub(super) fn request(
        &self,
        head: &Parts,
        call: &Call<'_>,
        model: Option<&str>,
    ) -> Result<Request<()>, String> {
        let query = formats::query(&head.uri, &self.route.query);
        self.request_to(head, &(call.at(self.route.api(), &self.base(), model) + &query))
    }

    /// Returns a request with the route's credentials for `address`, without its body.
    pub(super) fn request_to(&self, head: &Parts, address: &str) -> Result<Request<()>, String> {
        let Subject { agent, route: name, .. } = &self.subject;
        let route: &ModelRoute = self.route;
        if let Some(secret) = secrets_of(route).find(|it| self.value(it).is_empty()) {
            let command: String = format!("fleet-cluster secret set {}/{secret}", agent.fleet);
            return Err(format!("route {name} has no key yet: run `{command}`"));
        }
        let mut request: Request<()> = Request::new(());
        *request.method_mut() = head.method.clone();
        *request.uri_mut() = address
            .parse()
            .map_err(|error| format!("route {name} has no valid address: {error}"))?;
        *request.headers_mut() = self.headers(head).ok_or_else(|| {
            format!("a secret of route {name} has several lines, so it is no key: set it again")
        })?;
        Ok(request)
    }
}
