//! Tests of backups and restores, which run the real jobs between two clusters.

mod databases;
mod delegation;
mod histories;
mod tables;

use basalt_backup::archive::{self, Backup};
use basalt_backup::backup::{Mode, Options, back_up};
use basalt_backup::environment::{ObjectStore, Objects, Progress, Session, run_blocking};
use basalt_backup::protocol::{self, Request as BackupRequest, RestorePoint, STATEMENT};
use basalt_backup::restore::{self, restore};
use basalt_backup::tasks::Workers;
use basalt_base::{SqlError, SqlResult, SqlState, Timestamp};
use basalt_pgwire::Format;
use basalt_pgwire::client::{self, BindRequest, Client, ClientEvent, Login, Reply};
use bytes::BytesMut;

use super::distributed::replica_sets;
use super::world::TableKind;
use super::*;

type Store = BTreeMap<String, Bytes>;

/// Objects of every kind, in addition to the table `account`.
const SCHEMA: &str = "
    create type mood as enum ('low', 'high');
    create role reader login; create schema app; grant usage on schema app to reader;
    create table app.person (id serial primary key, email text unique, mood mood, account int references account);
    create index on app.person (lower(email));
    create table app.country (code text primary key) distributed globally;
    create table app.event (id int primary key, note text) using vinyl;
    create table app.log (line text);
    create function app.note() returns trigger language plpgsql as
        $$ begin insert into app.log values (new.email); return new; end $$;
    create trigger note after insert on app.person for each row execute function app.note();
    insert into app.person (email, mood, account) select 'p' || g, 'high', g from generate_series(1, 50) g;
    insert into app.country values ('de'), ('fr');
    insert into app.event select g, repeat('x', 40) from generate_series(1, 300) g;
    create materialized view app.total as select sum(balance) from account;
    create view app.happy as select email from app.person where mood = 'high';
    grant select on app.happy to reader; comment on table app.log is 'lines'";

/// A cluster with a superuser's session on its first instance.
struct Cluster {
    world: World,
    client: Client,
    conn: ConnId,
    /// Statements of which one runs before each request of a job.
    load: Vec<String>,
    /// The state after each of those statements, with its stamp.
    history: Vec<(Timestamp, String)>,
    /// The number of requests after which the response is lost and the job is killed.
    requests_left: usize,
    /// The requests that were meant for a certain instance, each with its address.
    directed: Vec<(String, Bytes)>,
    /// The size of the other requests and of their responses, in bytes.
    stream_bytes: usize,
    /// Those other requests.
    sent: Vec<Bytes>,
    hosts: delegation::Hosts,
}

impl Cluster {
    fn new(world: World) -> Cluster {
        let client = Client::new(Login { user: "admin", database: "", password: None, nonce: "" });
        let (load, history, directed, stream_bytes) = Default::default();
        let mut cluster = Cluster {
            world,
            client,
            conn: ConnId(100),
            load,
            history,
            directed,
            stream_bytes,
            requests_left: usize::MAX,
            sent: Vec::new(),
            hosts: Default::default(),
        };
        cluster.connect("admin", "basalt");
        cluster
    }

    /// Returns an empty cluster of `sets` replica sets that share `buckets` buckets.
    fn empty(sets: usize, buckets: u16) -> Cluster {
        let mut world = World::new();
        for _ in 0..sets {
            world.add_with(|config| config.limits.buckets = buckets);
            world.run(Duration::from_secs(1));
        }
        Cluster::new(world)
    }

    fn connect(&mut self, user: &str, database: &str) {
        self.conn.0 += 1;
        self.client = Client::new(Login { user, database, password: None, nonce: "" });
        self.world.accept(0, self.conn, ConnKind::Admin);
        self.exchange(|out| {
            client::startup_packet(out, 0, &[("user", user), ("database", database)])
        })
        .unwrap();
    }

    fn exchange(&mut self, write: impl FnOnce(&mut BytesMut)) -> SqlResult<Reply> {
        let mut out = BytesMut::new();
        write(&mut out);
        self.world.send(0, self.conn, out.to_vec());
        for _ in 0..60_000 {
            self.world.run(Duration::from_millis(1));
            self.hosts.serve(&mut self.world);
            let (output, _) = self.world.nodes[0].output.remove(&self.conn).unwrap_or_default();
            self.client.receive(output.into(), &mut out).unwrap();
            match self.client.event() {
                Some(
                    ClientEvent::Reply(Reply { error: Some(error), .. })
                    | ClientEvent::Closed(error),
                ) => {
                    return Err(SqlError::from(&error));
                }
                Some(ClientEvent::Reply(reply)) => return Ok(reply),
                Some(ClientEvent::Ready) => return Ok(Reply::default()),
                None => {}
            }
        }
        panic!("there is no response");
    }

