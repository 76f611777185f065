//! Tests of schema changes: resolution, the changes sent to shards, and rejected requests.

use std::fmt::Write as _;

use basalt_base::{SqlError, SqlState, UserId};
use basalt_catalog::ddl::{
    AddedColumn, AlterTableRequest, ConstraintRequest, CreateIndexRequest, CreateTableRequest,
    DdlRequest, DdlResult, DdlStatus, DistributionRequest, DropRequest, ForeignKeyRequest,
    IndexKeyRequest, NamespaceAlteration, ObjectName, QUEUE_MAX, SchemaChange, SchemaOp,
    TableAlteration, UniqueRequest,
};
use basalt_catalog::roles::ADMIN;
use basalt_expr::Expr;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{ColumnDef, Deferral, Engine, IndexMethod, ReferentialAction, TableDef};
use basalt_types::{Datum, SqlType};

use super::*;
use crate::ring::Applied;

pub(super) fn drop(kind: ObjectKind, names: &[&str], if_exists: bool) -> DdlRequest {
    let schema = if kind == ObjectKind::Schema { "" } else { "public" };
    let names = names.iter().map(|name| ObjectName { schema: schema.into(), name: (*name).into() });
    DdlRequest::Drop(DropRequest { kind, names: names.collect(), if_exists, cascade: false })
}

fn drop_table(name: &str) -> DdlRequest {
    drop(ObjectKind::Table, &[name], false)
}

fn drop_index(name: &str) -> DdlRequest {
    drop(ObjectKind::Index, &[name], false)
}

/// Returns the notices of a schema change that has finished successfully.
fn notices(state: &RingState, ticket: LogIndex) -> Vec<String> {
    let DdlStatus::Finished(DdlResult::Done(notices)) = state.ddl.status(ticket) else {
        panic!("{:?}", state.ddl.status(ticket));
    };
    let text = |notice: SqlError| {
        let detail = notice.fields.detail.map(|detail| format!("\n{detail}"));
        notice.message + &detail.unwrap_or_default()
    };
    notices.into_iter().map(text).collect()
}

fn index(table: &str, columns: &[&str], unique: bool) -> DdlRequest {
    let key = |c: &&str| IndexKeyRequest {
        column: (*c).into(),
        expression: None,
        descending: false,
        nulls_first: false,
    };
    DdlRequest::CreateIndex(CreateIndexRequest {
        schema: "public".into(),
        table: table.into(),
        name: None,
        if_not_exists: false,
        columns: columns.iter().map(key).collect(),
        unique,
        predicate: None,
        include: Vec::new(),
        method: IndexMethod::Tree,
        expected_version: None,
    })
}

fn alter(table: &str, alteration: TableAlteration) -> DdlRequest {
    DdlRequest::AlterTable(AlterTableRequest::single("public", table, false, alteration))
}

/// Returns an `ADD COLUMN` action without a default.
fn add(column: ColumnDef) -> TableAlteration {
    let (value, sequence, if_not_exists) = (None, None, false);
    let added = AddedColumn { column, value, sequence, if_not_exists };
    TableAlteration::AddColumn(added.into())
}

fn show(state: &RingState) -> String {
    let mut out = format!("catalog {}", state.catalog.version);
    for table in state.catalog.tables.iter() {
        write!(out, "; {}", show_table(table)).unwrap();
    }
    out
}

fn show_table(table: &TableDef) -> String {
    let columns: Vec<String> = table
        .columns
        .iter()
        .map(|c| format!("{}{}", c.name, if c.nullable { "" } else { "!" }))
        .collect();
    let indexes: Vec<String> =
        table.indexes.iter().map(|i| format!(" {}#{}", i.name, i.id)).collect();
    format!(
        "{}#{} v{}{} ({}) key {}#{} {:?} by {:?}{}",
        table.name,
        table.id,
        table.version,
        if table.operable { "" } else { " inoperable" },
        columns.join(" "),
        table.primary_key_name,
        table.primary_key_id,
        table.primary_key,
        table.distribution_columns(),
        indexes.concat(),
    )
}

