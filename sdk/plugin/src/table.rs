//! Typed access to rows by primary key.

use std::marker::PhantomData;

use basalt_plugin_abi::protocol::{HostCall, Operation, Reply, Value, ValueKind};

use crate::runtime::{call, unexpected};
use crate::{Columns, Error};

/// The number of keys that [`Table::get_many`] reads with one statement.
const BATCH_KEYS: usize = 64;

/// A Rust type that holds some columns of a table. Derive it.
pub trait Row: Sized {
    /// The name and kind of each column.
    const COLUMNS: &'static [(&'static str, ValueKind)];

    /// Returns the value of each column.
    fn to_values(&self) -> Vec<Value>;

    /// Takes the value of each column from `values`.
    ///
    /// # Errors
    /// As [`Column::from_value`](crate::Column::from_value).
    fn from_values(values: &mut impl Iterator<Item = Value>) -> Result<Self, Error>;
}

/// The context in which a [`Table`] is used. With a [`Transaction`](crate::Transaction), operations
/// are part of it. With a request, a job's token or the service's context, each commits by itself,
/// unless a transaction is in progress on the same fiber.
pub trait Access {}

impl Access for crate::Transaction {}
impl Access for crate::PicoContext {}
impl Access for crate::http::Request {}
impl Access for crate::rpc::Context<'_> {}
impl Access for crate::background::CancellationToken {}

/// A table whose primary key has the type `K`, and whose rows are read as `R`. See
/// [`PicoContext::table`](crate::PicoContext::table).
///
/// Operations skip parsing and planning. They work on any row of the cluster, and need no message
/// if this instance leads the row's replica set. Constraints and privileges apply as they do in
/// SQL, and the errors are those of the equivalent statement.
pub struct Table<K, R> {
    number: u32,
    types: PhantomData<fn(K) -> R>,
}

impl<K, R> Clone for Table<K, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, R> Copy for Table<K, R> {}

impl<K: Columns, R: Row> Table<K, R> {
    pub(crate) fn open(name: &str) -> Result<Self, Error> {
        let columns = R::COLUMNS.iter().map(|(name, kind)| ((*name).to_owned(), *kind)).collect();
        match call(&HostCall::OpenTable { name: name.to_owned(), key: K::kinds(), columns })? {
            Reply::Table(number) => Ok(Table { number, types: PhantomData }),
            _ => Err(unexpected()),
        }
    }

    /// Returns the row with the primary key `key`, if there is one.
    pub fn get(self, _: &impl Access, key: K) -> Result<Option<R>, Error> {
        let (count, values) = self.run(Operation::Get, values_of([&key]))?;
        (count > 0).then(|| next_row(&mut values.into_iter())).transpose()
    }

    /// Returns the rows that have one of the distinct `keys`, in no particular order. Remote rows
    /// are fetched in batches. Outside a transaction, the batches may reflect different times.
    pub fn get_many(self, _: &impl Access, keys: &[K]) -> Result<Vec<R>, Error> {
        let mut rows = Vec::with_capacity(keys.len());
        for batch in keys.chunks(BATCH_KEYS) {
            let (count, values) = self.run(Operation::Get, values_of(batch))?;
            let mut values = values.into_iter();
            for _ in 0..count {
                rows.push(next_row(&mut values)?);
            }
        }
        Ok(rows)
    }

    /// Inserts `row`. The columns that `R` lacks get their defaults.
    pub fn insert(self, _: &impl Access, row: &R) -> Result<(), Error> {
        self.run(Operation::Insert, row.to_values()).map(drop)
    }

    /// Stores the columns of `row` in the row with the same primary key, which `R` must include.
    /// Returns `false` if there is no such row.
    pub fn update(self, _: &impl Access, row: &R) -> Result<bool, Error> {
        Ok(self.run(Operation::Update, row.to_values())?.0 > 0)
    }

    /// Deletes the row with the primary key `key`. Returns `false` if there is none.
    pub fn delete(self, _: &impl Access, key: K) -> Result<bool, Error> {
        Ok(self.run(Operation::Delete, values_of([&key]))?.0 > 0)
    }

    /// Returns whether this instance currently leads the replica set that owns `key`.
    pub fn is_local(self, key: K) -> Result<bool, Error> {
        Ok(self.locate(&key)?.1)
    }

    /// Returns the bucket of `key` within the table's tier, for a
    /// [`RequestTarget`](crate::transport::rpc::RequestTarget).
    pub fn bucket_id(self, key: K) -> Result<u64, Error> {
        Ok(self.locate(&key)?.0.into())
    }

    fn locate(self, key: &K) -> Result<(u16, bool), Error> {
        match call(&HostCall::Locate { table: self.number, key: values_of([key]) })? {
            Reply::Location { bucket, is_local } => Ok((bucket, is_local)),
            _ => Err(unexpected()),
        }
    }

    fn run(self, operation: Operation, values: Vec<Value>) -> Result<(u64, Vec<Value>), Error> {
        match call(&HostCall::Access { table: self.number, operation, values })? {
            Reply::Rows { count, values, .. } => Ok((count, values)),
            _ => Err(unexpected()),
        }
    }
}

/// Takes a row from `values`. An error names the column that does not fit its field.
fn next_row<R: Row>(values: &mut std::vec::IntoIter<Value>) -> Result<R, Error> {
    let before = values.len();
    R::from_values(values).map_err(|error| {
        match R::COLUMNS.get((before - values.len()).wrapping_sub(1)) {
            Some((name, _)) => error.about(format_args!("column \"{name}\"")),
            None => error,
        }
    })
}

fn values_of<'a, K: Columns + 'a>(keys: impl IntoIterator<Item = &'a K>) -> Vec<Value> {
    let mut values = Vec::new();
    keys.into_iter().for_each(|key| key.append_to(&mut values));
    values
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::next_column;

    struct Pair;

    impl Row for Pair {
        const COLUMNS: &'static [(&'static str, ValueKind)] =
            &[("id", ValueKind::Int), ("total", ValueKind::Int)];

        fn to_values(&self) -> Vec<Value> {
            Vec::new()
        }

        fn from_values(values: &mut impl Iterator<Item = Value>) -> Result<Pair, Error> {
            next_column::<i64>(values).and_then(|_| next_column::<i64>(values)).map(|_| Pair)
        }
    }

    #[test]
    fn a_value_that_does_not_fit_is_reported_with_its_column() {
        let mut values = vec![Value::Int(1), Value::Int(2), Value::Int(3), Value::Null].into_iter();
        assert!(next_row::<Pair>(&mut values).is_ok());
        let error = next_row::<Pair>(&mut values).err().unwrap();
        assert_eq!(error.message(), "column \"total\": a null value cannot be read as i64");
    }
}
