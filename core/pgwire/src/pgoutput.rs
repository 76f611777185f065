//! The messages of `pgoutput`, PostgreSQL's standard output plugin for logical replication.
//!
//! ```text
//!   Begin [Origin] { [Type…] [Relation] Insert | Update | Delete | Truncate }… Commit
//! ```
//!
//! This is version 1 of the protocol. Later versions add messages for transactions that are sent
//! before they commit, which a publisher is free not to use.
//!
//! Source: PostgreSQL 15 manual, section 55.9.

use basalt_base::SqlResult;
use bytes::{BufMut, Bytes};

use crate::frontend::Cursor;
use crate::protocol_violation;

const TRUNCATE_CASCADE: u8 = 1;
const TRUNCATE_RESTART_IDENTITY: u8 = 2;

/// One message. Times are in microseconds since 2000-01-01 UTC, and a `relation` is the OID of a
/// table that an earlier [`Message::Relation`] has described.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// The start of the transaction whose commit record is at `commit_lsn`.
    Begin {
        commit_lsn: u64,
        time: i64,
        xid: u32,
    },
    /// The end of a transaction. A stream that resumes at `end_lsn` starts with the next one.
    Commit {
        commit_lsn: u64,
        end_lsn: u64,
        time: i64,
    },
    /// The source of a transaction that was itself replicated.
    Origin {
        commit_lsn: u64,
        name: String,
    },
    Relation(Relation),
    /// The name of a user-defined type.
    Type {
        oid: u32,
        schema: String,
        name: String,
    },
    Insert {
        relation: u32,
        new: Vec<Value>,
    },
    /// An update. `old` is absent if the replica identity is a key that has not changed.
    Update {
        relation: u32,
        old: Option<OldRow>,
        new: Vec<Value>,
    },
    Delete {
        relation: u32,
        old: OldRow,
    },
    Truncate {
        relations: Vec<u32>,
        cascade: bool,
        restart_identity: bool,
    },
}

/// The description of a table. Rows have one value for each of its `columns`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// The value of `pg_class.relreplident`.
    pub replica_identity: u8,
    pub columns: Vec<Column>,
}

/// A published column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// Whether the column is part of the replica identity.
    pub is_key: bool,
    pub type_oid: u32,
    pub typmod: i32,
}

/// A row before it was updated or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldRow {
    /// Whether all columns have their values. Otherwise, those outside the key are null.
    pub is_full: bool,
    pub values: Vec<Value>,
}

/// The value of one column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    /// A long value that an update has not changed, and that is therefore omitted.
    Unchanged,
    Text(Bytes),
    Binary(Bytes),
}

