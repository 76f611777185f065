//! The groups of an aggregation, and the aggregates of each.

use std::collections::BTreeMap;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_expr::aggregate::Accumulator;
use basalt_plan::logical::AggregateCall;
use basalt_plan::physical::{HashAggregate, Phase};
use basalt_types::Datum;

use super::group_ids::GroupNumbers;
use crate::ExecContext;
use crate::distinct::Firsts;
use crate::external_sort::{Keyed, Order};
use crate::hash_table::KeyTable;
use crate::key::group_key;
use crate::operator::{Row, evaluated};

/// The groups so far, by the bytes of their keys.
#[derive(Default)]
pub struct Groups {
    numbers: KeyTable,
    /// The same for whole batches.
    pub of_batches: GroupNumbers,
    /// The numbers in the order of the keys.
    pub order: BTreeMap<Vec<u8>, usize>,
    /// Those that were not given yet.
    pub all: Vec<Option<Group>>,
}

impl Groups {
    /// The number of the group with this key.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        self.numbers.find(key)
    }

    /// From now on rows are looked at one by one; gives how many bytes that spares.
    pub fn forget_batches(&mut self) -> usize {
        std::mem::take(&mut self.of_batches).memory_bytes()
    }

    /// Takes the group with the first key. The number of its key stays.
    pub fn pop_first(&mut self) -> Option<(Vec<u8>, Group)> {
        let (key, number) = self.order.pop_first()?;
        self.all[number].take().map(|group| (key, group))
    }

    /// The number of the group with this key, which is `new` if there is none.
    pub fn find_or_add(
        &mut self,
        key: &[u8],
        new: impl FnOnce() -> SqlResult<Group>,
    ) -> SqlResult<usize> {
        if let Some(known) = self.numbers.find(key) {
            return Ok(known);
        }
        let group = new()?;
        let number = self.numbers.insert(key);
        self.order.insert(key.to_vec(), number);
        self.all.push(Some(group));
        Ok(number)
    }

    pub fn group(&mut self, number: usize) -> SqlResult<&mut Group> {
        let group = self.all.get_mut(number).and_then(Option::as_mut);
        group.ok_or_else(|| SqlError::internal("a group that is not there"))
    }
}

/// A group: its keys' values and its aggregates.
pub struct Group {
    keys: Row,
    pub states: Vec<State>,
    /// The number of its set, from 1, where there are several.
    set: Option<i32>,
}

/// One aggregate over one group.
pub struct State {
    pub accumulator: Accumulator,
    /// Arguments already seen, for DISTINCT.
    seen: Option<Firsts>,
    /// Arguments with the keys they are ordered by: those of ORDER BY, and with DISTINCT the arguments.
    ordered: Option<Vec<Keyed>>,
    /// Bytes of the accumulator that were counted.
    counted: usize,
}

/// A new group whose memory is counted.
pub fn counted_group(
    plan: &HashAggregate,
    set: usize,
    key: &[u8],
    values: impl Iterator<Item = Datum>,
    context: &ExecContext<'_>,
) -> SqlResult<Group> {
    // The results come behind the keys.
    let mut keys = Vec::with_capacity(plan.keys.len() + plan.calls.len() + 1);
    keys.extend(values);
    context.memory.take_row(&keys)?;
    context.memory.take(2 * key.len() + plan.calls.len() * size_of::<State>())?;
    Ok(new_group(plan, set, keys))
}

pub fn new_group(plan: &HashAggregate, set: usize, keys: Row) -> Group {
    let set = plan.sets.as_ref().map(|_| set as i32 + 1);
    Group { keys, states: plan.calls.iter().map(State::new).collect(), set }
}

/// Whether the rows of an aggregate are kept until the group is whole.
pub fn is_ordered(call: &AggregateCall) -> bool {
    !call.order.is_empty() || (call.distinct && call.aggregate.depends_on_order())
}

impl State {
    fn new(call: &AggregateCall) -> State {
        State {
            accumulator: Accumulator::new(call.aggregate),
            seen: call.distinct.then(Firsts::default),
            ordered: is_ordered(call).then(Vec::new),
            counted: 0,
        }
    }

