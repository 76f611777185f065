//! Binary encoding of the values in log entries, snapshots and messages.
//!
//! Each type has one encoding, defined by its [`Wire`] implementation. A struct is encoded as its
//! fields in the order given to [`wire_struct!`](crate::wire_struct):
//!
//! ```text
//! wire_struct!(Tier { name, replication_factor });      // the name, then the factor as a varint
//! ```
//!
//! Enums are encoded as a tag byte followed by the variant's fields. The lists define the format,
//! so a field or variant that is added after a release must be marked `#[since(n)]` with the
//! [format](crate::format) that introduces it.

use crate::error::RivalStatement;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::codec::{CodecResult, FormatVersion, Reader, Writer};
use super::error::{ErrorFields, QuotedValues, RetryReason, SqlError, SqlState};
use super::ids::{
    BucketId, CatalogVersion, ConstraintId, DatabaseId, GroupId, IndexId, InstanceId, LogIndex,
    NamespaceId, TableId, Timestamp, TransactionId, UserId,
};

/// A type with a binary encoding. `read` must consume exactly the bytes that `write` appends.
pub trait Wire: Sized {
    fn write(&self, w: &mut Writer);
    fn read(r: &mut Reader) -> CodecResult<Self>;
}

impl Writer {
    /// Writes a field that was added in the format `since`. Older formats omit the field, and can
    /// represent only its default.
    pub fn field_since<T: Wire + Default + PartialEq>(&mut self, since: FormatVersion, value: &T) {
        if *value != T::default() {
            self.require(since);
        }
        if self.format() >= since {
            value.write(self);
        }
    }
}

impl Reader {
    /// Reads a field that was added in the format `since`, or returns its default in older ones.
    pub fn field_since<T: Wire + Default>(&mut self, since: FormatVersion) -> CodecResult<T> {
        if self.format() >= since { T::read(self) } else { Ok(T::default()) }
    }
}

