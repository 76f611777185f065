//! The group table of a hash aggregation, and the per-group aggregate states.

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Accumulator;
use basalt_expr::Expr;
use basalt_fiber::preemption::{Charging, charge};
use basalt_plan::logical::AggregateCall;
use basalt_plan::physical::{AggregatePhase, HashAggregate};
use basalt_storage::inline_key::Key;
use basalt_storage::sorted_runs::SortedRuns;
use basalt_types::Datum;

use super::group_ids::GroupIdCache;
use crate::ExecContext;
use crate::key_encoding::group_key;
use crate::operator::Row;
use crate::operators::distinct::SpillingDistinct;
use crate::operators::hash_table::KeyTable;
use crate::spill::external_sort::KeyComparator;

/// The groups in memory, indexed by encoded group key. Group ids are dense and start at 0.
#[derive(Default)]
pub struct GroupTable {
    ids: KeyTable,
    /// A cache from key values to group ids for each grouping set, used for vectorized input.
    pub batch_ids: Vec<GroupIdCache>,
    /// The group ids in key order, which is the output order.
    pub order: SortedRuns<usize>,
    pub by_id: Groups,
}

/// The groups by id.
#[derive(Default)]
pub struct Groups {
    /// An entry is `None` once its group has been emitted or spilled.
    all: Vec<Option<Group>>,
    pending: Vec<PendingSums>,
}

/// The sums that the accumulators of one aggregate call have yet to receive. Adding a value to a
/// dense array costs far fewer cache misses than finding its accumulator.
struct PendingSums {
    call: usize,
    scale: u16,
    /// The unscaled sum and the number of values, by group id.
    sums: Vec<(i128, i64)>,
}

impl Groups {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Removes and returns a group, which must not have been taken yet.
    pub fn take(&mut self, number: usize) -> SqlResult<Group> {
        let mut group = self.all[number].take().expect("a group is taken once");
        for PendingSums { call, scale, sums } in &self.pending {
            let (sum, count) = sums.get(number).copied().unwrap_or_default();
            group.states[*call].accumulator.add_sum(sum, *scale, count)?;
        }
        Ok(group)
    }

    /// Adds `values`, which are group ids and unscaled numbers with this `scale`, to the sums of
    /// the aggregate at position `call`. Fails with 53200 if the memory limit is exceeded.
    pub fn add_to_sums(
        &mut self,
        call: usize,
        scale: u16,
        values: impl Iterator<Item = (usize, i128)>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let at = self.pending.iter().position(|known| known.call == call).unwrap_or_else(|| {
            self.pending.push(PendingSums { call, scale, sums: Vec::new() });
            self.pending.len() - 1
        });
        let pending = &mut self.pending[at];
        context.memory.reserve((self.all.len() - pending.sums.len()) * size_of::<(i128, i64)>())?;
        pending.sums.resize(self.all.len(), (0, 0));
        for (number, digits) in values {
            let (sum, count) = &mut pending.sums[number];
            if let Some(new) = sum.checked_add(digits).filter(|_| scale == pending.scale) {
                (*sum, *count) = (new, *count + 1);
            } else {
                let group =
                    self.all[number].as_mut().expect("no group is taken before the input ends");
                group.states[call].accumulator.add_sum(digits, scale, 1)?;
            }
        }
        Ok(())
    }
}

impl GroupTable {
    /// Returns the id of the group with this encoded key.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        self.ids.find(key)
    }

    /// Drops the group id cache when the aggregation stops using vectorized input. Returns the
    /// number of bytes that were reserved for the cache.
    pub fn drop_batch_ids(&mut self) -> usize {
        self.batch_ids.drain(..).map(|cache| cache.memory_bytes()).sum()
    }

    /// Removes and returns the group with the smallest key. No group may be added afterward.
    pub fn pop_first(&mut self) -> SqlResult<Option<(Key, Group)>> {
        self.order.pop().map(|(key, number)| Ok((key, self.by_id.take(number)?))).transpose()
    }

    /// Returns the id of the group with this encoded key, calling `new` to create a missing group.
    pub fn find_or_add(
        &mut self,
        key: &[u8],
        new: impl FnOnce() -> SqlResult<Group>,
    ) -> SqlResult<usize> {
        if let Some(known) = self.ids.find(key) {
            return Ok(known);
        }
        let group = new()?;
        let number = self.ids.insert(key);
        self.order.add(Key::new(key), number);
        self.by_id.all.push(Some(group));
        Ok(number)
    }

    pub fn group(&mut self, number: usize) -> SqlResult<&mut Group> {
        let group = self.by_id.all.get_mut(number).and_then(Option::as_mut);
        group.ok_or_else(|| SqlError::internal("aggregate group not found"))
    }
}