    /// Runs `sql`, and returns all values of its results, or the SQLSTATE.
    fn sql(&mut self, sql: &str) -> String {
        let text = |value: &Option<Bytes>| {
            String::from_utf8_lossy(value.as_deref().unwrap_or(b"null")).into_owned()
        };
        match self.exchange(|out| client::query(out, sql)) {
            Ok(reply) => reply.rows().flatten().map(text).collect::<Vec<_>>().join(" "),
            Err(error) => error.state.code().to_owned(),
        }
    }

    fn run(&mut self, sql: &str) {
        self.exchange(|out| client::query(out, sql))
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Returns the relations, each with a digest of its rows if it has any.
    fn dump(&mut self) -> String {
        let relations = "from pg_class where oid >= 16384 and relpersistence <> 't' \
                         and relnamespace::regnamespace::text in ('public', 'app')";
        let mut dump =
            self.sql(&format!("select oid, relname, relkind, relacl {relations} order by 1"));
        let tables = self.sql(&format!(
            "select oid::regclass {relations} and relkind in ('r', 'm', 'v') order by oid"
        ));
        for table in tables.split_whitespace() {
            let rows = self.sql(&format!(
                "select count(*), md5(string_agg(t::text, '' order by t::text)) from {table} t"
            ));
            assert!(rows.contains(' '), "{table}: {rows}");
            dump += &format!("\n{table}: {rows}");
        }
        dump
    }

    /// Records the current state in the history.
    fn remember(&mut self) {
        let dump = self.dump();
        let stamp = archive::parse_time(&self.sql("select clock_timestamp()")).unwrap();
        self.history.push((stamp, dump));
    }

    fn back_up(&mut self, store: &mut Store, mode: Mode) -> SqlResult<Backup> {
        run_blocking(back_up(self, store, Options { mode, starts_over: false }))
    }

    fn restore(&mut self, store: &mut Store, until: Option<Timestamp>) -> SqlResult<RestorePoint> {
        run_blocking(restore(self, store, &restore::Options { until, ..Default::default() }))
    }

    fn slots(&self) -> usize {
        self.world.state(0, |state| state.replicas.ring.as_ref().unwrap().state.slots.by_name.len())
    }
}

impl Session for Cluster {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        self.stream_bytes += request.len();
        self.sent.push(request.clone());
        let response = self.execute_at("", request).await;
        self.directed.pop();
        response.inspect(|response| self.stream_bytes += response.len())
    }

    async fn execute_at(&mut self, address: &str, request: Bytes) -> SqlResult<Bytes> {
        self.directed.push((address.to_owned(), request.clone()));
        if let Some(sql) = self.load.pop() {
            self.run(&sql);
        }
        let (parameters, parameter_format, result_format) =
            (vec![Some(request)], Format::Binary, Format::Binary);
        let reply = self.exchange(|out| {
            client::parse(out, "", STATEMENT, &[]);
            client::bind(
                out,
                BindRequest { parameters, parameter_format, result_format, ..Default::default() },
            );
            client::execute(out, "", 0);
            client::sync(out);
        })?;
        self.requests_left =
            self.requests_left.checked_sub(1).ok_or_else(|| SqlError::internal("killed"))?;
        Ok(reply.rows().flatten().flatten().next().unwrap().clone())
    }

    async fn sleep(&mut self, time: Duration) {
        self.world.run(time);
    }

    fn report(&mut self, progress: Progress<'_>) {
        eprintln!("{progress:?}");
    }
}

/// Returns a cluster of `sets` replica sets with [`SCHEMA`].
fn source(sets: usize) -> Cluster {
    let mut source = Cluster::new(replica_sets(sets));
    source.run(SCHEMA);
    source
}

/// Adds a table that takes several batches to copy.
fn add_large_table(cluster: &mut Cluster) {
    cluster.run("create table large (id int primary key, code int unique, filler text)");
    cluster.run("insert into large select g, g, repeat('x', 8000) from generate_series(1, 500) g");
}