/// Implements [`Wire`] for a struct by encoding the listed fields in order. A field marked
/// `#[since(n)]` has its `Default` value in formats before `n`. A suffix `derive field by method`
/// names a field that is not encoded, and the method that fills it after decoding.
#[macro_export]
macro_rules! wire_struct {
    (@write $w:ident, $value:expr) => { $crate::encode::Wire::write($value, $w) };
    (@write $w:ident, $value:expr, $since:literal) => {
        $w.field_since($crate::codec::FormatVersion($since), $value)
    };
    (@read $r:ident) => { $crate::encode::Wire::read($r)? };
    (@read $r:ident, $since:literal) => { $r.field_since($crate::codec::FormatVersion($since))? };
    (
        $name:ident { $($(#[since($since:literal)])? $field:ident),* $(,)? }
        $(derive $derived:ident by $fill:ident)?
    ) => {
        impl $crate::encode::Wire for $name {
            fn write(&self, w: &mut $crate::codec::Writer) {
                $($crate::encode::wire_struct!(@write w, &self.$field $(, $since)?);)*
            }
            fn read(
                r: &mut $crate::codec::Reader,
            ) -> $crate::codec::CodecResult<Self> {
                Ok($name {
                    $($field: $crate::encode::wire_struct!(@read r $(, $since)?),)*
                    $($derived: Default::default(),)?
                }$(.$fill())?)
            }
        }
    };
}

/// Implements [`Wire`] for a fieldless enum by encoding each variant as its tag byte.
#[macro_export]
macro_rules! wire_tags {
    ($name:ident { $($(#[since($since:literal)])? $variant:ident = $tag:literal),* $(,)? }) => {
        $crate::encode::wire_enum!($name { $($(#[since($since)])? $tag = $variant,)* });
    };
}

/// Implements `Wire` for an enum. A variant is encoded as its tag followed by its fields in the
/// listed order. A variant marked `#[since(n)]` does not exist in formats before `n`.
#[macro_export]
macro_rules! wire_enum {
    ($name:ident { $(
        $(#[since($since:literal)])?
        $tag:literal = $variant:ident $({ $($field:ident),* })? $(($one:ident))?,
    )* }) => {
        impl $crate::encode::Wire for $name {
            fn write(&self, w: &mut $crate::codec::Writer) {
                match self {
                    $($name::$variant $({ $($field),* })? $(($one))? => {
                        $(w.require($crate::codec::FormatVersion($since));)?
                        w.u8($tag);
                        $($($crate::encode::Wire::write($field, w);)*)?
                        $($crate::encode::Wire::write($one, w);)?
                    })*
                }
            }
            fn read(r: &mut $crate::codec::Reader) -> $crate::codec::CodecResult<Self> {
                Ok(match r.u8()? {
                    $($tag $(if r.format() >= $crate::codec::FormatVersion($since))? => {
                        $($(let $field = $crate::encode::Wire::read(r)?;)*)?
                        $(let $one = $crate::encode::Wire::read(r)?;)?
                        $name::$variant $({ $($field),* })? $(($one))?
                    })*
                    tag => return r.unknown_tag(tag),
                })
            }
        }
    };
}

// The macros refer to themselves through this module, so that it does not depend on the crate root.
#[doc(hidden)]
pub use {wire_enum, wire_struct};

macro_rules! wire_varint {
    ($($name:ty),*) => {$(
        impl Wire for $name {
            fn write(&self, w: &mut Writer) {
                w.varint(u64::from(*self));
            }
            fn read(r: &mut Reader) -> CodecResult<Self> {
                r.varint_as()
            }
        }
    )*};
}

macro_rules! wire_id {
    ($($name:ident),*) => {$(
        impl Wire for $name {
            fn write(&self, w: &mut Writer) {
                self.0.write(w);
            }
            fn read(r: &mut Reader) -> CodecResult<Self> {
                Ok($name(Wire::read(r)?))
            }
        }
    )*};
}

macro_rules! wire_relation_id {
    ($($name:ident),*) => {$(
        impl Wire for $name {
            fn write(&self, w: &mut Writer) {
                self.0.write(w);
            }
            fn read(r: &mut Reader) -> CodecResult<Self> {
                u32::read(r).map(|oid| $name(r.relocate(oid)))
            }
        }
    )*};
}

wire_varint!(u8, u16, u32, u64);
wire_id!(
    BucketId,
    CatalogVersion,
    ConstraintId,
    DatabaseId,
    GroupId,
    InstanceId,
    LogIndex,
    NamespaceId
);
wire_relation_id!(IndexId, TableId);

impl Wire for UserId {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
    #[inline]
    fn read(r: &mut Reader) -> CodecResult<Self> {
        u32::read(r).map(|oid| UserId(r.relocate_role(oid)))
    }
}

impl Wire for Timestamp {
    fn write(&self, w: &mut Writer) {
        w.u64(self.0);
    }
    fn read(r: &mut Reader) -> CodecResult<Timestamp> {
        r.u64().map(Timestamp)
    }
}

impl Wire for TransactionId {
    fn write(&self, w: &mut Writer) {
        self.instance.write(w);
        w.u64(self.number);
    }
    fn read(r: &mut Reader) -> CodecResult<TransactionId> {
        Ok(TransactionId { instance: Wire::read(r)?, number: r.u64()? })
    }
}

impl Wire for bool {
    fn write(&self, w: &mut Writer) {
        w.bool(*self);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        r.bool()
    }
}

impl Wire for i32 {
    fn write(&self, w: &mut Writer) {
        w.i32(*self);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        r.i32()
    }
}

impl Wire for i64 {
    fn write(&self, w: &mut Writer) {
        w.u64(self.cast_unsigned());
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(r.u64()?.cast_signed())
    }
}

impl Wire for String {
    fn write(&self, w: &mut Writer) {
        w.str(self);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        r.string().map(|text| r.relocate_text(text))
    }
}

impl Wire for Bytes {
    fn write(&self, w: &mut Writer) {
        w.bytes(self);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        r.bytes()
    }
}

impl Wire for Uuid {
    fn write(&self, w: &mut Writer) {
        w.raw(self.as_bytes());
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&r.raw(16)?);
        Ok(Uuid::from_bytes(bytes))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn write(&self, w: &mut Writer) {
        w.option(self.as_ref(), |w, v| v.write(w));
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        r.option(T::read)
    }
}

impl<T: Wire> Wire for Arc<T> {
    fn write(&self, w: &mut Writer) {
        T::write(self, w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Arc::new(T::read(r)?))
    }
}

impl<T: Wire> Wire for Box<T> {
    fn write(&self, w: &mut Writer) {
        T::write(self, w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Box::new(T::read(r)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn write(&self, w: &mut Writer) {
        w.list(self, |w, v| v.write(w));
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        r.list(T::read)
    }
}

impl<T: Wire> Wire for VecDeque<T> {
    fn write(&self, w: &mut Writer) {
        w.varint(self.len() as u64);
        for v in self {
            v.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(Vec::read(r)?.into())
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
        self.1.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok((A::read(r)?, B::read(r)?))
    }
}

impl<K: Wire + Ord, V: Wire> Wire for BTreeMap<K, V> {
    fn write(&self, w: &mut Writer) {
        w.varint(self.len() as u64);
        for (k, v) in self {
            k.write(w);
            v.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(r.list(|r| Ok((K::read(r)?, V::read(r)?)))?.into_iter().collect())
    }
}

impl<K: Wire + Ord> Wire for BTreeSet<K> {
    fn write(&self, w: &mut Writer) {
        w.varint(self.len() as u64);
        for k in self {
            k.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(r.list(K::read)?.into_iter().collect())
    }
}

impl Wire for SqlState {
    fn write(&self, w: &mut Writer) {
        w.str(self.code());
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match SqlState::parse(&r.string()?) {
            Some(state) => Ok(state),
            None => r.invalid("unrecognized SQLSTATE"),
        }
    }
}

impl Wire for ErrorFields {
    fn write(&self, w: &mut Writer) {
        let ErrorFields { detail, hint, position, schema, table, column, data_type, .. } = self;
        detail.write(w);
        hint.write(w);
        position.write(w);
        for text in [schema, table, column, data_type, &self.constraint] {
            text.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<ErrorFields> {
        Ok(ErrorFields {
            detail: Wire::read(r)?,
            hint: Wire::read(r)?,
            position: Wire::read(r)?,
            schema: Wire::read(r)?,
            table: Wire::read(r)?,
            column: Wire::read(r)?,
            data_type: Wire::read(r)?,
            constraint: Wire::read(r)?,
            context: None,
            undefined_function: None,
            quoted: None,
            rival: None,
            is_raised: false,
        })
    }
}

wire_tags!(RetryReason {
    TableChanged = 0,
    BucketNotOwned = 1,
    StatementOutdated = 2,
    PlanChanged = 3,
    OtherRelease = 4,
    #[since(5)]
    NeedsCoordinator = 5,
    #[since(5)]
    NeedsSession = 6,
});

/// The first byte of an encoded `SqlError` that has a retry reason. An error without one starts
/// with the length of its SQLSTATE, which is never zero, so errors in existing logs still decode.
const RETRY_REASON_MARKER: u8 = 0;
/// The byte that precedes an error's quoted values, which come between its retry reason and its
/// SQLSTATE.
const QUOTED_VALUES_MARKER: u8 = 1;
/// The byte that precedes an error's context, which comes after its quoted values.
const CONTEXT_MARKER: u8 = 2;
/// The byte that precedes the other statement of a conflict, which comes after the context.
const RIVAL_MARKER: u8 = 3;

wire_struct!(RivalStatement { pid, user, query_id, text });
wire_struct!(QuotedValues { table, owner, columns, values, redacted_detail });

/// Reads a value that is present only if the next byte is `marker`.
fn read_marked<T: Wire>(r: &mut Reader, marker: u8) -> CodecResult<Option<T>> {
    if r.clone().u8()? != marker {
        return Ok(None);
    }
    r.u8()?;
    T::read(r).map(Some)
}

impl Wire for SqlError {
    fn write(&self, w: &mut Writer) {
        if let Some(reason) = self.retry_reason {
            w.u8(RETRY_REASON_MARKER);
            reason.write(w);
        }
        if let Some(quoted) = &self.fields.quoted {
            w.u8(QUOTED_VALUES_MARKER);
            quoted.write(w);
        }
        if let Some(context) = &self.fields.context {
            w.u8(CONTEXT_MARKER);
            context.write(w);
        }
        if let Some(rival) = &self.fields.rival {
            w.require_in_frame(crate::codec::FormatVersion(5));
            w.u8(RIVAL_MARKER);
            rival.write(w);
        }
        self.state.write(w);
        self.message.write(w);
        self.fields.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let retry_reason = read_marked(r, RETRY_REASON_MARKER)?;
        let quoted = read_marked(r, QUOTED_VALUES_MARKER)?;
        let context = read_marked(r, CONTEXT_MARKER)?;
        let rival = read_marked(r, RIVAL_MARKER)?;
        Ok(SqlError {
            state: Wire::read(r)?,
            message: Wire::read(r)?,
            fields: Box::new(ErrorFields { quoted, context, rival, ..Wire::read(r)? }),
            retry_reason,
        })
    }
}

impl Wire for Arc<str> {
    fn write(&self, w: &mut Writer) {
        w.str(self);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(r.string()?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_reason_is_sent_and_does_not_depend_on_the_message() {
        let classify = |error: &SqlError| {
            [
                error.is_table_changed(),
                error.is_bucket_not_owned(),
                error.is_statement_outdated(),
                error.routine().is_some(),
            ]
        };
        let errors = [
            SqlError::table_changed(),
            SqlError::bucket_not_owned(),
            SqlError::statement_outdated(),
            SqlError::plan_changed(),
        ];
        for (index, error) in errors.into_iter().enumerate() {
            let same_text = SqlError::new(error.state, error.message.clone());
            assert_eq!(classify(&same_text), [false; 4], "{error}");

            let mut w = Writer::new();
            SqlError { message: "reworded".into(), ..error }.write(&mut w);
            let received = SqlError::read(&mut Reader::new(w.into_bytes(), "error")).unwrap();
            assert_eq!(classify(&received), std::array::from_fn(|i| i == index));
        }
    }

    #[test]
    fn sql_error_round_trips() {
        let error = SqlError::new(SqlState::UniqueViolation, "no").with_constraint("t_pkey");
        let mut w = Writer::new();
        error.write(&mut w);
        let mut r = Reader::new(w.into_bytes(), "error");
        assert_eq!(SqlError::read(&mut r).unwrap(), error);
        r.finish().unwrap();
    }
}