impl Message {
    /// Appends the message to `out`. Names must not contain zero bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Message::Begin { commit_lsn, time, xid } => {
                out.put_u8(b'B');
                out.put_u64(*commit_lsn);
                out.put_i64(*time);
                out.put_u32(*xid);
            }
            Message::Commit { commit_lsn, end_lsn, time } => {
                out.put_slice(b"C\0");
                out.put_u64(*commit_lsn);
                out.put_u64(*end_lsn);
                out.put_i64(*time);
            }
            Message::Origin { commit_lsn, name } => {
                out.put_u8(b'O');
                out.put_u64(*commit_lsn);
                put_name(out, name);
            }
            Message::Relation(relation) => relation.encode(out),
            Message::Type { oid, schema, name } => {
                put_head(out, b'Y', *oid);
                put_name(out, schema);
                put_name(out, name);
            }
            Message::Insert { relation, new } => {
                put_head(out, b'I', *relation);
                put_row(out, b'N', new);
            }
            Message::Update { relation, old, new } => {
                put_head(out, b'U', *relation);
                old.iter().for_each(|old| old.encode(out));
                put_row(out, b'N', new);
            }
            Message::Delete { relation, old } => {
                put_head(out, b'D', *relation);
                old.encode(out);
            }
            Message::Truncate { relations, cascade, restart_identity } => {
                put_head(out, b'T', relations.len() as u32);
                out.put_u8(
                    (u8::from(*cascade) * TRUNCATE_CASCADE)
                        | (u8::from(*restart_identity) * TRUNCATE_RESTART_IDENTITY),
                );
                relations.iter().for_each(|oid| out.put_u32(*oid));
            }
        }
    }

    /// Decodes one message. Its values share the memory of `bytes`.
    ///
    /// # Errors
    /// `08P01` if the message is malformed or of an unknown kind, and `22021` for a name that is
    /// not UTF-8.
    pub fn decode(bytes: &Bytes) -> SqlResult<Message> {
        let body = &mut Cursor { rest: bytes };
        let message = match body.u8()? {
            b'B' => Message::Begin { commit_lsn: body.u64()?, time: body.i64()?, xid: body.u32()? },
            b'C' => {
                let _flags = body.u8()?;
                Message::Commit { commit_lsn: body.u64()?, end_lsn: body.u64()?, time: body.i64()? }
            }
            b'O' => Message::Origin { commit_lsn: body.u64()?, name: name(body)? },
            b'R' => Message::Relation(Relation::decode(body)?),
            b'Y' => Message::Type { oid: body.u32()?, schema: name(body)?, name: name(body)? },
            b'I' => Message::Insert { relation: body.u32()?, new: new_row(bytes, body)? },
            b'U' => {
                let relation = body.u32()?;
                let has_old = body.rest.first() != Some(&b'N');
                let old = has_old.then(|| OldRow::decode(bytes, body)).transpose()?;
                Message::Update { relation, old, new: new_row(bytes, body)? }
            }
            b'D' => Message::Delete { relation: body.u32()?, old: OldRow::decode(bytes, body)? },
            b'T' => {
                let (count, flags) = (body.u32()?, body.u8()?);
                Message::Truncate {
                    relations: (0..count).map(|_| body.u32()).collect::<SqlResult<_>>()?,
                    cascade: flags & TRUNCATE_CASCADE != 0,
                    restart_identity: flags & TRUNCATE_RESTART_IDENTITY != 0,
                }
            }
            tag => return Err(unexpected("message", tag)),
        };
        body.finish().map(|()| message)
    }
}

impl Relation {
    fn encode(&self, out: &mut Vec<u8>) {
        put_head(out, b'R', self.oid);
        put_name(out, &self.schema);
        put_name(out, &self.name);
        out.put_u8(self.replica_identity);
        out.put_u16(self.columns.len() as u16);
        for column in &self.columns {
            out.put_u8(column.is_key.into());
            put_name(out, &column.name);
            out.put_u32(column.type_oid);
            out.put_i32(column.typmod);
        }
    }

    fn decode(body: &mut Cursor<'_>) -> SqlResult<Relation> {
        let column = |body: &mut Cursor<'_>| {
            let is_key = body.u8()? & 1 != 0;
            Ok(Column { name: name(body)?, is_key, type_oid: body.u32()?, typmod: body.i32()? })
        };
        Ok(Relation {
            oid: body.u32()?,
            schema: name(body)?,
            name: name(body)?,
            replica_identity: body.u8()?,
            columns: (0..body.u16()?).map(|_| column(body)).collect::<SqlResult<_>>()?,
        })
    }
}

impl OldRow {
    fn encode(&self, out: &mut Vec<u8>) {
        put_row(out, if self.is_full { b'O' } else { b'K' }, &self.values);
    }

    fn decode(bytes: &Bytes, body: &mut Cursor<'_>) -> SqlResult<OldRow> {
        match body.u8()? {
            tag @ (b'O' | b'K') => Ok(OldRow { is_full: tag == b'O', values: row(bytes, body)? }),
            tag => Err(unexpected("row", tag)),
        }
    }
}

fn put_head(out: &mut Vec<u8>, tag: u8, number: u32) {
    out.put_u8(tag);
    out.put_u32(number);
}

