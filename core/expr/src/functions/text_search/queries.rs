//! The functions that build a `tsquery`, and those that match and rank documents with one.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_search::analyze::{self, QuerySyntax};
use basalt_search::matching;
use basalt_search::query::{self as tsquery, Node, Operator, Query};
use basalt_search::rank::{Ranking, Weights};
use basalt_types::text_search::sql_error;
use basalt_types::{Datum, SqlType, compare};

use super::arguments::{
    BOOL, CONFIG, INT4, QUERY, TEXT, VECTOR, configured, query, stored, vector,
};
use super::documents::to_vector;
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::{count, integer, text};
use crate::operator::TypeOperators;

const FLOAT4: SqlType = SqlType::Float4;
const WEIGHTS: SqlType = SqlType::Float4Array;

#[rustfmt::skip]
pub static OPERATORS: TypeOperators = &[
    ("@@", 3634), ("@@", 3635), ("@@", 3760), ("@@", 3761), ("@@@", 3634), ("@@@", 3635),
    ("&&", 3669), ("||", 3670), ("!!", 3671), ("<->", 5003), ("@>", 3691), ("<@", 3692),
];

#[rustfmt::skip]
pub static ROWS: &[Function] = &[
    row(3746, "to_tsquery", &[CONFIG, TEXT], QUERY, |a, c| parse(QuerySyntax::Standard, a, c)),
    row(3750, "to_tsquery", &[TEXT], QUERY, |a, c| parse(QuerySyntax::Standard, a, c)).stable(),
    row(3747, "plainto_tsquery", &[CONFIG, TEXT], QUERY, |a, c| parse(QuerySyntax::Plain, a, c)),
    row(3751, "plainto_tsquery", &[TEXT], QUERY, |a, c| parse(QuerySyntax::Plain, a, c)).stable(),
    row(5006, "phraseto_tsquery", &[CONFIG, TEXT], QUERY, |a, c| parse(QuerySyntax::Phrase, a, c)),
    row(5001, "phraseto_tsquery", &[TEXT], QUERY, |a, c| parse(QuerySyntax::Phrase, a, c)).stable(),
    row(5007, "websearch_to_tsquery", &[CONFIG, TEXT], QUERY, |a, c| parse(QuerySyntax::WebSearch, a, c)),
    row(5009, "websearch_to_tsquery", &[TEXT], QUERY, |a, c| parse(QuerySyntax::WebSearch, a, c)).stable(),
    row(3634, "ts_match_vq", &[VECTOR, QUERY], BOOL, is_match),
    row(3635, "ts_match_qv", &[QUERY, VECTOR], BOOL, |a, c| is_match(&[a[1].clone(), a[0].clone()], c)),
    row(3761, "ts_match_tq", &[TEXT, QUERY], BOOL, |a, c| is_match(&[to_vector(a, c)?, a[1].clone()], c)).stable(),
    row(3760, "ts_match_tt", &[TEXT, TEXT], BOOL, |a, c| {
        is_match(&[to_vector(a, c)?, parse(QuerySyntax::Plain, &a[1..], c)?], c)
    }).stable(),
    row(3669, "tsquery_and", &[QUERY, QUERY], QUERY, |a, _| combine(a, Operator::And)),
    row(3670, "tsquery_or", &[QUERY, QUERY], QUERY, |a, _| combine(a, Operator::Or)),
    row(5003, "tsquery_phrase", &[QUERY, QUERY], QUERY, |a, _| combine(a, Operator::Phrase(1))),
    row(5004, "tsquery_phrase", &[QUERY, QUERY, INT4], QUERY, |a, _| {
        combine(a, Operator::phrase(integer(a, 2)?).map_err(sql_error)?)
    }),
    row(3671, "tsquery_not", &[QUERY], QUERY, |a, _| {
        stored(query(a, 0)?.0.map(Node::negated).transpose().and_then(|root| Query(root).encode()))
    }),
    row(3691, "tsq_mcontains", &[QUERY, QUERY], BOOL, |a, _| Ok(Datum::Bool(query(a, 0)?.contains(&query(a, 1)?)))),
    row(3692, "tsq_mcontained", &[QUERY, QUERY], BOOL, |a, _| Ok(Datum::Bool(query(a, 1)?.contains(&query(a, 0)?)))),
    row(3668, "tsquery_cmp", &[QUERY, QUERY], INT4, |a, _| Ok(Datum::Int4(compare::compare(QUERY, &a[0], &a[1]) as i32))),
    row(3672, "numnode", &[QUERY], INT4, |a, _| count(query(a, 0)?.0.as_ref().map_or(0, Node::node_count))),
    row(3673, "querytree", &[QUERY], TEXT, |a, _| Ok(Datum::text(indexable_text(&query(a, 0)?)))),
    row(3684, "ts_rewrite", &[QUERY, QUERY, QUERY], QUERY, |a, c| {
        stored(tsquery::rewrite(&query(a, 0)?, &query(a, 1)?, &query(a, 2)?, c.budget))
    }),
    row(3703, "ts_rank", &[WEIGHTS, VECTOR, QUERY, INT4], FLOAT4, rank),
    row(3704, "ts_rank", &[WEIGHTS, VECTOR, QUERY], FLOAT4, rank),
    row(3705, "ts_rank", &[VECTOR, QUERY, INT4], FLOAT4, rank),
    row(3706, "ts_rank", &[VECTOR, QUERY], FLOAT4, rank),
    row(3707, "ts_rank_cd", &[WEIGHTS, VECTOR, QUERY, INT4], FLOAT4, cover_density),
    row(3708, "ts_rank_cd", &[WEIGHTS, VECTOR, QUERY], FLOAT4, cover_density),
    row(3709, "ts_rank_cd", &[VECTOR, QUERY, INT4], FLOAT4, cover_density),
    row(3710, "ts_rank_cd", &[VECTOR, QUERY], FLOAT4, cover_density),
];

