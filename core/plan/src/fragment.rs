//! Query fragments, which each replica set executes on its own rows. A fragment is one table scan
//! followed by a pipeline of steps.
//!
//! ```text
//!   SELECT city, count(*) FROM t WHERE age > $1 GROUP BY city
//!
//!   each replica set    scan t, age > 30 ─► partial aggregate
//!   coordinator         ─► gather ─► final aggregate ─► …
//! ```
//!
//! A fragment needs neither parameters nor a session, because their values are inlined as constants
//! before it is sent. Its wire format is:
//!
//! ```text
//! table     id varint, version varint
//! access    u8: 1 full scan · 2 primary key range · 3 index, with its position as varint;
//!           then the range
//! range     list<expr> equal, list<expr> among, option<bound> lower, option<bound> upper,
//!           bool not NULL; a bound is an expr and a bool for inclusive
//! filter    option<expr>
//! columns   list<varint>
//! steps     list: u8 tag, then the variant's fields in order
//! ```

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, TableId, Wire};
use basalt_expr::codec::{read_type, write_type};
use basalt_expr::{Expr, aggregate};
use basalt_types::SqlType;
use basalt_types::schema::{ColumnIndex, TableRef};
use bytes::Bytes;

use super::logical::{AggregateCall, SortKey};
use super::lower::layout_of;
use super::physical::{
    Access, AggregatePhase, BoundExpr, Buckets, HashAggregate, Physical, RangeExprs, TableScan,
    TopN,
};

/// A table scan and a pipeline of steps that a replica set executes on its own rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Fragment {
    pub scan: TableScan,
    pub steps: Vec<FragmentStep>,
}

/// One step of a fragment, applied to the output of the previous step.
#[derive(Clone, Debug, PartialEq)]
pub enum FragmentStep {
    Filter(Expr),
    Project(Vec<Expr>),
    /// A partial aggregation. It outputs each group's keys, then its aggregate states.
    Aggregate {
        keys: Vec<Expr>,
        calls: Vec<AggregateCall>,
    },
    /// A top-N sort.
    TopN {
        keys: Vec<SortKey>,
        top: TopN,
    },
    Limit(Expr),
    /// Duplicate elimination on these (position, type) columns.
    Distinct(Vec<(usize, SqlType)>),
}

impl Fragment {
    /// Returns the types of the output columns.
    pub fn types(&self) -> Vec<SqlType> {
        let column = |at: &ColumnIndex| self.scan.table.columns[usize::from(*at)].ty;
        let scanned = self.scan.columns.iter().map(column).collect();
        self.steps.iter().fold(scanned, |types, step| match step {
            FragmentStep::Project(exprs) => exprs.iter().map(Expr::ty).collect(),
            FragmentStep::Aggregate { keys, calls } => {
                let states = calls.iter().flat_map(|call| call.aggregate.state_types());
                keys.iter().map(Expr::ty).chain(states).collect()
            }
            FragmentStep::Filter(_)
            | FragmentStep::TopN { .. }
            | FragmentStep::Limit(_)
            | FragmentStep::Distinct(_) => types,
        })
    }

    /// Converts the fragment to an executable plan.
    pub fn into_physical(self) -> Physical {
        self.steps.into_iter().fold(Physical::Scan(self.scan), |input, step| {
            let input = Box::new(input);
            match step {
                FragmentStep::Filter(condition) => Physical::Filter { input, condition },
                FragmentStep::Project(exprs) => Physical::Project { input, exprs },
                FragmentStep::Aggregate { keys, calls } => {
                    let phase = AggregatePhase::Partial;
                    Physical::Aggregate(HashAggregate { input, keys, calls, phase, sets: None })
                }
                FragmentStep::TopN { keys, top } => Physical::Sort { input, keys, top: Some(top) },
                FragmentStep::Limit(limit) => {
                    Physical::Limit { input, limit: Some(limit), offset: None }
                }
                FragmentStep::Distinct(columns) => Physical::Distinct { input, columns },
            }
        })
    }

