//! Describes the API to tools, by a health service and by gRPC reflection.

use anyhow::Result;
use fleet_proto::DESCRIPTORS;
use prost::Message;
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use tonic::{codec::CompressionEncoding::Gzip, service::RoutesBuilder};
use tonic_health::ServingStatus;
use tonic_reflection::server::Builder;

/// The package of the public API. The other packages are for nodes among themselves.
const PUBLIC: &str = "fleet.v1";

/// Returns the description of the public API, with the files that it imports.
fn public_files() -> Result<FileDescriptorSet> {
    let mut described = FileDescriptorSet::decode(DESCRIPTORS)?;
    let is_internal = |file: &FileDescriptorProto| file.package().starts_with("fleet.internal.");
    described.file.retain(|file| !is_internal(file));
    Ok(described)
}

/// Returns the full names of the public services.
fn public_services(described: &FileDescriptorSet) -> Vec<String> {
    let files = described.file.iter().filter(|file| file.package() == PUBLIC);
    let services = files.flat_map(|file| &file.service);
    services.map(|service| format!("{PUBLIC}.{}", service.name())).collect()
}

fn reflection(described: &FileDescriptorSet) -> Builder<'static> {
    Builder::configure()
        .register_file_descriptor_set(described.clone())
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        // Errors carry messages of this file.
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
}

/// Adds `grpc.health.v1`, and both versions of gRPC reflection, because many tools speak only the
/// older one.
///
/// # Errors
/// When the committed descriptors are not valid.
pub(crate) async fn add_services(routes: &mut RoutesBuilder) -> Result<()> {
    let described = public_files()?;
    let (health, service) = tonic_health::server::health_reporter();
    for name in public_services(&described).iter().map(String::as_str).chain([""]) {
        health.set_service_status(name, ServingStatus::Serving).await;
    }
    routes.add_service(service.accept_compressed(Gzip));
    routes.add_service(reflection(&described).build_v1()?.accept_compressed(Gzip));
    routes.add_service(reflection(&described).build_v1alpha()?.accept_compressed(Gzip));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_services_are_described() {
        let described = public_files().unwrap();
        let services = public_services(&described);
        assert!(services.contains(&"fleet.v1.AgentService".to_owned()), "{services:?}");
        let all: usize = described.file.iter().map(|file| file.service.len()).sum();
        assert_eq!(services.len(), all);
        assert!(reflection(&described).build_v1().is_ok());
        assert!(reflection(&described).build_v1alpha().is_ok());
    }
}
