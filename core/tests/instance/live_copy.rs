//! Tests of live copies, which relay the connections of one cluster to another.

use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::{Reply, decode, encode};

use super::distributed::replica_sets;
use super::*;

const CONN: ConnId = ConnId(7);
const PUBLISH: &str = "create publication live for all tables with (publish_schema = true)";
const SUBSCRIBE: &str = "create subscription standby \
                         connection 'host=source user=admin dbname=basalt' publication live";

/// A cluster and its copy, which has one instance.
struct Pair {
    source: World,
    copy: World,
    /// The copy's current connection to the source, and the number of its waiting read, if any.
    connection: ConnId,
    waiting_read: Option<u64>,
    is_source_lost: bool,
}

impl Pair {
    /// Runs both clusters for a millisecond.
    fn step(&mut self) {
        self.source.run(Duration::from_millis(1));
        self.copy.run(Duration::from_millis(1));
        for (number, request) in std::mem::take(&mut self.copy.nodes[0].network_requests) {
            match decode(&request).unwrap() {
                _ if self.is_source_lost => self.respond(number, &Err("unreachable".into())),
                NetworkRequest::ConnectPostgres { .. } => {
                    self.connection.0 += 1;
                    let (conn, kind) = (self.connection, ConnKind::Admin);
                    let accepted = Event::Accepted { conn, kind, remote: "copy".into() };
                    self.source.push(0, 0, NodeInput::Event(Box::new(accepted)));
                    let peer = "source".into();
                    self.respond(number, &Ok(Reply::Accepted { connection: number, peer }));
                }
                NetworkRequest::Receive { .. } => self.waiting_read = Some(number),
                NetworkRequest::Send { bytes, .. } => {
                    let event = Event::Bytes { conn: self.connection, bytes: bytes.into() };
                    self.source.push(0, 0, NodeInput::Event(Box::new(event)));
                    self.respond(number, &Ok(Reply::Done));
                }
                _ => self.respond(number, &Ok(Reply::Done)),
            }
        }
        if let Some(number) = self.waiting_read
            && let Some((bytes, _)) = self.source.nodes[0].output.remove(&self.connection)
        {
            self.waiting_read = None;
            self.respond(number, &Ok(Reply::Bytes(bytes)));
        }
    }

    fn respond(&mut self, number: u64, result: &NetworkResult) {
        let (exchange, message) = (PluginExchange::Outbound(number), encode(result).into());
        self.copy.push(0, 0, NodeInput::Event(Box::new(Event::Plugin { exchange, message })));
    }

    /// Runs `sql` on the copy, and returns its response.
    fn ask_copy(&mut self, sql: &str) -> String {
        self.copy.query(0, CONN, sql);
        while !self.copy.is_ready(0, CONN) {
            self.step();
        }
        self.copy.response(0, CONN).unwrap().0
    }

    /// Repeats `sql` on the copy until its response has `wanted`. All others must have `meanwhile`.
    fn wait_for(&mut self, sql: &str, meanwhile: &str, wanted: &str) {
        for _ in 0..2_000 {
            let response = self.ask_copy(sql);
            if response.contains(wanted) {
                return;
            }
            assert!(response.contains(meanwhile), "{sql}: {response}");
            (0..10).for_each(|_| self.step());
        }
        let error = self.ask_copy("select last_error from pg_stat_subscription_stats");
        panic!("{sql} never returns {wanted}: {error}");
    }
}

#[test]
fn transaction_that_exceeds_the_memory_limit_is_applied_even_if_the_source_is_then_lost() {
    let (mut source, mut copy) = (replica_sets(2), World::new());
    let create = "create table m (id int primary key, v int, pad text)";
    let insert = "insert into m select g, 0, repeat('x', 8000) from generate_series(1, 700) g";
    source.connect(0, CONN);
    source.expect(0, CONN, &[(create, "CREATE"), (insert, "INSERT"), (PUBLISH, "CREATE")]);
    copy.add_with(|config| {
        config.limits.statement_memory = 4 << 20;
        config.limits.cold = ColdLimits::for_memory(16 << 20);
    });
    copy.run(Duration::from_secs(2));
    copy.connect(0, CONN);
    let mut pair =
        Pair { source, copy, connection: ConnId(100), waiting_read: None, is_source_lost: false };
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    let total = "select 'total=' || sum(v) || '.' from m having count(*) = 700";
    pair.wait_for(total, "ERROR", "total=0.");

    let change = "update m set v = 1; alter table m add note text; update m set v = 2 where id = 1";
    pair.copy.nodes[0].write_time = 20 * MS;
    pair.source.expect(0, CONN, &[(change, "UPDATE 1Z")]);
    pair.wait_for(total, "total=0.", "57P03");
    let stored_version =
        |pair: &Pair| pair.copy.state(0, |s| s.replicas.shard.as_ref().unwrap().applied.0);
    let closed_at = stored_version(&pair);
    while stored_version(&pair) < closed_at + 8 {
        pair.step();
    }
    let response = pair.ask_copy(total);
    assert!(response.contains("57P03"), "the copy should not have finished: {response}");
    pair.copy.nodes[0].write_time = MS / 5;
    (pair.is_source_lost, pair.waiting_read) = (true, None);
    pair.copy.kill(0);
    pair.copy.start(0);
    pair.copy.run(Duration::from_millis(500));
    pair.copy.connect(0, CONN);
    pair.wait_for(total, "57P03", "total=701.");

    pair.is_source_lost = false;
    pair.source.expect(0, CONN, &[("update m set v = 2, note = 'x' where id = 2", "UPDATE 1")]);
    pair.wait_for(total, "total=701.", "total=702.");
    pair.copy.check_stores();
}

