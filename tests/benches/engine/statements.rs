//! Extended-protocol requests on the `item` table, with their expected responses.
//!
//! ```text
//!   setup:      Parse "get" · Parse "insert" · Sync
//!   single:     Bind Execute Sync           → BindComplete DataRow CommandComplete ReadyForQuery
//!   pipelined:  Bind Execute Sync × 64      sent in one write
//! ```
//! Parameters and results use the binary format.

use basalt_core::pgwire::Format;
use basalt_core::pgwire::client::{self, BindRequest, Client};
use basalt_core::storage::model_disk::ModelDisk;
use bytes::{BufMut as _, Bytes, BytesMut};

use crate::world::World;

/// The number of statements in a pipelined request.
pub const PIPELINE: i64 = 64;

/// A client request and the exact response bytes that are expected.
#[derive(Debug)]
pub struct Exchange {
    pub request: Bytes,
    pub reply: Vec<u8>,
}

/// The single-row statement to execute.
#[derive(Clone, Copy, Debug)]
pub enum BenchStatement {
    Get,
    Insert,
}

impl Exchange {
    /// Builds a pipelined request that executes the statement `kind` once for each of `ids`, each
    /// followed by `Sync`, together with the expected response.
    pub fn new(kind: BenchStatement, ids: impl IntoIterator<Item = i64>) -> Exchange {
        let (mut request, mut reply) = (BytesMut::new(), Vec::new());
        for id in ids {
            write_request(&mut request, kind, id);
            message(&mut reply, b'2', &[]);
            if let BenchStatement::Get = kind {
                message(&mut reply, b'D', &data_row(id));
            }
            message(&mut reply, b'C', kind.tag());
            message(&mut reply, b'Z', b"I");
        }
        Exchange { request: request.freeze(), reply }
    }
}

impl BenchStatement {
    fn name(self) -> &'static str {
        match self {
            BenchStatement::Get => "get",
            BenchStatement::Insert => "insert",
        }
    }

    fn tag(self) -> &'static [u8] {
        match self {
            BenchStatement::Get => b"SELECT 1\0",
            BenchStatement::Insert => b"INSERT 0 1\0",
        }
    }
}

/// Starts an instance with an empty `item` table and a connected client that has prepared its
/// statements.
pub fn empty_world() -> World {
    let mut world = World::start(ModelDisk::default(), 0);
    let mut client = world.connect();
    world.query(&mut client, "CREATE TABLE item (id BIGINT PRIMARY KEY, content TEXT NOT NULL)");
    prepare(&mut world);
    world
}

/// Starts an instance with a connected client and fills its `item` table with the IDs `0..rows`,
/// one row per statement.
pub fn populated_world(rows: i64) -> World {
    let mut world = empty_world();
    for first in (0..rows).step_by(PIPELINE as usize) {
        let ids = first..rows.min(first + PIPELINE);
        world.exchange(&Exchange::new(BenchStatement::Insert, ids));
    }
    world
}

/// Connects to an instance that already has the table, and prepares the statements that an
/// [`Exchange`] uses.
pub fn reconnect(world: &mut World) -> Client {
    let client = world.connect();
    prepare(world);
    client
}

fn prepare(world: &mut World) {
    let mut request = BytesMut::new();
    client::parse(&mut request, "get", "SELECT id, content FROM item WHERE id = $1", &[]);
    client::parse(&mut request, "insert", "INSERT INTO item (id, content) VALUES ($1, $2)", &[]);
    client::sync(&mut request);
    let mut reply = Vec::new();
    message(&mut reply, b'1', &[]);
    message(&mut reply, b'1', &[]);
    message(&mut reply, b'Z', b"I");
    world.exchange(&Exchange { request: request.freeze(), reply });
}

fn write_request(request: &mut BytesMut, kind: BenchStatement, id: i64) {
    let mut parameters = vec![Some(Bytes::copy_from_slice(&id.to_be_bytes()))];
    if let BenchStatement::Insert = kind {
        parameters.push(Some(content(id).into()));
    }
    let bind = BindRequest {
        portal: "",
        statement: kind.name(),
        parameter_format: Format::Binary,
        parameters,
        result_format: Format::Binary,
    };
    client::bind(request, bind);
    client::execute(request, "", 0);
    client::sync(request);
}

/// Returns the 40-byte `content` value of the row `id`.
fn content(id: i64) -> String {
    format!("the content of row {id:021}")
}

fn data_row(id: i64) -> Vec<u8> {
    let mut row = Vec::new();
    row.put_u16(2);
    for value in [id.to_be_bytes().as_slice(), content(id).as_bytes()] {
        row.put_u32(value.len() as u32);
        row.put_slice(value);
    }
    row
}

fn message(out: &mut Vec<u8>, tag: u8, body: &[u8]) {
    out.put_u8(tag);
    out.put_u32(body.len() as u32 + 4);
    out.put_slice(body);
}
