//! The scan that finds the [nearest rows](basalt_plan::nearest) through an index.
//!
//! The index proposes candidates. The scan applies its filter to them, computes their distances and
//! keeps the nearest. The distance of the last wanted row is the *cutoff*.
//!
//! - A vector index proposes pages of rows in the order of a lower bound of their distances, until
//!   that bound exceeds the cutoff.
//! - A trigram index proposes the rows whose similarity can reach a threshold, which is lowered
//!   until no other row can be within the cutoff.
//!
//! No row is output before the search has ended. If it turns out to be costly, as under a filter
//! that rejects most rows, the table can therefore be scanned instead.

use basalt_base::codec::{Reader, Writer};
use basalt_base::{BucketId, IndexId, SqlError, SqlResult, Wire, wire_struct};
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::inverted_search::Searchable;
use basalt_plan::nearest::NEAREST_ROWS_MAX;
use basalt_plan::physical::{TableScan, TopN};
use basalt_types::inverted::{InvertedColumn, Strategy, TermSearch};
use basalt_types::schema::IndexDef;
use basalt_types::{Datum, RowRef, compare};
use bytes::Bytes;

use crate::ExecContext;
use crate::operator::top_rows;
use crate::storage_reader::{
    BATCH_BYTES, KeyRange, ScanPosition, ScanRequest, ScanSink, ScanSource,
};

/// The size of the first page of a vector index: a minimum, and a number of rows per wanted row.
/// Most searches then need no second page, for which the codes would be scanned again.
const PAGE_ROWS_MIN: usize = 64;
const PAGE_ROWS_PER_ROW: usize = 6;
const PAGE_ROWS_MAX: usize = 2_048;
/// The number of candidates per chunk of a vector index beyond which a scan of the table is
/// cheaper.
const CHUNK_CANDIDATES_MAX: usize = 4_096;
/// The similarities for which a trigram index is searched in turn.
const THRESHOLDS: [f64; 3] = [0.7, 0.45, 0.25];
/// The most bytes of rows that a search holds.
const HELD_BYTES_MAX: usize = 8 << 20;
/// The number of rows of a sequential scan that cost as much as one candidate.
const ROWS_PER_CANDIDATE: usize = 4;

/// The request for one page of a vector index, which is the start of the scan's range.
#[derive(Debug)]
pub struct VectorSearch {
    /// The stored form of the vector that is sought.
    pub vector: Bytes,
    /// The bits of the distance, an `f64`, beyond which no row is needed. It is NaN if all are.
    pub cutoff: u64,
    pub page_rows: u32,
}

wire_struct!(VectorSearch { vector, cutoff, page_rows });

/// The progress of the scan of a vector index, which is the key of its position. The entries are
/// read in *chunks*, and the rows of each chunk in pages.
#[derive(Debug, Default)]
pub struct VectorPosition {
    /// Whether the scan has gone on to the entries of its transaction's own writes.
    pub reads_own_writes: bool,
    pub finished_chunks: u32,
    /// The first entry of the current chunk.
    pub start: Bytes,
    /// The first entry of the next chunk, if there is one. It is known after the first page.
    pub end: Option<Bytes>,
    /// The last entry of the previous page of the chunk, or `None` before the first page.
    pub last: Option<Bytes>,
    /// The bits of the bound of that entry, an `f32`.
    pub last_bound: u32,
    /// Whether the transaction has spilled writes to the table, whose entries are not searched.
    pub is_incomplete: bool,
}

wire_struct!(VectorPosition {
    reads_own_writes,
    finished_chunks,
    start,
    end,
    last,
    last_bound,
    is_incomplete,
});

/// Returns the encoding of a [`VectorSearch`] or a [`VectorPosition`].
pub fn encode(value: &impl Wire) -> Vec<u8> {
    let mut encoded = Writer::new();
    value.write(&mut encoded);
    encoded.into_vec()
}

/// Reverses [`encode`]. Fails with `XX000` if `encoded` is invalid.
pub fn decode<T: Wire>(encoded: &[u8]) -> SqlResult<T> {
    let value = T::read(&mut Reader::new(Bytes::copy_from_slice(encoded), "vector search"));
    value.map_err(|error| SqlError::internal(error.to_string()))
}

impl VectorPosition {
    /// Returns the progress that `position` records. Fails with `XX000` if it is invalid.
    pub fn of(position: &ScanPosition) -> SqlResult<VectorPosition> {
        position.after.as_ref().map_or(Ok(VectorPosition::default()), |(_, key)| decode(key))
    }
}

/// The outcome of one step of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Continues,
    Finished,
    /// The table must be scanned instead. No row has been output.
    Abandoned,
}

/// The state of a search for the nearest rows.
pub(crate) struct NearestScan<'p> {
    plan: &'p TableScan,
    distance: &'p Expr,
    index: IndexId,
    column: InvertedColumn,
    /// The value from which the distances are measured.
    origin: Datum,
    /// The only bucket to search, if there is one.
    pub bucket: Option<BucketId>,
    wanted: usize,
    position: ScanPosition,
    /// The number of [`THRESHOLDS`] that were too high.
    round: usize,
    candidates: usize,
    /// The nearest rows so far with their distances, in ascending order. NULL counts as NaN.
    nearest: Vec<(f64, Bytes)>,
    is_complete: bool,
}

