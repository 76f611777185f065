//! Tests of restores of one database, into clusters that are in use.

use basalt_backup::restore::Selection;

use super::*;

impl Cluster {
    /// Restores the database `basalt` under `name`.
    fn restore_as(
        &mut self,
        store: &mut Store,
        name: &str,
        until: Option<Timestamp>,
    ) -> SqlResult<()> {
        let database =
            Some(Selection { source: "basalt".into(), name: name.into(), tables: Vec::new() });
        run_blocking(restore(
            self,
            store,
            &restore::Options { until, database, ..Default::default() },
        ))
        .map(drop)
    }

    /// Returns the [dump](Cluster::dump) of `database`, without OIDs.
    fn dump_of(&mut self, database: &str) -> String {
        self.connect("admin", database);
        let dump = self.dump();
        self.connect("admin", "basalt");
        without_oids(&dump)
    }
}

fn without_oids(dump: &str) -> String {
    let (relations, rows) = dump.split_once('\n').unwrap();
    let words = relations.split(' ').filter(|word| word.parse::<u32>().is_err());
    format!("{}\n{rows}", Vec::from_iter(words).join(" "))
}

/// Returns a cluster whose objects have the same OIDs as other objects in a [`source`].
fn busy_target(sets: usize) -> Cluster {
    let mut target = Cluster::empty(sets, 61);
    target.run(
        "create role other; create table own (id int primary key, n int); create role reader login;
         insert into own select g, 0 from generate_series(1, 20) g",
    );
    target
}

#[test]
fn database_is_restored_beside_others_that_are_being_written() {
    let (mut source, mut store) = (source(3), Store::new());
    source.run(
        "create role unrelated;
         create table app.task (id int primary key, tenant int) distributed by (tenant);
         insert into app.task select g, g % 7 from generate_series(1, 50) g;
         create table app.names (relation regclass primary key, role regrole, number oid);
         insert into app.names values ('app.log', 'reader', 'app.log'::regclass::oid);
         create table app.private (id int primary key); alter table app.private owner to reader;
         create policy own on app.task to reader using (tenant = 1);
         revoke connect on database basalt from public; grant create on database basalt to reader;
         alter database basalt set work_mem = '7MB'; comment on database basalt is 'shop'",
    );
    source.run("create database other");
    source.connect("admin", "other");
    source.run("create table elsewhere as select 7 as n; grant select on elsewhere to unrelated");
    source.connect("admin", "basalt");
    source.back_up(&mut store, Mode::Full).unwrap();
    let mut target = busy_target(2);
    let change = |n| format!("update own set n = n + 1; create table later_{n} (id int)");
    target.load = (0..10).map(change).collect();
    target.restore_as(&mut store, "shop", None).unwrap();
    assert_eq!(target.sql("select sum(n) from own"), "200");
    assert_eq!(target.dump_of("shop"), source.dump_of("basalt"));
    target.connect("admin", "shop");
    for (sql, expected) in [
        ("select balance from account where id = 617", "100"),
        ("select id from app.person where lower(email) = 'p8'", "8"),
        ("insert into app.person (email) values ('p7')", "23505"),
        ("select tenant from app.task where id = 9", "2"),
        ("insert into app.task values (9, 3)", "23505"),
        ("delete from account where id = 7", "23503"),
        ("insert into app.person (email) values ('new') returning id > 50", "t"),
        ("select count(*) from app.log", "51"),
        ("select role from app.names where relation = 'app.log'::regclass", "reader"),
        ("select relowner::regrole from pg_class where relname = 'private'", "reader"),
        ("select roles from pg_policies", "{reader}"),
        ("select obj_description('app.log'::regclass), current_setting('work_mem')", "lines 7MB"),
        (
            "select shobj_description(oid, 'pg_database') from pg_database where datname = 'shop'",
            "shop",
        ),
        ("select has_database_privilege('reader', 'shop', 'create')", "t"),
        ("select has_database_privilege('other', 'shop', 'connect')", "f"),
        ("select count(*) from pg_namespace where nspname = 'pg_replication'", "0"),
        ("select count(*) from pg_database where datname = 'other'", "0"),
        (
            "create type later as enum ('a'); select 'later'::regtype::oid > 'mood'::regtype::oid",
            "t",
        ),
        ("set role reader; select count(*) from app.happy", "50"),
        ("set role other; select count(*) from app.happy", "42501"),
    ] {
        assert_eq!(target.sql(sql), expected, "{sql}");
    }
    target.world.run(Duration::from_secs(2));
    target.world.check_stores();
}

