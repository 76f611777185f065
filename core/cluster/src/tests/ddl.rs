//! Tests of schema changes: resolution, concurrent drafts, and rejected requests.

use std::fmt::Write as _;

use basalt_base::{SqlError, SqlState, TransactionId, UserId};
use basalt_catalog::ddl::{
    AddedColumn, AlterTableRequest, CreateIndexRequest, CreateTableRequest, DdlRequest,
    DistributionRequest, DropRequest, IndexKeyRequest, NamespaceAlteration, ObjectName,
    TableAlteration, UniqueRequest,
};
use basalt_catalog::roles::ADMIN;
use basalt_expr::Expr;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{ColumnDef, IndexMethod, TableDef};
use basalt_types::{Datum, SqlType};

use super::*;
use crate::draft::{Change, Draft};
use crate::draft_registry::DraftEntry;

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

/// Returns the text of each notice, with its detail.
fn texts(notices: Vec<SqlError>) -> Vec<String> {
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
        nulls_not_distinct: false,
        options: Default::default(),
        predicate: None,
        include: Vec::new(),
        method: IndexMethod::Tree,
        exclusion: None,
        is_only: false,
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
        "{}#{} v{} ({}) key {}#{} {:?} by {:?}{}",
        table.name,
        table.id,
        table.version,
        columns.join(" "),
        table.primary_key_name,
        table.primary_key_id,
        table.primary_key,
        table.distribution_columns(),
        indexes.concat(),
    )
}

fn transaction(number: u64) -> TransactionId {
    TransactionId { instance: InstanceId(2), number }
}

/// Opens a draft for transaction `number` and applies `request` to it.
fn draft_of(state: &mut RingState, number: u64, request: DdlRequest) -> Draft {
    let mut draft = open_draft(state, transaction(number), 4).unwrap();
    let change = Change::Schema { requester: ADMIN, request: Box::new(request) };
    draft.push(1, &draft.resolve(&change).unwrap()).unwrap();
    draft
}

#[test]
fn draft_is_private_until_it_commits() {
    let mut state = cluster(1, "");
    let mut draft = draft_of(&mut state, 1, DdlRequest::CreateTable(table("t")));
    assert!(state.catalog.lookup(None, "t").is_none());
    assert!(draft.state(&state).catalog.lookup(None, "t").is_some());
    commit_draft(&mut state, transaction(1), &draft).unwrap();
    assert_eq!(show(&state), "catalog 1; t#16384 v1 (a! b c) key t_pkey#16385 [0] by [0]");
    assert!(state.drafts.open.is_empty());
}

#[test]
fn aborted_draft_cannot_commit_even_if_it_is_opened_again() {
    let mut state = cluster(1, "");
    let draft = draft_of(&mut state, 1, DdlRequest::CreateTable(table("t")));
    apply(&mut state, RingEntry::Draft(DraftEntry::Abort { transaction: transaction(1) })).unwrap();
    assert!(commit_draft(&mut state, transaction(1), &draft).is_err());
    open_draft(&mut state, transaction(1), 4).unwrap();
    assert!(commit_draft(&mut state, transaction(1), &draft).is_err());
    assert_eq!(show(&state), "catalog 0");
}

#[test]
fn concurrent_drafts_commit_unless_they_conflict() {
    let index_b = || index("t", &["b"], false);
    let create = |name| DdlRequest::CreateTable(table(name));
    let rename = || alter("t", TableAlteration::RenameTo("u".into()));
    for (first, second, conflicts) in [
        (create("u"), create("v"), false),
        (create("u"), index_b(), false),
        (create("u"), create("u"), true),
        (rename(), create("u"), true),
        (drop_table("t"), index_b(), true),
        (index_b(), rename(), true),
        (drop(ObjectKind::Schema, &["app"], false), table_in("app", "t"), true),
        (table_in("app", "t"), drop(ObjectKind::Schema, &["app"], false), true),
    ] {
        let mut state = cluster(1, "");
        run(&mut state, create("t")).unwrap();
        run(&mut state, create_schema("app")).unwrap();
        let case = format!("{first:?}, then {second:?}");
        let (first, second) = (draft_of(&mut state, 1, first), draft_of(&mut state, 2, second));
        commit_draft(&mut state, transaction(1), &first).unwrap();
        let error = commit_draft(&mut state, transaction(2), &second).err().map(|e| e.state);
        assert_eq!(error, conflicts.then_some(SqlState::SerializationFailure), "{case}");
    }
}

#[test]
fn commit_entry_is_rejected_after_another_catalog_change() {
    let mut state = cluster(1, "");
    let draft = draft_of(&mut state, 1, DdlRequest::CreateTable(table("t")));
    let commit = crate::testing::commit_entry(&state, transaction(1), &draft).unwrap();
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    assert!(apply(&mut state, commit).is_err());
    assert_eq!(state.catalog.tables.len(), 1);
}

#[test]
fn rollback_to_a_savepoint_discards_later_steps() {
    let mut state = cluster(1, "");
    let mut draft = draft_of(&mut state, 1, DdlRequest::CreateTable(table("t")));
    draft.roll_back_to(1);
    assert_eq!(draft.relations().len(), 1);
    draft.roll_back_to(0);
    assert!(draft.relations().is_empty());
    assert!(draft.state(&state).catalog.lookup(None, "t").is_none());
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
        "catalog 2; plain#16384 v1 (a b c _rowid!) key plain_pkey#16385 [3] by [3]; \
         by_b#16386 v2 (a b! c _rowid!) key by_b_pkey#16387 [1, 3] by [1]"
    );
}

#[test]
fn generated_names_match_postgresql() {
    let mut state = cluster(1, "");
    let unique = |name: Option<&str>| UniqueRequest {
        name: name.map(str::to_owned),
        columns: vec![0, 1],
        nulls_not_distinct: false,
        include: Vec::new(),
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
    assert_eq!(show(&state), "catalog 4; u#16384 v4 (a! bb c d) key t_pkey#16385 [0] by [0]");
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
                r.unlogged = true;
            }),
        ),
        (
            "42704",
            DdlRequest::CreateTable(CreateTableRequest {
                distribution: by(vec![2], None),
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
        let error = run(&mut state, request.clone()).unwrap_err();
        assert_eq!(error.state.code(), expected, "{request:?}: {error}");
        assert_eq!(show(&state), before, "a rejection changes nothing");
    }
}

#[test]
fn if_exists_turns_error_into_notice() {
    let mut state = cluster(1, "");
    run(&mut state, DdlRequest::CreateTable(table("t"))).unwrap();
    let again = CreateTableRequest { if_not_exists: true, ..table("t") };
    let mut notice = |request| texts(run(&mut state, request).unwrap());
    let exists = notice(DdlRequest::CreateTable(again));
    assert_eq!(exists, ["relation \"t\" already exists, skipping"]);
    let missing = notice(drop(ObjectKind::Table, &["u"], true));
    assert_eq!(missing, ["table \"u\" does not exist, skipping"]);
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
            assert_eq!(done, Ok(Vec::new()), "{declared} columns, key: {has_key}");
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
    let notices = run(&mut state, cascade).unwrap();
    assert!(state.catalog.namespaces.get("app").is_none());
    assert_eq!(state.catalog.tables.len(), 0);
    let expected_notice = "drop cascades to 2 other objects\ndrop cascades to table app.a\ndrop cascades to table app.b";
    assert_eq!(texts(notices), [expected_notice]);
}