/// One group: its key values and the state of each aggregate call.
pub struct Group {
    keys: Row,
    pub states: Vec<AggregateState>,
    /// The 1-based number of the group's grouping set, or `None` without GROUPING SETS.
    set: Option<i32>,
}

/// The state of one aggregate call for one group.
pub struct AggregateState {
    pub accumulator: Accumulator,
    /// The arguments seen so far, for a DISTINCT aggregate.
    seen: Option<Box<SpillingDistinct>>,
    /// The buffered input of an ordered aggregate: the sort keys and then the arguments of each row
    /// in turn. The sort keys are the ORDER BY expressions, followed by the arguments if the call
    /// is DISTINCT.
    ordered: Option<Vec<Datum>>,
    /// The bytes reserved for the accumulator.
    reserved_bytes: usize,
}

/// Creates an empty group in the grouping set at index `set` and reserves memory for it. `key` is
/// the encoded group key and `values` are the GROUP BY values. Fails with 53200 if the memory limit
/// is exceeded.
pub fn allocate_group(
    plan: &HashAggregate,
    set: usize,
    key: &[u8],
    values: impl Iterator<Item = Datum>,
    context: &ExecContext<'_>,
) -> SqlResult<Group> {
    // Leave capacity for the aggregate results, which are appended to the keys.
    let mut keys = Vec::with_capacity(plan.keys.len() + plan.calls.len() + 1);
    keys.extend(values);
    context.memory.reserve_row(&keys)?;
    let distinct = plan.calls.iter().filter(|call| call.distinct).count();
    let states =
        plan.calls.len() * size_of::<AggregateState>() + distinct * size_of::<SpillingDistinct>();
    context.memory.reserve(2 * key.len() + states)?;
    Ok(new_group(plan, set, keys))
}

pub fn new_group(plan: &HashAggregate, set: usize, keys: Row) -> Group {
    let set = plan.sets.as_ref().map(|_| set as i32 + 1);
    Group { keys, states: plan.calls.iter().map(AggregateState::new).collect(), set }
}

/// Returns the number of grouping sets, which is 1 without GROUPING SETS.
pub fn set_count(plan: &HashAggregate) -> usize {
    plan.sets.as_ref().map_or(1, Vec::len)
}

/// Returns whether grouping set `set` includes the key at position `key`.
pub fn has_key(plan: &HashAggregate, set: usize, key: usize) -> bool {
    plan.sets.as_ref().is_none_or(|sets| sets[set].contains(key))
}

/// Returns the bytes that start every encoded group key of the grouping set at index `set`, and so
/// keep the groups of different sets apart. The prefix is empty without GROUPING SETS.
pub fn set_prefix(plan: &HashAggregate, set: usize) -> Vec<u8> {
    match &plan.sets {
        None => Vec::new(),
        Some(_) => (set as u32).to_be_bytes().to_vec(),
    }
}

/// Returns whether the call must buffer its input and sort it once the group is complete.
pub fn is_ordered(call: &AggregateCall) -> bool {
    !call.order.is_empty() || (call.distinct && call.aggregate.depends_on_order())
}

impl AggregateState {
    fn new(call: &AggregateCall) -> AggregateState {
        AggregateState {
            accumulator: Accumulator::new(&call.aggregate),
            seen: call.distinct.then(Box::default),
            ordered: is_ordered(call).then(Vec::new),
            reserved_bytes: 0,
        }
    }

    /// Merges a partial state of the same aggregate into this one.
    fn merge(&mut self, state: &[Datum], context: &ExecContext<'_>) -> SqlResult<()> {
        self.accumulator.merge(state)?;
        self.reserve_memory(context)
    }

    pub fn reserve_memory(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let bytes = self.accumulator.memory_bytes();
        if bytes > self.reserved_bytes {
            context.memory.reserve(bytes - self.reserved_bytes)?;
            self.reserved_bytes = bytes;
        }
        Ok(())
    }

