//! Tests of `CREATE INDEX CONCURRENTLY` for indexes that existing rows can violate or must store.

use basalt_base::{CatalogVersion, Timestamp, TransactionId};
use basalt_catalog::ddl::{
    CreateIndexRequest, DdlRequest, IndexExpression, IndexKeyRequest, IndexStage,
};
use basalt_catalog::roles::ADMIN;
use basalt_cluster::RingEntry;
use basalt_cluster::draft::Change;
use basalt_cluster::draft_registry::{DraftCommit, DraftEntry};
use basalt_types::schema::TableDef;

use super::placement::audit;
use super::*;

const DDL: ConnId = ConnId(7);
const WRITER: ConnId = ConnId(8);
const IDLE: ConnId = ConnId(9);
const CREATE: &str = "create unique index concurrently by_k on t (k)";
const STATE: &str = "select 'is ' || coalesce(min(indisvalid::text), 'absent') from pg_index
                     where indexrelid = to_regclass('by_k')";

/// Functions that negate their argument. Storage cannot compute the last, because the text of a
/// `float8` depends on a setting.
pub(super) const FUNCTIONS: &str = "
    create or replace function in_sql(k int) returns int immutable language sql as 'select -k';
    create or replace function in_plpgsql(k int) returns int immutable language plpgsql
        as 'begin return -k; end';
    create or replace function stored(k int) returns int immutable language plpgsql
        as 'begin k := -k; return k; end'";

/// Tables in which the index on `k` is global, cold, local, replicated, and that of a partition.
const TABLES: [&str; 5] = [
    "t (id int primary key, k int, v int) distributed by (id)",
    "t (id int primary key, k int, v int) using vinyl distributed by (id)",
    "t (id int, k int, v int) distributed by (k)",
    "t (id int primary key, k int, v int) distributed globally",
    "p (id int primary key, k int, v int) partition by range (id);
     create table t partition of p default",
];

/// Runs `test` for each of `tables` with 200 rows, on one replica set and on three.
fn for_each_table(tables: &[&str], test: impl Fn(&mut World)) {
    for count in [1, 3] {
        let mut world = distributed::replica_sets(count);
        for conn in [DDL, WRITER, IDLE] {
            world.connect(0, conn);
        }
        for table in tables {
            eprintln!("{table} on {count} replica sets");
            let setup = format!(
                "drop table if exists t; create table {table};
                 insert into t select g, g, 0 from generate_series(1, 200) g"
            );
            world.expect(0, DDL, &[(&setup, "INSERT 0 200")]);
            test(&mut world);
            audit(&mut world);
            world.check_stores();
        }
    }
}

/// Starts `create`, which must then wait for a transaction on `IDLE` that has run `write`.
fn start_behind(world: &mut World, write: &str, create: &str) {
    let begin = format!("begin isolation level read committed; {write}; select 'open'");
    world.expect(0, IDLE, &[(&begin, "open")]);
    world.query(0, DDL, create);
    world.run(Duration::from_millis(300));
    assert!(!world.is_ready(0, DDL), "{:?}", world.response(0, DDL));
}

/// Returns the request that gives `t` the only index of `twin`, which has one key.
fn request_like(twin: &TableDef) -> CreateIndexRequest {
    let index = &twin.indexes[0];
    let column = &twin.columns[usize::from(index.columns[0].column)];
    let (ty, typmod, calls) = (column.ty, column.typmod, column.calls.clone());
    let expression =
        column.generated.clone().map(|value| IndexExpression { value, ty, typmod, calls });
    let column = column.name.clone();
    CreateIndexRequest {
        schema: "public".into(),
        table: "t".into(),
        name: Some(index.name.clone()),
        if_not_exists: false,
        columns: vec![IndexKeyRequest {
            column,
            expression,
            descending: false,
            nulls_first: false,
        }],
        unique: index.unique,
        nulls_not_distinct: false,
        options: Default::default(),
        predicate: None,
        include: Vec::new(),
        method: index.method,
        exclusion: None,
        is_only: false,
        expected_version: None,
    }
}

