//! The scripts that try the real OpenClaw, as tests, so that they run beside the other tests.

use crate::scripts::{run_script, script_tests};

#[test]
fn a_real_gateway_serves_its_customer_through_changes_and_the_loss_of_its_node() {
    // The story gets the leases of the profile `CALM`, because a starting gateway fills a core.
    run_script("FLEET_CALM=1 cluster-tests/gateways/test-openclaw");
}

script_tests! {
    each_part_of_the_tuning_has_its_effect:
        r#"python3 cluster-tests/gateways/check-runtime-scripts.py "$FLEET_OPENCLAW/node""#,
    the_tuning_keeps_its_records: "cluster-tests/gateways/openclaw/play tuning.test",
    lazy_imports_behave_like_plain_ones: "cluster-tests/gateways/openclaw/play lazy.test",
    the_rules_for_guests_hold: "cluster-tests/gateways/openclaw/play guests.test",
    formatting_changes_no_sign: "cluster-tests/gateways/openclaw/play formats.test",
    stored_conversations_are_read: "cluster-tests/gateways/openclaw/play conversations.test",
    whatsapp_survives_two_cuts: "cluster-tests/gateways/openclaw/play whatsapp-cuts 2",
    slow_features_work_with_lazy_imports: "cluster-tests/gateways/openclaw/play features",
    slow_a_gateway_is_frozen_locked_and_shared: "cluster-tests/gateways/test-openclaw --long",
}
