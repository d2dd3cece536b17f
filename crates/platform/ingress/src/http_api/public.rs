//! Decides which routes the public listener has besides webhooks.
//!
//! The listener of agents has no [`PublicApi`], and so no way to `management`.

use fleet_runtime::Webhooks;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio_util::sync::CancellationToken;

use super::{
    Body, HttpApi,
    body::Arriving,
    health::{self, Health},
    is_for_grants,
    management::{self, SecretRules},
    refusal::Refusal,
};

/// The routes of the public listener.
pub struct PublicApi {
    api: HttpApi,
    takes_grants: bool,
    /// True if the configuration opens the calls of the API.
    management: bool,
    secrets: SecretRules,
    health: Health,
}

impl PublicApi {
    /// Opens the routes that `settings` ask for. The health check fails from `stopping` on.
    pub fn new(
        api: HttpApi,
        settings: Option<&Webhooks>,
        secrets: SecretRules,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            api,
            takes_grants: settings.is_some_and(|it| it.api || it.management),
            management: settings.is_some_and(|it| it.management),
            secrets,
            health: Health::new(stopping),
        }
    }

    /// Returns whether a path is of the API. A domain with management has all routes.
    pub(crate) fn has_route(&self, path: &str, at_domain: bool) -> bool {
        path == health::PATH
            || (self.takes_grants || at_domain)
                && (is_for_grants(path) || management::has_route(path))
    }

    /// Answers a request that [`Self::has_route`]. Calls `on_admitted` once a grant is confirmed.
    pub(crate) async fn answer(
        &self,
        request: Request<Incoming>,
        at_domain: bool,
        on_admitted: impl FnOnce(),
    ) -> Response<Body> {
        if is_for_grants(request.uri().path()) {
            return Box::pin(self.api.answer_grant(request, on_admitted)).await;
        }
        let (head, body) = request.into_parts();
        let mut body = Arriving::new(&head, body);
        let response = if head.uri.path() == health::PATH {
            Box::pin(self.health.answer(&self.api)).await
        } else if self.management || at_domain {
            Box::pin(management::answer(&self.api, self.secrets, &head, &mut body, on_admitted))
                .await
        } else {
            let why = "this node does not serve the API as JSON: add `management = true` to the \
                       table [webhooks] of its configuration, and restart its daemon";
            Refusal::new(StatusCode::NOT_FOUND, "ROUTE_NOT_FOUND", why).into_response()
        };
        body.discard().await;
        response
    }
}
