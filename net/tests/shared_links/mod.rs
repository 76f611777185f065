//! Tests of the links that the instances of a process share. Each process is a set of threads.

use std::thread;

use super::*;

/// The toy instances of one process, each with its data directory.
pub struct ToyProcess {
    instances: Vec<Option<(RunningToy, tempfile::TempDir)>>,
}

impl ToyProcess {
    /// Starts an instance for each of `addresses`. `start` gets its position, data directory and
    /// mailboxes.
    pub fn start(
        addresses: &[String],
        start: impl Fn(usize, &Path, Neighbors<Text>) -> RunningToy,
    ) -> ToyProcess {
        let addresses = Vec::from_iter(addresses.iter().map(|at| PeerAddr::new(at.as_str())));
        let start = |(position, neighbors)| {
            let dir = tempfile::tempdir().unwrap();
            Some((start(position, dir.path(), neighbors), dir))
        };
        let instances = Neighbors::connect(&addresses).into_iter().enumerate().map(start);
        ToyProcess { instances: instances.collect() }
    }

    /// Starts toys of which only the first `reachable` listen on their `addresses`. The others get
    /// messages only through shared links.
    fn of_toys(addresses: &[String], reachable: usize) -> ToyProcess {
        ToyProcess::start(addresses, |position, dir, neighbors| {
            let config = config_at(dir, &addresses[position], position < reachable);
            try_start(dir, config, neighbors).unwrap()
        })
    }

    pub fn instance(&self, position: usize) -> &RunningToy {
        &self.instances[position].as_ref().unwrap().0
    }

    fn kill(&mut self, position: usize) {
        if let Some((toy, _dir)) = self.instances[position].take() {
            toy.thread.kill();
            toy.thread.join();
        }
    }

    /// Has the instance at `from` send `text` to the address `to`.
    pub fn send(&self, from: usize, to: &str, text: &str) {
        assert_eq!(self.instance(from).client().request(&format!("send {to} {text}")), "ok");
    }

    /// Returns the number of times that the instance at `position` has logged `entry`.
    pub fn logged(&self, position: usize, entry: &str) -> usize {
        let log = self.instance(position).client().request("log");
        log.split('|').filter(|logged| *logged == entry).count()
    }

    /// Repeats a message from the instance at `from` to that at `to` in `other` until it arrives.
    fn reaches(&self, from: usize, other: &ToyProcess, to: usize, text: &str) {
        let entry = format!("{} says {text}", self.instance(from).address());
        eventually(&entry, || {
            self.send(from, other.instance(to).address(), text);
            other.logged(to, &entry) > 0
        });
    }
}

impl Drop for ToyProcess {
    fn drop(&mut self) {
        for position in 0..self.instances.len() {
            self.kill(position);
        }
    }
}

/// Returns the configuration of an instance that advertises `address`.
pub fn config_at(dir: &Path, address: &str, is_reachable: bool) -> Config {
    let listen = if is_reachable { address } else { "127.0.0.1:0" }.to_owned();
    Config { listen, advertise: Some(address.to_owned()), ..config(dir) }
}

