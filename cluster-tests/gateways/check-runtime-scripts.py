"""Runs the scripts of OpenClaw's runtime definition with the Node.js in the first argument.

A stand-in takes the place of OpenClaw's checks of databases, so that each answer can be tried.
"""

import json
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

NODE = sys.argv[1]
DEFINITION = tomllib.loads(Path("crates/kernel/definition/runtimes/openclaw.toml").read_text())
TUNING: Path = Path(NODE).parent.resolve() / "tuning"
PARTS: str = ",".join(sorted(DEFINITION["tuning"]["parts"]))
Outcomes = dict[str, list[object]]


def check_listeners() -> None:
    """Expects each way to listen on a port for webhooks to end on loopback."""
    preload = f"--import=data:text/javascript,{DEFINITION['script']}"
    for where in ("20112", "20112, '0.0.0.0'", "{ port: 20112, host: '::' }"):
        program = (
            "const server = require('node:http').createServer();"
            f"server.listen({where}, () => {{ console.log(server.address().address); server.close(); }})"
        )
        command = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        command += ["env", "OPENCLAW_GATEWAY_PORT=20000", NODE, preload, "--eval", program]
        address = subprocess.check_output(command, text=True).strip()
        if address != "127.0.0.1":
            sys.exit(f"listen({where}) listens on {address}")


def check_watch(folder: Path) -> None:
    """Expects OpenClaw's watcher to notice a change after two replacements in quick succession."""
    program = """
    import { renameSync, writeFileSync } from "node:fs";
    const [library, file] = process.argv.slice(1);
    const { watch } = await import(library);
    const replace = (text) => { writeFileSync(`${file}.new`, text); renameSync(`${file}.new`, file); };
    replace("first");
    const watcher = watch(file, { ignoreInitial: true, awaitWriteFinish: { stabilityThreshold: 200 } });
    const next = (event) => new Promise((resolve) => watcher.once(event, resolve));
    await next("ready");
    for (const texts of [["second", "third"], ["fourth"]]) {
      texts.forEach(replace);
      await next("change");
    }
    process.exit(0);
    """
    library = Path(NODE).parent / "node_modules/chokidar/index.js"
    command = [NODE, f"--import=data:text/javascript,{DEFINITION['script']}", "--input-type=module"]
    command += ["--eval", program, str(library), str(folder / "openclaw.json")]
    try:
        subprocess.run(command, check=True, timeout=20)
    except subprocess.TimeoutExpired:
        sys.exit("the watcher has lost the configuration file")


def check_preflight(home: Path) -> None:
    """Expects the check before an upgrade to refuse exactly the unusable databases of sessions."""
    state = home / "state/openclaw.sqlite"
    for database in (state, home / "agents/main/agent/openclaw-agent.sqlite"):
        database.parent.mkdir(parents=True)
        sqlite3.connect(database).execute("CREATE TABLE notes (text)")

    def answer(status: str, found: int | None) -> str:
        report = json.dumps({"status": status, "foundVersion": found, "targetVersion": 23})
        return f"console.log(JSON.stringify({report}))"

    openclaw = home / "openclaw.mjs"
    for program, passes in (
        (answer("exact", 23), True),
        (answer("incompatible", 22), True),
        (answer("incompatible", 24), False),
        (answer("indeterminate", None), False),
        ("console.error('database has no command'); process.exit(1)", True),
        ("throw new Error('crash')", False),
    ):
        openclaw.write_text(
            f"if (process.argv.includes('preflight-agent')) {{ {program} }} else {answer('exact', 23)}"
        )
        command = [NODE, "--no-warnings", "--eval", DEFINITION["preflight"]["script"]]
        command += [str(state), str(home / "copy.sqlite"), str(openclaw)]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        if (ended.returncode == 0) != passes:
            sys.exit(f"the check ended with {ended.returncode} after {program}: {ended.stderr}")


def check_tuning(folder: Path) -> None:
    """Expects the tuning to find its places in OpenClaw, and to change nothing when it is off."""
    package = Path(NODE).parent / "node_modules/openclaw"
    fitting: str = (TUNING / "fitting").read_text().strip()
    if fitting != PARTS:
        sys.exit(f"the runtime defines the parts {PARTS}, but these fit this OpenClaw: {fitting}")
    program = """
    let sweeps = 0;
    setInterval(function sweepActivePlacements() { sweeps += 1; }, 1);
    let ticks = 0;
    setInterval(() => ++ticks === 5 && (console.log(sweeps > 0), process.exit()), 1);
    """
    config = folder / "tuned.json"
    command = [NODE, f"--import=data:text/javascript,{DEFINITION['script']}", "--eval", program]
    keys: object
    for tuning, keys, sweeps in ((PARTS, {}, "false"), ("off", {}, "true"), (PARTS, {"cloudWorkers": {}}, "true")):
        config.write_text(json.dumps(keys))
        environment = {"GATEWAY_TUNING": tuning, "OPENCLAW_CONFIG_PATH": str(config), "TMPDIR": str(folder)}
        said = subprocess.check_output([*command, str(package / "openclaw.mjs")], env=environment, text=True)
        if said.strip() != sweeps:
            sys.exit(f"with the tuning {tuning} and the keys {keys}, the sweep ran: {said}")


