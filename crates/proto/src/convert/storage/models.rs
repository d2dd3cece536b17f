//! Conversions of model routes to and from their stored form.

use fleet_core::model::{ModelRoute, Models, Provider};

use super::{Result, get_model_api, parse, put_model_api, usage};
use crate::storage as wire;

fn put_route(route: &ModelRoute) -> wire::ModelRoute {
    let (url, agent) = match &route.provider {
        Provider::Url(url) => (url.clone(), String::new()),
        Provider::Agent(agent) => (String::new(), agent.to_string()),
    };
    let secret = route.secret.as_ref().map(ToString::to_string).unwrap_or_default();
    wire::ModelRoute {
        api: put_model_api(route.api),
        url,
        agent,
        secret,
        options: super::route_options::put(&route.options),
    }
}

fn get_route(route: wire::ModelRoute) -> Result<ModelRoute> {
    let provider = match route.url.is_empty() {
        true => Provider::Agent(parse("agent", &route.agent)?),
        false => Provider::Url(route.url),
    };
    let secret = (!route.secret.is_empty()).then(|| parse("secret", &route.secret)).transpose()?;
    Ok(ModelRoute {
        api: get_model_api(route.api)?,
        provider,
        secret,
        options: super::route_options::get(route.options)?,
    })
}

/// Encodes the routes of a fleet. Records without routes keep the bytes of earlier releases.
pub(super) fn put_models(models: &Models) -> Option<wire::Models> {
    (*models != Models::default()).then(|| wire::Models {
        routes: models.routes.iter().map(|(name, it)| (name.to_string(), put_route(it))).collect(),
        tokens_per_day: models.tokens_per_day,
        quota: usage::put_quota(models.quota),
        bounds: models.bounds.as_ref().map(super::bounds::put_bounds),
        defaults: super::bounds::put_defaults(&models.defaults),
        prices: usage::put_prices(&models.prices),
        repeats_chats: models.repeats_chats,
        trials_ignore_chats: models.trials_ignore_chats,
        currency: models.currency.clone(),
        contact: models.contact.clone(),
        callers: models.callers.iter().map(ToString::to_string).collect(),
    })
}

pub(super) fn get_models(models: Option<wire::Models>) -> Result<Models> {
    let wire::Models {
        routes,
        tokens_per_day,
        callers,
        quota,
        prices,
        bounds,
        defaults,
        repeats_chats,
        trials_ignore_chats,
        currency,
        contact,
    } = models.unwrap_or_default();
    let callers = callers.iter().map(|name| parse("fleet", name)).collect::<Result<_>>()?;
    let routes = routes.into_iter().map(|(name, it)| Ok((parse("route", &name)?, get_route(it)?)));
    Ok(Models {
        routes: routes.collect::<Result<_>>()?,
        tokens_per_day,
        quota: usage::get_quota(quota),
        bounds: bounds.map(super::bounds::get_bounds).transpose()?,
        defaults: super::bounds::get_defaults(defaults)?,
        prices: usage::get_prices(prices),
        currency,
        contact,
        callers,
        repeats_chats,
        trials_ignore_chats,
    })
}
