//! GROUP BY: keys, GROUPING SETS, ROLLUP and CUBE.
//!
//! ```text
//!   GROUP BY a, ROLLUP (b, c)         keys a, b, c       sets (a b c) (a b) (a)
//! ```
//!
//! Several items of sets are multiplied: each set of the one with each of the other.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_parser::{fold, object_name};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr};

use super::query::bare;
use super::scope::Found;
use super::select::{Outputs, check_target_count};
use super::{At, Binder};

const SETS_MAX: usize = 4_096;
const CUBE_MAX: usize = 12;

/// What GROUP BY says, over the ungrouped rows.
#[derive(Default)]
pub(super) struct GroupBy {
    pub keys: Vec<Expr>,
    /// Positions of keys, where there are sets of them.
    pub sets: Option<Vec<Vec<usize>>>,
}

/// An item as written.
enum Item<'q> {
    Key(&'q ast::Expr),
    /// Sets of groups of expressions, by which group of them is in each set.
    Sets(Vec<Vec<&'q ast::Expr>>),
}

impl Binder<'_> {
    /// `None` without the clause.
    pub(super) fn group_by(
        &mut self,
        group_by: &GroupByExpr,
        outputs: &Outputs,
        at: &mut At<'_>,
    ) -> SqlResult<Option<GroupBy>> {
        let GroupByExpr::Expressions(items, modifiers) = group_by else {
            return Err(SqlError::unsupported("GROUP BY ALL"));
        };
        if !modifiers.is_empty() {
            return Err(SqlError::unsupported("GROUP BY … WITH"));
        }
        if items.is_empty() {
            return Ok(None);
        }
        let (aggregates, named) = (at.aggregates.take(), at.columns.len());
        at.clause = "GROUP BY";
        let mut keys = Vec::new();
        let mut sets = vec![Vec::new()];
        let mut has_sets = false;
        for item in items {
            let alternatives = match item_of(item)? {
                Item::Key(key) => vec![vec![key]],
                Item::Sets(sets) => {
                    has_sets = true;
                    sets
                }
            };
            let mut bound = Vec::with_capacity(alternatives.len());
            for set in alternatives {
                let mut places = Vec::with_capacity(set.len());
                for item in set {
                    for key in self.group_keys(item, outputs, at)? {
                        places.push(self.key_place(key, &mut keys)?);
                    }
                }
                bound.push(places);
            }
            sets = product(&sets, &bound)?;
        }
        at.aggregates = aggregates;
        at.columns.truncate(named);
        Ok(Some(GroupBy { keys, sets: has_sets.then_some(sets) }))
    }

    /// The place of a key among those known, where it is put if it is new.
    fn key_place(&mut self, mut key: Expr, keys: &mut Vec<Expr>) -> SqlResult<usize> {
        self.sortable(&mut key)?;
        let has = |columns: std::ops::Range<usize>| key.columns().any(|at| columns.contains(&at));
        if has(super::WINDOW_COLUMN..super::SET_COLUMN) {
            let message = "window functions are not allowed in GROUP BY";
            return Err(SqlError::new(SqlState::WindowingError, message));
        }
        if has(super::AGGREGATE_COLUMN..usize::MAX) {
            let message = "aggregate functions are not allowed in GROUP BY";
            return Err(SqlError::new(SqlState::GroupingError, message));
        }
        check_target_count(keys.len())?;
        let known = keys.iter().position(|known| known.is_same(&key));
        Ok(known.unwrap_or_else(|| {
            keys.push(key);
            keys.len() - 1
        }))
    }

    /// A position, else an input column, else an output column's name, else an expression. A row is all of its fields.
    fn group_keys(
        &mut self,
        item: &ast::Expr,
        outputs: &Outputs,
        at: &mut At<'_>,
    ) -> SqlResult<Vec<Expr>> {
        let item = bare(item);
        if let Some(index) = self.output_position(item, &outputs.columns, at.clause)? {
            return Ok(outputs.compared(index));
        }
        if let ast::Expr::Identifier(ident) = item
            && at.scope.column(&fold(ident)) == Found::Nothing
            && let Some(index) = self.output_named(ident, outputs)?
        {
            return Ok(outputs.compared(index));
        }
        Ok(vec![self.expr(item, at)?])
    }
}

fn item_of(item: &ast::Expr) -> SqlResult<Item<'_>> {
    use ast::Expr as E;
    Ok(match item {
        E::Tuple(keys) => Item::Sets(vec![keys.iter().collect()]),
        E::Rollup(groups) => Item::Sets(rollup(&by_reference(groups))),
        E::Cube(groups) => Item::Sets(cube(&by_reference(groups))?),
        E::GroupingSets(groups) => {
            let mut sets = Vec::new();
            for group in groups {
                // A single one may be sets itself.
                match group.as_slice() {
                    [only] => match item_of(only)? {
                        Item::Key(key) => sets.push(vec![key]),
                        Item::Sets(inner) => sets.extend(inner),
                    },
                    keys => sets.push(keys.iter().collect()),
                }
            }
            Item::Sets(sets)
        }
        // Within GROUPING SETS the parser takes them for calls.
        E::Function(call) => match (object_name(&call.name)?.name.as_str(), &call.args) {
            (name @ ("rollup" | "cube"), FunctionArguments::List(list)) => {
                let groups = list.args.iter().map(|arg| match arg {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(E::Tuple(keys))) => {
                        Ok(keys.iter().collect())
                    }
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(key)) => Ok(vec![key]),
                    _ => Err(SqlError::unsupported("such an item of GROUP BY")),
                });
                let groups = groups.collect::<SqlResult<Vec<Vec<&E>>>>()?;
                Item::Sets(if name == "cube" { cube(&groups)? } else { rollup(&groups) })
            }
            _ => Item::Key(item),
        },
        _ => Item::Key(item),
    })
}

fn by_reference(groups: &[Vec<ast::Expr>]) -> Vec<Vec<&ast::Expr>> {
    groups.iter().map(|group| group.iter().collect()).collect()
}

/// All groups, then without the last one, and so on up to none.
fn rollup<'q>(groups: &[Vec<&'q ast::Expr>]) -> Vec<Vec<&'q ast::Expr>> {
    (0..=groups.len()).rev().map(|count| groups[..count].concat()).collect()
}

/// Every choice of groups.
fn cube<'q>(groups: &[Vec<&'q ast::Expr>]) -> SqlResult<Vec<Vec<&'q ast::Expr>>> {
    if groups.len() > CUBE_MAX {
        let message = format!("CUBE is limited to {CUBE_MAX} elements");
        return Err(SqlError::new(SqlState::TooManyColumns, message));
    }
    let chosen = |choice: usize| {
        let groups = groups.iter().enumerate().filter(|(at, _)| choice & (1 << at) != 0);
        groups.flat_map(|(_, group)| group.iter().copied()).collect()
    };
    Ok((0..1 << groups.len()).rev().map(chosen).collect())
}

/// Each set of the one with each of the other.
fn product(left: &[Vec<usize>], right: &[Vec<usize>]) -> SqlResult<Vec<Vec<usize>>> {
    if left.len().saturating_mul(right.len()) > SETS_MAX {
        let message = format!("too many grouping sets present (maximum {SETS_MAX})");
        return Err(SqlError::new(SqlState::StatementTooComplex, message));
    }
    let pairs = left.iter().flat_map(|l| right.iter().map(move |r| (l, r)));
    let joined = pairs.map(|(l, r)| {
        let mut set = l.clone();
        for key in r {
            if !set.contains(key) {
                set.push(*key);
            }
        }
        set
    });
    Ok(joined.collect())
}