def check_stall(folder: Path) -> None:
    """Expects a gateway that may rest to go on with its message after a freeze, and to abort a stuck message."""
    module = folder / "node_modules/openclaw/dist/ingress-drain-made-up.mjs"
    module.parent.mkdir(parents=True)
    module.write_text("""
    const state = {};
    state.stallTimer = setTimeout(() => console.log("aborts"), 1001);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1100);
    setTimeout(() => console.log("works"), 1);
    """)
    preload = folder / "tuning/preload.cjs"
    shutil.copytree(TUNING, preload.parent, ignore=shutil.ignore_patterns("cache", ".*"))
    report: Path = folder / "report"
    # A part applies only if each of its texts occurs once.
    for tuning, texts, applied, expected in (
        ("stall,wake,cache,constructor", 1, "stall", ["works", "aborts"]),
        ("stall", 0, "", ["aborts", "works"]),
        ("stall", 2, "", ["aborts", "works"]),
        ("off", 1, "", ["aborts", "works"]),
    ):
        poller: Path = module.with_name("monitor-polling.runtime-made-up.mjs")
        poller.write_text("checkGap > params.thresholdMs * 2;" * texts)
        environment = {"GATEWAY_TUNING": tuning, "FLEET_IDLE": "doze", "FLEET_TUNING_REPORT": str(report)}
        said = subprocess.check_output([NODE, "--require", str(preload), str(module)], env=environment, text=True)
        if said.split() != expected:
            sys.exit(f"with the tuning {tuning}, a gateway does this after a freeze: {said.split()}")
        if report.read_text() != f"{applied}\n":
            sys.exit(f"with the tuning {tuning}, a gateway reports {report.read_text()!r}")


def play_scenes(home: Path, tuning: str, *scene: str, entry: int = 7403, base: int = 20000) -> Outcomes:
    """Returns the outcomes of `tuning-scenes.mjs` on a node with this port of the entry and this block."""
    home.mkdir(exist_ok=True)
    url: str = f"http://127.0.0.1:{entry}"
    command: list[str] = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    command += ["env", "-i", f"HOME={home}", f"TMPDIR={home}", f"GATEWAY_TUNING={tuning}"]
    command += ["FLEET_CRASHES=0", "FLEET_KEY=made-up", f"FLEET_URL={url}", f"FLEET_MODEL_URL={url}/models/main"]
    command += [f"PORT_BASE={base}", "PORT_COUNT=16", NODE, *DEFINITION["idle"]["arguments"]]
    command += ["--require", str(TUNING / "preload.cjs"), "cluster-tests/gateways/tuning-scenes.mjs"]
    command += [str(TUNING.parent / "node_modules/openclaw/dist"), *scene]
    outcomes: Outcomes = json.loads(subprocess.check_output(command, text=True, timeout=240).splitlines()[-1])
    return outcomes


def check_scenes(home: Path, tuning: str, expected: dict[str, object]) -> None:
    """Expects these outcomes of the scenes."""
    here: Outcomes = play_scenes(home, tuning)
    elsewhere: Outcomes = play_scenes(home, tuning, "migrations", entry=7503, base=20480)
    hashes: list[object] = here["migrations"] + elsewhere["migrations"]
    said: Outcomes = {**here, "migrations": [hashes.index(it) for it in hashes]}
    if said != expected:
        sys.exit(f"with the tuning {tuning}, the scenes end with {said} instead of {expected}")


ROUTE: str = "http://127.0.0.1:7403/models/main"
ADMITTED: str = "admitted with commands"
WITH_PARTS: dict[str, object] = {
    # Three configurations on two nodes. Equal numbers stand for equal hashes.
    "migrations": [0, 1, 2, 0, 1, 2],
    "threads": [33333, 33333, 1, 33333],
    "reminders": ["available", "unavailable"],
    "route": ["https://api.openai.com/v1", f"{ROUTE}/responses", "https://api.openai.com/v1/responses"],
    "telegram": [
        *("poll 0", "spool 7", "copy 503", "copy 401", "copy drop", "copy 200"),
        *("poll 8", "spool 8", "copy 404", "copy 200", "poll 9", "spool 9", "copy hang"),
    ],
    "breaker": [False, False, True],
    "slack": ["copy 200", "ack a", "turn b before its ack", "copied late", "ack b", "ack c"],
    "discord": [ADMITTED, ADMITTED, "refused", "refused", "agent:main:bound"],
}
# An OpenClaw that does better than this may no longer need the part.
WITHOUT_PARTS: dict[str, object] = {
    "migrations": [0, 1, 2, 3, 4, 5],
    "threads": [1, 1, 1, 30],
    "reminders": ["unavailable", "unavailable"],
    "route": [ROUTE, f"{ROUTE}/responses", f"{ROUTE}/responses"],
    "telegram": ["poll 8", "spool 8", "poll 9", "spool 9", "poll 10"],
    "breaker": [True, True, True],
    "slack": ["ack a", "ack b", "ack c"],
    "discord": [ADMITTED, ADMITTED, ADMITTED, "refused", "agent:main:bound"],
}


check_listeners()
with tempfile.TemporaryDirectory() as folder:
    check_watch(Path(folder))
    check_preflight(Path(folder))
    check_tuning(Path(folder))
    check_stall(Path(folder))
    check_scenes(Path(folder) / "with", ",".join(["imports", *WITH_PARTS]), WITH_PARTS)
    check_scenes(Path(folder) / "without", "imports", WITHOUT_PARTS)
