//! Binary search in the long arrays of `= ANY` and `<> ALL`, to which long `IN` lists are reduced.
//!
//! A statement sorts an array when it meets the same allocation for the second time, so an array
//! that differs for each row is never sorted. Unlike a hash, the sort order is defined for every
//! pair of comparable types and for every collation.

use std::cell::RefCell;

use basalt_base::SqlResult;
use basalt_types::compare::compare;
use basalt_types::{Array, Datum, SqlType};

use crate::step_budget::{COMPARISON_STEPS, SHORT_LIST_MAX, StepBudget};

/// The number of arrays beyond which the least recently used one is forgotten.
const ENTRIES_MAX: usize = 8;

#[derive(Debug)]
struct Entry {
    /// The array. Holding it keeps its address from being reused.
    array: Array,
    ty: SqlType,
    /// The positions of the non-NULL elements in the order of `ty`, or `None` until they are
    /// sorted.
    order: Option<Vec<u32>>,
}

/// The arrays that a statement has searched, with the most recent one last.
#[derive(Debug, Default)]
pub(crate) struct SortedArrays(RefCell<Vec<Entry>>);

impl SortedArrays {
    /// Evaluates `value = ANY (array)`, or its negation, by the order of `ty`. Returns `None` if
    /// the array is not worth sorting, and fails with 54000 if `budget` is exhausted.
    pub fn search(
        &self,
        ty: SqlType,
        value: &Datum,
        array: &Array,
        negated: bool,
        budget: &StepBudget,
    ) -> SqlResult<Option<Datum>> {
        if array.len() <= SHORT_LIST_MAX {
            return Ok(None);
        }
        if value.is_null() {
            return Ok(Some(Datum::Null));
        }
        let mut entries = self.0.borrow_mut();
        let is_same = |entry: &Entry| entry.array.as_ptr() == array.as_ptr() && entry.ty == ty;
        let Some(position) = entries.iter().rposition(is_same) else {
            if entries.len() == ENTRIES_MAX {
                entries.remove(0);
            }
            entries.push(Entry { array: array.clone(), ty, order: None });
            return Ok(None);
        };
        entries[position..].rotate_left(1);
        let entry = entries.last_mut().expect("the array was found");
        let depth = u64::from(array.len().ilog2());
        let sort_steps = if entry.order.is_none() { depth * array.len() as u64 } else { 0 };
        budget.charge(sort_steps + depth * COMPARISON_STEPS)?;
        let element = |at: &u32| &array[*at as usize];
        let order = entry.order.get_or_insert_with(|| {
            let mut order: Vec<u32> =
                (0..array.len() as u32).filter(|at| !element(at).is_null()).collect();
            order.sort_unstable_by(|a, b| compare(ty, element(a), element(b)));
            order
        });
        Ok(Some(match order.binary_search_by(|at| compare(ty, element(at), value)) {
            Ok(_) => Datum::Bool(!negated),
            Err(_) if order.len() < array.len() => Datum::Null,
            Err(_) => Datum::Bool(negated),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Expr;
    use crate::context::test_context;

    #[test]
    fn long_list_gives_the_results_of_a_sequential_search_in_fewer_steps() {
        for (negated, last) in [(false, Datum::Null), (true, Datum::Null), (true, Datum::Int8(0))] {
            let values = (0..2_000).map(|n| Datum::Int8(n * 7_919 % 3_001)).chain([last]);
            let list = values.map(|value| Expr::constant(value, SqlType::Int8)).collect();
            let input = Box::new(Expr::column(0, SqlType::Int4));
            let sequential = Expr::InList { input, list, negated };
            let run = |expr: &Expr| {
                test_context(&[], |context| {
                    let inputs = (-5..500).map(Datum::Int4).chain([Datum::Null]);
                    let results = inputs.map(|value| expr.eval(&vec![value], context).unwrap());
                    (results.collect::<Vec<_>>(), context.budget.spent())
                })
            };
            let (expected, slow) = run(&sequential);
            let (found, fast) = run(&sequential.fold());
            assert_eq!(found, expected);
            assert!(fast * 50 < slow, "{fast} steps against {slow}");
        }
    }
}
