//! The terms that a `jsonb` value must have for an SQL/JSON path to match it.
//!
//! ```text
//!   $.a.b == 7                      the keys a and b lead to 7
//!   $.a ? (@.b == 7 || @.c == 8)    a and b lead to 7, or a and c lead to 8
//! ```
//!
//! Terms ignore the arrays on the way to a scalar, so they hold in both lax and strict mode. As in
//! PostgreSQL, only equalities and the existence of keys narrow a search (PostgreSQL manual, "jsonb
//! Indexing").

use super::class::OperatorClass;
use super::query::TermQuery;
use super::tokens::{InvertedColumn, json_scalar_token, key_token, path_token};
use crate::json::Json;
use crate::json::path::{Comparison, Item, Node, Step};

/// The number of keys on the way to an item beyond which the others are ignored.
const KEYS_MAX: usize = 32;

/// The place of the items that a part of a path selects.
#[derive(Clone, Default)]
pub(super) struct Location<'p> {
    /// Keys that lead to the items.
    keys: Vec<&'p str>,
    /// Whether other keys may be among them.
    has_gaps: bool,
}

impl InvertedColumn {
    /// Returns a query for the values in which the predicate `node` can be true, or `None` if that
    /// can be any value. `current` is the place of `@`.
    pub(super) fn predicate_query<'p>(
        self,
        node: &'p Node,
        current: Option<&Location<'p>>,
    ) -> Option<TermQuery> {
        let of = |operand: &'p Node| self.predicate_query(operand, current);
        match &node.item {
            _ if !node.steps.is_empty() => None,
            Item::And(left, right) => TermQuery::all([of(left), of(right)]),
            Item::Or(left, right) => TermQuery::any([of(left), of(right)]),
            Item::Exists(path) => self.item_query(path, current, None),
            Item::Compare(Comparison::Eq, left, right) => {
                let (path, value) = match (literal(left), literal(right)) {
                    (None, Some(value)) => (left, value),
                    (Some(value), None) => (right, value),
                    _ => return None,
                };
                self.item_query(path, current, Some(value))
            }
            _ => None,
        }
    }

    /// Like [`InvertedColumn::predicate_query`], for the values in which `path` selects an item.
    /// The item must equal `scalar` if that is given.
    pub(super) fn item_query<'p>(
        self,
        path: &'p Node,
        current: Option<&Location<'p>>,
        mut scalar: Option<&Json>,
    ) -> Option<TermQuery> {
        let mut location = match path.item {
            Item::Root => Location::default(),
            Item::Current => current?.clone(),
            _ => return None,
        };
        let mut required = Vec::new();
        for step in &path.steps {
            match step {
                Step::Key(key) if location.keys.len() < KEYS_MAX => location.keys.push(key),
                Step::Key(_) | Step::AnyKey | Step::Descend(..) => location.has_gaps = true,
                Step::Elements(_) | Step::AnyElement => {}
                Step::Filter(test) => required.push(self.predicate_query(test, Some(&location))),
                // A method computes items that are not part of the value.
                _ => {
                    scalar = None;
                    break;
                }
            }
        }
        if self.class == OperatorClass::JsonbPaths {
            let scalar = scalar.filter(|_| !location.has_gaps);
            required.extend(scalar.map(|scalar| self.term(&path_token(&location.keys, scalar))));
            return TermQuery::all(required);
        }
        required.extend(location.keys.iter().map(|key| self.term(&key_token(key))));
        required.extend(scalar.map(|scalar| {
            // A string in an array is indexed as a key.
            let in_array = match scalar {
                Json::String(text) => Some(self.term(&key_token(text))),
                _ => None,
            };
            TermQuery::any(in_array.into_iter().chain([self.term(&json_scalar_token(scalar))]))
        }));
        TermQuery::all(required)
    }
}

fn literal(node: &Node) -> Option<&Json> {
    match &node.item {
        Item::Literal(value) if node.steps.is_empty() => Some(value),
        _ => None,
    }
}
