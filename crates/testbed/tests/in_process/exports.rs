//! The export of a fleet refuses what it may not or cannot read. Cluster tests open the archives.

use fleet_client::Link;
use fleet_proto::v1::{
    ExportFleetRequest, GrantRole, ListAuditEntriesRequest, PurgeFleetRequest, Role,
    audit_service_client::AuditServiceClient, fleet_service_client::FleetServiceClient,
    manifest_service_client::ManifestServiceClient,
};
use fleet_testbed::run;
use tonic::{Code, Status};

use crate::api::assert_refused;

async fn export(link: &Link, name: &str) -> Result<(), Status> {
    let request = ExportFleetRequest { name: name.into() };
    let mut parts = ManifestServiceClient::new(link.clone()).export_fleet(request).await?;
    while parts.get_mut().message().await?.is_some() {}
    Ok(())
}

#[test]
fn an_export_needs_its_right_is_audited_and_refuses_a_fleet_that_is_being_purged() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        let plain = bed.node(1).with_token(&bed.grant("plain", GrantRole::Deployer, &["f"]).await);
        let refused = export(&plain, "fleets/f").await.unwrap_err();
        assert_refused(&refused, Code::PermissionDenied, "NOT_ALLOWED");

        let token = bed.grant_with("shop", GrantRole::Deployer, &[], &["conversations"]).await;
        export(&bed.node(2).with_token(&token), "fleets/f").await.unwrap();
        let mut audit = AuditServiceClient::new(bed.admin());
        let all = audit.list_audit_entries(ListAuditEntriesRequest::default()).await.unwrap();
        assert_eq!(all.get_ref().entries.iter().filter(|it| it.action == "ExportFleet").count(), 1);
        let shop = bed.node(1).with_token(&token);
        let refused = export(&shop, "f").await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "INVALID_RESOURCE_NAME");
        let refused = export(&shop, "fleets/none").await.unwrap_err();
        assert_refused(&refused, Code::NotFound, "FLEET_NOT_FOUND");

        // The purge lasts until this node returns.
        bed.node(2).stop().await;
        let purge = PurgeFleetRequest { name: "fleets/f".into(), agents: 1, ..Default::default() };
        FleetServiceClient::new(bed.admin()).purge_fleet(purge).await.unwrap();
        let refused = export(&shop, "fleets/f").await.unwrap_err();
        assert_refused(&refused, Code::FailedPrecondition, "FLEET_PURGING");
    });
}