    /// Evaluates the arguments of the aggregate `call` over an input `row` and accumulates them,
    /// unless FILTER or DISTINCT excludes the row. `args` is a reusable scratch buffer.
    fn add(
        &mut self,
        call: &AggregateCall,
        args: &mut Row,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if let Some(filter) = &call.filter
            && !filter.eval_condition(row, &context.eval)?
        {
            return Ok(());
        }
        args.clear();
        for arg in &call.args {
            arg.eval_into(row, &context.eval, args)?;
        }
        for key in &call.order {
            key.expr.eval_into(row, &context.eval, args)?;
        }
        if let Some(seen) = &mut self.seen {
            let mut key = Vec::with_capacity(32);
            for (arg, expr) in args.iter().zip(&call.args) {
                group_key(expr.ty(), arg, &mut key)?;
            }
            if !seen.insert(&key, || args.clone(), context)? {
                return Ok(());
            }
        }
        self.accumulate(call, args, context)
    }

    /// Feeds one row's `args`, which have passed FILTER and DISTINCT, to the accumulator. Those of
    /// an aggregate with ORDER BY are followed by their sort keys, and are instead buffered until
    /// the group is complete.
    fn accumulate(
        &mut self,
        call: &AggregateCall,
        args: &mut Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(ordered) = &mut self.ordered else {
            self.accumulator.add(args)?;
            return self.reserve_memory(context);
        };
        let start = ordered.len();
        ordered.extend(args.drain(call.args.len()..));
        if call.distinct {
            ordered.extend_from_slice(args);
        }
        ordered.append(args);
        context.memory.reserve_row(&ordered[start..])
    }

    /// Feeds the accumulator the arguments of a DISTINCT aggregate that were spilled to disk for
    /// deduplication.
    fn add_spilled(&mut self, call: &AggregateCall, context: &ExecContext<'_>) -> SqlResult<()> {
        while let Some(seen) = &mut self.seen {
            let rest = seen.next_spilled(context)?;
            if rest.is_empty() {
                break;
            }
            for mut args in rest {
                self.accumulate(call, &mut args, context)?;
            }
        }
        Ok(())
    }

    fn finish(mut self, call: &AggregateCall) -> SqlResult<Datum> {
        if let Some(ordered) = self.ordered {
            let distinct = call.args.iter().filter(|_| call.distinct);
            let order = KeyComparator::new(&call.order).then(distinct.map(Expr::ty));
            let (keys, args) = ordered_widths(call);
            let mut rows: Vec<&[Datum]> = ordered.chunks_exact(keys + args).collect();
            rows.sort_by(|a, b| {
                charge(20);
                order.compare(a, b)
            });
            for row in rows.into_iter().charging(50) {
                self.accumulator.add(&row[keys..])?;
            }
            ordered.into_iter().charging(4).for_each(drop);
        }
        self.accumulator.finish()
    }
}

/// The tag of the first row of a spilled group, which holds the group's keys and accumulator
/// states.
///
/// A group is spilled as a sequence of rows (chunks), each of which ends with a tag that identifies
/// its contents. For aggregate call `i`, tag `2 * i` marks DISTINCT keys already seen, and tag
/// `2 * i + 1` marks buffered input of an ordered aggregate.
pub const HEAD_TAG: i32 = -1;
/// The maximum number of DISTINCT keys or buffered input rows that are packed into one row (chunk)
/// of a spilled group.
const CHUNK_LEN: usize = 256;

/// A group serialized as a sequence of tagged rows. [`Group::from_head`] and [`Group::add_chunk`]
/// restore it.
pub type GroupChunks = Box<dyn Iterator<Item = Row>>;

fn chunks(
    mut values: impl Iterator<Item = Datum>,
    count: usize,
    tag: usize,
) -> impl Iterator<Item = Row> {
    std::iter::from_fn(move || {
        let mut chunk: Row = values.by_ref().take(count).collect();
        let is_empty = chunk.is_empty();
        chunk.push(Datum::Int4(tag as i32));
        (!is_empty).then_some(chunk)
    })
}

/// Returns the number of sort keys and the number of arguments in each buffered row of an ordered
/// aggregate.
fn ordered_widths(call: &AggregateCall) -> (usize, usize) {
    (call.order.len() + if call.distinct { call.args.len() } else { 0 }, call.args.len())
}