#[test]
fn every_point_of_a_database_can_be_restored_into_its_own_cluster() {
    let (mut source, mut store) = (source(2), Store::new());
    source.run("create table app.code (id int primary key, text text)");
    source.run("insert into app.code values (1, '1'), (2, 'two'), (3, 'three')");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    for sql in [
        "update account set balance = balance + id % 3 - 1; delete from app.event where id % 2 = 0",
        "alter table account add column note text default 'n'; update account set note = 'x' where id < 9",
        "insert into app.event values (2, '2'); alter table app.event alter note type int using length(note)",
        "truncate app.country; insert into app.country values ('it'); create unique index on app.event (note, id)",
        "delete from app.code where id = 2; update app.code set text = '3' where id = 3",
        "create index on app.code ((text::int)); alter sequence app.person_id_seq restart with 500",
        "create table app.copy as select * from account; alter table app.copy add primary key (id)",
        "refresh materialized view app.total; alter table app.copy distributed globally",
        "drop table app.person cascade; drop table app.event",
    ] {
        source.run(sql);
        source.remember();
    }
    source.back_up(&mut store, Mode::Incremental).unwrap();
    for (number, (stamp, dump)) in source.history.clone().into_iter().enumerate() {
        let name = format!("state_{number}");
        source.restore_as(&mut store, &name, Some(stamp)).unwrap();
        assert_eq!(source.dump_of(&name), without_oids(&dump), "{name}");
    }
    source.world.check_stores();
    // The cluster's own backup has recorded the restores.
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = Cluster::empty(1, 7);
    target.restore(&mut store, None).unwrap();
    assert_eq!(target.dump_of("state_5"), source.dump_of("state_5"));
}

#[test]
fn refused_restore_of_a_database_changes_nothing() {
    let (mut source, mut store) = (source(1), Store::new());
    source.run("create role writer; create role idle; grant insert on app.log to writer");
    source.back_up(&mut store, Mode::Full).unwrap();
    let mut target = Cluster::empty(1, 7);
    let error = target.restore_as(&mut store, "basalt", None).unwrap_err();
    assert_eq!(error.state, SqlState::DuplicateDatabase);
    let error = target.restore_as(&mut store, "shop", None).unwrap_err();
    let detail = "Database \"basalt\" needs these roles: \"reader\", \"writer\".";
    assert_eq!(error.fields.detail.as_deref(), Some(detail), "{error}");
    let database =
        Some(Selection { source: "missing".into(), name: "shop".into(), tables: Vec::new() });
    let options = restore::Options { database, ..Default::default() };
    // The name is checked before any copied rows are read.
    let objects = store.len();
    store.retain(|name, _| !name.contains("rows-"));
    assert!(store.len() < objects);
    let error = run_blocking(restore(&mut target, &mut store, &options)).unwrap_err();
    assert_eq!(error.state, SqlState::InvalidCatalogName);
    assert_eq!(target.sql("select count(*) from pg_database"), "4");
}

#[test]
fn killed_restore_of_a_database_stays_closed_and_resumes() {
    let (mut source, mut store) = (source(2), Store::new());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.run("update account set balance = 7; delete from app.event");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let (mut target, mut was_closed) = (busy_target(2), false);
    for requests in 0.. {
        target.requests_left = requests;
        match target.restore_as(&mut store, "shop", None) {
            Err(error) if error.message == "killed" => {}
            // The last attempt may have been killed after it had finished.
            Err(error) if error.state == SqlState::DuplicateDatabase => break,
            done => {
                done.unwrap();
                break;
            }
        }
        if target.sql("select datallowconn from pg_database where datname = 'shop'") == "f" {
            was_closed = true;
            assert_eq!(target.sql("create database early template shop"), "55000");
            assert_eq!(target.sql("select count(*) from own"), "20");
            let conn = ConnId(1_000 + requests as u64);
            target.world.begin_login_with(0, conn, &[("database", "shop")]);
            target.world.run(Duration::from_millis(100));
            assert!(target.world.received(0, conn, "is being restored"));
        }
    }
    assert!(was_closed);
    assert_eq!(target.dump_of("shop"), source.dump_of("basalt"));
}

