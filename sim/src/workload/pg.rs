//! Translates operations to SQL and sends them over the PostgreSQL wire protocol.
//!
//! | table | initial rows | purpose |
//! |---|---|---|
//! | `registers` | `k` from 0, `v` = 0 | single-row writes and reads |
//! | `inserted` | none | insert-only rows |
//! | `accounts` | `k` from 0, `v` = 100 | a constant total balance |
//! | `items` | none; `k` = client · 1,000 + row | a unique column and long texts; global or sharded |
//! | `batches` | none | many rows that one statement inserts or rewrites |
//! | `parents`, `children` | none | a foreign key |
//! | `counters`, `claims` | three counters | races at READ COMMITTED |
//! | `events` | none | one row per notification |
//! | `lists` | `id` from 0, `items` empty | list-append transactions, which also add rows |
//!
//! One client in four uses the simple query protocol, and the other three use the extended
//! protocol. One of those three reuses named prepared statements and fetches each result in two
//! parts, and another sometimes pipelines its requests.

use std::sync::LazyLock;

use basalt_core::pgwire::client::{self, Reply, ServerError};
use basalt_core::runtime::memory::MemoryDemand;
use bytes::{Bytes, BytesMut};

use super::databases;
use super::history::BlockReads;
use super::multi_statement::{
    AMBIGUOUS_SQLSTATES, MultiStatementOp, ScriptedTransaction, Statement, TRANSIENT_SQLSTATES,
};
use super::notifications::{self, ListenScript, NotifyScript};
use super::op::ForeignKeyChange::{AddParent, RemoveChildren};
use super::op::{ACCOUNT_START, ACCOUNTS, BATCH_ROWS_MAX, Op, REGISTERS, SchemaChange, text};
use super::protocol::{Response, SessionOptions, SetupOption, TightLimit};
use super::read_committed::{self, RaceScript};
use super::snapshots::{ImportScript, PastScript, SnapshotScript};
use super::statistics::{self, StatisticsScript};
use super::transaction::{SETUP_LISTS, Step, Transaction, TransactionDriver, group_of};
use super::wire::{StatementCache, annotate};

/// The size of each client's key range. A client's keys start at its ID times this value.
const KEYS_PER_CLIENT: i64 = 1_000;

/// The first value that the writes at the end of a run append to lists. It exceeds every value in
/// any plan, so that elements stay unique. Each client reserves `ELEMENTS_PER_CLIENT` values for
/// its retries.
const FIRST_FINAL_ELEMENT: u32 = 1_000_000;
const ELEMENTS_PER_CLIENT: u32 = 40_000;

/// The encoding of one connection's operations, and the interpretation of their replies.
#[derive(Debug)]
pub struct Codec {
    /// The client's ID, which selects its private rows and its variant of the protocol.
    client: u16,
    prepared: StatementCache,
    /// The statement that was sent last.
    last_sql: &'static str,
    /// Whether further statements were sent after it, before one `Sync`.
    is_batch: bool,
    /// The multi-statement operation in progress, which is never pipelined with another.
    multi_statement: Option<Box<dyn MultiStatementOp>>,
    options: SessionOptions,
}

/// The row limit for the first part of a result that is fetched in two parts.
const FIRST_PART_ROWS: i32 = 2;
/// The number of rows up to which a batch is inserted by one execution per row.
const PIPELINED_ROWS_MAX: u64 = 8;

/// The value of a statement parameter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    Null,
    Number(i64),
    Text(String),
    /// A string that must be part of the SQL text, because its statement takes no parameters.
    Literal(String),
    /// A name that is inserted into the SQL text.
    Identifier(String),
}

impl Value {
    fn text(&self) -> Option<String> {
        match self {
            Value::Null => None,
            Value::Number(number) => Some(number.to_string()),
            Value::Text(text) | Value::Literal(text) | Value::Identifier(text) => {
                Some(text.clone())
            }
        }
    }