    /// Adds the state of the same aggregate over other rows.
    fn merge(&mut self, state: &[Datum], context: &ExecContext<'_>) -> SqlResult<()> {
        self.accumulator.merge(state)?;
        self.count_memory(context)
    }

    pub fn count_memory(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let bytes = self.accumulator.memory_bytes();
        if bytes > self.counted {
            context.memory.take(bytes - self.counted)?;
            self.counted = bytes;
        }
        Ok(())
    }

    /// Adds a row; `args` is room for the arguments.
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
        args.reserve_exact(call.args.len());
        for arg in &call.args {
            args.push(arg.eval(row, &context.eval)?);
        }
        let keys = match self.ordered {
            Some(_) => evaluated(call.order.iter().map(|key| &key.expr), row, context)?,
            None => Row::new(),
        };
        if let Some(seen) = &mut self.seen {
            let mut key = Vec::new();
            for (arg, expr) in args.iter().zip(&call.args) {
                group_key(expr.ty(), arg, &mut key)?;
            }
            if !seen.take(key, || [args.as_slice(), &keys].concat(), context)? {
                return Ok(());
            }
        }
        self.keep(call, args, keys, context)
    }

    /// Takes arguments that count, and the keys that they are ordered by.
    fn keep(
        &mut self,
        call: &AggregateCall,
        args: &mut Row,
        mut keys: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(ordered) = &mut self.ordered else {
            self.accumulator.add(args)?;
            return self.count_memory(context);
        };
        if call.distinct {
            keys.extend_from_slice(args);
        }
        context.memory.take_row(args)?;
        context.memory.take_row(&keys)?;
        ordered.push((keys, std::mem::take(args)));
        Ok(())
    }

    /// Takes the arguments that were told apart on the disk.
    fn poll_rest(
        &mut self,
        call: &AggregateCall,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        while let Some(seen) = &mut self.seen {
            let rest = ready!(seen.poll_rest(context))?;
            if rest.is_empty() {
                break;
            }
            for mut args in rest {
                let keys = args.split_off(call.args.len());
                self.keep(call, &mut args, keys, context)?;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn finish(mut self, call: &AggregateCall) -> SqlResult<Datum> {
        if let Some(mut ordered) = self.ordered {
            let distinct = call.args.iter().filter(|_| call.distinct);
            let order = Order::new(&call.order).then(distinct.map(Expr::ty));
            ordered.sort_by(|a, b| order.compare(&a.0, &b.0));
            for (_, args) in ordered {
                self.accumulator.add(&args)?;
            }
        }
        self.accumulator.finish()
    }
}

/// The last value of a row that is a piece of a group: it has the keys and the accumulators. Other pieces end in twice the
/// number of a call for arguments that it has seen, and in one more for those that it keeps in order.
pub const HEAD: i32 = -1;
/// Values or rows in a piece, at most.
const PIECE: usize = 256;

/// What a group is made of, for [`Group::begin`] and [`Group::add_piece`].
pub type Pieces = Box<dyn Iterator<Item = Row>>;

fn pieces(
    mut values: impl Iterator<Item = Datum>,
    count: usize,
    last: usize,
) -> impl Iterator<Item = Row> {
    std::iter::from_fn(move || {
        let mut piece: Row = values.by_ref().take(count).collect();
        let is_over = piece.is_empty();
        piece.push(Datum::Int4(last as i32));
        (!is_over).then_some(piece)
    })
}

/// Values in a row of those that an aggregate keeps in order: keys, then arguments.
fn ordered_widths(call: &AggregateCall) -> (usize, usize) {
    (call.order.len() + if call.distinct { call.args.len() } else { 0 }, call.args.len())
}

impl Group {
    /// Takes the group apart, so that it can be written to the disk.
    pub fn into_pieces(self, plan: &HashAggregate) -> SqlResult<Pieces> {
        let (mut head, mut rest) = (self.keys, Vec::<Pieces>::new());
        for (at, (call, state)) in plan.calls.iter().zip(self.states).enumerate() {
            let State { accumulator, seen, ordered, .. } = state;
            let state = accumulator.state()?;
            head.push(Datum::Int8(state.len() as i64));
            head.extend(state);
            let seen = seen.into_iter().flat_map(Firsts::into_keys);
            rest.push(Box::new(pieces(seen.map(|key| Datum::Bytea(key.into())), PIECE, 2 * at)));
            let ordered = ordered.into_iter().flatten();
            let ordered = ordered.flat_map(|(keys, args)| keys.into_iter().chain(args));
            let (keys, args) = ordered_widths(call);
            rest.push(Box::new(pieces(ordered, PIECE * (keys + args), 2 * at + 1)));
        }
        head.push(Datum::Int4(HEAD));
        Ok(Box::new(std::iter::once(head).chain(rest.into_iter().flatten())))
    }

    /// A group again of which this is the first piece, without its last value; its memory is counted.
    pub fn begin(
        plan: &HashAggregate,
        set: usize,
        key: &[u8],
        head: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<Group> {
        let mut values = head.into_iter();
        let keys = values.by_ref().take(plan.keys.len());
        let mut group = counted_group(plan, set, key, keys, context)?;
        for state in &mut group.states {
            let Some(Datum::Int8(count)) = values.next() else { return Err(no_piece()) };
            let values: Row = values.by_ref().take(count as usize).collect();
            state.merge(&values, context)?;
        }
        Ok(group)
    }

    /// Adds another piece, whose last value was this.
    pub fn add_piece(
        &mut self,
        plan: &HashAggregate,
        last: i32,
        values: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let at = usize::try_from(last / 2).map_err(|_| no_piece())?;
        let (Some(call), Some(state)) = (plan.calls.get(at), self.states.get_mut(at)) else {
            return Err(no_piece());
        };
        if let (0, Some(seen)) = (last % 2, &mut state.seen) {
            for value in values {
                let Datum::Bytea(key) = value else { return Err(no_piece()) };
                seen.add_gone(key.to_vec(), context)?;
            }
            return Ok(());
        }
        let (mut values, (keys, args)) = (values.into_iter(), ordered_widths(call));
        while values.len() > 0 {
            let keys: Row = values.by_ref().take(keys).collect();
            let args: Row = values.by_ref().take(args).collect();
            context.memory.take_row(&args)?;
            context.memory.take_row(&keys)?;
            state.ordered.get_or_insert_default().push((keys, args));
        }
        Ok(())
    }

    /// Ready when more rows may be taken: what is distinct is told apart on the disk where there is no room.
    pub fn poll_room(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        for seen in self.states.iter_mut().filter_map(|state| state.seen.as_mut()) {
            ready!(seen.poll_room(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Takes what was told apart on the disk, once no more rows come.
    pub fn poll_rest(
        &mut self,
        plan: &HashAggregate,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        for (call, state) in plan.calls.iter().zip(&mut self.states) {
            ready!(state.poll_rest(call, context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Bytes written to the disk for what is distinct.
    pub fn disk_bytes(&self) -> u64 {
        self.states.iter().flat_map(|state| &state.seen).map(Firsts::disk_bytes).sum()
    }

    /// Adds a row; `args` is room for the arguments.
    pub fn add(
        &mut self,
        plan: &HashAggregate,
        args: &mut Row,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut at = plan.keys.len();
        for (call, state) in plan.calls.iter().zip(&mut self.states) {
            if plan.phase == Phase::Final {
                let values = call.aggregate.state_types().len();
                state.merge(&row[at..at + values], context)?;
                at += values;
            } else {
                state.add(call, args, row, context)?;
            }
        }
        Ok(())
    }

    pub fn finish(self, plan: &HashAggregate) -> SqlResult<Row> {
        let mut row = self.keys;
        for (state, call) in self.states.into_iter().zip(&plan.calls) {
            match plan.phase {
                Phase::Partial => row.extend(state.accumulator.state()?),
                Phase::Whole | Phase::Final => row.push(state.finish(call)?),
            }
        }
        row.extend(self.set.map(Datum::Int4));
        Ok(row)
    }
}

fn no_piece() -> SqlError {
    SqlError::internal("what is no piece of a group")
}
