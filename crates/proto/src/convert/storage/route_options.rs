//! Conversions of a route's optional settings to and from their stored form.

use fleet_core::model::RouteOptions;

use super::{Result, parse, port};
use crate::storage as wire;

/// Encodes the settings. Routes without settings keep the bytes of earlier releases.
pub(super) fn put(options: &RouteOptions) -> Option<wire::RouteOptions> {
    let options: RouteOptions = (*options != RouteOptions::default()).then(|| options.clone())?;
    let secret_headers = options.secret_headers.into_iter();
    Some(wire::RouteOptions {
        fallback: options.fallback,
        timeout_seconds: options.timeout_seconds,
        allowed_models: options.allowed_models,
        query: options.query,
        headers: options.headers,
        secret_headers: secret_headers.map(|(name, it)| (name, it.to_string())).collect(),
        key_header: options.key_header,
        ca: options.ca,
        proxy: options.proxy,
        allow: options.allow,
        user: options.user,
        provider: options.provider,
        port: options.port.into(),
        wait_for_copy: options.wait_for_copy,
        idempotent: options.idempotent,
        refusals_skip_fallbacks: options.refusals_skip_fallbacks,
        proxy_secret: options.proxy_secret.map(|it| it.to_string()).unwrap_or_default(),
    })
}

pub(super) fn get(options: Option<wire::RouteOptions>) -> Result<RouteOptions> {
    let options: wire::RouteOptions = options.unwrap_or_default();
    let secret_headers = options.secret_headers.into_iter();
    let proxy_secret: Option<String> = Some(options.proxy_secret).filter(|it| !it.is_empty());
    Ok(RouteOptions {
        fallback: options.fallback,
        timeout_seconds: options.timeout_seconds,
        allowed_models: options.allowed_models,
        query: options.query,
        headers: options.headers,
        secret_headers: secret_headers
            .map(|(name, secret)| Ok((name, parse("secret", &secret)?)))
            .collect::<Result<_>>()?,
        key_header: options.key_header,
        ca: options.ca,
        proxy: options.proxy,
        allow: options.allow,
        user: options.user,
        provider: options.provider,
        port: port("port", options.port)?,
        wait_for_copy: options.wait_for_copy,
        idempotent: options.idempotent,
        refusals_skip_fallbacks: options.refusals_skip_fallbacks,
        proxy_secret: proxy_secret.map(|it| parse("secret", &it)).transpose()?,
    })
}
