//! End-to-end tests of the reactor over loopback, using a toy machine with a line-based protocol.
//!
//! ```text
//! send ADDR TEXT     sends a message to a peer
//! flood ADDR N SIZE  sends N bulk messages of SIZE bytes
//! disk TEXT          writes and syncs a file
//! big N              replies with N bytes
//! tick MS            replies when the timer has fired
//! pause MS           stops reading from this connection for MS
//! log                lists the events seen so far, separated by `|`
//! open               counts the other open connections
//! quit               closes the connection
//! anything else is echoed
//! ```

#![allow(clippy::unwrap_used, reason = "a failing test should panic where it fails")]

mod conformance;
mod shared_links;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use basalt_core::base::codec::CodecResult;
use basalt_core::base::{ConnId, OpId};
use basalt_core::runtime::{
    ConnKind, DiskOk, DiskOp, Effect, Effects, Event, FileId, Lane, Now, OpenMode, PeerAddr,
    StopReason, Sync,
};
use basalt_net::disk::DataDir;
use basalt_net::peer_client::PeerClient;
use basalt_net::{
    BoundAddresses, Config, InstanceThread, Machine, Neighbors, Secrets, StartError, ThreadConfig,
    Tls, Wire,
};
use bytes::Bytes;
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq)]
struct Text(Bytes);

impl Wire for Text {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: Bytes) -> CodecResult<Text> {
        Ok(Text(bytes))
    }

    fn needs_own_link(&self) -> bool {
        self.0.starts_with(b"raft")
    }
}

#[derive(Default)]
struct Toy {
    lines: BTreeMap<ConnId, Vec<u8>>,
    log: Vec<String>,
    flushed: usize,
    bulk: usize,
    ticks: Vec<ConnId>,
    paused: Vec<ConnId>,
    writes: BTreeMap<OpId, ConnId>,
    next_op: u64,
    turns: usize,
    /// Whether the machine always requests an immediate next turn.
    busy: bool,
    ignores_shutdown: bool,
}

impl Machine for Toy {
    type Msg = Text;

