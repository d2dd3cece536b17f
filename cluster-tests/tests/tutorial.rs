//! Checks that the tutorial shows the real output of its commands.
//!
//! `FLEET_WRITE_TUTORIAL=1 cargo xtask test tutorial::` writes the current output into the page.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{fs, thread, time::Duration};

use cluster_tests::{
    Cluster,
    transcript::{masked, writes},
    until,
};

/// Returns the last line, because the lines before show the progress of long work.
fn last_line(text: &str) -> &str {
    text.trim_end().lines().last().unwrap_or_default()
}

fn run(cluster: &mut Cluster, command: &str) -> String {
    let words = shlex::split(command).unwrap();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["fleet-cluster", ref arguments @ ..] => {
            let said = cluster.cli(arguments);
            // The reader of the tutorial has the addresses of the quickstart.
            let output = (said.err + &said.out).replace("10.87.0.", "10.86.0.");
            // Hints are about the machine that runs the test.
            output.split("\nhint: ").next().unwrap_or_default().to_owned()
        }
        ["scripts/quickstart", "kill-node", number] => {
            cluster.power_off(number.parse().unwrap());
            String::new()
        }
        ["scripts/quickstart", "start-node", number] => {
            let number = number.parse().unwrap();
            cluster.mend(number);
            cluster.start(number);
            String::new()
        }
        _ => panic!("the tutorial has a command that this test does not know: {command}"),
    }
}

/// Returns whether a command changes nothing, so that it can be repeated until the cluster has
/// settled.
fn only_reads(command: &str) -> bool {
    ["list", "logs", "status"].iter().any(|word| command.contains(word))
}

#[test]
fn the_tutorial_shows_what_its_commands_print() {
    let path = cluster_tests::checkout("docs/tutorial.md");
    let page = fs::read_to_string(&path).unwrap();
    let writes = writes();
    let mut cluster = Cluster::formed(3, "default");
    let mut written = String::new();
    for (number, part) in page.split("```").enumerate() {
        let Some(session) = part.strip_prefix("console\n").filter(|_| number % 2 == 1) else {
            written += part;
            written += "```";
            continue;
        };
        written += "console\n";
        for step in session.strip_prefix("$ ").unwrap().split("\n$ ") {
            let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
            let mut output = run(&mut cluster, command);
            if writes {
                if only_reads(command) || command.contains("-node ") {
                    // The cluster settles within the time that a node takes to be fenced.
                    thread::sleep(Duration::from_secs(12));
                    output = if only_reads(command) { run(&mut cluster, command) } else { output };
                }
            } else if only_reads(command) {
                until(60, &format!("`{command}` printing {expected:?}"), || {
                    let printed = run(&mut cluster, command);
                    if masked(&printed) != masked(&output) {
                        println!("$ {command}\n{printed}");
                    }
                    output = printed;
                    (masked(&output) == masked(expected)).then_some(())
                });
            } else {
                // A new agent may have its first copy before the command ends.
                let result = |text| masked(last_line(text)).replace(" COPY ", " - ");
                assert_eq!(result(&output), result(expected), "{command}");
            }
            written += &format!("$ {command}\n{}\n", output.trim_end()).replace("\n\n", "\n");
        }
        written += "```";
    }
    if writes {
        fs::write(&path, written.strip_suffix("```").unwrap()).unwrap();
    }
}
