//! Follows each block of the tutorial, from machines without a cluster.
//!
//! The test plays apt, systemd and the plug, and answers with the stand-ins' secrets.

use std::time::{Duration, Instant};

use cluster_tests::{Cluster, read_checkout, transcript::masked, until};
use regex::Regex;

use super::{KEY, Machines, TOKEN};

const GUEST: u32 = 42;

struct Reader {
    machines: Machines,
    /// The line that `token create` has printed.
    join_line: String,
}

/// Returns whether the screen has the shown lines in their order. `…` stands for any text.
fn shows(screen: &str, shown: &[&str]) -> bool {
    let mut printed = screen.lines().map(masked);
    shown.iter().all(|line| {
        let pattern = format!("^{}$", regex::escape(&masked(line)).replace('…', ".*"));
        let pattern = Regex::new(&pattern).unwrap();
        printed.any(|it| pattern.is_match(&it))
    })
}

impl Reader {
    fn set_up(&mut self, host: u32, command: &str, shown: &[&str]) -> String {
        let began = Instant::now();
        let mut terminal = self.machines.run(host, command);
        self.machines.start_daemon(host, &mut terminal);
        let questions: Vec<_> = shown.iter().filter_map(|line| line.split_once("):")).collect();
        assert!(questions.len() <= 7);
        for (question, answer) in questions {
            let answer = match question.split(' ').next().unwrap() {
                "API" => KEY,
                "Telegram" => TOKEN,
                _ => answer.trim(),
            };
            terminal.answer(question, answer);
        }
        let screen = terminal.ends(0, "");
        println!("setup took {:.1?}", began.elapsed());
        screen
    }

    fn follow(&mut self, host: u32, command: &str, shown: &[&str]) {
        let screen = match command.split(' ').collect::<Vec<_>>()[..] {
            ["apt", "install", "./fleet-*.deb"] => return self.machines.install(host),
            ["poweroff", "--force", "--force"] => return self.machines.cluster.power_off(host),
            ["fleet-cluster", "setup", ..] => self.set_up(host, command, shown),
            ["echo", ..] => {
                assert!(shows(&self.join_line, &[command]), "{}", self.join_line);
                let mut terminal = self.machines.run(host, &self.join_line);
                self.machines.start_daemon(host, &mut terminal);
                terminal.ends(0, "")
            }
            ["fleet-cluster", "status"] | ["fleet-cluster", _, "list"] => {
                until(90, command, || {
                    // A reader repeats these commands, and each costs processor time.
                    std::thread::sleep(Duration::from_millis(500));
                    Some(self.machines.run(host, command).finish().1).filter(|it| shows(it, shown))
                })
            }
            ["fleet-cluster" | "cat", ..] => self.machines.run(host, command).ends(0, ""),
            _ => panic!("the tutorial has a command that this test does not know: {command}"),
        };
        assert!(shows(&screen, shown), "`{command}` printed:\n{screen}");
        if command.contains("token create") {
            self.join_line = screen.trim().into();
        }
    }

    fn follow_console(&mut self, lines: &[&str]) {
        let prompt = Regex::new(r"^n(\d)# (.*)").unwrap();
        for step in lines.chunk_by(|_, next| !prompt.is_match(next)) {
            let (_, [host, command]) = prompt.captures(step[0]).unwrap().extract();
            self.follow(host.parse().unwrap(), command, &step[1..]);
        }
    }

    fn chat(&self, line: &str) {
        match line.split_once(": ").unwrap() {
            ("You", text) => self.machines.write(GUEST, text),
            (_, text) => self.machines.await_text(&format!("{GUEST}: {text}")),
        }
    }
}

#[test]
fn the_tutorial_leads_to_a_bot_that_survives_its_machine() {
    let mut reader =
        Reader { machines: Machines::new(Cluster::hosts(3)), join_line: String::new() };
    for block in read_checkout("docs/tutorial.md").split("```").skip(1).step_by(2) {
        match &block.lines().collect::<Vec<_>>()[..] {
            ["console", lines @ ..] => reader.follow_console(lines),
            ["text", lines @ ..] => lines.iter().for_each(|line| reader.chat(line)),
            _ => panic!("the tutorial has a block that this test would skip: {block}"),
        }
    }
    assert!(reader.machines.get("texts").contains("Your name is Ada."));
}
