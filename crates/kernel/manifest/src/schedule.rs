//! The calls for schedules, which manifests share with the `schedule` commands.

use anyhow::{Result, anyhow, bail};
use fleet_client::{Client, call, request_id};
use fleet_proto::v1::{
    DeleteScheduleRequest, DeleteScheduleResponse, ListSchedulesRequest, ListSchedulesResponse,
    PauseScheduleRequest, PauseScheduleResponse, SetScheduleRequest, SetScheduleResponse,
    schedule_service_client::ScheduleServiceClient,
};
use fleet_types::Group;
use tonic::Status;

use crate::session::Note;

/// Number of schedules in one response. With the longest prompts, they fill half a message.
const PAGE_SIZE: i32 = 100;

/// Parses the agent or the group of a schedule in `fleet`, with or without the fleet's name.
///
/// # Errors
/// When the text names no agent and no group of that fleet.
pub fn recipient(fleet: &str, typed: &str) -> Result<Group> {
    let typed = typed.trim();
    let (stated, pattern) = typed.split_once('/').unwrap_or((fleet, typed));
    if stated != fleet {
        bail!("agent {typed} is not in fleet {fleet}: put the schedule into fleet {stated}");
    }
    let wrong = |_| anyhow!("{typed:?} names no agent and no group: write boss, or web-*");
    format!("{fleet}/{pattern}").parse().map_err(wrong)
}

/// Returns seconds as a duration of the API. The cluster refuses a number that is too large.
pub fn span(seconds: u64) -> prost_types::Duration {
    prost_types::Duration { seconds: i64::try_from(seconds).unwrap_or(i64::MAX), nanos: 0 }
}

/// Sets or checks a schedule.
///
/// # Errors
/// When the cluster refuses the schedule.
pub async fn set(
    client: &Client,
    request: SetScheduleRequest,
) -> Result<SetScheduleResponse, Status> {
    call!(client, ScheduleServiceClient::set_schedule, request).await
}

/// Prints the warnings about the cron line of a schedule.
pub fn warn(note: Note<'_>, fleet: &str, id: &str, answer: &SetScheduleResponse) {
    for warning in &answer.warnings {
        note(format!("warning: schedule {fleet}/{id}: cron: {warning}"));
    }
}

/// Returns all schedules, or the schedules of one fleet.
pub async fn list(client: &Client, fleet: Option<&str>) -> Result<ListSchedulesResponse, Status> {
    let parent = format!("fleets/{}", fleet.unwrap_or("-"));
    let mut request = ListSchedulesRequest { parent, page_size: PAGE_SIZE, ..Default::default() };
    let mut all = ListSchedulesResponse::default();
    loop {
        let page = call!(client, ScheduleServiceClient::list_schedules, request).await?;
        all.schedules.extend(page.schedules);
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

/// Pauses or resumes the schedule of a resource name.
pub async fn pause(
    client: &Client,
    name: &str,
    resume: bool,
) -> Result<PauseScheduleResponse, Status> {
    let request = PauseScheduleRequest { name: name.into(), resume, request_id: request_id() };
    call!(client, ScheduleServiceClient::pause_schedule, request).await
}

/// Deletes the schedule of a resource name.
pub async fn delete(client: &Client, name: &str) -> Result<DeleteScheduleResponse, Status> {
    let request = DeleteScheduleRequest { name: name.into(), request_id: request_id() };
    call!(client, ScheduleServiceClient::delete_schedule, request).await
}
