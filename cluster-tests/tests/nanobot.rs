//! A real nanobot, from the installation that `scripts/test` makes in `FLEET_RUNTIMES`.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::Result;
use cluster_tests::{
    checkout,
    nanobots::{Nanobots, agent},
    until,
};
use serde_json::json;

/// The guest of the second bot, and the id of the guest's conversation.
const GUEST: &str = "telegram:2";

fn message(number: u32) -> serde_json::Value {
    let text = format!("Q{number} C2 recall marzipan");
    json!({"channel": "polling1", "customer": 2, "number": number, "text": text})
}

#[test]
fn a_turn_survives_its_node_and_a_revoked_token_is_named() -> Result<()> {
    let mut bots = Nanobots::start()?;
    let name = agent(0);
    bots.grow_on_first_node(1)?;
    bots.ask(&[0])?;
    assert_eq!(bots.cluster.ok(&["agent", "send", &name, "Q70 C1"]).trim(), "A70");
    let task = bots.cluster.ok(&["task", "submit", &name, "--wait", "Q71 C1 recall"]);
    assert_eq!(task.trim(), "A71 R71");
    let submit = ["task", "submit", &name, "--wait", "--attempts", "1", "Q73 say nothing"];
    let empty = bots.cluster.cli(&submit);
    assert!(empty.code != 0 && format!("{empty:?}").contains("without a reply"), "{empty:?}");
    let submit = ["task", "submit", &name, "--wait", "--attempts", "1", "Q74 never finish"];
    let endless = bots.cluster.cli(&submit);
    assert!(endless.code != 0 && format!("{endless:?}").contains("tool calls"), "{endless:?}");
    // nanobot takes 64 KiB. The note on the folder makes the prompt longer than that.
    let long = format!("Q75 C1 FLEET_TASK_DIR {}", "word ".repeat(13_100));
    let task = bots.cluster.ok(&["task", "submit", &name, "--wait", "--attempts", "1", &long]);
    let longer = format!("{}Q76 C1", "word ".repeat(14_000));
    let reply = bots.cluster.ok(&["agent", "send", &name, "--session", "long", &longer]);
    assert_eq!([task.trim(), reply.trim()], ["A75", "A76"]);
    let whole = ["agent", "exec", "-n", &name, "--", "sh", "-c", "cat .tasks/message-*/*.txt"];
    assert!(bots.cluster.ok(&whole) == longer);
    let ignored = r#"{"tools": {"deny": ["exec"]}}"#;
    let create = ["agent", "create", "shop/b", "--runtime", "nanobot", "--config", ignored];
    let refused = bots.cluster.cli(&create);
    assert!(refused.code != 0 && refused.err.contains("tools.deny"), "{refused:?}");

    let watched =
        bots.cluster.cli(&["agent", "send", &name, "--events", "--session=e", "Q77 C1 look"]);
    crate::turn_events::assert_failed_read(&watched.err);
    assert_eq!(watched.out, "A77\n");

    admit_a_stranger(&mut bots)?;
    // A message that is still in the inbox would wait for the owner after the failover.
    await_empty_inbox(&bots, &agent(1));
    bots.cluster.ok(&["conversation", "take-over", &agent(1), GUEST]);

    // Telegram forgets the message while the model still thinks.
    bots.order(&json!({"thinkingMs": 600_000}))?;
    let number = bots.send(0)?;
    bots.await_report(|it| it["kind"] == "acknowledged" && it["number"] == number)?;
    let lost = bots.node_of(0);
    assert_eq!(bots.node_of(1), lost);
    bots.kill(lost);
    bots.order(&json!({"thinkingMs": 0}))?;
    bots.await_answers()?;
    let recalled = bots.cluster.ok(&["agent", "send", &name, "Q72 C1 recall"]);
    assert_eq!(recalled.trim(), "A72 R70 R72");
    await_empty_inbox(&bots, &name);

    answer_and_erase(&mut bots, lost)?;

    bots.order(&json!({"revoke": "polling0"}))?;
    let status = until(90, "the failing channel", || {
        Some(bots.cluster.cli(&["status"]).out).filter(|it| it.contains("Unauthorized"))
    });
    let log = bots.cluster.ok(&["agent", "logs", &name, "--lines", "2000"]);
    assert!(!format!("{status}{log}").contains("1000:polling0"), "{status}{log}");
    Ok(())
}

