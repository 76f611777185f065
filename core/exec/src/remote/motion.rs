//! The executor's interface to the motions of a distributed statement, and the format of their
//! rows.
//!
//! A [`Stage`] is the execution of one fragment on all replica sets. Stages run one after another,
//! each to its end. A [`MotionSender`] puts a stage's rows into one [`Spool`] per receiver, from
//! which the next stage or the coordinator pulls them block by block. A sender therefore never
//! waits for a receiver, and motions cannot deadlock.
//!
//! ```text
//! block   rows, up to its end
//! row     varint number of values, then each value in the self-describing encoding of `Datum`
//! ```

use basalt_base::TierBuckets;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::codec::{Reader, Writer};
use basalt_base::{BucketId, SqlError, SqlResult, Wire, wire_struct};
use basalt_expr::{EvalContext, Expr};
use basalt_plan::explain::{Carrier, Instrumentation, NodeStats, Traffic};
use basalt_plan::fragment::{EncodedFragment, FragmentRef};
use basalt_plan::physical::MotionKind;
use basalt_types::Datum;
use basalt_types::bucket::BucketHasher;
use basalt_types::schema::TableDef;
use bytes::Bytes;

use crate::Prefetch;
use crate::sink::RowSink;
use crate::spill::spool::{Spool, SpoolSpace};

/// The services that the coordinator of a distributed statement provides to its operators.
pub trait Coordinator {
    /// Returns the sender for a motion of this `kind` whose rows the coordinator computes.
    fn sender(&self, kind: &MotionKind) -> MotionSender;

    /// Runs `stage` after the stages that feed it, and suspends the statement meanwhile.
    ///
    /// # Errors
    /// The error of any replica set, or a retryable error if they do not cover all buckets.
    fn gather(&self, stage: Stage<'_>) -> SqlResult<Gathered>;

    /// Queues `read` of `table` and returns true if it would have to wait for a round trip.
    fn request(&self, table: &TableDef, read: Prefetch<'_>) -> bool;

    /// Suspends the statement for one round trip, which serves the first of the queued reads.
    ///
    /// # Errors
    /// The error of any replica set.
    fn fetch_requested(&self) -> SqlResult<()>;

    /// Returns the stored rows that reads have returned since the last call.
    fn take_fetched(&self) -> Traffic;
}

/// A fragment that is ready to run, with the sources of its inputs.
pub struct Stage<'a> {
    pub fragment: FragmentRef<'a>,
    pub encoded: EncodedFragment,
    /// The source of each of [`FragmentRef::inputs`].
    pub inputs: Vec<StageInput<'a>>,
    /// Whether the fragment may depend on the session's format settings, such as its time zone.
    pub uses_settings: bool,
    pub instrumentation: Option<&'a Instrumentation>,
}

/// The source of the rows of one motion.
pub enum StageInput<'a> {
    Stage(Stage<'a>),
    /// The rows that the coordinator has computed for each replica set, or the error to raise if
    /// they are read.
    Rows(SqlResult<Vec<Spool>>),
}

impl Stage<'_> {
    /// Records the statistics of the fragment's `nodes` on one replica set, and the rows that it
    /// has `sent`.
    pub fn record(&self, nodes: &[NodeStats], sent: Traffic) {
        let Some(instrumentation) = self.instrumentation else { return };
        for (node, stats) in self.fragment.nodes().into_iter().zip(nodes) {
            instrumentation.add_remote(node, *stats);
        }
        let carrier = match self.fragment {
            FragmentRef::Motion(motion) => Carrier::Motion(motion),
            FragmentRef::Dml(_) => Carrier::Statement,
        };
        instrumentation.add_traffic(carrier, sent);
    }
}

/// The result of a stage whose rows go to the coordinator.
pub struct Gathered {
    pub rows: Box<dyn BlockSource>,
    /// The sum of the row counts in the replica sets' command tags.
    pub count: u64,
    /// The number of changed rows that those tags omit.
    pub indirect_rows: u64,
}

