//! Tests of live copies, which relay the connections of one cluster to another.

use std::cell::Cell;
use std::rc::Rc;

use basalt_backup::protocol::{self, Boundary};
use basalt_base::{SqlResult, Timestamp, wire_struct};
use basalt_cluster::slots::SlotEntry;
use basalt_core::StreamMessage;
use basalt_core::internals::state::InstanceHandle;
use basalt_core::internals::{Applier, Row, Rows, Shape, SlotClient};
use basalt_exec::key_encoding;
use basalt_plugin_abi::network::{NetworkRequest, NetworkResult};
use basalt_plugin_abi::protocol::{Reply, decode};
use basalt_session::Interrupt;
use basalt_types::Datum;

use super::concurrent_indexes::FUNCTIONS;
use super::distributed::{bucket_of, move_bucket, replica_sets};
use super::large_transactions::use_little_memory;
use super::world::cluster_of;
use super::*;

const CONN: ConnId = ConnId(7);
const PUBLISH: &str = "create publication live for all tables with (publish_schema = true)";
const SUBSCRIBE: &str = "create subscription standby \
                         connection 'host=source user=admin dbname=basalt' publication live";

/// A connection from an instance of the copy to the instance `to` of the source.
struct Link {
    to: usize,
    conn: ConnId,
    /// The number of the read that waits for input, if any.
    waiting_read: Option<u64>,
}

/// A cluster and its copy.
struct Pair {
    source: World,
    copy: World,
    /// The connections, by instance of the copy and number.
    links: BTreeMap<(usize, u64), Link>,
    last_conn: ConnId,
    is_source_lost: bool,
    /// Whether the advertised addresses of the source's instances can be reached.
    has_direct_routes: bool,
    /// The instance of the source whose responses are withheld, if any.
    stalled: Option<usize>,
    /// The bytes that each instance of the source has sent, and each of the copy has received.
    traffic: [BTreeMap<usize, u64>; 2],
}

impl Pair {
    fn new(source: World, copy: World) -> Pair {
        Pair {
            source,
            copy,
            links: BTreeMap::new(),
            last_conn: ConnId(100),
            is_source_lost: false,
            has_direct_routes: true,
            stalled: None,
            traffic: Default::default(),
        }
    }

    /// Runs both clusters for a millisecond.
    fn step(&mut self) {
        self.source.run(Duration::from_millis(1));
        self.copy.run(Duration::from_millis(1));
        for at in 0..self.copy.nodes.len() {
            for (number, request) in std::mem::take(&mut self.copy.nodes[at].network_requests) {
                if let Some(result) = self.perform(at, number, decode(&request).unwrap()) {
                    self.copy.complete_network_request(at, number, &result);
                }
            }
        }
        for ((at, _), link) in &mut self.links {
            if let Some(number) = link.waiting_read.filter(|_| self.stalled != Some(link.to))
                && let Some((bytes, _)) = self.source.nodes[link.to].output.remove(&link.conn)
            {
                link.waiting_read = None;
                *self.traffic[0].entry(link.to).or_default() += bytes.len() as u64;
                *self.traffic[1].entry(*at).or_default() += bytes.len() as u64;
                self.copy.complete_network_request(*at, number, &Ok(Reply::Bytes(bytes)));
            }
        }
    }

    /// Performs a request of the copy's instance `at`. Returns its result, unless it waits for
    /// input.
    fn perform(
        &mut self,
        at: usize,
        number: u64,
        request: NetworkRequest,
    ) -> Option<NetworkResult> {
        match request {
            _ if self.is_source_lost => return Some(Err("unreachable".into())),
            NetworkRequest::ConnectPostgres { address, .. } => {
                let to =
                    self.source.nodes.iter().position(|node| node.config.pg_address == address);
                if to.is_some() && !self.has_direct_routes {
                    return Some(Err("no route to host".into()));
                }
                self.last_conn.0 += 1;
                let (to, conn) = (to.unwrap_or(0), self.last_conn);
                self.source.accept(to, conn, ConnKind::Admin);
                self.links.insert((at, number), Link { to, conn, waiting_read: None });
                return Some(Ok(Reply::Accepted { connection: number, peer: "source".into() }));
            }
            NetworkRequest::Receive { connection } => {
                self.links.get_mut(&(at, connection)).unwrap().waiting_read = Some(number);
                return None;
            }
            NetworkRequest::Send { connection, bytes } => {
                let Link { to, conn, .. } = self.links[&(at, connection)];
                let event = Event::Bytes { conn, bytes: bytes.into() };
                self.source.push(to, 0, event);
            }
            NetworkRequest::Close { connection } => {
                self.links.remove(&(at, connection));
            }
            _ => {}
        }
        Some(Ok(Reply::Done))
    }

