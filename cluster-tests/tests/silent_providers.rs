//! A call fails soon if the provider's machine is silent, but waits if only the model is.

use std::{
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStdout, Stdio},
    thread,
};

use cluster_tests::{CALM, Cluster};

/// Waits for `READ_S` before it reads a request and for `ANSWER_S` after that, and keeps the
/// connection.
const PROVIDER: &str = r#"
import http.server, socket, sys, time
READ_S, ANSWER_S = map(int, sys.argv[1:])
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_POST(self):
        time.sleep(READ_S)
        self.rfile.read(int(self.headers["content-length"]))
        self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        print("asked", flush=True)
        time.sleep(ANSWER_S)
        self.wfile.write(b'HTTP/1.1 200 OK\r\ncontent-length: 15\r\n\r\n{"choices": []}')
server = http.server.ThreadingHTTPServer(("10.87.0.254", 8088), Handler)
print("listens", flush=True)
server.serve_forever()
"#;
/// Calls the model with as many bytes as the message says, and replies with the status.
const CALLER: &str = r#"printf '{"model": "m", "messages": [], "user": "%*s"}' "$(cat)" '' |
    curl -s -o /dev/null -m 60 -w '%{http_code}' --oauth2-bearer "$FLEET_KEY" --json @- \
    "$FLEET_URL/models/main/chat/completions" || true"#;
const SMALL: &str = "1";
const LARGE: &str = "2000000";

struct Site {
    cluster: Cluster,
    provider: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Site {
    fn open(read_s: u32, answer_s: u32) -> Self {
        let cluster = Cluster::formed(1, CALM);
        let mut provider = cluster
            .command_at_switch("/usr/bin/python3")
            .args(["-Sc", PROVIDER, &read_s.to_string(), &answer_s.to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(provider.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "listens");
        let route = "main:api=openai,url=http://10.87.0.254:8088/v1";
        cluster.ok(&["fleet", "create", "f", "--route", route]);
        let create = ["agent", "create", "f/a", "--runtime", "command", "--model", "main/m"];
        cluster.ok(&[&create[..], &["--", "sh", "-c", CALLER]].concat());
        Self { cluster, provider, lines }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.provider.kill().unwrap();
        self.provider.wait().unwrap();
    }
}

fn call(cluster: &Cluster, bytes: &str) -> String {
    cluster.ok(&["agent", "send", "f/a", bytes]).trim().into()
}

#[test]
fn slow_a_call_fails_on_a_kept_connection_that_has_died() {
    let site = Site::open(0, 0);
    assert_eq!(call(&site.cluster, SMALL), "200");
    site.cluster.drop_inbound(1, "sport 8088");
    assert_eq!(call(&site.cluster, SMALL), "502");
}

#[test]
fn slow_a_call_fails_if_its_connection_dies_while_the_model_thinks() {
    let Site { cluster, lines, .. } = &mut Site::open(0, 600);
    thread::scope(|scope| {
        let status = scope.spawn(|| call(cluster, LARGE));
        assert_eq!(lines.next().unwrap().unwrap(), "asked");
        cluster.drop_inbound(1, "sport 8088");
        assert_eq!(status.join().unwrap(), "502");
    });
}

#[test]
fn slow_a_small_call_waits_for_a_model_that_thinks_silently() {
    assert_eq!(call(&Site::open(0, 45).cluster, SMALL), "200");
}

#[test]
fn slow_a_large_call_waits_for_a_server_that_reads_late() {
    assert_eq!(call(&Site::open(45, 0).cluster, LARGE), "200");
}
