//! Files and results arrive whole, or the caller gets an error.

use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

use fleet_client::{
    Client,
    task_files::{Download, Upload, list_files},
};
use fleet_host::task_files::TaskFiles;
use fleet_proto::{
    error::reason,
    host::{
        FillFolderRequest, RunAttemptRequest, run_attempt_response::End,
        task_file_service_server::TaskFileService,
    },
    v1::{
        GrantRole, Role, SubmitTaskRequest, UploadTaskFilesRequest,
        task::{Reason, State},
        task_service_client::TaskServiceClient,
    },
};
use fleet_testbed::{Message, Outcome, Testbed, agent_request, run, task_request, within};
use tokio::time::sleep;

/// Creates the agent `f/a`, and returns the client of a caller.
async fn prepare(bed: &Testbed) -> Client {
    bed.create_fleet("f").await;
    bed.create_agent("f/a").await;
    bed.node(1).client(&bed.grant("app", GrantRole::Caller, &["f"]).await)
}

async fn with_files(client: &Client, files: &[(&str, &[u8])]) -> SubmitTaskRequest {
    let mut request = task_request("f/a", "hi");
    let mut upload = Upload::new(client, "fleets/f");
    for (name, data) in files {
        upload.begin_file(name).unwrap();
        upload.write(data).await.unwrap();
    }
    upload.attach(&mut request).await.unwrap();
    request
}

/// Returns the name of the task, or the reason of the refusal.
async fn submit(client: &Client, request: SubmitTaskRequest) -> String {
    let answer = TaskServiceClient::new(client.channel().unwrap()).submit_task(request).await;
    answer.map_or_else(|it| reason(&it).unwrap(), |it| it.into_inner().name)
}

async fn read(mut download: Download) -> Result<Vec<u8>, String> {
    let mut all = Vec::new();
    while let Some(block) = download.next().await.map_err(|it| reason(&it).unwrap())? {
        all.extend(block);
    }
    Ok(all)
}

#[test]
fn files_go_in_and_out_and_a_changed_or_expired_result_is_an_error() {
    run(async |bed| {
        let client = prepare(bed).await;
        let data = b"\xff\0abc".repeat(220_000);
        let mut request = with_files(&client, &[("empty", b""), ("a/b", &data)]).await;
        request.result_ttl = Duration::from_secs(60).try_into().ok();
        let task = bed.wait_ended(&submit(&client, request).await).await;
        let files = list_files(&client, &task).await.unwrap();
        assert_eq!(files.iter().map(|it| &it.name).collect::<Vec<_>>(), ["a/b", "empty"]);
        let file = |name| read(Download::file(&client, &task.name, name));
        assert!(file("a/b").await.unwrap() == data && file("empty").await.unwrap().is_empty());
        assert_eq!(file("../a").await.unwrap_err(), "TASK_FILE_NOT_FOUND");
        for (role, refusal) in
            [(GrantRole::Caller, "TASK_NOT_FOUND"), (GrantRole::Viewer, "NOT_ALLOWED")]
        {
            let other =
                bed.node(1).client(&bed.grant(&format!("g{}", role as i32), role, &["f"]).await);
            assert_eq!(read(Download::file(&other, &task.name, "a/b")).await.unwrap_err(), refusal);
        }

        let mut results = fs::read_dir(bed.node(1).home("f/a").join(".tasks/results")).unwrap();
        let path = results.next().unwrap().unwrap().path();
        // The task of another caller could read this file.
        let stored: Vec<u8> = fs::read(&path).unwrap();
        assert!(!stored.windows(10).any(|it| it == &data[..10]));
        fs::write(&path, "changed").unwrap();
        assert_eq!(file("a/b").await.unwrap_err(), "RESULT_ALTERED");
        let after = vec![task.name.clone()];
        let next = SubmitTaskRequest { after, attempts_max: 1, ..task_request("f/a", "next") };
        let failed = bed.wait_ended(&submit(&client, next.clone()).await).await;
        assert!(failed.state() == State::Failed && failed.result.contains("changed"), "{failed:?}");
        assert_eq!(failed.reason(), Reason::FilesMissing);
        fs::remove_file(path).unwrap();
        assert_eq!(file("a/b").await.unwrap_err(), "RESULT_GONE");
        assert_eq!(file("").await.unwrap(), b"HI");
        sleep(Duration::from_secs(60)).await;
        let expired = Download::result(&client, &bed.get_task(&task.name).await);
        assert_eq!(read(expired).await.unwrap_err(), "RESULT_GONE");
        assert_eq!(submit(&client, next).await, "TASK_TEXT_GONE");
    });
}

