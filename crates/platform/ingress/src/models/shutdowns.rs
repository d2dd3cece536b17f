//! Asks a provider once a day whether it has announced the end of a bot's model or transcriber.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_proto::{providers, v1::model_route::Api};
use http::{HeaderValue, Method, Request, Uri};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::{answer::whole, faults::is_word, formats::Call, target::Target, upstream::send_once};

const PAUSE: Duration = Duration::from_secs(24 * 3_600);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const LIST_BYTES_MAX: usize = 1 << 20;

/// The providers whose lists of models announce ends.
const ANNOUNCING: [&str; 3] = ["anthropic", "mistral", "openai"];

/// Most models that the node watches, because an agent can name any number of them.
const MODELS_MAX: usize = 2_000;

struct Watched {
    asked_at: Instant,
    date: Option<String>,
}

/// The watched models, by `fleet/route/model`.
#[derive(Clone, Default)]
pub(super) struct Shutdowns(Arc<Mutex<BTreeMap<String, Watched>>>);

/// Prepares the request for a provider's list of models.
fn list_models(target: &Target<'_>) -> Option<impl Future<Output = Option<Value>> + use<>> {
    let (mut head, ()) = Request::new(()).into_parts();
    if target.route.api() == Api::Anthropic {
        head.headers.insert("anthropic-version", HeaderValue::from_static("2023-06-01"));
        // The usual page has only the newest models, which do not end.
        head.uri = Uri::from_static("/?limit=1000");
    }
    let call = Call::of(target.route.api(), &Method::GET, "models")?;
    let request = target.request(&head, &call, None).ok()?.map(|()| whole(""));
    let options = target.connection()?;
    Some(async move {
        let answer = send_once(request, options).await.ok()?;
        let body = Limited::new(answer.into_body(), LIST_BYTES_MAX).collect().await.ok()?;
        serde_json::from_slice(&body.to_bytes()).ok()
    })
}

impl Shutdowns {
    /// Asks about a model that a bot uses, unless the node has done so within a day.
    pub(super) fn watch(&self, target: &Target<'_>) {
        if !target.provider().is_some_and(|it| ANNOUNCING.contains(&it)) {
            return;
        }
        let model = target.subject.model.clone();
        let key = format!("{}/{}/{model}", target.subject.agent.fleet, target.subject.route);
        let mut all = self.0.lock().expect("no holder panics");
        if all.get(&key).is_some_and(|it| it.asked_at.elapsed() < PAUSE) {
            return;
        }
        let Some(listing) = list_models(target) else { return };
        if all.len() >= MODELS_MAX {
            all.pop_first();
        }
        let date = all.remove(&key).and_then(|it| it.date);
        all.insert(key.clone(), Watched { asked_at: Instant::now(), date });
        let shared = self.clone();
        fleet_runtime::spawn(async move {
            let list = timeout(ANSWER_TIMEOUT, listing).await.ok()??;
            let entries = list["data"].as_array()?;
            let names = entries.iter().filter_map(|it| it["id"].as_str());
            let name = providers::listed_name(names, &model)?;
            let entry = entries.iter().find(|it| it["id"] == name)?;
            let date = providers::shutdown_date(entry).filter(|it| is_word(it));
            shared.0.lock().expect("no holder panics").get_mut(&key)?.date = date.map(Into::into);
            Some(())
        });
    }

    pub(super) fn dates(&self) -> BTreeMap<String, String> {
        let all = self.0.lock().expect("no holder panics");
        all.iter().filter_map(|(key, it)| Some((key.clone(), it.date.clone()?))).collect()
    }
}
