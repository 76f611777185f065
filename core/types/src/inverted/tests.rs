//! Tests of the terms of values and of the queries for search conditions.

use basalt_base::codec::{Reader, Writer};
use basalt_base::encode::Wire;

use super::{InvertedColumn, OperatorClass, Strategy, TermQuery, split_key};
use crate::{SqlType, text_format};

/// Returns the `rows` that the query for `strategy` and `operand` selects, or `None` if there is no
/// query.
fn selected<'r>(
    class: OperatorClass,
    types: [SqlType; 2],
    rows: &[&'r str],
    strategy: Strategy,
    operand: &str,
) -> Option<Vec<&'r str>> {
    let column = InvertedColumn { position: 0, ty: types[0], class };
    let query = column.query(strategy, &text_format::parse(types[1], -1, operand).unwrap())?;
    let mut encoded = Writer::new();
    query.write(&mut encoded);
    assert_eq!(TermQuery::read(&mut Reader::new(encoded.into_bytes(), "query")).unwrap(), query);
    let is_selected = |row: &&str| {
        let mut terms = Vec::new();
        column.add_terms(&text_format::parse(types[0], -1, row).unwrap(), &mut terms);
        let has = |start: &&[u8]| terms.iter().any(|term| term.starts_with(start));
        assert!(!query.selects(&terms) || query.cover(&<[u8]>::len).iter().any(has));
        query.selects(&terms)
    };
    Some(rows.iter().copied().filter(is_selected).collect())
}

#[test]
fn text_search_ignores_negations_and_positions() {
    let (types, rows) = ([SqlType::TsVector, SqlType::TsQuery], ["a b", "ab c", "c", ""]);
    let find = |query| selected(OperatorClass::Lexemes, types, &rows, Strategy::Matches, query);
    assert_eq!(find("b <-> a & !c"), Some(vec!["a b"]));
    assert_eq!(find("a:* & (b | c)"), Some(vec!["a b", "ab c"]));
    assert_eq!(find(""), Some(vec![]));
    assert_eq!(find("a | !b"), None);
}

#[test]
fn equal_json_numbers_have_the_same_terms() {
    let rows = [r#"{"a": 10.00}"#, r#"{"a": 1}"#, r#"{"b": 10, "a": 0}"#, r#"{"a": "10"}"#];
    let find =
        |class| selected(class, [SqlType::Jsonb; 2], &rows, Strategy::Contains, r#"{"a":10}"#);
    assert_eq!(find(OperatorClass::Jsonb), Some(vec![rows[0], rows[2]]));
    assert_eq!(find(OperatorClass::JsonbPaths), Some(vec![rows[0]]));
}

#[test]
fn empty_arrays_are_contained_in_every_array() {
    let (types, rows) = ([SqlType::Int4Array; 2], ["{}", "{0,1}", "{2}", "{NULL}"]);
    let find = |strategy, array| selected(OperatorClass::Elements, types, &rows, strategy, array);
    assert_eq!(find(Strategy::ContainedBy, "{2}"), Some(vec!["{}", "{2}", "{NULL}"]));
    assert_eq!(find(Strategy::Equals, "{}"), Some(vec!["{}", "{NULL}"]));
    assert_eq!(find(Strategy::Overlaps, "{}"), Some(vec![]));
    assert_eq!(find(Strategy::Contains, "{}"), None);
}

#[test]
fn trigrams_ignore_case() {
    let (types, rows) = ([SqlType::Text; 2], ["ΟΔΟΣ", "οδος", "word", "sword"]);
    let find =
        |strategy, text| selected(crate::extension::trigram::CLASS, types, &rows, strategy, text);
    assert_eq!(find(Strategy::Like, "%δοσ"), Some(vec!["ΟΔΟΣ", "οδος"]));
    assert_eq!(find(Strategy::Regex, "^wor"), Some(vec!["word"]));
    assert_eq!(find(Strategy::Similar(0.8), "word"), Some(vec!["word"]));
    assert_eq!(find(Strategy::Like, "%wo%"), None);
}

#[test]
fn terms_are_short_and_end_at_their_only_zero_byte() {
    let column = InvertedColumn { position: 0, ty: SqlType::Text, class: OperatorClass::Scalar };
    let mut terms = Vec::new();
    for end in ["a", "b"] {
        column.add_terms(&crate::Datum::text("\u{1}".repeat(5_000) + end), &mut terms);
    }
    assert!(terms[0] != terms[1] && terms[0].len() < 300);
    assert_eq!(split_key(&[&terms[0][..], &[0, 7]].concat()), (&terms[0][..], &[0, 7][..]));
}
