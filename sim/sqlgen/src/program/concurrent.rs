//! Transactions that several clients run on the same tables at the same time.
//!
//! The tables, their properties and half of the statements come from the generator of
//! [programs](super::Program). The first table is the *ledger*. Its rows are never deleted, and no
//! transaction changes the sum of its column `balance`, so a torn read or a lost update is visible
//! at once. Only the templates in `concurrent.sql` write the ledger.
//!
//! A runner must find a serial order of the transactions in which another database gives the same
//! replies. Such an order exists at `READ COMMITTED` too, because each transaction at that level
//! either only reads, or locks every row that it reads.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::builder::{Builder, error_statement};
use super::model::Column;
use super::templates::facts_of;
use super::{Ending, Kind, Statement, Step, Transaction};
use crate::rng::SeededRng;

/// The clause that places a table in the second tier, which only a cluster with tiers has.
pub const IN_TIER: &str = " in tier cold";
/// The login roles to which the policies apply. The second can neither update nor delete rows.
const TENANTS: [&str; 2] = ["app_tenant", "app_clerk"];
/// The password of both roles.
pub const TENANT_PASSWORD: &str = "Tenant-word1";
/// The choices for the number of ledger rows that the clients write.
const ACCOUNTS: [usize; 4] = [3, 4, 6, 6];
/// The percentage of workloads that consist mostly of a few templates, and the factor by which they
/// favor those.
const FOCUSED_PERCENT: usize = 30;
const FOCUSED_FAVOR: usize = 60;
/// The number of routines whose body is a generated statement.
const ROUTINES: usize = 4;

/// The capabilities of the cluster, and the optional parts of a workload.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub omitted: BTreeSet<Kind>,
    /// Whether the cluster has the newest format from the start.
    pub is_current: bool,
    pub has_tiers: bool,
    /// Whether the ledger has indexes for text, JSON, ranges and vectors.
    pub has_search: bool,
}

/// The tables and the clients of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Workload {
    /// The statements that create and fill the tables. A statement may fail, unless its kind
    /// [is concurrent](Kind::is_concurrent).
    pub setup: Vec<Statement>,
    /// The names of all tables. The first is the ledger, and the last is `open_commands`.
    pub tables: Vec<String>,
    pub clients: Vec<Client>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Client {
    /// Whether the client logs in as its [`tenant_role`] instead of the superuser.
    pub is_tenant: bool,
    pub is_read_committed: bool,
    pub transactions: Vec<Transaction>,
}

/// Returns the role of the tenant that is the client `number`. Tenants with different privileges
/// send the same texts, so they would notice a cached plan that keeps the privileges of another.
pub fn tenant_role(number: usize) -> &'static str {
    TENANTS[number % TENANTS.len()]
}

/// Generates the tables, and `length` transactions for each of `clients`.
pub fn generate(
    rng: SeededRng,
    options: &Options,
    mut clients: Vec<Client>,
    length: usize,
) -> Workload {
    // The oracle restores the tables from their rows, which does not restore a sequence.
    let omitted = options.omitted.iter().copied().chain([Kind::AddSerialColumn, Kind::LargeTable]);
    let mut base = Builder::new(rng, &omitted.collect());
    let accounts = *base.rng.pick(&ACCOUNTS);
    let mut builder = WorkloadBuilder {
        base,
        options,
        accounts,
        ledger_relations: 0,
        has_versions: false,
        has_unique_column: false,
        earlier: Vec::new(),
    };
    let setup = builder.setup(clients.iter().any(|client| client.is_tenant));
    // Some anomalies need two transactions of the same form at the same moment.
    if builder.base.rng.percent(FOCUSED_PERCENT) {
        builder.base.favor = FOCUSED_FAVOR;
    }
    for client in &mut clients {
        client.transactions = (0..length).map(|_| builder.transaction(client)).collect();
    }
    let relations = builder.base.model.relations.iter().filter(|table| table.is_table());
    let tables = relations.map(|table| &*table.name).chain(["journal", "open_commands"]);
    Workload { setup, tables: tables.map(str::to_owned).collect(), clients }
}

/// The generator of one workload.
struct WorkloadBuilder<'a> {
    base: Builder,
    options: &'a Options,
    accounts: usize,
    /// The number of relations at the start of the model that are the ledger or its views.
    ledger_relations: usize,
    /// Whether the ledger has the storage parameter `row_versions`.
    has_versions: bool,
    has_unique_column: bool,
    /// The generated statements so far, which clients repeat so that cached plans are used too.
    earlier: Vec<Vec<Statement>>,
}

