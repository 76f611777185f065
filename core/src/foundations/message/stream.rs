//! The messages with which an instance pulls rows that another instance holds for it.
//!
//! A sender finishes its rows before the receiver learns of them. It ships a small first block with
//! the announcement, and keeps the other blocks as a *stream*, in memory or in a temporary file.
//! The receiver asks for one batch at a time, which is the flow control:
//!
//! ```text
//!   receiver                          sender
//!                     ◄── Shipment    the first block, and the stream's ID
//!   Fetch 0 ──►       ◄── batch 0
//!   Fetch 1 ──►       ◄── batch 1     the last one, which ends the stream
//!   Close   ──►                       instead, if the rest is not needed
//! ```
//! A batch is sent once. If it is lost, the receiver's statement is retried.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{InstanceId, Wire, wire_struct};
use bytes::Bytes;

/// The identity of a stream in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamRef {
    /// The instance that holds the stream.
    pub instance: InstanceId,
    pub id: u64,
}

/// The blocks that one sender has for one receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shipment {
    /// The first block. It is empty if there is none, or if it is too large to ship unrequested.
    pub first: Bytes,
    pub rest: Option<StreamRef>,
}

/// A request to the instance that holds a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamRequest {
    /// Returns the next [`StreamBatch`], which must have this `number`. Batches are numbered from
    /// 0.
    Fetch { id: u64, number: u64 },
    /// Discards these streams, if they still exist.
    Close { ids: Vec<u64> },
    /// Passes rows of a running query to the recipient's inbox `id`,
    /// and returns the demand for more. Without rows, waits until the demand is no longer paused.
    Deliver { id: u64, rows: Shipment },
}

/// One block of a stream, or a piece of a large block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamBatch {
    pub bytes: Bytes,
    pub ends_block: bool,
    pub ends_stream: bool,
}

wire_struct!(StreamRef { instance, id });
wire_struct!(Shipment { first, rest });
wire_struct!(StreamBatch { bytes, ends_block, ends_stream });

impl Wire for StreamRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            StreamRequest::Fetch { id, number } => {
                w.u8(1);
                id.write(w);
                number.write(w);
            }
            StreamRequest::Close { ids } => {
                w.u8(2);
                ids.write(w);
            }
            StreamRequest::Deliver { id, rows } => {
                w.u8(3);
                id.write(w);
                rows.write(w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<StreamRequest> {
        Ok(match r.u8()? {
            1 => StreamRequest::Fetch { id: Wire::read(r)?, number: Wire::read(r)? },
            2 => StreamRequest::Close { ids: Wire::read(r)? },
            3 => StreamRequest::Deliver { id: Wire::read(r)?, rows: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}