    fn literal(&self) -> String {
        match self {
            Value::Null => "NULL".to_owned(),
            Value::Number(number) => number.to_string(),
            Value::Identifier(name) => name.clone(),
            Value::Text(text) | Value::Literal(text) => format!("'{text}'"),
        }
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value::Number(number)
    }
}

impl From<Option<i64>> for Value {
    fn from(number: Option<i64>) -> Value {
        number.map_or(Value::Null, Value::Number)
    }
}

/// Returns the statements that create and fill the fixed tables, given the plan's `extras`.
pub fn setup_steps(extras: &[SetupOption]) -> Vec<&'static str> {
    let needed =
        SETUP.iter().filter(|(extra, _)| extra.is_none_or(|extra| extras.contains(&extra)));
    needed.map(|(_, step)| step.as_str()).collect()
}

/// Returns the final reads, which cover all data that clients may have written.
pub fn final_reads(extras: &[SetupOption]) -> Vec<Op> {
    let registers = (0..REGISTERS).map(|key| Op::Read { key });
    let lists = Op::Transaction(Transaction::autocommit(0, Step::ReadAll));
    let all = [Op::ReadInserted, Op::BankRead, Op::BatchRead, Op::ItemRead, lists];
    let orphans = extras.contains(&SetupOption::SequenceAndForeignKey).then_some(Op::Orphans);
    registers.chain(all).chain(orphans).collect()
}

/// Returns the operations with which a client verifies that an instance is writable after healing,
/// including a write of `value` to register `key`. `value` must be unique in the run, and exactly
/// one of the clients sets `changes_schema`.
pub fn final_writes(client: u32, key: u64, value: i64, changes_schema: bool) -> Vec<Op> {
    let (from, to) = (key % ACCOUNTS, (key + 1) % ACCOUNTS);
    let append = Step::Append((key % u64::from(SETUP_LISTS)) as u8);
    let append =
        Transaction::autocommit(FIRST_FINAL_ELEMENT + client * ELEMENTS_PER_CLIENT, append);
    let change = changes_schema.then_some(Op::Schema { change: SchemaChange::AlterLists });
    let writes = [
        Op::Write { key, value },
        Op::Transfer { from, to, amount: 1 },
        // NULL cannot violate a unique constraint.
        Op::ItemWrite { row: 0, u: None, t: 0 },
        Op::Transaction(append),
        Op::Read { key },
    ];
    change.into_iter().chain(writes).collect()
}

impl Codec {
    pub fn new(client: u16, options: SessionOptions) -> Codec {
        Codec {
            client,
            prepared: StatementCache::default(),
            last_sql: "",
            is_batch: false,
            multi_statement: None,
            options,
        }
    }

    /// Appends the first message of `op` to `out`.
    pub fn encode(&mut self, op: Op, out: &mut BytesMut) {
        if let Some((sql, executions)) = pipeline(op).filter(|_| !self.client.is_multiple_of(4)) {
            self.last_sql = sql;
            client::parse(out, "", sql, &[]);
            for numbers in executions {
                let parameters = numbers.map(|number| Some(number.to_string().into())).into();
                client::bind(out, client::BindRequest { parameters, ..Default::default() });
                client::execute(out, "", 0);
            }
            client::sync(out);
        } else if op.is_multi_statement() {
            self.multi_statement = Some(start_multi_statement(self.client, op, self.options));
            self.encode_next_statement(out);
        } else {
            let (sql, parameters) = statement(self.client, op);
            self.encode_statement(Statement { sql, parameters, is_read: op.is_read() }, out);
        }
    }