/// Gives `t` the index that `create` defines on the table `twin`, as an invalid index. An
/// interrupted build of the previous release leaves one.
pub(super) fn leave_invalid(world: &mut World, conn: ConnId, create: &str) {
    let leader = world.leaders(GroupId::RING)[0];
    let ring = |world: &World| {
        world.state(leader, |state| state.replicas.ring.as_ref().unwrap().state.clone())
    };
    let propose = |world: &mut World, entry| {
        {
            let instance = world.nodes[leader].instance.as_ref().unwrap();
            let state = &mut *instance.state().borrow_mut();
            let ring = state.replicas.ring.as_mut().unwrap();
            drop(ring.propose(&state.env.spawner, &RingEntry::Draft(entry)).unwrap());
        }
        world.run(Duration::from_millis(300));
    };
    world.expect(0, conn, &[(&format!("create table twin (like t); {create}"), "CREATE INDEX")]);
    let request = Box::new(request_like(ring(world).catalog.lookup(None, "twin").unwrap()));
    world.expect(0, conn, &[("drop table twin", "DROP TABLE")]);
    let number = ring(world).applied.0;
    let transaction = TransactionId { instance: InstanceId(1), number };
    propose(world, DraftEntry::Reserve { transaction, oids: 8, versions: 1 });
    let state = ring(world);
    let open = &state.drafts.open[&transaction];
    let stage = DdlRequest::ConcurrentIndex(IndexStage::Add { request, may_update_rows: true });
    let change = Change::Schema { requester: ADMIN, request: Box::new(stage) };
    let resolved = state.resolve(&change, open.first_oid, CatalogVersion(open.first_version));
    let commit = DraftCommit {
        transaction,
        opened_at: open.opened_at,
        base: state.catalog.version,
        database: state.catalog.database_id(),
        participants: Vec::new(),
        clock: Timestamp(0),
        changes: Vec::from_iter(resolved.unwrap().effect),
        statements: vec![Default::default()],
    };
    propose(world, DraftEntry::Commit(Box::new(commit)));
    world.run(Duration::from_secs(1));
}

#[test]
fn an_open_transaction_delays_the_statement_but_no_writer() {
    for_each_table(&TABLES[..3], |world| {
        for (id, statement, result, state) in [
            (1, CREATE, "Key (k)=(1) is duplicated", "is absent"),
            (500, CREATE, "CREATE INDEX", "is true"),
            (501, "drop index concurrently by_k", "DROP INDEX", "is absent"),
        ] {
            world.expect(0, IDLE, &[(&format!("begin; insert into t values (0, {id})"), "INSERT")]);
            world.query(0, DDL, statement);
            world.run(Duration::from_secs(1));
            world.expect(0, WRITER, &[("update t set v = v + 1 where k = 7", "UPDATE 1")]);
            assert!(!world.is_ready(0, DDL));
            world.expect(0, IDLE, &[("commit", "COMMIT"), (STATE, state)]);
            assert!(world.received(0, DDL, result), "{:?}", world.response(0, DDL));
            world.expect(0, IDLE, &[("delete from t where id = 0", "DELETE 1")]);
        }
    });
}

#[test]
fn a_long_transaction_that_begins_during_the_wait_delays_no_writer() {
    for_each_table(&TABLES[..1], |world| {
        world.expect(0, WRITER, &[("begin; delete from t where id = 1", "DELETE 1")]);
        assert!(!world.returns(0, DDL, CREATE, "CREATE INDEX"));
        world.expect(0, IDLE, &[("begin; delete from t where id = 2", "DELETE 1")]);
        world.expect(0, WRITER, &[("commit", "COMMIT"), ("delete from t where id > 9", "DELETE")]);
        world.expect(0, IDLE, &[("commit", "COMMIT"), (STATE, "is true")]);
    });
}

