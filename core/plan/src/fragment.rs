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
    Access, Buckets, HashAggregate, Limit, Phase, Physical, RangeExprs, TableScan, Top,
};

/// A table scan and a pipeline of steps that a replica set executes on its own rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    pub scan: TableScan,
    pub steps: Vec<Step>,
}

/// One step of a fragment, applied to the output of the previous step.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Filter(Expr),
    Project(Vec<Expr>),
    /// A partial aggregation. It outputs each group's keys, then its aggregate states.
    Aggregate {
        keys: Vec<Expr>,
        calls: Vec<AggregateCall>,
    },
    /// A top-N sort.
    Top {
        keys: Vec<SortKey>,
        top: Top,
    },
    Limit(Expr),
    /// Duplicate elimination on these (position, type) columns.
    Distinct(Vec<(usize, SqlType)>),
}

impl Part {
    /// Returns the types of the output columns.
    pub fn types(&self) -> Vec<SqlType> {
        let column = |at: &ColumnIndex| self.scan.table.columns[usize::from(*at)].ty;
        let scanned = self.scan.columns.iter().map(column).collect();
        self.steps.iter().fold(scanned, |types, step| match step {
            Step::Project(exprs) => exprs.iter().map(Expr::ty).collect(),
            Step::Aggregate { keys, calls } => {
                let states = calls.iter().flat_map(|call| call.aggregate.state_types());
                keys.iter().map(Expr::ty).chain(states).collect()
            }
            Step::Filter(_) | Step::Top { .. } | Step::Limit(_) | Step::Distinct(_) => types,
        })
    }

    /// Converts the fragment to an executable plan.
    pub fn into_physical(self) -> Physical {
        self.steps.into_iter().fold(Physical::Scan(self.scan), |input, step| {
            let input = Box::new(input);
            match step {
                Step::Filter(condition) => Physical::Filter { input, condition },
                Step::Project(exprs) => Physical::Project { input, exprs },
                Step::Aggregate { keys, calls } => {
                    let phase = Phase::Partial;
                    Physical::Aggregate(HashAggregate { input, keys, calls, phase, sets: None })
                }
                Step::Top { keys, top } => Physical::Sort { input, keys, top: Some(top) },
                Step::Limit(limit) => Physical::Limit { input, limit: Some(limit), offset: None },
                Step::Distinct(columns) => Physical::Distinct { input, columns },
            }
        })
    }

    /// Calls `rewrite` on every expression, so that the caller can inline parameters and session
    /// values.
    ///
    /// # Errors
    /// The first error from `rewrite`.
    pub fn close<E>(&mut self, mut close: impl FnMut(&mut Expr) -> Result<(), E>) -> Result<(), E> {
        for expr in self.scan.exprs_mut() {
            close(expr)?;
        }
        for expr in self.steps.iter_mut().flat_map(Step::exprs_mut) {
            close(expr)?;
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

    /// Decodes the output of [`Fragment::to_bytes`]. `find` looks up the table by id and version.
    /// Returns `None` if it finds no table.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or refer to a column or index that the table does not have.
    pub fn from_bytes(
        bytes: Bytes,
        find: impl FnOnce(TableId, CatalogVersion) -> Option<TableRef>,
    ) -> CodecResult<Option<Part>> {
        let mut r = Reader::new(bytes, "query fragment");
        let (id, version) = Wire::read(&mut r)?;
        let access = read_access(&mut r)?;
        let filter = r.option(Expr::decode)?;
        let columns: Vec<ColumnIndex> = Wire::read(&mut r)?;
        let steps = r.list(Step::read)?;
        r.finish()?;
        let Some(table) = find(id, version) else { return Ok(None) };
        let has_index = match access {
            Access::Index { index, .. } => index < table.indexes.len(),
            _ => true,
        };
        let has_columns = columns.iter().all(|at| usize::from(*at) < table.columns.len());
        if !has_index || !has_columns {
            let why = "unknown column or index";
            return Err(CodecError::Invalid { what: "query fragment", why });
        }
        let (layout, alias) = (layout_of(&table), table.name.clone());
        let (ensured, skips_locked) = (Vec::new(), false);
        let scan =
            TableScan { table, layout, alias, access, filter, columns, ensured, skips_locked };
        Ok(Some(Part { scan, steps }))
    }
}

impl TableScan {
    /// Returns all expressions that are evaluated, omitting those kept only for EXPLAIN.
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let of_access = match &mut self.access {
            Access::Get { keys } => keys.iter_mut().flatten().collect(),
            Access::KeyRange { range, buckets } => {
                let mut exprs = range.exprs_mut();
                if let Buckets::One(values) = buckets {
                    exprs.extend(values);
                }
                exprs
            }
            Access::Index { range, .. } => range.exprs_mut(),
            Access::Full => Vec::new(),
        };
        of_access.into_iter().chain(&mut self.filter).collect()
    }
}

impl RangeExprs {
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let limits = self.lower.iter_mut().chain(&mut self.upper).map(|limit| &mut limit.value);
        self.equal.iter_mut().chain(&mut self.among).chain(limits).collect()
    }
}