    /// Appends the next statement of the multi-statement operation in progress to `out`.
    pub fn encode_next_statement(&mut self, out: &mut BytesMut) {
        let operation = self.multi_statement.as_mut().expect("the operation continues");
        let (statement, mut batch) = (operation.statement(), operation.lookahead());
        self.is_batch = self.client % 4 == 1 && !batch.is_empty();
        if !self.is_batch {
            return self.encode_statement(statement, out);
        }
        self.last_sql = statement.sql;
        batch.insert(0, statement);
        for (at, statement) in batch.iter().enumerate() {
            client::close_statement(out, &at.to_string());
            client::parse(out, &at.to_string(), statement.sql, &[]);
        }
        for (at, Statement { parameters, .. }) in batch.iter().enumerate() {
            let parameters = parameters.iter().map(|value| value.text().map(Bytes::from)).collect();
            let statement = &at.to_string();
            client::bind(out, client::BindRequest { statement, parameters, ..Default::default() });
            client::execute(out, "", 0);
        }
        client::sync(out);
    }

    /// Returns the reads of the open transaction block, if it has read anything.
    pub fn block_reads(&self) -> Option<BlockReads> {
        self.multi_statement.as_ref()?.block_reads()
    }

    /// Returns the average pause before the next statement, in microseconds.
    pub fn pause_us(&self) -> u32 {
        self.multi_statement.as_ref().map_or(0, |operation| operation.pause_us())
    }

    /// Returns whether the operation is certain to have no effect if the connection is lost now.
    pub fn aborts_on_disconnect(&self) -> bool {
        self.multi_statement.as_ref().is_some_and(|operation| operation.aborts_on_disconnect())
    }

    /// Encodes a statement as a simple query, an unnamed extended query or a named prepared
    /// statement. The choice depends on the client ID, so that a run exercises all three.
    fn encode_statement(&mut self, statement: Statement, out: &mut BytesMut) {
        let Statement { sql, parameters, is_read } = statement;
        self.last_sql = sql;
        let has_literal = parameters
            .iter()
            .any(|value| matches!(value, Value::Literal(_) | Value::Identifier(_)));
        match if has_literal { 0 } else { self.client % 4 } {
            0 => client::query(out, &inline(sql, &parameters)),
            1 | 2 => {
                let texts: Vec<_> = parameters.iter().map(Value::text).collect();
                let texts: Vec<_> = texts.iter().map(Option::as_deref).collect();
                client::extended_query(out, sql, &texts);
            }
            _ => {
                let texts = parameters.iter().map(|value| value.text().map(Bytes::from));
                self.prepared.bind(sql, &[], texts.collect(), out);
                if is_read {
                    // This exercises suspended portals.
                    client::execute(out, "", FIRST_PART_ROWS);
                }
                client::execute(out, "", 0);
                client::sync(out);
            }
        }
    }

    /// Returns the response to `op` that `reply` completes, or `None` if more statements follow.
    ///
    /// # Errors
    ///
    /// Fails if a correct server cannot send this reply.
    pub fn interpret(&mut self, op: Op, mut reply: Reply) -> Result<Option<Response>, String> {
        let SessionOptions { tight_limit, may_be_canceled, timeout_ms, .. } = self.options;
        annotate(&mut reply, self.last_sql);
        if let Some(error) = &reply.error {
            self.prepared.on_error();
            if error.code() == QUERY_CANCELED && !may_be_canceled && timeout_ms.is_none() {
                return Err(format!("unexpected cancellation: {error}"));
            }
        }
        let Some(operation) = &mut self.multi_statement else {
            return interpret_reply(op, &reply, tight_limit).map(Some);
        };
        while self.is_batch
            && reply.results.len() > usize::from(reply.error.is_none())
            && reply.results[0].end != client::ResultEnd::Open
        {
            let results = vec![reply.results.remove(0)];
            operation
                .on_reply(&Reply { results, status: b'T', ..Reply::default() }, tight_limit)?;
        }
        let response = operation.on_reply(&reply, tight_limit)?;
        self.multi_statement.take_if(|_| response.is_some());
        Ok(response)
    }
}

