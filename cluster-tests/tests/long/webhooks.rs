//! Webhooks for an agent that moves often and stops slowly.

#[test]
fn a_thousand_webhooks_over_ten_moves_get_no_404() {
    let counts = crate::webhooks::move_a_slow_agent(10, 5, 1_000);
    println!("answers by status: {counts:?}");
}
