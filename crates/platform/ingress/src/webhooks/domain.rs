//! Holds the certificate and the page of the cluster's domain, and the agents' host names.

use std::{
    collections::BTreeMap,
    sync::{Arc, RwLock, RwLockReadGuard},
    time::Duration,
};

use fleet_client::{Identity, Relay, silence::KnownNodes};
use fleet_page::{Logins, Site};
use fleet_proto::{
    host::{GetSiteResponse, OwnCertificate, ServedName},
    v1::Member,
};
use fleet_types::AgentId;
use http::{HeaderMap, header::HOST};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::certificate::from_pem;

/// Time for which the leader's answer to a challenge is reused, because anybody can ask for it.
/// The leader waits longer before it calls in the authority.
const CHALLENGE_KEPT: Duration = Duration::from_millis(500);

/// The way from the listener to the cluster's domain.
#[tonic::async_trait]
pub trait DomainSource: Logins {
    /// Returns the settings as this node knows them; none until the node has learnt them.
    fn settings(&self) -> watch::Receiver<Option<GetSiteResponse>>;

    /// Returns the certificate and the key for the open ACME challenge in PEM, or an empty text.
    async fn challenge(&self) -> String;
}

#[derive(Default)]
struct Served {
    settings: Option<GetSiteResponse>,
    voters: Vec<Member>,
    certificate: Option<Arc<CertifiedKey>>,
    page: Option<Arc<Site>>,
}

/// The host name of an agent.
#[derive(Clone)]
struct HostName {
    stated: ServedName,
    certificate: Option<Arc<CertifiedKey>>,
}

/// The domain on this node.
pub struct Domain {
    pub(super) source: Arc<dyn DomainSource>,
    /// Tells the leader which names this node can serve without the cluster's certificate.
    pub(super) own_certificate: watch::Sender<Option<OwnCertificate>>,
    identity: Identity,
    served: RwLock<Served>,
    host_names: RwLock<BTreeMap<String, HostName>>,
    challenge: Mutex<Option<(Instant, Option<Arc<CertifiedKey>>)>>,
}

fn host_in(headers: &HeaderMap) -> &str {
    headers.get(HOST).and_then(|it| it.to_str().ok()).unwrap_or_default()
}

fn name_of(host: &str) -> &str {
    host.split(':').next().unwrap_or_default().trim_end_matches('.')
}

impl Domain {
    /// Creates the domain of the node with this identity.
    pub fn new(
        source: Arc<dyn DomainSource>,
        identity: Identity,
        own_certificate: watch::Sender<Option<OwnCertificate>>,
    ) -> Self {
        Self {
            source,
            own_certificate,
            identity,
            served: RwLock::default(),
            host_names: RwLock::default(),
            challenge: Mutex::default(),
        }
    }

    fn served(&self) -> RwLockReadGuard<'_, Served> {
        self.served.read().expect("no holder panics")
    }

    /// Returns the host name in a `Host` or in a handshake. The domain wins over an equal name.
    fn host_name(&self, host: &str) -> Option<HostName> {
        let names = self.host_names.read().expect("no holder panics");
        names.get(&name_of(host).to_ascii_lowercase()).filter(|_| !self.may_be(host)).cloned()
    }

    /// Returns the host name to which a request goes, and its agent.
    pub(super) fn agent_for(&self, headers: &HeaderMap) -> Option<(String, AgentId)> {
        let ServedName { name, agent, .. } = self.host_name(host_in(headers))?.stated;
        Some((name, agent.parse().ok()?))
    }

    /// Returns the certificate that the cluster has for a host name.
    pub(super) fn certificate_of(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.host_name(name)?.certificate
    }

    fn update_host_names(&self, stated: Vec<ServedName>) {
        let parse = |stated: ServedName| {
            let known: Option<HostName> =
                self.host_name(&stated.name).filter(|it| it.stated == stated);
            known.unwrap_or_else(|| HostName {
                certificate: from_pem(&stated.certificate_pem),
                stated,
            })
        };
        let names = stated.into_iter().map(|it| (it.name.clone(), parse(it))).collect();
        *self.host_names.write().expect("no holder panics") = names;
    }

    /// Takes over new settings or voters. Logins go on, because the page stores none.
    pub(super) fn update(&self, mut settings: Option<GetSiteResponse>, voters: Vec<Member>) {
        // The names stay apart, so that no change of a fleet replaces the page.
        let names = settings.as_mut().map(|it| std::mem::take(&mut it.host_names));
        self.update_host_names(names.unwrap_or_default());
        let mut served = self.served.write().expect("no holder panics");
        if served.settings == settings && served.voters == voters {
            return;
        }
        let own = settings.as_ref().filter(|it| it.may_serve);
        let page = own.filter(|it| !it.without_management).and_then(|it| {
            let relay = Relay::new(&self.identity, &voters).ok()?;
            let logins = it.has_login_provider.then(|| self.source.clone() as Arc<dyn Logins>);
            Some(
                Site::of_node(it.host.clone(), relay, KnownNodes::of_voters(&voters), logins)
                    .into(),
            )
        });
        let certificate = own.and_then(|it| from_pem(&it.certificate_pem));
        *served = Served { settings, voters, certificate, page };
    }

    /// Returns whether a host has the domain's name, or the node does not know the name yet.
    pub(super) fn may_be(&self, host: &str) -> bool {
        let is_same =
            |own: &str| !own.is_empty() && name_of(own).eq_ignore_ascii_case(name_of(host));
        self.served().settings.as_ref().is_none_or(|it| is_same(&it.host))
    }

    /// Returns whether a request may go to the domain's name, at any port.
    pub(super) fn may_be_addressed(&self, headers: &HeaderMap) -> bool {
        self.may_be(host_in(headers))
    }

    /// Returns the page if this node serves the domain, and the request goes there.
    pub(super) fn page_for(&self, headers: &HeaderMap) -> Option<Arc<Site>> {
        self.may_be_addressed(headers).then(|| self.served().page.clone())?
    }

    /// Returns whether this node serves the domain, with or without its page, to a request.
    pub(super) fn serves(&self, headers: &HeaderMap) -> bool {
        self.may_be_addressed(headers)
            && self.served().settings.as_ref().is_some_and(|it| it.may_serve)
    }

    pub(super) fn certificate(&self) -> Option<Arc<CertifiedKey>> {
        self.served().certificate.clone()
    }

    /// Returns the certificate that answers the open challenge.
    pub(super) async fn challenge(&self) -> Option<Arc<CertifiedKey>> {
        let mut known = self.challenge.lock().await;
        if known.as_ref().is_none_or(|(at, _)| at.elapsed() > CHALLENGE_KEPT) {
            let answer = from_pem(&self.source.challenge().await);
            *known = Some((Instant::now(), answer));
        }
        known.as_ref()?.1.clone()
    }
}
