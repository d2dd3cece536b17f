//! Records the election of this leader as an event.

use fleet_core::{Operation, commands::RecordNews, model::NodeNews};
use tokio::time::sleep;

use crate::leader::{
    Leader, RETRY,
    driver::{Duty, Next, Rhythm},
};

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("record of the election", &[]);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty, term: u64) {
    let news = NodeNews::Elected { term };
    let record = Operation::RecordNews(RecordNews { node: leader.raft.id(), news });
    // The first leader of a cluster is elected before the state has its node.
    while leader.raft.read(|state| state.nodes().contains_key(&leader.raft.id()))
        && let Err(status) = duty.wait(leader.proposer.submit(record.clone())).await
    {
        duty.fail(fleet_client::cause(&status));
        sleep(RETRY).await;
    }
    loop {
        duty.rest(Next::Change).await;
    }
}
