//! An IP router in user space, which connects network namespaces through TUN devices.
//!
//! ```text
//!   n1, 10.77.0.1 ── TUN ──┐                        ┌── TUN ── n2, 10.77.0.2
//!                          ├── drop ─▶ delay line ──┤
//!   clients ──────── TUN ──┘                        └── TUN ── n3, 10.77.0.3
//! ```
//! Packets between data centers wait for half of the round-trip time. All other packets, including
//! those of the clients, pass at once, so a client is in the data center of its node. A dropped
//! packet causes no ICMP error. The kernel's `netem` queue would do the same work, but many kernels
//! for virtual machines are built without it.

#![allow(unsafe_code, reason = "the standard library has no namespaces, TUN devices or `ppoll`")]

use std::collections::{BTreeSet, VecDeque};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use basalt_jepsen::SeededRng;
use basalt_jepsen::nemesis::{Link, data_center};

const SUBNET: [u8; 3] = [10, 77, 0];
/// The name of the TUN device in each namespace.
const DEVICE: &str = "basalt0";
/// The MTU of a TUN device, which equals that of Ethernet.
const PACKET_BYTES_MAX: usize = 1500;
/// The capacity of the delay line in packets. Further packets are dropped.
const DELAYED_PACKETS_MAX: usize = 1 << 16;
/// The number of packets that are read from one device before the others get a turn.
const BATCH_PACKETS_MAX: usize = 64;
/// The longest time for which an idle router does not notice that it has been stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the IP address of a node. The clients have the address after that of the last node.
pub fn address(node: usize) -> Ipv4Addr {
    let [a, b, c] = SUBNET;
    Ipv4Addr::new(a, b, c, u8::try_from(node + 1).expect("the nodes fit into the subnet"))
}

/// A router. A background thread forwards its packets until this is dropped.
pub struct Router {
    shared: Arc<Mutex<Shared>>,
    thread: Option<JoinHandle<()>>,
}

/// The state that the nemesis shares with the router's thread.
#[derive(Default)]
struct Shared {
    lossy_links: BTreeSet<Link>,
    loss_percent: u8,
    forwarded: u64,
    dropped: u64,
    is_stopped: bool,
}

impl Router {
    /// Creates a network namespace for each of `nodes` nodes, and connects them with each other and
    /// with the caller's namespace. Returns the router and the namespaces. Needs `CAP_SYS_ADMIN`,
    /// `CAP_NET_ADMIN` and the program `ip`.
    pub fn start(nodes: usize, round_trip: Duration) -> io::Result<(Router, Vec<File>)> {
        let created: io::Result<Vec<_>> = (0..nodes).map(create_namespace).collect();
        let (namespaces, mut devices): (Vec<_>, Vec<_>) = created?.into_iter().unzip();
        devices.push(create_device(address(nodes))?);
        let shared = Arc::<Mutex<Shared>>::default();
        let forwarding = Forwarding {
            devices,
            delay: round_trip / 2,
            delayed: VecDeque::new(),
            rng: SeededRng::new(0),
            shared: shared.clone(),
        };
        let thread = std::thread::spawn(|| forwarding.run());
        Ok((Router { shared, thread: Some(thread) }, namespaces))
    }

    /// Drops `percent` percent of the packets on `links` at random, and none on other links.
    pub fn set_loss(&self, links: &BTreeSet<Link>, percent: u8) {
        let mut shared = lock(&self.shared);
        (shared.lossy_links, shared.loss_percent) = (links.clone(), percent);
    }

    /// Returns the numbers of forwarded and dropped packets, formatted for the report.
    pub fn packets(&self) -> String {
        let shared = lock(&self.shared);
        format!("{} forwarded, {} dropped", shared.forwarded, shared.dropped)
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        lock(&self.shared).is_stopped = true;
        if let Some(thread) = self.thread.take() {
            // A panic in the router's thread cannot be handled during drop.
            let _ = thread.join();
        }
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().expect("no thread panics while it holds the lock")
}

/// A packet on its way to another data center.
struct DelayedPacket {
    arrives_at: Instant,
    to: usize,
    bytes: Vec<u8>,
}

/// The state of the router's thread.
struct Forwarding {
    /// The device of each node, followed by that of the clients.
    devices: Vec<File>,
    /// The one-way delay between data centers.
    delay: Duration,
    /// The delay line. All packets have the same delay, so it is ordered by arrival time.
    delayed: VecDeque<DelayedPacket>,
    rng: SeededRng,
    shared: Arc<Mutex<Shared>>,
}

impl Forwarding {
    fn run(mut self) {
        let readable = |device: &File| libc::pollfd {
            fd: device.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        };
        let mut polled: Vec<libc::pollfd> = self.devices.iter().map(readable).collect();
        let mut buffer = [0; PACKET_BYTES_MAX];
        while !lock(&self.shared).is_stopped {
            let next_arrival = self.deliver_arrived();
            poll(&mut polled, next_arrival.unwrap_or(STOP_POLL_INTERVAL));
            for (from, _) in polled.iter().enumerate().filter(|(_, device)| device.revents != 0) {
                for _ in 0..BATCH_PACKETS_MAX {
                    // The device is nonblocking, so the read fails when no packet is left.
                    let Ok(length) = self.devices[from].read(&mut buffer) else { break };
                    self.route(from, &buffer[..length]);
                }
            }
        }
    }

