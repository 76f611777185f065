//! The requests that a client sends for a transaction, which depend on the statements that fail.

use std::collections::VecDeque;
use std::fmt::{self, Display, Formatter};

use super::{Comparison, Ending, Kind, Statement, Step, Transaction};
use crate::schema::EXTENSIONS;

/// The separator between the statements of a multi-statement query.
const SEPARATOR: &str = "; ";

/// The start of an `EXECUTE` that is sent as a `Bind` message if it is a request of its own.
pub(super) const BIND: &str = "/* bind */ execute ";

/// The prefix of a program's global names: its schemas, roles and notification channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace(String);

impl Namespace {
    /// The prefix with which programs are generated.
    pub const DEFAULT: &str = "app_";

    /// Returns the namespace with the given number. Number 0 leaves programs unchanged.
    pub fn numbered(number: u64) -> Namespace {
        Namespace(if number == 0 { Self::DEFAULT.to_owned() } else { format!("app{number}_") })
    }

    /// Creates a request for `text`, with its global names moved into this namespace.
    pub fn request(&self, text: &str) -> Request {
        Request {
            text: text.replace(Self::DEFAULT, &self.0),
            copy_data: None,
            comparison: Comparison::Unordered,
            purpose: Purpose::Other,
            context: Vec::new(),
        }
    }

    /// Returns the statements that must run once before a program. Each is safe to repeat.
    pub fn database_setup(&self) -> Vec<Request> {
        let texts = [
            "create schema if not exists app_main",
            "grant usage on schema app_main to public",
            "create schema if not exists harness_app_",
            "grant usage on schema harness_app_ to public",
            "create table if not exists harness_app_.numbered (id serial primary key, previous int4)",
            "create table if not exists harness_app_.markers (id int8 primary key, committed bool)",
            "grant select, insert on harness_app_.markers to public",
        ];
        texts.iter().chain(&EXTENSIONS).map(|text| self.request(text)).collect()
    }

    /// Returns the statement that must run first on each connection.
    pub fn session_setup(&self) -> Request {
        self.request("set search_path = app_main")
    }

    /// Returns the two requests that find out whether the transaction with `marker` committed. The
    /// first takes the marker's key if it is free, after which that transaction cannot commit. The
    /// second returns `t` or `f`. Both are safe to repeat.
    pub fn marker_resolution(&self, marker: u64) -> [Request; 2] {
        let table = "harness_app_.markers";
        [
            self.request(&format!(
                "insert into {table} values ({marker}, false) on conflict do nothing"
            )),
            self.request(&format!("select committed from {table} where id = {marker}")),
        ]
    }

    fn statement(&self, statement: &Statement) -> Request {
        Request {
            copy_data: statement.copy_data.clone(),
            comparison: statement.comparison,
            purpose: Purpose::Statement(statement.kind),
            context: statement.context.clone(),
            ..self.request(&statement.text)
        }
    }

    fn control(&self, purpose: Purpose, text: &str) -> Request {
        Request { purpose, ..self.request(text) }
    }
}

/// The role of a request in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Statement(Kind),
    /// A simple query with several statements.
    MultiStatement,
    Savepoint,
    Release,
    RollbackToSavepoint,
    Commit,
    Rollback,
    /// `BEGIN`, or a statement that is not part of the program.
    Other,
}

/// One query to send to a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub text: String,
    /// The input of a `COPY FROM STDIN`. It can be sent right after the query, because a server
    /// ignores it if the statement fails.
    pub copy_data: Option<String>,
    pub comparison: Comparison,
    pub purpose: Purpose,
    /// The [context](Statement::context) of the statement.
    pub context: Vec<Kind>,
}

/// The actions of `ALTER TABLE` that change a distribution, each with an action that PostgreSQL
/// runs in its place.
pub const REDISTRIBUTIONS: [(&str, &str); 2] = [
    ("set (distributed_globally = true)", "set (fillfactor = 100)"),
    ("reset (distributed_globally, distributed_by)", "reset (fillfactor)"),
];

impl Request {
    /// Returns the name of a prepared statement and the text of its argument, which is `None` for
    /// NULL, if they must be sent as a `Bind` message.
    pub fn binding(&self) -> Option<(&str, Option<&str>)> {
        let call = self.text.strip_prefix(BIND).filter(|_| self.purpose != Purpose::MultiStatement);
        let (name, argument) = call?.strip_suffix(')')?.split_once('(')?;
        let value = argument.split('\'').nth(1).unwrap_or(argument);
        Some((name, (!argument.starts_with("null")).then_some(value)))
    }

    /// Returns whether another session must send the request, while the first one's block is open.
    pub fn is_from_second_client(&self) -> bool {
        self.context.contains(&Kind::SecondClient)
    }

