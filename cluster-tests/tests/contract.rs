//! Plays the scenes of `gateways/contract` against both real gateways.
//!
//! The longest runs play samples, and `scripts/search contract` plays all variants.

use crate::scripts::script_tests;

script_tests! {
    nanobot_keeps_it_on_telegram:
        "cluster-tests/gateways/contract nanobot --quick --on telegram",
    openclaw_serves_its_guests:
        "cluster-tests/gateways/contract openclaw --quick persona edit phone",
    nanobot_takes_webhooks:
        "cluster-tests/gateways/contract nanobot --quick --on whatsapp_cloud webhooks: kinds: services:",
    nanobot_serves_visitors:
        "cluster-tests/gateways/contract nanobot --quick --on web webhooks: visitors:",
    the_package_of_nanobot_would_lose_no_channel:
        "cluster-tests/gateways/check-nanobot-libraries",
    nanobot_takes_sms:
        "cluster-tests/gateways/contract nanobot --quick --on sms phones:",
    slow_nanobot_keeps_the_main_promises:
        "cluster-tests/gateways/contract nanobot --gate --sample",
    slow_openclaw_keeps_the_main_promises:
        "cluster-tests/gateways/contract openclaw --gate --sample",
    slow_nanobot_joins_groups_on_discord:
        "cluster-tests/gateways/contract nanobot --on discord",
    slow_nanobot_joins_groups_on_synapse:
        "cluster-tests/gateways/contract nanobot --on matrix",
    slow_nanobot_keeps_it_on_sms:
        "cluster-tests/gateways/contract nanobot --quick --on sms",
    slow_nanobot_keeps_its_audience_on_signal:
        "cluster-tests/gateways/contract nanobot --quick --on signal",
    slow_nanobot_keeps_it_on_the_cloud_api:
        "cluster-tests/gateways/contract nanobot --on whatsapp_cloud --without patience:",
    slow_nanobot_keeps_it_on_the_web:
        "cluster-tests/gateways/contract nanobot --on web",
    slow_nanobot_keeps_it_on_slack:
        "cluster-tests/gateways/contract nanobot --quick --on slack",
    slow_nanobot_answers_on_the_cloud_api_of_crabline:
        "cluster-tests/gateways/contract nanobot --crabline --on whatsapp_cloud",
    slow_nanobot_catches_up_on_the_slack_of_crabline:
        "cluster-tests/gateways/contract nanobot --crabline --on slack",
    slow_nanobot_keeps_it:
        "cluster-tests/gateways/contract nanobot --sample --without patience:",
    slow_openclaw_delivers:
        "cluster-tests/gateways/contract openclaw --sample delivery:",
    slow_openclaw_protects_guests:
        "cluster-tests/gateways/contract openclaw --sample guests: kinds: live: services:",
    slow_openclaw_obeys_its_owner:
        "cluster-tests/gateways/contract openclaw --sample owners: history: small-models: uploads:",
    slow_openclaw_loses_nothing_on_slack:
        "cluster-tests/gateways/contract openclaw --on slack absences: formats: 'trouble hang' 'a turn and'",
    slow_openclaw_catches_up_on_discord:
        "cluster-tests/gateways/contract openclaw --on discord absences: formats: 'a turn and'",
    slow_openclaw_takes_webhooks:
        "cluster-tests/gateways/contract openclaw resting:",
    slow_openclaw_supports_guests:
        "cluster-tests/gateways/contract openclaw --sample support:",
    slow_openclaw_fits_each_provider:
        "cluster-tests/gateways/contract openclaw --sample providers:",
    slow_nanobot_outlasts_a_long_absence:
        "cluster-tests/gateways/contract nanobot patience:",
    slow_openclaw_outlasts_a_long_absence:
        "cluster-tests/gateways/contract openclaw --sample patience:",
    slow_nanobot_answers_on_crabline:
        "cluster-tests/gateways/contract nanobot --crabline",
    slow_openclaw_answers_on_crabline:
        "cluster-tests/gateways/contract openclaw --crabline",
    slow_the_previous_nanobot_keeps_it:
        "cluster-tests/gateways/contract nanobot/0.3.5 --quick --without disk",
}
