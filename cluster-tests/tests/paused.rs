//! Transfers that stand still block no other connection of the same `agent connect`.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    time::Duration,
};

use cluster_tests::{CALM, Cluster, binary, host_of, until};

use crate::exec::kill;

/// Agent whose answer depends on the first byte of a connection. `d` starts an endless download.
/// `u` accepts an upload, and reads none of it. `?` returns a line for each download that has stood
/// still for a second, with the bytes that were sent.
const AGENT: &str = "
import os, socketserver, time
paused = {}
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        kind, sent = self.request.recv(1), 0
        if kind == b'?': self.request.sendall(b''.join(b'%d\\n' % n for n in list(paused.values())))
        if kind == b'u': time.sleep(1000)
        self.request.settimeout(1)
        while kind == b'd':
            try: sent += self.request.send(bytes(65536))
            except TimeoutError: paused[self] = sent
address = ('127.0.0.1', int(os.environ['PORT_BASE']))
socketserver.ThreadingTCPServer(address, Handler).serve_forever()
";

/// Transfers that stand still in each direction. Their windows of 128 KiB add up to 5 MiB.
const PAUSED: usize = 40;
/// Connections between two nodes, which the entry node uses in turn.
const LINKS: usize = 8;
/// Most bytes that all buffers together may take of one transfer.
const BUFFERED_MAX: usize = 8 << 20;
/// Makes the socket buffers of a network namespace small, so that they fill quickly.
const SMALL_BUFFERS: &str =
    "cd /proc/sys/net/ipv4 && echo 4096 16384 131072 | tee tcp_wmem tcp_rmem";

fn open(kind: u8) -> TcpStream {
    let mut connection = until(30, "a port", || TcpStream::connect("127.0.0.1:18080").ok());
    connection.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    connection.write_all(&[kind]).unwrap();
    connection
}

/// Asks the agent for the sizes of its paused downloads.
fn paused_downloads() -> Vec<usize> {
    let mut answer = String::new();
    open(b'?').read_to_string(&mut answer).expect("a new request gets an answer");
    answer.lines().map(|sent| sent.parse().unwrap()).collect()
}

/// Opens [`PAUSED`] transfers that all use the same connection between the two nodes.
fn on_one_link(kind: u8) -> Vec<TcpStream> {
    let transfer = |_| {
        let connection = open(kind);
        (1..LINKS).for_each(|_| drop(paused_downloads()));
        connection
    };
    (0..PAUSED).map(transfer).collect()
}

/// Writes until the connection takes nothing more.
fn fill(mut upload: &TcpStream) {
    upload.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let part = vec![0; 65_536];
    let mut sent = 0;
    while sent < BUFFERED_MAX {
        match upload.write(&part) {
            Ok(length) => sent += length,
            Err(error) => return assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
    }
    panic!("the buffers took {sent} bytes of an upload");
}

#[test]
fn paused_downloads_and_uploads_block_no_new_request() {
    let cluster = Cluster::formed(2, CALM);
    let shrink = ["-c", SMALL_BUFFERS];
    let on_hosts = [1, 2].map(|host| cluster.spawn_on(host, "sh", &shrink));
    for mut shell in on_hosts.into_iter().chain([cluster.spawn_at_switch("sh", &shrink)]) {
        assert!(shell.wait().unwrap().success());
    }
    let script = cluster.shared().join("agent.py");
    fs::write(&script, AGENT).unwrap();
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--", "/usr/bin/python3"];
    cluster.ok(&[&create[..], &[script.to_str().unwrap()]].concat());
    cluster.point_at(&[3 - host_of(&cluster.agent("f/a"))]);
    let context = cluster.context();
    let context = context.to_str().unwrap();
    let connect = ["--context", context, "agent", "connect", "f/a", "--port", "18080"];
    let connected = cluster.spawn_at_switch(binary().to_str().unwrap(), &connect);
    cluster.beside(async {
        let downloads = on_one_link(b'd');
        let all_paused = || Some(paused_downloads()).filter(|sizes| sizes.len() == PAUSED);
        until(60, "downloads that stand still", all_paused);
        let uploads = on_one_link(b'u');
        std::thread::scope(|scope| {
            for upload in &uploads {
                scope.spawn(|| fill(upload));
            }
        });
        for _ in 0..LINKS {
            let sizes = paused_downloads();
            assert!(sizes.iter().all(|sent| *sent < BUFFERED_MAX), "{sizes:?}");
        }
        let mut more = vec![1; BUFFERED_MAX];
        (&downloads[0]).read_exact(&mut more).expect("a paused download goes on");
    });
    kill(connected);
}
