//! A simulated network cable that loses and delays frames. It runs in user space, because some
//! kernels lack `netem`.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
    thread,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};
use rand::RngExt;
use tun_rs::{DeviceBuilder, Layer, SyncDevice};

/// Longest frame in bytes. Ethernet frames are shorter.
const FRAME_BYTES_MAX: usize = 2_048;

/// Loss and delay of a cable, for each direction.
#[derive(Clone, Copy, Debug)]
pub struct Quality {
    /// Number of lost frames per thousand.
    pub lost_permille: u32,
    /// Longest delay of a frame. Each frame has a random delay up to this value, so frames can
    /// overtake each other.
    pub delay_max: Duration,
}

/// A frame on its way, with its due time and its number. The earliest frame comes first.
type OnItsWay = Reverse<(Instant, u64, Vec<u8>)>;

/// Returns whether a frame is an IPv4 packet that neither comes from the operator nor goes there.
fn is_between_hosts(frame: &[u8]) -> bool {
    const IPV4: [u8; 2] = [8, 0];
    const OPERATOR: u8 = 254;
    // Bytes 29 and 33 end the addresses of sender and receiver.
    frame.len() > 33 && frame[12..14] == IPV4 && frame[29] != OPERATOR && frame[33] != OPERATOR
}

/// Connects two network namespaces with a cable. Each end is given by the names of its namespace
/// and its new interface. The cable exists as long as the namespaces.
///
/// A packet between hosts passes two cables, so each cable adds half of `one_way_us`.
pub fn lay(ends: [(&str, &str); 2], quality: Quality, one_way_us: &Arc<AtomicU64>) {
    let [one, other] = ends.map(|(netns, name)| Arc::new(end(netns, name)));
    for (from, to) in [(one.clone(), other.clone()), (other, one)] {
        let (sender, frames) = channel();
        thread::spawn(move || deliver(&frames, &to));
        let one_way_us = one_way_us.clone();
        thread::spawn(move || {
            let (mut bytes, mut rng) = ([0; FRAME_BYTES_MAX], rand::rng());
            let mut number = 0;
            // The loop ends when the namespace is removed.
            while let Ok(length) = from.recv(&mut bytes) {
                if rng.random_ratio(quality.lost_permille, 1_000) {
                    continue;
                }
                let mut due = Instant::now() + quality.delay_max.mul_f64(rng.random());
                if is_between_hosts(&bytes[..length]) {
                    due += Duration::from_micros(one_way_us.load(Ordering::Relaxed) / 2);
                }
                number += 1;
                if sender.send(Reverse((due, number, bytes[..length].to_vec()))).is_err() {
                    return;
                }
            }
        });
    }
}

/// Creates an interface in a namespace. A separate thread enters the namespace, so that the caller
/// stays outside.
fn end(netns: &str, name: &str) -> SyncDevice {
    thread::scope(|scope| {
        let made = scope.spawn(|| {
            let netns = File::open(format!("/run/netns/{netns}")).unwrap();
            setns(netns, CloneFlags::CLONE_NEWNET).unwrap();
            DeviceBuilder::new().name(name).layer(Layer::L2).build_sync().unwrap()
        });
        made.join().unwrap()
    })
}

fn deliver(frames: &Receiver<OnItsWay>, to: &SyncDevice) {
    let mut on_their_way = BinaryHeap::<OnItsWay>::new();
    loop {
        let now = Instant::now();
        while on_their_way.peek().is_some_and(|Reverse((due, _, _))| *due <= now) {
            let Some(Reverse((_, _, frame))) = on_their_way.pop() else { break };
            // Ignore the error: an interface that is down accepts no frames.
            let _ = to.send(&frame);
        }
        let next = on_their_way.peek().map(|Reverse((due, _, _))| *due - now);
        match frames.recv_timeout(next.unwrap_or(Duration::MAX)) {
            Ok(frame) => on_their_way.push(frame),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
