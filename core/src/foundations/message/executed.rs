//! The response to an [`Execute`](super::Execute).

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::error::RetryReason;
use basalt_base::{LogIndex, SqlError, Timestamp, Wire, wire_enum, wire_struct, wire_tags};
use basalt_exec::CommandTag;
use basalt_plan::definition_reads::DefinitionKey;
use basalt_session::horizon::ReadReport;
use basalt_session::{DelegatedProgress, Notice, SessionChanges};

use super::execute::ShortList;
use super::stream::Shipment;

/// All that the executions of a request have produced and changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Executed {
    /// The outputs of the executions that have succeeded, in order.
    pub outputs: ShortList<StatementOutput>,
    /// The changes to the session, including those that outlast a failure.
    pub changes: Option<Box<SessionChanges>>,
    /// Whether user code has committed writes. The sender knows that of any other statement.
    pub has_committed: bool,
    /// The progress that user code has made in a transaction block, also if it has failed.
    pub block: Option<Box<BlockProgress>>,
    pub end: End,
}

/// The result of one execution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementOutput {
    pub tag: CommandTag,
    /// The rows, in the [encoding](crate::services::rpc::row_codec) that the execution has asked
    /// for.
    pub rows: Shipment,
    pub notices: Vec<Notice>,
    /// The leader's position, and the age of the rows if it is known.
    pub report: Option<ReadReport>,
}

/// The state of a transaction block after a statement with user code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockProgress {
    pub transaction: DelegatedProgress,
    /// The keys of the definitions that the statement has used, if it is serializable.
    pub definitions: Vec<DefinitionKey>,
    /// Whether the transaction's writes need several log entries.
    pub is_large: bool,
}

/// The way in which a request has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// All executions have succeeded.
    #[default]
    Done,
    /// All have succeeded, and the recipient has logged the prepare. The `vote` is `None` if that
    /// entry is not known to have committed, as in the copy that is logged with it. `committed` is
    /// a log index for the ID of the sender's next write.
    Voted { vote: Option<Vote>, committed: LogIndex },
    /// The next execution has raised `notices`, and has then failed.
    Failed { error: SqlError, notices: Vec<Notice> },
    /// The next execution has had no effect, and must run somewhere else.
    Declined(Reason),
}

/// A participant's promise that it can commit a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// See [`ResponseKind::FinalVote`](super::ResponseKind::FinalVote).
    Final(Timestamp),
    /// See [`ResponseKind::Prepared`](super::ResponseKind::Prepared).
    Conditional { has_read: bool, clock: Timestamp, changes: u64 },
}

/// The reason that an instance has declined an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It needs another replica set, or more room than its batch has.
    NeedsCoordinator,
    /// It needs state that only its session has.
    NeedsSession,
    /// It is speculative, and would have to wait.
    WouldWait,
    /// The recipient runs a release that plans it differently.
    OtherPlan,
}

wire_struct!(BlockProgress { transaction, definitions, is_large });
wire_enum!(End {
    1 = Done,
    2 = Voted { vote, committed },
    3 = Failed { error, notices },
    4 = Declined(reason),
});
wire_enum!(Vote { 1 = Final(timestamp), 2 = Conditional { has_read, clock, changes }, });
wire_tags!(Reason { NeedsCoordinator = 1, NeedsSession = 2, WouldWait = 3, OtherPlan = 4 });

impl End {
    /// Returns the end of a request whose next execution has raised `notices` and then `error`.
    pub fn after(error: SqlError, notices: Vec<Notice>) -> End {
        match error.retry_reason {
            _ if error.is_for_coordinator() => End::Declined(Reason::NeedsCoordinator),
            Some(RetryReason::NeedsSession) => End::Declined(Reason::NeedsSession),
            Some(RetryReason::OtherRelease) => End::Declined(Reason::OtherPlan),
            // The next attempt raises the notices again.
            Some(_) => End::Failed { error, notices: Vec::new() },
            None => End::Failed { error, notices },
        }
    }
}

impl Executed {
    /// Returns the size of the rows in bytes, or `None` if the response has parts that could make
    /// it much larger.
    #[inline]
    pub(super) fn plain_bytes(&self) -> Option<usize> {
        let mut bytes = 0;
        for output in &self.outputs {
            bytes += output.notices.is_empty().then_some(output.rows.first.len())?;
        }
        let is_plain = self.changes.is_none()
            && self.block.is_none()
            && !matches!(self.end, End::Failed { .. });
        is_plain.then_some(bytes)
    }
}

impl Executed {
    /// Writes the fields.
    pub(super) fn write(&self, w: &mut Writer) {
        let Executed { outputs, changes, has_committed, block, end } = self;
        w.list(outputs, |w, output| output.write(w));
        let has_details =
            changes.is_some() || *has_committed || block.is_some() || !matches!(end, End::Done);
        has_details.write(w);
        if has_details {
            changes.write(w);
            has_committed.write(w);
            block.write(w);
            end.write(w);
        }
    }

    /// Reads the fields, each in its final place.
    pub(super) fn read(r: &mut Reader) -> CodecResult<Box<Executed>> {
        let mut executed = Box::<Executed>::default();
        r.list(|r| StatementOutput::read(r).map(|output| executed.outputs.push(output)))?;
        if r.bool()? {
            executed.changes = Wire::read(r)?;
            executed.has_committed = Wire::read(r)?;
            executed.block = Wire::read(r)?;
            executed.end = Wire::read(r)?;
        }
        Ok(executed)
    }
}

impl Wire for StatementOutput {
    fn write(&self, w: &mut Writer) {
        let (command, count) = self.tag.to_wire();
        w.varint(count);
        w.u8(command);
        self.rows.write(w);
        self.notices.write(w);
        self.report.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<StatementOutput> {
        let (count, command) = (r.varint()?, r.u8()?);
        let Some(tag) = CommandTag::from_wire(command, count) else {
            return r.unknown_tag(command);
        };
        Ok(StatementOutput {
            tag,
            rows: Wire::read(r)?,
            notices: Wire::read(r)?,
            report: Wire::read(r)?,
        })
    }
}