#[test]
fn table_becomes_operable_on_commit() {
    let mut state = cluster(1, "");
    let ticket = LogIndex(state.applied.0 + 1);
    assert_eq!(prepare(&mut state, DdlRequest::CreateTable(table("t"))), Ok(Applied::Ddl(ticket)));
    assert_eq!(
        show(&state),
        "catalog 1; t#16384 v1 inoperable (a! b c) key t_pkey#16385 [0] by [0]"
    );
    assert!(state.catalog.lookup(None, "t").is_none());
    assert!(state.committed_tables().is_empty());
    assert_eq!(state.ddl.status(ticket), DdlStatus::InProgress);
    commit(&mut state).unwrap();
    assert_eq!(show(&state), "catalog 2; t#16384 v1 (a! b c) key t_pkey#16385 [0] by [0]");
    assert_eq!(state.catalog.table(None, "t").unwrap().name, "t");
    assert!(matches!(state.ddl.status(ticket), DdlStatus::Finished(_)));
    assert_eq!(state.catalog.schema_version.0, 1);
}

/// Checks that adding a column with a constant default stores the value in the table definition and
/// does not rewrite rows.
#[test]
fn constant_default_does_not_rewrite_rows() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let value = Expr::constant(Datum::Int4(7), SqlType::Int4).to_bytes();
    let (value, sequence, if_not_exists) = (Some(value), None, false);
    let added = AddedColumn { column: column("d", SqlType::Int4), value, sequence, if_not_exists };
    run(&mut state, alter("t", TableAlteration::AddColumn(added.into()))).unwrap();
    let table = state.catalog.table(None, "t").unwrap();
    assert_eq!(table.columns[3].missing.as_deref(), Some(&[0, 0, 0, 7][..]));
}

#[test]
fn old_results_expire() {
    let mut state = cluster(1, "");
    let Ok(Applied::Ddl(first)) = prepare(&mut state, DdlRequest::CreateTable(table("t0"))) else {
        panic!("expected a pending schema change");
    };
    commit(&mut state).unwrap();
    for n in 1..128 {
        run(&mut state, DdlRequest::CreateTable(table(&format!("t{n}")))).unwrap();
    }
    assert_eq!(state.ddl.status(first), DdlStatus::Finished(DdlResult::Done(Vec::new())));
    assert_eq!(state.ddl.status(LogIndex(first.0 - 1)), DdlStatus::Expired);
    run(&mut state, DdlRequest::CreateTable(table("t128"))).unwrap();
    assert_eq!(state.ddl.status(first), DdlStatus::Expired);
    assert_eq!(state.ddl.status(LogIndex(1_000_000)), DdlStatus::Decided);
}

#[test]
fn aborted_index_leaves_table_unchanged_and_resyncs_shards() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    prepare(&mut state, index("t", &["a", "b"], true)).unwrap();
    let version = state.ddl.pending.as_ref().unwrap().change.version;
    let error = SqlError::new(SqlState::UniqueViolation, "could not create unique index");
    apply(&mut state, RingEntry::DdlAbort { version, error }).unwrap();
    assert_eq!(show(&state), "catalog 4; t#16384 v1 (a! b c) key t_pkey#16385 [0] by [0]");
    assert_eq!(state.catalog.schema_version.0, 4, "the version must be newer than any shard's");
    assert!(commit_again(&mut state, version.0).is_err());
}

fn commit_again(state: &mut RingState, version: u64) -> ApplyOutcome {
    apply(state, RingEntry::DdlCommit { version: basalt_base::CatalogVersion(version) })
}

#[test]
fn drop_cannot_be_aborted_and_hides_table_immediately() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    prepare(&mut state, drop_table("t")).unwrap();
    assert!(state.catalog.lookup(None, "t").is_none());
    assert_eq!(state.committed_tables().len(), 1);
    let version = state.ddl.pending.as_ref().unwrap().change.version;
    let error = SqlError::new(SqlState::QueryCanceled, "timeout");
    assert!(apply(&mut state, RingEntry::DdlAbort { version, error }).is_err());
    commit(&mut state).unwrap();
    assert_eq!(show(&state), "catalog 4");
}