pub fn eventually(subject: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for: {subject}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the number of established connections to `addresses`.
fn connections_to(addresses: &[String]) -> usize {
    let port = |at: &String| format!(":{:04X}", at.parse::<SocketAddr>().unwrap().port());
    let ports = Vec::from_iter(addresses.iter().map(port));
    let is_counted = |line: &&str| {
        let fields = Vec::from_iter(line.split_whitespace());
        fields[3] == "01" && ports.iter().any(|port| fields[2].ends_with(port))
    };
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().filter(is_counted).count()
}

fn free_ports<const N: usize>() -> [String; N] {
    std::array::from_fn(|_| free_port())
}

#[test]
fn groups_of_eight_settle_on_one_link_without_losing_a_message() {
    let (senders, recipients) = (free_ports::<9>(), free_ports::<2>());
    let (a, b) = (ToyProcess::of_toys(&senders, 9), ToyProcess::of_toys(&recipients, 2));
    let pairs = || (0..9).flat_map(|from| [(from, 0), (from, 1)]);
    let mut rounds = 0;
    let mut send_round = || {
        rounds += 1;
        pairs().for_each(|(from, to)| a.send(from, &recipients[to], "hello"));
    };
    eventually("one link per group", || {
        send_round();
        connections_to(&recipients) == 2
    });
    send_round();
    for (from, to) in pairs() {
        let entry = format!("{} says hello", senders[from]);
        eventually(&entry, || b.logged(to, &entry) == rounds);
        let events = ["up", "down"].map(|state| format!("{state} {}", recipients[to]));
        assert_eq!(events.map(|event| a.logged(from, &event)), [1, 0]);
    }
}

#[test]
fn raft_and_large_messages_get_links_of_their_own() {
    let (senders, recipients) = (free_ports::<2>(), free_ports::<4>());
    let (a, b) = (ToyProcess::of_toys(&senders, 2), ToyProcess::of_toys(&recipients, 3));
    a.reaches(0, &b, 0, "raft");
    a.reaches(1, &b, 3, "shared");
    a.reaches(1, &b, 1, "small");
    assert_eq!(connections_to(&recipients), 1);
    for (to, text) in [(1, "raft".to_owned()), (2, "x".repeat(300 << 10))] {
        a.reaches(1, &b, to, &text);
        eventually("a dedicated link", || connections_to(&recipients[to..=to]) == 1);
    }
    assert_eq!(a.logged(1, &format!("down {}", recipients[1])), 0);
}

#[test]
fn the_exit_of_any_instance_on_a_route_is_reported_and_bypassed() {
    let (senders, recipients) = (free_ports::<3>(), free_ports::<4>());
    let (mut a, mut b) = (ToyProcess::of_toys(&senders, 3), ToyProcess::of_toys(&recipients, 2));
    let downs = |a: &ToyProcess, to: usize| a.logged(2, &format!("down {}", recipients[to]));
    a.reaches(0, &b, 0, "raft");
    a.reaches(2, &b, 2, "first");
    a.reaches(2, &b, 3, "first");
    b.kill(3);
    eventually("the exit of a recipient", || downs(&a, 3) > 0);
    assert_eq!(downs(&a, 2), 0);

    a.kill(0);
    eventually("the exit of the carrier", || downs(&a, 2) == 1);
    a.reaches(1, &b, 0, "raft");
    a.reaches(2, &b, 2, "second");

    b.kill(0);
    eventually("the exit of the entry", || downs(&a, 2) == 2);
    a.reaches(2, &b, 1, "third");
    a.reaches(2, &b, 2, "third");
}

#[test]
fn an_instance_that_shuts_down_first_hands_its_users_back_their_own_links() {
    for stops_carrier in [true, false] {
        let (senders, recipients) = (free_ports::<2>(), free_ports::<3>());
        let start = |addresses: &[String]| {
            ToyProcess::start(addresses, |position, dir, neighbors| {
                let config = config_at(dir, &addresses[position], position < 2);
                let make = |_: &BoundAddresses| Toy { ignores_shutdown: true, ..Toy::default() };
                start_machine(dir, config, None, neighbors, make).unwrap()
            })
        };
        let (mut a, mut b) = (start(&senders), start(&recipients));
        a.reaches(0, &b, 0, "raft");
        a.reaches(1, &b, 2, "shared");
        a.reaches(1, &b, 1, "before");
        let stopping = if stops_carrier { &mut a } else { &mut b };
        stopping.instance(0).thread.request_shutdown();
        eventually("a direct link", || connections_to(&recipients[1..2]) == 1);
        stopping.kill(0);
        a.reaches(1, &b, 1, "after");
        assert_eq!(a.logged(1, &format!("down {}", recipients[1])), 0);
    }
}

#[test]
fn a_copy_of_a_process_does_not_attract_the_messages_of_its_original() {
    let (senders, recipients, aliases) = (free_ports::<1>(), free_ports::<2>(), free_ports::<2>());
    let (a, original) = (ToyProcess::of_toys(&senders, 1), ToyProcess::of_toys(&recipients, 2));
    let copy = ToyProcess::start(&recipients, |position, dir, neighbors| {
        let listen = aliases[position].clone();
        try_start(dir, Config { listen, ..config_at(dir, &recipients[position], false) }, neighbors)
            .unwrap()
    });
    a.send(0, &aliases[0], "raft");
    eventually("the copy's link", || copy.logged(0, &format!("{} says raft", senders[0])) == 1);
    a.reaches(0, &original, 1, "hello");
    assert_eq!(copy.logged(1, &format!("{} says hello", senders[0])), 0);
}
