//! The response to a forwarded autocommit write, in the form in which it is logged with the rows.

use std::cell::RefCell;

use basalt_exec::CommandTag;
use basalt_session::{Notice, SessionContext, SessionMark};
use basalt_shard::txn::receipts::{Receipt, WriteId};

use crate::foundations::errors::outcome_unknown;
use crate::foundations::message::stream::Shipment;
use crate::foundations::message::{Execute, Executed, ResponseKind, StatementOutput, list_of};
use crate::services::rpc::row_codec::ResultWriter;
use crate::transactions::txn::commit::forwarded_write::LOGGED_BYTES_MAX;

/// The maximum size of a logged response with its notices and its changes to the session, in bytes.
/// It has room for a notification of any size.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// The state of a running statement from which its [`Receipt`] is built when it commits.
#[derive(Clone, Copy)]
pub struct ReceiptSource<'a> {
    pub id: WriteId,
    pub request: &'a Execute,
    pub rows: &'a RefCell<ResultWriter>,
    pub context: &'a SessionContext,
    /// The state of the session before the statement.
    pub mark: &'a SessionMark,
}

impl ReceiptSource<'_> {
    /// Returns the receipt for a statement that has produced all its rows and `notices`, and ends
    /// with `tag`. If its result is too large to log, the logged response is an 08007 error.
    pub fn receipt(self, tag: CommandTag, notices: &[Notice]) -> Receipt {
        let encode = |first| {
            let (rows, notices) = (Shipment { first, rest: None }, notices.to_vec());
            let executed = Executed {
                outputs: list_of(StatementOutput { tag, rows, notices, report: None }),
                changes: self.context.changes_since(self.mark),
                has_committed: true,
                ..Executed::default()
            };
            ResponseKind::to(self.request, executed).encode()
        };
        let lost = || {
            let detail = "The statement committed, but the rows that it returned were lost.";
            ResponseKind::Failed(outcome_unknown().with_detail(detail)).encode()
        };
        let response = self.rows.borrow().copy_rows(LOGGED_BYTES_MAX).map(encode);
        let response = response.filter(|encoded| encoded.len() <= RESPONSE_BYTES_MAX);
        Receipt { id: self.id, response: response.unwrap_or_else(lost) }
    }
}