    fn step(&mut self, now: Now, event: Event<Text>, effects: &mut Effects<Text>) {
        match event {
            Event::Boot => self.log.push("boot".to_owned()),
            Event::Tick => {
                if self.busy {
                    effects.push(Effect::Wake { at: now.mono });
                }
                for conn in std::mem::take(&mut self.ticks) {
                    reply(effects, conn, "tick");
                }
                for conn in std::mem::take(&mut self.paused) {
                    effects.push(Effect::Throttle { conn, paused: false });
                }
            }
            Event::Accepted { conn, kind, .. } => {
                self.lines.insert(conn, Vec::new());
                if kind == ConnKind::Admin {
                    reply(effects, conn, "hello admin");
                }
            }
            Event::Bytes { conn, bytes } => {
                let mut buffered =
                    self.lines.remove(&conn).expect("bytes must belong to an open connection");
                buffered.extend_from_slice(&bytes);
                while let Some(end) = buffered.iter().position(|byte| *byte == b'\n') {
                    let line: Vec<u8> = buffered.drain(..=end).collect();
                    let line = String::from_utf8_lossy(&line[..end]).into_owned();
                    self.command(now, conn, &line, effects);
                }
                self.lines.insert(conn, buffered);
            }
            Event::Flushed { conn, bytes } => {
                assert!(self.lines.contains_key(&conn), "event for a closed connection");
                self.flushed += bytes;
            }
            Event::Closed { conn } => {
                assert!(self.lines.remove(&conn).is_some(), "closed twice");
            }
            Event::Peer { from, msg } if msg.0.starts_with(b"bulk") => {
                assert!(!from.0.is_empty());
                self.bulk += msg.0.len();
            }
            Event::Peer { from, msg } => {
                let text = String::from_utf8_lossy(&msg.0).into_owned();
                if from.0.starts_with("client:") {
                    let msg = Text(Bytes::from(format!("you said {text}")));
                    effects.push(Effect::Send { to: from, lane: Lane::Fast, msg });
                } else {
                    self.log.push(format!("{} says {text}", from.0));
                }
            }
            Event::LinkUp { peer } => self.log.push(format!("up {}", peer.0)),
            Event::LinkDown { peer } => self.log.push(format!("down {}", peer.0)),
            Event::DiskDone { op, result } => {
                let Some(conn) = self.writes.remove(&op) else { return };
                reply(effects, conn, if result == Ok(DiskOk::Done) { "synced" } else { "failed" });
            }
            Event::Inspect { request, .. } => {
                let body = format!(r#"{{"live":true,"ready":false,"turns":{}}}"#, self.turns);
                effects.push(Effect::Inspected { request, body });
            }
            Event::Encrypted { .. }
            | Event::Memory(_)
            | Event::TurnEnded(_)
            | Event::Plugin { .. } => {}
            Event::Shutdown if self.ignores_shutdown => {}
            Event::Shutdown => effects.push(Effect::Stop(StopReason::Shutdown)),
        }
    }

    fn end_turn(&mut self, _: Now, _: &mut Effects<Text>) {
        self.turns += 1;
    }
}

impl Toy {
    fn command(&mut self, now: Now, conn: ConnId, line: &str, effects: &mut Effects<Text>) {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        match words[..] {
            ["send", to, text] => {
                let msg = Text(Bytes::from(text.to_owned()));
                effects.push(Effect::Send { to: PeerAddr::new(to), lane: Lane::Fast, msg });
                reply(effects, conn, "ok");
            }
            ["flood", to, numbers] => {
                let (count, size) = numbers.split_once(' ').expect("two numbers");
                let msg = format!("bulk{}", "x".repeat(size.parse::<usize>().unwrap() - 4));
                for _ in 0..count.parse().unwrap() {
                    let msg = Text(Bytes::from(msg.clone()));
                    effects.push(Effect::Send { to: PeerAddr::new(to), lane: Lane::Bulk, msg });
                }
                reply(effects, conn, "ok");
            }
            ["busy"] => {
                self.busy = true;
                effects.push(Effect::Wake { at: now.mono });
                reply(effects, conn, "ok");
            }
            ["big", count] => {
                let bytes = Bytes::from(vec![b'x'; count.parse().unwrap()]);
                effects.push(Effect::Write { conn, bytes });
                reply(effects, conn, "");
            }
            ["disk", text] => {
                let (file, open) = (FileId(1), OpId(self.next_op));
                let write = OpId(self.next_op + 1);
                self.next_op += 2;
                let operation = DiskOp::Open { file, path: "toy".into(), mode: OpenMode::Create };
                effects.push(Effect::Disk { op: open, operation });
                let data = Bytes::from(text.to_owned());
                let operation = DiskOp::WriteAt { file, offset: 0, data, then: Sync::Data };
                effects.push(Effect::Disk { op: write, operation });
                self.writes.insert(write, conn);
            }
            ["tick", ms] => {
                self.ticks.push(conn);
                effects.push(Effect::Wake {
                    at: now.mono + Duration::from_millis(ms.parse().unwrap()),
                });
            }
            ["pause", ms] => {
                self.paused.push(conn);
                effects.push(Effect::Throttle { conn, paused: true });
                effects.push(Effect::Wake {
                    at: now.mono + Duration::from_millis(ms.parse().unwrap()),
                });
            }
            ["log"] => reply(effects, conn, &self.log.join("|")),
            ["flushed"] => reply(effects, conn, &self.flushed.to_string()),
            ["open"] => reply(effects, conn, &self.lines.len().to_string()),
            ["bulk"] => reply(effects, conn, &self.bulk.to_string()),
            ["quit"] => {
                reply(effects, conn, "bye");
                effects.push(Effect::Close { conn });
            }
            _ => reply(effects, conn, line),
        }
    }
}

fn reply(effects: &mut Effects<Text>, conn: ConnId, text: &str) {
    effects.push(Effect::Write { conn, bytes: Bytes::from(format!("{text}\n")) });
}

struct RunningToy {
    bound: BoundAddresses,
    thread: InstanceThread,
    ended: Receiver<Result<StopReason, StartError>>,
}

impl RunningToy {
    fn stop(self) -> StopReason {
        self.thread.request_shutdown();
        let outcome = self.ended.recv_timeout(TIMEOUT).unwrap().unwrap();
        self.thread.join();
        outcome
    }

