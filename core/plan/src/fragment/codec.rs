//! The binary encoding of the plan nodes that a fragment may contain.
//!
//! A struct is encoded as its listed fields, and an enum as a tag byte followed by the variant's
//! fields. Fields that can be derived from a table's definition are not sent.

use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, CatalogVersion, TableId, Wire};
use basalt_expr::Entry;
use basalt_expr::window::WindowFunction;
use basalt_expr::{Aggregate, Expr, aggregate};
use basalt_parser::Exclusion;
use basalt_types::SqlType;
use basalt_types::schema::{Deferral, TableRef};

use crate::foreign_key::{FkAction, FkConstraint, FkTable, ForeignKeyPlan};
use crate::logical::{
    AggregateCall, CorrelatedParam, JoinKind, MarkKind, Series, SetKind, SortKey,
};
use crate::loose_bounds::PatternSyntax;
use crate::lower::layout_of;
use crate::physical::{
    Access, AggregatePhase, Buckets, DependentJoin, HashAggregate, HashFallback, HashJoin,
    MarkJoin, Motion, MotionKind, NestedLoop, Physical, PhysicalProjectSet, Receive, TableScan,
    TopN,
};
use crate::row_security::{CheckedRow, PolicyCheck, PolicyTest};
use crate::spans::{BoundExpr, KeyValues, Refinement, Span};
use crate::window::{Frame, FrameBound, FrameOffset, FrameUnit, WindowCall, WindowKind, Windows};
use crate::{
    Arbiter, Arbiters, CheckKind, ConflictUpdate, Delete, Insert, OnConflict, Plan, RowCheckStep,
    Update,
};

/// The maximum depth of a fragment's plan. Decoding recurses once per level.
pub const PLAN_DEPTH_MAX: usize = 512;

const QUERY: u8 = 1;

/// The state of encoding one fragment.
pub struct Encoder<'a> {
    pub w: Writer,
    pub tables: Vec<(TableId, CatalogVersion)>,
    /// The motions that feed the fragment, in the order of its inputs.
    inputs: Vec<&'a Motion>,
    bind: &'a mut dyn FnMut(&mut Expr),
}

impl<'a> Encoder<'a> {
    /// Creates an encoder for `format` that passes a copy of each expression through `bind`.
    pub fn new(
        format: basalt_base::codec::FormatVersion,
        inputs: Vec<&'a Motion>,
        bind: &'a mut dyn FnMut(&mut Expr),
    ) -> Encoder<'a> {
        Encoder { w: basalt_base::format::begin_format(format), tables: Vec::new(), inputs, bind }
    }

    /// Encodes `plan` as a [`Plan::Query`].
    pub fn put_query(&mut self, plan: &Physical) {
        self.w.u8(QUERY);
        plan.put(self);
    }
}

/// The state of decoding one fragment.
pub struct Decoder<'a> {
    pub r: Reader,
    tables: &'a [TableRef],
    depth: usize,
}

