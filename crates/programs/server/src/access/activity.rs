//! Counts the guests and messages of a bot for today, this month and the previous month.

use fleet_definition::history::{self, Counts, Period, Reply};
use fleet_proto::{
    convert::api::{duration, timestamp},
    v1::{
        Activity, GetActivityRequest, GetActivityResponse,
        access_service_client::AccessServiceClient,
    },
};
use fleet_types::{Day, Month, Timestamp};
use tonic::{Request, Response, Status};

use super::Agents;

const DAY_MS: u64 = 86_400_000;

fn periods(now: Timestamp) -> [Period; 3] {
    let today = Day(u32::try_from(now.0 / DAY_MS).unwrap_or(0));
    let between = |from: Day, to: Day| Period {
        from_ms: u64::from(from.0) * DAY_MS,
        to_ms: u64::from(to.0) * DAY_MS,
    };
    let whole = |month: Month| between(month.first_day(), month.next().first_day());
    let previous = Month(today.month().0.saturating_sub(1));
    [between(today, Day(today.0 + 1)), whole(today.month()), whole(previous)]
}

fn activity((period, counts): (&Period, Counts)) -> Activity {
    // JSON has no form for the durations that a damaged store could give.
    let median_ms = counts.median_answer_ms.min(period.to_ms);
    Activity {
        start_time: Some(timestamp(Timestamp(period.from_ms))),
        guest_count: counts.guests,
        message_count: counts.messages,
        answer_count: counts.answers,
        median_answer_time: (counts.answers > 0).then(|| duration(median_ms)),
    }
}

impl Agents {
    pub(super) async fn activity(
        &self,
        request: &Request<GetActivityRequest>,
    ) -> Result<Response<GetActivityResponse>, Status> {
        let periods = periods(fleet_runtime::clock::now());
        let convert = |reply: Reply| {
            let counts = reply.periods.into_iter().chain([Counts::default(); 3]);
            let mut all = periods.iter().zip(counts).map(activity);
            Ok(GetActivityResponse {
                today: all.next(),
                this_month: all.next(),
                last_month: all.next(),
                accounts: reply.accounts,
            })
        };
        let order = history::Request::Count { periods: periods.into() };
        let forward = |link, it| async { AccessServiceClient::new(link).get_activity(it).await };
        self.ask_history(&request.get_ref().name, request, order, convert, forward).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_month_before_january_is_december() {
        // Day 20,468 is 15 January 2026.
        let found = periods(Timestamp(20_468 * DAY_MS + 5));
        let days = found.map(|it| it.from_ms / DAY_MS..it.to_ms / DAY_MS);
        assert_eq!(days, [20_468..20_469, 20_454..20_485, 20_423..20_454]);
    }
}