impl WorkloadBuilder<'_> {
    fn setup(&mut self, has_tenant: bool) -> Vec<Statement> {
        if !self.options.omitted.contains(&Kind::ColdTable) {
            self.base.allow(Kind::ColdTable);
        }
        let mut setup = self.base.prelude();
        for at in 0..3 {
            let mut statements = self.base.create_table();
            let create = &mut statements[0].text;
            let is_plain = !create.contains(" globally") && !create.contains(" partition by ");
            if self.options.has_tiers && is_plain && self.base.rng.percent(50) {
                create.push_str(IN_TIER);
            }
            if at == 0 {
                // The drawn load may be missing or fail, and a unique index could then refuse rows.
                let index = statements.iter().position(|other| other.kind == Kind::UniqueIndex);
                let accounts = self.base.load_rows(Kind::Refill, 0, self.accounts);
                statements.insert(index.unwrap_or(statements.len()), accounts);
                self.ledger_relations = self.base.model.relations.len();
            }
            setup.append(&mut statements);
        }
        if has_tenant {
            setup.extend(self.base.statements(Kind::Policy).into_iter().flatten());
        }
        if !self.base.model.relations[0].is_partitioned() {
            self.has_versions = self.options.is_current && self.base.rng.percent(40);
            self.has_unique_column = self.base.rng.percent(40);
        }
        setup.extend(self.templated(Kind::Ledger, &[]));
        for fact in self.facts() {
            setup.extend(self.templated(Kind::LedgerFeature, &[fact]));
        }
        for name in ["balance", "revision"] {
            let column = Column { is_key: true, ..Column::new(name.into(), "int4") };
            self.base.model.relations[0].columns.push(column);
        }
        self.base.forbid(Kind::is_ddl);
        for _ in 0..ROUTINES {
            let mut statements = self.generated(Kind::InRoutine);
            if !statements.is_empty() {
                setup.push(statements.remove(0));
                statements.extend((0..4).flat_map(|_| self.generated(Kind::Repeat)));
                self.earlier.extend(statements.into_iter().map(|call| vec![call]));
            }
        }
        setup
    }

    fn is_focused(&self) -> bool {
        self.base.favor == FOCUSED_FAVOR
    }

    /// Returns the facts that select the templates of the optional parts.
    fn facts(&self) -> Vec<&'static str> {
        let Options { is_current, has_search, .. } = *self.options;
        let facts = [
            ("maintenance", !self.options.omitted.contains(&Kind::Maintenance)),
            ("current", is_current),
            ("versions", self.has_versions),
            ("unique", self.has_unique_column),
            ("search", has_search),
            ("current-search", is_current && has_search),
        ];
        facts.into_iter().filter_map(|(fact, holds)| holds.then_some(fact)).collect()
    }

    /// Expands a template of `kind` for the ledger and another table.
    fn templated(&mut self, kind: Kind, facts: &[&str]) -> Vec<Statement> {
        let builder = &mut self.base;
        let others = builder.model.relations[self.ledger_relations..].iter();
        let table = builder.rng.choose(others.filter(|table| table.is_table()));
        let table = table.expect("the ledger is not the only table").clone();
        let mut bindings = builder.bindings(&table).expect("a new table has further columns");
        let ledger = &builder.model.relations[0];
        let part = ledger.part.as_ref().filter(|part| part.ty == "int4" && !part.is_distinct);
        let part = part.map_or("revision", |column| &column.name);
        let mut keys: Vec<usize> = (1..=self.accounts).collect();
        for name in ["A", "B", "C"] {
            bindings.push((name, keys.remove(builder.rng.below(keys.len())).to_string().into()));
        }
        let is_global = self.options.is_current && builder.rng.percent(50);
        bindings.extend([
            ("LEDGER", ledger.name.clone().into()),
            ("PART", part.to_owned().into()),
            ("GLOBAL", if is_global { "with (global)" } else { "" }.into()),
        ]);
        let trees = builder.expand(kind, &[facts, &facts_of(&table)].concat(), &bindings);
        let statements = trees.into_iter().map(|tree| Statement::new(kind, tree.to_string()));
        statements.filter(|statement| !statement.text.is_empty()).collect()
    }

    /// Generates `kind` as a program would. Writes, locking reads and cursors avoid the ledger.
    fn generated(&mut self, kind: Kind) -> Vec<Statement> {
        let hidden =
            if kind.only_reads() && kind != Kind::Cursor { 0 } else { self.ledger_relations };
        let ledger: Vec<_> = self.base.model.relations.drain(..hidden).collect();
        let statements = self.base.statements(kind);
        self.base.model.relations.splice(..0, ledger);
        statements.unwrap_or_default()
    }

    /// Generates some consecutive statements for `client`, whose kinds satisfy `fits`.
    fn statements(&mut self, client: &Client, fits: impl Fn(Kind) -> bool) -> Vec<Statement> {
        let mut facts = self.facts();
        let is_keyless = self.base.model.relations[0].properties.contains(&Kind::Keyless);
        facts.extend(client.is_tenant.then_some("tenant"));
        facts.extend(is_keyless.then_some("keyless-ledger"));
        loop {
            let statements = match self.base.rng.below(100) {
                10.. if self.is_focused() && fits(Kind::ReadAndWrite) => {
                    self.templated(Kind::ReadAndWrite, &facts)
                }
                0..14 => self.templated(Kind::LedgerQuery, &facts),
                // A policy could hide one side of a transfer.
                14..34 if !client.is_tenant => self.templated(Kind::Transfer, &facts),
                34..54 => self.templated(Kind::ReadAndWrite, &facts),
                54..74 => self.base.rng.choose(&self.earlier).cloned().unwrap_or_default(),
                _ => {
                    let is_drawn = |kind: Kind| {
                        kind.is_repeatable()
                            || matches!(kind, Kind::Cursor | Kind::CopyFrom | Kind::CopyTo)
                    };
                    let kind = self.base.pick_kind(|kind| is_drawn(kind) && fits(kind));
                    let statements = kind.map(|kind| self.generated(kind)).unwrap_or_default();
                    self.earlier.push(statements.clone());
                    statements
                }
            };
            if !statements.is_empty() && statements.iter().all(|statement| fits(statement.kind)) {
                return statements;
            }
        }
    }

    fn transaction(&mut self, client: &Client) -> Transaction {
        self.base.hot_key = self.base.rng.between(1, self.accounts);
        let is_owner = !client.is_tenant && !client.is_read_committed;
        match self.base.rng.below(100) {
            0..4 => return Transaction::Audit,
            4..6 if is_owner => {
                return Transaction::Probe(self.templated(Kind::InternalCommit, &[]));
            }
            6..22 if is_owner && self.facts().contains(&"maintenance") => {
                return Transaction::Probe(self.templated(Kind::Maintenance, &[]));
            }
            _ => {}
        }
        let is_reader = client.is_read_committed && client.is_tenant || self.base.rng.percent(30);
        let fits = |kind: Kind| match client.is_read_committed {
            false => !is_reader || kind.only_reads(),
            true if is_reader => kind.only_reads() && kind != Kind::Cursor,
            true => kind == Kind::Transfer,
        };
        let mut first = self.statements(client, fits);
        if first.len() == 1 && self.base.rng.percent(50) {
            return Transaction::Single(first.remove(0));
        }
        let mut steps: Vec<Step> = first.into_iter().map(Step::Statement).collect();
        for _ in 0..if self.is_focused() { 0 } else { self.base.rng.between(1, 2) } {
            let mut more: Vec<_> =
                self.statements(client, fits).into_iter().map(Step::Statement).collect();
            // At READ COMMITTED, a rollback releases the locks that keep earlier replies current.
            if !client.is_read_committed && self.base.sometimes(Kind::Savepoint, 25) {
                let fails = self.base.rng.percent(20);
                more.extend(fails.then(|| Step::Statement(error_statement())));
                more = vec![Step::Savepoint { steps: more, is_kept: self.base.rng.percent(60) }];
            }
            steps.append(&mut more);
        }
        let is_read_only = is_reader && self.base.sometimes(Kind::ReadOnly, 50);
        let begin = if is_read_only { "begin read only" } else { "begin" }.to_owned();
        let ending = if self.base.rng.percent(10) { Ending::Rollback } else { Ending::Commit };
        Transaction::Block { begin, steps, ending }
    }
}
