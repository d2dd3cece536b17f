//! Follows the guides for an own Python agent and for a local model, with pip and llama.cpp.

use std::{fs, time::Instant};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, host_of, read_checkout, until};

use super::moving_in::Installation;
use crate::{
    model_libraries::installed,
    models::{KEY, Provider, URL, bring},
    setup_command::assert_said,
};

const ASK: [&str; 4] = ["agent", "send", "desk/helper", "What is the capital of France?"];

/// Returns the blocks of a guide in one language.
fn blocks(guide: &str, language: &str) -> Vec<String> {
    let text = read_checkout(&format!("docs/guides/{guide}.md"));
    text.split("```").filter_map(|it| it.strip_prefix(language)).map(String::from).collect()
}

/// Copies the examples to the first host, with local folders in place of PyPI and a hub of models.
fn copy_examples(cluster: &Cluster) {
    let write = |path: &str, text: &str| fs::write(cluster.folder(1, path), text).unwrap();
    let example = |path: &str| read_checkout(&format!("examples/{path}"));
    let shared = cluster.shared().display().to_string();
    fs::create_dir(cluster.folder(1, "app")).unwrap();
    for path in ["app/helper.py", "app/requirements.txt"] {
        write(path, &example(&format!("python-agent/{path}")));
    }
    write("key.txt", KEY);
    let desk = example("python-agent/desk.yaml").replace("https://api.openai.com", URL);
    assert!(blocks("own-agent", "yaml")[0].lines().all(|line| desk.contains(line)));
    let offline = format!("{{PIP_NO_INDEX: '1', PIP_FIND_LINKS: {shared}/wheels}}");
    let desk =
        desk.replace("build:", "build:\n          variables: [PIP_NO_INDEX, PIP_FIND_LINKS]");
    write("desk.yaml", &format!("{desk}    environment: {offline}\n"));
    let model = example("local-model.yaml")
        .replace("/opt", &shared)
        .replace("https://models.example.com", &format!("file://{shared}/smollm2"))
        .replace("--ctx-size", "--threads 1 --top-k 1 --predict 12 --ctx-size");
    write("local-model.yaml", &model);
}

#[test]
fn a_python_agent_is_deployed_undone_and_served_by_a_local_model() {
    let hosts = Cluster::hosts(3).timers(SHORT_TRIAL);
    let mount = |tool| Installation::of(&hosts, &installed(tool), tool);
    let mounts = ["wheels", "llama.cpp", "smollm2"].map(mount);
    let mut cluster = hosts.form(3, CALM);
    // Values are dropped in reverse order, and the mounts must go before the folder of the cluster.
    let _mounts = { mounts };
    let _provider = Provider::start(&cluster);
    copy_examples(&cluster);
    let run = |lines: &str| {
        let began = Instant::now();
        // The braces keep the commands from reading the script as their input.
        let said = cluster.shell(1, &format!("set -e; {{ {lines}\n}}"));
        println!("{lines}\n{}{}({:?})", said.out, said.err, began.elapsed());
        said
    };
    let steps = blocks("own-agent", "sh");
    assert_said(&run(&steps[0]), 0, "hello from");
    let program = read_checkout("examples/python-agent/app/helper.py");
    for (line, code, words) in
        [("def (", 1, "SyntaxError"), ("import absent", 1, "No module"), ("print('new')", 0, "")]
    {
        fs::write(cluster.folder(1, "app/helper.py"), format!("{program}{line}\n")).unwrap();
        assert_said(&run("fleet-cluster apply desk.yaml"), code, words);
        cluster.wait_ready_anywhere("desk/helper", 60);
        assert_eq!(cluster.ok(&ASK).contains("new"), code == 0);
    }
    assert_said(&run(&steps[1]), 0, "fleet-setup: done");
    assert!(!cluster.ok(&ASK).contains("new"));

    assert_said(&run(&blocks("models", "sh")[0]), 0, "Paris");
    let lost = host_of(&cluster.agent("desk/helper"));
    bring(&cluster, "models/llama", lost % 3 + 1);
    cluster.ok(&["agent", "restart", "--now", "--no-wait", "models/llama"]);
    assert_said(&cluster.cli(&ASK), 0, "Paris");
    cluster.power_off(lost);
    until(600, "an answer on a new node", || cluster.cli(&ASK).out.contains("Paris").then_some(()));
}
