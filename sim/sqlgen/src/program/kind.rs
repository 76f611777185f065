//! The catalog of statement kinds and program features, each of which can be switched off.

use serde::{Deserialize, Serialize};

/// A family of kinds, which can be switched off together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    Query,
    Dml,
    Ddl,
    /// Roles and privileges, which are stored in the catalog too.
    Access,
    Session,
    /// Calls of functions with side effects.
    SideEffect,
    /// Forms of transactions, and clauses of other statements.
    Feature,
}

impl Group {
    pub fn name(self) -> &'static str {
        match self {
            Group::Query => "queries",
            Group::Dml => "dml",
            Group::Ddl => "ddl",
            Group::Access => "access",
            Group::Session => "session",
            Group::SideEffect => "side-effects",
            Group::Feature => "features",
        }
    }
}

/// The places in a program where a kind of statement is generated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Placement {
    Anywhere,
    /// Only in a transaction block.
    InBlock,
    /// Only in autocommit mode.
    Alone,
    /// Only as a part of another kind.
    Part,
}

/// Whether a statement can fail although the objects that it names exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Risk {
    Safe,
    Risky,
}

macro_rules! kinds {
    ($($variant:ident $name:literal $group:ident $placement:ident $weight:literal $risk:ident
        $keyword:literal;)*) => {
        /// A kind of statement, or a feature of programs.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        pub enum Kind { $(#[serde(rename = $name)] $variant,)* }

        impl Kind {
            pub const ALL: &'static [Kind] = &[$(Kind::$variant,)*];

            pub fn name(self) -> &'static str {
                match self { $(Kind::$variant => $name,)* }
            }

            pub fn group(self) -> Group {
                match self { $(Kind::$variant => Group::$group,)* }
            }

            /// Returns a piece of SQL that is typical of this kind.
            pub fn keyword(self) -> &'static str {
                match self { $(Kind::$variant => $keyword,)* }
            }

            pub(super) fn placement(self) -> Placement {
                match self { $(Kind::$variant => Placement::$placement,)* }
            }

            /// Returns the relative frequency of this kind.
            pub(super) fn weight(self) -> usize {
                match self { $(Kind::$variant => $weight,)* }
            }

            /// Returns whether stored rows or privileges can make the statement fail.
            pub(super) fn may_fail(self) -> bool {
                Risk::Risky == match self { $(Kind::$variant => Risk::$risk,)* }
            }
        }
    };
}