/// Returns a statement and the parameters of its executions, if `op` can be sent as a pipeline with
/// one `Sync`. The server combines such executions, and commits them together.
fn pipeline(op: Op) -> Option<(&'static str, Vec<[i64; 2]>)> {
    match op {
        Op::Transfer { from, to, amount } if amount % 2 == 0 => {
            // The order of the keys avoids deadlocks.
            let mut changes = vec![[from as i64, -amount], [to as i64, amount]];
            changes.sort_unstable();
            Some(("UPDATE accounts SET v = v + $2 WHERE k = $1", changes))
        }
        Op::BatchInsert { batch, rows: rows @ ..=PIPELINED_ROWS_MAX } => {
            let rows = (1..=rows as i64).map(|n| [batch * BATCH_IDS + n, batch]);
            Some(("INSERT INTO batches (id, b) VALUES ($1, $2)", rows.collect()))
        }
        _ => None,
    }
}

/// The SQLSTATE of a statement that was canceled or timed out.
pub const QUERY_CANCELED: &str = "57014";

/// Creates the state machine that sends the statements of `op` for the client with ID `client`.
/// Panics if `op` is a single request.
fn start_multi_statement(
    client: u16,
    op: Op,
    options: SessionOptions,
) -> Box<dyn MultiStatementOp> {
    match op {
        Op::Transaction(transaction) if options.reads.is_some() || transaction.is_report() => {
            Box::new(TransactionDriver::new(transaction).read_only_if_possible())
        }
        Op::Transaction(transaction) if options.takes_numbers => {
            Box::new(TransactionDriver::new(transaction).taking_a_number())
        }
        Op::Transaction(transaction) => Box::new(TransactionDriver::new(transaction)),
        Op::Race { race } => ScriptedTransaction::start(op, RaceScript::new(race)),
        Op::Snapshot => ScriptedTransaction::start(op, SnapshotScript::private(client)),
        Op::ExportSnapshot { name } => {
            ScriptedTransaction::start(op, SnapshotScript::exported(name))
        }
        Op::ImportSnapshot => ScriptedTransaction::start(op, ImportScript::default()),
        Op::ReadPast { ago_ms } => ScriptedTransaction::start(op, PastScript::new(ago_ms)),
        Op::NotifyBlock { id, commits } => {
            ScriptedTransaction::start(op, NotifyScript { id, commits })
        }
        Op::Statistics { id } => ScriptedTransaction::start(op, StatisticsScript { id }),
        Op::Listen => ScriptedTransaction::start(op, ListenScript::default()),
        other => unreachable!("{other:?} is a single request"),
    }
}

/// The superuser's password in every simulated cluster.
pub const PASSWORD: &str = "Simulated1";

/// The tables that [`SetupOption::GlobalTables`] affects.
const GLOBAL_TABLES: [&str; 5] = ["lists", "accounts", "parents", "counters", "claims"];
/// The tables that [`SetupOption::ColdTables`] affects. The foreign keys then cross tiers.
const COLD_TIER_TABLES: [&str; 5] = ["lists", "accounts", "batches", "parents", "claims"];

/// The setup statements, each with the option that enables it, or `None` if it always runs. Every
/// statement is safe to retry.
static SETUP: LazyLock<Vec<(Option<SetupOption>, String)>> = LazyLock::new(setup);