    fn client(&self) -> Client<TcpStream> {
        client(self.bound.pg.as_ref().unwrap())
    }

    fn address(&self) -> &str {
        &self.bound.advertise.0
    }
}

fn config(data_dir: &Path) -> Config {
    Config {
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        pg_listen: Some("127.0.0.1:0".to_owned()),
        shared_ports: None,
        http_listen: Some("127.0.0.1:0".to_owned()),
        http_auth: basalt_net::HttpAuth::None,
        access_rules: None,
        backup_worker: None,
        plugin_listen: Default::default(),
        admin_socket: Some(data_dir.join("admin.sock")),
        connections_max: 1000,
        peer_connections_max: 1000,
        spin: Duration::from_micros(20),
        memory: None,
        secrets: watch::channel(secrets("known to all of them")).1,
    }
}

fn secrets(words: &str) -> Secrets {
    Secrets::parse(&words.repeat(3)).unwrap()
}

fn try_start(
    data_dir: &Path,
    reactor: Config,
    neighbors: Neighbors<Text>,
) -> Result<RunningToy, StartError> {
    start_machine(data_dir, reactor, None, neighbors, |_| Toy::default())
}

/// Starts a reactor that runs the test state machine with TLS, also for outbound connections. It
/// uses the certificate in `certificates/` that `authority` signed.
fn start_encrypted(data_dir: &Path, authority: &str) -> RunningToy {
    let file = |end: &str| {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates");
        std::fs::read(directory.join(format!("{authority}.{end}"))).unwrap()
    };
    let tls = Tls::new(&file("pem"), &file("key"), Some(&file("ca.pem"))).unwrap();
    let (tls, none) = (Some(watch::channel(tls).1), Neighbors::none());
    start_machine(data_dir, config(data_dir), tls, none, |_| Toy::default()).unwrap()
}

fn start_machine<M: Machine<Msg = Text>>(
    data_dir: &Path,
    reactor: Config,
    tls: Option<watch::Receiver<Tls>>,
    neighbors: Neighbors<Text>,
    make: impl FnOnce(&BoundAddresses) -> M + Send + 'static,
) -> Result<RunningToy, StartError> {
    let data_dir = DataDir::lock(data_dir).unwrap();
    let (send_bound, bound) = channel();
    let (send_ended, ended) = channel();
    let config = ThreadConfig { name: "toy".to_owned(), core: None, data_dir, reactor, tls };
    let make = move |bound: &BoundAddresses, _| {
        send_bound.send(bound.clone()).unwrap();
        make(bound)
    };
    let thread = InstanceThread::spawn(config, neighbors, make, move |outcome| {
        let _ = send_ended.send(outcome);
    })?;
    match bound.recv_timeout(TIMEOUT) {
        Ok(bound) => Ok(RunningToy { bound, thread, ended }),
        Err(_) => Err(ended.recv_timeout(TIMEOUT).unwrap().unwrap_err()),
    }
}

fn start(data_dir: &Path, config: Config) -> RunningToy {
    try_start(data_dir, config, Neighbors::none()).unwrap()
}

struct Client<S: Read + Write>(BufReader<S>);

fn client(address: &str) -> Client<TcpStream> {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    Client(BufReader::new(stream))
}

impl<S: Read + Write> Client<S> {
    fn write(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end_matches('\n').to_owned()
    }

    fn request(&mut self, text: &str) -> String {
        self.write(&format!("{text}\n"));
        self.line()
    }

