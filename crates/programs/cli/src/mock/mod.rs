//! Servers that play the cluster in tests.

mod cluster;

use std::time::Duration;

pub use cluster::Cluster;
use fleet_client::{Client, Context, Identity};
use fleet_control::auth::pki::{self, Authority};
use fleet_proto::v1::{Runtime, SecretReferences};
use fleet_types::NodeId;
use tonic::{
    service::RoutesBuilder,
    transport::{Server, server::TcpIncoming},
};

/// Serves what `add` adds on a port of this machine, and returns a client for it.
pub fn serve(add: impl FnOnce(&mut RoutesBuilder)) -> Client {
    let cluster = "0123456789abcdef".parse().unwrap();
    let authority = Authority::create(&cluster).unwrap();
    let (key_pem, request) = pki::request().unwrap();
    let certificate_pem = authority.issue_node(NodeId(1), &request.parse().unwrap()).unwrap();
    let admin = authority.issue_admin().unwrap();
    let node = Identity { key_pem, certificate_pem, ..admin.clone() };
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap().to_string();
    let mut routes = RoutesBuilder::default();
    add(&mut routes);
    let mut server = Server::builder().tls_config(node.server_tls(false)).unwrap();
    fleet_runtime::spawn(server.add_routes(routes.routes()).serve_with_incoming(incoming));
    let context = Context {
        cluster: cluster.to_string(),
        endpoints: vec![address],
        members: Vec::new(),
        ca_pem: admin.ca_pem.clone(),
        certificate_pem: admin.certificate_pem.clone(),
        key_pem: admin.key_pem.clone(),
        token: String::new(),
    };
    Client::new(&context, &admin, Duration::from_secs(10)).unwrap()
}

/// Returns the default runtime, as a cluster lists it.
pub fn default_runtime() -> Runtime {
    Runtime {
        name: "openclaw".into(),
        state_directory: ".openclaw".into(),
        secret_references: Some(SecretReferences {
            template_json: r#"{"source":"file","provider":"fleet","id":"/{name}"}"#.into(),
            parts: ["channels", "models"].map(Into::into).into(),
            keys: ["apiKey", "botToken", "token"].map(Into::into).into(),
        }),
        ..Runtime::default()
    }
}

/// Defines calls that a test does not need.
macro_rules! unused {
    ($($method:ident $request:ident $response:ident)*) => {
        $(fn $method(&self, _: Request<$request>)
            -> Pin<Box<dyn Future<Output = Result<Response<$response>, Status>> + Send + '_>> {
            Box::pin(async { Err(Status::unimplemented("")) })
        })*
    };
}
pub(crate) use unused;
