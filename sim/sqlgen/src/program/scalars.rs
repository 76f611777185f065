//! Queries of one scalar expression, which test functions and the parser instead of plans.
//!
//! Such an expression is evaluated exactly once, so it may fail. At most one of its calls can fail,
//! because SQL does not define which of several errors is reported.

use super::builder::Builder;
use super::{Kind, Statement};
use crate::expression::Generator;
use crate::grammar::{Grammar, Piece, Rule};
use crate::rng::SeededRng;
use crate::tree;
use crate::tree::{Role, Tree};
use crate::types::{self, Type};

/// Generates `count` queries that each apply one rule of `grammar` to boundary values. They need
/// only the types of [`PRELUDE`](crate::schema::PRELUDE).
pub fn boundary_calls(grammar: &Grammar, count: usize, rng: &mut SeededRng) -> Vec<Statement> {
    let rules: Vec<&Rule> = grammar.all_rules().collect();
    let mut call = || {
        let rule = *rng.pick(&rules);
        query(apply(rule, |ty| {
            let value = types::constant(ty, true, rng);
            // A call on constants is folded by the planner, and any other is run by the executor.
            if rng.percent(25) { format!("(select {value})").into() } else { value.into() }
        }))
    };
    (0..count).map(|_| call()).collect()
}

impl Builder {
    /// Generates a query of an expression on ordinary values that lacks most of its parentheses, so
    /// that its meaning depends on the precedence of operators.
    pub fn scalar(&mut self) -> Statement {
        let ty = *self.rng.pick(&["bool", "bool", "int4", "text", "jsonb"]);
        let expression = self.bounded(&[], 0, |generator| without_parentheses(generator, ty, 2));
        query(expression)
    }
}

/// Generates an expression of type `ty` that is nested at most `depth` rules deep.
fn without_parentheses(generator: &mut Generator<'_>, ty: Type, depth: usize) -> Tree {
    let rules = generator.grammars.total.rules(ty);
    if depth == 0 || rules.is_empty() {
        return types::constant(ty, false, &mut generator.rng).into();
    }
    apply(generator.rng.pick::<Rule>(rules), |ty| match generator.rng.percent(50) {
        true => without_parentheses(generator, ty, depth - 1),
        false => without_parentheses(generator, ty, 0),
    })
}

/// Returns `rule` with an `operand` in place of each of its placeholders.
fn apply(rule: &Rule, mut operand: impl FnMut(Type) -> Tree) -> Tree {
    let part = |piece: &Piece| match piece {
        Piece::Text(text) => text.clone().into(),
        Piece::Value(ty) => operand(ty).with_role(Role::Value(ty)),
        Piece::Order => unreachable!("only the rules of aggregates have an order"),
    };
    Tree::Node(Role::Plain, rule.iter().map(part).collect())
}

fn query(expression: Tree) -> Statement {
    Statement::from_tree(Kind::Scalar, tree!["select /* scalar */ ", expression])
}
