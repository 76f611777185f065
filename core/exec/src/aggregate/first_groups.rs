//! The early end of an aggregation whose consumer needs only the first groups in a sort order.
//!
//! Once N distinct values of the sort columns have arrived, the last of them is a cutoff, and no
//! row after it can belong to a needed group. A scan in that order stops there:
//!
//! ```text
//!   GROUP BY a ORDER BY a LIMIT 2       input   1 1 1 2 │ 2 2 │ 3 3 4 …
//!                                                       │     └ the scan ends
//!                                                       └ the cutoff is 2
//! ```
//! The input may have any order. A group that began before the cutoff moved past it is incomplete,
//! so it is removed from the output.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::{GroupLimit, HashAggregate, TOP_ROWS_MAX};
use basalt_types::memcomparable;

use crate::ExecContext;
use crate::memory::row_bytes;
use crate::operator::{ExecNode, Row, eval_exprs, top_rows};

/// The first values of the sort columns among the input rows of an aggregation so far.
pub struct FirstGroups<'p> {
    /// The sort order, over the output row.
    order: &'p [SortKey],
    /// The same columns of the input row.
    input_columns: Vec<&'p Expr>,
    wanted: usize,
    /// Up to `wanted` values, by their encoding in the sort order.
    values: BTreeMap<Vec<u8>, Row>,
    /// The number of sort columns by which the input can skip rows.
    bound_columns: usize,
}

impl<'p> FirstGroups<'p> {
    /// Tells `input` about the limit of `plan`. Returns `None` if all groups must be computed.
    pub fn start(
        plan: &'p HashAggregate,
        input: &mut ExecNode<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<FirstGroups<'p>>> {
        let Some(GroupLimit { order, top }) = &plan.limit else { return Ok(None) };
        let wanted = top_rows(top, context)?;
        let source = |key: &SortKey| plan.keys.get(key.expr.column_position()?);
        let input_columns: Option<Vec<&Expr>> = order.iter().map(source).collect();
        let Some(input_columns) = input_columns.filter(|_| (1..=TOP_ROWS_MAX).contains(&wanted))
        else {
            return Ok(None);
        };
        let columns = input_columns.iter().zip(order);
        let columns = columns.map_while(|(expr, key)| Some((expr.column_position()?, key.order())));
        let wanted = wanted as usize;
        let bound_columns = input.push_top_n(&columns.collect::<Vec<_>>(), wanted);
        Ok(Some(FirstGroups {
            order,
            input_columns,
            wanted,
            values: BTreeMap::new(),
            bound_columns,
        }))
    }

    fn encode(&self, values: &Row) -> SqlResult<Vec<u8>> {
        let mut encoded = Vec::new();
        for (key, value) in self.order.iter().zip(values) {
            memcomparable::encode(key.expr.ty(), value, key.order(), &mut encoded)?;
        }
        Ok(encoded)
    }

    fn cutoff(&self) -> Option<(&Vec<u8>, &Row)> {
        self.values.last_key_value().filter(|_| self.values.len() == self.wanted)
    }

    /// Takes note of an input `row`, and returns whether its group may be needed.
    pub fn admit(&mut self, row: &Row, context: &ExecContext<'_>) -> SqlResult<bool> {
        let values = eval_exprs(self.input_columns.iter().copied(), row, context)?;
        let encoded = self.encode(&values)?;
        if self.cutoff().is_some_and(|(last, _)| encoded > *last) {
            return Ok(false);
        }
        if let Entry::Vacant(new) = self.values.entry(encoded) {
            context.memory.reserve(new.key().len() + row_bytes(&values))?;
            new.insert(values);
        }
        if self.values.len() > self.wanted
            && let Some((encoded, values)) = self.values.pop_last()
        {
            context.memory.release(encoded.len() + row_bytes(&values));
        }
        Ok(true)
    }

    /// Lets `input` skip the rows after the cutoff.
    pub fn narrow(&self, input: &mut ExecNode<'_>) {
        if let Some((_, values)) = self.cutoff().filter(|_| self.bound_columns > 0) {
            input.narrow_range(&values[..self.bound_columns], false);
        }
    }

    /// Returns those of the output `rows` whose groups are complete.
    pub fn complete(&self, rows: Vec<Row>, context: &ExecContext<'_>) -> SqlResult<Vec<Row>> {
        let mut complete = Vec::with_capacity(rows.len());
        for row in rows {
            let values = eval_exprs(self.order.iter().map(|key| &key.expr), &row, context)?;
            complete.extend(self.values.contains_key(&self.encode(&values)?).then_some(row));
        }
        Ok(complete)
    }
}