#[test]
fn restore_reproduces_a_cluster_in_another_topology() {
    let (mut source, mut store) = (source(3), Store::new());
    source.run("alter system set default_placement = home");
    source.run("create database other");
    source.connect("admin", "other");
    source.run("create table t as select 7 as n");
    source.connect("admin", "basalt");
    source.run("create temp table scratch as select 1");
    source.run("create table app.task (id int primary key, tenant int) distributed by (tenant)");
    source.run("insert into app.task select g, g % 7 from generate_series(1, 50) g");
    source.back_up(&mut store, Mode::Full).unwrap();
    assert_eq!(source.slots(), 0);
    let mut target = Cluster::empty(2, 61);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump(), source.dump());
    for (sql, expected) in [
        ("select balance from account where id = 617", "100"),
        ("select id from app.person where email = 'p7'", "7"),
        ("select id from app.person where lower(email) = 'p8'", "8"),
        ("insert into app.person (email) values ('p7')", "23505"),
        ("select tenant from app.task where id = 9", "2"),
        ("insert into app.task values (9, 3)", "23505"),
        ("delete from account where id = 7", "23503"),
        ("insert into app.person (email) values ('new') returning id > 50", "t"),
        ("select count(*) from app.log", "51"),
        ("select obj_description('app.log'::regclass)", "lines"),
        ("select count(*) from pg_class where relname = 'scratch'", "0"),
        ("create table later (id int); insert into later values (1) returning id", "1"),
        ("set role reader; select count(*) from app.happy", "50"),
        ("select * from app.person", "42501"),
    ] {
        assert_eq!(target.sql(sql), expected, "{sql}");
    }
    target.connect("admin", "other");
    assert_eq!(target.sql("table t"), "7");
    assert_eq!(target.restore(&mut store, None).unwrap_err().message, "the cluster is not empty");
    target.world.run(Duration::from_secs(2));
    target.world.check_stores();
}

#[test]
fn rows_that_do_not_compress_are_restored() {
    let (mut from, mut store) = (Cluster::empty(1, 30), Store::new());
    from.run(
        "create table noise (id int primary key, v bytea);
         insert into noise select g, (select string_agg(sha512((g || '.' || n)::bytea), '')
                                      from generate_series(1, 16) n)
         from generate_series(1, 200) g",
    );
    from.back_up(&mut store, Mode::Full).unwrap();
    // The rows are one run of literals, whose length begins with these bytes.
    let is_literal =
        |object: &Bytes| object[21..].starts_with(&[0xf0, 0xff, 0xff, 0xff, 0xff, 0xff]);
    assert_eq!(store.values().filter(|object| is_literal(object)).count(), 1);
    let mut to = Cluster::empty(1, 30);
    to.restore(&mut store, None).unwrap();
    let digest = "select md5(string_agg(v, '' order by id)) from noise";
    assert_eq!(to.sql(digest), from.sql(digest));
}

#[test]
fn rows_are_transferred_by_the_leaders_that_own_them() {
    let (mut source, mut store) = (source(3), Store::new());
    add_large_table(&mut source);
    source.back_up(&mut store, Mode::Full).unwrap();
    let mut target = Cluster::empty(3, source.world.nodes[0].config.limits.buckets);
    target.world.run(Duration::from_secs(10));
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump(), source.dump());
    for cluster in [&source, &target] {
        let mut addresses = Vec::from_iter(cluster.directed.iter().map(|(address, _)| &**address));
        addresses.retain(|address| !address.is_empty());
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses, ["i1:4327", "i2:4327", "i3:4327"]);
        // The rows have 4 MB.
        assert!(cluster.stream_bytes < 40_000, "{} bytes", cluster.stream_bytes);
    }
}

#[test]
fn late_load_does_not_undo_later_transactions() {
    let (mut source, mut store) = (source(2), Store::new());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.run("update account set balance = 7; delete from app.event");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = Cluster::empty(2, 10);
    target.restore(&mut store, None).unwrap();
    // Kill the same restore of another cluster before its last request, which would finish it.
    let requests = usize::MAX - target.requests_left;
    let mut target = Cluster { requests_left: requests - 2, ..Cluster::empty(2, 10) };
    target.restore(&mut store, None).unwrap_err();
    target.requests_left = usize::MAX;
    assert_eq!(target.directed.len(), 2);
    for (_, load) in target.directed.clone() {
        let refused = run_blocking(target.execute(load)).unwrap_err();
        assert_eq!(refused.state, SqlState::SerializationFailure);
    }
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump(), source.dump());
}

/// A consumer that times out asks for the same batch again, so a backlog that takes many round
/// trips must arrive in several batches even if it fits in one.
#[test]
fn slow_feed_ends_a_batch_before_it_is_full() {
    let (mut source, slot) = (Cluster::new(replica_sets(2)), "slow".to_owned());
    source.run("create table wide (id int primary key, filler text) distributed globally");
    let create = BackupRequest::CreateSlot { slot: slot.clone() };
    run_blocking(source.execute(create.encode())).unwrap();
    for id in 0..100 {
        source.run(&format!("insert into wide values ({id}, repeat('x', 8000))"));
    }
    source.world.latency = 30 * MS;
    let (from, copier) = (protocol::Start::Changes, protocol::Copier::Source);
    let mut read = protocol::Read { slot, from, part: 0, confirmed: Timestamp(0), copier };
    let mut sizes = Vec::new();
    while sizes.iter().sum::<usize>() < 800_000 {
        assert!(sizes.len() < 20, "the stream lacks rows: {sizes:?}");
        let response = run_blocking(source.execute(BackupRequest::Read(read.clone()).encode()));
        let batch: protocol::Batch = protocol::decode(response.unwrap()).unwrap();
        sizes.push(batch.changes.len());
        read.from = protocol::Start::After(batch.end.expect("no transaction is split").cursor);
    }
    assert!(sizes.iter().all(|size| *size < 800_000), "{sizes:?}");
}