    /// Calls `rewrite` on every expression, so that the caller can inline parameters and session
    /// values.
    ///
    /// # Errors
    /// The first error from `rewrite`.
    pub fn try_rewrite_exprs<E>(
        &mut self,
        mut rewrite: impl FnMut(&mut Expr) -> Result<(), E>,
    ) -> Result<(), E> {
        for expr in self.scan.exprs_mut() {
            rewrite(expr)?;
        }
        for expr in self.steps.iter_mut().flat_map(FragmentStep::exprs_mut) {
            rewrite(expr)?;
        }
        Ok(())
    }

    pub fn to_bytes(&self) -> Bytes {
        let TableScan { table, access, filter, columns, .. } = &self.scan;
        let mut w = Writer::new();
        table.id.write(&mut w);
        table.version.write(&mut w);
        write_access(access, &mut w);
        w.option(filter.as_ref(), |w, filter| filter.encode(w));
        columns.write(&mut w);
        w.list(&self.steps, |w, step| step.write(w));
        w.into_bytes()
    }

    /// Returns the table that the encoded fragment `bytes` scans, or `None` if it is malformed.
    pub fn table_of(bytes: &Bytes) -> Option<TableId> {
        Wire::read(&mut Reader::new(bytes.clone(), "query fragment")).ok()
    }

    /// Decodes the output of [`Fragment::to_bytes`]. `find` looks up the table by id and version.
    /// Returns `None` if it finds no table.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or refer to a column or index that the table does not have.
    pub fn from_bytes(
        bytes: Bytes,
        find: impl FnOnce(TableId, CatalogVersion) -> Option<TableRef>,
    ) -> CodecResult<Option<Fragment>> {
        let mut r = Reader::new(bytes, "query fragment");
        let (id, version) = Wire::read(&mut r)?;
        let access = read_access(&mut r)?;
        let filter = r.option(Expr::decode)?;
        let columns: Vec<ColumnIndex> = Wire::read(&mut r)?;
        let steps = r.list(FragmentStep::read)?;
        r.finish()?;
        let Some(table) = find(id, version) else { return Ok(None) };
        let has_index = match access {
            Access::Index { index, .. } => index < table.indexes.len(),
            _ => true,
        };
        let has_columns = columns.iter().all(|at| usize::from(*at) < table.columns.len());
        if !has_index || !has_columns {
            let reason = "unknown column or index";
            return Err(CodecError::Invalid { subject: "query fragment", reason });
        }
        let (layout, alias) = (layout_of(&table), table.name.clone());
        let (enforced, sees_own_writes, skips_locked) = (Vec::new(), false, false);
        let scan = TableScan {
            table,
            layout,
            alias,
            access,
            filter,
            columns,
            enforced,
            sees_own_writes,
            skips_locked,
        };
        Ok(Some(Fragment { scan, steps }))
    }
}

impl TableScan {
    /// Returns all expressions that are evaluated, omitting those kept only for EXPLAIN.
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let of_access = match &mut self.access {
            Access::Get { keys } => keys.iter_mut().flatten().collect(),
            Access::KeyRange { range, buckets } | Access::Index { range, buckets, .. } => {
                let mut exprs = range.exprs_mut();
                if let Buckets::One(values) = buckets {
                    exprs.extend(values);
                }
                exprs
            }
            Access::Full => Vec::new(),
        };
        of_access.into_iter().chain(&mut self.filter).collect()
    }
}

impl RangeExprs {
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let limits = self.lower.iter_mut().chain(&mut self.upper).map(|limit| &mut limit.value);
        self.equal.iter_mut().chain(&mut self.in_list).chain(limits).collect()
    }
}