#[test]
fn queued_changes_are_resolved_in_order() {
    let mut state = cluster(1, "");
    prepare(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let second = LogIndex(state.applied.0 + 1);
    prepare(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let third = LogIndex(state.applied.0 + 1);
    prepare(&mut state, index("t", &["b"], false)).unwrap();
    assert_eq!(state.ddl.status(second), DdlStatus::Waiting);
    commit(&mut state).unwrap();
    let DdlStatus::Finished(basalt_catalog::ddl::DdlResult::Failed(error)) =
        state.ddl.status(second)
    else {
        panic!("{:?}", state.ddl.status(second));
    };
    assert_eq!(error.state, SqlState::DuplicateTable);
    assert_eq!(state.ddl.status(third), DdlStatus::InProgress);
    commit(&mut state).unwrap();
    assert!(show(&state).ends_with(" t_b_idx#16386"), "{}", show(&state));
}

#[test]
fn the_queue_is_bounded() {
    let mut state = cluster(1, "");
    for k in 0..=QUEUE_MAX {
        prepare(&mut state, DdlRequest::CreateTable(table(&format!("t{k}")))).unwrap();
    }
    let error = prepare(&mut state, DdlRequest::CreateTable(table("one_more"))).unwrap_err();
    assert_eq!(error.state, SqlState::ConfigurationLimitExceeded);
}

#[test]
fn a_table_without_a_key_gets_a_hidden_one() {
    let mut state = cluster(1, "");
    let plain = CreateTableRequest { primary_key: Vec::new(), ..table("plain") };
    run(&mut state, DdlRequest::CreateTable(plain)).unwrap();
    let by_b = CreateTableRequest {
        primary_key: Vec::new(),
        distribution: DistributionRequest::Sharded { columns: vec![1], tier: None },
        ..table("by_b")
    };
    run(&mut state, DdlRequest::CreateTable(by_b)).unwrap();
    assert_eq!(
        show(&state),
        "catalog 4; plain#16384 v1 (a b c _rowid!) key plain_pkey#16385 [3] by [3]; \
         by_b#16386 v3 (a b c _rowid!) key by_b_pkey#16387 [1, 3] by [1]"
    );
}

#[test]
fn generated_names_match_postgresql() {
    let mut state = cluster(1, "");
    let unique = |name: Option<&str>| UniqueRequest {
        name: name.map(str::to_owned),
        columns: vec![0, 1],
        is_deferrable: false,
    };
    let long = "t".repeat(63);
    let request = CreateTableRequest {
        uniques: vec![unique(None), unique(None), unique(Some("mine"))],
        ..table(&long)
    };
    run(&mut state, DdlRequest::CreateTable(request)).unwrap();
    let table = state.catalog.table(None, &long).unwrap();
    assert_eq!(table.primary_key_name, format!("{}_pkey", "t".repeat(58)));
    let names: Vec<&str> = table.indexes.iter().map(|i| i.name.as_str()).collect();
    let (first, second) =
        (format!("{}_a_b_key", "t".repeat(55)), format!("{}_a_b_key1", "t".repeat(54)));
    assert_eq!(names, [first.as_str(), second.as_str(), "mine"]);
}

#[test]
fn renames_and_new_columns_make_a_new_definition() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    run(&mut state, alter("t", TableAlteration::RenameTo("u".into()))).unwrap();
    let rename = TableAlteration::RenameColumn { from: "b".into(), to: "bb".into() };
    run(&mut state, alter("u", rename)).unwrap();
    run(&mut state, alter("u", add(column("d", SqlType::Int8)))).unwrap();
    assert_eq!(show(&state), "catalog 8; u#16384 v7 (a! bb c d) key t_pkey#16385 [0] by [0]");
    let rename_index = DdlRequest::RenameIndex {
        schema: "public".into(),
        name: "t_pkey".into(),
        to: "u_pkey".into(),
    };
    run(&mut state, rename_index).unwrap();
    assert!(show(&state).contains("key u_pkey#16385"));
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
}

#[test]
fn invalid_requests_fail_with_expected_sqlstate() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    run(&mut state, index("t", &["b"], false)).unwrap();
    let with = |change: fn(&mut CreateTableRequest)| {
        let mut request = table("n");
        change(&mut request);
        DdlRequest::CreateTable(request)
    };
    let by = |columns, tier: Option<&str>| DistributionRequest::Sharded {
        columns,
        tier: tier.map(str::to_owned),
    };
    let cases: Vec<(&str, DdlRequest)> = vec![
        ("42P07", DdlRequest::CreateTable(table("t"))),
        ("42P07", DdlRequest::CreateTable(table("t_pkey"))),
        ("42939", DdlRequest::CreateTable(table("_pico_x"))),
        ("42622", DdlRequest::CreateTable(table(&"x".repeat(64)))),
        ("3F000", with(|r| r.schema = "other".into())),
        ("42501", with(|r| r.schema = "pg_catalog".into())),
        ("42701", with(|r| r.columns[1].name = "a".into())),
        ("42704", with(|r| r.primary_key = vec![2])),
        ("42704", with(|r| r.owner = UserId(99))),
        ("42P16", with(|r| r.columns[1].ty = SqlType::Unknown)),
        (
            "0A000",
            with(|r| {
                r.distribution = DistributionRequest::Global;
                r.engine = Engine::Vinyl;
            }),
        ),
        (
            "42P16",
            DdlRequest::CreateTable(CreateTableRequest {
                distribution: by(vec![1], None),
                ..table("n")
            }),
        ),
        (
            "42704",
            DdlRequest::CreateTable(CreateTableRequest {
                distribution: by(vec![], Some("cold")),
                ..table("n")
            }),
        ),
        ("42703", index("t", &["z"], false)),
        ("42704", index("t", &["c"], false)),
        ("42P01", index("nowhere", &["a"], false)),
        ("42809", index("t_pkey", &["a"], false)),
        ("42P01", drop_table("nowhere")),
        ("42809", drop_table("t_b_idx")),
        ("2BP01", drop_index("t_pkey")),
        ("42704", drop_index("nowhere")),
        ("42809", drop_index("t")),
        ("42P07", alter("t", TableAlteration::RenameTo("t_b_idx".into()))),
        ("42701", alter("t", TableAlteration::RenameColumn { from: "a".into(), to: "b".into() })),
    ];
    for (expected, request) in cases {
        let before = show(&state);
        let error = prepare(&mut state, request.clone()).unwrap_err();
        assert_eq!(error.state.code(), expected, "{request:?}: {error}");
        assert_eq!(show(&state), before, "a rejection changes nothing");
    }
}