/// A cluster in which a session on another instance also executes each `Apply`, as if the job had
/// lost its connection and repeated the request.
struct RepeatingCluster(Cluster);

impl<O: ObjectStore> Workers<O> for RepeatingCluster {}

impl Session for RepeatingCluster {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        let (cluster, other) = (&mut self.0, ConnId(1));
        if !matches!(BackupRequest::decode(request.clone()), Ok(BackupRequest::Apply(_))) {
            return cluster.execute(request).await;
        }
        let hex = Vec::from_iter(request.iter().map(|byte| format!("{byte:02x}"))).concat();
        let world = &mut cluster.world;
        world.query(1, other, &format!("select basalt_replicate('\\x{hex}')"));
        // Let the other session check its position, and stop it before it opens a draft.
        let opens_draft = |(_, event): &(usize, Event<Msg>)| {
            let Event::Peer { msg, .. } = event else { return false };
            matches!(msg.body(), Body::Request(Request { kind: RequestKind::Ring { .. }, .. }))
        };
        while !world.is_ready(1, other) && !world.delayed.iter().any(opens_draft) {
            world.deliver_delayed();
            world.nodes[1].delay_requests_to = Some(0);
            world.run(Duration::from_millis(1));
        }
        if world.is_ready(1, other) {
            world.deliver_delayed();
        }
        let response = cluster.execute(request).await;
        cluster.world.deliver_delayed();
        cluster.world.run(Duration::from_secs(2));
        assert!(cluster.world.is_ready(1, other));
        assert!(!cluster.world.received(1, other, "C55000"), "the error is not retryable");
        response
    }

    async fn sleep(&mut self, time: Duration) {
        self.0.world.run(time);
    }

    fn report(&mut self, _: Progress<'_>) {}
}

#[test]
fn overtaken_attempt_to_restore_a_schema_change_can_be_retried() {
    let (mut source, mut store) = (source(1), Store::new());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.run("alter table app.log add column level int");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = RepeatingCluster(Cluster::empty(2, 10));
    target.0.world.connect(1, ConnId(1));
    run_blocking(restore(&mut target, &mut store, &restore::Options::default())).unwrap();
    assert_eq!(target.0.dump(), source.dump());
}

#[test]
fn every_point_of_an_incremental_backup_can_be_restored() {
    let (mut source, mut store) = (source(2), Store::new());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    for sql in [
        "update account set balance = balance + id % 3 - 1; delete from app.event where id % 2 = 0",
        "alter table account add column note text default 'n'; update account set note = 'x' where id < 9",
        "insert into app.event values (2, '2'); alter table app.event alter note type int using length(note)",
        "truncate app.country; insert into app.country values ('it'); create unique index on app.event (note, id)",
        "create table app.copy as select * from account; alter table app.copy add primary key (id)",
        "refresh materialized view app.total; alter table app.copy distributed globally",
        "create type pair as (a int); create table app.pairs as select row(1)::pair",
        "alter type pair add attribute b int",
        "drop table app.person cascade; drop table app.event",
    ] {
        source.run(sql);
        source.remember();
    }
    let backup = source.back_up(&mut store, Mode::Incremental).unwrap();
    for (stamp, dump) in source.history {
        let mut target = Cluster::empty(1, 7);
        target.restore(&mut store, Some(stamp)).unwrap();
        assert_eq!(target.dump(), dump, "as of {}", archive::format_stamp(stamp));
    }
    for outside in [backup.earliest.unwrap().0 - 1, backup.latest().unwrap().0 + 1] {
        let refused =
            Cluster::empty(1, 7).restore(&mut store, Some(Timestamp(outside))).unwrap_err();
        assert!(refused.message.starts_with("no backup covers"), "{refused}");
    }
}

#[test]
fn a_dropped_database_can_be_restored_from_a_backup_that_was_connected_to_it() {
    let (mut source, mut store) = (source(1), Store::new());
    source.run("create database other");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.run("update account set balance = 7");
    source.remember();
    source.connect("admin", "other");
    source.run("drop database basalt with (force)");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let (stamp, dump) = source.history.pop().unwrap();
    let mut target = Cluster::empty(1, 7);
    target.restore(&mut store, Some(stamp)).unwrap();
    assert_eq!(target.dump(), dump);
}

