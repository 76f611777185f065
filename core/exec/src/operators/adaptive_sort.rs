//! A top-N sort that switches between an ordered and an unordered [plan](Alternative) for its
//! input.
//!
//! ```text
//!   chosen: unordered ──► Watch ── many matches ──┐
//!                           │                     ▼
//!   chosen: ordered ────────┼───────────────► Attempt ── has its N rows ──► Emit
//!                           ▼ end of input        │
//!                         Finish ◄────────────────┘ has read too much
//! ```
//!
//! A trial is an attempt that precedes `Watch`, and continues there if it fails.
//!
//! An attempt holds back its rows until it has all of them, so the result comes from one plan. The
//! unordered plan is never abandoned: after a failed attempt, it continues where it has stopped.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{SqlResult, SqlState};
use basalt_plan::Physical;
use basalt_plan::cost::Estimate;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::{Alternative, Switch, TOP_ROWS_MAX, TopN};

use super::sort::SortExec;
use crate::ExecContext;
use crate::open::open;
use crate::operator::{Operator, Row, top_rows};
use crate::time_slice::ReadMeter;

/// The cost limit of an attempt, as a fraction of the unordered plan's cost so far. An attempt
/// starts once its expected cost is below half of that limit.
const ATTEMPT_SHARE: f64 = 0.5;
/// The cost that the unordered plan must reach before an attempt, because a cheap plan ends soon.
const WATCHED_COST_MIN: f64 = 4_000.0;

/// The operator for a top-N sort that has an alternative.
pub struct AdaptiveSortExec<'p> {
    chosen: &'p Physical,
    keys: &'p [SortKey],
    top: &'p TopN,
    alternative: &'p Alternative,
    /// The sort that supplies the rows unless an attempt succeeds, once it has been opened.
    fallback: Option<SortExec<'p>>,
    stage: Stage<'p>,
}

enum Stage<'p> {
    New,
    /// The unordered plan runs until the `ordered` one would find its `wanted` rows much sooner.
    Watch {
        ordered: Estimate,
        wanted: f64,
        meter: ReadMeter,
    },
    Attempt(Box<Attempt<'p>>),
    Emit(VecDeque<Vec<Row>>),
    Finish,
}

/// An execution of the ordered plan with a limit on its reads.
struct Attempt<'p> {
    sort: SortExec<'p>,
    meter: ReadMeter,
    batches: VecDeque<Vec<Row>>,
    reserved_bytes: usize,
    /// The stage that follows if the plan exceeds its meter.
    on_failure: Stage<'p>,
}

impl Attempt<'_> {
    /// Reads all rows into `batches`. Returns false if the plan has exceeded its meter instead.
    fn run(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        let Attempt { sort, meter, batches, reserved_bytes, .. } = self;
        let read_all = || -> Poll<SqlResult<()>> {
            while let Some(rows) = ready!(sort.next(context))? {
                rows.iter().try_for_each(|row| context.memory.reserve_row(row))?;
                batches.push_back(rows);
            }
            Poll::Ready(Ok(()))
        };
        let tracked = || context.memory.track(reserved_bytes, read_all);
        let result = ready!(context.slice.metered(meter, tracked));
        context.memory.release(std::mem::take(reserved_bytes));
        Poll::Ready(match result {
            Err(error) if meter.is_exceeded() && error.state == SqlState::ProgramLimitExceeded => {
                Ok(false)
            }
            result => result.map(|()| true),
        })
    }
}

impl<'p> AdaptiveSortExec<'p> {
    pub fn new(
        chosen: &'p Physical,
        keys: &'p [SortKey],
        top: &'p TopN,
        alternative: &'p Alternative,
    ) -> AdaptiveSortExec<'p> {
        AdaptiveSortExec { chosen, keys, top, alternative, fallback: None, stage: Stage::New }
    }

    fn sort(&self, input: &'p Physical) -> SortExec<'p> {
        SortExec::new(open(input), self.keys.into(), Some(self.top))
    }

    /// Opens the ordered plan `input`, which may read rows up to the cost `cost_max`.
    fn attempt(&self, input: &'p Physical, cost_max: f64, on_failure: Stage<'p>) -> Stage<'p> {
        let is_cut_short = basalt_runtime::buggify!("exec: an ordered plan is abandoned early");
        Stage::Attempt(Box::new(Attempt {
            sort: self.sort(input),
            meter: ReadMeter::new(if is_cut_short { 0.0 } else { cost_max }),
            batches: VecDeque::new(),
            reserved_bytes: 0,
            on_failure,
        }))
    }

    /// Returns the first stage, which depends on the value of the `LIMIT`.
    fn start(&mut self, context: &ExecContext<'_>) -> SqlResult<Stage<'p>> {
        let (wanted, reader) = (top_rows(self.top, context)?, context.reader);
        // A statement that was routed to one replica set by its keys cannot read the others.
        let may_switch = (1..=TOP_ROWS_MAX).contains(&wanted)
            && (self.alternative.is_colocated
                || reader.is_remote()
                || !reader.spans_replica_sets());
        let stage = match self.alternative.switch {
            _ if !may_switch => Stage::Finish,
            Switch::ToUnordered { cost_max } => {
                return Ok(self.attempt(self.chosen, cost_max, Stage::Finish));
            }
            Switch::ToOrdered { estimate: ordered, trial_cost_max } => {
                let meter = ReadMeter::new(f64::MAX);
                let watch = Stage::Watch { ordered, wanted: wanted as f64, meter };
                match trial_cost_max {
                    Some(cost_max) => self.attempt(&self.alternative.plan, cost_max, watch),
                    None => watch,
                }
            }
        };
        self.fallback = Some(self.sort(self.chosen));
        Ok(stage)
    }
}

impl Operator for AdaptiveSortExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let alternative = self.alternative;
        loop {
            self.stage = match (&mut self.stage, &mut self.fallback) {
                (Stage::New, _) => self.start(context)?,
                (Stage::Watch { ordered, wanted, meter }, Some(sort)) => {
                    let found = context.slice.metered(meter, || sort.collect_batch(context));
                    let cost_max = meter.spent * ATTEMPT_SHARE;
                    let is_due = |matches: usize| {
                        let fraction = *wanted / matches.max(1) as f64;
                        let is_cheaper =
                            fraction < 1.0 && 2.0 * ordered.cost_of(fraction) < cost_max;
                        is_cheaper && meter.spent >= WATCHED_COST_MIN
                            || basalt_runtime::buggify!("exec: an ordered plan is tried early")
                    };
                    match ready!(found)?.map(is_due) {
                        Some(true) => self.attempt(&alternative.plan, cost_max, Stage::Finish),
                        Some(false) => continue,
                        None => Stage::Finish,
                    }
                }
                (Stage::Attempt(attempt), _) => match ready!(attempt.run(context))? {
                    true => Stage::Emit(std::mem::take(&mut attempt.batches)),
                    false => std::mem::replace(&mut attempt.on_failure, Stage::Finish),
                },
                (Stage::Emit(batches), _) => return Poll::Ready(Ok(batches.pop_front())),
                (Stage::Finish, Some(sort)) => return sort.next(context),
                (_, None) => {
                    basalt_runtime::sometimes!("exec: a top-N sort switches to its unordered plan");
                    self.fallback = Some(self.sort(&alternative.plan));
                    Stage::Finish
                }
            };
        }
    }
}