#[test]
fn if_exists_turns_error_into_notice() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let again = CreateTableRequest { if_not_exists: true, ..table("t") };
    let mut notice = |request| {
        let Ok(Applied::Ddl(ticket)) = prepare(&mut state, request) else { panic!("refused") };
        assert_eq!(state.ddl.pending, None);
        notices(&state, ticket)
    };
    let exists = notice(DdlRequest::CreateTable(again));
    assert_eq!(exists, ["relation \"t\" already exists, skipping"]);
    let missing = notice(drop(ObjectKind::Table, &["u"], true));
    assert_eq!(missing, ["table \"u\" does not exist, skipping"]);
}

#[test]
fn index_changes_send_full_table_definition() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    prepare(&mut state, index("t", &["b"], false)).unwrap();
    let change: SchemaChange = state.ddl.pending.as_ref().unwrap().change.clone();
    assert_eq!((change.previous.0, change.version.0), (1, 3));
    let SchemaOp::CreateIndex { table, index } = &change.op else { panic!("{change:?}") };
    assert_eq!(table.indexes[0].id, *index);
    assert_eq!(SchemaChange::decode(change.encode().into()), Ok(change.clone()));
    assert!(state.catalog.index(None, "t_b_idx").is_none(), "not yet");
    commit(&mut state).unwrap();
    assert_eq!(state.catalog.index(None, "t_b_idx").unwrap().1, *index);
    assert_eq!(state.catalog.index(Some("public"), "t_pkey").unwrap().0.name, "t");
    assert!(state.catalog.index(None, "t").is_none());
    run(&mut state, drop_index("t_b_idx")).unwrap();
    assert!(state.catalog.table(None, "t").unwrap().indexes.is_empty());
}

