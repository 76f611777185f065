//! Several statements in one text, or before one `Sync`.
//!
//! They are one transaction, unless they say otherwise: if one fails, nothing of the others stands but what was
//! committed by its own words before.

use basalt_core::pgwire::client::{self, BindRequest, Reply, ResultEnd};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::multi_statement::{PASSING, UNKNOWN};
use super::wire::{Answer, Tight};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    /// Adds three rows.
    Whole,
    /// Adds two rows, and then one statement fails.
    FailsLast,
    /// One statement fails between two that add a row.
    FailsBetween,
    /// Adds a row in a block of its own and commits it; then it adds another one, and one statement fails.
    FailsBehindCommit,
}

/// Ids that one message uses, from its first on.
pub const MESSAGE_IDS: i64 = 3;

const FAILS: &str = "SELECT 1 / 0";

impl Message {
    pub const ALL: [Message; 4] =
        [Message::Whole, Message::FailsLast, Message::FailsBetween, Message::FailsBehindCommit];

    /// Ids of `first` and those after it that are there together, if the message is carried out.
    pub fn added(self, first: i64) -> Vec<i64> {
        match self {
            Message::Whole => (first..first + MESSAGE_IDS).collect(),
            Message::FailsLast | Message::FailsBetween => Vec::new(),
            Message::FailsBehindCommit => vec![first],
        }
    }

    fn texts(self, first: i64) -> Vec<String> {
        let insert = |k: i64| format!("INSERT INTO inserted (id) VALUES ({})", first + k);
        let fails = || FAILS.to_owned();
        match self {
            Message::Whole => vec![insert(0), insert(1), insert(2)],
            Message::FailsLast => vec![insert(0), insert(1), fails()],
            Message::FailsBetween => vec![insert(0), fails(), insert(1)],
            Message::FailsBehindCommit => {
                let [leave, begin, commit] = ["ROLLBACK", "BEGIN", "COMMIT"].map(str::to_owned);
                // An attempt before it may have left its block behind.
                vec![leave, begin, insert(0), commit, insert(1), fails()]
            }
        }
    }

    /// Writes the statements in one text, or each for itself before one `Sync`.
    pub fn say(self, first: i64, is_one_text: bool, out: &mut BytesMut) {
        let texts = self.texts(first);
        if is_one_text {
            return client::query(out, &texts.join("; "));
        }
        for text in &texts {
            client::parse(out, "", text, &[]);
            client::bind(out, BindRequest::default());
            client::execute(out, "", 0);
        }
        client::sync(out);
    }

    /// What the reply says of the rows.
    ///
    /// # Errors
    /// No server may reply so.
    pub fn answer(self, reply: &Reply, tight: Option<Tight>) -> Result<Answer, String> {
        let Some(error) = &reply.error else {
            return match self {
                Message::Whole => Ok(Answer::Rows(Vec::new())),
                _ => Err("a statement that fails did not".to_owned()),
            };
        };
        let (code, message) = (error.code().to_owned(), error.message().to_owned());
        let has_committed = reply
            .results
            .iter()
            .any(|result| matches!(&result.end, ResultEnd::Complete(tag) if tag == "COMMIT"));
        match code.as_str() {
            "22012" if self != Message::Whole => Ok(Answer::Rows(Vec::new())),
            // What follows has failed, whatever the reason.
            _ if has_committed => Ok(Answer::Rows(Vec::new())),
            _ if UNKNOWN.contains(&code.as_str()) => Ok(Answer::Unknown { code, message }),
            "53200" | "54000" if tight.is_some() => {
                Ok(Answer::Refused { code, message, retry: true })
            }
            _ if PASSING.contains(&code.as_str()) => {
                Ok(Answer::Refused { code, message, retry: true })
            }
            _ => Err(format!("{self:?} was refused: {error}")),
        }
    }
}