kinds! {
    Query "query" Query Anywhere 70 Safe " join ";
    Lookup "lookup" Query Anywhere 20 Safe " as x where x.id = ";
    LockingRead "locking-read" Query Anywhere 4 Safe " for update";
    CallFunction "call-function" Query Anywhere 6 Risky "select x.id, func";
    CopyTo "copy-to" Query Anywhere 3 Safe " to stdout";
    Cursor "cursor" Query InBlock 8 Safe "fetch forward ";
    HeldCursor "held-cursor" Query Alone 2 Safe " with hold ";
    DerivedTable "derived-table" Query Anywhere 8 Safe ") as derived (";
    UnorderedLimit "unordered-limit" Query Anywhere 6 Safe "select count(*) from (";
    FailingExpression "failing-expression" Query Anywhere 5 Risky "100 / ";
    RoutineQuery "routine-query" Query Anywhere 6 Safe "total(";
    WholeRows "whole-rows" Query Anywhere 16 Safe ".*";
    Scalar "scalar" Query Alone 12 Risky "/* scalar */";
    LockProbe "lock-probe" Query Part 1 Safe " skip locked";
    Error "error" Query Part 1 Risky "select 1 / 0";

    Load "load" Dml Part 1 Safe " from generate_series(1, ";
    Refill "refill" Dml Anywhere 12 Risky " as g on conflict do nothing";
    Touch "touch" Dml Anywhere 8 Safe " set id = id ";
    Insert "insert" Dml Anywhere 12 Risky "insert into ";
    Upsert "upsert" Dml Anywhere 12 Risky " do update set ";
    Update "update" Dml Anywhere 20 Risky " as x set ";
    Delete "delete" Dml Anywhere 8 Risky "delete from tab";
    Merge "merge" Dml Anywhere 6 Risky "merge into ";
    ModifyingCte "modifying-cte" Dml Anywhere 4 Risky "with changed as ";
    CopyFrom "copy-from" Dml Anywhere 5 Risky " from stdin";
    ViewDml "view-dml" Dml Anywhere 12 Risky "delete from via";
    WritingFunction "writing-function" Dml Anywhere 10 Risky "noted(";
    WritingCursor "writing-cursor" Dml InBlock 8 Safe "declare lazy ";
    FailingWrite "failing-write" Dml Anywhere 5 Risky " returning 100 / ";
    InsertSelect "insert-select" Dml Anywhere 6 Risky " order by x.id";
    RowAssignment "row-assignment" Dml Anywhere 5 Risky ") = (select ";
    SeveralWrites "several-writes" Dml Anywhere 6 Risky "with moved as ";
    ChangeKey "change-key" Dml Anywhere 8 Risky " set id = -";

    Prelude "prelude" Ddl Part 1 Safe "create aggregate ";
    CreateTable "create-table" Ddl Anywhere 8 Safe "create table ";
    CreateTableAs "create-table-as" Ddl Anywhere 2 Safe "create table snap";
    DropTable "drop-table" Ddl Anywhere 4 Safe "drop table ";
    DropRestricted "drop-restricted" Ddl Anywhere 1 Risky " restrict";
    RenameTable "rename-table" Ddl Anywhere 2 Safe " rename to tab";
    SetSchema "set-schema" Ddl Anywhere 3 Safe " set schema ";
    Truncate "truncate" Ddl Anywhere 2 Safe "truncate ";
    AddColumn "add-column" Ddl Anywhere 6 Safe " add column col";
    AddSerialColumn "add-serial-column" Ddl Anywhere 2 Safe " add column serial";
    AddGeneratedColumn "add-generated-column" Ddl Anywhere 1 Safe ") stored";
    AddConstrainedColumn "add-constrained-column" Ddl Anywhere 4 Risky " add column extra";
    AddUniqueColumn "add-unique-column" Ddl Anywhere 1 Safe " int4 unique";
    DropColumn "drop-column" Ddl Anywhere 4 Safe " drop column ";
    RenameColumn "rename-column" Ddl Anywhere 2 Safe " rename column ";
    SetDefault "set-default" Ddl Anywhere 2 Safe " set default ";
    SetNotNull "set-not-null" Ddl Anywhere 2 Risky " set not null";
    AlterType "alter-type" Ddl Anywhere 6 Safe " type text using ";
    RewriteColumn "rewrite-column" Ddl Anywhere 3 Risky " type int4 using 100 / ";
    AlterSeveral "alter-several" Ddl Anywhere 2 Safe ", add column ";
    PrimaryKey "primary-key" Ddl Anywhere 3 Safe " drop constraint pk";
    Redistribute "redistribute" Ddl Anywhere 2 Safe " (distributed_globally";
    SetEngine "set-engine" Ddl Part 1 Safe " set access method ";
    AddUnique "add-unique" Ddl Anywhere 3 Risky " unique (col";
    AddCheck "add-check" Ddl Anywhere 3 Risky " check (";
    AddForeignKey "add-foreign-key" Ddl Anywhere 4 Risky " foreign key (";
    ValidateConstraint "validate-constraint" Ddl Anywhere 3 Risky " validate constraint ";
    OnlineChange "online-change" Ddl Part 1 Risky " validate constraint ";
    DropConstraint "drop-constraint" Ddl Anywhere 3 Safe " drop constraint if exists ";
    CreateIndex "create-index" Ddl Anywhere 5 Safe "create index ";
    UniqueIndex "unique-index" Ddl Anywhere 3 Risky "create unique index ";
    ExpressionIndex "expression-index" Ddl Anywhere 3 Safe "((id % 5))";
    PartialIndex "partial-index" Ddl Anywhere 2 Safe ") where id > ";
    InvertedIndex "inverted-index" Ddl Anywhere 3 Safe " using gin ";
    FunctionIndex "function-index" Ddl Anywhere 2 Safe "(opaque(";
    ArbiterIndex "arbiter-index" Ddl Anywhere 2 Safe "((id + 1))";
    FunctionCheck "function-check" Ddl Anywhere 1 Risky "all_below(";
    FunctionDefault "function-default" Ddl Anywhere 1 Safe " add column given";
    Exclusion "exclusion" Ddl Anywhere 1 Safe " exclude using ";
    DroppedColumn "dropped-column" Ddl Anywhere 1 Safe " drop column gone";
    RowTrigger "row-trigger" Ddl Anywhere 2 Safe "create trigger audit";
    ChangingTrigger "changing-trigger" Ddl Anywhere 1 Safe "create trigger overwrite";
    StatementTrigger "statement-trigger" Ddl Anywhere 1 Safe " referencing ";
    DeferredTrigger "deferred-trigger" Ddl Anywhere 1 Safe "create constraint trigger ";
    Policy "policy" Ddl Anywhere 1 Safe "create policy ";
    Analyze "analyze" Ddl Anywhere 2 Safe "analyze ";
    DropIndex "drop-index" Ddl Anywhere 3 Safe "drop index ";
    RenameIndex "rename-index" Ddl Anywhere 1 Risky " rename to idx";
    CreateView "create-view" Ddl Anywhere 4 Safe "create view ";
    UpdatableView "updatable-view" Ddl Anywhere 2 Safe "create view via";
    ReplaceView "replace-view" Ddl Anywhere 3 Safe "create or replace view ";
    DropView "drop-view" Ddl Anywhere 2 Safe "drop view ";
    MaterializedView "materialized-view" Ddl Anywhere 2 Safe "create materialized view ";
    Refresh "refresh" Ddl Anywhere 5 Safe "refresh materialized view ";
    Enum "enum" Ddl Anywhere 3 Safe " add value ";
    Domain "domain" Ddl Anywhere 3 Safe "alter domain ";
    Composite "composite" Ddl Anywhere 2 Risky " attribute ";
    Collation "collation" Ddl Anywhere 1 Safe "drop collation ";
    Schema "schema" Ddl Anywhere 3 Safe "drop schema ";
    Sequence "sequence" Ddl Anywhere 3 Safe "alter sequence ";
    Function "function" Ddl Anywhere 4 Safe "create or replace function ";
    InRoutine "in-routine" Ddl Alone 45 Risky "create function routine";
    Comment "comment" Ddl Anywhere 2 Safe "comment on ";

    CreateRole "create-role" Access Anywhere 2 Safe "create role ";
    AlterRole "alter-role" Access Anywhere 1 Safe "alter role ";
    DropRole "drop-role" Access Anywhere 1 Risky "drop role ";
    Membership "membership" Access Anywhere 2 Risky "grant app_role";
    Grant "grant" Access Anywhere 7 Safe "grant select";
    GrantColumns "grant-columns" Access Anywhere 2 Safe "grant update (";
    GrantOption "grant-option" Access Anywhere 1 Safe " with grant option";
    GrantSchema "grant-schema" Access Anywhere 1 Safe " on schema ";
    Revoke "revoke" Access Anywhere 3 Safe "revoke ";
    DefaultPrivileges "default-privileges" Access Anywhere 1 Safe "alter default privileges ";
    AlterOwner "alter-owner" Access Anywhere 1 Safe " owner to ";
    ChangeAccess "change-access" Access Part 1 Risky "alter policy ";

    SetRole "set-role" Session Alone 16 Safe "set role ";
    SetLocalRole "set-local-role" Session InBlock 6 Safe "set local role ";
    SessionAuthorization "session-authorization" Session Alone 1 Safe "set session authorization ";
    Set "set" Session Anywhere 6 Safe "set timezone ";
    SetLocal "set-local" Session InBlock 5 Safe "set local timezone ";
    SetConstraints "set-constraints" Session InBlock 3 Risky "set constraints all deferred";
    LockTable "lock-table" Session InBlock 2 Safe "lock table ";
    Prepare "prepare" Session Alone 55 Safe "prepare plan";
    Repeat "repeat" Session Anywhere 40 Risky "";
    TemporaryTable "temporary-table" Session Alone 2 Safe "create temporary table ";

    Nextval "nextval" SideEffect Alone 3 Safe "count(nextval(";
    Setval "setval" SideEffect Alone 3 Safe "count(setval(";
    Lastval "lastval" SideEffect Alone 5 Safe "lastval()";
    SetConfig "set-config" SideEffect Anywhere 3 Safe "set_config(";
    Notify "notify" SideEffect Anywhere 3 Safe "pg_notify(";
    AdvisoryLock "advisory-lock" SideEffect Alone 3 Safe "pg_advisory_unlock(";

    Ledger "ledger" Ddl Part 1 Safe "add column balance ";
    LedgerFeature "ledger-feature" Ddl Part 1 Safe "create event trigger ";
    LedgerQuery "ledger-query" Query Part 1 Safe " as holds";
    Transfer "transfer" Dml Part 1 Safe " set balance = ";
    ReadAndWrite "read-and-write" Dml Part 1 Risky " set revision = ";
    InternalCommit "internal-commit" Dml Part 1 Safe "call commit_transfer";
    Maintenance "maintenance" Ddl Part 1 Risky " constraint known";

    Block "block" Feature Part 1 Safe "begin;";
    DdlInTransaction "ddl-in-transaction" Feature Part 1 Safe "begin;\nalter table ";
    MultiStatement "multi-statement" Feature Part 1 Safe " \\; ";
    Savepoint "savepoint" Feature Part 1 Safe "rollback to savepoint ";
    Rollback "rollback" Feature Part 1 Safe "rollback;";
    Disconnect "disconnect" Feature Part 1 Safe "\\connect";
    IsolationLevel "isolation-level" Feature Part 1 Safe "begin isolation level ";
    Distribution "distribution" Feature Part 1 Safe " distributed by (";
    GlobalTable "global-table" Feature Part 1 Safe " distributed globally";
    TypedKey "typed-key" Feature Part 1 Safe "::text, primary key (";
    NullsNotDistinct "nulls-not-distinct" Feature Part 1 Safe " nulls not distinct";
    Keyless "keyless" Feature Part 1 Safe "constraint keyless";
    Partitions "partitions" Feature Part 1 Safe " partition of ";
    AttachedPartition "attached-partition" Feature Part 1 Safe " attach partition part";
    LargeTable "large-table" Feature Part 1 Safe "generate_series(1, 1100)";
    SecondClient "second-client" Feature Part 1 Safe "/* second client */";
    Bind "bind" Feature Part 1 Safe "/* bind */";
    CurrentQuery "current-query" Feature Part 1 Safe "current_query()";
    RoutineCall "routine-call" Feature Part 1 Safe "same((";
    PlainExpressions "plain-expressions" Feature Part 1 Safe ".id between 12 and 0)";
    ReadOnly "read-only" Feature Part 1 Safe ", read only";
    ColdTable "cold-table" Feature Part 1 Safe " using vinyl";
    ForeignKey "foreign-key" Feature Part 1 Safe " references ";
    CompositeReference "composite-reference" Feature Part 1 Safe ", id) match ";
    SelfReference "self-reference" Feature Part 1 Safe "nullif(g / 2, 0)";
    ReferentialAction "referential-action" Feature Part 1 Safe " on delete cascade";
    DeferredKey "deferred-key" Feature Part 1 Safe " deferrable initially deferred";
}