/// Checks that, with multiple replica sets, a new unique index or foreign key is validated
/// globally, and that the ring finishes or rolls back the change on its own, because the requesting
/// session may be gone by then.
#[test]
fn cross_shard_constraint_is_validated_or_rolled_back() {
    let mut state = cluster(1, "");
    join(&mut state, &join_request(2, "default", FailureDomain::default())).unwrap();
    run(&mut state, DdlRequest::CreateTable(table("p"))).unwrap();
    run(&mut state, DdlRequest::CreateTable(table("c"))).unwrap();
    let key = ForeignKeyRequest {
        name: Some("up".into()),
        columns: vec![0],
        references: ObjectName { schema: "public".into(), name: "p".into() },
        referenced: Vec::new(),
        on_delete: ReferentialAction::NoAction,
        on_update: ReferentialAction::NoAction,
        match_full: false,
        deferral: Deferral::NotDeferrable,
    };
    let key = ConstraintRequest::ForeignKey { key, is_validated: true };
    for request in [index("c", &["b"], true), alter("c", TableAlteration::AddConstraint(key))] {
        let constraints_of = |state: &RingState| {
            let known = |name| state.catalog.table(None, name).unwrap().clone();
            let (c, p) = (known("c"), known("p"));
            let keys = c.constraints.foreign_keys.iter().map(|key| key.is_validated);
            (c.indexes.len(), keys.collect::<Vec<bool>>(), p.constraints.referenced_by.len())
        };
        let before = constraints_of(&state);
        for holds in [false, true] {
            let Ok(Applied::Ddl(ticket)) = prepare(&mut state, request.clone()) else { panic!() };
            commit(&mut state).unwrap();
            assert_ne!(constraints_of(&state), before, "the constraint is enforced for new rows");
            assert!(constraints_of(&state).1.iter().all(|is_validated| !is_validated));
            let pending = state.ddl.pending.clone().unwrap();
            let version = pending.change.version;
            assert!(matches!(pending.change.op, SchemaOp::ValidateGlobally(_)), "{pending:?}");
            assert_eq!(SchemaChange::decode(pending.change.encode().into()), Ok(pending.change));
            if holds {
                while state.ddl.pending.is_some() {
                    commit(&mut state).unwrap();
                }
                assert!(constraints_of(&state).1.iter().all(|is_validated| *is_validated));
                assert_eq!(notices(&state, ticket), [""; 0]);
            } else {
                let error = SqlError::new(SqlState::UniqueViolation, "duplicate key");
                let abort = RingEntry::DdlAbort { version, error: error.clone() };
                apply(&mut state, abort).unwrap();
                assert_eq!(constraints_of(&state), before);
                assert!(state.catalog.table(None, "c").unwrap().version > version);
                let failed = DdlStatus::Finished(DdlResult::Failed(error));
                assert_eq!(state.ddl.status(ticket), failed);
            }
        }
    }
}