    /// Delivers the delayed packets that are due. Returns the time until the next one is, or `None`
    /// if the delay line is empty.
    fn deliver_arrived(&mut self) -> Option<Duration> {
        loop {
            let packet = self.delayed.front()?;
            let remaining = packet.arrives_at.saturating_duration_since(Instant::now());
            if !remaining.is_zero() {
                return Some(remaining);
            }
            self.deliver(packet.to, &packet.bytes);
            self.delayed.pop_front();
        }
    }

    /// Drops, delays or delivers a `packet` that was read from the device with the index `from`.
    fn route(&mut self, from: usize, packet: &[u8]) {
        let clients = self.devices.len() - 1;
        let Some(to) = destination(packet).filter(|&to| to <= clients) else { return };
        let is_remote = from != clients && to != clients && data_center(from) != data_center(to);
        {
            let mut shared = lock(&self.shared);
            let is_lost = shared.lossy_links.contains(&Link { from, to })
                && self.rng.below(100) < usize::from(shared.loss_percent);
            if is_lost || (is_remote && self.delayed.len() >= DELAYED_PACKETS_MAX) {
                shared.dropped += 1;
                return;
            }
            shared.forwarded += 1;
        }
        if is_remote {
            let arrives_at = Instant::now() + self.delay;
            self.delayed.push_back(DelayedPacket { arrives_at, to, bytes: packet.to_vec() });
        } else {
            self.deliver(to, packet);
        }
    }

    fn deliver(&self, to: usize, packet: &[u8]) {
        // A failed write is one more lost packet, which TCP retransmits.
        let _ = (&self.devices[to]).write(packet);
    }
}

/// Returns the index of the device that `packet` is addressed to, which is the inverse of
/// [`address`]. Returns `None` for other traffic, such as IPv6 router solicitations.
fn destination(packet: &[u8]) -> Option<usize> {
    // The header has the version in its first four bits, and the destination at byte 16 (RFC 791).
    let (host, subnet) = packet.get(16..20)?.split_last()?;
    let is_local = packet[0] >> 4 == 4 && subnet == SUBNET;
    usize::from(*host).checked_sub(1).filter(|_| is_local)
}

/// Waits until one of `devices` is readable, for at most `timeout`.
fn poll(devices: &mut [libc::pollfd], timeout: Duration) {
    let timeout =
        libc::timespec { tv_sec: timeout.as_secs() as _, tv_nsec: timeout.subsec_nanos() as _ };
    // An interrupted call is harmless, because the caller polls again.
    // SAFETY: The pointers are valid during the call, and the length is that of the slice.
    unsafe { libc::ppoll(devices.as_mut_ptr(), devices.len() as _, &timeout, std::ptr::null()) };
}

/// Creates the network namespace of `node`. Returns the namespace and its TUN device.
fn create_namespace(node: usize) -> io::Result<(File, File)> {
    // A namespace is an attribute of a thread, so a temporary thread enters it.
    let create = move || {
        // SAFETY: The call has no pointer arguments, and affects only this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok((File::open("/proc/thread-self/ns/net")?, create_device(address(node))?))
    };
    std::thread::spawn(create).join().expect("creating a namespace does not panic")
}

/// Creates a TUN device with `address` in the namespace of the calling thread. The device exists
/// until the returned file is closed.
fn create_device(address: Ipv4Addr) -> io::Result<File> {
    const PATH: &str = "/dev/net/tun";
    let device =
        OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(PATH);
    let device = device.map_err(|error| io::Error::other(format!("{PATH}: {error}")))?;
    // SAFETY: `ifreq` is a C structure for which all zeros are a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (target, byte) in request.ifr_name.iter_mut().zip(DEVICE.bytes()) {
        *target = byte as _;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as _;
    // SAFETY: `TUNSETIFF` reads and writes one `ifreq`, which is valid during the call.
    if unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    ip("link set lo up")?;
    ip(&format!("address add {address}/24 dev {DEVICE}"))?;
    // The long queue prevents unplanned loss while the router's thread waits for a core.
    ip(&format!("link set {DEVICE} mtu {PACKET_BYTES_MAX} txqueuelen 10000 up"))?;
    Ok(device)
}

/// Runs the program `ip` with the space-separated `arguments`, in the calling thread's namespace.
fn ip(arguments: &str) -> io::Result<()> {
    let failed = |reason: &str| io::Error::other(format!("ip {arguments}: {}", reason.trim()));
    let output = Command::new("ip").args(arguments.split(' ')).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(())
}
