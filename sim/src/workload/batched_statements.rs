//! Several statements sent in one simple query, or before one `Sync`.
//!
//! The statements form an implicit transaction unless they include transaction control. If one
//! fails, the others are rolled back, except those that an explicit `COMMIT` has already committed.

use basalt_core::pgwire::client::{self, BindRequest, Reply, ResultEnd};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::multi_statement::{AMBIGUOUS_SQLSTATES, TRANSIENT_SQLSTATES};
use super::protocol::{Response, TightLimit};

/// A pattern of statements that are sent together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    /// Inserts three rows.
    Whole,
    /// Inserts two rows and then runs a failing statement.
    FailsLast,
    /// Runs a failing statement between two inserts.
    FailsBetween,
    /// Inserts a row in an explicit transaction and commits it, then inserts another row and runs a
    /// failing statement.
    FailsAfterCommit,
}

/// The number of consecutive row IDs reserved for one message.
pub const MESSAGE_IDS: i64 = 3;

const FAILING_STATEMENT: &str = "SELECT 1 / 0";

impl Message {
    pub const ALL: [Message; 4] =
        [Message::Whole, Message::FailsLast, Message::FailsBetween, Message::FailsAfterCommit];

    /// Returns the row IDs that the message commits atomically if it is executed, given its first
    /// ID.
    pub fn committed_ids(self, first: i64) -> Vec<i64> {
        match self {
            Message::Whole => (first..first + MESSAGE_IDS).collect(),
            Message::FailsLast | Message::FailsBetween => Vec::new(),
            Message::FailsAfterCommit => vec![first],
        }
    }

    fn statements(self, first: i64) -> Vec<String> {
        let insert = |k: i64| format!("INSERT INTO inserted (id) VALUES ({})", first + k);
        let fails = || FAILING_STATEMENT.to_owned();
        match self {
            Message::Whole => vec![insert(0), insert(1), insert(2)],
            Message::FailsLast => vec![insert(0), insert(1), fails()],
            Message::FailsBetween => vec![insert(0), fails(), insert(1)],
            Message::FailsAfterCommit => {
                let [rollback, begin, commit] = ["ROLLBACK", "BEGIN", "COMMIT"].map(str::to_owned);
                // Roll back first, because an earlier attempt may have left its transaction block
                // open.
                vec![rollback, begin, insert(0), commit, insert(1), fails()]
            }
        }
    }

    /// Appends the statements to `out`, with row IDs starting at `first`. They form one simple
    /// query if `is_simple_query` is set, and otherwise extended protocol messages followed by a
    /// single `Sync`.
    pub fn encode(self, first: i64, is_simple_query: bool, out: &mut BytesMut) {
        let texts = self.statements(first);
        if is_simple_query {
            return client::query(out, &texts.join("; "));
        }
        // The server combines consecutive executions of one `INSERT`.
        let is_batch = self != Message::FailsAfterCommit && first / MESSAGE_IDS % 2 == 0;
        let mut ids = first..;
        for text in &texts {
            let (mut text, mut parameters) = (text.as_str(), Vec::new());
            if is_batch {
                let fails = text == FAILING_STATEMENT;
                let id = if fails { first } else { ids.next().expect("the range is endless") };
                text = "INSERT INTO inserted (id) VALUES ($1::bigint / $2::bigint)";
                parameters = [id, i64::from(!fails)].map(|n| Some(n.to_string().into())).into();
            }
            client::parse(out, "", text, &[]);
            client::bind(out, BindRequest { parameters, ..BindRequest::default() });
            client::execute(out, "", 0);
        }
        client::sync(out);
    }

    /// Classifies the server's reply to this message as a success, a failure or an unknown outcome.
    /// An error that the message provokes on purpose counts as success. `tight_limit` is the
    /// resource limit that the plan sets low, if any.
    ///
    /// # Errors
    ///
    /// Fails if a correct server cannot send this reply.
    pub fn interpret_reply(
        self,
        reply: &Reply,
        tight_limit: Option<TightLimit>,
    ) -> Result<Response, String> {
        let Some(error) = &reply.error else {
            return match self {
                Message::Whole => Ok(Response::Rows(Vec::new())),
                _ => Err("a statement that must fail succeeded".to_owned()),
            };
        };
        let (code, message) = (error.code().to_owned(), error.message().to_owned());
        let has_committed = reply
            .results
            .iter()
            .any(|result| matches!(&result.end, ResultEnd::Complete(tag) if tag == "COMMIT"));
        match code.as_str() {
            "22012" if self != Message::Whole => Ok(Response::Rows(Vec::new())),
            // The explicit transaction committed, and the rest was meant to fail anyway.
            _ if has_committed => Ok(Response::Rows(Vec::new())),
            _ if AMBIGUOUS_SQLSTATES.contains(&code.as_str()) => {
                Ok(Response::Unknown { code, message })
            }
            "53200" | "54000" if tight_limit.is_some() => {
                Ok(Response::Failed { code, message, retry: true })
            }
            _ if TRANSIENT_SQLSTATES.contains(&code.as_str()) => {
                Ok(Response::Failed { code, message, retry: true })
            }
            _ => Err(format!("{self:?} failed: {error}")),
        }
    }
}
