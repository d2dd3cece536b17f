//! Measures what the cluster adds to a connection with an agent on another node.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, host_of, until, use_binary};

use crate::scale::Scale;

/// Agent that repeats what it hears after the byte `e`, counts what it hears after `s`, and is
/// silent after any other byte.
const AGENT: &str = r"
import asyncio, os, sys
async def serve(reader, writer):
    kind, heard = await reader.read(1), 0
    while data := await reader.read(1 << 20):
        heard += len(data)
        if kind == b'e' or kind == b's' and heard == int(sys.argv[1]) << 20:
            writer.write(data if kind == b'e' else b'k')
            await writer.drain()
    writer.close()
async def main():
    server = await asyncio.start_server(
        serve, '127.0.0.1', int(os.environ['PORT_BASE']), limit=1 << 21, backlog=4096)
    await server.serve_forever()
asyncio.run(main())
";

/// Caller that talks to the local port `$1`, and writes its figures to the file `$2`: the median
/// time of an answer in ms, the bytes a second of `$3` MiB in MB, and the memory that all daemons
/// need for each of `$4` quiet connections in KiB.
const CALLER: &str = r"
import os, socket, statistics, sys, time
def connect(kind):
    to = socket.create_connection(('127.0.0.1', int(sys.argv[1])))
    to.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    to.sendall(kind)
    return to
def memory():
    total = 0
    for pid in filter(str.isdigit, os.listdir('/proc')):
        try:
            command = open(f'/proc/{pid}/cmdline').read().split('\0')
            if command[0].endswith('fleet-cluster') and 'run' in command:
                status = open(f'/proc/{pid}/status').read()
                total += int(status.split('VmRSS:')[1].split()[0])
        except (OSError, IndexError): pass
    return total
echo, times = connect(b'e'), []
for _ in range(3000):
    begin, missing = time.perf_counter(), 200
    echo.sendall(b'x' * missing)
    while missing: missing -= len(echo.recv(missing))
    times.append(time.perf_counter() - begin)
sink, begin = connect(b's'), time.perf_counter()
for _ in range(int(sys.argv[3])): sink.sendall(b'x' * (1 << 20))
sink.recv(1)
rate = (int(sys.argv[3]) << 20) / 1e6 / (time.perf_counter() - begin)
before = memory()
quiet = [connect(b'q') for _ in range(int(sys.argv[4]))]
time.sleep(len(quiet) / 100)
each = (memory() - before) / len(quiet)
with open(sys.argv[2], 'w') as file:
    file.write(f'{statistics.median(times) * 1e3:.2f} {rate:.0f} {each:.0f}')
";

/// Runs the caller on a host, and returns its figures.
fn call(cluster: &Cluster, host: u32, port: &str, [mib, quiet]: [&str; 2]) -> Result<Vec<String>> {
    let file = cluster.shared().join("figures");
    let path = file.to_str().context("a path")?;
    let mut caller = cluster.spawn_on(host, "python3", &["-c", CALLER, port, path, mib, quiet]);
    ensure!(caller.wait()?.success(), "the caller failed");
    Ok(fs::read_to_string(&file)?.split(' ').map(ToOwned::to_owned).collect())
}

/// Prints the figures of a connection on the agent's node, and of one through another node.
pub(crate) fn run(binary: &Path, scale: Scale) -> Result<()> {
    let size @ [mib, _]: [&str; 2] = scale.pick(["1024", "1000"], ["4", "10"]);
    use_binary(binary);
    let cluster = Cluster::formed(3, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", "n1"]);
    let create = ["agent", "create", "f/echo", "--runtime", "exec", "--allow-overcommit", "--"];
    cluster.ok(&[&create[..], &["/usr/bin/python3", "-c", AGENT, mib]].concat());
    let agent = cluster.agent("f/echo");
    let port = agent["placement"]["portBlock"]["base"].to_string();
    let (context, program) = (cluster.context(), binary.to_str().context("a path")?);
    let context = context.to_str().context("a path")?;
    let connect = ["--context", context, "agent", "connect", "f/echo", "--port", "9999"];
    let mut connection = cluster.spawn_on(1, program, &connect);
    until(10, "the local port", || {
        let listens = ["-c", "import socket; socket.create_connection(('127.0.0.1', 9999))"];
        cluster.spawn_on(1, "python3", &listens).wait().ok()?.success().then_some(())
    });
    let direct = call(&cluster, host_of(&agent), &port, size);
    let through = call(&cluster, 1, "9999", size);
    let _ = connection.kill();
    let _ = connection.wait();
    let (direct, through) = (direct?, through?);
    println!("\nan agent on another node, through `agent connect`\n");
    println!("| connection | answer p50 ms | MB/s | KiB a quiet connection, all nodes |");
    println!("|---|---|---|---|");
    for (name, figures) in [("on the agent's node", direct), ("from another node", through)] {
        println!("| {name} | {} |", figures.join(" | "));
    }
    Ok(())
}
