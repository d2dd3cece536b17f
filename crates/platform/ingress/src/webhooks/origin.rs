//! Keeps the answers of agents out of the origin of the page.
//!
//! # Problem
//! Page and webhooks share one name. A script that an agent serves there could act with the login
//! of everybody who opens it.
//!
//! # Choice
//! Each answer of an agent gets the policy `sandbox`, for which a browser gives the document an
//! origin of its own and runs neither scripts nor forms. Senders of webhooks ignore the header.
//!
//! # Guarantees
//! An agent cannot loosen the policy, supply a script or a worker to the page, or change what the
//! browser stores for the name. `headers.rs` keeps cookies from passing in either direction.

use http::{HeaderMap, HeaderValue, Response};

/// Headers that take effect for a whole origin or name.
const FOR_WHOLE_ORIGIN: [&str; 8] = [
    "alt-svc",
    "clear-site-data",
    "nel",
    "report-to",
    "reporting-endpoints",
    "service-worker-allowed",
    "strict-transport-security",
    "use-as-dictionary",
];

/// Returns whether a browser asks on behalf of the page, and not to show a document.
pub(super) fn is_loaded_by_page(request: &HeaderMap) -> bool {
    let has = |name: &str, value: &str| request.get(name).is_some_and(|it| it == value);
    has("sec-fetch-site", "same-origin") && !has("sec-fetch-dest", "document")
}

/// Returns an agent's answer as a browser may get it at the page's name.
pub(super) fn isolate<B>(mut response: Response<B>) -> Response<B> {
    let headers = response.headers_mut();
    for name in FOR_WHOLE_ORIGIN {
        headers.remove(name);
    }
    headers.insert("content-security-policy", HeaderValue::from_static("sandbox"));
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    // A cached answer would not pass the check of `is_loaded_by_page`.
    headers.insert("cache-control", HeaderValue::from_static("no-store"));
    response
}
