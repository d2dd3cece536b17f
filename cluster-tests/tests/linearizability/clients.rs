//! The clients of one round. Each host has a reader and two writers, which call it during a fault.
//!
//! A round has three registers: a label that gets unique values, also by etag; a label that gets
//! the same few values, so that some updates change nothing; and a grant, which is 1 once revoked.

use std::{
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use cluster_tests::api::connect;
use fleet_client::{Context, GrantToken, with_token};
use fleet_proto::{
    error::reason,
    v1::{
        self, Fleet, change_service_client::ChangeServiceClient,
        fleet_service_client::FleetServiceClient, grant_service_client::GrantServiceClient,
    },
};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tonic::{
    Code, Status,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use super::{HOSTS, history::History};

/// Time after which a client gives a call up.
const PATIENCE: Duration = Duration::from_millis(700);
const PAUSE: Duration = Duration::from_millis(40);
/// Time for which a node may accept a revoked token, by `docs/reference/access.md`.
pub const REVOCATION_US: i64 = 2_000_000;
/// Unknown outcomes of a register from which on clients repeat each failed call until it has an
/// answer. Each unknown outcome doubles the search.
const UNKNOWN_MAX: usize = 4;

pub struct Round<'a> {
    pub history: &'a History,
    pub swaps: String,
    pub repeats: String,
    pub grant: String,
    pub may_revoke: AtomicBool,
    pub has_ended: AtomicBool,
    /// The latest number that was used as a value or as a request id.
    number: AtomicU64,
    /// The newest state of the fleet `swaps` that any client has read.
    newest: Mutex<Fleet>,
}

fn value_of(fleet: &Fleet) -> u64 {
    fleet.labels.get("value").map_or(0, |it| it.parse().unwrap())
}

async fn patiently<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(PATIENCE, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

fn without_certificate(context: &Context, host: u32) -> Channel {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&context.ca_pem))
        .domain_name(format!("member.{}.fleet", context.cluster));
    let endpoint = Endpoint::from_shared(format!("https://10.87.0.{host}:7400")).unwrap();
    endpoint.tls_config(tls).unwrap().connect_lazy()
}

impl<'a> Round<'a> {
    pub fn new(history: &'a History, number: u32) -> Self {
        Self {
            history,
            swaps: format!("swaps-{number}"),
            repeats: format!("repeats-{number}"),
            grant: format!("grant-{number}"),
            may_revoke: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            number: AtomicU64::new(0),
            newest: Mutex::default(),
        }
    }

    fn next_number(&self) -> u64 {
        self.number.fetch_add(1, Relaxed) + 1
    }

    async fn goes_on(&self) -> bool {
        sleep(PAUSE).await;
        !self.has_ended.load(Relaxed)
    }

    /// A read that fails has no effect, so the history leaves it out.
    async fn read_fleet(&self, host: u32, channel: &Channel, name: &str) -> Option<Fleet> {
        let began_us = self.history.now_us();
        let request = v1::GetFleetRequest { name: format!("fleets/{name}") };
        let mut fleets = FleetServiceClient::new(channel.clone());
        let fleet = patiently(fleets.get_fleet(request)).await.ok()?.into_inner().fleet.unwrap();
        self.history.note(name, host, began_us, true, json!({"read": value_of(&fleet)}));
        Some(fleet)
    }

    async fn read_grant(&self, host: u32, channel: &Channel) {
        let began_us = self.history.now_us();
        let mut grants = GrantServiceClient::new(channel.clone());
        let listing = grants.list_grants(v1::ListGrantsRequest::default());
        let Ok(listed) = patiently(listing).await else { return };
        let name = format!("grants/{}", self.grant);
        let is_revoked = listed.get_ref().grants.iter().all(|it| it.name != name);
        let action = json!({"read": u64::from(is_revoked)});
        self.history.note(&self.grant, host, began_us, true, action);
    }

    async fn use_grant(&self, host: u32, channel: &Channel, token: &GrantToken) {
        let began_us = self.history.now_us();
        let request = v1::GetFleetRequest { name: format!("fleets/{}", self.swaps) };
        let mut fleets = FleetServiceClient::new(with_token(channel.clone(), Some(token)));
        match patiently(fleets.get_fleet(request)).await {
            // No grant comes back, so the earliest allowed moment is the best one. A long span
            // would let hundreds of calls overlap, and the search would not end.
            Ok(_) => {
                let at_us = began_us - REVOCATION_US;
                self.history.note_at(&self.grant, host, at_us, json!({"read": 0}));
            }
            Err(status) if reason(&status).as_deref() == Some("GRANT_REVOKED") => {
                self.history.note(&self.grant, host, began_us, true, json!({"read": 1}));
            }
            Err(_) => {}
        }
    }