/// The blocks that all senders of a motion have for one receiver.
pub trait BlockSource {
    /// Returns the next block, or `None` at the end. After `Pending`, the task is woken when the
    /// block has arrived.
    fn poll_next(&mut self) -> Poll<SqlResult<Option<Bytes>>>;
}

/// The assignment of buckets to the replica sets that execute a statement's fragments, which are
/// identified by their positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receivers {
    pub count: u16,
    /// The buckets of the tier in which the fragments run.
    pub buckets: TierBuckets,
    /// The last bucket of each range and its owner. The ranges are contiguous and cover `buckets`.
    /// May be empty for a fragment that neither sends nor receives repartitioned rows.
    pub ranges: Vec<(BucketId, u16)>,
}

wire_struct!(Receivers { count, buckets, ranges });

impl Receivers {
    /// Returns the position of the owner of `bucket`, or `None` if it is beyond the last range.
    pub fn owner(&self, bucket: BucketId) -> Option<u16> {
        let at = self.ranges.partition_point(|(last, _)| *last < bucket);
        self.ranges.get(at).map(|(_, owner)| *owner)
    }

    /// Returns every bucket in ascending order, with the position of its owner.
    pub fn owners(&self) -> impl Iterator<Item = (BucketId, u16)> {
        let mut ranges = self.ranges.iter().peekable();
        self.buckets.ids().map_while(move |bucket| {
            while ranges.next_if(|(last, _)| *last < bucket).is_some() {}
            ranges.peek().map(|(_, owner)| (bucket, *owner))
        })
    }
}

/// The sending side of a motion on one instance.
pub struct MotionSender {
    receivers: Rc<Receivers>,
    /// One spool per receiver.
    spools: Vec<Spool>,
    /// The unfinished block of each spool, or a single one if all spools get the same rows.
    blocks: Vec<Writer>,
    traffic: Traffic,
}

impl MotionSender {
    pub fn new(kind: &MotionKind, receivers: Rc<Receivers>, space: &SpoolSpace) -> MotionSender {
        let count = usize::from(receivers.count).max(1);
        let (spools, blocks) = match kind {
            MotionKind::Gather => (1, 1),
            MotionKind::Broadcast => (count, 1),
            MotionKind::Repartition(_) => (count, count),
        };
        MotionSender {
            receivers,
            spools: (0..spools).map(|_| space.spool_among(spools)).collect(),
            blocks: (0..blocks).map(|_| Writer::new()).collect(),
            traffic: Traffic::default(),
        }
    }

    /// Sends `row` to its receivers. `kind` is the kind that the sender was created for, whose key
    /// is evaluated in `eval`.
    ///
    /// # Errors
    /// The errors of the key and of [`Spool::push`].
    pub fn send(
        &mut self,
        row: &[Datum],
        kind: &MotionKind,
        eval: &EvalContext<'_>,
    ) -> SqlResult<()> {
        let at = match kind {
            MotionKind::Gather | MotionKind::Broadcast => 0,
            MotionKind::Repartition(key) => self.receiver_of(row, key, eval)?,
        };
        let block = &mut self.blocks[at];
        let before = block.len();
        block.varint(row.len() as u64);
        row.iter().for_each(|value| value.write(block));
        let (bytes, is_full) = (block.len() - before, block.len() >= self.spools[at].block_bytes());
        let copies = (self.spools.len() / self.blocks.len()) as u64;
        self.traffic += Traffic { rows: copies, bytes: copies * bytes as u64 };
        if is_full { self.end_block(at) } else { Ok(()) }
    }