#[test]
fn copy_becomes_consistent_after_the_wall_clock_is_set_back() {
    let mut source = Cluster::empty(1, 7);
    source.run("create table t as select 7 as n");
    let slot = "standby".to_owned();
    let create = BackupRequest::CreateSlot { slot: slot.clone() };
    run_blocking(source.execute(create.encode())).unwrap();
    let mut read = protocol::Read {
        slot,
        from: protocol::Start::Copy,
        part: 0,
        confirmed: Timestamp(0),
        copier: protocol::Copier::Source,
    };
    for _ in 0..10 {
        let request = BackupRequest::Read(read.clone()).encode();
        let response = run_blocking(source.execute(request)).unwrap();
        let batch: protocol::Batch = protocol::decode(response).unwrap();
        let end = batch.end.unwrap();
        if end.is_consistent {
            assert!(end.copied_rows > 0);
            return;
        }
        if end.copied_rows > 0 {
            source.world.nodes[0].clock_offset_us = -3_600_000_000;
        }
        read.from = protocol::Start::After(end.cursor);
    }
    panic!("the feed does not reach the clock of the copied rows");
}

#[test]
fn copy_is_consistent_while_rows_and_definitions_change() {
    let (mut source, mut store) = (source(2), Store::new());
    add_large_table(&mut source);
    let changes = [
        "update large set code = -code where id % 7 = 0",
        "delete from large where id % 11 = 0",
        "alter table large add column extra int default 5",
        "update large set code = code + 1000 where id % 5 = 0",
        "truncate app.event",
        "create index on large (extra)",
        "alter table large drop column extra, alter code type bigint",
    ];
    source.load = ["select"; 3].iter().chain(&changes).rev().map(|sql| (*sql).to_owned()).collect();
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.back_up(&mut store, Mode::Incremental).unwrap();
    assert!(source.load.is_empty());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = Cluster::empty(2, 10);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump(), source.dump());
    assert_eq!(target.sql("select id from large where code = -7"), "7");
    assert_eq!(target.sql("insert into large values (1007, 7) returning code"), "7");
}

#[test]
fn killed_jobs_resume() {
    let (mut source, mut store) = (source(2), Store::new());
    add_large_table(&mut source);
    let mut target = Cluster::empty(2, 10);
    let resume = |cluster: &mut Cluster, job: &mut dyn FnMut(&mut Cluster) -> SqlResult<()>| {
        for requests in 0.. {
            cluster.requests_left = requests;
            match job(cluster) {
                Err(error) if error.message == "killed" => {}
                done => return done,
            }
        }
        unreachable!()
    };
    resume(&mut source, &mut |source| source.back_up(&mut store, Mode::Incremental).map(drop))
        .unwrap();
    source.run("update large set filler = repeat('y', 8000)");
    resume(&mut source, &mut |source| source.back_up(&mut store, Mode::Incremental).map(drop))
        .unwrap();
    assert_eq!((run_blocking(archive::list(&mut store)).unwrap().len(), source.slots()), (1, 1));
    let mut was_closed = false;
    let restored = resume(&mut target, &mut |target| {
        if target.sql("select pg_is_in_recovery()") == "t" {
            was_closed |= target.sql("select count(*) from account") == "57P03";
            assert_eq!(target.sql("select count(restoring_from) from basalt_stat_backup"), "1");
            assert_eq!(target.sql("create table early (id int)"), "57P03");
            let health = |s: &State| s.inspect(basalt_runtime::Inspect::Health);
            let mut all = (0..target.world.nodes.len()).map(|at| target.world.state(at, health));
            assert!(all.any(|health| health.contains("the restore to finish")));
        }
        target.restore(&mut store, None).map(drop)
    });
    // The last attempt may have been killed after it had finished.
    assert!(
        restored.is_ok()
            || restored.is_err_and(|error| error.message == "the cluster is not empty")
    );
    assert!(was_closed);
    assert_eq!(target.dump(), source.dump());
}

#[test]
fn damaged_backup_is_refused_before_anything_is_written() {
    let (mut source, mut intact) = (source(1), Store::new());
    source.back_up(&mut intact, Mode::Full).unwrap();
    let mut target = Cluster::empty(1, 7);
    for (name, object) in intact.iter().filter(|(name, _)| !name.ends_with("closed")) {
        let mut flipped = object.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        let other = intact.iter().find(|(other, _)| *other != name).unwrap().1.clone();
        for damage in
            [None, Some(flipped.into()), Some(object.slice(..object.len() / 2)), Some(other)]
        {
            let mut store = intact.clone();
            store.remove(name);
            store.extend(damage.map(|damage| (name.clone(), damage)));
            let refused = target.restore(&mut store, None).unwrap_err();
            assert_eq!(refused.state, SqlState::DataCorrupted, "{name}: {refused}");
        }
    }
    assert_eq!(target.sql("select pg_is_in_recovery()"), "f");
    target.restore(&mut intact, None).unwrap();
}