/// Checks that a table may declare 1,600 columns only if it has a primary key, because the hidden
/// key counts toward the limit, and that every accepted table has a valid row layout.
#[test]
fn column_limit_includes_hidden_key() {
    for (declared, has_key, accepted) in [
        (1_599, true, true),
        (1_600, true, true),
        (1_601, true, false),
        (1_599, false, true),
        (1_600, false, false),
        (1_601, false, false),
    ] {
        let mut state = cluster(1, "");
        let request = CreateTableRequest {
            columns: (0..declared).map(|k| column(&format!("c{k}"), SqlType::Int4)).collect(),
            primary_key: if has_key { vec![0] } else { Vec::new() },
            ..table("t")
        };
        let done = run(&mut state, DdlRequest::CreateTable(request));
        if accepted {
            assert_eq!(done, Ok(()), "{declared} columns, key: {has_key}");
            let table = state.catalog.table(None, "t").unwrap();
            basalt_types::row::RowLayout::new(&table.columns, 1);
            let full = table.columns.len() == 1_600;
            let added = run(&mut state, alter("t", add(column("another", SqlType::Int4))));
            assert_eq!(added.is_err(), full, "{declared} columns, key: {has_key}");
        } else {
            assert_eq!(done.unwrap_err().state, SqlState::TooManyColumns);
        }
    }
}

pub(super) fn create_schema(name: &str) -> DdlRequest {
    DdlRequest::CreateNamespace { name: name.into(), owner: ADMIN, if_not_exists: false }
}

fn table_in(schema: &str, name: &str) -> DdlRequest {
    DdlRequest::CreateTable(CreateTableRequest { schema: schema.into(), ..table(name) })
}

#[test]
fn schemas_are_separate_namespaces() {
    let mut state = cluster(1, "");
    run(&mut state, create_schema("app")).unwrap();
    assert_eq!(state.ddl.pending, None, "the change affects only the catalog");
    run(&mut state, table_in("app", "t")).unwrap();
    run(&mut state, table_in("public", "t")).unwrap();
    assert_eq!(run(&mut state, table_in("app", "t")).unwrap_err().state, SqlState::DuplicateTable);
    let own = state.catalog.table(Some("app"), "t").unwrap().id;
    assert_ne!(state.catalog.table(None, "t").unwrap().id, own);

    let to = |to: &str| NamespaceAlteration::RenameTo(to.into());
    let rename =
        |name: &str, alteration| DdlRequest::AlterNamespace { name: name.into(), alteration };
    run(&mut state, rename("app", to("shop"))).unwrap();
    assert_eq!(state.catalog.table(Some("shop"), "t").unwrap().id, own);
    assert!(state.catalog.lookup(Some("app"), "t").is_none());
    let moved = alter("t", TableAlteration::SetSchema("shop".into()));
    assert_eq!(run(&mut state, moved).unwrap_err().state, SqlState::DuplicateTable);
    for (name, code) in [("shop", "42P06"), ("pg_x", "42939"), ("information_schema", "42P06")] {
        assert_eq!(run(&mut state, create_schema(name)).unwrap_err().state.code(), code, "{name}");
    }
}

#[test]
fn dropping_nonempty_schema_requires_cascade() {
    let mut state = cluster(1, "");
    run(&mut state, create_schema("app")).unwrap();
    run(&mut state, table_in("app", "a")).unwrap();
    run(&mut state, table_in("app", "b")).unwrap();
    let refused = run(&mut state, drop(ObjectKind::Schema, &["app"], false)).unwrap_err();
    assert_eq!(refused.message, "cannot drop schema app because other objects depend on it");
    let detail = "table app.a depends on schema app\ntable app.b depends on schema app";
    assert_eq!(refused.fields.detail.as_deref(), Some(detail));

    let DdlRequest::Drop(request) = drop(ObjectKind::Schema, &["app"], false) else { panic!() };
    let cascade = DdlRequest::Drop(DropRequest { cascade: true, ..request });
    let Ok(Applied::Ddl(ticket)) = prepare(&mut state, cascade) else { panic!("refused") };
    assert!(state.catalog.lookup(Some("app"), "a").is_none());
    assert!(
        state.catalog.namespaces.get("app").is_some(),
        "until every shard has dropped its tables"
    );
    commit(&mut state).unwrap();
    assert!(state.catalog.namespaces.get("app").is_none());
    assert_eq!(state.catalog.tables.len(), 0);
    let expected_notice = "drop cascades to 2 other objects\ndrop cascades to table app.a\ndrop cascades to table app.b";
    assert_eq!(notices(&state, ticket), [expected_notice]);
}