    async fn read(&self, host: u32, channel: &Channel, holder: &Context) {
        let token: GrantToken = holder.token.parse().unwrap();
        let of_holder: Channel = without_certificate(holder, host);
        while self.goes_on().await {
            let (swaps, ..) = tokio::join!(
                self.read_fleet(host, channel, &self.swaps),
                self.read_fleet(host, channel, &self.repeats),
                self.read_grant(host, channel),
                self.use_grant(host, &of_holder, &token),
            );
            let newest: &mut Fleet = &mut self.newest.lock().unwrap();
            if let Some(fleet) = swaps.filter(|it| it.revision > newest.revision) {
                *newest = fleet;
            }
        }
    }

    /// Makes a call that changes a register. After a failure, the client either leaves the outcome
    /// unknown, or repeats the call with its request id at the next host.
    async fn change<F: Future<Output = Result<bool, Status>>>(
        &self,
        register: &str,
        host: u32,
        action: impl Fn(Option<bool>) -> Value,
        call: impl Fn(usize, String) -> F,
    ) {
        let began_us = self.history.now_us();
        let request_id = format!("{register}-{}", self.next_number());
        let is_unknown = |it: &Value| it["register"] == register && it["ended_us"].is_null();
        let mut took: Option<bool> = None;
        for position in (0..HOSTS as usize).cycle().skip(host as usize - 1) {
            took = patiently(call(position, request_id.clone())).await.ok();
            let gives_up =
                || rand::random_bool(0.3) && self.history.count(is_unknown) < UNKNOWN_MAX;
            if took.is_some() || !self.goes_on().await || gives_up() {
                break;
            }
        }
        self.history.note(register, host, began_us, took.is_some(), action(took));
    }

    /// Sets the label of a fleet; with `seen`, only if the fleet still has that etag.
    async fn update(&self, host: u32, all: &[Channel], name: &str, to: u64, seen: Option<Fleet>) {
        let fleet = Fleet {
            name: format!("fleets/{name}"),
            labels: [("value".into(), to.to_string())].into(),
            etag: seen.as_ref().map(|it| it.etag.clone()).unwrap_or_default(),
            ..Fleet::default()
        };
        let action = |took: Option<bool>| match &seen {
            Some(seen) => json!({"swap": {"from": value_of(seen), "to": to, "took": took}}),
            None => json!({"write": to}),
        };
        let fleet = &fleet;
        let call = |position: usize, request_id: String| async move {
            let mut request = v1::UpdateFleetRequest { request_id, ..Default::default() };
            request.fleet = Some(fleet.clone());
            request.update_mask.get_or_insert_default().paths.push("labels".into());
            match ChangeServiceClient::new(all[position].clone()).update_fleet(request).await {
                Err(status) if reason(&status).as_deref() == Some("ETAG_OUTDATED") => Ok(false),
                answer => answer.map(|_| true),
            }
        };
        self.change(name, host, action, call).await;
    }

    async fn revoke(&self, host: u32, all: &[Channel]) {
        let action = |took: Option<bool>| json!({"swap": {"from": 0, "to": 1, "took": took}});
        let call = |position: usize, request_id: String| async move {
            let request =
                v1::RevokeGrantRequest { name: format!("grants/{}", self.grant), request_id };
            match GrantServiceClient::new(all[position].clone()).revoke_grant(request).await {
                Err(status) if status.code() == Code::NotFound => Ok(false),
                answer => answer.map(|_| true),
            }
        };
        self.change(&self.grant, host, action, call).await;
    }

    async fn write_unique_values(&self, host: u32, all: &[Channel]) {
        while self.goes_on().await {
            let seen = Some(self.newest.lock().unwrap().clone());
            let seen = seen.filter(|it| !it.etag.is_empty() && rand::random_bool(0.8));
            self.update(host, all, &self.swaps, self.next_number(), seen).await;
            sleep(PAUSE * rand::random_range(0..8)).await;
        }
    }

    async fn write_few_values(&self, host: u32, all: &[Channel]) {
        let mut has_revoked = false;
        while self.goes_on().await {
            if self.may_revoke.load(Relaxed) && !std::mem::replace(&mut has_revoked, true) {
                self.revoke(host, all).await;
            }
            self.update(host, all, &self.repeats, rand::random_range(1..=3), None).await;
            sleep(PAUSE * rand::random_range(0..8)).await;
        }
    }

    /// Runs the clients of a host until the round has ended. `holder` has the token of the grant.
    pub async fn call(&self, host: u32, admin: &Path, holder: &Context) {
        let all: Vec<Channel> = (1..=HOSTS).map(|host| connect(admin, host)).collect();
        tokio::join!(
            self.read(host, &all[host as usize - 1], holder),
            self.write_unique_values(host, &all),
            self.write_few_values(host, &all),
        );
    }
}