#[test]
fn new_backup_replaces_one_whose_slot_exceeded_the_limit() {
    let (mut source, mut store) = (source(1), Store::new());
    source.run("alter system set max_slot_wal_keep_size = 1");
    let first = source.back_up(&mut store, Mode::Incremental).unwrap();
    add_large_table(&mut source);
    source.run("select pg_sleep(1)");
    source.run("update large set code = -code where id = 1");
    source.run("select pg_sleep(2)");
    let second = source.back_up(&mut store, Mode::Incremental).unwrap();
    assert_ne!(first.id, second.id);
    assert_eq!(source.slots(), 1);
    let mut target = Cluster::empty(1, 7);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump(), source.dump());
}

#[test]
fn starting_over_leaves_no_gap_and_pruning_keeps_the_newest() {
    let (mut source, mut store) = (source(1), Store::new());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let options = Options { mode: Mode::Incremental, starts_over: true };
    let open = run_blocking(back_up(&mut source, &mut store, options)).unwrap();
    let newest = source.back_up(&mut store, Mode::Full).unwrap();
    let backups = run_blocking(archive::list(&mut store)).unwrap();
    assert!(backups[0].is_closed && backups[0].latest() >= backups[1].earliest);
    assert_eq!(source.slots(), 1);
    assert!(archive::expired(&backups, 3).is_empty());
    let mut mixed = backups.clone();
    mixed[0].origin.cluster = uuid::Uuid::max();
    assert!(archive::expired(&mixed, 1).is_empty(), "each cluster keeps its own backups");
    for expired in archive::expired(&backups, 1) {
        run_blocking(expired.delete(&mut store)).unwrap();
    }
    store.insert(format!("{}/closed", backups[0].id), Bytes::new());
    let left = run_blocking(archive::list(&mut store)).unwrap().into_iter().map(|backup| backup.id);
    assert_eq!(Vec::from_iter(left), [open.id, newest.id]);
}

/// A store whose first listing shows an `earlier` state, as if another job had written since.
struct Overtaken {
    earlier: Option<Store>,
    store: Store,
}

impl Objects for Overtaken {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        self.store.create(name, contents).await
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        Objects::get(&mut self.store, name).await
    }
}

impl ObjectStore for Overtaken {
    async fn folders(&mut self) -> SqlResult<Vec<String>> {
        self.store.folders().await
    }

    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>> {
        match self.earlier.take() {
            Some(mut earlier) => earlier.files(folder).await,
            None => self.store.files(folder).await,
        }
    }

    async fn delete(&mut self, name: &str) -> SqlResult<()> {
        self.store.delete(name).await
    }
}

/// A store that overwrites objects, and fails to delete a missing one.
struct Unconditional(Store);

impl Objects for Unconditional {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        self.0.insert(name.to_owned(), contents);
        Ok(true)
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        Objects::get(&mut self.0, name).await
    }
}

impl ObjectStore for Unconditional {
    async fn folders(&mut self) -> SqlResult<Vec<String>> {
        self.0.folders().await
    }

    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>> {
        self.0.files(folder).await
    }

    async fn delete(&mut self, name: &str) -> SqlResult<()> {
        self.0.remove(name).map(drop).ok_or_else(|| SqlError::new(SqlState::IoError, "no such key"))
    }
}

#[test]
fn store_without_conditional_writes_is_detected_and_can_be_pruned() {
    let (mut source, mut store) = (source(1), Store::new());
    assert_eq!(run_blocking(archive::has_conditional_writes(&mut store, "a")), Ok(true));
    let backup = source.back_up(&mut store, Mode::Full).unwrap();
    let mut store = Unconditional(store);
    assert_eq!(run_blocking(archive::has_conditional_writes(&mut store, "b")), Ok(false));
    run_blocking(backup.delete(&mut store)).unwrap();
    assert_eq!(store.0, Store::new());
}

#[test]
fn job_that_another_has_overtaken_leaves_no_gap() {
    for starts_over in [true, false] {
        let (mut source, mut store) = (source(1), Store::new());
        source.back_up(&mut store, Mode::Incremental).unwrap();
        let earlier = Some(store.clone());
        source.run("insert into app.log values ('later')");
        source.back_up(&mut store, Mode::Incremental).unwrap();
        source.run("select pg_sleep(1)");
        let mut store = Overtaken { earlier, store };
        let options = Options { mode: Mode::Incremental, starts_over };
        let newest = run_blocking(back_up(&mut source, &mut store, options)).unwrap();
        let backups = run_blocking(archive::list(&mut store)).unwrap();
        assert_eq!(backups.len(), 1 + usize::from(starts_over));
        assert!(backups[0].latest() >= newest.earliest);
    }
}