/// Parses a query, or takes it from the cache, because a scan makes the same call for each row.
fn parse(syntax: QuerySyntax, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (configuration, args) = configured(args, context)?;
    let text = text(args, 0)?;
    context.regex_cache.contents().search_queries.get(syntax, configuration, text, || {
        let query = analyze::to_query(configuration, syntax, text, context.budget);
        stored(query.and_then(|query| query.encode()))
    })
}

fn is_match(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let found = matching::matches(vector(args, 0)?, &query(args, 1)?, context.budget);
    found.map(Datum::Bool).map_err(sql_error)
}

fn combine(args: &[Datum], operator: Operator) -> SqlResult<Datum> {
    stored(query(args, 0)?.combine(operator, query(args, 1)?).and_then(|query| query.encode()))
}

/// Returns the part of `query` that an index can search for, or `T` if there is none.
fn indexable_text(query: &Query<'_>) -> String {
    match query.0.as_ref().map(Node::without_negations) {
        Some(None) => "T".to_owned(),
        root => Query(root.flatten()).to_text(),
    }
}

fn weights(array: &basalt_types::Array) -> SqlResult<Weights> {
    let invalid = |state, reason| Err(SqlError::new(state, format!("array of weight {reason}")));
    if array.is_empty() || array.is_multidimensional() {
        return invalid(SqlState::ArraySubscriptError, "must be one-dimensional");
    }
    let Some(given) = array.first_chunk::<4>() else {
        return invalid(SqlState::ArraySubscriptError, "is too short");
    };
    if array.iter().any(Datum::is_null) {
        return invalid(SqlState::NullValueNotAllowed, "must not contain nulls");
    }
    let number = |value: &Datum| if let Datum::Float4(number) = value { *number } else { 0.0 };
    Weights::new(given.each_ref().map(number)).map_err(sql_error)
}

/// Returns the parameters of a call of a ranking function, and its arguments from the vector on.
fn ranking(args: &[Datum]) -> SqlResult<(Ranking, &[Datum])> {
    let (weights, args) = match args {
        [Datum::Array(given), rest @ ..] => (weights(given)?, rest),
        _ => (Weights::default(), args),
    };
    let normalization = if let Some(Datum::Int4(flags)) = args.get(2) { *flags } else { 0 };
    Ok((Ranking { weights, normalization }, args))
}

fn rank(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (ranking, args) = ranking(args)?;
    let rank = ranking.rank(vector(args, 0)?, &query(args, 1)?, context.budget);
    rank.map(Datum::Float4).map_err(sql_error)
}

fn cover_density(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (ranking, args) = ranking(args)?;
    let rank = ranking.cover_density(vector(args, 0)?, &query(args, 1)?, context.budget);
    rank.map(Datum::Float4).map_err(sql_error)
}
