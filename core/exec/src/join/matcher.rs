//! The matching logic shared by the row-at-a-time joins: the residual condition, and the semantics
//! of outer, semi and anti joins.

use std::collections::VecDeque;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::JoinKind;
use basalt_types::Datum;

use crate::ExecContext;
use crate::key::hash_key;
use crate::memory::row_bytes;
use crate::operator::{BATCH_BYTES, BATCH_ROWS, HeldError, Row};

/// The state for joining each left row with its candidate right rows and buffering the output.
pub struct Matcher<'p> {
    pub kind: JoinKind,
    condition: Option<&'p Expr>,
    pub left_width: usize,
    right_width: usize,
    pub right: Vec<Row>,
    pub joining: Option<Joining>,
    /// Whether each right row has found a match, for a full join.
    matched: Vec<bool>,
    /// The joined rows that have not been returned yet.
    pub ready: VecDeque<Row>,
    /// The size in bytes of the left rows in `ready`. Right rows are not counted, because they stay
    /// in memory anyway.
    ready_bytes: usize,
    failed: HeldError,
    /// Whether the unmatched right rows have been emitted.
    finished: bool,
}

/// The left row being matched against its candidates.
pub struct Joining {
    pub row: Row,
    /// The index of the next candidate to test.
    pub next: usize,
    found: bool,
}

impl<'p> Matcher<'p> {
    pub fn new(
        kind: JoinKind,
        condition: Option<&'p Expr>,
        left_width: usize,
        right_width: usize,
    ) -> Matcher<'p> {
        let (right, matched, ready) = (Vec::new(), Vec::new(), VecDeque::new());
        let (joining, finished) = (None, false);
        Matcher {
            kind,
            condition,
            left_width,
            right_width,
            right,
            joining,
            matched,
            ready,
            ready_bytes: 0,
            failed: HeldError::default(),
            finished,
        }
    }

    pub fn add_right(&mut self, row: Row, context: &ExecContext<'_>) -> SqlResult<()> {
        context.memory.take_row(&row)?;
        self.right.push(row);
        self.matched.push(false);
        Ok(())
    }

    /// Makes `row` the current left row.
    pub fn begin(&mut self, row: Row) {
        self.ready_bytes += row_bytes(&row);
        self.joining = Some(Joining { row, next: 0, found: false });
    }

    /// Joins the current left row with up to one batch of its `count` candidates. `candidate` maps
    /// a candidate number to an index into `right`.
    pub fn join(
        &mut self,
        count: usize,
        candidate: impl Fn(usize) -> usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(joining) = &mut self.joining else { return Ok(()) };
        let end = count.min(joining.next + context.slice.batch_rows());
        // A left row without candidates still counts against the slice.
        context.slice.look_at((end - joining.next).max(1));
        while joining.next < end {
            if self.kind.is_left_only() && self.condition.is_none() {
                joining.found = true;
                joining.next = count;
                break;
            }
            let at = candidate(joining.next);
            joining.next += 1;
            // The last candidate can reuse the left row instead of copying it.
            let is_last = joining.next == count;
            let mut row = if is_last { std::mem::take(&mut joining.row) } else { Vec::new() };
            row.reserve_exact(self.left_width + self.right_width - row.len());
            if !is_last {
                row.extend_from_slice(&joining.row);
            }
            row.extend_from_slice(&self.right[at]);
            let holds = match self.condition {
                Some(condition) => match condition.eval_condition(&row, &context.eval) {
                    Ok(holds) => holds,
                    Err(error) => return self.failed.hold(error, self.ready.len()),
                },
                None => true,
            };
            if holds {
                joining.found = true;
                self.matched[at] = true;
            }
            if holds && !self.kind.is_left_only() {
                self.ready.push_back(row);
            } else if is_last {
                row.truncate(self.left_width);
                joining.row = row;
            }
            if holds && self.kind.is_left_only() {
                joining.next = count;
                break;
            }
            if context.slice.charge() {
                break;
            }
        }
        if joining.next == count
            && let Some(Joining { mut row, found, .. }) = self.joining.take()
        {
            match (self.kind, found) {
                (JoinKind::Semi, true) | (JoinKind::Anti, false) => self.ready.push_back(row),
                (JoinKind::Left | JoinKind::Full, false) => {
                    row.resize(self.left_width + self.right_width, Datum::Null);
                    self.ready.push_back(row);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Emits the unmatched right rows of a full join. Later calls do nothing.
    pub fn finish(&mut self) {
        if self.finished || self.kind != JoinKind::Full {
            return;
        }
        self.finished = true;
        self.add_all_unmatched();
    }

    fn add_all_unmatched(&mut self) {
        let right = std::mem::take(&mut self.right);
        let unmatched = right.iter().zip(&self.matched).filter(|(_, matched)| !**matched);
        unmatched.for_each(|(row, _)| add_unmatched(self.left_width, row, &mut self.ready));
        self.right = right;
    }

    /// Discards the right rows once no more left rows can match them. A full join first emits the
    /// unmatched ones.
    pub fn forget_right(&mut self) {
        if self.kind == JoinKind::Full {
            self.add_all_unmatched();
        }
        self.right.clear();
        self.matched.clear();
    }

    /// Returns whether the output batch has capacity for another left row and no error is pending.
    pub fn wants_more(&mut self) -> bool {
        if self.ready.is_empty() {
            self.ready_bytes = 0;
        }
        !self.failed.is_held() && self.ready.len() < BATCH_ROWS && self.ready_bytes < BATCH_BYTES
    }

    /// Returns the next batch of joined rows, or `None` at the end. An error in `joined` is
    /// deferred until the preceding rows have been returned.
    pub fn batch(&mut self, joined: SqlResult<()>) -> SqlResult<Option<Vec<Row>>> {
        if let Err(error) = joined {
            self.failed.hold(error, self.ready.len())?;
        }
        if self.ready.is_empty() {
            self.failed.raise()?;
        }
        let count = self.ready.len().min(BATCH_ROWS);
        Ok((count > 0).then(|| self.ready.drain(..count).collect()))
    }
}

/// Appends an unmatched right row to `ready`, with NULLs for the left columns.
pub fn add_unmatched(left_width: usize, right: &Row, ready: &mut VecDeque<Row>) {
    let mut row = vec![Datum::Null; left_width];
    row.extend_from_slice(right);
    ready.push_back(row);
}

/// Encodes the join key of `row` into `key`. Returns false if any key column is NULL.
pub fn join_key(
    exprs: &[Expr],
    row: &Row,
    key: &mut Vec<u8>,
    context: &ExecContext<'_>,
) -> SqlResult<bool> {
    key.clear();
    for expr in exprs {
        let value = expr.eval(row, &context.eval)?;
        if !hash_key(expr.ty(), &value, key)? {
            return Ok(false);
        }
    }
    Ok(true)
}