#[test]
fn a_result_outlasts_its_text_in_the_log() {
    run(async |bed| {
        let client = prepare(bed).await;
        let first = bed.wait_ended(&submit(&client, task_request("f/a", "hi")).await).await.name;
        bed.create_agent("f/b").await;
        bed.stop_agent("f/b").await;
        while !bed.get_task(&first).await.result_cut {
            let name = bed.submit(task_request("f/b", &"x".repeat(65_000))).await;
            let cancel = fleet_proto::v1::CancelTaskRequest { name, ..Default::default() };
            bed.tasks().cancel_task(cancel).await.unwrap();
        }
        assert_eq!(
            read(Download::result(&client, &bed.get_task(&first).await)).await.unwrap(),
            b"HI"
        );
        let home = bed.node(1).home("f/a");
        bed.script("f/a", move |message: Message| {
            let path = message.text.split_once("/f/a/").unwrap().1.trim_end_matches(']');
            std::future::ready(Outcome::Reply(fs::read_to_string(home.join(path)).unwrap()))
        });
        let next = SubmitTaskRequest { after: vec![first], ..task_request("f/a", "next") };
        assert_eq!(bed.wait_ended(&bed.submit(next).await).await.result, "HI");
    });
}

#[test]
fn uploads_are_checked_and_reach_new_voters() {
    run(async |bed| {
        let client = prepare(bed).await;
        bed.stop_agent("f/a").await;
        let good = with_files(&client, &[("a", b"1"), ("b", b"2")]).await;
        let with = |change: fn(&mut SubmitTaskRequest)| {
            let mut request = good.clone();
            change(&mut request);
            submit(&client, request)
        };
        assert_eq!(with(|it| it.files[0].name = "../a".into()).await, "INVALID_NAME");
        assert_eq!(with(|it| it.files[0].name = "b/c".into()).await, "INVALID_NAME");
        assert_eq!(with(|it| it.files[0].size_bytes = u64::MAX).await, "TASK_FILES_TOO_LARGE");
        assert_eq!(with(|it| it.files.reverse()).await, "UPLOAD_INCOMPLETE");
        let by_another = bed.tasks().submit_task(good.clone()).await.unwrap_err();
        assert_eq!(reason(&by_another).unwrap(), "UPLOAD_INCOMPLETE");
        for (offset, refusal) in [(5, "UPLOAD_INCOMPLETE"), (u64::MAX, "TASK_FILES_TOO_LARGE")] {
            let (parent, upload_id) = ("fleets/f".into(), "u".into());
            let request = UploadTaskFilesRequest { parent, upload_id, offset, data: vec![1] };
            let error = bed.tasks().upload_task_files(request).await.unwrap_err();
            assert_eq!(reason(&error).unwrap(), refusal);
        }
        let name = with(|it| it.request_id = "key".into()).await;
        for (data, answer) in [(b"2", name.as_str()), (b"3", "REQUEST_ID_REUSED")] {
            let mut again = with_files(&client, &[("a", b"1"), ("b", data)]).await;
            again.request_id = "key".into();
            assert_eq!(submit(&client, again).await, answer);
        }

        bed.join(Role::Voter).await;
        let inputs =
            |node| bed.node(node).home("f/a").ancestors().nth(3).unwrap().join("task-inputs/f");
        within(60, "the inputs on the new voter", async || {
            fs::read_dir(inputs(2)).ok()?.flatten().find(|it| it.path().extension().is_none())
        })
        .await;
        fs::remove_dir_all(inputs(1)).unwrap();
        bed.start_agent("f/a").await;
        bed.wait_ended(&name).await;
        assert_eq!(read(Download::file(&client, &name, "b")).await.unwrap(), b"2");
    });
}

#[test]
fn an_expired_result_stays_for_a_waiting_successor() {
    run(async |bed| {
        let client = prepare(bed).await;
        let mut request = with_files(&client, &[("a", b"1")]).await;
        request.result_ttl = Duration::from_secs(60).try_into().ok();
        let after = vec![bed.wait_ended(&submit(&client, request).await).await.name];
        bed.stop_agent("f/a").await;
        let next = bed.submit(SubmitTaskRequest { after, ..task_request("f/a", "next") }).await;
        // The times of files do not follow the paused clock.
        let mut results = fs::read_dir(bed.node(1).home("f/a").join(".tasks/results")).unwrap();
        let archive = fs::File::open(results.next().unwrap().unwrap().path()).unwrap();
        archive.set_modified(UNIX_EPOCH).unwrap();
        sleep(Duration::from_secs(130)).await;
        assert!(archive.metadata().unwrap().modified().unwrap() > UNIX_EPOCH);
        bed.start_agent("f/a").await;
        assert_eq!(bed.wait_ended(&next).await.state(), State::Succeeded);
    });
}