    /// Sends the request `text` repeatedly and returns the first response that `predicate` accepts.
    /// Panics after `TIMEOUT`.
    fn request_until(&mut self, text: &str, predicate: impl Fn(&str) -> bool) -> String {
        let start = Instant::now();
        loop {
            let response = self.request(text);
            if predicate(&response) {
                return response;
            }
            assert!(start.elapsed() < TIMEOUT, "{text}: {response}");
        }
    }
}

/// Returns a free address below the ephemeral port range, so that no outbound connection can take
/// it.
fn free_port() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let offset = (std::process::id() % 1000) as u16 * 16;
    let mut ports =
        std::iter::repeat_with(|| 10_000 + offset + NEXT.fetch_add(1, Ordering::Relaxed));
    let free = ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    format!("127.0.0.1:{}", free.expect("the iterator is infinite"))
}

#[test]
fn each_connection_gets_its_responses_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let mut clients: Vec<_> = (0..200).map(|_| toy.client()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let lines: String = (0..50).map(|line| format!("{number}/{line}\n")).collect();
        client.write(&lines);
    }
    for (number, client) in clients.iter_mut().enumerate() {
        for line in 0..50 {
            assert_eq!(client.line(), format!("{number}/{line}"));
        }
    }
    drop(clients);
    assert_eq!(toy.stop(), StopReason::Shutdown);
}

#[test]
fn a_reply_larger_than_the_sockets_buffer_arrives_whole_and_is_reported_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let mut slow = toy.client();
    slow.write("big 30000000\nbig 1000000\nlast\n");
    // Another connection is served while this one is blocked.
    assert_eq!(toy.client().request("hello"), "hello");
    assert_eq!(slow.line().len(), 30_000_000);
    assert_eq!(slow.line().len(), 1_000_000);
    assert_eq!(slow.line(), "last");
    let near = |flushed: &str| flushed.parse::<usize>().unwrap() > 31_000_000 - 16_384;
    toy.client().request_until("flushed", near);
    toy.stop();
}

#[test]
fn a_busy_machine_does_not_starve_clients() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    assert_eq!(toy.client().request("busy"), "ok");
    let mut other = toy.client();
    for _ in 0..50 {
        other.request("flushed");
    }
    toy.stop();
}

#[test]
fn close_flushes_output_and_times_out_stalled_clients() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    for size in [0, 100_000, 400_000, 1_000_000, 3_000_000] {
        let mut polite = toy.client();
        polite.write(&format!("big {size}\nquit\n"));
        polite.0.get_ref().peek(&mut [0]).unwrap();
        // Unread input would make a closed socket send a reset, destroying the output in flight.
        for _ in 0..1000 {
            let _ = polite.0.get_mut().write_all(b"unread\n");
        }
        assert_eq!(polite.line().len(), size);
        assert_eq!(polite.line(), "bye");
        let mut rest = Vec::new();
        polite.0.read_to_end(&mut rest).unwrap();
    }
    let mut stalled = toy.client();
    stalled.write("big 30000000\nquit\n");
    let mut other = toy.client();
    assert_eq!(other.request("still here"), "still here");
    // The machine is notified of the close even though the client keeps its socket open.
    other.request_until("open", |count| count == "0");
    let half_closed = toy.client();
    half_closed.0.get_ref().shutdown(std::net::Shutdown::Write).unwrap();
    toy.stop();
}

#[test]
fn a_paused_connection_is_not_read_until_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let mut paused = toy.client();
    let start = Instant::now();
    assert_eq!(paused.request("warm"), "warm");
    paused.write("pause 300\n");
    assert_eq!(toy.client().request("other"), "other");
    assert!(start.elapsed() < Duration::from_millis(250), "the pause blocked other clients");
    // This is sent after the pause took effect, as the other client's response shows.
    assert_eq!(paused.request("late"), "late");
    assert!(start.elapsed() >= Duration::from_millis(290));
    toy.stop();
}

#[test]
fn a_timer_fires_at_its_time() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    for ms in [0, 1, 30] {
        let start = Instant::now();
        assert_eq!(toy.client().request(&format!("tick {ms}")), "tick");
        assert!(start.elapsed() >= Duration::from_millis(ms));
        assert!(start.elapsed() < Duration::from_millis(ms + 500));
    }
    toy.stop();
}

