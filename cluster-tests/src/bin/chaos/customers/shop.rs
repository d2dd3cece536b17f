//! Sets up the cluster and the agents that serve the customers.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, OUTSIDE_NAME, checkout, nanobots, read_checkout};
use rcgen::{CertifiedKey, KeyPair};
use serde_json::{Value, json};

use super::{
    nodes::{API_PAUSE, NODES, operate, poll},
    options::{Definition, Options},
    record::Channel,
    runtime::{Runtime, Traits},
    world::World,
};

/// Each takeover leaves an earlier state of a gateway's HOME.
const OPENCLAW_DISK_MIB: u32 = 3_072;
/// Size of the disks in a long run, with room for a Raft log of the full length.
const LONG_RUN_DISK_MIB: u32 = 1_024;

/// Returns the file without which the cheap bot of `chat` fails on a node.
pub fn tool(cluster: &Cluster, node: u32) -> PathBuf {
    cluster.shared().join(format!("tool-n{node}"))
}

/// Lets the runtime `command` of a node require the node's [`tool`], and returns the setting.
fn require_tool(cluster: &Cluster, node: u32) -> Result<String> {
    let folder = cluster.folder(node, "etc").join("runtimes");
    fs::create_dir(&folder)?;
    let built_in = read_checkout("crates/kernel/definition/runtimes/command.toml");
    fs::write(folder.join("command.toml"), format!("requires = [\"{{tool}}\"]\n{built_in}"))?;
    Ok(format!("runtime_variables.tool = {:?}\n", tool(cluster, node)))
}

fn addresses() -> Vec<String> {
    (1..=NODES).map(|node| format!("10.87.0.{node}")).collect()
}

/// Installs the old programs on a node that has its settings.
fn install_old(cluster: &mut Cluster, node: u32, folder: &Path) -> Result<()> {
    cluster.install(node, &folder.join("fleet-cluster"));
    // The harness names the new runner, but an old node uses the runner beside its daemon.
    let path: PathBuf = cluster.folder(node, "etc").join("config.toml");
    let settings: String = fs::read_to_string(&path)?;
    let kept: Vec<&str> = settings.lines().filter(|line| !line.contains("runner = ")).collect();
    Ok(fs::write(path, kept.join("\n"))?)
}

/// Forms a cluster in which every node receives webhooks and chats.
pub fn form(mut cluster: Cluster, options: &Options, profile: &str) -> Result<Cluster> {
    if !options.keep_page_cache {
        cluster = match options.runtime {
            Runtime::Openclaw => cluster.on_disks_of(OPENCLAW_DISK_MIB),
            _ if options.soak || options.is_bad_day() => cluster.on_disks_of(LONG_RUN_DISK_MIB),
            _ => cluster.on_disks(),
        };
    }
    let made: CertifiedKey<KeyPair> = rcgen::generate_simple_self_signed(addresses())?;
    let certificate: PathBuf = cluster.shared().join("certificate.pem");
    let key: PathBuf = cluster.shared().join("key.pem");
    fs::write(&certificate, made.cert.pem())?;
    fs::write(&key, made.signing_key.serialize_pem())?;
    let mut variables = options.runtime.install(&cluster)?;
    if options.is_bad_day() && matches!(options.runtime, Runtime::Openclaw) {
        variables += nanobots::install(&cluster)?.trim_start_matches("[runtime_variables]\n");
    }
    let settings: String = format!(
        "{variables}[webhooks]\naddress = \"0.0.0.0:8443\"\napi = true\n\
         certificate = {certificate:?}\nkey = {key:?}\n"
    );
    for node in 1..=NODES {
        fs::write(tool(&cluster, node), "")?;
        let own = match (&options.sick, options.runtime) {
            (Some(_), Runtime::Cheap) => require_tool(&cluster, node)?,
            _ => String::new(),
        };
        cluster.configure(node, &(own + &settings));
        if let Some(folder) = &options.upgrade_from {
            install_old(&mut cluster, node, folder)?;
        }
    }
    Ok(cluster.form(NODES, profile))
}

/// Returns the fleet's routes to the two providers of `model.mjs`.
fn routes(options: &Options) -> Value {
    let needs_name = options.sick.is_some() || options.is_bad_day();
    let host = if needs_name { OUTSIDE_NAME } else { "10.87.0.254" };
    let mut routes: Value = json!({
        "main": {
            "api": "openai",
            "url": format!("http://{host}:8088/v1"),
            "fallback": ["spare"],
            "timeout": "10s",
        },
        "spare": {"api": "openai", "url": format!("http://{host}:8089/v1")},
    });
    if options.is_bad_day() {
        let url: &str = "http://10.87.0.254:8085/mcp";
        routes["bookings"] =
            json!({"api": "http", "url": url, "allow": ["POST /"], "idempotent": true});
    }
    routes
}

/// Installs Synapse and Dovecot if a channel needs them, and returns the folder.
fn install_chat_servers(channels: &[Channel]) -> Result<Option<String>> {
    if !channels.iter().any(|it| matches!(it, Channel::Matrix | Channel::Mail)) {
        return Ok(None);
    }
    let mut script = Command::new(checkout("cluster-tests/tools/install-chat-servers"));
    let installed = script.stderr(Stdio::inherit()).output()?;
    ensure!(installed.status.success(), "the installation of Synapse and Dovecot has failed");
    Ok(Some(String::from_utf8(installed.stdout)?.trim().to_owned()))
}

