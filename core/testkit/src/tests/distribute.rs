//! Tests of the motions that distributed planning inserts, and of the encoding of fragments.

use basalt_expr::Expr;
use basalt_plan::catalog::Catalog;
use basalt_plan::distribute::ClusterLayout;
use basalt_plan::fragment::{Binder, Bindings, FragmentRef};
use basalt_plan::physical::{MotionKind, Physical, Sender};
use basalt_plan::{Plan, Prepared};
use basalt_types::schema::{TableDef, TableRef};

use crate::database::TestDb;

/// A binder that leaves all expressions as they are.
#[derive(Default)]
struct Unbound(Bindings);

impl Binder for Unbound {
    fn bind(&mut self, _: &mut Expr) {}

    fn bindings(&self) -> &Bindings {
        &self.0
    }
}

fn table_rows(table: &TableDef) -> f64 {
    if table.name == "small" { 10.0 } else { 1e7 }
}

fn database() -> TestDb {
    let mut db = TestDb::new();
    db.assumed_rows = Some(table_rows);
    db.run("create table items (id int primary key, kind int, item text, price numeric)");
    db.run(
        "create table lines (id int8, n int, part int, primary key (id, n)) distributed by (id)",
    );
    db.run("create table small (id int primary key, kind int)");
    db.run("create table kinds (kind int primary key, name text) distributed globally");
    db
}

/// Asserts that `fragment` is encoded the same way again after it is decoded, apart from its
/// inputs.
fn check_encoding(db: &TestDb, fragment: FragmentRef<'_>) {
    let encoded = fragment.encode(&mut Unbound::default());
    let tables: Vec<TableRef> =
        encoded.tables.iter().map(|(id, _)| db.table(*id).unwrap()).collect();
    let decoded = encoded.decode(&tables).unwrap().statement;
    let nodes = basalt_plan::fragment::nodes_of(decoded.plan.source().unwrap());
    assert_eq!(nodes.len(), fragment.nodes().len());
    for (decoded, node) in nodes.into_iter().zip(fragment.nodes()) {
        match (decoded, node) {
            (Physical::Receive(receive), _) => assert_eq!(receive.types, node.output_types()),
            // The other fields of a scan serve only planning and `EXPLAIN`.
            (Physical::Scan(decoded), Physical::Scan(scan)) => assert_eq!(
                (decoded.table.id, &decoded.access, &decoded.filter, &decoded.columns),
                (scan.table.id, &scan.access, &scan.filter, &scan.columns)
            ),
            _ if node.inputs().is_empty() => {
                assert_eq!(format!("{decoded:?}"), format!("{node:?}"))
            }
            _ => {}
        }
    }
}

/// Appends the names of the motions of `plan` to `found`, in the order in which they run.
fn add_motions(db: &TestDb, plan: &Physical, found: &mut Vec<&'static str>) {
    plan.inputs().into_iter().for_each(|input| add_motions(db, input, found));
    let Physical::Motion(motion) = plan else { return };
    if motion.sender == Sender::ReplicaSets {
        check_encoding(db, FragmentRef::Motion(motion));
    }
    found.push(match motion.kind {
        MotionKind::Gather => "gather",
        MotionKind::Broadcast => "broadcast",
        MotionKind::Repartition(_) => "repartition",
    });
}

/// Returns the motions of `sql` on three replica sets, followed by `write` if they compute its
/// writes.
fn motions(db: &TestDb, sql: &str) -> String {
    let table_bytes = |table: &TableDef| 100 * table_rows(table) as u64;
    let layout = ClusterLayout {
        replica_sets: 3,
        copies_global_tables: true,
        allows_remote_writes: true,
        pages_result: false,
        table_bytes: &table_bytes,
    };
    let prepared: Option<Prepared> = db.prepare(sql).unwrap().distributed(layout);
    let (Some(prepared), mut found) = (prepared, Vec::new()) else { return String::new() };
    let plans = prepared.subqueries.iter().map(|subquery| &subquery.plan).chain([&prepared.plan]);
    plans.filter_map(Plan::source).for_each(|source| add_motions(db, source, &mut found));
    if prepared.access.writes_at_owners {
        check_encoding(db, FragmentRef::Dml(&prepared));
        found.push("write");
    }
    found.join(" ")
}

fn check(cases: &[(&str, &str)]) {
    let db = database();
    let found: Vec<(&str, String)> =
        cases.iter().map(|(sql, _)| (*sql, motions(&db, sql))).collect();
    let wrong = found.iter().zip(cases).filter(|((_, found), (_, expected))| found != expected);
    let wrong: Vec<_> = wrong.map(|(found, _)| found).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn joins_move_only_the_rows_that_are_not_in_place() {
    check(&[
        ("select count(*) from items join lines using (id)", "gather"),
        ("select count(*) from items full join lines using (id)", "gather"),
        ("select item from items i where not exists (select from lines where id = i.id)", "gather"),
        (
            "select name, sum(price) from items left join kinds using (kind) group by 1 limit 1",
            "repartition gather",
        ),
        ("select count(*) from items join kinds using (kind)", "gather"),
        ("select count(*) from items join small using (kind)", "broadcast gather"),
        ("select count(*) from items i join lines l on l.part = i.id", "repartition gather"),
        (
            "select count(*) from items i join lines l on l.part = i.kind",
            "repartition repartition gather",
        ),
        (
            "select count(*) from small left join items using (kind)",
            "repartition repartition gather",
        ),
        ("select count(*) from items where id = 3", ""),
        ("select * from items for update", ""),
    ]);
}

#[test]
fn groups_are_formed_on_the_replica_sets() {
    check(&[
        ("select count(*) from items where random() > 0.5", "gather"),
        ("select id, string_agg(n::text, ',' order by n) from lines group by id", "gather"),
        ("select count(distinct item) from items", "repartition gather"),
        ("select count(distinct id) from lines", "gather"),
        ("select rank() over (partition by id order by n) from lines", "gather"),
        ("select rank() over (partition by part order by n) from lines", "repartition gather"),
        ("select id from items order by price desc limit 3 offset 1", "gather"),
    ]);
}

#[test]
fn owners_compute_the_writes_that_they_can_check() {
    check(&[
        ("update items set price = price * 2", "write"),
        ("delete from lines l using items i where i.id = l.id returning n", "write"),
        ("insert into lines select id, 0, kind from items", "write"),
        ("insert into lines select kind, id, 0 from items", "repartition write"),
        ("update items set id = -id", "gather"),
        ("insert into kinds select id, item from items", "gather"),
    ]);
}