#[test]
fn a_write_is_on_disk_when_it_completes() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    assert_eq!(toy.client().request("disk words"), "synced");
    assert_eq!(std::fs::read(dir.path().join("toy")).unwrap(), b"words");
    toy.stop();
}

#[test]
fn peers_exchange_messages_and_reconnect_after_a_restart() {
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let a = start(dir_a.path(), config(dir_a.path()));
    let address_b = free_port();
    let config_b = Config { listen: address_b.clone(), ..config(dir_b.path()) };
    let b = start(dir_b.path(), config_b.clone());
    let mut client_a = a.client();
    let mut client_b = b.client();
    for number in 0..100 {
        assert_eq!(client_a.request(&format!("send {address_b} number {number}")), "ok");
    }
    let expected = (0..100).fold("boot".to_owned(), |log, number| {
        format!("{log}|{} says number {number}", a.address())
    });
    client_b.request_until("log", |log| log == expected);
    assert_eq!(client_a.request("log"), format!("boot|up {address_b}"));
    assert_eq!(client_b.request(&format!("send {} back", a.address())), "ok");
    client_a.request_until("log", |log| log.ends_with(&format!("{address_b} says back")));

    b.stop();
    client_a.request_until("log", |log| log.ends_with(&format!("down {address_b}")));
    let b = start(dir_b.path(), config_b);
    client_a.request_until("log", |log| log.ends_with(&format!("down {address_b}|up {address_b}")));
    assert_eq!(client_a.request(&format!("send {address_b} again")), "ok");
    b.client().request_until("log", |log| log == format!("boot|{} says again", a.address()));
    a.stop();
    b.stop();
}

#[test]
fn bulk_messages_arrive_intact_without_blocking_fast_ones() {
    let (dir_a, dir_b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let a = start(dir_a.path(), config(dir_a.path()));
    let b = start(dir_b.path(), config(dir_b.path()));
    let mut client_a = a.client();
    assert_eq!(client_a.request(&format!("flood {} 40 1000000", b.address())), "ok");
    assert_eq!(client_a.request(&format!("send {} quick", b.address())), "ok");
    let mut client_b = b.client();
    client_b.request_until("log", |log| log.ends_with("quick"));
    client_b.request_until("bulk", |bulk| bulk == "40000000");
    a.stop();
    b.stop();
}

#[test]
fn a_message_to_self_is_delivered() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let address = toy.address().to_owned();
    toy.client().request(&format!("send {address} hi"));
    toy.client().request_until("log", |log| log == format!("boot|{address} says hi"));
    toy.stop();
}

#[test]
fn instances_of_one_process_use_their_mailboxes() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let addresses = [free_port(), free_port()].map(PeerAddr::new);
    let mut running: Vec<_> = Neighbors::connect(&addresses)
        .into_iter()
        .zip(&dirs)
        .zip(&addresses)
        .map(|((neighbors, dir), address)| {
            let config = Config { listen: address.0.to_string(), ..config(dir.path()) };
            try_start(dir.path(), config, neighbors).unwrap()
        })
        .collect();
    let mut first = running[0].client();
    assert_eq!(first.request(&format!("send {} over", addresses[1].0)), "ok");
    let expected = format!("boot|up {}|{} says over", addresses[0].0, addresses[0].0);
    running[1].client().request_until("log", |log| log == expected);
    running.pop().unwrap().stop();
    first.request_until("log", |log| log.ends_with(&format!("down {}", addresses[1].0)));
    running.pop().unwrap().stop();
}

#[test]
fn garbage_on_the_peer_port_ends_that_connection_only() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    for garbage in [&b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..], &[0xff; 1000], &[0; 100]] {
        let mut stream = TcpStream::connect(toy.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(garbage).unwrap();
        let mut rest = Vec::new();
        // A reset also counts as the end of the connection.
        let _ = stream.read_to_end(&mut rest);
        assert!(rest.is_empty());
    }
    assert_eq!(toy.client().request("fine"), "fine");
    toy.stop();
}