#[test]
fn the_last_bot_of_the_queue_starts_first_if_a_guest_waits() -> Result<()> {
    // A node starts as many bots at once as it has cores.
    let count = u32::try_from(std::thread::available_parallelism()?.get())? + 2;
    let mut queue: Vec<u32> = (0..count).collect();
    queue.sort_by_key(|bot| agent(*bot));
    let [quiet, wanted] = *queue.last_chunk().unwrap();
    let mut bots = Nanobots::for_guests("nanobot")?;
    bots.send(wanted)?;
    bots.grow_on_first_node(count)?;
    bots.await_answers()?;
    let launched = |bot| -> Result<u64> {
        let file = format!("/proc/{}/stat", bots.cluster.agent(&agent(bot))["pid"]);
        let stat = std::fs::read_to_string(file)?;
        Ok(stat.rsplit_once(") ").unwrap().1.split(' ').nth(19).unwrap().parse()?)
    };
    let log = bots.cluster.log(1);
    assert!(launched(wanted)? < launched(quiet)?, "{log}");
    assert!(log.matches("a guest waits").count() == 1 && !log.contains("1000:"), "{log}");
    Ok(())
}

fn await_empty_inbox(bots: &Nanobots, name: &str) {
    until(30, "an empty inbox", || {
        let find = ["agent", "exec", "-n", name, "--", "find", ".nanobot/inbox", "-name", "0*"];
        bots.cluster.ok(&find).is_empty().then_some(())
    });
}

/// Makes a bot for invited guests, which must say nothing to a stranger before the admission.
fn admit_a_stranger(bots: &mut Nanobots) -> Result<()> {
    let name = agent(1);
    assert_eq!(bots.cluster.cli_with(&["secret", "set", &name], "1000:polling1").code, 0);
    let create =
        ["agent", "create", &name, "--runtime=nanobot", "--model=main/judge", "--network=all"];
    let channel =
        "--channel=telegram,token=polling1,me=4711,groups=-5,server=http://10.87.0.254:8087";
    let tell_others = |verb| ["n2", "n3"].map(|node| bots.cluster.ok(&["node", verb, node]));
    tell_others("cordon");
    let options = ["--audience=invited", channel, "--forget-after=30d", "--allow-overcommit"];
    bots.cluster.ok(&[&create[..], &options].concat());
    tell_others("uncordon");
    bots.order(&message(80))?;
    until(60, "the waiting stranger", || {
        bots.cluster.ok(&["agent", "admit", &name]).contains("Ada").then_some(())
    });
    bots.cluster.ok(&["agent", "admit", &name, "2"]);
    bots.order(&message(81))?;
    let (_, first) = bots.await_report(|it| it["kind"] == "text" && it["channel"] == "polling1")?;
    assert_eq!(first["text"], "A81 R81");
    Ok(())
}

