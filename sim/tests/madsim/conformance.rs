//! Runs the runtime conformance suite against `basalt-net` under madsim, with sockets that stall
//! and accept partial writes.

use std::sync::Arc;
use std::time::Duration;

use basalt_core::base::codec::CodecResult;
use basalt_core::runtime::host_conformance::{ClientAction, ConformanceClient, ConformanceTest};
use basalt_core::runtime::{Effects, Event, Now, PeerAddr, Rng};
use basalt_net::reactor;
use basalt_net::{Neighbors, Wire};
use basalt_sim::disk::Disk;
use bytes::Bytes;
use madsim::net::NetSim;
use madsim::runtime::{Handle, Runtime};
use madsim::task::NodeId;
use madsim::time::sleep;

use crate::clients::{read, write_all};
use crate::cluster::reactor_config;
use crate::platform::{Machine, SimPlatform};
use crate::{faults, socket};

struct RawMessage(Bytes);

impl From<Bytes> for RawMessage {
    fn from(bytes: Bytes) -> RawMessage {
        RawMessage(bytes)
    }
}

impl AsRef<[u8]> for RawMessage {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Wire for RawMessage {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: Bytes) -> CodecResult<RawMessage> {
        Ok(RawMessage(bytes))
    }
}

struct ConformanceMachine(ConformanceTest<RawMessage>);

impl basalt_net::Machine for ConformanceMachine {
    type Msg = RawMessage;

    fn step(&mut self, now: Now, event: Event<RawMessage>, effects: &mut Effects<RawMessage>) {
        self.0.step(now, event, effects);
    }

    fn end_turn(&mut self, now: Now, effects: &mut Effects<RawMessage>) {
        self.0.end_turn(now, effects);
    }
}

async fn run(machine: Arc<Machine>, other: PeerAddr) {
    let config = reactor_config(&machine, 10);
    let platform = SimPlatform::new(machine.clone());
    let make = |bound: &reactor::BoundAddresses, _| {
        ConformanceMachine(ConformanceTest::new(bound.advertise.clone(), other))
    };
    machine.set_ended(reactor::run(platform, config, Neighbors::none(), make).await);
}

fn start(number: usize, rng: &Rng) -> (Arc<Machine>, NodeId) {
    let (name, ip) = (format!("n{number}"), format!("10.0.0.{number}"));
    let disk = Disk::new(rng.fork(&name));
    let machine = Arc::new(Machine::new(name, ip, Duration::ZERO, disk));
    let (process, other) = (machine.clone(), PeerAddr::new(format!("10.0.0.{}:3301", 3 - number)));
    let node = Handle::current()
        .create_node()
        .name(machine.name.clone())
        .ip(machine.ip.parse().expect("a valid IP address"))
        .init(move || run(process.clone(), other.clone()))
        .build();
    (machine, node.id())
}

/// Acts as the conformance suite's client, following its instructions until it reports a verdict.
async fn run_client(address: &str) -> Result<(), String> {
    let mut puppet = ConformanceClient::default();
    loop {
        let (mut reader, mut writer) = socket::connect(address).await.unwrap();
        write_all(&mut writer, &puppet.greeting()).await.unwrap();
        while let Some(bytes) = read(&mut reader).await {
            let mut answer = Vec::new();
            let next = puppet.receive(&bytes, &mut answer);
            write_all(&mut writer, &answer).await.unwrap();
            match next {
                ClientAction::Finished(verdict) => return verdict,
                ClientAction::Read => {}
                ClientAction::Reconnect => break,
            }
        }
    }
}

async fn run_suite(seed: u64) -> Result<(), String> {
    let network = NetSim::current();
    network.set_ip(madsim::plugin::node(), "10.0.0.100".parse().unwrap());
    faults::reset_network();
    let rng = Rng::from_u64(seed);
    let ((examiner, first), (other, second)) = (start(1, &rng), start(2, &rng));
    sleep(Duration::from_millis(50)).await;
    madsim::task::spawn_local(async move {
        // The suite stops the second machine, so restart it as a supervisor would.
        while other.ended().is_none() {
            sleep(Duration::from_millis(20)).await;
        }
        Handle::current().kill(second);
        Handle::current().restart(second);
    });
    let verdict = run_client(&examiner.pg_address()).await;
    [first, second].into_iter().for_each(|node| Handle::current().kill(node));
    sleep(Duration::from_millis(1)).await;
    verdict
}

#[test]
fn net_passes_the_conformance_suite_under_madsim() {
    for seed in 0..10 {
        let handle = std::thread::spawn(move || {
            let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
            runtime.set_allow_system_thread(true);
            runtime.block_on(run_suite(seed))
        });
        assert_eq!(handle.join().unwrap(), Ok(()), "seed {seed}");
    }
}