impl Group {
    /// Serializes the group into chunks so that it can be spilled.
    pub fn into_chunks(self, plan: &HashAggregate) -> SqlResult<GroupChunks> {
        let (mut head, mut rest) = (self.keys, Vec::<GroupChunks>::new());
        for (at, (call, state)) in plan.calls.iter().zip(self.states).enumerate() {
            let AggregateState { accumulator, seen, ordered, .. } = state;
            let state = accumulator.state()?;
            head.push(Datum::Int8(state.len() as i64));
            head.extend(state);
            let seen = seen.into_iter().flat_map(|seen| seen.into_keys());
            rest.push(Box::new(chunks(
                seen.map(|key| Datum::Bytea(key.into())),
                CHUNK_LEN,
                2 * at,
            )));
            let ordered = ordered.into_iter().flatten();
            let (keys, args) = ordered_widths(call);
            rest.push(Box::new(chunks(ordered, CHUNK_LEN * (keys + args), 2 * at + 1)));
        }
        head.push(Datum::Int4(HEAD_TAG));
        Ok(Box::new(std::iter::once(head).chain(rest.into_iter().flatten())))
    }

    /// Restores a spilled group's key values and accumulator states from `head`, the first row
    /// written for it, without its trailing tag. `set` is the index of the group's grouping set and
    /// `key` is its encoded key. Reserves memory for the group.
    pub fn from_head(
        plan: &HashAggregate,
        set: usize,
        key: &[u8],
        head: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<Group> {
        let mut values = head.into_iter();
        let keys = values.by_ref().take(plan.keys.len());
        let mut group = allocate_group(plan, set, key, keys, context)?;
        for state in &mut group.states {
            let Some(Datum::Int8(count)) = values.next() else { return Err(invalid_chunk()) };
            let values: Row = values.by_ref().take(count as usize).collect();
            state.merge(&values, context)?;
        }
        Ok(group)
    }

    /// Restores one more chunk of a spilled group. `tag` is the value that was removed from the end
    /// of `values`.
    pub fn add_chunk(
        &mut self,
        plan: &HashAggregate,
        tag: i32,
        values: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let at = usize::try_from(tag / 2).map_err(|_| invalid_chunk())?;
        let (Some(call), Some(state)) = (plan.calls.get(at), self.states.get_mut(at)) else {
            return Err(invalid_chunk());
        };
        if let (0, Some(seen)) = (tag % 2, &mut state.seen) {
            for value in values {
                let Datum::Bytea(key) = value else { return Err(invalid_chunk()) };
                seen.mark_emitted(&key, context)?;
            }
            return Ok(());
        }
        let (keys, args) = ordered_widths(call);
        let ordered = state.ordered.as_mut().ok_or_else(invalid_chunk)?;
        values.chunks(keys + args).try_for_each(|row| context.memory.reserve_row(row))?;
        ordered.extend(values);
        Ok(())
    }

    /// Lets the group's DISTINCT aggregates spill their sets of seen values to disk under memory
    /// pressure.
    pub fn make_room(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        for seen in self.states.iter_mut().filter_map(|state| state.seen.as_mut()) {
            seen.make_room(context)?;
        }
        Ok(())
    }

    /// Accumulates the DISTINCT arguments that were spilled. Must be called after the last input
    /// row.
    pub fn add_spilled(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        for (call, state) in plan.calls.iter().zip(&mut self.states) {
            state.add_spilled(call, context)?;
        }
        Ok(())
    }

    /// Returns the number of bytes spilled for DISTINCT aggregates.
    pub fn disk_bytes(&self) -> u64 {
        self.states.iter().flat_map(|state| &state.seen).map(|seen| seen.disk_bytes()).sum()
    }

    /// Adds an input row to every aggregate, or merges its partial states in the final phase.
    /// `args` is a reusable scratch buffer.
    pub fn add(
        &mut self,
        plan: &HashAggregate,
        args: &mut Row,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut at = plan.keys.len();
        for (call, state) in plan.calls.iter().zip(&mut self.states) {
            if plan.phase == AggregatePhase::Final {
                let values = call.aggregate.state_types().len();
                state.merge(&row[at..at + values], context)?;
                at += values;
            } else {
                state.add(call, args, row, context)?;
            }
        }
        Ok(())
    }

    /// Returns the group's output row: the keys, then the aggregate results (or partial states in
    /// the partial phase), then the grouping set number if there is one.
    pub fn finish(self, plan: &HashAggregate) -> SqlResult<Row> {
        let mut row = self.keys;
        for (state, call) in self.states.into_iter().zip(&plan.calls) {
            match plan.phase {
                AggregatePhase::Partial => row.extend(state.accumulator.state()?),
                AggregatePhase::Single | AggregatePhase::Final => row.push(state.finish(call)?),
            }
        }
        row.extend(self.set.map(Datum::Int4));
        Ok(row)
    }
}

fn invalid_chunk() -> SqlError {
    SqlError::internal("invalid chunk of a spilled aggregate group")
}
