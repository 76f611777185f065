//! A connection to one node, and the SQL for each workload's requests.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use basalt_jepsen::workload::{ACCOUNTS, INITIAL_BALANCE, ListStep, Reply, Request, Workload};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, NoTls, Row, Statement};

use super::cluster::Cluster;

const USER: &str = "jepsen";
const PASSWORD: &str = "Jepsen-password1";
/// The suffix of the name of a table's global twin.
const GLOBAL_SUFFIX: &str = "_global";
/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for one operation, after which its response is ignored.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The isolation level of the workload's transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Isolation {
    Serializable,
    ReadCommitted,
}

/// The value of the `read_preference` setting for the workload's sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum ReadPreference {
    Leader,
    Replica,
    Any,
}

/// The placement of the workload's table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Placement {
    /// Hashed over all buckets.
    Sharded,
    /// In the home of its database, which stays on one replica set.
    Home,
    /// In a home that is told to spread over all replica sets when the workload starts.
    Spreading,
}

impl ReadPreference {
    pub fn name(self) -> &'static str {
        match self {
            ReadPreference::Leader => "leader",
            ReadPreference::Replica => "replica",
            ReadPreference::Any => "any",
        }
    }
}

/// The options that determine the workload's tables, settings and statements.
#[derive(Clone, Copy, Debug)]
pub struct SqlOptions {
    pub placement: Placement,
    pub isolation: Isolation,
    pub read_preference: ReadPreference,
    /// Whether each table has a global twin, which stores every third key.
    pub global_tables: bool,
    /// Whether most requests only read, and idle instances mirror the rows after any read.
    pub mirrors: bool,
}

impl SqlOptions {
    /// Returns `sql` for the table that stores `key`. `{}` marks the end of the table's name.
    fn for_key(self, sql: &str, key: i64) -> String {
        sql.replace("{}", if self.global_tables && key % 3 == 0 { GLOBAL_SUFFIX } else { "" })
    }

    /// Returns the query `sql` over the tables of all keys. `{}` marks the end of the table's name.
    fn for_all_keys(self, sql: &str) -> String {
        let [sharded, global] = ["", GLOBAL_SUFFIX].map(|suffix| sql.replace("{}", suffix));
        if self.global_tables { format!("{sharded} UNION ALL {global}") } else { sharded }
    }
}

/// The reason that an operation did not succeed.
#[derive(Debug)]
pub enum Failure {
    /// A precondition did not hold (a compare-and-set mismatch or insufficient funds), so nothing
    /// was changed.
    PreconditionFailed,
    Sql(tokio_postgres::Error),
    /// No response arrived within `OPERATION_TIMEOUT`.
    Timeout,
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        Failure::Sql(error)
    }
}

pub struct Session {
    client: Client,
    connection: JoinHandle<()>,
    prepared: RefCell<BTreeMap<String, Statement>>,
    /// Whether the current statement can commit a change. This holds for autocommit statements and
    /// COMMIT.
    may_have_committed: Cell<bool>,
    /// False if an earlier operation may still be in progress on this connection.
    is_usable: Cell<bool>,
    /// The lists that the current operation has read so far.
    lists_read: RefCell<Vec<Vec<i64>>>,
}

impl Session {
    /// Connects over TCP as the workload's user.
    pub async fn open(node: SocketAddr) -> Result<Session, String> {
        let mut config = Config::new();
        config.host(node.ip().to_string()).port(node.port()).user(USER).password(PASSWORD);
        Session::connect(config.dbname("basalt")).await
    }

    /// Connects as the superuser through the admin socket in the node directory `folder`.
    pub async fn open_admin(folder: &Path) -> Result<Session, String> {
        Session::connect(Config::new().host_path(folder).user("admin").dbname("basalt")).await
    }

    async fn connect(config: &Config) -> Result<Session, String> {
        let connected = timeout(CONNECT_TIMEOUT, config.connect(NoTls)).await;
        let (client, connection) = connected
            .map_err(|_| "connection timed out".to_owned())?
            .map_err(|error| format_error(&error))?;
        // Connection errors are ignored, because the pending statements also fail.
        let connection = spawn_local(async move { connection.await.unwrap_or_default() });
        let prepared = RefCell::default();
        let (may_have_committed, is_usable) = (Cell::new(false), Cell::new(true));
        let lists_read = RefCell::default();
        Ok(Session { client, connection, prepared, may_have_committed, is_usable, lists_read })
    }

    /// Returns whether the connection can run another operation.
    pub fn is_usable(&self) -> bool {
        self.is_usable.get() && !self.client.is_closed()
    }

    /// Returns whether the last operation may have committed even though it reported an error.
    pub fn may_have_committed(&self) -> bool {
        self.may_have_committed.get()
    }

    /// Takes the lists that the last operation read, even if it failed.
    pub fn take_lists_read(&self) -> Vec<Vec<i64>> {
        self.lists_read.take()
    }