#[test]
fn writes_during_the_statement_reach_the_index() {
    for_each_table(&TABLES, |world| {
        world.turn_time = MS / 10;
        world.query(0, DDL, CREATE);
        let mut id = 0;
        while !world.is_ready(0, DDL) {
            id += 1;
            let write = match id % 4 {
                0 => format!("insert into t values (-{id}, -{id})"),
                1 => format!("delete from t where id = {id}"),
                2 => format!("update t set k = k - 1 where id = {id}"),
                _ => format!("update t set id = id + 10000 where id = {id}"),
            };
            world.query(0, WRITER, &format!("begin isolation level read committed; {write}; end"));
            while !world.is_ready(0, WRITER) {
                world.step();
            }
            assert!(world.received(0, WRITER, "COMMIT"), "{:?}", world.response(0, WRITER));
        }
        assert!(id > 1 && world.received(0, DDL, "CREATE INDEX"), "{:?}", world.response(0, DDL));
        world.expect(0, DDL, &[(STATE, "is true"), ("insert into t values (0, 200)", "C23505")]);
    });
}

#[test]
fn the_build_follows_large_writes_and_rejects_older_snapshots() {
    disable_replays();
    for_each_table(&TABLES[..2], |world| {
        start_behind(world, "delete from t where id = 5", CREATE);
        let statements = [
            ("update t set v = 1 where id <> 5", "UPDATE 199"),
            ("update t set k = -k where id % 4 = 0", "UPDATE 50"),
            ("update t set id = -id where id % 4 = 2", "UPDATE 50"),
            (STATE, "is absent"),
            ("begin isolation level repeatable read; select 'n' || sum(v) from t", "n199"),
        ];
        world.expect(0, WRITER, &statements);
        world.expect(0, IDLE, &[("commit", "COMMIT"), (STATE, "is true")]);
        // The snapshot has this row, which has never had an entry.
        let is_found = world.returns(0, WRITER, "select 'id ' || id from t where k = 5", "id 5");
        assert!(is_found || world.received(0, WRITER, "C40001"), "{:?}", world.response(0, WRITER));
        world.expect(0, WRITER, &[("rollback", "ROLLBACK")]);
        assert_eq!(audit(world), 1);
    });
}

#[test]
fn a_writer_that_alters_the_table_and_the_build_do_not_wait_for_each_other_forever() {
    for_each_table(&TABLES[..1], |world| {
        start_behind(world, "delete from t where id = 5", CREATE);
        world.query(0, IDLE, "alter table t add note text");
        world.run(Duration::from_secs(5));
        let has_ended = ["C40P01", "ALTER TABLE"].iter().any(|end| world.received(0, IDLE, end));
        assert!(has_ended, "{:?}", world.response(0, IDLE));
        world.expect(0, IDLE, &[("rollback", "ROLLBACK")]);
        world.run(Duration::from_secs(5));
        world.assert_received(0, DDL, "CREATE INDEX");
    });
}

#[test]
fn a_failed_statement_drops_its_index() {
    for_each_table(&TABLES, |world| {
        let statements = [
            ("create unique index concurrently by_k on t ((k / 2))", "C23505"),
            ("create index concurrently by_k on t ((1 / (k - 7)))", "C22012"),
            ("create index concurrently by_k on t ((1 / k))", "CREATE INDEX"),
            (STATE, "is true"),
        ];
        world.expect(0, DDL, &statements);
    });
    for_each_table(&TABLES[..1], |world| {
        world.expect(0, DDL, &[("set statement_timeout = 500", "SET")]);
        start_behind(world, "delete from t where id = 5", CREATE);
        world.run(Duration::from_secs(1));
        world.expect(0, IDLE, &[("commit", "COMMIT"), (STATE, "is absent")]);
        assert!(world.received(0, DDL, "C57014"));
    });
}

