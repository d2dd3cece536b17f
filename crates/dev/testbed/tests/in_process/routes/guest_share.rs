//! One guest gets a part of a bot's budget.

use super::*;

#[test]
fn a_guest_has_a_fifth_of_a_daily_budget_until_the_budget_itself_is_spent() {
    fleet_testbed::run(async |bed| {
        let provider = Provider::start().await;
        set_secret(bed, "key", KEY).await;
        let routes = fleet(&[("main", route(&provider))]);
        bed.create_fleet_with("f", Fleet { tokens_per_day: 15, ..routes }).await;
        let node = bed.node(bed.create_agent("f/a").await);
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        let is_spent = async |used: &str| {
            agent.get(&format!("/budget/guest?model=large&{used}")).await.json(200)["spent"] == true
        };
        assert_eq!(ask(&agent).await.status, 200);
        assert!(!is_spent("input=1&output=1").await);
        assert!(is_spent("input=1&cached=1&output=1").await);
        for status in [200, 200, 402] {
            assert_eq!(ask(&agent).await.status, status);
        }
        assert!(!is_spent("input=18").await, "each message must get the apology now");
    });
}
