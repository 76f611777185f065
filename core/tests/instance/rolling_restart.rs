//! A rolling restart of three replica sets of three under TPC-B, measured in virtual time.

use super::*;

const ADMIN: ConnId = ConnId(1);
const NODES: usize = 9;
const BRANCHES: usize = 6;
/// The interval at which the clients look for responses.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A client that, like the Rust driver, begins its transaction elsewhere if its instance is gone.
struct Terminal {
    branch: usize,
    /// The replica set whose leader it prefers.
    group: GroupId,
    connection: Option<(usize, ConnId)>,
    /// The number of statements of the current transaction that it has sent.
    sent: usize,
    transactions: usize,
    /// The end of its previous transaction.
    began: u64,
}

impl Terminal {
    fn statement(&self) -> String {
        let (branch, account) = (self.branch, self.transactions % 10);
        // Every fourth transaction has an account of another branch.
        let holder = (branch + usize::from(self.transactions.is_multiple_of(4))) % BRANCHES;
        match self.sent {
            0 => "begin".to_owned(),
            1 => format!("update account set n = n + 1 where branch = {holder} and id = {account}"),
            2 => format!("insert into history values ({branch}, {account})"),
            3 => format!("update branch set n = n + 1 where branch = {branch}"),
            _ => "commit".to_owned(),
        }
    }

    /// Takes the next step. Returns the duration of the transaction that has just ended, if any.
    fn advance(&mut self, world: &mut World) -> Option<u64> {
        let Some((at, conn)) = self.connection else {
            let is_ready = |at: &usize| {
                world.nodes[*at].instance.is_some() && world.state(*at, State::is_ready)
            };
            let others = (0..NODES).map(|k| (k + self.branch + self.transactions) % NODES);
            let at = world.leaders(self.group).into_iter().chain(others).find(is_ready)?;
            let conn = ConnId(1_000 + world.last_input_id);
            world.begin_login(at, conn);
            self.connection = Some((at, conn));
            return None;
        };
        let response = world.response(at, conn).unwrap_or_default().0;
        assert!(!response.contains("ERROR"), "node {at}, statement {}: {response}", self.sent);
        let is_closed = response.contains("FATAL") || world.nodes[at].instance.is_none();
        let has_committed = response.contains("COMMIT");
        let duration = has_committed.then(|| world.now - self.began);
        if has_committed {
            (self.sent, self.transactions, self.began) = (0, self.transactions + 1, world.now);
        }
        if is_closed {
            assert!(self.sent <= 1, "node {at} has ended a transaction: {response}");
            (self.connection, self.sent) = (None, 0);
        } else if world.is_ready(at, conn) {
            world.query(at, conn, &self.statement());
            self.sent += 1;
        }
        duration
    }
}

/// Runs `terminals` until `is_done`, and returns the longest transaction or wait in nanoseconds.
fn run_until(
    world: &mut World,
    terminals: &mut [Terminal],
    is_done: impl Fn(&World) -> bool,
) -> u64 {
    let (deadline, mut longest) = (world.now + 5_000 * MS, 0);
    while !is_done(world) {
        assert!(world.now < deadline, "it never ends");
        for terminal in terminals.iter_mut() {
            let ended = terminal.advance(world);
            longest = longest.max(ended.unwrap_or(world.now - terminal.began));
        }
        world.run(POLL_INTERVAL);
    }
    longest
}

fn cluster() -> World {
    let mut world = World::new();
    for at in 0..NODES {
        world.add_with(|config| {
            (config.replication_factor, config.limits.buckets) = (3, 12);
            config.failure_domain = [("DC".into(), format!("dc{}", at % 3))].into();
            config.times = Times::production();
        });
        world.run(Duration::from_millis(700));
    }
    world.connect(0, ADMIN);
    let schema = format!(
        "create table branch (branch int primary key, n int);
         create table account (branch int, id int, n int, primary key (branch, id))
           distributed by (branch);
         create table history (branch int, account int) distributed by (branch);
         insert into branch select g - 1, 0 from generate_series(1, {BRANCHES}) g;
         insert into account select branch, g, 0 from branch, generate_series(0, 9) g"
    );
    world.expect(0, ADMIN, &[(&schema, "INSERT 0 60")]);
    world
}

#[test]
fn rolling_restart_fails_no_transaction_and_pauses_briefly() {
    let world = &mut cluster();
    let terminal = |branch| Terminal {
        branch,
        group: GroupId(1 + branch as u64 % 3),
        connection: None,
        sent: 0,
        transactions: 0,
        began: world.now,
    };
    let terminals = &mut Vec::from_iter((0..BRANCHES).map(terminal));
    let warm_at = world.now + 50 * MS;
    run_until(world, terminals, |world| world.now >= warm_at);
    let mut pauses_ms = Vec::new();
    for at in 0..NODES {
        world.push(at, 0, Event::Shutdown);
        let stopping = run_until(world, terminals, |world| world.nodes[at].stopped.is_some());
        let is_listed = world.state(at, |state| {
            let mut sets = state.replicas.ring.as_ref().unwrap().state.replicasets.values();
            sets.any(|set| set.current_master == Some(state.env.instance_id()))
        });
        assert!(!is_listed, "node {at} has stopped while requests are still sent to it");
        world.kill(at);
        let peer = PeerAddr::new(world.nodes[at].config.address.as_str());
        for other in (0..NODES).filter(|other| *other != at) {
            let event = Event::LinkDown { peer: peer.clone() };
            world.push(other, MS, event);
        }
        let restart_at = world.now + 300 * MS;
        let absent = run_until(world, terminals, |world| world.now >= restart_at);
        world.start(at);
        for other in (0..NODES).filter(|other| *other != at) {
            let event = Event::LinkUp { peer: peer.clone() };
            world.push(other, MS, event);
        }
        let starting = run_until(world, terminals, |world| world.state(at, State::is_ready));
        pauses_ms.push([stopping, absent, starting].map(|pause| pause / MS));
    }
    let transactions: usize = terminals.iter().map(|terminal| terminal.transactions).sum();
    println!("{transactions} transactions; ms while stopping, absent, starting: {pauses_ms:?}");
    assert!(pauses_ms.iter().flatten().all(|pause| *pause <= 250), "{pauses_ms:?}");
}
