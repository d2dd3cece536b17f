//! Three callers apply, prune, purge, time out and repeat, while the leader changes.
//!
//! The callers begin at least 2 s apart, so the test knows the latest file without the claims.

use std::time::Duration;

use fleet_client::{is_unanswered, wait::duration};
use fleet_proto::{
    error::{metadata, reason},
    v1::Role,
};
use fleet_testbed::{Testbed, run};
use futures::future::join_all;
use rand::{prelude::*, rngs::StdRng};
use tokio::time::{sleep, timeout};

use super::{Apply, apply, await_purge, begin_purge, file, plan};

#[derive(Debug)]
struct Caller {
    delay_ms: u64,
    /// Empty for a purge.
    agents: &'static str,
    version: u32,
    prunes: bool,
    timeout_s: u64,
    hangs_up_s: u64,
    pause_s: u64,
    key: u64,
}

#[derive(Debug, PartialEq)]
enum End {
    Refused,
    Purged,
    Done,
    Overtaken,
    Failed(String),
}

impl Caller {
    fn draw(random: &mut StdRng, position: u64) -> Self {
        Self {
            delay_ms: position * 4_000 + random.random_range(0..2_000),
            agents: ["", "a", "a", "b", "b", "ab", "bc"].choose(random).unwrap(),
            version: random.random_range(1..=2),
            prunes: random.random_bool(0.8),
            timeout_s: random.random_range(2..20),
            hangs_up_s: random.random_range(2..20),
            pause_s: random.random_range(0..8),
            key: random.random(),
        }
    }

    async fn act(&self, bed: &Testbed) -> End {
        sleep(Duration::from_millis(self.delay_ms)).await;
        if self.agents.is_empty() {
            if !begin_purge(bed).await {
                return End::Refused;
            }
            await_purge(bed).await;
            return End::Purged;
        }
        let mut request = Apply {
            prune: self.prunes.then_some(0),
            trial: duration(6),
            timeout: duration(self.timeout_s),
            request_id: self.key.to_string(),
            ..file(self.agents, self.version)
        };
        for _ in 0..50 {
            let answer = timeout(Duration::from_secs(self.hangs_up_s), apply(bed, request.clone()));
            let error = match answer.await {
                Ok(Ok(_)) => return End::Done,
                Ok(Err(error)) if !is_unanswered(&error) => error,
                _ => {
                    sleep(Duration::from_secs(self.pause_s)).await;
                    continue;
                }
            };
            match reason(&error).unwrap_or_default().as_str() {
                "PRUNE_COUNT_WRONG" => {
                    request.prune = metadata(&error, "prune").unwrap().parse().ok()
                }
                "APPLY_OVERTAKEN" => return End::Overtaken,
                _ if error.message().contains("nothing was created or changed") => {
                    return End::Refused;
                }
                _ => return End::Failed(error.message().into()),
            }
        }
        End::Failed("the repeats make no progress".into())
    }
}

async fn change_leader(bed: &Testbed, delay_ms: u64) {
    sleep(Duration::from_millis(delay_ms)).await;
    let mut voters = (1..=3).map(|number| bed.node(number).key_replacement().raft);
    voters
        .find(|it| it.status().is_leader)
        .unwrap()
        .transfer_leadership(Duration::from_secs(2))
        .await;
}

#[test]
fn the_latest_file_is_in_force() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        let rounds: u64 = std::env::var("FLEET_ROUNDS").map_or(10, |it| it.parse().unwrap());
        let mut overtaken = 0;
        for seed in 0..rounds {
            let mut random = StdRng::seed_from_u64(seed);
            let callers = [0, 1, 2].map(|position| Caller::draw(&mut random, position));
            let acting = join_all(callers.iter().map(|it| it.act(bed)));
            let (ends, ()) =
                tokio::join!(acting, change_leader(bed, random.random_range(0..15_000)));
            let story = format!("seed {seed}: {callers:?} gave {ends:?}");
            assert!(!ends.iter().any(|it| matches!(it, End::Failed(_))), "{story}");
            overtaken += ends.iter().filter(|it| **it == End::Overtaken).count();
            let Some((latest, end)) = callers.iter().zip(&ends).rfind(|it| *it.1 != End::Refused)
            else {
                continue;
            };
            let left = plan(bed, file(latest.agents, latest.version)).await;
            // Only the plan for a purged fleet has a step, which creates the fleet.
            assert_eq!(left.has_changes, *end == End::Purged, "{story}: {left:?}");
            assert!(
                *end != End::Overtaken && (!latest.prunes || left.unstated_count == 0),
                "{story}"
            );
            for agent in latest.agents.chars() {
                assert!(
                    bed.get_agent(&format!("f/{agent}")).await.condition.unwrap().serving,
                    "{story}"
                );
            }
        }
        assert!(overtaken > 0);
    });
}