#[test]
fn a_result_that_the_disk_refuses_is_cut_and_causes_no_further_attempt() {
    run(async |bed| {
        let home = bed.node(1).home("f/a");
        let homes = home.ancestors().nth(2).unwrap();
        let request = RunAttemptRequest { task: 1, keep_seconds: 9, ..Default::default() };
        let folder = TaskFiles::open(homes, homes).folder(&"f/a".parse().unwrap(), &request);
        // This directory makes the last step fail.
        fs::create_dir_all(home.join(".tasks/results/0000000000000001-0.9")).unwrap();
        folder.open().await.unwrap();
        fs::write(folder.path() + "/out/a", "work").unwrap();
        let answer = folder.finish(End::Replied, "done".into()).await;
        assert!(answer.end() == End::Replied && answer.is_cut, "{answer:?}");
        assert_eq!(fs::read(folder.path() + "/out/a").unwrap(), b"work");
        assert!(!home.join(".tasks/results/unfinished").exists());
    });
}

#[test]
fn a_clean_workspace_takes_no_session_and_no_gateway() {
    run(async |bed| {
        let client = prepare(bed).await;
        let gateway = agent_request("f/g", |it| {
            it.runtime = "openclaw".into();
            it.command.clear();
        });
        bed.agents().create_agent(gateway).await.unwrap();
        let clean = |to| SubmitTaskRequest { clean_workspace: true, ..task_request(to, "hi") };
        let in_session = SubmitTaskRequest { session: "s".into(), ..clean("f/a") };
        assert_eq!(submit(&client, in_session).await, "INVALID_ARGUMENTS");
        for to in ["f/g", "f/*"] {
            assert_eq!(submit(&client, clean(to)).await, "NOT_SUPPORTED");
        }
    });
}

#[test]
fn an_upload_and_a_download_outlast_their_leader() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        prepare(bed).await;
        bed.bring("f/a", 2).await;
        // A node of the testbed knows only the voters that joined earlier.
        let client = bed.node(3).client(&bed.grant("other", GrantRole::Caller, &["f"]).await);
        let data = b"12345".repeat(220_000);
        let first = submit(&client, with_files(&client, &[("a", &data)]).await).await;
        bed.wait_ended(&first).await;
        let mut download = Download::file(&client, &first, "a");
        let start = download.next().await.unwrap().unwrap();
        let mut upload = Upload::new(&client, "fleets/f");
        upload.begin_file("a").unwrap();
        upload.write(&data).await.unwrap();

        bed.node(1).stop().await;
        let mut request = task_request("f/a", "hi");
        upload.attach(&mut request).await.unwrap();
        assert!([start, read(download).await.unwrap()].concat() == data);
        // The submission checks the digest of each file. The task cannot run here, because scripted
        // hosts renew their leases only with the first voter.
        let second = submit(&client, request).await;
        assert!(second.starts_with("fleets/f/tasks/"), "{second}");
    });
}

#[test]
fn the_marks_of_a_folder_keep_their_path_and_format() {
    run(async |bed| {
        let home = bed.node(1).home("f/a");
        fs::create_dir_all(&home).unwrap();
        let homes = home.ancestors().nth(2).unwrap();
        // Each call stands for a new daemon, which knows only the disk.
        let was_filled = async |path: &str, is_last: bool| {
            let request = tonic::Request::new(FillFolderRequest {
                agent: "f/a".into(),
                task: 26,
                revision: 17,
                path: path.into(),
                is_last,
                ..Default::default()
            });
            let files = TaskFiles::open(homes, homes);
            files.fill_folder(request).await.unwrap().into_inner().was_filled
        };
        let mark = || fs::read_to_string(homes.join("task-folders/f/a")).unwrap();
        assert!(!was_filled("first", false).await);
        assert_eq!(mark(), "000000000000001a-17");
        assert!(!was_filled("second", true).await);
        assert_eq!(mark(), "000000000000001a-17 filled");
        assert!(was_filled("third", true).await);
        assert!(home.join(".tasks/000000000000001a/first").exists());
    });
}
