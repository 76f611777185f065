//! The conversion of search conditions to queries on terms.

use basalt_search::query::{Node, Operator, Query};
use basalt_vector::code::Metric;

use super::class::OperatorClass;
use super::query::{CONJUNCTS_MAX, DEPTH_MAX, TermQuery};
use super::term::{TOKEN_BYTES_MAX, prefix, term};
use super::tokens::{InvertedColumn, key_token};
use crate::Datum;
use crate::extension::Support;
use crate::json::path;

/// The operator of a search condition, with the indexed column as its left operand.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Strategy {
    /// `=`
    Equals,
    /// `@@`
    Matches,
    /// `@>`
    Contains,
    /// `<@`
    ContainedBy,
    /// `&&`
    Overlaps,
    /// The range has a point at or before the operand's lower bound, as `<<` requires.
    BeforeLower,
    /// The range has a point at or before the operand's upper bound, as `&<` requires.
    BeforeUpper,
    /// The range has a point at or after the operand's lower bound, as `&>` requires.
    AfterLower,
    /// The range has a point at or after the operand's upper bound, as `>>` requires.
    AfterUpper,
    /// `?` with one key, or `?|` with an array of them.
    HasAnyKey,
    /// `?&`
    HasAllKeys,
    /// `@?`
    PathExists,
    /// `@@` with a `jsonpath`.
    PathMatches,
    /// `LIKE` or `ILIKE`, with the default escape character.
    Like,
    /// `~` or `~*` with a pattern, or `?` with an array of patterns for paths.
    Regex,
    /// `%`, `%>` or `%>>`, with their threshold.
    Similar(f64),
    /// `@` or `@@` with a [formula](crate::extension::formula).
    Satisfies,
    /// A distance of vectors, by which rows are ordered.
    Nearest(Metric),
    /// One minus a similarity of trigrams, by which rows are ordered.
    MostSimilar,
}

impl Strategy {
    /// Returns whether the [query](InvertedColumn::query) for the right operand `value` selects
    /// only rows that satisfy the condition. This is decided only for text searches. As in
    /// PostgreSQL, the index has neither positions nor weights.
    pub fn is_exact(self, value: &Datum) -> bool {
        fn needs_only_lexemes(node: &Node<'_>) -> bool {
            match node {
                Node::Term(term) => term.weights == 0 && term.lexeme.len() < TOKEN_BYTES_MAX,
                Node::Not(_) => false,
                Node::Binary(binary) => {
                    !matches!(binary.operator, Operator::Phrase(_))
                        && needs_only_lexemes(&binary.left)
                        && needs_only_lexemes(&binary.right)
                }
            }
        }
        let (Strategy::Matches, Datum::Bytea(stored)) = (self, value) else { return false };
        // A larger query may be simplified.
        let is_small = |root: &Node<'_>| root.node_count() < 2 * CONJUNCTS_MAX.min(DEPTH_MAX);
        matches!(Query::decode(stored), Ok(Query(Some(root)))
            if is_small(&root) && needs_only_lexemes(&root))
    }
}

impl OperatorClass {
    /// Returns whether an index with this class can search for a condition with `strategy`.
    pub fn supports(self, strategy: Strategy) -> bool {
        use Strategy::{ContainedBy, Contains, Equals, HasAllKeys, HasAnyKey, Matches, Overlaps};
        if matches!(strategy, Strategy::PathExists | Strategy::PathMatches) {
            return matches!(self, OperatorClass::Jsonb | OperatorClass::JsonbPaths);
        }
        match self {
            OperatorClass::Lexemes => strategy == Matches,
            OperatorClass::Jsonb => {
                matches!(strategy, Contains | HasAnyKey | HasAllKeys)
            }
            OperatorClass::JsonbPaths => strategy == Contains,
            OperatorClass::Elements => {
                matches!(strategy, Equals | Contains | ContainedBy | Overlaps)
            }
            OperatorClass::Defined(_) => match self.definition().map(|def| def.support) {
                Some(Support::Terms { supports, .. }) => supports(strategy),
                Some(Support::Nearest(metric)) => strategy == Strategy::Nearest(metric),
                Some(Support::Nothing) | None => false,
            },
            OperatorClass::Scalar => strategy == Equals,
        }
    }
}

