//! An operator hosts bots, and their owners edit them. The calls are JSON, as the page makes them.

mod fleets;
mod form;
mod host_names;
mod invitations;
mod provisioners;

use fleet_proto::v1::GrantRole;
use fleet_testbed::{Testbed, http::Client};
use serde_json::{Value, json};

const BOT: &str = "fleets/f/agents/a";
const MANIFEST: &str = r"
fleets:
  f:
    currency: eur
    contact: help@example.com
    #fleet
    agents:
      a:
        runtime: nanobot
        config: {agents: {defaults: {model: own}}}
        bot:
          persona: We open at 9.
          audience: invited
          #bot
          channels:
            telegram: {token: chat, me: 4711, invited: 4712}
";

/// The holder of a token.
struct Person(Client);

impl Person {
    fn with(bed: &Testbed, token: &str) -> Self {
        Self(bed.node(1).public.with_bearer(token))
    }

    async fn admin(bed: &Testbed) -> Self {
        Self::with(bed, &bed.grant("ops", GrantRole::Admin, &[]).await)
    }

    /// Makes a call that must succeed. `method` has the form `Hosting/EditBot`.
    async fn ok(&self, method: &str, request: Value) -> Value {
        self.0.post(&path(method), &request).await.json(200)
    }

    /// Makes a call that must fail with `reason`, and returns the refusal.
    async fn refused(&self, method: &str, request: Value, reason: &str) -> String {
        let answer = self.0.post(&path(method), &request).await;
        assert!(answer.status >= 400 && answer.body.contains(reason), "{request}: {answer:?}");
        answer.body
    }

    async fn apply(&self, manifest: &str) {
        self.ok("Manifest/ApplyManifest", json!({"manifest": manifest, "noWait": true})).await;
    }

    async fn set_secret(&self, id: &str, value: &str) {
        let name = format!("fleets/f/secrets/{id}");
        self.ok("Secret/SetSecret", json!({"name": name, "value": value})).await;
    }
}

fn path(method: &str) -> String {
    format!("/fleet.v1.{}", method.replace('/', "Service/"))
}

/// Starts the bot of a manifest, and returns an admin and the bot's owner.
async fn start(bed: &Testbed, manifest: &str) -> (Person, Person) {
    let admin = Person::admin(bed).await;
    admin.set_secret("chat", "1:first").await;
    admin.apply(manifest).await;
    bed.wait_ready("f/a").await;
    (admin, Person::with(bed, &bed.grant_with("maria", GrantRole::Owner, &["f"], &["edit"]).await))
}
