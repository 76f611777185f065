//! Runs the runtime conformance suite of `basalt-core` against the tokio host, over real sockets.

use std::thread;

use basalt_core::runtime::host_conformance::{ClientAction, ConformanceClient, ConformanceTest};

use super::shared_links::{ToyProcess, config_at, eventually};
use super::*;

impl From<Bytes> for Text {
    fn from(bytes: Bytes) -> Text {
        Text(bytes)
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

struct ConformanceHarness(ConformanceTest<Text>);

impl Machine for ConformanceHarness {
    type Msg = Text;

    fn step(&mut self, now: Now, event: Event<Text>, effects: &mut Effects<Text>) {
        self.0.step(now, event, effects);
    }

    fn end_turn(&mut self, now: Now, effects: &mut Effects<Text>) {
        self.0.end_turn(now, effects);
    }
}

fn start_conformance_instance(data_dir: &Path, listen: &str, other: &str) -> RunningToy {
    let (other, listen) = (PeerAddr::new(other), listen.to_owned());
    let config = Config { listen, ..config(data_dir) };
    let make = move |bound: &BoundAddresses| {
        ConformanceHarness(ConformanceTest::new(bound.advertise.clone(), other))
    };
    start_machine(data_dir, config, None, Neighbors::none(), make).unwrap()
}

/// Acts as the scripted client of the conformance machine until the suite reports its result.
fn run_scripted_client(address: &str) -> Result<(), String> {
    let mut client = ConformanceClient::default();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&client.greeting()).unwrap();
        loop {
            let read = stream.read(&mut buffer).unwrap();
            let mut response = Vec::new();
            let next = client.receive(&buffer[..read], &mut response);
            stream.write_all(&response).unwrap();
            match next {
                ClientAction::Finished(verdict) => return verdict,
                ClientAction::Read if read > 0 => {}
                ClientAction::Read | ClientAction::Reconnect => break,
            }
        }
    }
}

#[test]
fn tokio_host_passes_the_conformance_suite() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let address = free_port();
    let other = start_conformance_instance(dirs[1].path(), &address, "");
    let driver = start_conformance_instance(dirs[0].path(), "127.0.0.1:0", &address);
    let restarted = dirs[1].path().to_owned();
    let restarted = thread::spawn(move || {
        // The suite tells this instance to stop, and this thread restarts it.
        other.ended.recv_timeout(2 * TIMEOUT).unwrap().unwrap();
        other.thread.join();
        start_conformance_instance(&restarted, &address, "")
    });
    assert_eq!(run_scripted_client(driver.bound.pg.as_ref().unwrap()), Ok(()));
    restarted.join().unwrap().stop();
    driver.stop();
}

/// Starts a process with a toy, and a conformance machine whose peer is `other`. Only the toy
/// listens on its address, so messages pass through a shared link and a mailbox at each of its
/// ends.
fn start_conformance_process(addresses: &[String; 2], other: &str) -> ToyProcess {
    ToyProcess::start(addresses, |position, dir, neighbors| {
        let config = config_at(dir, &addresses[position], position == 0);
        if position == 0 {
            return try_start(dir, config, neighbors).unwrap();
        }
        let other = PeerAddr::new(other);
        let make = move |bound: &BoundAddresses| {
            ConformanceHarness(ConformanceTest::new(bound.advertise.clone(), other))
        };
        start_machine(dir, config, None, neighbors, make).unwrap()
    })
}

#[test]
fn shared_links_pass_the_conformance_suite_when_a_whole_process_restarts() {
    let (near, far) = ([free_port(), free_port()], [free_port(), free_port()]);
    let driver = start_conformance_process(&near, &far[1]);
    let other = start_conformance_process(&far, "");
    for (process, peer) in [(&driver, &far[0]), (&other, &near[0])] {
        process.send(0, peer, "raft");
        eventually("a link to share", || process.logged(0, &format!("up {peer}")) == 1);
    }
    let restarted = thread::spawn(move || {
        other.instance(1).ended.recv_timeout(2 * TIMEOUT).unwrap().unwrap();
        drop(other);
        start_conformance_process(&far, "")
    });
    assert_eq!(run_scripted_client(driver.instance(1).bound.pg.as_ref().unwrap()), Ok(()));
    drop(restarted.join().unwrap());
}
