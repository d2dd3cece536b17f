//! A real program sends the provider the same through a route as with a key of its own.
//!
//! The agents `f/own` and `f/via` get the same message. `provider/recorder.py` stands in for the
//! provider under the provider's real name, because programs treat other addresses differently.
//! `agents/parity.py` has the steps inside the agents, and compares the requests.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command},
};

use cluster_tests::{CALM, Cluster, checkout, read_checkout, until};
use serde_json::{Value, json};

use super::{moving_in::Installation, programs::mount_runtimes};
use crate::models::{KEY, URL};

/// The format, the address and the usual variable for the key.
type Maker = [&'static str; 3];
const OPENAI: Maker = ["openai", "https://api.openai.com/v1", "OPENAI_API_KEY"];
const ANTHROPIC: Maker = ["anthropic", "https://api.anthropic.com", "ANTHROPIC_API_KEY"];
const GOOGLE: Maker = ["gemini", "https://generativelanguage.googleapis.com", "GEMINI_API_KEY"];
const SCRIPT: &str = "cluster-tests/agents/parity.py";

struct Scene {
    runtime: &'static str,
    maker: Maker,
    recorder: Child,
    folder: PathBuf,
    /// The mounts must go before the folder of the cluster, so they come first.
    _installations: Vec<Installation>,
    cluster: Cluster,
}

impl Scene {
    fn new(runtime: &'static str, maker: Maker) -> Self {
        let cluster = Cluster::hosts(1);
        let _installations = mount_runtimes(&cluster, 1, runtime == "openclaw");
        let cluster = cluster.form(1, CALM);
        let folder = cluster.shared();
        fs::copy(checkout(SCRIPT), folder.join("parity.py")).unwrap();
        let args = [folder.to_str().unwrap(), "10.87.0.254", "8086"];
        let recorder = cluster.spawn_provider("recorder", &args);
        until(30, "the recorder", || folder.join("requests").exists().then_some(()));
        assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], KEY).code, 0);
        let scene = Self { runtime, maker, recorder, folder, _installations, cluster };
        scene.route("create", true);
        scene
    }

    /// Leads the route to the maker, or to a server that no program knows.
    fn route(&self, verb: &str, is_maker: bool) {
        let ([api, url, _], folder) = (self.maker, self.folder.display());
        let to_maker = format!("{url},proxy={URL},ca_file={folder}/ca.pem");
        let url = if is_maker { to_maker } else { format!("{URL}/v1") };
        let route = format!("--route=main:api={api},secret=provider,url={url}");
        self.cluster.ok(&["fleet", verb, "f", &route]);
    }

    /// Creates an agent whose calls to a provider all reach the recorder, also past the route.
    fn create(&self, agent: &str, config: &Value, options: &[&str]) {
        let file = self.folder.join("config.json");
        fs::write(&file, config.to_string()).unwrap();
        let (folder, runtime) = (self.folder.display(), self.runtime);
        let words = format!(
            "agent create {agent} --runtime={runtime} --timeout=10m --config-file={folder}/config.json \
             --env=HTTPS_PROXY={URL} --env=NO_PROXY=127.0.0.1 \
             --env=NODE_EXTRA_CA_CERTS={folder}/ca.pem"
        );
        self.cluster.ok(&words.split(' ').chain(options.iter().copied()).collect::<Vec<_>>());
    }

    fn step(&self, agent: &str, step: &str) {
        let script = self.folder.join("parity.py");
        self.cluster.ok(&[
            "agent",
            "exec",
            "-n",
            agent,
            "--",
            "python3",
            script.to_str().unwrap(),
            step,
        ]);
    }

    /// Returns the requests since the last call of this function.
    fn take_requests(&self) -> String {
        let requests = fs::read_to_string(self.folder.join("requests")).unwrap();
        fs::write(self.folder.join("requests"), "").unwrap();
        for request in requests.lines() {
            assert!(!request.contains("fk.f."), "a call went past the route: {request:.600}");
        }
        requests
    }

    /// Shows an agent a photo, and returns the requests.
    fn turn(&self, agent: &str) -> String {
        if self.runtime == "openclaw" {
            self.step(agent, "message");
        } else {
            self.step(agent, "photo");
            self.cluster.ok(&["agent", "send", agent, "look at @photo.png"]);
        }
        self.take_requests()
    }

    /// Compares `f/via` with an agent that has a key and these further settings.
    fn compare(&self, model: &str, [own, via]: [Value; 2], options: &[&str]) {
        let key = format!("--env={}=own", self.maker[2]);
        self.create("f/own", &own, &[&[&*key], options].concat());
        fs::write(self.folder.join("own"), self.turn("f/own")).unwrap();
        self.cluster.ok(&["agent", "stop", "f/own"]);
        self.take_requests();
        self.create("f/via", &via, &[&format!("--model=main/{model}")]);
        fs::write(self.folder.join("via"), self.turn("f/via")).unwrap();
        let mut compare = Command::new("python3");
        compare.args(["parity.py", "compare", self.runtime]).current_dir(&self.folder);
        assert!(compare.status().unwrap().success(), "the requests differ");
    }

    fn wait_shown(&self, agent: &str, text: &str) {
        until(30, text, || self.cluster.ok(&["agent", "get", agent]).contains(text).then_some(()));
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        let _ = self.recorder.kill();
        let _ = self.recorder.wait();
    }
}

#[track_caller]
fn assert_has(requests: &str, wanted: &[&str]) {
    wanted.iter().for_each(|it| assert!(requests.contains(it), "no {it} in {requests:.2000}"));
}

