//! The conditions that an [inverted index](basalt_types::inverted) can search for.
//!
//! A plan keeps such conditions as they are, because their terms depend on parameter values. The
//! executor recognizes them again and converts them to a [`TermQuery`].

use basalt_base::SqlResult;
use basalt_catalog::term_statistics::term_columns;
use basalt_expr::function::{Body, Function};
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr, operator};
use basalt_types::inverted::{InvertedColumn, OperatorClass, Strategy, TermQuery};
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, FormatSettings, SqlType};

/// The number of values in a list beyond which an index is not searched for each.
const LIST_LENGTH_MAX: usize = 1_024;

/// A function that evaluates an operand for a search in the given column.
pub type Evaluate<'a> = dyn Fn(&Expr, InvertedColumn) -> SqlResult<Datum> + 'a;

/// A condition in the form in which an index can search for it.
pub enum Search<'e> {
    /// A comparison of an indexed column with a row-independent `value`.
    Column {
        column: InvertedColumn,
        strategy: Strategy,
        value: &'e Expr,
    },
    /// The same comparison with any element of a row-independent `array`.
    AnyElement {
        column: InvertedColumn,
        strategy: Strategy,
        array: &'e Expr,
    },
    All(Vec<Search<'e>>),
    Any(Vec<Search<'e>>),
}

impl Search<'_> {
    /// Returns the query for the rows that may satisfy the condition, or `None` if all rows may.
    pub fn query(&self, evaluate: &Evaluate<'_>) -> SqlResult<Option<TermQuery>> {
        let queries = |searches: &[Search<'_>]| {
            searches.iter().map(|search| search.query(evaluate)).collect::<SqlResult<Vec<_>>>()
        };
        Ok(match self {
            Search::Column { column, strategy, value } => {
                column.query(*strategy, &evaluate(value, *column)?)
            }
            Search::AnyElement { column, strategy, array } => {
                let of_array = InvertedColumn { class: OperatorClass::Elements, ..*column };
                match (evaluate(array, of_array)?, array.ty().element()) {
                    (Datum::Array(values), Some(ty)) if values.len() <= LIST_LENGTH_MAX => {
                        let mut queries = Vec::with_capacity(values.len());
                        for value in values.iter() {
                            let value = evaluate(&Expr::constant(value.clone(), ty), *column)?;
                            queries.push(column.query(*strategy, &value));
                        }
                        TermQuery::any(queries)
                    }
                    (Datum::Null, _) => Some(TermQuery::NOTHING),
                    _ => None,
                }
            }
            Search::All(searches) => TermQuery::all(queries(searches)?),
            Search::Any(searches) => TermQuery::any(queries(searches)?),
        })
    }

    /// Returns whether `query` selects only rows that satisfy the condition.
    pub fn is_decided_by(&self, query: &TermQuery, evaluate: &Evaluate<'_>) -> SqlResult<bool> {
        let Search::Column { column, strategy: strategy @ Strategy::Matches, value } = self else {
            return Ok(false);
        };
        let value = evaluate(value, *column)?;
        Ok(strategy.is_exact(&value)
            && column.query(*strategy, &value).is_some_and(|own| query.implies(&own)))
    }

    /// Returns whether the operands are constants for which the index selects all rows, such as the
    /// pattern `'%a%'`.
    pub fn is_futile(&self) -> bool {
        match self {
            Search::Column { column, strategy, value } => {
                value.as_constant().is_some_and(|value| column.query(*strategy, value).is_none())
            }
            Search::AnyElement { .. } => false,
            Search::All(searches) => searches.iter().all(Search::is_futile),
            Search::Any(searches) => searches.iter().any(Search::is_futile),
        }
    }
}

/// The recognizer of the conditions that one index can search for.
pub struct Searchable<'a> {
    columns: Vec<(ColumnIndex, InvertedColumn)>,
    /// The source of the similarity thresholds.
    settings: &'a FormatSettings,
}