#[test]
fn a_peer_without_an_address_gets_responses_on_its_connection() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let known = secrets("known to all of them");
    let mut requester = PeerClient::connect(toy.address(), TIMEOUT, &known, None).unwrap();
    requester.send(&Text(Bytes::from_static(b"hi"))).unwrap();
    assert_eq!(
        requester.receive::<Text>(TIMEOUT).unwrap(),
        Text(Bytes::from_static(b"you said hi"))
    );
    drop(requester);
    toy.client().request_until("log", |log| log == "boot|up client:1|down client:1");
    toy.stop();
}

#[test]
fn tls_peers_connect_only_with_a_common_ca() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let authorities = [("one", &dirs[0]), ("one", &dirs[1]), ("other", &dirs[2])];
    let [a, b, c] = authorities.map(|(authority, dir)| start_encrypted(dir.path(), authority));
    let mut client = a.client();
    client.request(&format!("send {} stranger", c.address()));
    let large = "x".repeat(3_000_000);
    client.request(&format!("send {} {large}", b.address()));
    b.client().request_until("log", |log| log.ends_with(&format!(" says {large}")));
    assert_eq!(c.client().request("log"), "boot");
    // Outbound connections start with a TLS handshake.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    client.request(&format!("send {} hello", listener.local_addr().unwrap()));
    let mut head = [0; 2];
    listener.accept().unwrap().0.read_exact(&mut head).unwrap();
    assert_eq!(head, [0x16, 0x03]);
    [a, b, c].into_iter().for_each(|running| drop(running.stop()));
}

#[test]
fn a_wrong_secret_is_refused_with_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let result =
        PeerClient::connect(toy.address(), TIMEOUT, &secrets("a guess of an outsider"), None);
    let message = result.unwrap_err().to_string();
    assert!(message.contains("refused") && message.contains("--cluster-secret-file"), "{message}");
    toy.client().request_until("log", |log| log == "boot");
    toy.stop();
}

#[test]
fn secret_rotation_takes_effect_immediately() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let old = secrets("known to all of them");
    let new = secrets("known to all of them from now on");
    let changes = [watch::channel(old.clone()), watch::channel(old.clone())];
    let [a, b] = [0, 1].map(|k| {
        let secrets = changes[k].1.clone();
        start(dirs[k].path(), Config { secrets, ..config(dirs[k].path()) })
    });
    let (mut client_a, mut client_b) = (a.client(), b.client());
    let (to_b, from_a) = (b.address(), format!("{} says ", a.address()));
    client_a.request(&format!("send {to_b} first"));
    client_b.request_until("log", |log| log.ends_with("first"));
    let mut requester = PeerClient::connect(to_b, TIMEOUT, &old, None).unwrap();
    changes[0].0.send(new.clone()).unwrap();
    client_a.request_until("log", |log| log.ends_with(&format!("down {to_b}")));
    changes[1].0.send(new).unwrap();
    client_a.request_until("log", |log| log.ends_with(&format!("down {to_b}|up {to_b}")));
    client_a.request(&format!("send {to_b} second"));
    client_b.request_until("log", |log| log.ends_with(&format!("{from_a}second")));
    let response = requester
        .send(&Text(Bytes::from_static(b"hi")))
        .and_then(|()| requester.receive::<Text>(TIMEOUT));
    assert!(response.is_err() && PeerClient::connect(to_b, TIMEOUT, &old, None).is_err());
    a.stop();
    b.stop();
}