fn setup() -> Vec<(Option<SetupOption>, String)> {
    let table = |name: &str| {
        format!("CREATE TABLE IF NOT EXISTS {name} (k BIGINT PRIMARY KEY, v BIGINT NOT NULL)")
    };
    let fill = |name: &str, keys: &mut dyn Iterator<Item = i64>, value: i64| {
        let rows: Vec<String> = keys.map(|k| format!("({k}, {value})")).collect();
        format!("INSERT INTO {name} (k, v) VALUES {}", rows.join(", "))
    };
    let lists: Vec<String> =
        (0..SETUP_LISTS).map(|key| format!("({key}, {}, '')", group_of(key))).collect();
    let items = "CREATE TABLE IF NOT EXISTS items (k BIGINT PRIMARY KEY, u BIGINT UNIQUE, t TEXT)";
    let always = vec![
        format!("ALTER USER admin WITH PASSWORD '{PASSWORD}'"),
        table("registers"),
        table("accounts"),
        "CREATE TABLE IF NOT EXISTS inserted (id BIGINT PRIMARY KEY)".to_owned(),
        "CREATE TABLE IF NOT EXISTS batches (id BIGINT PRIMARY KEY, b BIGINT NOT NULL)".to_owned(),
        format!("{items} DISTRIBUTED GLOBALLY"),
        "CREATE TABLE IF NOT EXISTS lists (id BIGINT PRIMARY KEY, g BIGINT NOT NULL, items TEXT NOT NULL)"
            .to_owned(),
        fill("registers", &mut (0..REGISTERS as i64), 0),
        fill("accounts", &mut (0..ACCOUNTS as i64), ACCOUNT_START),
        format!("INSERT INTO lists (id, g, items) VALUES {}", lists.join(", ")),
        "CREATE INDEX IF NOT EXISTS lists_g ON lists (g) INCLUDE (items)".to_owned(),
    ];
    let some = [
        (SetupOption::Bulk, "CREATE INDEX IF NOT EXISTS batches_b ON batches (b)"),
        (SetupOption::SequenceAndForeignKey, "CREATE SEQUENCE IF NOT EXISTS numbers"),
        (SetupOption::SequenceAndForeignKey, "CREATE SEQUENCE IF NOT EXISTS cached CACHE 3"),
        (
            SetupOption::SequenceAndForeignKey,
            "CREATE TABLE IF NOT EXISTS parents (p BIGINT PRIMARY KEY)",
        ),
        (
            SetupOption::SequenceAndForeignKey,
            "CREATE TABLE IF NOT EXISTS children (id BIGINT PRIMARY KEY, p BIGINT NOT NULL REFERENCES parents)",
        ),
        // Smaller batches mean more migrations, with more client activity between them.
        (SetupOption::MovingBuckets, "ALTER SYSTEM SET governor_buckets_at_once = 100"),
        (SetupOption::MovingBuckets, "ALTER SYSTEM SET governor_balance_leaders_period = 1"),
        (SetupOption::ImpatientMoves, "ALTER SYSTEM SET governor_handover_timeout = 0"),
        (SetupOption::ImpatientMoves, "ALTER SYSTEM SET leader_domain = 'dc2'"),
        (SetupOption::FixedLeaders, "ALTER SYSTEM SET governor_balance_leaders_period = 0"),
        (SetupOption::Vacancies, "ALTER SYSTEM SET replication_factor = 9"),
        (SetupOption::Mirrors, "ALTER SYSTEM SET mirror_load_min = 0"),
        (SetupOption::Events, notifications::SETUP),
        (SetupOption::Statistics, statistics::SETUP),
        (SetupOption::SpreadHome, "ALTER DATABASE basalt SET basalt.replicasets = 'all'"),
    ];
    let always = always.into_iter().map(|step| (None, step));
    // These run first, so that `IF NOT EXISTS` skips the default definitions.
    let overrides = [
        (SetupOption::Homes, "ALTER SYSTEM SET default_placement = home"),
        (SetupOption::Keyless, "CREATE TABLE IF NOT EXISTS inserted (id BIGINT NOT NULL)"),
        (SetupOption::ShardedItems, items),
    ];
    let [overrides, some] = [&overrides[..], &some]
        .map(|steps| steps.iter().map(|(extra, step)| (Some(*extra), (*step).to_owned())));
    let races = read_committed::SETUP
        .map(|step| (Some(SetupOption::SequenceAndForeignKey), step.to_owned()));
    let steps: Vec<_> = always.chain(races).chain(some).collect();
    let global = steps
        .iter()
        .filter_map(|(_, step)| with_clause(step, &GLOBAL_TABLES, "DISTRIBUTED GLOBALLY"));
    let global: Vec<_> = global.map(|step| (Some(SetupOption::GlobalTables), step)).collect();
    let cold = steps
        .iter()
        .filter_map(|(_, step)| with_clause(step, &COLD_TIER_TABLES, "WITH (tier = 'cold')"));
    let cold: Vec<_> = cold.map(|step| (Some(SetupOption::ColdTables), step)).collect();
    let engines =
        super::ENGINE_CHOICES.map(|table| (Some(SetupOption::Vinyl(table)), make_cold(table)));
    let last =
        (Some(SetupOption::RedundantWrites), "ALTER SYSTEM SET degraded_writes = off".into());
    overrides.chain(global).chain(cold).chain(steps).chain(engines).chain([last]).collect()
}

