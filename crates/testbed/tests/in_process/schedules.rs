//! Schedules submit their tasks on time.

use std::time::Duration;

use fleet_proto::v1::{
    ListTasksRequest, Schedule, SetScheduleRequest, schedule_service_client::ScheduleServiceClient,
    task::State,
};
use fleet_runtime::clock;
use fleet_testbed::run;
use tokio::time::sleep;

#[test]
fn a_time_fires_once() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let schedule = Schedule {
            name: "fleets/f/schedules/s".into(),
            recipient: "a".into(),
            cron: "* * * * *".into(),
            text: "report".into(),
            ..Default::default()
        };
        let request = SetScheduleRequest { schedule: Some(schedule), ..Default::default() };
        ScheduleServiceClient::new(bed.admin()).set_schedule(request).await.unwrap();
        let due_ms = clock::now().0.next_multiple_of(60_000);
        for (at_ms, count) in
            [(due_ms - 1, 0), (due_ms + 1_000, 1), (due_ms + 59_999, 1), (due_ms + 61_000, 2)]
        {
            sleep(Duration::from_millis(at_ms - clock::now().0)).await;
            let request = ListTasksRequest { parent: "fleets/f".into(), ..Default::default() };
            let tasks = bed.tasks().list_tasks(request).await.unwrap().into_inner().tasks;
            let found: Vec<_> = tasks.iter().map(|it| (&*it.submitter, it.state())).collect();
            assert_eq!(found, vec![("schedule:s", State::Succeeded); count]);
            assert_eq!(bed.received("f/a").len(), count);
        }
    });
}