#[test]
fn subscription_finds_a_publication_that_its_publisher_has_yet_to_receive() {
    let (mut source, mut copy) = (replica_sets(3), World::new());
    copy.add_with(|_| {});
    copy.run(Duration::from_secs(2));
    copy.connect(0, CONN);
    source.connect(1, CONN);
    source.expect(1, CONN, &[("create table m as select 'copied' as v", "SELECT 1")]);
    source.nodes[0].drops_raft = |group, _| group == GroupId::RING;
    source.run(Duration::from_secs(8));
    source.query(1, CONN, PUBLISH);
    source.run(Duration::from_secs(8));
    assert!(source.received(1, CONN, "CREATE PUBLICATION"));

    let mut pair =
        Pair { source, copy, connection: ConnId(100), waiting_read: None, is_source_lost: false };
    pair.copy.query(0, CONN, SUBSCRIBE);
    (0..4_000).for_each(|_| pair.step());
    pair.source.nodes[0].drops_raft = |_, _| false;
    while !pair.copy.is_ready(0, CONN) {
        pair.step();
    }
    assert!(pair.copy.received(0, CONN, "CREATE SUBSCRIPTION"));
    pair.wait_for("select v from m", "ERROR", "copied");
}

#[test]
fn slot_of_a_copy_releases_unique_keys_before_other_rows_take_them() {
    let (mut source, mut copy) = (replica_sets(1), World::new());
    let create = "create table m (id int primary key, u int unique)";
    let insert = "insert into m values (1, 1), (2, 2), (3, 3)";
    source.connect(0, CONN);
    source.expect(0, CONN, &[(create, "CREATE"), (insert, "INSERT"), (PUBLISH, "CREATE")]);
    copy.add(1);
    copy.run(Duration::from_secs(2));
    copy.connect(0, CONN);
    let mut pair =
        Pair { source, copy, connection: ConnId(100), waiting_read: None, is_source_lost: false };
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    let total = "select 'total=' || sum(u) || '.' from m";
    pair.wait_for(total, "ERROR", "total=6.");
    let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
    assert!(pair.ask_copy(slot).contains("SELECT 1"));
    let change = "update m set u = case id when 3 then 9 else 3 - u end; truncate account";
    pair.source.expect(0, CONN, &[(change, "TRUNCATE")]);
    pair.wait_for(total, "total=6.", "total=12.");
    let kinds = pair.ask_copy(
        "select '<' || string_agg(substring(data from ': (.)'), '') || '>'
         from pg_logical_slot_get_changes('s', null, null) where data like 'table%'",
    );
    assert!(kinds.contains("<TDDUII>"), "{kinds}");
}

#[test]
fn the_publication_of_a_live_copy_is_independent_of_pgoutput_slots() {
    let mut session = super::golden::Session::new();
    session.expect("create table t (id int primary key)", "CREATE TABLE");
    session.expect("create table other (id int primary key)", "CREATE TABLE");
    session.expect("create publication p for table other", "CREATE PUBLICATION");
    session.expect(PUBLISH, "CREATE PUBLICATION");
    session.expect("select 1 from pg_create_logical_replication_slot('s', 'pgoutput')", "SELECT 1");
    session.expect("insert into t values (1); drop table t", "DROP TABLE");

    // A reader of `live` would have missed that row, so the slot can read only `p`.
    session.expect("insert into other values (1)", "INSERT 0 1");
    let read = |publication: &str| {
        format!(
            "select count(*) from pg_logical_slot_peek_binary_changes('s', null, null, \
             'proto_version', '1', 'publication_names', '{publication}')"
        )
    };
    session.expect(&read("live"), "ERROR 0A000");
    session.expect(&read("p"), "SELECT 1");
}