/// Returns the setup statement `step` followed by `clause`, if it creates one of `tables`.
fn with_clause(step: &str, tables: &[&str], clause: &str) -> Option<String> {
    let name = step.strip_prefix("CREATE TABLE IF NOT EXISTS ")?.split(' ').next()?;
    tables.contains(&name).then(|| format!("{step} {clause}"))
}

/// Returns the setup statement that makes `table` a cold table.
fn make_cold(table: &str) -> String {
    match table {
        "others" => "ALTER ROLE admin SET default_table_access_method = vinyl".to_owned(),
        _ => format!("ALTER TABLE IF EXISTS {table} SET ACCESS METHOD vinyl"),
    }
}

/// Returns the SQL text of the single-statement operation `op`, with `$n` placeholders, and its
/// parameters. `client` selects the key range for operations on a client's own rows.
pub fn statement(client: u16, op: Op) -> (&'static str, Vec<Value>) {
    let first_key = i64::from(client) * KEYS_PER_CLIENT;
    let (sql, parameters) = match op {
        Op::Write { key, value } => {
            ("UPDATE registers SET v = $2 WHERE k = $1", vec![key as i64, value])
        }
        Op::Read { key } | Op::StaleRead { key, .. } => {
            ("SELECT k, v FROM registers WHERE k = $1", vec![key as i64])
        }
        Op::Insert { id } => (databases::INSERT, vec![id]),
        Op::ReadInserted => (databases::READ, vec![]),
        Op::ReadOneInserted { id } => ("SELECT id FROM inserted WHERE id = $1", vec![id]),
        Op::Transfer { from, to, amount } => (
            "UPDATE accounts SET v = CASE WHEN k = $1 THEN v - $3 ELSE v + $3 END \
             WHERE k IN ($1, $2)",
            vec![from as i64, to as i64, amount],
        ),
        Op::BankRead => ("SELECT k, v FROM accounts ORDER BY k", vec![]),
        Op::ItemWrite { row, u, t } => {
            let sql = "INSERT INTO items (k, u, t) VALUES ($1, $2, $3) \
                       ON CONFLICT (k) DO UPDATE SET u = excluded.u, t = excluded.t";
            return (sql, vec![(first_key + row as i64).into(), u.into(), Value::Text(text(t))]);
        }
        Op::ItemDelete { row } => ("DELETE FROM items WHERE k = $1", vec![first_key + row as i64]),
        Op::ItemRead => ("SELECT k, u, t FROM items ORDER BY k", vec![]),
        Op::BatchInsert { batch, rows } => (
            "INSERT INTO batches (id, b) SELECT $1::BIGINT + n, $2::BIGINT \
             FROM generate_series(1, $3::BIGINT) AS s(n)",
            vec![batch * BATCH_IDS, batch, rows as i64],
        ),
        Op::BatchRead => ("SELECT b, count(*) FROM batches GROUP BY b ORDER BY b", vec![]),
        Op::BatchRewrite { batch, moves: false } => {
            ("UPDATE batches SET b = b WHERE b = $1", vec![batch])
        }
        Op::BatchRewrite { batch, moves: true } => (
            "WITH moved AS (DELETE FROM batches WHERE b = $1 RETURNING id, b) \
             INSERT INTO batches (id, b) SELECT -id, b FROM moved",
            vec![batch],
        ),
        Op::Schema { change } => return (schema(change), vec![]),
        Op::Cancel { part, ends: false } => (
            "SELECT count(*) FROM pg_stat_activity \
             WHERE pid <> pg_backend_pid() AND pid % 3 = $1 AND pg_cancel_backend(pid)",
            vec![part.into()],
        ),
        Op::Cancel { part, ends: true } => (
            "SELECT count(*) FROM pg_stat_activity \
             WHERE pid <> pg_backend_pid() AND pid % 3 = $1 AND pg_terminate_backend(pid)",
            vec![part.into()],
        ),
        Op::TakeNumber if client.is_multiple_of(2) => {
            ("SELECT nextval('numbers'), nextval('cached')", vec![])
        }
        Op::TakeNumber if client % 4 == 3 => {
            ("SELECT nextval('numbers'), pg_sequence_last_value('numbers')", vec![])
        }
        Op::TakeNumber => ("SELECT nextval('numbers')", vec![]),
        Op::Family { change: AddParent(p) } => ("INSERT INTO parents (p) VALUES ($1)", vec![p]),
        Op::Family { change: RemoveChildren(p) } => ("DELETE FROM children WHERE p = $1", vec![p]),
        Op::Orphans => (
            "SELECT count(*) FROM children c LEFT JOIN parents p ON p.p = c.p \
             WHERE p.p IS NULL AND NOT EXISTS (SELECT FROM counters WHERE k = -1)",
            vec![],
        ),
        Op::Database { number, action } => databases::statement(number, action),
        Op::Notify { id } => (notifications::NOTIFY, vec![id]),
        _ => unreachable!("{op:?} has several statements"),
    };
    (sql, parameters.into_iter().map(Value::from).collect())
}