impl<'p> NearestScan<'p> {
    /// Starts the search of `index` for the `top` rows of `plan` by `distance`. Returns `None` if
    /// the table should be scanned instead.
    pub fn start(
        plan: &'p TableScan,
        index: &IndexDef,
        distance: &'p Expr,
        top: &TopN,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<NearestScan<'p>>> {
        let wanted = usize::try_from(top_rows(top, context)?).unwrap_or(usize::MAX);
        let searchable = Searchable::new(&plan.table, index, context.eval.session.current_style());
        let Some((column, origin)) = searchable.ordering(distance) else { return Ok(None) };
        // An error is left to the first row that computes its distance, if there is one.
        let origin = origin.eval(&NoRow, &context.eval).unwrap_or(Datum::Null);
        // A coordinator that fetches rows itself could not pass on the cutoff in time.
        let is_useful = (1..=NEAREST_ROWS_MAX).contains(&wanted) && !context.reader.is_remote();
        Ok((is_useful && !origin.is_null()).then(|| NearestScan {
            plan,
            distance,
            index: index.id,
            column,
            origin,
            bucket: None,
            wanted,
            position: ScanPosition::default(),
            round: 0,
            candidates: 0,
            nearest: Vec::new(),
            is_complete: false,
        }))
    }

    /// Returns the distance of the last wanted row, or NaN if too few have been found.
    fn cutoff(&self) -> f64 {
        self.nearest.get(self.wanted - 1).map_or(f64::NAN, |(distance, _)| *distance)
    }

    /// Examines the next candidates or, at the end of the search, passes a batch of rows to
    /// `found`.
    pub fn step(
        &mut self,
        found: &mut dyn ScanSink<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Progress> {
        if self.is_complete {
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some((_, row)) = self.nearest.pop()
            {
                found.add_shared(&row);
                bytes += row.len();
            }
            return Ok(if self.nearest.is_empty() {
                Progress::Finished
            } else {
                Progress::Continues
            });
        }
        let Some(start) = self.next_search() else { return Ok(Progress::Abandoned) };
        let request = ScanRequest {
            table: &self.plan.table,
            source: ScanSource::new(Some(self.index), self.bucket),
            range: KeyRange { start, end: None },
            skips_validation: self.plan.claim_mode.is_some(),
            filter: None,
        };
        let (mut rows, limit) = (Vec::<Bytes>::new(), context.slice.batch_rows());
        let examined = context.reader.scan(&request, &mut self.position, limit, &mut rows)?;
        context.slice.charge_rows(examined.max(1) + ROWS_PER_CANDIDATE * rows.len());
        if let Some(counts) = context.instrumentation {
            counts.add_examined(self.plan, rows.len(), 0);
        }
        self.candidates += rows.len();
        for row in rows {
            self.offer(row, context)?;
        }
        self.advance()
    }

    /// Returns the encoded request for the next candidates, or `None` if the index cannot supply
    /// them.
    fn next_search(&self) -> Option<Vec<u8>> {
        if let Datum::Bytea(vector) = &self.origin {
            let is_small = basalt_runtime::buggify!("vector search: a page is small");
            let first =
                if is_small { 2 } else { PAGE_ROWS_MIN.max(PAGE_ROWS_PER_ROW * self.wanted) };
            // A chunk whose first page was not enough gets larger ones.
            let is_first = VectorPosition::of(&self.position).ok()?.last.is_none();
            let page_rows = if is_first { first } else { first + 3 * self.candidates };
            return Some(encode(&VectorSearch {
                vector: Bytes::copy_from_slice(vector),
                cutoff: self.cutoff().to_bits(),
                page_rows: page_rows.min(PAGE_ROWS_MAX) as u32,
            }));
        }
        let query =
            self.column.query(Strategy::Similar(*THRESHOLDS.get(self.round)?), &self.origin)?;
        Some(encode(&TermSearch { query, is_exact: false }))
    }

    /// Keeps `row` if it passes the filter and is within the cutoff.
    fn offer(&mut self, row: Bytes, context: &ExecContext<'_>) -> SqlResult<()> {
        let values = RowRef::new(&self.plan.layout, &row)?;
        if let Some(filter) = &self.plan.filter
            && !filter.eval_condition(&values, &context.eval)?
        {
            return Ok(());
        }
        let distance = match self.distance.eval(&values, &context.eval)? {
            Datum::Float8(distance) => distance,
            Datum::Float4(distance) => f64::from(distance),
            _ => f64::NAN,
        };
        let is_within = |own: f64, limit: f64| compare::compare_f64(own, limit).is_le();
        let at = self.nearest.partition_point(|(other, _)| is_within(*other, distance));
        self.nearest.insert(at, (distance, row));
        let cutoff = self.cutoff();
        self.nearest.truncate(self.nearest.partition_point(|(own, _)| is_within(*own, cutoff)));
        Ok(())
    }

    /// Decides how the search goes on after a batch of candidates.
    fn advance(&mut self) -> SqlResult<Progress> {
        let mut is_costly = self.nearest.len() > 2 * NEAREST_ROWS_MAX
            || self.nearest.iter().map(|(_, row)| row.len()).sum::<usize>() > HELD_BYTES_MAX;
        if self.column.class.metric().is_some() {
            self.is_complete = self.position.done;
            let at = VectorPosition::of(&self.position)?;
            if at.is_incomplete {
                return Ok(Progress::Abandoned);
            }
            let chunks = 1 + at.finished_chunks as usize;
            is_costly |= self.candidates > chunks * (CHUNK_CANDIDATES_MAX + 2 * self.wanted);
        } else if self.position.done {
            // A row that was not proposed has a lower similarity, and so a greater distance.
            self.is_complete = self.cutoff() < 1.0 - THRESHOLDS[self.round] - 1e-6;
            if !self.is_complete {
                (self.round, self.position) = (self.round + 1, ScanPosition::default());
                self.nearest.clear();
            }
        }
        if is_costly && !self.is_complete {
            return Ok(Progress::Abandoned);
        }
        Ok(Progress::Continues)
    }
}