/// Adds the agent of a channel to the manifest of a fleet.
fn add_agent(fleet: &mut Value, offered: &Value, channel: Channel) -> Result<()> {
    let name = channel.name();
    fleet["agents"][name] = if matches!(channel, Channel::Nanobot(_)) {
        fleet["secrets"].as_array_mut().context("the fleet has no secrets")?.push(name.into());
        let mut agent = offered[Channel::Polling.name()].clone();
        agent["runtime"] = "nanobot".into();
        agent["bot"]["channels"]["telegram"]["token"] = name.into();
        agent
    } else {
        offered.get(name).with_context(|| format!("no agent for {name}"))?.clone()
    };
    Ok(())
}

/// Gives a bot a tool that needs an approval, and lets some bots rest.
fn worsen(agent: &mut Value, channel: Channel) {
    let tools: &mut Value = &mut agent["bot"]["tools"]["bookings"];
    tools["use"] = json!(["book", "refund"]);
    tools["confirm"] = json!(["refund"]);
    if channel.may_rest() {
        agent["idle"] = "stop".into();
        agent["idle_after"] = "5s".into();
        agent["bot"]["channels"]["telegram"]["webhook"] = "https://10.87.0.1:8443".into();
    }
}

/// Starts the stand-ins, and creates the agent of each channel.
pub fn open(
    cluster: &Cluster,
    traits: &Traits,
    channels: &[Channel],
    options: &Options,
) -> Result<Arc<World>> {
    let has_keys: bool = options.guests == Some(Definition::Keys);
    let file: &str = if has_keys { "bots.yaml" } else { traits.manifest };
    let text: String = read_checkout(&format!("cluster-tests/agents/customers/{file}"));
    let text: String = text.replace("$RUNTIME", traits.manifest.trim_end_matches(".yaml"));
    let text: String = text.replace("$SHARED", &cluster.shared().to_string_lossy());
    // Release 0.7.0 lets people share a shell unasked, and does not know the key.
    let trust: &str = "fleet-cluster: { people_trust_each_other: true }";
    let text: String = if options.upgrade_from.is_some() { text.replace(trust, "") } else { text };
    let mut manifest: Value = serde_yaml_ng::from_str(&text)?;
    let offered: Value = manifest["fleets"]["shop"]["agents"].take();
    manifest["fleets"]["shop"]["models"] = routes(options);
    operate(cluster, &["fleet", "create", "shop"], "")?;
    for channel in channels {
        add_agent(&mut manifest["fleets"]["shop"], &offered, *channel)?;
        if options.is_bad_day() {
            let agent = &mut manifest["fleets"]["shop"]["agents"][channel.name()];
            agent["bot"]["tools"] = json!({"bookings": {"route": "bookings", "use": ["book"]}});
            agent["config"] = json!({"fleet-cluster": {"model": {"images": true}}});
            if options.worse {
                worsen(agent, *channel);
            }
        }
    }
    let resting = channels.iter().filter(|it| options.worse && it.may_rest());
    let grant: [&str; 8] =
        ["access", "grant", "app", "--role", "caller", "--fleet", "shop", "--token"];
    let settings: Value = json!({
        "nodes": addresses(),
        "certificate": fs::read_to_string(cluster.shared().join("certificate.pem"))?,
        "token": operate(cluster, &grant, "")?.trim(),
        "hasGuests": options.guests.is_some(),
        "hasErrands": options.is_bad_day(),
        "withWebhooks": Vec::from_iter(resting.map(|it| it.name())),
        "folder": cluster.shared(),
        "chatServers": install_chat_servers(channels)?,
    });
    let world: Arc<World> = World::start(cluster, &settings)?;
    let mut secrets: Value = json!({});
    for channel in channels {
        world.configure(&json!({"open": channel.name()}))?;
        let opened: Value =
            poll(traits.healing, API_PAUSE / 10, || world.record().opened.get(channel).cloned())
                .with_context(|| format!("the service of {} has not started", channel.name()))?;
        secrets[channel.name()] = opened["secret"].clone();
        if let Some(variables) = opened.get("environment") {
            manifest["fleets"]["shop"]["agents"][channel.name()]["environment"] = variables.clone();
        }
    }
    for secret in manifest["fleets"]["shop"]["secrets"].as_array().into_iter().flatten() {
        let name: &str = secret.as_str().context("a secret has no name")?;
        let value: &str = secrets[name].as_str().unwrap_or("made-up");
        operate(cluster, &["secret", "set", &format!("shop/{name}")], value)?;
    }
    operate(cluster, &["apply", "-", "--no-wait", "--allow-overcommit"], &manifest.to_string())?;
    if let Some(credentials) = secrets[Channel::Whatsapp.name()].as_str() {
        link_whatsapp(cluster, credentials, traits)?;
    }
    Ok(world)
}

/// Gives the bot the file that a scan of its QR code would leave.
fn link_whatsapp(cluster: &Cluster, credentials: &str, traits: &Traits) -> Result<()> {
    let agent: String = Channel::Whatsapp.agent();
    let folder = ".openclaw/credentials/whatsapp/default";
    let script = format!("umask 077; cd; mkdir -p {folder}; cat >{folder}/creds.json");
    let write = ["agent", "exec", &agent, "--", "sh", "-ec", &script];
    poll(traits.healing, API_PAUSE * 5, || operate(cluster, &write, credentials).ok())
        .context("the bot for WhatsApp has not started")?;
    operate(cluster, &["agent", "restart", &agent, "--now", "--timeout", "10m"], "").map(drop)
}
