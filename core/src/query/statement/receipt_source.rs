//! The response to a forwarded autocommit write, in the form in which it is logged with the rows.

use std::cell::RefCell;

use basalt_exec::CommandTag;
use basalt_session::SessionSequences;
use basalt_shard::txn::receipts::{Receipt, WriteId};
use basalt_types::SqlType;

use super::side_effects::SideEffects;
use crate::errors::outcome_unknown;
use crate::message::stream::Shipment;
use crate::message::{ResponseKind, ResultDetails};
use crate::rpc::row_codec::ResultWriter;

/// The maximum size of the `RETURNING` rows that are logged, in bytes.
const LOGGED_ROWS_BYTES_MAX: usize = 4 << 10;

/// The state of a running statement from which its [`Receipt`] is built when it commits.
#[derive(Clone, Copy)]
pub struct ReceiptSource<'a> {
    pub id: WriteId,
    pub rows: &'a RefCell<ResultWriter>,
    /// The column types that the response lists.
    pub types: &'a [SqlType],
    /// The session's `currval` and `lastval` state, if the statement uses sequences.
    pub sequences: Option<&'a RefCell<SessionSequences>>,
    /// The source of the `set_config` and `pg_notify` calls that the sender must repeat.
    pub side_effects: &'a SideEffects,
}

impl ReceiptSource<'_> {
    /// Returns the receipt for a statement that has produced all its rows and ends with `tag`. If
    /// the rows are too large to log, the logged response is an 08007 error.
    pub fn receipt(self, tag: CommandTag) -> Receipt {
        let writer = self.rows.borrow();
        let (tag, count) = tag.to_wire();
        let details = ResultDetails {
            types: self.types.to_vec(),
            warnings: Vec::new(),
            sequences: self.sequences.map(|sequences| sequences.borrow().clone()),
            changes: self.side_effects.session_changes(),
        };
        let response = match writer.copy_rows(LOGGED_ROWS_BYTES_MAX) {
            Some(first) => {
                let (rows, details) = (Shipment { first, rest: None }, details.unless_empty());
                ResponseKind::Rows { tag, count, rows, report: None, details }
            }
            None => {
                let detail = "The statement committed, but the rows that it returned were lost.";
                ResponseKind::Failed(outcome_unknown().with_detail(detail))
            }
        };
        Receipt { id: self.id, response: response.encode() }
    }
}