impl Kind {
    /// The properties that a table draws independently. A property that is a kind of DDL can also
    /// be added later.
    #[rustfmt::skip]
    pub const PROPERTIES: &'static [Kind] = {
        use Kind::*;
        &[
            Distribution, GlobalTable, ColdTable, Keyless, Partitions, LargeTable, ForeignKey,
            CreateIndex, UniqueIndex, ExpressionIndex, PartialIndex, FunctionIndex, ArbiterIndex,
            AddGeneratedColumn, FunctionCheck, FunctionDefault, Exclusion, DroppedColumn,
            RowTrigger, ChangingTrigger, StatementTrigger, DeferredTrigger, Policy, UpdatableView,
            Analyze,
        ]
    };
    /// The indirect ways to run a [repeatable](Kind::is_repeatable) statement.
    pub const CALLERS: &'static [Kind] = &[Kind::InRoutine, Kind::Prepare, Kind::Repeat];

    /// Returns whether the kind is one query or DML statement that can be prepared, and be part of
    /// a routine.
    pub fn is_repeatable(self) -> bool {
        matches!(self.group(), Group::Query | Group::Dml)
            && self.placement() == Placement::Anywhere
            && !matches!(self, Kind::CopyTo | Kind::CopyFrom)
    }

    /// Returns whether the statement neither writes nor locks rows.
    pub fn only_reads(self) -> bool {
        self.group() == Group::Query && self != Kind::LockingRead
    }

    /// Returns whether only [concurrent](super::concurrent) clients use the kind.
    pub fn is_concurrent(self) -> bool {
        use Kind::*;
        [Ledger, LedgerFeature, LedgerQuery, Transfer, ReadAndWrite, InternalCommit, Maintenance]
            .contains(&self)
    }

    /// Returns the kind called `name`, or all kinds of the group called `name`. The result is empty
    /// if the name is unknown.
    pub fn named(name: &str) -> Vec<Kind> {
        let is_named = |kind: &Kind| kind.name() == name || kind.group().name() == name;
        Kind::ALL.iter().copied().filter(is_named).collect()
    }

    /// Returns whether the statement changes the catalog, including roles and privileges.
    pub fn is_ddl(self) -> bool {
        matches!(self.group(), Group::Ddl | Group::Access)
    }
}