    /// Returns the request without Basalt's distribution clauses, which PostgreSQL does not have.
    pub fn for_postgres(&self) -> Request {
        let mut text = crate::schema::without_distribution(&self.text);
        for (action, substitute) in REDISTRIBUTIONS {
            text = text.replace(action, substitute);
        }
        Request { text, ..self.clone() }
    }
}

/// Formats the request as input for psql.
impl Display for Request {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // Every second piece is the body of a routine, whose separators must stay.
        let escape = |(at, piece): (usize, &str)| {
            if at.is_multiple_of(2) { piece.replace(SEPARATOR, " \\; ") } else { piece.to_owned() }
        };
        let pieces: Vec<String> = self.text.split("$$").enumerate().map(escape).collect();
        let client = if self.is_from_second_client() { "/* second client */ " } else { "" };
        write!(f, "{client}{};", pieces.join("$$"))?;
        self.copy_data.iter().try_for_each(|data| write!(f, "\n{data}\\."))
    }
}

/// The remaining requests of one attempt at a transaction.
#[derive(Debug)]
pub struct Requests {
    pending: VecDeque<Request>,
}

impl Requests {
    /// Starts an attempt at `transaction`. An audit or a reconnection has no requests.
    ///
    /// If `marker` is given, the transaction also inserts that number into the marker table, so
    /// that [`Namespace::marker_resolution`] can find out whether it committed. A probe is never
    /// marked.
    pub fn new(transaction: &Transaction, namespace: &Namespace, marker: Option<u64>) -> Requests {
        let marker =
            marker.map(|id| format!("insert into harness_app_.markers values ({id}, true)"));
        let one_query = |statements: &[Statement]| {
            let texts = statements.iter().map(|statement| statement.text.as_str());
            let texts: Vec<&str> = texts.chain(marker.as_deref()).collect();
            vec![namespace.control(Purpose::MultiStatement, &texts.join(SEPARATOR))]
        };
        let block = |begin: &str, steps: &[Step], ending: Ending| {
            let mut requests = vec![namespace.request(begin)];
            flatten(steps, 1, namespace, &mut requests);
            match ending {
                Ending::Commit => {
                    requests.extend(marker.as_deref().map(|text| namespace.request(text)));
                    requests.push(namespace.control(Purpose::Commit, "commit"));
                }
                Ending::Rollback => requests.push(namespace.control(Purpose::Rollback, "rollback")),
                Ending::Disconnect => {}
            }
            requests
        };
        let requests = match transaction {
            Transaction::Single(statement) if marker.is_none() => {
                vec![namespace.statement(statement)]
            }
            Transaction::Single(statement) if statement.copy_data.is_some() => {
                block("begin", &[Step::Statement(statement.clone())], Ending::Commit)
            }
            Transaction::Single(statement) => one_query(std::slice::from_ref(statement)),
            Transaction::MultiStatement(statements) => one_query(statements),
            Transaction::Block { begin, steps, ending } => block(begin, steps, *ending),
            Transaction::Probe(all) => all.iter().map(|one| namespace.statement(one)).collect(),
            Transaction::Reconnect | Transaction::Audit => Vec::new(),
        };
        Requests { pending: requests.into() }
    }

    /// Returns the next request, or `None` at the end. `status` is the transaction status of the
    /// last reply. In a failed block, the next request rolls back the innermost savepoint, or ends
    /// the block if there is none.
    pub fn next(&mut self, status: u8) -> Option<Request> {
        if status != b'E' {
            return self.pending.pop_front();
        }
        let mut skipped_savepoints = 0;
        loop {
            let request = self.pending.pop_front()?;
            match request.purpose {
                Purpose::Savepoint => skipped_savepoints += 1,
                Purpose::Release | Purpose::RollbackToSavepoint if skipped_savepoints > 0 => {
                    skipped_savepoints -= 1;
                }
                Purpose::Release => {
                    let text = request.text.replace("release", "rollback to");
                    return Some(Request {
                        text,
                        purpose: Purpose::RollbackToSavepoint,
                        ..request
                    });
                }
                Purpose::RollbackToSavepoint | Purpose::Commit | Purpose::Rollback => {
                    return Some(request);
                }
                _ => {}
            }
        }
    }
}

/// Appends the requests for `steps` to `requests`, naming savepoints after their `depth`.
fn flatten(steps: &[Step], depth: usize, namespace: &Namespace, requests: &mut Vec<Request>) {
    for step in steps {
        match step {
            Step::Statement(statement) => requests.push(namespace.statement(statement)),
            Step::Savepoint { steps, is_kept } => {
                let name = format!("savepoint s{depth}");
                requests.push(namespace.control(Purpose::Savepoint, &name));
                flatten(steps, depth + 1, namespace, requests);
                let (purpose, verb) = match is_kept {
                    true => (Purpose::Release, "release"),
                    false => (Purpose::RollbackToSavepoint, "rollback to"),
                };
                requests.push(namespace.control(purpose, &format!("{verb} {name}")));
            }
        }
    }
}
