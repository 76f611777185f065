//! Generation of plain expressions: bare integer columns, and comparisons with small constants.
//!
//! An optimizer derives keys, ranges, distributions and equivalences only from such expressions,
//! which the full grammar rarely produces. A statement with only plain expressions reaches the
//! optimizer's rewrites, and its conditions are true for some rows and false for others.

use crate::expression::Generator;
use crate::tree;
use crate::tree::{Role, Tree};
use crate::types::Type;

const OPERATORS: [&str; 8] = ["=", "=", "=", "<", "<=", ">", ">=", "<>"];
/// The largest constant in a comparison, which is also the largest bound of a partition.
const CONSTANT_MAX: usize = 12;

impl Generator<'_> {
    /// Generates a plain expression of type `ty`, or returns `None` if the grammar must supply it.
    pub fn plain_value(&mut self, ty: Type, depth: usize) -> Option<Tree> {
        let column = self.integer_column(self.scopes.len().checked_sub(1)?)?;
        Some(match (ty, self.rng.below(10)) {
            ("bool", 0..7) if depth > 1 && self.scopes.len() > 1 => {
                let rest = tree![" and ", self.predicate(depth - 1, &mut Vec::new())].optional();
                tree!["(", self.correlation(&column)?, rest, ")"]
            }
            ("bool", _) => self.predicate(depth, &mut Vec::new()),
            ("int4", 0) => format!("coalesce({column}, {})", self.number()).into(),
            ("int4", 1..8) => column.into(),
            _ => return None,
        })
    }

    /// Picks an integer column of the scope at index `at`.
    fn integer_column(&mut self, at: usize) -> Option<String> {
        let columns = self.scopes[at].columns().into_iter().filter(|column| column.ty == "int4");
        self.rng.choose(columns).map(|column| column.text.clone())
    }

    fn number(&mut self) -> String {
        let is_parameter = self.parameter == Some("int4") && self.rng.percent(40);
        if is_parameter { "$1".to_owned() } else { self.rng.below(CONSTANT_MAX + 1).to_string() }
    }

    /// Picks an integer column of an enclosing query, if there is one that may be referenced.
    fn outer_column(&mut self) -> Option<String> {
        // An aggregate with a reference to an outer query might belong to that query.
        if self.scopes.len() == 1 || self.scopes.iter().any(|scope| scope.is_aggregating) {
            return None;
        }
        let outer = self.rng.below(self.scopes.len() - 1);
        self.integer_column(outer)
    }

    /// Generates a comparison of `column` with a column of an enclosing query.
    fn correlation(&mut self, column: &str) -> Option<String> {
        let outer = self.outer_column()?;
        let operator = if self.rng.percent(80) { "=" } else { self.rng.pick(&OPERATORS) };
        Some(format!("{column} {operator} {outer}"))
    }

    /// Generates a condition that often repeats a comparison. `earlier` collects its comparisons.
    fn predicate(&mut self, depth: usize, earlier: &mut Vec<String>) -> Tree {
        let predicate = match self.rng.below(20) {
            0..8 if depth > 0 => {
                let operator = *self.rng.pick(&[" and ", " and ", " or ", " or ", " and not "]);
                let left = self.predicate(depth - 1, earlier);
                tree!["(", left, operator, self.predicate(depth - 1, earlier), ")"]
            }
            8..13 if depth > 0 => self.subquery_value("bool", depth - 1),
            13..19 if !earlier.is_empty() => self.rng.pick(earlier).clone().into(),
            _ => {
                let comparison = self.comparison();
                earlier.push(comparison.clone());
                comparison.into()
            }
        };
        predicate.with_role(Role::Value("bool"))
    }

    fn comparison(&mut self) -> String {
        let innermost = self.scopes.len() - 1;
        let [own, other] =
            [(); 2].map(|()| self.integer_column(innermost).expect("the scope has a column"));
        let column = self.outer_column().filter(|_| self.rng.percent(20)).unwrap_or(own);
        let (operator, first, second) = (*self.rng.pick(&OPERATORS), self.number(), self.number());
        match self.rng.below(12) {
            0 => format!("({column} {}in ({first}, {second}))", self.rng.pick(&["", "", "not "])),
            1 => format!("({column} between {first} and {second})"),
            2 => format!("({column} is {}null)", self.rng.pick(&["", "not "])),
            3 => format!("({column} is distinct from {first})"),
            4 => format!("({column} {operator} {other})"),
            5 => format!("({first} {operator} {column})"),
            _ => format!("({column} {operator} {first})"),
        }
    }
}