#[test]
fn pruning_keeps_the_latest_state_until_its_replacement_is_complete() {
    let (mut source, mut store) = (source(1), Store::new());
    for mode in [Mode::Incremental, Mode::Full, Mode::Incremental] {
        source.run("insert into app.log values ('later')");
        source.back_up(&mut store, mode).unwrap();
    }
    source.run("select pg_sleep(1)");
    source.requests_left = 1;
    let options = Options { mode: Mode::Incremental, starts_over: true };
    run_blocking(back_up(&mut source, &mut store, options)).unwrap_err();
    let mut backups = run_blocking(archive::list(&mut store)).unwrap();
    assert!(backups[0].latest() > backups[1].latest() && backups[2].earliest.is_none());
    assert!(archive::expired(&backups, 1).is_empty());
    backups[0].is_closed = true;
    assert!(archive::expired(&backups, 1).is_empty(), "it has only lost its slot");
}

#[test]
fn invalid_and_unauthorized_requests_are_refused() {
    let mut cluster = source(1);
    let state =
        |cluster: &mut Cluster, request| run_blocking(cluster.execute(request)).unwrap_err().state;
    assert_eq!(state(&mut cluster, Bytes::new()), SqlState::ProtocolViolation);
    assert_eq!(state(&mut cluster, vec![1, 99].into()), SqlState::ProtocolViolation);
    assert_eq!(state(&mut cluster, vec![99, 0].into()), SqlState::FeatureNotSupported);
    let point = RestorePoint { backup: "b".into(), until: Timestamp::MAX };
    let (position, changes) = Default::default();
    let apply = protocol::Apply { point: point.clone(), expected: None, position, changes };
    for request in [BackupRequest::BeginRestore(point), BackupRequest::Apply(apply)] {
        assert_eq!(state(&mut cluster, request.encode()), SqlState::ObjectNotInPrerequisiteState);
    }
    cluster.run("set role reader");
    assert_eq!(
        state(&mut cluster, BackupRequest::Describe.encode()),
        SqlState::InsufficientPrivilege
    );
}

#[test]
fn restore_repeats_concurrent_index_builds_and_keeps_an_invalid_index() {
    let (mut source, mut store) = (Cluster::new(replica_sets(3)), Store::new());
    source.run("create table t (id int primary key, k int) distributed by (id)");
    source.run("insert into t select g, g from generate_series(1, 100) g");
    let failing = "create unique index unchecked on twin ((1000 / (k - 7)))";
    super::concurrent_indexes::leave_invalid(&mut source.world, source.conn, failing);
    source.connect("admin", "basalt");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.run("create unique index concurrently on t (k)");
    assert_eq!(source.sql("create unique index concurrently on t ((k / 2))"), "23505");
    source.run("delete from t where k = 7");
    source.run(super::concurrent_indexes::FUNCTIONS);
    source.run("create table u as table t");
    source.run("create unique index concurrently on u (stored(k))");
    source.run("create index on t (stored(id))");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = Cluster::empty(2, 61);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.sql("select id from u where stored(k) = -9"), "9");
    assert_eq!(target.sql("select k from t where stored(id) = -9"), "9");
    assert_eq!(target.dump(), source.dump());
    let invalid = "select indexrelid::regclass from pg_index where not indisvalid";
    assert_eq!(target.sql(invalid), "unchecked");
    assert_eq!(super::placement::audit(&mut target.world), 2);
}

/// Returns a cluster and its backup, after the clock of its first instance has been a day ahead for
/// a while. The history has the states before and after that.
fn backup_after_a_clock_jump(sets: usize) -> (Cluster, Store) {
    backup_after_a_jump_at(Cluster::empty(sets, 60), 0, TableKind::Sharded)
}

/// Like [`backup_after_a_clock_jump`], for the clock of node `at` and a table of this `kind`.
fn backup_after_a_jump_at(mut source: Cluster, at: usize, kind: TableKind) -> (Cluster, Store) {
    let mut store = Store::new();
    for statement in kind.statements("t (id int primary key)") {
        source.run(&statement);
    }
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.world.run(Duration::from_secs(1));
    source.remember();
    source.world.nodes[at].clock_offset_us = super::clocks::DAY_US;
    source.world.run(Duration::from_secs(1));
    source.run("insert into t select generate_series(1, 10)");
    source.world.nodes[at].clock_offset_us = 0;
    source.world.run(Duration::from_secs(1));
    source.run("insert into t select generate_series(11, 100)");
    source.remember();
    source.world.run(Duration::from_secs(1));
    source.run("delete from t");
    (source, store)
}

