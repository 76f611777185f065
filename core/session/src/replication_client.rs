//! The client of a replication connection, as the engine sees it while it executes a command.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::backend::{self, DataRow, Field};
use basalt_pgwire::replication::Feedback;
use basalt_pgwire::{ConnectionEvent, Format, Message};
use basalt_types::SqlType;

use crate::client_stream::ClientStream;
use crate::engine::InterruptReason;

/// A message from the client during a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamInput {
    Feedback(Feedback),
    /// The client ends the stream.
    Done,
}

/// The connection during one replication command. The command's future is polled again when input
/// arrives, and when a client for which [`ReplicationClient::is_full`] was true reads on.
#[derive(Debug)]
pub struct ReplicationClient<'a> {
    client: &'a mut ClientStream,
}

impl<'a> ReplicationClient<'a> {
    pub(super) fn new(client: &'a mut ClientStream) -> ReplicationClient<'a> {
        ReplicationClient { client }
    }

    /// Writes a result of one row, given as the name, type and text of each column.
    pub fn send_row(&mut self, columns: &[(&str, SqlType, Option<&str>)]) -> SqlResult<()> {
        let (out, encoding) = (&mut self.client.out.bytes, self.client.encoding);
        let values = columns.iter().map(|(.., text)| text.map(|text| encoding.encode(text)));
        let values = values.map(Option::transpose).collect::<SqlResult<Vec<_>>>()?;
        let fields = columns.iter().map(|(name, ty, _)| Field {
            name,
            table_oid: 0,
            attnum: 0,
            type_oid: ty.info().oid,
            type_len: ty.info().len,
            typmod: -1,
            format: Format::Text,
        });
        backend::row_description(out, fields)?;
        let mut row = DataRow::begin(out, columns.len())?;
        for value in values {
            match value {
                Some(value) => row.bytes(out, &value)?,
                None => row.null(out),
            }
        }
        row.end(out)
    }

    /// Returns the buffer to which whole messages are appended.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.client.out.bytes
    }

    /// Sends the buffered messages.
    pub fn flush(&mut self) {
        self.client.flush();
    }

    /// Returns whether the client must read before more is written.
    pub fn is_full(&mut self) -> bool {
        let is_full = self.client.is_output_full();
        self.client.shared.waits_for_capacity.set(is_full);
        is_full
    }

    /// Returns the client's next message if it has arrived. A stream has no end of its own, so this
    /// also ends the session when the instance starts to shut down.
    ///
    /// # Errors
    /// `08P01` for a message that does not belong in a stream, or `08006` if the client has left.
    pub fn receive(&mut self) -> SqlResult<Option<StreamInput>> {
        let client = &mut *self.client;
        if client.shared.is_winding_down() && client.shared.ending().is_none() {
            client.shared.end(InterruptReason::Shutdown);
        }
        loop {
            let frame = match client.connection.next(&mut client.out.bytes) {
                ConnectionEvent::Frame(frame) => frame,
                ConnectionEvent::Wait => {
                    let Some(bytes) = client.shared.take_input() else { return Ok(None) };
                    client.connection.push(bytes);
                    continue;
                }
                ConnectionEvent::Fatal(error) => return Err(self.close(Some(error))),
                _ => return Err(self.close(None)),
            };
            let feedback = match frame.message() {
                Ok(Message::CopyDone) => return Ok(Some(StreamInput::Done)),
                Ok(Message::CopyData(data)) => Feedback::decode(data),
                _ => {
                    let message = format!("invalid standby message type {:?}", frame.tag as char);
                    Err(SqlError::new(SqlState::ProtocolViolation, message))
                }
            };
            match feedback {
                Ok(Some(feedback)) => return Ok(Some(StreamInput::Feedback(feedback))),
                Ok(None) => {}
                Err(error) => return Err(self.close(Some(error))),
            }
        }
    }

    /// Ends the session, after sending `fatal`, and returns the error with which the command ends.
    pub fn close(&mut self, fatal: Option<SqlError>) -> SqlError {
        fatal.iter().for_each(|error| self.client.fatal(error));
        self.client.shared.end(InterruptReason::Disconnected);
        fatal.unwrap_or_else(|| InterruptReason::Disconnected.error())
    }
}