/// Goes on with a takeover from before the loss of the node `lost`, and then erases the guest.
fn answer_and_erase(bots: &mut Nanobots, lost: u32) -> Result<()> {
    let name = agent(1);
    bots.order(&message(82))?;
    until(120, "the stored message", || {
        bots.cluster.cli(&["conversation", "read", &name, GUEST]).out.contains("Q82").then_some(())
    });
    // The bot has no `call_person`, and still reminds its owner of the takeover.
    let (_, call) = bots.await_report(|it| it["kind"] == "text" && it["customer"] == 4711)?;
    assert!(call["text"].as_str().is_some_and(|it| it.contains("waits for a person")), "{call}");
    let change = |args: &[&str]| {
        // The lost node may still be the keeper.
        let args = [&["conversation", "--connect-timeout=120"], args].concat();
        bots.cluster.ok(&args)
    };
    change(&["answer", &name, GUEST, "This is Maria"]);
    // A failover may repeat the last answer.
    let is_new = |it: &serde_json::Value| it["channel"] == "polling1" && it["text"] != "A81 R81";
    let (_, next) = bots.await_report(|it| it["kind"] == "text" && is_new(it))?;
    assert_eq!(next["text"], "This is Maria");
    let activity = bots.cluster.json(&["conversation", "activity", &name]);
    assert!(activity["accounts"]["telegram"].is_string(), "{activity}");

    let holders = || {
        let nodes = (1..=3).filter(|it| *it != lost).map(|it| bots.cluster.folder(it, "fleets"));
        let places = nodes.flat_map(|it| [it.join(&name), it.join(format!(".homes/{name}/copy"))]);
        let search =
            |it: &PathBuf| Command::new("grep").args(["-rqs", "marzipan"]).arg(it).status();
        places.filter(|it| search(it).is_ok_and(|it| it.success())).count()
    };
    until(60, "the words in HOME and its copy", || (holders() == 2).then_some(()));
    let said = change(&["erase", &name, GUEST, "--yes"]);
    assert!(holders() == 0 && said.contains("7 more days"), "{said}");
    answer_in_a_group(bots)
}

/// Lets a stranger address the bot in the group that its channel names.
fn answer_in_a_group(bots: &mut Nanobots) -> Result<()> {
    let name = agent(1);
    bots.order(
        &json!({"channel": "polling1", "customer": 3, "number": 83, "text": "Q83 C3", "group": -5}),
    )?;
    bots.await_report(|it| it["kind"] == "text" && it["customer"] == -5)?;
    let read: String = until(60, "the stored answer", || {
        let read = bots.cluster.cli(&["conversation", "read", &name, "telegram:group:-5"]);
        Some(read.out).filter(|it| it.contains("bot to telegram:3"))
    });
    assert!(read.contains("with the group") && read.contains("guest telegram:3 \""), "{read}");
    let listed: String = bots.cluster.ok(&["conversation", "list", &name, "--guest=telegram:3"]);
    assert!(listed.contains("(group)"), "{listed}");
    Ok(())
}

/// Lets two guests talk to a bot, erases one, and brings HOMEs from before and after that back.
fn restore_around_an_erasure(runtime: &'static str) -> Result<()> {
    let mut bots = Nanobots::for_guests(runtime)?;
    let (name, other) = (agent(1), agent(0));
    bots.grow(2)?;
    let say = |bots: &mut Nanobots, customer: u32, number: u32| -> Result<()> {
        let text = format!("Q{number} C{customer} recall");
        bots.order(
            &json!({"channel": "polling1", "customer": customer, "number": number, "text": text}),
        )?;
        let expected = format!("A{number}");
        let is_answer = |it: &str| it.starts_with(&expected);
        let (_, answer) = bots.await_report(|it| it["text"].as_str().is_some_and(is_answer))?;
        assert_eq!(answer["text"], format!("A{number} R{number}"), "the model recalls more");
        // A gateway may store its answer after the send.
        until(60, "the stored answer", || {
            bots.cluster
                .cli(&["conversation", "export", &name])
                .out
                .contains(&expected)
                .then_some(())
        });
        Ok(())
    };
    let folder = tempfile::tempdir()?;
    let [before, after] =
        ["before", "after"].map(|it| format!("{}/{it}.tar", folder.path().display()));
    let texts = |bots: &Nanobots, bot: &str| {
        let export = until(120, "the conversations", || {
            Some(bots.cluster.cli(&["conversation", "export", bot])).filter(|it| it.code == 0)
        });
        ["Q80", "Q81", "Q82"].map(|it| export.out.contains(it))
    };
    say(&mut bots, 2, 80)?;
    say(&mut bots, 3, 81)?;
    bots.cluster.ok(&["agent", "home", "export", &name, &before]);
    bots.cluster.ok(&["conversation", "erase", &name, GUEST, "--yes"]);
    say(&mut bots, 2, 82)?;
    bots.cluster.ok(&["agent", "home", "export", &name, &after]);
    // Neither HOME knows these guests.
    for (order, guest) in
        [("block", "telegram:98"), ("block", "telegram:99"), ("unblock", "telegram:99")]
    {
        bots.cluster.ok(&["conversation", order, &name, guest]);
    }

    bots.cluster.ok(&["agent", "stop", &name]);
    bots.cluster.ok(&["agent", "home", "import", &name, &before]);
    let early = bots.cluster.cli(&["conversation", "export", &name]);
    assert!(early.code != 0 && early.err.contains("`agent start`"), "{early:?}");
    bots.cluster.ok(&["agent", "start", &name]);
    assert_eq!(texts(&bots, &name), [false, true, false]);
    let listed = bots.cluster.ok(&["conversation", "list", &name, "-o", "json"]);
    assert!(listed.contains("telegram:98") && !listed.contains("telegram:99"), "{listed}");
    say(&mut bots, 2, 83)?;

    bots.cluster.ok(&["agent", "home", "import", &name, &after]);
    assert_eq!(texts(&bots, &name), [false, true, true]);
    bots.cluster.ok(&["agent", "home", "import", &other, &before]);
    assert_eq!(texts(&bots, &other), [false, true, false]);
    Ok(())
}