#[test]
fn a_client_over_the_limit_gets_a_postgres_error() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), Config { connections_max: 2, ..config(dir.path()) });
    let mut first = toy.client();
    let mut second = toy.client();
    assert_eq!((first.request("1"), second.request("2")), ("1".to_owned(), "2".to_owned()));
    let mut third = TcpStream::connect(toy.bound.pg.as_ref().unwrap()).unwrap();
    third.set_read_timeout(Some(TIMEOUT)).unwrap();
    third.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).unwrap();
    let mut response = [0];
    third.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"N");
    third.write_all(&[0, 0, 0, 9, 0, 3, 0, 0, 0]).unwrap();
    let mut rest = Vec::new();
    third.read_to_end(&mut rest).unwrap();
    let fields = b"SFATAL\0VFATAL\0C57P03\0Msorry, too many clients already\0\0";
    assert_eq!(rest[0], b'E');
    assert_eq!(rest[1..5], (fields.len() as u32 + 4).to_be_bytes());
    assert_eq!(&rest[5..], fields);
    drop(first);
    // The slot becomes free once the server has seen the disconnect.
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        let mut stream = TcpStream::connect(toy.bound.pg.as_ref().unwrap()).unwrap();
        stream.write_all(b"again\n").unwrap();
        let mut response = [0; 6];
        if stream.read_exact(&mut response).is_ok() && &response == b"again\n" {
            toy.stop();
            return;
        }
    }
    panic!("the freed connection slot was not reused");
}

fn get(address: &str, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

#[test]
fn an_http_connection_serves_several_requests_until_one_is_too_large() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let mut stream = TcpStream::connect(toy.bound.http.as_ref().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let requests = "GET /health/live HTTP/1.1\r\n\r\n\
        POST /health/live HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n\
        POST / HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n";
    stream.write_all(requests.as_bytes()).unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).unwrap();
    let statuses: Vec<_> = responses.split("HTTP/1.1 ").skip(1).map(|rest| &rest[..3]).collect();
    assert_eq!(statuses, ["200", "405", "413"]);
    toy.stop();
}

#[test]
fn http_serves_metrics_health_and_pages() {
    let dir = tempfile::tempdir().unwrap();
    let toy = start(dir.path(), config(dir.path()));
    let http = toy.bound.http.clone().unwrap();
    let (status, body) = get(&http, "/metrics");
    assert_eq!(status, "HTTP/1.1 200 OK");
    assert!(body.contains("basalt_net_turns_total"), "{body}");
    assert!(body.contains("\nbasalt_tls_certificate_expiry_seconds 0\n"), "{body}");
    assert_eq!(get(&http, "/health/live").0, "HTTP/1.1 200 OK");
    assert_eq!(get(&http, "/health/ready").0, "HTTP/1.1 503 Service Unavailable");
    assert!(get(&http, "/api/v1/cluster").1.contains("turns"));
    assert!(get(&http, "/").1.contains("<title>Basalt</title>"));
    assert_eq!(get(&http, "/nothing").0, "HTTP/1.1 404 Not Found");
    toy.stop();
}

#[test]
fn admin_socket_is_owner_only_and_replaces_only_stale_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("admin.sock");
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let toy = start(dir.path(), config(dir.path()));
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let mut admin = Client(BufReader::new(UnixStream::connect(&path).unwrap()));
    assert_eq!(admin.line(), "hello admin");
    assert_eq!(admin.request("echo"), "echo");
    let other = tempfile::tempdir().unwrap();
    let error = try_start(other.path(), config(dir.path()), Neighbors::none()).err().unwrap();
    assert!(error.to_string().contains("for the admin console"), "{error}");
    toy.stop();
    assert!(!path.exists());
}

#[test]
fn a_port_in_use_is_named_in_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address: SocketAddr = taken.local_addr().unwrap();
    let config = Config { pg_listen: Some(address.to_string()), ..config(dir.path()) };
    let error = try_start(dir.path(), config, Neighbors::none()).err().unwrap();
    let text = error.to_string();
    assert!(
        text.starts_with(&format!("cannot listen on {address} for PostgreSQL clients: ")),
        "{text}"
    );
}

#[test]
fn a_killed_instance_stops_without_the_consent_of_its_machine() {
    let directory = tempfile::tempdir().unwrap();
    let (path, make) =
        (directory.path(), |_: &BoundAddresses| Toy { ignores_shutdown: true, ..Toy::default() });
    let toy = start_machine(path, config(path), None, Neighbors::none(), make).unwrap();
    toy.thread.kill();
    assert_eq!(toy.ended.recv_timeout(TIMEOUT).unwrap().unwrap(), StopReason::Shutdown);
    toy.thread.join();
}