#[test]
fn interrupted_restore_of_a_database_refuses_late_rows_and_can_be_dropped() {
    let (mut source, mut store) = (source(1), Store::new());
    source.back_up(&mut store, Mode::Incremental).unwrap();
    source.run("delete from app.event");
    source.back_up(&mut store, Mode::Incremental).unwrap();
    let mut target = busy_target(1);
    target.restore_as(&mut store, "first", None).unwrap();
    // Kill the same restore before its last request, which would finish it.
    target.requests_left = usize::MAX - target.requests_left - 2;
    target.sent.clear();
    target.restore_as(&mut store, "second", None).unwrap_err();
    target.requests_left = usize::MAX;
    let is_load = |request: &Bytes| {
        let request = BackupRequest::decode(request.clone());
        matches!(request, Ok(BackupRequest::Database(protocol::DatabaseRequest::Load { .. })))
    };
    let load = target.sent.iter().find(|request| is_load(request)).unwrap().clone();
    let refused = run_blocking(target.execute(load)).unwrap_err();
    assert_eq!(refused.state, SqlState::SerializationFailure);
    target.run("drop database second");
    target.restore_as(&mut store, "second", None).unwrap();
    assert_eq!(target.dump_of("second"), source.dump_of("basalt"));
}

#[test]
fn restored_rows_do_not_expire_until_the_operator_resumes_expiry() {
    let (mut source, mut store) = (Cluster::empty(2, 61), Store::new());
    source.run(
        "create table s (id int primary key, ends timestamptz) with (expires_at = 'ends');
         create table child (id int references s on delete cascade);
         create table p (id int, ends timestamptz) partition by hash (id) with (expires_at = 'ends');
         create table p_all partition of p for values with (modulus 1, remainder 0);
         insert into s select g, now() + interval '20 s' from generate_series(1, 100) g;
         insert into child select id from s; insert into p table s",
    );
    source.back_up(&mut store, Mode::Full).unwrap();
    let counts_later = |cluster: &mut Cluster| {
        cluster.world.run(Duration::from_secs(30));
        cluster
            .sql("select (select count(*) from s), (select count(*) from child), count(*) from p")
    };
    assert_eq!(counts_later(&mut source), "0 0 0");

    source.restore_as(&mut store, "recovered", None).unwrap();
    source.run("insert into s values (1, now())");
    assert_eq!(counts_later(&mut source), "0 0 0", "the other databases are not paused");
    source.connect("admin", "recovered");
    assert_eq!(counts_later(&mut source), "100 100 100");
    let status = crate::controls::ask(&mut source.world, Body::Status { request: 1 }).unwrap();
    assert!(
        status.contains("expiry is paused in table public.p of database recovered"),
        "{status}"
    );
    source.run("alter table s reset (expiry_paused)");
    assert_eq!(counts_later(&mut source), "0 0 100");
    source.run("alter table p set (expiry_paused = off)");
    assert_eq!(counts_later(&mut source), "0 0 0");

    let mut target = Cluster::empty(1, 61);
    target.world.run(Duration::from_secs(30));
    target.restore(&mut store, None).unwrap();
    assert_eq!(counts_later(&mut target), "100 100 100");
    target.run("alter system reset expiry_paused");
    assert_eq!(counts_later(&mut target), "0 0 0");
}

#[test]
fn past_of_restored_tables_has_no_incomplete_state() {
    let (mut source, mut store) = (source(1), Store::new());
    source.back_up(&mut store, Mode::Full).unwrap();
    for database in ["basalt", "copy"] {
        let mut target = Cluster::empty(1, 7);
        let began = target.world.now;
        // The time that passes between the requests of the restore.
        target.load = vec!["select pg_sleep(0.2)".to_owned(); 100];
        if database == "copy" {
            target.run("create role reader");
            target.restore_as(&mut store, database, None).unwrap();
        } else {
            target.restore(&mut store, None).unwrap();
        }
        target.world.run(Duration::from_millis(500));
        target.connect("admin", database);
        let mut results = Vec::new();
        for at in (began..target.world.now).step_by(100 * MS as usize) {
            let time = archive::format_stamp(Timestamp::from_micros(EPOCH_US + at / 1_000));
            let count = format!("begin as of system time '{time}'; select count(*) from account");
            results.push(target.sql(&count));
            target.run("rollback");
        }
        results.dedup();
        assert_eq!(results, ["72000", "1000"], "{database}");
    }
}