impl InvertedColumn {
    /// Returns a query that selects at least the rows for which the condition with `strategy` and
    /// the right operand `value` is true. Returns `None` if that can be any row. The class must
    /// [support](OperatorClass::supports) the strategy.
    pub fn query(self, strategy: Strategy, value: &Datum) -> Option<TermQuery> {
        match self.class.definition().map(|def| def.support) {
            Some(Support::Terms { query, .. }) if !value.is_null() => query(self, strategy, value),
            _ => self.query_by_tokens(strategy, value),
        }
    }

    /// Implements [`InvertedColumn::query`] for the operators that compare the tokens of `value`
    /// with those of a row.
    pub(crate) fn query_by_tokens(self, strategy: Strategy, value: &Datum) -> Option<TermQuery> {
        let found = match (strategy, value) {
            (_, Datum::Null) => return Some(TermQuery::NOTHING),
            (Strategy::Matches, Datum::Bytea(stored)) => match Query::decode(stored).ok()?.0 {
                Some(root) => self.lexeme_query(&root, 0),
                None => Some(TermQuery::NOTHING),
            },
            (Strategy::Equals, _) => TermQuery::all(self.terms_of(value, true)),
            (Strategy::Contains, _) => TermQuery::all(self.terms_of(value, false)),
            (Strategy::Overlaps, _) => TermQuery::any(self.terms_of(value, false)),
            (Strategy::ContainedBy, _) => {
                TermQuery::any(self.terms_of(value, false).into_iter().chain([self.term(&[])]))
            }
            (Strategy::HasAnyKey, Datum::Array(keys)) => TermQuery::any(self.key_terms(keys)),
            (Strategy::HasAnyKey, Datum::Text(key)) => self.term(&key_token(key)),
            (Strategy::HasAllKeys, Datum::Array(keys)) => TermQuery::all(self.key_terms(keys)),
            (Strategy::PathExists, Datum::Text(text)) => {
                self.item_query(&path::parse(text).ok()?.root, None, None)
            }
            (Strategy::PathMatches, Datum::Text(text)) => {
                self.predicate_query(&path::parse(text).ok()?.root, None)
            }
            _ => None,
        };
        match self.class {
            OperatorClass::Jsonb | OperatorClass::JsonbPaths => {
                TermQuery::any([found, self.term(&[])])
            }
            _ => found,
        }
    }

    /// Returns the query for the rows that have `token`.
    pub(crate) fn term(self, token: &[u8]) -> Option<TermQuery> {
        Some(TermQuery::Term(term(self.position, token)))
    }

    /// Returns the terms of `value`, with or without that of the empty token.
    fn terms_of(self, value: &Datum, includes_empty: bool) -> Vec<Option<TermQuery>> {
        let mut terms = Vec::new();
        self.tokens(value, &mut |token| {
            if includes_empty || !token.is_empty() {
                terms.push(self.term(token));
            }
        });
        terms
    }

    fn key_terms(self, keys: &[Datum]) -> impl Iterator<Item = Option<TermQuery>> {
        keys.iter().filter_map(move |key| match key {
            Datum::Text(key) => Some(self.term(&key_token(key))),
            _ => None,
        })
    }

    /// `depth` counts the changes of the operator on the path from the root.
    fn lexeme_query(self, node: &Node<'_>, depth: usize) -> Option<TermQuery> {
        let is_or = match node {
            Node::Term(found) if found.is_prefix => {
                return Some(TermQuery::Prefix(prefix(self.position, found.lexeme.as_bytes())));
            }
            Node::Term(found) => return self.term(found.lexeme.as_bytes()),
            Node::Binary(binary) if depth < DEPTH_MAX => binary.operator == Operator::Or,
            Node::Binary(_) | Node::Not(_) => return None,
        };
        let (mut pending, mut operands) = (vec![node], Vec::new());
        while let Some(node) = pending.pop() {
            match node {
                Node::Binary(binary) if (binary.operator == Operator::Or) == is_or => {
                    pending.extend([&binary.left, &binary.right]);
                }
                operand => operands.push(self.lexeme_query(operand, depth + 1)),
            }
        }
        if is_or { TermQuery::any(operands) } else { TermQuery::all(operands) }
    }
}
