//! The story of `cluster-tests/gateways/test-openclaw` as a test, so that the story runs beside the other tests.

use std::process::Command;

use cluster_tests::checkout;

#[test]
fn a_real_gateway_serves_its_customer_through_changes_and_the_loss_of_its_node() {
    // The story gets the leases of the profile `CALM`, because a starting gateway fills a core.
    let story =
        Command::new(checkout("cluster-tests/gateways/test-openclaw")).env("FLEET_CALM", "1").status().unwrap();
    assert!(story.success(), "the story ended with {story}");
}