/// The size of each batch's ID range. A batch's row IDs start at its number times this value.
const BATCH_IDS: i64 = BATCH_ROWS_MAX as i64 + 1;

fn schema(change: SchemaChange) -> &'static str {
    match change {
        SchemaChange::CreateUnique => "CREATE UNIQUE INDEX IF NOT EXISTS halves ON items ((u / 2))",
        SchemaChange::DropUnique => "DROP INDEX IF EXISTS halves",
        SchemaChange::AlterLists => "ALTER TABLE lists ADD COLUMN IF NOT EXISTS note TEXT",
        SchemaChange::RewriteInserted => "ALTER TABLE inserted ALTER id TYPE BIGINT USING id + 0",
        SchemaChange::KeyInserted => "ALTER TABLE inserted ADD PRIMARY KEY (id)",
        SchemaChange::DistributeLists => "ALTER TABLE lists DISTRIBUTED BY (g)",
        SchemaChange::DistributeListsBack => "ALTER TABLE lists DISTRIBUTED BY (id)",
        SchemaChange::RewriteItems => "ALTER TABLE items ALTER u TYPE BIGINT USING u + 0",
        SchemaChange::RewriteAccounts => "ALTER TABLE accounts ALTER v TYPE BIGINT USING v + 0",
        SchemaChange::AlterListsBack => "ALTER TABLE lists DROP COLUMN IF EXISTS note",
    }
}

/// Substitutes literals for the placeholders in `sql`. It starts with the last one, so that `$1`
/// does not match the beginning of `$10`.
pub fn inline(sql: &str, parameters: &[Value]) -> String {
    let mut text = sql.to_owned();
    for (k, value) in parameters.iter().enumerate().rev() {
        text = text.replace(&format!("${}", k + 1), &value.literal());
    }
    text
}

