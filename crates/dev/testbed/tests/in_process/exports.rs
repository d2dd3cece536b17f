//! The export of a fleet refuses what it may not or cannot read. Cluster tests export real bots.

use std::io::Read;

use flate2::read::GzDecoder;
use fleet_client::Link;
use fleet_proto::error::reason;
use fleet_proto::v1::{
    DeleteAgentRequest, ExportFleetRequest, GrantRole, ListAuditEntriesRequest, PurgeFleetRequest,
    Role, SuspendFleetRequest, audit_service_client::AuditServiceClient,
    fleet_service_client::FleetServiceClient, hosting_service_client::HostingServiceClient,
    manifest_service_client::ManifestServiceClient,
};
use fleet_testbed::{agent_name, run, within};
use futures::future::try_join_all;
use tonic::{Code, Status};

use crate::{api::assert_refused, stored_webhooks};

async fn archive(link: &Link, request: ExportFleetRequest) -> Result<String, Status> {
    let mut parts = ManifestServiceClient::new(link.clone()).export_fleet(request).await?;
    let mut packed = Vec::new();
    while let Some(part) = parts.get_mut().message().await? {
        packed.extend(part.data);
    }
    let mut plain = Vec::new();
    GzDecoder::new(&packed[..]).read_to_end(&mut plain).unwrap();
    Ok(String::from_utf8_lossy(&plain).into())
}

async fn export(link: &Link, name: &str) -> Result<String, Status> {
    archive(link, ExportFleetRequest { name: name.into(), ..Default::default() }).await
}

#[test]
fn an_export_lacks_no_waiting_webhook_and_no_deleted_agent_unasked() {
    run(async |bed| {
        bed.create_fleet("f").await;
        stored_webhooks::create(bed).await;
        bed.create_agent("f/gone").await;
        bed.wait_ready("f/gone").await;
        assert_eq!(stored_webhooks::post(bed, 1, "/in/x?key=hidden", "A table for two").await, 202);
        let suspend = SuspendFleetRequest { name: "fleets/f".into(), ..Default::default() };
        HostingServiceClient::new(bed.admin()).suspend_fleet(suspend).await.unwrap();
        let admin = bed.node(1).with_token(&bed.grant("shop", GrantRole::Admin, &[]).await);
        let all = export(&admin, "fleets/f").await.unwrap();
        assert!(all.contains("A table for two") && !all.contains("hidden"), "{all}");
        assert!(!all.contains("\"stopped\""), "{all}");

        let delete = DeleteAgentRequest { name: agent_name("f/gone"), ..Default::default() };
        bed.agents().delete_agent(delete).await.unwrap();
        within(60, "the refusal", async || {
            let refused = export(&admin, "fleets/f").await.err()?;
            (reason(&refused)? == "EXPORT_INCOMPLETE").then_some(())
        })
        .await;
        let request = ExportFleetRequest { name: "fleets/f".into(), without_deleted_agents: true };
        assert!(archive(&admin, request).await.unwrap().contains("\"gone\""));
    });
}

#[test]
fn the_exports_of_one_grant_wait_for_each_other() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let token = bed.grant_with("shop", GrantRole::Deployer, &["f"], &["conversations"]).await;
        let shop = bed.node(1).with_token(&token);
        try_join_all((0..4).map(|_| export(&shop, "fleets/f"))).await.unwrap();
    });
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