#[test]
fn slow_a_restore_brings_no_erased_guest_back() -> Result<()> {
    restore_around_an_erasure("nanobot")
}

#[test]
fn slow_a_restore_brings_no_erased_guest_of_openclaw_back() -> Result<()> {
    restore_around_an_erasure("openclaw")
}

#[test]
fn slow_a_list_of_5000_conversations_opens_in_a_second() -> Result<()> {
    let bots = Nanobots::start()?;
    let name = agent(0);
    bots.grow(1)?;
    let crowd = cluster_tests::read_checkout("cluster-tests/agents/nanobot_crowd.py");
    bots.cluster.ok(&["agent", "exec", "-n", &name, "--", "python3", "-c", &crowd]);
    let time = |args: &[&str], lines: usize| {
        let began = Instant::now();
        let said = bots.cluster.ok(&[&["conversation"], args, &[&name]].concat());
        assert_eq!(said.lines().count(), lines + 1, "{args:?}");
        println!("{args:?}: {:?}", began.elapsed());
        began.elapsed().as_millis()
    };
    assert!((0..3).map(|_| time(&["list"], 100)).min() < Some(1_000));
    time(&["list", "--limit=5000"], 5_000);
    time(&["activity"], 3);
    time(&["export", "-o", "csv"], 50_000);
    Ok(())
}

/// Runs a script with the Python of the installation, and returns what the script prints.
fn run_python(script: &str) -> Result<String> {
    let home = tempfile::tempdir()?;
    let runtimes = env::var("FLEET_RUNTIMES")?;
    let mut python = Command::new(Path::new(&runtimes).join("nanobot-0.5.0/bin/python"));

    let output = python.arg("-B").arg(checkout(script)).env("HOME", home.path()).output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn the_inbox_resumes_matrix_and_gives_old_answers_up() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_inbox.py").map(drop)
}

#[test]
fn a_bot_checks_the_senders_of_each_channel() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_senders.py").map(drop)
}

#[test]
fn formatting_changes_no_sign_on_any_channel() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_formats.py").map(drop)
}

#[test]
fn discord_catches_up_and_requests_to_meta_match_another_client() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_judges.py").map(drop)
}

#[test]
fn the_events_of_a_bot_are_short_and_not_stored() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_events.py").map(drop)
}

#[test]
fn codes_link_only_private_chats_once_and_in_time() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_links.py").map(drop)
}

#[test]
fn the_folders_of_sandboxes_keep_their_limits() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_folders.py").map(drop)
}

#[test]
fn a_takeover_reminds_and_no_upload_or_quote_escapes_an_erasure() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_owners.py").map(drop)
}

#[test]
fn a_table_lists_each_replaced_function() -> Result<()> {
    run_python("cluster-tests/agents/nanobot_patches.py").map(drop)
}