    fn receiver_of(&self, row: &[Datum], key: &[Expr], eval: &EvalContext<'_>) -> SqlResult<usize> {
        let mut hasher = BucketHasher::default();
        for component in key {
            hasher.write(component.ty(), &component.eval(&RowSlice(row), eval)?)?;
        }
        if self.receivers.buckets.is_empty() {
            return Err(SqlError::internal("rows are repartitioned over no buckets"));
        }
        let bucket = hasher.bucket(self.receivers.buckets);
        let owner = self.receivers.owner(bucket).map(usize::from);
        let owner = owner.filter(|owner| *owner < self.blocks.len());
        owner.ok_or_else(|| SqlError::internal(format!("bucket {bucket} has no receiver")))
    }

    fn end_block(&mut self, at: usize) -> SqlResult<()> {
        // Copy the block, so that the spool holds no spare capacity and the buffer is reused.
        let block = Bytes::copy_from_slice(self.blocks[at].as_slice());
        let mut buffer = std::mem::replace(&mut self.blocks[at], Writer::new()).into_vec();
        buffer.clear();
        self.blocks[at] = Writer::append_to(buffer);
        match self.blocks.len() {
            _ if block.is_empty() => Ok(()),
            1 => self.spools.iter_mut().try_for_each(|spool| spool.push(block.clone())),
            _ => self.spools[at].push(block),
        }
    }

    /// Ends the unfinished blocks after the last row.
    ///
    /// # Errors
    /// As [`Spool::push`].
    pub fn finish(&mut self) -> SqlResult<()> {
        (0..self.blocks.len()).try_for_each(|at| self.end_block(at))
    }

    /// Writes the blocks that are due on disk, as [`Spool::poll_flush`] does.
    pub fn poll_flush(&mut self) -> Poll<SqlResult<()>> {
        for spool in &mut self.spools {
            ready!(spool.poll_flush())?;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the rows sent so far, counting each once per receiver.
    pub fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Takes the spools of a finished sender, in the order of the receivers.
    pub fn take_spools(&mut self) -> Vec<Spool> {
        std::mem::take(&mut self.spools)
    }
}

/// A [`RowSink`] that passes a fragment's rows to its sender.
pub struct MotionSink<'a> {
    pub sender: &'a mut MotionSender,
    pub kind: &'a MotionKind,
    /// The context in which the key of a repartition is evaluated.
    pub eval: EvalContext<'a>,
}

impl RowSink for MotionSink<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.sender.send(values, self.kind, &self.eval)
    }

    fn restart(&mut self) {
        unreachable!("a fragment that runs again gets a new sender");
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.sender.poll_flush()
    }
}

/// A row as the source of an expression's columns.
struct RowSlice<'a>(&'a [Datum]);

impl basalt_expr::ColumnSource for RowSlice<'_> {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        self.0.datum(index)
    }
}

/// The receiving side of a motion on one instance.
pub struct MotionReceiver {
    blocks: Box<dyn BlockSource>,
    /// The rest of the current block.
    block: Reader,
}

impl MotionReceiver {
    pub fn new(blocks: Box<dyn BlockSource>) -> MotionReceiver {
        MotionReceiver { blocks, block: Reader::new(Bytes::new(), "rows of a motion") }
    }

    /// Returns between 1 and `count` rows, or none at the end.
    ///
    /// # Errors
    /// The errors of the [`BlockSource`], and `XX000` for a malformed block.
    pub fn poll_rows(&mut self, count: usize) -> Poll<SqlResult<Vec<Vec<Datum>>>> {
        while self.block.remaining() == 0 {
            match ready!(self.blocks.poll_next())? {
                Some(block) => self.block = Reader::new(block, "rows of a motion"),
                None => return Poll::Ready(Ok(Vec::new())),
            }
        }
        let mut rows = Vec::new();
        while rows.len() < count && self.block.remaining() > 0 {
            let row = Vec::<Datum>::read(&mut self.block);
            rows.push(row.map_err(|error| SqlError::internal(error.to_string()))?);
        }
        Poll::Ready(Ok(rows))
    }
}
