//! What joins do with a left row and the right rows that may match it.

use std::collections::VecDeque;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::JoinKind;
use basalt_types::Datum;

use crate::ExecContext;
use crate::key::hash_key;
use crate::memory::row_bytes;
use crate::operator::{BATCH_BYTES, BATCH_ROWS, HeldError, Row};

/// See the module.
pub struct Matcher<'p> {
    pub kind: JoinKind,
    condition: Option<&'p Expr>,
    pub left_width: usize,
    right_width: usize,
    pub right: Vec<Row>,
    pub joining: Option<Joining>,
    /// Right rows that found a match, for a full join.
    matched: Vec<bool>,
    /// Joined rows not yet given.
    pub ready: VecDeque<Row>,
    /// Bytes of the left rows that went into them; the right rows are kept anyway.
    ready_bytes: usize,
    failed: HeldError,
    /// Whether the right rows without a match were added.
    finished: bool,
}

/// A left row on its way through its candidates.
pub struct Joining {
    pub row: Row,
    /// Candidates before this one are done.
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

    /// Begins with the next left row.
    pub fn begin(&mut self, row: Row) {
        self.ready_bytes += row_bytes(&row);
        self.joining = Some(Joining { row, next: 0, found: false });
    }

    /// Joins the left row under way with a batch of its candidates: `count` in all, of which
    /// `candidate` says where each is among the right rows.
    pub fn join(
        &mut self,
        count: usize,
        candidate: impl Fn(usize) -> usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(joining) = &mut self.joining else { return Ok(()) };
        let end = count.min(joining.next + context.slice.batch_rows());
        // A left row without candidates was looked at, too.
        context.slice.look_at((end - joining.next).max(1));
        while joining.next < end {
            if self.kind.is_left_only() && self.condition.is_none() {
                joining.found = true;
                joining.next = count;
                break;
            }
            let at = candidate(joining.next);
            joining.next += 1;
            // The last candidate may have the left row itself.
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

    /// Adds the right rows that found no match, once.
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

    /// Lets go of the right rows: there are no more left rows for them.
    pub fn forget_right(&mut self) {
        if self.kind == JoinKind::Full {
            self.add_all_unmatched();
        }
        self.right.clear();
        self.matched.clear();
    }

    /// Whether another left row fits in the batch.
    pub fn wants_more(&mut self) -> bool {
        if self.ready.is_empty() {
            self.ready_bytes = 0;
        }
        !self.failed.is_held() && self.ready.len() < BATCH_ROWS && self.ready_bytes < BATCH_BYTES
    }

    /// The next joined rows. Where joining has failed, those before come first.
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

/// Adds a right row without a left one.
pub fn add_unmatched(left_width: usize, right: &Row, ready: &mut VecDeque<Row>) {
    let mut row = vec![Datum::Null; left_width];
    row.extend_from_slice(right);
    ready.push_back(row);
}

/// Puts the bytes of the keys into `key`; false when one is NULL.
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