#[test]
fn one_wrong_clock_does_not_affect_a_restore_to_a_time() {
    use TableKind::{Cold, Home, Sharded};
    for (sets, factor, at, kind) in
        [(2, 1, 0, Sharded), (2, 1, 1, Cold), (2, 1, 0, Home), (1, 3, 0, Cold), (1, 3, 2, Sharded)]
    {
        let source = Cluster::new(super::world::cluster_of(sets, factor, |_| {}));
        let (mut source, mut store) = backup_after_a_jump_at(source, at, kind);
        source.back_up(&mut store, Mode::Incremental).unwrap();
        let mut target = Cluster::empty(1, 60);
        target.restore(&mut store, Some(source.history[1].0)).unwrap();
        assert_eq!(target.sql("select count(*) from t"), "100", "{kind:?}, node {at}");
    }
}

#[test]
fn restored_sequence_is_not_behind_its_rows_although_the_clocks_are_skewed() {
    let (mut source, mut store) = (Cluster::new(replica_sets(2)), Store::new());
    // Some of the sequences are on the replica set with the faster clock.
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        source.run(&format!("create table {name} (id serial primary key)"));
    }
    source.world.nodes[1].clock_offset_us = 400_000;
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut times = Vec::new();
    for name in names {
        source.world.run(Duration::from_secs(1));
        for _ in 0..4 {
            source.run(&format!("insert into {name} default values"));
            source.run(&format!("select nextval('{name}_id_seq')"));
            source.run(&format!("insert into {name} values (lastval())"));
        }
        times.push(archive::parse_time(&source.sql("select clock_timestamp()")).unwrap());
    }
    source.world.run(Duration::from_secs(1));
    source.back_up(&mut store, Mode::Incremental).unwrap();
    for (name, until) in names.into_iter().zip(times) {
        let mut target = Cluster::empty(1, 7);
        target.restore(&mut store, Some(until)).unwrap();
        let next = format!("select nextval('{name}_id_seq') > coalesce(max(id), 0) from {name}");
        assert_eq!(target.sql(&next), "t", "{name}");
    }
}

#[test]
fn restore_refuses_the_times_that_the_only_clock_has_spoiled() {
    let (mut source, mut store) = backup_after_a_clock_jump(1);
    let status = super::controls::ask(&mut source.world, Body::Status { request: 1 }).unwrap();
    assert!(status.contains("s in the future, because the clock was ahead"), "{status}");
    source.run("insert into t values (1)");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let recorded = |state: &State| state.replicas.ring.as_ref().unwrap().state.slots.last_backup;
    assert!(
        source.world.state(0, recorded).unwrap().micros() <= EPOCH_US + source.world.now / 1_000
    );
    let after = source.history[1].0;
    let during = basalt_base::Timestamp::from_micros(after.micros() - 1_100_000);
    for (spoiled, until, rows) in [(after, None, "1"), (during, Some(source.history[0].0), "0")] {
        let mut target = Cluster::empty(1, 60);
        let error = target.restore(&mut store, Some(spoiled)).unwrap_err();
        assert!(error.message.contains("clock had been wrong"), "{error}");
        target.restore(&mut store, until).unwrap();
        assert_eq!(target.sql("select count(*) from t"), rows);
    }
}

#[test]
fn restore_refuses_a_spoiled_time_that_only_a_later_backup_knows_of() {
    let (mut source, mut store) = (Cluster::empty(1, 60), Store::new());
    source.run("create table t (id int primary key)");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.world.nodes[0].clock_offset_us = super::clocks::DAY_US;
    source.world.run(Duration::from_secs(1));
    source.run("insert into t values (1)");
    // This backup now seems to cover the whole next day.
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.world.nodes[0].clock_offset_us = 0;
    source.world.run(Duration::from_secs(1));
    source.remember();
    source.back_up(&mut store, Mode::Full).unwrap();
    let error = Cluster::empty(1, 60).restore(&mut store, Some(source.history[0].0)).unwrap_err();
    assert!(error.message.contains("clock had been wrong"), "{error}");
}

#[test]
fn backups_get_ascending_ids_while_the_stamps_stand_still() {
    let (mut source, mut store) = backup_after_a_clock_jump(1);
    let mut newest = String::new();
    for (row, mode) in [[Mode::Full; 3], [Mode::Incremental; 3]].concat().into_iter().enumerate() {
        source.run(&format!("insert into t values ({row})"));
        let options = Options { mode, starts_over: true };
        let id = run_blocking(back_up(&mut source, &mut store, options)).unwrap().id;
        assert!(id > newest, "{id} after {newest}");
        newest = id;
    }
    let mut target = Cluster::empty(1, 60);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.sql("select count(*) from t"), "6");
}
