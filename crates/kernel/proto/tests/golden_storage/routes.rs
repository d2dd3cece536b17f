//! An example of a model route with all optional settings.

use fleet_core::{Operation as Op, model::RouteOptions};

pub fn operation() -> Op {
    let mut creations = super::team::operations().into_iter().filter_map(|it| match it {
        Op::CreateFleet(create) => Some(create),
        _ => None,
    });
    let mut create = creations.next().unwrap();
    create.models.routes.values_mut().last().unwrap().options = RouteOptions {
        fallback: vec!["other/small".into()],
        timeout_seconds: 20,
        allowed_models: vec!["large*".into()],
        query: [("api-version".into(), "1".into())].into(),
        headers: [("x-title".into(), "shop".into())].into(),
        secret_headers: [("x-auth".into(), "gateway".parse().unwrap())].into(),
        key_header: "api-key".into(),
        ca: "pem".into(),
        proxy: "http://proxy:3128".into(),
        proxy_secret: Some("login".parse().unwrap()),
        ..RouteOptions::default()
    };
    Op::CreateFleet(create)
}

pub fn plain_operation() -> Op {
    let Op::CreateFleet(mut create) = operation() else { unreachable!() };
    let route = create.models.routes.values_mut().last().unwrap();
    route.api = fleet_core::model::ModelApi::Http;
    route.options =
        RouteOptions { allow: vec!["GET /*".into()], user: "git".into(), ..Default::default() };
    Op::CreateFleet(create)
}

pub fn with_provider() -> Op {
    let Op::CreateFleet(mut create) = operation() else { unreachable!() };
    create.models.routes.values_mut().last().unwrap().options.provider = "mistral".into();
    Op::CreateFleet(create)
}

/// Returns a fleet with a TCP route, and a fleet with an idempotent route.
pub fn of_rules_13() -> [Op; 2] {
    let Op::CreateFleet(mut tcp) = plain_operation() else { unreachable!() };
    let mut idempotent = tcp.clone();
    idempotent.models.routes.values_mut().last().unwrap().options.idempotent = true;
    let route = tcp.models.routes.values_mut().last().unwrap();
    route.api = fleet_core::model::ModelApi::Tcp;
    route.options = RouteOptions { port: 7410, wait_for_copy: Some(false), ..Default::default() };
    [tcp, idempotent].map(Op::CreateFleet)
}