impl Step {
    fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            Step::Filter(expr) | Step::Limit(expr) => vec![expr],
            Step::Project(exprs) => exprs.iter_mut().collect(),
            Step::Aggregate { keys, calls } => {
                keys.iter_mut().chain(calls.iter_mut().flat_map(AggregateCall::exprs_mut)).collect()
            }
            Step::Top { keys, top } => {
                let keys = keys.iter_mut().map(|key| &mut key.expr);
                keys.chain([&mut top.limit]).chain(&mut top.offset).collect()
            }
            Step::Distinct(_) => Vec::new(),
        }
    }

    fn write(&self, w: &mut Writer) {
        match self {
            Step::Filter(condition) => {
                w.u8(1);
                condition.encode(w);
            }
            Step::Project(exprs) => {
                w.u8(2);
                write_exprs(exprs, w);
            }
            Step::Aggregate { keys, calls } => {
                w.u8(3);
                write_exprs(keys, w);
                w.list(calls, |w, call| {
                    w.u32(call.aggregate.oid);
                    write_exprs(&call.args, w);
                    w.option(call.filter.as_ref(), |w, filter| filter.encode(w));
                });
            }
            Step::Top { keys, top } => {
                w.u8(4);
                w.list(keys, |w, key| {
                    key.expr.encode(w);
                    w.bool(key.descending);
                    w.bool(key.nulls_first);
                });
                top.limit.encode(w);
                w.option(top.offset.as_ref(), |w, offset| offset.encode(w));
            }
            Step::Limit(limit) => {
                w.u8(5);
                limit.encode(w);
            }
            Step::Distinct(columns) => {
                w.u8(6);
                w.list(columns, |w, (at, ty)| {
                    w.varint(*at as u64);
                    write_type(w, *ty);
                });
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Step> {
        Ok(match r.u8()? {
            1 => Step::Filter(Expr::decode(r)?),
            2 => Step::Project(r.list(Expr::decode)?),
            3 => Step::Aggregate { keys: r.list(Expr::decode)?, calls: r.list(read_call)? },
            4 => {
                let key = |r: &mut Reader| {
                    let (expr, descending) = (Expr::decode(r)?, r.bool()?);
                    Ok(SortKey { expr, descending, nulls_first: r.bool()? })
                };
                let keys = r.list(key)?;
                let (limit, offset) = (Expr::decode(r)?, r.option(Expr::decode)?);
                Step::Top { keys, top: Top { limit, offset } }
            }
            5 => Step::Limit(Expr::decode(r)?),
            6 => Step::Distinct(r.list(|r| Ok((r.varint_as()?, read_type(r)?)))?),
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
        Access::Index { index, range } => {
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
        3 => Access::Index { index: r.varint_as()?, range: read_range(r)? },
        tag => return r.unknown_tag(tag),
    })
}

fn write_range(range: &RangeExprs, w: &mut Writer) {
    write_exprs(&range.equal, w);
    write_exprs(&range.among, w);
    for limit in [&range.lower, &range.upper] {
        w.option(limit.as_ref(), |w, limit| {
            limit.value.encode(w);
            w.bool(limit.inclusive);
        });
    }
    w.bool(range.is_not_null);
}

fn read_range(r: &mut Reader) -> CodecResult<RangeExprs> {
    let limit = |r: &mut Reader| Ok(Limit { value: Expr::decode(r)?, inclusive: r.bool()? });
    let (equal, among) = (r.list(Expr::decode)?, r.list(Expr::decode)?);
    let (lower, upper) = (r.option(limit)?, r.option(limit)?);
    Ok(RangeExprs { equal, among, lower, upper, is_not_null: r.bool()? })
}
