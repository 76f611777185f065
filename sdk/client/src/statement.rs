//! Statements as the application passes them, and their routing properties.

use basalt_router::{Key, StatementMetadata};
use bytes::{Bytes, BytesMut};
use tokio_postgres::Row;
use tokio_postgres::types::{Format, IsNull, ToSql, Type};

use crate::error::Error;

/// The values of a statement's parameters `$1`, `$2` and so on.
pub type Params<'a> = &'a [&'a (dyn ToSql + Sync)];

/// One execution of a statement.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub sql: &'a str,
    pub params: Params<'a>,
    /// The data of `COPY FROM STDIN`, or `None` for any other statement.
    pub copy_data: Option<&'a Bytes>,
}

impl<'a> Request<'a> {
    pub fn new(sql: &'a str, params: Params<'a>) -> Request<'a> {
        Request { sql, params, copy_data: None }
    }

    pub fn copy(sql: &'a str, data: &'a Bytes) -> Request<'a> {
        Request { sql, params: &[], copy_data: Some(data) }
    }

    /// Fails if `COPY` was passed to a method that cannot transfer its data, or the reverse.
    pub fn check_copy(&self) -> Result<(), Error> {
        match (self.starts_with(&["COPY"]), self.copy_data) {
            (true, None) => Err(Error::Usage("COPY needs the method copy_in or a session")),
            (false, Some(_)) => Err(Error::Usage("the method copy_in needs a COPY statement")),
            _ => Ok(()),
        }
    }

    /// Returns whether the statement starts with one of the `keywords`.
    pub fn starts_with(&self, keywords: &[&str]) -> bool {
        self.words()
            .next()
            .is_some_and(|first| keywords.iter().any(|word| first.eq_ignore_ascii_case(word)))
    }

    /// Returns whether the statement ends the current transaction.
    pub fn ends_transaction(&self) -> bool {
        let is_to_savepoint = || self.words().take(3).any(|word| word.eq_ignore_ascii_case("TO"));
        self.starts_with(&["COMMIT", "END", "ABORT", "ROLLBACK"]) && !is_to_savepoint()
    }

    /// Returns the words of the statement after any leading comments.
    fn words(&self) -> impl Iterator<Item = &'a str> {
        let mut text = self.sql.trim_start();
        while let Some((_, rest)) = match text.get(..2) {
            Some("--") => text.split_once('\n'),
            Some("/*") => text.split_once("*/"),
            _ => None,
        } {
            text = rest.trim_start();
        }
        text.split(|c: char| !c.is_ascii_alphabetic()).filter(|word| !word.is_empty())
    }
}

/// The result of a statement.
#[derive(Debug, Default)]
pub(crate) struct Response {
    pub rows: Vec<Row>,
    /// The row count in the command tag.
    pub affected: u64,
}

impl Response {
    pub fn at_most_one(mut self) -> Result<Option<Row>, Error> {
        if self.rows.len() > 1 {
            Err(Error::RowCount(self.rows.len()))
        } else {
            Ok(self.rows.pop())
        }
    }

    pub fn exactly_one(self) -> Result<Row, Error> {
        self.at_most_one()?.ok_or(Error::RowCount(0))
    }
}

/// The properties of a prepared statement that are the same on every connection.
#[derive(Debug)]
pub(crate) struct Description {
    pub metadata: StatementMetadata,
    pub param_types: Vec<Type>,
}

impl Description {
    /// Returns the distribution key for `params`, or `None` if there is none or it cannot be
    /// hashed. Values are hashed in the form in which they are sent, so that any `ToSql` type
    /// works.
    pub fn key(&self, params: Params<'_>) -> Option<Key> {
        let mut buffer = BytesMut::new();
        self.metadata.key(|index, hasher| {
            let (param, ty) = (params.get(index)?, self.param_types.get(index)?);
            if !matches!(param.encode_format(ty), Format::Binary) {
                return None;
            }
            buffer.clear();
            let value = match param.to_sql_checked(ty, &mut buffer).ok()? {
                IsNull::Yes => None,
                IsNull::No => Some(&buffer[..]),
            };
            hasher.write_binary(ty.oid(), value).ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_control_is_recognized_after_comments() {
        for (sql, expected) in [
            ("commit;", true),
            (" -- a\n /* b */ ROLLBACK WORK", true),
            ("ROLLBACK WORK TO SAVEPOINT a", false),
            ("/* commit */ SELECT 1", false),
            ("", false),
        ] {
            assert_eq!(Request::new(sql, &[]).ends_transaction(), expected, "{sql}");
        }
    }
}
