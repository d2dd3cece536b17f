//! Makes a call of the public API by the name of its method.

use tonic::{Code, Response, Status};

use crate::{Client, Link};

/// Beginnings of the names of the methods that only read.
const READING: [&str; 7] = ["get_", "list_", "explain_", "plan_", "watch_", "tail_", "export_"];

/// Makes a call. The error of a call that changes something says if its outcome is unknown.
pub async fn call_method<T, F>(
    client: &Client,
    method: &str,
    call: impl FnMut(Link) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    if READING.iter().any(|prefix| method.starts_with(prefix)) {
        client.call(call).await
    } else {
        client.change(call).await
    }
}

/// Calls a method of a service. Each attempt takes a copy of `request`, because the client repeats
/// the call at the next node when a node does not answer.
#[macro_export]
macro_rules! call {
    ($client:expr, $service:ident::$method:ident, $request:ident) => {
        $crate::call_method(&$client, stringify!($method), |channel| {
            let request = $request.clone();
            async move { $service::new(channel).$method(request).await }
        })
    };
}

/// Returns whether no node answered, or the outcome is unknown. Repeating the call may help.
pub fn is_unanswered(status: &Status) -> bool {
    // tonic reports a call that exceeded the client's own deadline as `Cancelled`.
    use Code::{Cancelled, DeadlineExceeded, Unavailable, Unknown};
    matches!(status.code(), Cancelled | DeadlineExceeded | Unavailable | Unknown)
}