fn interpret_reply(op: Op, reply: &Reply, tight: Option<TightLimit>) -> Result<Response, String> {
    if let Some(error) = &reply.error {
        return classify_error(op, error, tight);
    }
    match op {
        _ if op.is_read() || op == Op::TakeNumber => rows(reply).map(Response::Rows),
        _ if op.is_ddl() => Ok(Response::Done { rows: 0 }),
        // A pipeline has one result for each of its statements.
        _ => {
            let count = |end: &client::ResultEnd| match end {
                client::ResultEnd::Complete(tag) => tag.rsplit(' ').next()?.parse::<u64>().ok(),
                _ => None,
            };
            let rows: Option<u64> = reply.results.iter().map(|result| count(&result.end)).sum();
            rows.map(|rows| Response::Done { rows }).ok_or(format!("a write ended with {reply:?}"))
        }
    }
}

/// Converts a reply to (key, value) pairs, with one pair per non-key column. Fails if a row is
/// malformed or the keys are not sorted.
pub fn rows(reply: &Reply) -> Result<super::Rows, String> {
    let mut rows = Vec::new();
    for row in reply.rows() {
        let [key, values @ ..] = row.as_slice() else {
            return Err("a row without columns".to_owned());
        };
        let key = number(key)?.ok_or("a key is NULL")?;
        if values.is_empty() {
            rows.push((key, None));
        }
        for value in values {
            rows.push((key, number(value)?));
        }
    }
    if !rows.is_sorted_by_key(|(key, _)| *key) {
        return Err(format!("rows out of order: {rows:?}"));
    }
    Ok(rows)
}

/// Parses a result column as an integer, with `None` for NULL. For a generated test string, returns
/// the number that it was generated from, and fails if the string is corrupted.
fn number(value: &Option<Bytes>) -> Result<Option<i64>, String> {
    let Some(bytes) = value else { return Ok(None) };
    let read = std::str::from_utf8(bytes).map_err(|_| format!("not text: {bytes:?}"))?;
    let (head, is_text) = read.split_once(':').map_or((read, false), |(head, _)| (head, true));
    let number = head.parse().map_err(|_| format!("not a number: {head}"))?;
    if is_text && text(number) != read {
        return Err(format!("text {number} was returned corrupted, with {} bytes", read.len()));
    }
    Ok(Some(number))
}

/// Returns whether `tight`, the resource limit that the plan sets low, can make `op` fail with
/// `error`.
fn is_limit_error(op: Op, error: &ServerError, tight: TightLimit) -> bool {
    match op {
        _ if tight == TightLimit::Rows && op.deletes() => {
            let detail = error.fields.get(&b'D').map_or("", String::as_str);
            error.code() == "53200" && detail.ends_with(&MemoryDemand::Delete.detail_suffix())
        }
        _ => tight.explains(op, error.code()),
    }
}

/// Converts the server's `error` for `op` into a definite failure or an unknown outcome. `tight` is
/// the resource limit that the plan sets low, if any. Fails if `op` cannot cause this error.
pub fn classify_error(
    op: Op,
    error: &ServerError,
    tight: Option<TightLimit>,
) -> Result<Response, String> {
    let (code, message) = (error.code().to_owned(), error.message().to_owned());
    let hit_limit = tight.is_some_and(|tight| is_limit_error(op, error, tight));
    if op.may_fail_with(&code) {
        Ok(Response::Failed { code, message, retry: false })
    } else if AMBIGUOUS_SQLSTATES.contains(&code.as_str()) {
        Ok(Response::Unknown { code, message })
    } else if hit_limit || TRANSIENT_SQLSTATES.contains(&code.as_str()) {
        Ok(Response::Failed { code, message, retry: true })
    } else {
        Err(format!("{op:?} failed: {error}"))
    }
}
