//! Conversions of model routes and of usage to and from their stored form.

use fleet_core::{
    commands::RecordUsage,
    model::{ModelRoute, Models, Provider, TokenCounts, Usage},
};
use fleet_types::Day;

use super::{Result, get_model_api, parse, put_model_api};
use crate::storage as wire;

fn put_route(route: &ModelRoute) -> wire::ModelRoute {
    let (url, agent) = match &route.provider {
        Provider::Url(url) => (url.clone(), String::new()),
        Provider::Agent(agent) => (String::new(), agent.to_string()),
    };
    let secret = route.secret.as_ref().map(ToString::to_string).unwrap_or_default();
    wire::ModelRoute { api: put_model_api(route.api), url, agent, secret }
}

fn get_route(route: wire::ModelRoute) -> Result<ModelRoute> {
    let provider = match route.url.is_empty() {
        true => Provider::Agent(parse("agent", &route.agent)?),
        false => Provider::Url(route.url),
    };
    let secret = (!route.secret.is_empty()).then(|| parse("secret", &route.secret)).transpose()?;
    Ok(ModelRoute { api: get_model_api(route.api)?, provider, secret })
}

/// Encodes the routes of a fleet. Records without routes keep the bytes of earlier releases.
pub(super) fn put_models(models: &Models) -> Option<wire::Models> {
    (*models != Models::default()).then(|| wire::Models {
        routes: models.routes.iter().map(|(name, it)| (name.to_string(), put_route(it))).collect(),
        tokens_per_day: models.tokens_per_day,
        callers: models.callers.iter().map(ToString::to_string).collect(),
    })
}

pub(super) fn get_models(models: Option<wire::Models>) -> Result<Models> {
    let wire::Models { routes, tokens_per_day, callers } = models.unwrap_or_default();
    let callers = callers.iter().map(|name| parse("fleet", name)).collect::<Result<_>>()?;
    let routes = routes.into_iter().map(|(name, it)| Ok((parse("route", &name)?, get_route(it)?)));
    Ok(Models { routes: routes.collect::<Result<_>>()?, tokens_per_day, callers })
}

pub(super) fn put_usage(usage: &Usage) -> wire::UsageRecord {
    let runs = usage.runs.iter().map(|(run, counts)| wire::RunCounts {
        run: *run,
        input: counts.input,
        cached_input: counts.cached_input,
        output: counts.output,
        estimated: counts.estimated,
        calls: counts.calls,
        calls_without_figures: counts.calls_without_figures,
        failed_calls: counts.failed_calls,
    });
    wire::UsageRecord { day: usage.day.0, agent: usage.agent.to_string(), runs: runs.collect() }
}

pub(super) fn get_usage(usage: &wire::UsageRecord) -> Result<Usage> {
    let counts = |it: &wire::RunCounts| TokenCounts {
        input: it.input,
        cached_input: it.cached_input,
        output: it.output,
        estimated: it.estimated,
        calls: it.calls,
        calls_without_figures: it.calls_without_figures,
        failed_calls: it.failed_calls,
    };
    let runs = usage.runs.iter().map(|it| (it.run, counts(it))).collect();
    Ok(Usage { day: Day(usage.day), agent: parse("agent", &usage.agent)?, runs })
}

pub(super) fn put_record_usage(record: &RecordUsage) -> wire::RecordUsage {
    wire::RecordUsage { usage: record.usage.iter().map(put_usage).collect() }
}

pub(super) fn get_record_usage(record: &wire::RecordUsage) -> Result<RecordUsage> {
    Ok(RecordUsage { usage: record.usage.iter().map(get_usage).collect::<Result<_>>()? })
}