#[test]
fn an_invalid_index_restricts_writes_but_is_not_relied_on() {
    for_each_table(&TABLES[..1], |world| {
        leave_invalid(world, DDL, "create unique index by_k on twin (k)");
        let statements = [
            (STATE, "is false"),
            ("insert into t values (0, 9)", "INSERT 0 1"),
            ("select 'n' || count(*) from t where k = 9", "n2"),
            ("select 'n' || count(*) from t a left join t b on b.k = a.id", "n202"),
            // The entry belongs to the new row, and must outlive the old one.
            ("delete from t where id = 9", "DELETE 1"),
            ("insert into t values (9, 9)", "C23505"),
            ("insert into t values (9, 9) on conflict (k) do nothing", "C42P10"),
            ("delete from t where id = 0; insert into t values (9, 9)", "INSERT 0 1"),
            ("create table child (k int references t (k))", "C42830"),
            ("alter table t add unique using index by_k", "C55000"),
            ("alter table t replica identity using index by_k", "invalid index"),
            ("reindex index concurrently by_k", "C0A000"),
            ("drop index by_k", "DROP INDEX"),
        ];
        world.expect(0, DDL, &statements);

        leave_invalid(world, DDL, "create index on twin ((1 / (k - 7)))");
        let statements = [
            ("select id from t where 1 / (k - 7) = 1", "C22012"),
            ("create index on t ((1 / (k - 7)))", "C22012"),
            ("insert into t values (0, 7)", "C22012"),
            ("update t set id = 0 where id = 7", "C22012"),
            ("update t set k = 0 where id = 7", "UPDATE 1"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn rows_come_to_store_an_expression_while_writers_continue() {
    let indexes = [
        ("unique index concurrently by_k on t (stored(k))", "stored(k) = -200"),
        ("index concurrently by_k on t (v) where stored(k) < -199", "stored(k) < -199 and v >= 0"),
        (
            "index concurrently by_k on t using gin ((array[stored(k)]))",
            "array[stored(k)] @> '{-200}'",
        ),
    ];
    for (index, condition) in indexes {
        for_each_table(&TABLES, |world| {
            let trigger = "create or replace function refuse() returns trigger language plpgsql
                           as 'begin raise exception ''fired''; end'; create trigger refuse before
                           update on t for each row when (old.k = 200) execute function refuse()";
            world.expect(0, DDL, &[(FUNCTIONS, "CREATE FUNCTION"), (trigger, "CREATE TRIGGER")]);
            start_behind(world, "update t set v = 5 where k = 5", &format!("create {index}"));
            let count = format!("select 'n' || count(*) from t where {condition}");
            let statements = [
                ("update t set v = 1 where k % 10 = 1; delete from t where k = 2", "DELETE 1"),
                ("update t set id = -id where k % 10 = 3", "UPDATE 20"),
                (&count, "n1"),
                ("begin isolation level repeatable read; select 'n' || sum(v) from t", "n20"),
            ];
            world.expect(0, WRITER, &statements);
            world.expect(0, IDLE, &[("commit", "COMMIT"), (STATE, "is true")]);
            assert!(!world.received(0, DDL, "NOTICE"), "{:?}", world.response(0, DDL));
            // In this snapshot, some rows do not store the expression.
            world.expect(0, WRITER, &[(&count, "C40001"), ("rollback", "ROLLBACK")]);
            let statements = [
                ("select 'n' || count(*) || 'v' || sum(v) from t", "n199v25"),
                ("select 'n' || count(stored(k)) from t", "n199"),
                ("set enable_seqscan = off", "SET"),
                (&format!("explain {count}"), "by_k"),
                (&count, "n1"),
                ("reset enable_seqscan", "RESET"),
            ];
            world.expect(0, WRITER, &statements);
        });
    }
}

#[test]
fn a_build_that_rewrites_rows_waits_for_a_dump_but_delays_no_writer() {
    for_each_table(&TABLES[..1], |world| {
        world.expect(0, DDL, &[(FUNCTIONS, "CREATE FUNCTION")]);
        let begin = "begin isolation level repeatable read read only; lock t in access share mode";
        let count = ("select 'n' || count(*) from t", "n200");
        world.expect(0, IDLE, &[(begin, "LOCK TABLE"), count]);
        world.query(0, DDL, "create index concurrently by_k on t (stored(k))");
        world.run(Duration::from_secs(1));
        world.expect(0, WRITER, &[("delete from t where id = 1", "DELETE 1")]);
        assert!(!world.is_ready(0, DDL), "{:?}", world.response(0, DDL));
        world.expect(0, IDLE, &[count, ("commit", "COMMIT"), (STATE, "is true")]);
    });
}

#[test]
fn stored_expressions_are_checked_and_no_index_relies_on_missing_ones() {
    for_each_table(&TABLES[..4], |world| {
        let statements = [
            (FUNCTIONS, "CREATE FUNCTION"),
            ("create unique index concurrently by_k on t ((stored(k) / 2))", "C23505"),
            ("create unique index concurrently by_k on t ((in_sql(k) / 2))", "C23505"),
            ("create index concurrently by_k on t ((1 / stored(k - 7)))", "C22012"),
            (STATE, "is absent"),
        ];
        world.expect(0, DDL, &statements);
    });
    for second in ["create index", "create index concurrently"] {
        for_each_table(&TABLES[..1], |world| {
            world.expect(0, DDL, &[(FUNCTIONS, "CREATE FUNCTION")]);
            leave_invalid(world, DDL, "create index on twin (stored(k))");
            let count = ("select 'n' || count(*) from t where stored(k) < 0", "n200");
            let create = format!("{second} on t (stored(k), v)");
            world.expect(0, DDL, &[count, (&create, "CREATE INDEX"), count]);
        });
    }
}

#[test]
fn a_transaction_stores_an_expression_in_place_and_rolls_it_back() {
    for_each_table(&TABLES, |world| {
        let trigger = "create or replace function refuse() returns trigger language plpgsql
                       as 'begin raise exception ''fired''; end'; create trigger refuse before
                       update on t for each row execute function refuse()";
        world.expect(0, DDL, &[(FUNCTIONS, "CREATE FUNCTION"), (trigger, "CREATE TRIGGER")]);
        let count = "select 'n' || count(*) from t where stored(k) between -300 and -200";
        let statements = [
            ("begin; insert into t values (201, 201); savepoint s", "SAVEPOINT"),
            ("create unique index on t (stored(k / 2))", "C23505"),
            ("rollback to s", "ROLLBACK"),
            ("create unique index on t (stored(nullif(k, k))) nulls not distinct", "C23505"),
            ("rollback to s; create index on t ((1 / stored(k - 150)))", "C22012"),
            ("rollback to s; create index on t ((stored(k)::text)); rollback to s", "ROLLBACK"),
            ("create unique index by_k on t (stored(k)) nulls not distinct", "CREATE INDEX"),
            ("set local enable_seqscan = off; insert into t values (202, 202)", "INSERT"),
            (&format!("explain {count}"), "by_k"),
            (count, "n3"),
        ];
        world.expect(0, DDL, &statements);
        let begin = "begin isolation level repeatable read; select 'n' || count(*) from t";
        world.expect(0, IDLE, &[(begin, "n200")]);
        world.expect(0, DDL, &[("commit", "COMMIT")]);
        // In this snapshot, no row stores the expression.
        let search = format!("set local enable_seqscan = off; {count}");
        world.expect(0, IDLE, &[(&search, "C40001"), ("rollback", "ROLLBACK")]);
        let statements = [
            (&*format!("begin; {search}; commit"), "n3"),
            ("insert into t values (0, 7)", "C23505"),
        ];
        world.expect(0, WRITER, &statements);
    });
}

#[test]
fn the_updates_for_an_index_are_not_decoded() {
    for_each_table(&TABLES[..4], |world| {
        let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
        let changes = "select '<' || string_agg(substring(data from ': (.)'), '') || '>'
                       from pg_logical_slot_get_changes('s', null, null) where data like 'table%'";
        let statements = [
            (FUNCTIONS, "CREATE FUNCTION"),
            (slot, "SELECT 1"),
            ("begin; insert into t values (0, 0); create index on t (stored(k))", "CREATE INDEX"),
            ("update t set v = v where k = 5; delete from t where k = 6; commit", "COMMIT"),
            ("create index concurrently on t (stored(id))", "CREATE INDEX"),
        ];
        world.expect(0, DDL, &statements);
        assert!(!world.received(0, DDL, "NOTICE"), "{:?}", world.response(0, DDL));
        let drop_slot = ("select pg_drop_replication_slot('s')", "SELECT 1");
        world.expect(0, DDL, &[(changes, "<IUD>"), drop_slot]);
    });
}
