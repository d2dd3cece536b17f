//! A three-node etcd cluster on loopback, from the distribution's package, with mutual TLS.

use std::{
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tonic::{
    Status,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};

use crate::{
    fleet::until,
    load::{self, Write},
    tls::Tls,
};

const NODES: u16 = 3;
const CONNECTIONS: usize = 8;
/// Size of a value, in bytes.
const VALUE_BYTES: usize = 256;

/// The fields of `etcdserverpb.PutRequest` that this benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// A message whose fields this benchmark ignores.
#[derive(Clone, PartialEq, prost::Message)]
struct Opaque {}

/// The fields of `etcdserverpb.ResponseHeader` that this benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

/// The fields of `etcdserverpb.StatusResponse` that this benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

async fn call<Q, A>(channel: Channel, path: &'static str, request: Q) -> Result<A, Status>
where
    Q: prost::Message + Send + Sync + 'static,
    A: prost::Message + Default + Send + Sync + 'static,
{
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.map_err(|e| Status::unavailable(e.to_string()))?;
    let codec = tonic_prost::ProstCodec::<Q, A>::default();
    let path = PathAndQuery::from_static(path);
    Ok(grpc.unary(tonic::Request::new(request), path, codec).await?.into_inner())
}

/// Starts a new cluster, and returns how many puts a second its leader answers.
pub(crate) async fn puts_a_second(clients: usize, seconds: u64) -> Result<f64> {
    let cluster = Cluster::start()?;
    let leader: u16 = cluster.leader().await.context("the etcd cluster")?;
    let channels: Vec<Channel> =
        (0..CONNECTIONS).map(|_| cluster.channel(leader)).collect::<Result<_>>()?;
    let writer = |client: usize| Writer { client, channel: channels[client % CONNECTIONS].clone() };
    load::rate(clients, seconds, writer).await
}

struct Cluster {
    dir: TempDir,
    tls: Tls,
    members: Vec<Child>,
}

fn client_url(node: u16) -> String {
    format!("https://127.0.0.1:{}", 7_600 + node * 10)
}

fn peer_url(node: u16) -> String {
    format!("https://127.0.0.1:{}", 7_601 + node * 10)
}

impl Cluster {
    fn start() -> Result<Self> {
        let mut cluster =
            Self { dir: crate::temporary_folder()?, tls: Tls::new()?, members: Vec::new() };
        for node in 0..NODES {
            cluster.spawn(node)?;
        }
        Ok(cluster)
    }

    fn channel(&self, node: u16) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(client_url(node))?.tcp_nodelay(true);
        Ok(endpoint.tls_config(self.tls.client())?.connect_lazy())
    }

    fn spawn(&mut self, node: u16) -> Result<()> {
        let (client, peer) = (client_url(node), peer_url(node));
        let members: Vec<String> = (0..NODES).map(|n| format!("m{n}={}", peer_url(n))).collect();
        let data = self.dir.path().join(format!("m{node}"));
        let mut command = Command::new("etcd");
        command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
        for kind in ["", "peer-"] {
            command.arg(format!("--{kind}trusted-ca-file")).arg(self.tls.file("ca.pem"));
            command.arg(format!("--{kind}cert-file")).arg(self.tls.file("cert.pem"));
            command.arg(format!("--{kind}key-file")).arg(self.tls.file("key.pem"));
        }
        let child = command
            .args(["--name", &format!("m{node}"), "--log-level", "error", "--logger", "zap"])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &members.join(",")])
            .arg("--data-dir")
            .arg(data)
            .stderr(Stdio::null())
            .spawn()
            .context("cannot start etcd: run apt-get install etcd-server")?;
        self.members.push(child);
        Ok(())
    }

    async fn leader(&self) -> Result<u16> {
        until(|| async {
            for node in 0..NODES {
                let path = "/etcdserverpb.Maintenance/Status";
                let answer = call::<_, StatusResponse>(self.channel(node)?, path, Opaque {});
                let answer = tokio::time::timeout(Duration::from_millis(500), answer).await;
                let Ok(Ok(status)) = answer else { continue };
                let own = status.header.unwrap_or_default().member_id;
                if own == status.leader && own != 0 {
                    return Ok(Some(node));
                }
            }
            Ok(None)
        })
        .await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            // The member may have ended already, so ignore the error.
            let _ = member.kill().and_then(|()| member.wait());
        }
    }
}

/// A client that puts values under new keys.
struct Writer {
    client: usize,
    channel: Channel,
}

impl Write for Writer {
    async fn write(&mut self, number: u64) -> Result<()> {
        let key: String = format!("c{}-{number}", self.client);
        let request = PutRequest { key: key.into_bytes(), value: vec![b'v'; VALUE_BYTES] };
        call::<_, Opaque>(self.channel.clone(), "/etcdserverpb.KV/Put", request).await?;
        Ok(())
    }
}