    pub async fn execute(&self, statements: &str) -> Result<(), String> {
        let done = timeout(OPERATION_TIMEOUT, self.client.batch_execute(statements)).await;
        done.map_err(|_| "request timed out".to_owned())?.map_err(|error| format_error(&error))
    }

    /// Runs a query and returns its first column, which must be of type text.
    pub async fn query_texts(&self, query: &str) -> Result<Vec<String>, String> {
        let rows = timeout(OPERATION_TIMEOUT, self.client.query(query, &[])).await;
        let rows = rows.map_err(|_| "request timed out".to_owned())?;
        let rows = rows.map_err(|error| format_error(&error))?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Executes one request with a timeout. A timeout makes the session unusable.
    pub async fn request(&self, request: &Request, options: SqlOptions) -> Result<Reply, Failure> {
        let response = timeout(OPERATION_TIMEOUT, self.run_request(request, options)).await;
        response.unwrap_or_else(|_| {
            self.is_usable.set(false);
            Err(Failure::Timeout)
        })
    }

    async fn run_request(&self, request: &Request, options: SqlOptions) -> Result<Reply, Failure> {
        self.may_have_committed.set(true);
        match request {
            Request::Read { key } => {
                let sql = options.for_key("SELECT value FROM register{} WHERE id = $1", *key);
                let rows = self.query(&sql, &[key]).await?;
                Ok(Reply::Value(rows.first().map(|row| row.get(0))))
            }
            Request::Write { key, value } => {
                const WRITE: &str = "INSERT INTO register{} VALUES ($1, $2) \
                                     ON CONFLICT (id) DO UPDATE SET value = excluded.value";
                self.query(&options.for_key(WRITE, *key), &[key, value]).await?;
                Ok(Reply::Done)
            }
            Request::CompareAndSet { key, old, new } => {
                const SWAP: &str =
                    "UPDATE register{} SET value = $3 WHERE id = $1 AND value = $2 RETURNING id";
                let swapped = self.query(&options.for_key(SWAP, *key), &[key, old, new]).await?;
                if swapped.is_empty() { Err(Failure::PreconditionFailed) } else { Ok(Reply::Done) }
            }
            // A single statement runs in autocommit mode.
            Request::Lists(steps) if steps.len() == 1 => self.lists(steps, options).await,
            Request::Lists(steps) => {
                // Followers serve only the transactions that are declared read-only. Mirrors serve
                // both kinds, unless a query has learned to reserve its rows.
                let is_declared = options.read_preference != ReadPreference::Leader
                    || options.mirrors && steps.len() > 2;
                let is_read_only =
                    is_declared && steps.iter().all(|step| matches!(step, ListStep::Read { .. }));
                let begin = if is_read_only { "BEGIN READ ONLY" } else { "BEGIN" };
                self.transaction(begin, self.lists(steps, options)).await
            }
            Request::Transfer { from, to, amount } => {
                self.transaction("BEGIN", self.transfer(from, to, amount, options)).await
            }
            Request::ReadBalances => {
                let sql = options.for_all_keys("SELECT id, balance FROM account{}");
                let rows = self.query(&sql, &[]).await?;
                Ok(Reply::Balances(rows.iter().map(|row| (row.get(0), row.get(1))).collect()))
            }
            Request::Add { value } => {
                let sql = options.for_key("INSERT INTO element{} VALUES ($1)", *value);
                self.query(&sql, &[value]).await?;
                Ok(Reply::Done)
            }
            Request::ReadSet => {
                let sql = options.for_all_keys("SELECT value FROM element{}");
                let rows = self.query(&sql, &[]).await?;
                Ok(Reply::Elements(rows.iter().map(|row| row.get(0)).collect()))
            }
        }
    }

    /// Runs `work` between the statement `begin` and COMMIT, and returns its reply. If `work`
    /// fails, rolls back and returns that failure.
    async fn transaction(
        &self,
        begin: &str,
        work: impl Future<Output = Result<Reply, Failure>>,
    ) -> Result<Reply, Failure> {
        self.may_have_committed.set(false);
        self.client.batch_execute(begin).await?;
        let reply = match work.await {
            Ok(reply) => reply,
            Err(failure) => {
                let rolled_back = self.client.batch_execute("ROLLBACK").await.is_ok();
                self.is_usable.set(rolled_back);
                return Err(failure);
            }
        };
        self.may_have_committed.set(true);
        self.client.batch_execute("COMMIT").await?;
        Ok(reply)
    }

    async fn lists(&self, steps: &[ListStep], options: SqlOptions) -> Result<Reply, Failure> {
        for step in steps {
            match step {
                ListStep::Read { key } => {
                    const READ: &str = "SELECT elements FROM list{} WHERE id = $1";
                    let rows = self.query(&options.for_key(READ, *key), &[key]).await?;
                    let text = rows.first().map_or("", |row| row.get(0));
                    // Map a non-numeric element to -1, which is never written, so that the checker
                    // reports it.
                    let elements = text.split_whitespace().map(|word| word.parse().unwrap_or(-1));
                    self.lists_read.borrow_mut().push(elements.collect());
                }
                ListStep::Append { key, value } => {
                    const APPEND: &str = "INSERT INTO list{} AS l VALUES ($1, $2) ON CONFLICT (id) \
                        DO UPDATE SET elements = l.elements || ' ' || excluded.elements";
                    self.query(&options.for_key(APPEND, *key), &[key, &value.to_string()]).await?;
                }
            }
        }
        Ok(Reply::Lists(self.lists_read.borrow().clone()))
    }

    async fn transfer(
        &self,
        from: &i64,
        to: &i64,
        amount: &i64,
        options: SqlOptions,
    ) -> Result<Reply, Failure> {
        let read = match options.isolation {
            Isolation::Serializable => "SELECT balance FROM account{} WHERE id = $1",
            // Without the lock, this level allows two transfers to overdraw an account.
            Isolation::ReadCommitted => "SELECT balance FROM account{} WHERE id = $1 FOR UPDATE",
        };
        let rows = self.query(&options.for_key(read, *from), &[from]).await?;
        if rows.first().is_none_or(|row| row.get::<_, i64>(0) < *amount) {
            return Err(Failure::PreconditionFailed);
        }
        const DEBIT: &str = "UPDATE account{} SET balance = balance - $2 WHERE id = $1";
        const CREDIT: &str = "UPDATE account{} SET balance = balance + $2 WHERE id = $1";
        self.query(&options.for_key(DEBIT, *from), &[from, amount]).await?;
        self.query(&options.for_key(CREDIT, *to), &[to, amount]).await?;
        Ok(Reply::Done)
    }

    /// Executes `sql` with `parameters` and returns its rows. The statement is prepared on its
    /// first use in this connection.
    async fn query(
        &self,
        sql: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        let known = self.prepared.borrow().get(sql).cloned();
        let statement = match known {
            Some(statement) => statement,
            None => {
                let statement = self.client.prepare(sql).await?;
                self.prepared.borrow_mut().insert(sql.to_owned(), statement.clone());
                statement
            }
        };
        self.client.query(&statement, parameters).await
    }
}

impl Drop for Session {
    /// Closes the connection, abandoning any pending request.
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// Formats an error on one line, with the SQLSTATE and message if it came from the server.
fn format_error(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(db_error) => format!("{} {}", db_error.code().code(), db_error.message()),
        None => error.to_string(),
    }
}

/// Creates the workload's tables, and its user with the default settings that `options` require.
pub async fn create_tables(
    cluster: &Cluster,
    workload: Workload,
    options: SqlOptions,
) -> Result<(), String> {
    let superuser = create_user(cluster).await?;
    if options.isolation == Isolation::ReadCommitted {
        let setting = "default_transaction_isolation = 'read committed'";
        superuser.execute(&format!("ALTER USER {USER} SET {setting}")).await?;
    }
    let preference = options.read_preference.name();
    superuser.execute(&format!("ALTER USER {USER} SET read_preference = '{preference}'")).await?;
    if options.mirrors {
        superuser.execute("ALTER SYSTEM SET mirror_load_min = 0").await?;
    }
    if options.placement == Placement::Sharded {
        superuser.execute("ALTER SYSTEM SET default_placement = sharded").await?;
    }
    let (name, columns) = match workload {
        Workload::Register => ("register", "id BIGINT PRIMARY KEY, value BIGINT"),
        Workload::ListAppend => ("list", "id BIGINT PRIMARY KEY, elements TEXT NOT NULL"),
        Workload::Bank => ("account", "id BIGINT PRIMARY KEY, balance BIGINT NOT NULL"),
        Workload::Set => ("element", "value BIGINT PRIMARY KEY"),
    };
    let mut tables = format!("CREATE TABLE {name} ({columns});");
    if options.global_tables {
        tables += &format!("CREATE TABLE {name}{GLOBAL_SUFFIX} ({columns}) DISTRIBUTED GLOBALLY;");
    }
    for id in (0..ACCOUNTS).filter(|_| workload == Workload::Bank) {
        let insert = options.for_key("INSERT INTO account{}", id);
        tables += &format!("{insert} VALUES ({id}, {INITIAL_BALANCE});");
    }
    let client = Session::open(cluster.nodes[0].pg).await?;
    client.execute(&tables).await.map_err(|error| format!("cannot create the tables: {error}"))?;
    if options.placement == Placement::Spreading {
        superuser.execute("ALTER DATABASE basalt SET basalt.replicasets = 'all'").await?;
    }
    Ok(())
}

/// Creates the user as which [`Session::open`] connects, and returns a session of the superuser.
pub async fn create_user(cluster: &Cluster) -> Result<Session, String> {
    let superuser = Session::open_admin(&cluster.nodes[0].folder).await?;
    superuser.execute(&format!("CREATE USER {USER} WITH PASSWORD '{PASSWORD}'")).await?;
    superuser.execute(&format!("GRANT CREATE TABLE TO {USER}")).await?;
    Ok(superuser)
}