fn stated() -> Value {
    let model = json!({"context_tokens": 200_000, "output_tokens": 4321, "images": true});
    json!({"fleet-cluster": {"model": model}})
}

fn gateway(maker: Maker, provider: &str, model: &str) -> Scene {
    let scene = Scene::new("openclaw", maker);
    let primary = format!("{provider}/{model}");
    // OpenClaw would otherwise try to download Codex for OpenAI's models.
    let models = json!({&primary: {"agentRuntime": {"id": "openclaw"}}});
    // Routes carry no videos, and this skill hands the key to curl.
    let own = json!({
        "agents": {"defaults": {"model": {"primary": primary}, "models": models}},
        "tools": {"deny": ["video_generate"]},
        "skills": {"entries": {"openai-whisper-api": {"enabled": false}}},
    });
    scene.compare(model, [own, json!({})], &[]);
    scene.wait_shown("f/via", "images, thinking (from the runtime's catalog)");
    scene
}

#[test]
fn openclaw_with_openai_and_its_media() {
    let scene = gateway(OPENAI, "openai", "gpt-5.5");
    scene.step("f/via", "media");
    let paths = ["audio/transcriptions", "audio/speech", "images/generations", "v1/embeddings"];
    assert_has(&scene.take_requests(), &paths);
}

#[test]
fn openclaw_with_the_model_of_the_readme() {
    let readme = read_checkout("README.md");
    let model = readme.split_whitespace().find(|it| it.starts_with("main/gpt")).unwrap();
    let scene = Scene::new("openclaw", OPENAI);
    scene.create("f/via", &json!({}), &["--model", model]);
    let requests = scene.turn("f/via");
    assert_has(&requests, &["POST /v1/responses", "\"tools\"", "data:image/", "tokens\": 128000"]);
    assert!(!requests.contains("\"temperature\""));
    assert_has(&scene.cluster.ok(&["agent", "send", "f/via", "hello"]), &["recorded"]);
}

#[test]
fn openclaw_with_anthropic() {
    gateway(ANTHROPIC, "anthropic", "claude-opus-4-8");
}

#[test]
fn openclaw_with_google() {
    gateway(GOOGLE, "google", "gemini-2.5-pro");
}

#[test]
fn a_running_gateway_follows_its_route_and_keeps_its_session() {
    let scene = Scene::new("openclaw", OPENAI);
    scene.route("update", false);
    scene.create("f/via", &json!({}), &["--model=main/gpt-5"]);
    let pid = scene.cluster.agent("f/via")["pid"].clone();
    let wanted = ["chat/completions", "data:image/", "reasoning_effort", "tokens\": 128000"];
    assert_has(&scene.turn("f/via"), &wanted);
    for (is_maker, path) in [(true, "POST /v1/responses"), (false, "POST /v1/chat/completions")] {
        scene.route("update", is_maker);
        let requests = until(120, path, || {
            scene.cluster.ok(&["agent", "send", "f/via", "hello"]);
            Some(scene.take_requests()).filter(|it| it.contains(path))
        });
        assert_has(&requests, &["look at", "tokens\": 128000"]);
    }
    assert_eq!(scene.cluster.agent("f/via")["pid"], pid);
}

#[test]
fn claude_code_works_as_with_a_key() {
    let scene = Scene::new("claude-code", ANTHROPIC);
    let own = ["--env=ANTHROPIC_MODEL=claude-opus-4-8"];
    scene.compare("claude-opus-4-8", [json!({}), json!({})], &own);
    let mut config = stated();
    config["fleet-cluster"]["model"].as_object_mut().unwrap().remove("images");
    scene.create("f/stated", &config, &["--model=main/unknown"]);
    assert_has(&scene.turn("f/stated"), &["\"max_tokens\": 4321"]);
    scene.wait_shown("f/stated", "output 4321 tokens (from fleet-cluster.model)");
}

#[test]
fn gemini_cli() {
    let own = ["--env=GEMINI_MODEL=gemini-2.5-pro"];
    // The program lists its skills in a random order.
    let config = json!({"skills": {"enabled": false}});
    Scene::new("gemini-cli", GOOGLE).compare("gemini-2.5-pro", [config.clone(), config], &own);
}

#[test]
fn qwen_code() {
    let scene = Scene::new("qwen-code", OPENAI);
    let model = json!({"generationConfig": {"reasoning": {"effort": "high"}}});
    let own = json!({"model": model, "security": {"auth": {"selectedType": "openai-responses"}}});
    let variables = ["--env=OPENAI_MODEL=gpt-5", "--env=OPENAI_BASE_URL=https://api.openai.com/v1"];
    scene.compare("gpt-5", [own, json!({"model": model})], &variables);
    // The fallback's server may know only chat completions.
    let main = format!(
        "--route=main:api=openai,url={},proxy={URL},ca_file={}/ca.pem,fallback=spare",
        OPENAI[1],
        scene.folder.display()
    );
    scene.cluster.ok(&[
        "fleet",
        "update",
        "f",
        &main,
        &format!("--route=spare:api=openai,url={URL}/v1"),
    ]);
    scene.create("f/stated", &stated(), &["--model=main/gpt-5"]);
    assert_has(&scene.turn("f/stated"), &["\"max_completion_tokens\": 4321", "data:image/"]);
}

#[test]
fn kilo() {
    let scene = Scene::new("kilo", OPENAI);
    scene.compare("gpt-5", [json!({"model": "openai/gpt-5"}), json!({})], &[]);
    scene.route("update", false);
    scene.create("f/stated", &stated(), &["--model=main/unknown"]);
    assert_has(&scene.turn("f/stated"), &["\"max_tokens\": 4321", "data:image/"]);
}