fn put_name(out: &mut Vec<u8>, name: &str) {
    out.put_slice(name.as_bytes());
    out.put_u8(0);
}

fn put_row(out: &mut Vec<u8>, tag: u8, values: &[Value]) {
    out.put_u8(tag);
    out.put_u16(values.len() as u16);
    for value in values {
        match value {
            Value::Null => out.put_u8(b'n'),
            Value::Unchanged => out.put_u8(b'u'),
            Value::Text(bytes) | Value::Binary(bytes) => {
                let tag = if matches!(value, Value::Text(_)) { b't' } else { b'b' };
                put_head(out, tag, bytes.len() as u32);
                out.put_slice(bytes);
            }
        }
    }
}

fn name(body: &mut Cursor<'_>) -> SqlResult<String> {
    body.str().map(str::to_owned)
}

fn new_row(bytes: &Bytes, body: &mut Cursor<'_>) -> SqlResult<Vec<Value>> {
    match body.u8()? {
        b'N' => row(bytes, body),
        tag => Err(unexpected("row", tag)),
    }
}

/// Reads the values of a row from `body`, which is a part of `bytes`.
fn row(bytes: &Bytes, body: &mut Cursor<'_>) -> SqlResult<Vec<Value>> {
    let count = usize::from(body.u16()?);
    let mut values = Vec::with_capacity(count.min(body.rest.len()));
    for _ in 0..count {
        let contents = |body: &mut Cursor<'_>| {
            let length = body.u32()? as usize;
            body.raw(length).map(|value| bytes.slice_ref(value))
        };
        values.push(match body.u8()? {
            b'n' => Value::Null,
            b'u' => Value::Unchanged,
            b't' => Value::Text(contents(body)?),
            b'b' => Value::Binary(contents(body)?),
            tag => return Err(unexpected("value", tag)),
        });
    }
    Ok(values)
}

fn unexpected(part: &str, tag: u8) -> basalt_base::SqlError {
    protocol_violation(format!("invalid logical replication {part} type {:?}", char::from(tag)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &'static str) -> Value {
        Value::Text(Bytes::from_static(value.as_bytes()))
    }

    #[test]
    fn messages_have_the_layout_of_postgresql_and_no_prefix_decodes() {
        let key = OldRow { is_full: false, values: vec![text("1"), Value::Null] };
        let id = Column { name: "id".into(), is_key: true, type_oid: 23, typmod: -1 };
        let (schema, name) = ("s".to_owned(), "t".to_owned());
        let cases: [(Message, &[u8]); 6] = [
            (
                Message::Begin { commit_lsn: 1, time: 2, xid: 3 },
                b"B\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\x03",
            ),
            (
                Message::Commit { commit_lsn: 1, end_lsn: 2, time: 3 },
                b"C\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03",
            ),
            (
                Message::Relation(Relation {
                    oid: 7,
                    schema,
                    name,
                    replica_identity: b'd',
                    columns: vec![id],
                }),
                b"R\0\0\0\x07s\0t\0d\0\x01\x01id\0\0\0\0\x17\xff\xff\xff\xff",
            ),
            (
                Message::Update {
                    relation: 7,
                    old: Some(key.clone()),
                    new: vec![text("2"), Value::Unchanged],
                },
                b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u",
            ),
            (Message::Delete { relation: 7, old: key }, b"D\0\0\0\x07K\0\x02t\0\0\0\x011n"),
            (
                Message::Truncate { relations: vec![7], cascade: false, restart_identity: true },
                b"T\0\0\0\x01\x02\0\0\0\x07",
            ),
        ];
        for (message, bytes) in cases {
            let mut encoded = Vec::new();
            message.encode(&mut encoded);
            assert_eq!(encoded, bytes);
            let encoded = Bytes::from(encoded);
            assert_eq!(Message::decode(&encoded), Ok(message));
            assert!((0..bytes.len()).all(|end| Message::decode(&encoded.slice(..end)).is_err()));
        }
    }
}