    /// Runs `sql` on the source while the copy follows it, and checks that it succeeds.
    fn change_source(&mut self, sql: &str) {
        self.source.query(0, CONN, sql);
        while !self.source.is_ready(0, CONN) {
            self.step();
        }
        assert!(!self.source.received(0, CONN, "ERROR"), "{:?}", self.source.response(0, CONN));
    }

    /// Runs `task` on the first instance of the copy, and returns its result.
    fn run_in_copy<T: 'static>(
        &mut self,
        task: impl AsyncFnOnce(InstanceHandle) -> SqlResult<T> + 'static,
    ) -> T {
        let instance = self.copy.nodes[0].instance.as_ref().unwrap().state().clone();
        let (result, spawner) = (Rc::new(Cell::new(None)), instance.borrow().env.spawner.clone());
        let shared = result.clone();
        spawner.spawn(async move { shared.set(Some(task(instance).await)) });
        (0..1_000).for_each(|_| self.step());
        result.take().expect("the task should have ended").unwrap()
    }

    /// Makes the source unreachable, and restarts all instances of the copy.
    fn lose_source_and_restart_copy(&mut self) {
        self.is_source_lost = true;
        self.links.clear();
        for at in 0..self.copy.nodes.len() {
            self.copy.kill(at);
            self.copy.nodes[at].network_requests.clear();
            self.copy.start(at);
        }
        self.copy.run(Duration::from_secs(3));
        self.copy.connect(0, CONN);
    }

    /// Returns the percentages of the busiest instances since the last call: in the metered work of
    /// the source and of the copy, and in the bytes that the source has sent and the copy received.
    fn take_largest_shares(&mut self) -> [u64; 4] {
        let work = |world: &mut World| -> Vec<u64> {
            let instances = world.nodes.iter_mut().map(|node| node.instance.as_mut().unwrap());
            instances.map(|instance| instance.take_work().cost_ns()).collect()
        };
        let [sent, received] =
            std::mem::take(&mut self.traffic).map(|bytes| Vec::from_iter(bytes.into_values()));
        [work(&mut self.source), work(&mut self.copy), sent, received]
            .map(|all| 100 * all.iter().max().unwrap_or(&0) / all.iter().sum::<u64>().max(1))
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

/// Returns a source with `sets[0]` replica sets that has run `statements`, and an empty cluster
/// with `sets[1]` of them.
fn pair_of(sets: [usize; 2], statements: &[&str]) -> Pair {
    let [mut source, mut copy] = sets.map(replica_sets);
    source.connect(0, CONN);
    copy.connect(0, CONN);
    copy.expect(0, CONN, &[("drop table account", "DROP TABLE")]);
    let mut pair = Pair::new(source, copy);
    statements.iter().chain([&PUBLISH]).for_each(|sql| pair.change_source(sql));
    pair
}

#[test]
fn no_instance_does_much_more_than_its_share_of_a_copy_between_four_replica_sets() {
    let create = "create table m (id int primary key, v int, pad text)";
    let insert = "insert into m select g, 0, repeat('x', 100) from generate_series(1, 20000) g";
    let mut pair = pair_of([4, 4], &[create, insert]);
    let total = "select 'total=' || sum(v) || '.' from m having count(*) = 20000";
    // A query of the tables would count as work.
    let finish = |pair: &mut Pair, phase: &str, wanted: &str| {
        (0..2_000).for_each(|_| pair.step());
        let shares = pair.take_largest_shares();
        println!("{phase}: {shares:?}");
        assert!(pair.ask_copy(total).contains(wanted), "{phase} is incomplete");
        assert!(shares.iter().all(|share| (25..=35).contains(share)), "{phase}: {shares:?}");
        pair.take_largest_shares();
    };
    pair.take_largest_shares();
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    finish(&mut pair, "the initial copy", "total=0.");

    // The work of the source's own statements does not count.
    pair.source.expect(0, CONN, &[("update m set v = 1", "UPDATE 20000")]);
    pair.take_largest_shares();
    finish(&mut pair, "a large transaction", "total=20000.");

    let updates = "do $$ begin for k in 1..2000 loop \
                   update m set v = 2 where id = k; commit; end loop; end $$";
    pair.source.query(0, CONN, updates);
    while !pair.source.is_ready(0, CONN) {
        pair.source.run(Duration::from_millis(100));
    }
    pair.take_largest_shares();
    finish(&mut pair, "small transactions", "total=22000.");
    pair.copy.check_stores();
}

const BALANCES: &str =
    "select 'sum=' || sum(balance) || ',' || (select sum(v) from g) || '.' from account";
const CREATE_GLOBAL: &str = "create table g (id int primary key, v int) distributed globally; \
                             insert into g values (1, 0)";

#[test]
fn readers_see_no_share_of_a_transaction_until_all_have_arrived() {
    let mut pair = pair_of([3, 2], &[CREATE_GLOBAL]);
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    pair.wait_for(BALANCES, "ERROR", "sum=100000,0.");
    pair.stalled = Some(1);
    pair.change_source("update account set balance = 101; update g set v = 1");
    (0..1_000).for_each(|_| pair.step());
    let batches = |at| pair.copy.state(at, |state| state.live_copy.shared_statement_count());
    assert!(batches(0) + batches(1) > 0, "the other shares should have been written");
    assert!(pair.ask_copy(BALANCES).contains("sum=100000,0."));
    pair.stalled = None;
    pair.wait_for(BALANCES, "sum=100000,0.", "sum=101000,1.");
    pair.copy.check_stores();
}

#[test]
fn changes_of_a_row_keep_their_order_when_its_bucket_moves() {
    let mut pair = pair_of([3, 2], &[CREATE_GLOBAL]);
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    pair.wait_for(BALANCES, "ERROR", "sum=100000,0.");
    let owner = |pair: &Pair| pair.source.state(0, |s| s.replicas.bucket_map.owner(bucket_of(1)));
    let freeze = "alter system set governor_move_buckets = false";
    pair.source.expect(0, CONN, &[(freeze, "ALTER SYSTEM")]);
    // The copy stands still, so that it finds the changes on both owners in one backlog.
    let increment = ("update account set balance = balance + 1 where id = 1", "UPDATE 1");
    for to in [GroupId(2), GroupId(3)] {
        if owner(&pair) != to {
            move_bucket(&mut pair.source, bucket_of(1), to);
        }
        pair.source.expect(0, CONN, &[increment]);
    }
    // The older change would arrive last if both were in one batch.
    pair.stalled = Some(1);
    (0..1_000).for_each(|_| pair.step());
    pair.stalled = None;
    pair.wait_for(BALANCES, "sum=10000", "sum=100002,0.");
}

#[test]
fn rows_take_a_detour_if_the_instances_of_the_source_cannot_be_reached() {
    let mut pair = pair_of([2, 2], &[CREATE_GLOBAL]);
    pair.has_direct_routes = false;
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    pair.wait_for(BALANCES, "ERROR", "sum=100000,0.");
    pair.change_source("delete from account where id > 500; update g set v = 1");
    pair.wait_for(BALANCES, "sum=100000,0.", "sum=50000,1.");

    assert!(pair.ask_copy("drop subscription standby").contains("DROP SUBSCRIPTION"));
    (0..2_000).for_each(|_| pair.step());
    assert!(pair.links.is_empty(), "connections outlast their subscription");
}

const TOTAL: &str = "select 'total=' || sum(v) || '.' from m";

/// Returns the statement that fills `table` with 60% of the memory of `sets` small replica sets.
fn load(table: &str, v: u32, sets: u8) -> String {
    let rows = format!("generate_series(1, 2400 * {sets}) g");
    format!("insert into {table} select g, {v}, repeat('x', 2000), g from {rows}")
}

/// Returns a source with the loaded table `m`, and its complete copy in `copy`, which has `sets`
/// replica sets with little memory.
fn pair_with_small_copy(source_sets: usize, mut copy: World, sets: u8) -> Pair {
    let mut source = replica_sets(source_sets);
    let create =
        "create table other (id int primary key, v int, pad text, u int) distributed by (id);
                  create table m (id int primary key, v int, pad text, u int, unique (id, u))
                  distributed by (id)";
    source.connect(0, CONN);
    copy.connect(0, CONN);
    let mut pair = Pair::new(source, copy);
    for sql in ["drop table account", create, &load("m", 0, sets), PUBLISH] {
        pair.change_source(sql);
    }
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    pair.wait_for(TOTAL, "ERROR", "total=0.");
    pair
}

#[test]
fn copy_stays_open_during_transactions_that_have_no_room_beside_the_old_rows() {
    for (source_sets, sets) in [(1, 1), (2, 3)] {
        let mut pair =
            pair_with_small_copy(source_sets, cluster_of(sets, 1, use_little_memory), sets);
        // With a slot, the copy compares each row with the stored one, and records its rewrites.
        let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
        assert!(pair.ask_copy(slot).contains("SELECT 1"));
        let swap = "alter table m rename to was; alter table other rename to m;
                    alter table was rename to other";
        let changes = [
            "update m set v = 1, u = -u; alter table m add note text".to_owned(),
            "alter table m alter v type bigint using 2, drop note".to_owned(),
            format!("delete from m; {}; {swap}", load("other", 3, sets)),
            format!("drop table m; {}; alter table other rename to m", load("other", 4, sets)),
        ];
        let total = |v: u32| format!("total={}.", v * 2_400 * u32::from(sets));
        for (v, change) in (0..).zip(changes) {
            pair.change_source(&change);
            pair.wait_for(TOTAL, &total(v), &total(v + 1));
        }
        pair.change_source(FUNCTIONS);
        pair.change_source("create index by_call on m (stored(id))");
        let built = "select 'n' || count(*) from pg_class where relname = 'by_call'";
        pair.wait_for(built, "n0", "n1");
        let search = "select 'n' || count(*) from m where stored(id) between -10 and -1";
        assert!(pair.ask_copy(search).contains("n10"));
        let errors = "select 'errors=' || apply_error_count || '.' from pg_stat_subscription_stats";
        assert!(pair.ask_copy(errors).contains("errors=0."));
        pair.copy.check_stores();
    }
}

#[test]
fn copy_that_crashes_and_loses_its_source_has_all_of_a_large_transaction_or_nothing() {
    let has_spilled: fn(&State) -> bool = |state| state.transactions.has_spilled_writes();
    let is_decided: fn(&State) -> bool = |state| {
        let is_durable = state.replicas.last_uncommitted_index().is_none();
        is_durable && state.replicas.shard.as_ref().unwrap().store.has_unapplied_writes()
    };
    for sets in [1, 3] {
        let mut pair = pair_with_small_copy(2, cluster_of(sets, 1, use_little_memory), sets);
        pair.source.query(0, CONN, "update m set v = 1");
        pair.source.run(Duration::from_secs(3));
        let updated = format!("total={}.", 2_400 * u32::from(sets));
        pair.copy.nodes[0].write_time = 5 * MS;
        for (is_due, total) in [(has_spilled, "total=0."), (is_decided, &*updated)] {
            pair.is_source_lost = false;
            let deadline = pair.copy.now + 60_000 * MS;
            while !pair.copy.state(0, is_due) {
                assert!(pair.copy.now < deadline);
                pair.step();
            }
            pair.lose_source_and_restart_copy();
            pair.wait_for(TOTAL, "ERROR", total);
        }
        pair.copy.check_stores();
    }
}

/// The progress row of release 0.2.
struct OldProgress {
    cursor: Option<Bytes>,
    stored: Option<OldBatches>,
}

struct OldBatches {
    attempt: u64,
    next_row: i32,
    end_row: i32,
    boundary: Option<Boundary>,
}

struct OldChunk {
    bytes: Bytes,
    is_last: bool,
}

wire_struct!(OldProgress { cursor, stored });
wire_struct!(OldBatches { attempt, next_row, end_row, boundary });
wire_struct!(OldChunk { bytes, is_last });

fn progress_owner(instance: &InstanceHandle) -> String {
    let catalog = instance.borrow().replicas.ring.as_ref().unwrap().state.catalog.clone();
    let oid = catalog.databases.subscriptions().next().unwrap().oid;
    format!("subscription {oid}")
}

/// Stores a batch that deletes the account 1 in the progress table, as release 0.2 did. If the
/// transaction `is_complete`, also closes the cluster.
async fn store_as_release_0_2(instance: InstanceHandle, is_complete: bool) -> SqlResult<()> {
    let catalog = instance.borrow().replicas.ring.as_ref().unwrap().state.catalog.clone();
    let table = catalog.tables.iter().find(|table| table.name == "account").unwrap();
    let key = key_encoding::primary_key(table, &[Datum::Int4(1)])?.into();
    let rows = vec![Row { bucket: bucket_of(1), key, is_delete: true, values: Bytes::new() }];
    let (shape, buckets) = (Shape::of(table), table.buckets());
    let message =
        StreamMessage::Rows(Rows { table: table.id, shape, buckets, is_fill: false, rows });
    let mut last = basalt_base::format::encode(&message);
    let first = last.split_to(10);

    let (owner, interrupt) = (progress_owner(&instance), &Interrupt::default());
    let mut applier = Applier::begin(&instance, interrupt, &owner);
    let OldProgress { cursor, .. } = protocol::decode(applier.position().await?.unwrap())?;
    applier.write_value(5, Some(&protocol::encode(&OldChunk { bytes: first, is_last: false })))?;
    applier.write_value(6, Some(&protocol::encode(&OldChunk { bytes: last, is_last: true })))?;
    let boundary = is_complete.then(|| Boundary {
        cursor: cursor.clone().unwrap(),
        stamp: Timestamp(0),
        is_consistent: true,
        is_current: false,
        copied_rows: 0,
        expected_rows: 0,
        clock_errors: Vec::new(),
    });
    let stored = Some(OldBatches { attempt: 1, next_row: 5, end_row: 7, boundary });
    applier.commit(&protocol::encode(&OldProgress { cursor, stored })).await?;
    if is_complete {
        let client = SlotClient { instance: &instance, pid: 0, interrupt };
        client.propose(SlotEntry::CloseCopy { source: "a transaction".into() }).await?;
    }
    Ok(())
}

#[test]
fn batches_that_release_0_2_has_stored_are_applied_without_the_source_or_discarded() {
    let mut pair = pair_of([1, 2], &[CREATE_GLOBAL]);
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    pair.wait_for(BALANCES, "ERROR", "sum=100000,0.");
    for (is_complete, sum) in [(false, "sum=100000,0."), (true, "sum=99900,0.")] {
        pair.lose_source_and_restart_copy();
        pair.run_in_copy(async move |instance| store_as_release_0_2(instance, is_complete).await);
        pair.lose_source_and_restart_copy();
        pair.wait_for(BALANCES, "57P03", sum);
        let rows = pair.run_in_copy(async |instance| {
            let (owner, interrupt) = (progress_owner(&instance), &Interrupt::default());
            let applier = Applier::begin(&instance, interrupt, &owner);
            let rows = [applier.read_value(5).await?, applier.read_value(6).await?];
            applier.roll_back();
            Ok(rows)
        });
        assert_eq!(rows, [None, None]);
    }
    pair.is_source_lost = false;
    pair.change_source("update g set v = 1");
    pair.wait_for(BALANCES, "sum=99900,0.", "sum=99900,1.");
}

#[test]
fn backlog_is_not_applied_as_one_transaction() {
    let mut pair = pair_of([1, 1], &["create table m (v int, pad text); insert into m values (0)"]);
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    pair.wait_for(TOTAL, "ERROR", "total=0.");
    let insert = ("insert into m values (1, repeat('x', 300000))", "INSERT 0 1");
    pair.source.expect(0, CONN, &[insert; 20]);
    let mut totals = BTreeSet::new();
    while !totals.iter().any(|total: &String| total.contains("total=20.")) {
        totals.insert(pair.ask_copy(TOTAL));
    }
    assert!(totals.len() > 4, "{totals:?}");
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

    let mut pair = Pair::new(source, copy);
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
    let insert = "insert into m values (1, 1), (2, 2), (3, 3), (4, 4), (5, 5)";
    source.connect(0, CONN);
    source.expect(0, CONN, &[(create, "CREATE"), (insert, "INSERT"), (PUBLISH, "CREATE")]);
    copy.add(1);
    copy.run(Duration::from_secs(2));
    copy.connect(0, CONN);
    let mut pair = Pair::new(source, copy);
    assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
    let total = "select 'total=' || sum(u) || '.' from m";
    pair.wait_for(total, "ERROR", "total=15.");
    let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
    assert!(pair.ask_copy(slot).contains("SELECT 1"));
    // The rows 1 and 2 swap their keys, row 4 takes that of row 3, and row 5 is independent.
    let change = "update m set u = (array[2, 1, 9, 3, 8])[id]; truncate account";
    pair.source.expect(0, CONN, &[(change, "TRUNCATE")]);
    pair.wait_for(total, "total=15.", "total=23.");
    let kinds = pair.ask_copy(
        "select '<' || string_agg(substring(data from ': (.)'), '') || '>'
         from pg_logical_slot_get_changes('s', null, null) where data like 'table%'",
    );
    assert!(kinds.contains("<TUDDDUIII>"), "{kinds}");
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

#[test]
fn copy_stops_when_its_source_has_gone_back_in_time() {
    for sets in [1, 2] {
        let mut pair = pair_of([sets, 1], &[CREATE_GLOBAL]);
        assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
        pair.wait_for(BALANCES, "ERROR", "sum=100000,0.");
        let old = Vec::from_iter(pair.source.nodes.iter().map(|node| node.disk.clone()));
        (0..1_000).for_each(|_| pair.step());
        pair.change_source("update g set v = 1");
        pair.wait_for(BALANCES, "sum=100000,0.", "sum=100000,1.");

        pair.lose_source_and_restart_copy();
        (0..sets).for_each(|at| reverts::revert(&mut pair.source, at, &old[at]));
        pair.source.run(Duration::from_secs(3));
        pair.source.connect(0, CONN);
        pair.change_source("delete from account where id > 500");
        pair.is_source_lost = false;
        let error = "select last_error from pg_stat_subscription_stats";
        pair.wait_for(error, "", "has never sent the position");
        assert!(pair.ask_copy(BALANCES).contains("sum=100000,1."));
    }
}

#[test]
fn copy_is_read_only_until_it_is_released_and_one_that_was_opened_says_so() {
    const DELETE: &str = "delete from account where id > 500";
    for is_opened in [false, true] {
        let mut pair = pair_of([1, 2], &[CREATE_GLOBAL]);
        // An earlier switchover leaves this setting behind.
        pair.ask_copy("alter system set read_only = off");
        assert!(pair.ask_copy(SUBSCRIBE).contains("CREATE SUBSCRIPTION"));
        pair.wait_for(BALANCES, "ERROR", "sum=100000,0.");
        for statement in [DELETE, "create table own ()", "truncate g"] {
            let response = pair.ask_copy(statement);
            assert!(response.contains("25006") && response.contains("live copy"), "{response}");
        }
        if is_opened {
            pair.ask_copy("alter system set read_only = off");
            assert!(pair.ask_copy(DELETE).contains("DELETE 500"));
        }
        let status = controls::ask(&mut pair.copy, Body::Status { request: 1 }).unwrap();
        assert_eq!(status.contains("was opened for writes"), is_opened, "{status}");
        assert!(pair.ask_copy("drop subscription standby").contains("DROP SUBSCRIPTION"));

        let mut pair = Pair::new(pair.copy, pair.source);
        pair.last_conn = ConnId(1_000);
        let response = pair.ask_copy(&format!("{SUBSCRIBE} with (copy_data = false)"));
        let expected = if is_opened { "may have different rows" } else { "CREATE SUBSCRIPTION" };
        assert!(response.contains(expected), "{response}");
        pair.change_source(DELETE);
    }
}