impl<'a> Searchable<'a> {
    pub fn new(table: &TableDef, index: &IndexDef, settings: &'a FormatSettings) -> Searchable<'a> {
        Searchable { columns: index.inverted_columns(table), settings }
    }

    /// Creates a recognizer for the [terms that statistics count](term_columns) in the column of
    /// type
    /// `ty` at position `at`.
    pub fn for_statistics(at: usize, ty: SqlType) -> Searchable<'static> {
        let columns = term_columns(ty).map(|column| (at as ColumnIndex, column)).collect();
        Searchable { columns, settings: FormatSettings::defaults() }
    }

    /// Returns a search that finds at least the rows that satisfy `condition`, which is over the
    /// columns of the table. Returns `None` if there is none.
    pub fn search<'e>(&self, condition: &'e Expr) -> Option<Search<'e>> {
        match condition {
            Expr::And(all) => self.search_all(all),
            Expr::Or(any) => {
                any.iter().map(|of| self.search(of)).collect::<Option<_>>().map(Search::Any)
            }
            Expr::Compare { op: CompareOp::Eq, left, right } => {
                self.either_way([left, right], [Some(Strategy::Equals); 2])
            }
            Expr::Like { input, pattern, escape: None, negated: false, .. } => {
                self.column_search(input.without_equivalent_collation(), Strategy::Like, pattern)
            }
            Expr::Call { function, args } if matches!(function.body, Body::Native(_)) => {
                let [left, right] = &args[..] else { return None };
                self.either_way([left, right], self.strategies(function))
            }
            Expr::InList { input, list, negated: false } if list.len() <= LIST_LENGTH_MAX => {
                let equal = |value: &'e Expr| self.column_search(input, Strategy::Equals, value);
                list.iter().map(equal).collect::<Option<_>>().map(Search::Any)
            }
            Expr::AnyArray { left, op, array, all: false } => {
                let strategy = match op {
                    OperatorAction::Compare(CompareOp::Eq) => Strategy::Equals,
                    OperatorAction::Like { negated: false, .. } => Strategy::Like,
                    OperatorAction::Call(function) => self.strategies(function)[0]?,
                    _ => return None,
                };
                let column = self.indexed_column(left, strategy, array.ty().element()?)?;
                is_fixed(array).then_some(Search::AnyElement { column, strategy, array })
            }
            _ => None,
        }
    }

    /// Returns the indexed column and the value from which `distance` measures its distance, if the
    /// index can find the rows for which that is least.
    pub fn ordering<'e>(&self, distance: &'e Expr) -> Option<(InvertedColumn, &'e Expr)> {
        let Search::Column { column, strategy, value } = self.search(distance)? else {
            return None;
        };
        matches!(strategy, Strategy::Nearest(_) | Strategy::MostSimilar).then_some((column, value))
    }

    /// Returns a search for the rows that satisfy all `conditions`, as [`Searchable::search`] does.
    pub fn search_all<'e>(&self, conditions: &'e [Expr]) -> Option<Search<'e>> {
        let searches: Vec<_> = conditions.iter().filter_map(|of| self.search(of)).collect();
        (!searches.is_empty()).then_some(Search::All(searches))
    }

    /// Returns the strategy for the operator that `function` implements if the indexed column is
    /// its left operand, and the strategy if it is the right one.
    fn strategies(&self, function: &Function) -> [Option<Strategy>; 2] {
        if let Some(strategies) = basalt_expr::extension_strategies(function, self.settings) {
            return strategies;
        }
        let (contains, contained) = (Some(Strategy::Contains), Some(Strategy::ContainedBy));
        match &*function.name {
            "ts_match_vq" | "ts_match_qv" => [Some(Strategy::Matches); 2],
            "arraycontains" | "jsonb_contains" => [contains, contained],
            "arraycontained" | "jsonb_contained" => [contained, contains],
            "arrayoverlap" => [Some(Strategy::Overlaps); 2],
            "jsonb_exists" | "jsonb_exists_any" => [Some(Strategy::HasAnyKey), None],
            "jsonb_exists_all" => [Some(Strategy::HasAllKeys), None],
            "jsonb_path_exists_opr" => [Some(Strategy::PathExists), None],
            "jsonb_path_match_opr" => [Some(Strategy::PathMatches), None],
            "textregexeq" | "texticregexeq" => [Some(Strategy::Regex), None],
            "network_sup" | "network_supeq" => [contains, contained],
            "network_sub" | "network_subeq" => [contained, contains],
            "network_overlap" => [Some(Strategy::Overlaps); 2],
            _ if function.args.iter().any(|ty| ty.is_polymorphic()) => {
                match operator::name_of(function) {
                    Some("@>") => [contains, contained],
                    Some("<@") => [contained, contains],
                    // The index treats all bounds as inclusive, so adjacent ranges overlap.
                    Some("&&" | "-|-") => [Some(Strategy::Overlaps); 2],
                    Some("<<") => [Some(Strategy::BeforeLower), Some(Strategy::AfterUpper)],
                    Some(">>") => [Some(Strategy::AfterUpper), Some(Strategy::BeforeLower)],
                    Some("&<") => [Some(Strategy::BeforeUpper), Some(Strategy::AfterUpper)],
                    Some("&>") => [Some(Strategy::AfterLower), Some(Strategy::BeforeLower)],
                    _ => [None; 2],
                }
            }
            _ => [None; 2],
        }
    }

    fn either_way<'e>(
        &self,
        operands: [&'e Expr; 2],
        strategies: [Option<Strategy>; 2],
    ) -> Option<Search<'e>> {
        (0..2).find_map(|at| self.column_search(operands[at], strategies[at]?, operands[1 - at]))
    }

    fn column_search<'e>(
        &self,
        operand: &Expr,
        strategy: Strategy,
        value: &'e Expr,
    ) -> Option<Search<'e>> {
        let column = self.indexed_column(operand, strategy, value.ty())?;
        is_fixed(value).then_some(Search::Column { column, strategy, value })
    }

    /// Returns the column that `operand` reads, if it can be searched with `strategy` for a value
    /// of type `ty`.
    fn indexed_column(
        &self,
        operand: &Expr,
        strategy: Strategy,
        ty: SqlType,
    ) -> Option<InvertedColumn> {
        let (indexed, cast_type) = match operand {
            Expr::Cast { input, ty, .. } => (&**input, Some(ty.uncollated())),
            operand => (operand, None),
        };
        let Expr::Column { index, .. } = indexed else { return None };
        let fits = |(at, column): &&(ColumnIndex, InvertedColumn)| {
            usize::from(*at) == *index
                && column.class.supports(strategy)
                && cast_type.is_none_or(|cast| {
                    column.class.definition().is_some_and(|def| def.input == cast)
                })
                && has_matching_terms(*column, strategy, ty)
        };
        self.columns.iter().find(fits).map(|(_, column)| *column)
    }
}

fn is_fixed(value: &Expr) -> bool {
    value.is_row_independent() && !value.is_volatile()
}

/// Returns whether an operand of type `value` has the same terms as the equal values of `column`.
fn has_matching_terms(column: InvertedColumn, strategy: Strategy, value: SqlType) -> bool {
    let is_text = |ty: SqlType| {
        matches!(ty.equality_type(), SqlType::Text | SqlType::Varchar | SqlType::Name)
    };
    match (column.class, column.ty.element().zip(value.element())) {
        (OperatorClass::Scalar, _) => crate::spans::is_key_compatible(column.ty, value),
        (OperatorClass::Elements, Some((own, other))) => {
            own == other || is_text(own) && is_text(other)
        }
        // A collation can make different strings equal.
        (OperatorClass::Defined(_), _)
            if strategy == Strategy::Equals && column.ty.info().category == 'S' =>
        {
            is_text(column.ty) && is_text(value)
        }
        _ => true,
    }
}