impl FragmentStep {
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            FragmentStep::Filter(expr) | FragmentStep::Limit(expr) => vec![expr],
            FragmentStep::Project(exprs) => exprs.iter_mut().collect(),
            FragmentStep::Aggregate { keys, calls } => {
                keys.iter_mut().chain(calls.iter_mut().flat_map(AggregateCall::exprs_mut)).collect()
            }
            FragmentStep::TopN { keys, top } => {
                let keys = keys.iter_mut().map(|key| &mut key.expr);
                keys.chain([&mut top.limit]).chain(&mut top.offset).collect()
            }
            FragmentStep::Distinct(_) => Vec::new(),
        }
    }

    fn write(&self, w: &mut Writer) {
        match self {
            FragmentStep::Filter(condition) => {
                w.u8(1);
                condition.encode(w);
            }
            FragmentStep::Project(exprs) => {
                w.u8(2);
                write_exprs(exprs, w);
            }
            FragmentStep::Aggregate { keys, calls } => {
                w.u8(3);
                write_exprs(keys, w);
                w.list(calls, |w, call| {
                    w.u32(call.aggregate.oid);
                    write_exprs(&call.args, w);
                    w.option(call.filter.as_ref(), |w, filter| filter.encode(w));
                });
            }
            FragmentStep::TopN { keys, top } => {
                w.u8(4);
                w.list(keys, |w, key| {
                    key.expr.encode(w);
                    w.bool(key.descending);
                    w.bool(key.nulls_first);
                });
                top.limit.encode(w);
                w.option(top.offset.as_ref(), |w, offset| offset.encode(w));
            }
            FragmentStep::Limit(limit) => {
                w.u8(5);
                limit.encode(w);
            }
            FragmentStep::Distinct(columns) => {
                w.u8(6);
                w.list(columns, |w, (at, ty)| {
                    w.varint(*at as u64);
                    write_type(w, *ty);
                });
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<FragmentStep> {
        Ok(match r.u8()? {
            1 => FragmentStep::Filter(Expr::decode(r)?),
            2 => FragmentStep::Project(r.list(Expr::decode)?),
            3 => FragmentStep::Aggregate { keys: r.list(Expr::decode)?, calls: r.list(read_call)? },
            4 => {
                let key = |r: &mut Reader| {
                    let (expr, descending) = (Expr::decode(r)?, r.bool()?);
                    Ok(SortKey { expr, descending, nulls_first: r.bool()? })
                };
                let keys = r.list(key)?;
                let (limit, offset) = (Expr::decode(r)?, r.option(Expr::decode)?);
                FragmentStep::TopN { keys, top: TopN { limit, offset } }
            }
            5 => FragmentStep::Limit(Expr::decode(r)?),
            6 => FragmentStep::Distinct(r.list(|r| Ok((r.varint_as()?, read_type(r)?)))?),
            tag => return r.unknown_tag(tag),
        })
    }
}

fn read_call(r: &mut Reader) -> CodecResult<AggregateCall> {
    let oid = r.u32()?;
    let Some(aggregate) = aggregate::by_oid(oid) else { return r.unknown_tag(oid) };
    let (args, filter) = (r.list(Expr::decode)?, r.option(Expr::decode)?);
    Ok(AggregateCall { aggregate, args, distinct: false, filter, order: Vec::new() })
}

fn write_exprs(exprs: &[Expr], w: &mut Writer) {
    w.list(exprs, |w, expr| expr.encode(w));
}

fn write_access(access: &Access, w: &mut Writer) {
    match access {
        Access::KeyRange { range, .. } => {
            w.u8(2);
            write_range(range, w);
        }
        Access::Index { index, range, .. } => {
            w.u8(3);
            w.varint(*index as u64);
            write_range(range, w);
        }
        Access::Full | Access::Get { .. } => w.u8(1),
    }
}

fn read_access(r: &mut Reader) -> CodecResult<Access> {
    Ok(match r.u8()? {
        1 => Access::Full,
        2 => Access::KeyRange { range: read_range(r)?, buckets: Buckets::All },
        3 => Access::Index { index: r.varint_as()?, range: read_range(r)?, buckets: Buckets::All },
        tag => return r.unknown_tag(tag),
    })
}

fn write_range(range: &RangeExprs, w: &mut Writer) {
    write_exprs(&range.equal, w);
    write_exprs(&range.in_list, w);
    for limit in [&range.lower, &range.upper] {
        w.option(limit.as_ref(), |w, limit| {
            limit.value.encode(w);
            w.bool(limit.inclusive);
        });
    }
    w.bool(range.is_not_null);
}

fn read_range(r: &mut Reader) -> CodecResult<RangeExprs> {
    let limit = |r: &mut Reader| Ok(BoundExpr { value: Expr::decode(r)?, inclusive: r.bool()? });
    let (equal, in_list) = (r.list(Expr::decode)?, r.list(Expr::decode)?);
    let (lower, upper) = (r.option(limit)?, r.option(limit)?);
    Ok(RangeExprs { equal, in_list, lower, upper, is_not_null: r.bool()? })
}
