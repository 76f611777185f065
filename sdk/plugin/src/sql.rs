//! SQL statements and transactions.
//!
//! Statements run as the plugin's role. Inside a procedure or [`transaction`], they are part of its
//! transaction. Elsewhere, each commits by itself.
//!
//! ```no_run
//! # fn main() -> Result<(), basalt_plugin::Error> {
//! use basalt_plugin::sql;
//!
//! sql::query("UPDATE account SET balance = balance + ? WHERE id = ?").bind(5).bind(1).execute()?;
//! let rich: Vec<(i64, String)> = sql::query("SELECT id, name FROM account WHERE balance > $1")
//!     .bind(1_000)
//!     .fetch()?;
//! # Ok(()) }
//! ```

use std::marker::PhantomData;

use basalt_plugin_abi::protocol::{HostCall, Reply, Value};
use serde::de::DeserializeOwned;

use crate::deserialize::RowDeserializer;
use crate::runtime::{call, unexpected};
use crate::{Error, Timestamp};
use types::SqlValue;

/// The values of parameters.
pub mod types {
    use basalt_plugin_abi::protocol::Value;

    use crate::Column;

    /// The value of a statement's parameter. Every [`Column`] converts into it.
    #[derive(Clone, Debug, PartialEq)]
    pub struct SqlValue(pub(super) Value);

    impl SqlValue {
        /// Returns the null value.
        pub fn null() -> SqlValue {
            SqlValue(Value::Null)
        }
    }

    impl<T: Column> From<T> for SqlValue {
        fn from(value: T) -> SqlValue {
            SqlValue(value.to_value())
        }
    }

    impl From<&str> for SqlValue {
        fn from(text: &str) -> SqlValue {
            SqlValue(Value::Text(text.to_owned()))
        }
    }

    impl From<&String> for SqlValue {
        fn from(text: &String) -> SqlValue {
            text.as_str().into()
        }
    }

    impl From<&[u8]> for SqlValue {
        fn from(bytes: &[u8]) -> SqlValue {
            SqlValue(Value::Bytes(bytes.to_vec()))
        }
    }
}

/// A statement and the values of its parameters.
#[must_use = "a query does nothing until it is executed or fetched"]
pub struct Query<'a> {
    text: &'a str,
    params: Vec<Value>,
}

/// Starts a statement whose parameters are either all `?` or all `$n`. Its plan is cached.
pub fn query(query: &str) -> Query<'_> {
    Query { text: query, params: Vec::new() }
}

impl Query<'_> {
    /// Supplies the next parameter. Its SQL type follows from the statement.
    pub fn bind<T: Into<SqlValue>>(mut self, value: T) -> Self {
        self.params.push(value.into().0);
        self
    }

    /// Runs the statement, and returns the number of rows that it changed or returned.
    ///
    /// # Errors
    /// The statement's error. A transaction can continue after it, unless it was a conflict.
    pub fn execute(self) -> Result<u64, Error> {
        match call(&HostCall::Query { sql: self.text.to_owned(), params: self.params })? {
            Reply::Rows { count, .. } => Ok(count),
            _ => Err(unexpected()),
        }
    }

    /// Runs the statement, and reads each row into a tuple, struct or map. A struct's fields are
    /// matched by name if the columns have their names, and otherwise by position.
    ///
    /// # Errors
    /// As [`Query::execute`], or `42804` if a row does not fit `T`.
    pub fn fetch<T: DeserializeOwned>(self) -> Result<Vec<T>, Error> {
        let request = HostCall::Query { sql: self.text.to_owned(), params: self.params };
        let Reply::Rows { columns, values, .. } = call(&request)? else { return Err(unexpected()) };
        let (mut values, mut rows) = (values.into_iter().peekable(), Vec::new());
        while values.peek().is_some() {
            let values = values.by_ref().take(columns.len().max(1)).collect();
            let row = T::deserialize(RowDeserializer { columns: &columns, values });
            rows.push(row.map_err(|error| {
                Error::with_sqlstate("42804", format!("cannot read a row: {error}"))
            })?);
        }
        Ok(rows)
    }
}

/// A transaction in progress on the current fiber.
pub struct Transaction(PhantomData<*const ()>);

impl Transaction {
    pub(crate) fn current() -> Transaction {
        Transaction(PhantomData)
    }

    /// Returns the time at which the transaction began, like SQL's `now()`.
    pub fn now(&self) -> Timestamp {
        match call(&HostCall::Now) {
            Ok(Reply::Time { transaction_us, .. }) => Timestamp(transaction_us),
            _ => Timestamp::now(),
        }
    }

    /// Starts a statement in this transaction. This is the same as [`query`].
    pub fn query<'a>(&self, text: &'a str) -> Query<'a> {
        query(text)
    }
}

/// Runs `body` as a strictly serializable transaction over any rows of the cluster. It commits if
/// `body` succeeds, and otherwise rolls back. Inside another transaction, `body` simply becomes
/// part of that one.
///
/// After a conflict, `body` runs again. What it reads is therefore provisional until this function
/// returns, and it must have no effects outside the database. RPC and HTTP requests fail in it with
/// SQLSTATE 25001.
///
/// # Errors
/// The error of `body` or of the commit. `40001` means that conflicts went on for ten seconds, and
/// `08007` that the transaction may have committed.
pub fn transaction<T, E: From<Error>>(body: impl Fn(&Transaction) -> Result<T, E>) -> Result<T, E> {
    if call(&HostCall::Begin)? != Reply::Flag(true) {
        return body(&Transaction::current());
    }
    loop {
        let result = body(&Transaction::current());
        if call(&HostCall::End { commit: result.is_ok() })? != Reply::Flag(true) {
            return result;
        }
    }
}