impl<'a> Decoder<'a> {
    pub fn new(r: Reader, tables: &'a [TableRef]) -> Decoder<'a> {
        Decoder { r, tables, depth: 0 }
    }
}

/// A part of a plan that can be sent to another instance.
pub trait Code: Sized {
    fn put(&self, e: &mut Encoder<'_>);
    fn get(d: &mut Decoder<'_>) -> CodecResult<Self>;
}

/// Implements [`Code`] for types whose [`Wire`] encoding suffices.
macro_rules! code_wire {
    ($($name:ty),*) => {$(
        impl Code for $name {
            fn put(&self, e: &mut Encoder<'_>) {
                Wire::write(self, &mut e.w);
            }
            fn get(d: &mut Decoder<'_>) -> CodecResult<Self> {
                Wire::read(&mut d.r)
            }
        }
    )*};
}

/// Implements [`Code`] for a struct. The fields after the semicolon are computed when decoding, and
/// the condition after `if` must hold for the decoded fields.
macro_rules! code_struct {
    ($name:ident { $($field:ident),* $(; $($derived:ident = $value:expr),*)? } $(if $check:ident)?) => {
        impl Code for $name {
            fn put(&self, e: &mut Encoder<'_>) {
                $(self.$field.put(e);)*
            }
            fn get(d: &mut Decoder<'_>) -> CodecResult<Self> {
                $(let $field = Code::get(d)?;)*
                $($(let $derived = $value;)*)?
                let decoded = $name { $($field,)* $($($derived,)*)? };
                $(if !$check(&decoded) {
                    return d.r.invalid("reference to an unknown table, column or index");
                })?
                Ok(decoded)
            }
        }
    };
}

/// Implements [`Code`] for an enum. The function after `else` encodes the unlisted variants. A
/// variant with `since` exists only from that format on.
macro_rules! code_enum {
    ($name:ident {
        $($tag:literal $(since $since:literal)? = $variant:ident $({ $($field:ident),* })? $(($one:ident))?,)*
    } $(else $other:ident)?) => {
        impl Code for $name {
            fn put(&self, e: &mut Encoder<'_>) {
                match self {
                    $($name::$variant $({ $($field),* })? $(($one))? => {
                        $(e.w.require(basalt_base::codec::FormatVersion($since));)?
                        e.w.u8($tag);
                        $($($field.put(e);)*)?
                        $($one.put(e);)?
                    })*
                    $(_ => $other(self, e),)?
                }
            }
            fn get(d: &mut Decoder<'_>) -> CodecResult<Self> {
                Ok(match d.r.u8()? {
                    $($tag $(if d.r.format() >= basalt_base::codec::FormatVersion($since))? => {
                        $($(let $field = Code::get(d)?;)*)?
                        $(let $one = Code::get(d)?;)?
                        $name::$variant $({ $($field),* })? $(($one))?
                    })*
                    tag => return d.r.unknown_tag(tag),
                })
            }
        }
    };
}

code_wire!(bool, u16, u32, BucketId, String, SqlType);

impl Code for usize {
    fn put(&self, e: &mut Encoder<'_>) {
        e.w.varint(*self as u64);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<usize> {
        d.r.varint_as()
    }
}

impl<T: Code> Code for Vec<T> {
    fn put(&self, e: &mut Encoder<'_>) {
        self.len().put(e);
        self.iter().for_each(|item| item.put(e));
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Vec<T>> {
        let count = usize::get(d)?;
        if count > d.r.remaining() {
            return d.r.invalid("list is truncated");
        }
        (0..count).map(|_| T::get(d)).collect()
    }
}

impl<T: Code> Code for Option<T> {
    fn put(&self, e: &mut Encoder<'_>) {
        e.w.bool(self.is_some());
        self.iter().for_each(|value| value.put(e));
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Option<T>> {
        d.r.bool()?.then(|| T::get(d)).transpose()
    }
}

impl<A: Code, B: Code> Code for (A, B) {
    fn put(&self, e: &mut Encoder<'_>) {
        self.0.put(e);
        self.1.put(e);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<(A, B)> {
        Ok((A::get(d)?, B::get(d)?))
    }
}

impl Code for Expr {
    fn put(&self, e: &mut Encoder<'_>) {
        let mut bound = self.clone();
        (e.bind)(&mut bound);
        bound.encode(&mut e.w);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Expr> {
        Expr::decode(&mut d.r)
    }
}

impl Code for TableRef {
    fn put(&self, e: &mut Encoder<'_>) {
        let table = (self.id, self.version);
        if !e.tables.contains(&table) {
            e.tables.push(table);
        }
        e.tables.iter().take_while(|known| **known != table).count().put(e);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<TableRef> {
        let at = usize::get(d)?;
        d.tables.get(at).map_or_else(|| d.r.invalid("unknown table"), |table| Ok(table.clone()))
    }
}

impl Code for Entry<Aggregate> {
    fn put(&self, e: &mut Encoder<'_>) {
        e.w.u32(self.oid);
        Wire::write(&self.input, &mut e.w);
    }
    fn get(d: &mut Decoder<'_>) -> CodecResult<Entry<Aggregate>> {
        let oid = d.r.u32()?;
        let found = match <Option<SqlType> as Wire>::read(&mut d.r)? {
            Some(input) => aggregate::by_oid(oid).and_then(|entry| entry.specialize(input)),
            None => aggregate::by_oid(oid)
                .filter(|entry| !entry.result.is_polymorphic())
                .map(Entry::Listed),
        };
        found.map_or_else(|| d.r.unknown_tag(oid), Ok)
    }
}

impl<T: Code> Code for Box<T> {
    fn put(&self, e: &mut Encoder<'_>) {
        T::put(self, e);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Box<T>> {
        if d.depth == PLAN_DEPTH_MAX {
            return d.r.invalid("plan is too deep");
        }
        d.depth += 1;
        let plan = T::get(d)?;
        d.depth -= 1;
        Ok(Box::new(plan))
    }
}

impl Code for Arc<ForeignKeyPlan> {
    fn put(&self, e: &mut Encoder<'_>) {
        ForeignKeyPlan::put(self, e);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Arc<ForeignKeyPlan>> {
        ForeignKeyPlan::get(d).map(Arc::new)
    }
}

/// Encodes a node that has no tag of its own. That is only valid for a motion, which becomes a
/// `Receive` node.
fn put_input(plan: &Physical, e: &mut Encoder<'_>) {
    let Physical::Motion(motion) = plan else {
        unreachable!("the planner keeps this node on the coordinator: {plan:?}");
    };
    let input = e.inputs.iter().position(|input| std::ptr::eq(*input, motion));
    let input = input.expect("the motion feeds the fragment");
    Physical::Receive(Receive { input, types: motion.input.output_types() }).put(e);
}

fn put_unsupported(plan: &Plan, _: &mut Encoder<'_>) {
    unreachable!("the planner keeps this statement on the coordinator: {plan:?}");
}

fn fits_table(scan: &TableScan) -> bool {
    let has_index = match scan.access {
        Access::Index { index, .. }
        | Access::Inverted { index, .. }
        | Access::Nearest { index, .. } => index < scan.table.indexes.len(),
        _ => true,
    };
    has_index && scan.columns.iter().all(|at| usize::from(*at) < scan.table.columns.len())
}

fn has_tables(plan: &ForeignKeyPlan) -> bool {
    plan.keys.iter().all(|key| key.child.max(key.parent) < plan.tables.len())
}

/// Returns the layout of the rows of `table`, and fixes the type of that decoded field.
fn table_layout(table: &TableRef) -> Arc<basalt_types::RowLayout> {
    layout_of(table)
}

code_enum!(Plan {
    1 = Query(plan),
    2 = Insert(plan),
    3 = Update(plan),
    4 = Delete(plan),
} else put_unsupported);

code_enum!(Physical {
    1 = Scan(scan),
    2 = Series(series),
    3 = Values { rows },
    4 = Filter { input, condition },
    5 = Project { input, exprs },
    6 = HashJoin(join),
    7 = NestedLoop(join),
    8 = DependentJoin(join),
    9 = Mark(mark),
    10 = ProjectSet(expand),
    11 = Aggregate(node),
    12 = Window { input, windows },
    13 = Distinct { input, columns, rows },
    14 = Sort { input, keys, top },
    15 = Limit { input, limit, offset },
    16 = Append { left, right },
    17 = SetOperation { kind, all, left, right, types },
    18 = Receive(receive),
} else put_input);

code_struct!(TableScan {
    table, access, filter, columns, is_index_only, is_ordered;
    layout = table_layout(&table),
    alias = String::new(),
    enforced = Vec::new(),
    claim_mode = None,
    estimate = Default::default(),
    table_rows = 0.0,
    partition = None,
    is_paged = false
} if fits_table);
code_enum!(Access {
    1 = Get { keys },
    2 = KeyRange { spans, buckets },
    3 = Index { index, spans, buckets },
    4 = Full,
    110 = Inverted { index, conditions, buckets },
    111 since 4 = Nearest { index, distance, top, buckets },
});
code_enum!(Buckets { 1 = All, 2 = One(values), 3 = PerValue, 4 = FromGlobalIndex, 5 = Listed(buckets), 6 = InKeyOrder, });
code_struct!(Span { prefix, lower, upper, pattern, syntax, is_not_null, refinement });
code_struct!(Refinement { span, ranges_max });
code_enum!(PatternSyntax { 0 = Like, 1 = ILike, 2 = Regex, 3 = Literal, 4 = Subnet, });
code_enum!(KeyValues { 1 = AnyOf(values), 2 = NotDistinct(value), });
code_struct!(BoundExpr { value, inclusive });
code_struct!(Series { start, stop, step, ty });
code_struct!(Receive { input, types });
code_enum!(MotionKind { 1 = Gather, 2 = Broadcast, 3 = Repartition(key), });

code_enum!(JoinKind { 1 = Inner, 2 = Left, 3 = Full, 4 = Semi, 5 = Anti, });
code_struct!(HashJoin {
    kind,
    left,
    right,
    left_keys,
    right_keys,
    left_width,
    right_width,
    condition,
    keeps_table;
    rows = 0.0
});
code_struct!(NestedLoop { kind, left, right, left_width, right_width, condition; rows = 0.0 });
code_struct!(DependentJoin {
    kind, left, right, arguments, left_width, right_width, condition, fallback;
    is_volatile = true,
    rows = 0.0
});
code_struct!(HashFallback { lookups, join });
code_struct!(MarkJoin { input, subquery, kind, arguments, guard, column, is_volatile });
code_enum!(MarkKind { 1 = In { keys, matches }, 2 = Scalar, 3 = Exists, });
code_struct!(CorrelatedParam { param, value });
code_struct!(PhysicalProjectSet { input, arrays, with_ordinality, keeps_empty });
code_enum!(SetKind { 1 = Union, 2 = Intersect, 3 = Except, });
code_struct!(SortKey { expr, descending, nulls_first });
code_struct!(TopN { limit, offset; alternative = None });

impl Code for crate::GroupingSet {
    fn put(&self, e: &mut Encoder<'_>) {
        self.keys().collect::<Vec<usize>>().put(e);
    }
    fn get(d: &mut Decoder<'_>) -> CodecResult<Self> {
        let keys = Vec::<usize>::get(d)?;
        if keys.iter().any(|key| *key > usize::from(u16::MAX)) {
            return d.r.invalid("grouping set with an unknown key");
        }
        Ok(keys.into_iter().collect())
    }
}

code_struct!(HashAggregate { input, keys, calls, phase, sets; rows = 0.0 });
code_enum!(AggregatePhase { 1 = Single, 2 = Partial, 3 = Final, });
code_struct!(AggregateCall { aggregate, args, distinct, filter, order });
code_struct!(Windows { partition, order, calls });
code_struct!(WindowCall { kind, args, filter, frame, ty });
code_enum!(WindowKind { 1 = Function(function), 2 = Aggregate(aggregate), 3 = UserAggregate, });
code_enum!(WindowFunction {
    1 = RowNumber,
    2 = Rank,
    3 = DenseRank,
    4 = PercentRank,
    5 = CumeDist,
    6 = Ntile,
    7 = Lag,
    8 = Lead,
    9 = FirstValue,
    10 = LastValue,
    11 = NthValue,
});
code_struct!(Frame { unit, start, end, exclusion });
code_enum!(FrameUnit { 1 = Rows, 2 = Range, 3 = Groups, });
code_enum!(FrameBound { 1 = Unbounded, 2 = Current, 3 = Offset(offset), });
code_struct!(FrameOffset { distance, follows, limit });
code_enum!(Exclusion { 1 = Nothing, 2 = CurrentRow, 3 = Group, 4 = Ties, });

// A statement with row queries sees its own writes, and so is never a fragment.
code_struct!(Insert { table, source, on_conflict, checks, policies, returning; layout = table_layout(&table), returning_query = None });
code_struct!(Update { table, source, assignments, checks, policies, returning; layout = table_layout(&table), returning_query = None });
code_struct!(Delete { table, source, returning; layout = table_layout(&table), returning_query = None });
code_enum!(OnConflict { 1 = Error, 2 = Nothing(arbiter), 3 = Update(update), });
code_struct!(ConflictUpdate { arbiters, assignments, condition; query = None });
code_enum!(Arbiter { 1 = PrimaryKey, 2 = Index(at), });
code_enum!(CheckKind { 1 = Constraint, 3 = Partition, });
code_struct!(PolicyCheck { row, violation, test });
code_enum!(CheckedRow { 1 = Inserted, 2 = Updated, 3 = ToUpdate, 4 = ToDelete, 5 = Written, });

impl Code for Arbiters {
    fn put(&self, e: &mut Encoder<'_>) {
        assert!(!self.has_several(), "the coordinator runs a statement with several arbiters");
        self.iter().next().expect("ON CONFLICT has an arbiter").put(e);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Self> {
        match Arbiters::checked(Code::get(d)?) {
            Some(arbiters) => Ok(arbiters),
            None => d.r.invalid("position of an index"),
        }
    }
}

impl Code for PolicyTest<Physical> {
    fn put(&self, e: &mut Encoder<'_>) {
        let PolicyTest::Condition(condition) = self else {
            unreachable!("a policy with a query makes its statement procedural");
        };
        condition.put(e);
    }

    fn get(d: &mut Decoder<'_>) -> CodecResult<Self> {
        Code::get(d).map(PolicyTest::Condition)
    }
}

code_struct!(RowCheckStep { kind, generates, name, domain, condition });

code_struct!(ForeignKeyPlan { tables, keys; moves_children = false, omits_rechecks = false } if has_tables);
code_struct!(FkTable { table, checks; layout = table_layout(&table) });
code_struct!(FkConstraint {
    name, child, parent, columns, referenced, arbiter, match_full, is_validated, may_lose_parents,
    on_delete, on_update, children, finds_by_key, oid;
    deferral = Deferral::NotDeferrable, partitions = None, child_root = None
});
code_enum!(FkAction { 1 = NoAction, 2 = Restrict, 3 = Cascade, 4 = Set(assignments), });
