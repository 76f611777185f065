//! Properties of the algorithms on generated input. The golden scripts of `basalt-core` compare
//! their results with PostgreSQL's.

use std::cell::Cell;

use crate::analyze::{self, QuerySyntax};
use crate::dictionary::{Configuration, Dictionary};
use crate::headline::{self, Options};
use crate::parser::Parser;
use crate::query::{self, Query};
use crate::rank::Ranking;
use crate::vector::{self, Vector};
use crate::{Budget, Error, Result, hstore, matching, trigram};

struct Steps(Cell<usize>);

impl Budget for Steps {
    fn charge(&self, steps: usize) -> Result<()> {
        let left = self.0.get().checked_sub(steps).ok_or_else(|| Error::limit("no steps left"))?;
        self.0.set(left);
        Ok(())
    }
}

fn unlimited() -> Steps {
    Steps(Cell::new(usize::MAX))
}

/// Returns `count` texts that each consist of up to `length` of the `pieces`.
fn texts(pieces: &[&str], length: u64, count: usize) -> Vec<String> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut below = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % bound
    };
    let text =
        |_| (0..=below(length)).map(|_| pieces[below(pieces.len() as u64) as usize]).collect();
    (0..count).map(text).collect()
}

const PROSE: [&str; 28] = [
    "a", "rats", "co", "é", "\u{301}", "1", "e", ".", "..", "-", "_", "/", "@", ":", "://", "~",
    "<", ">", "</", "script", "&", ";", "#", "\"", "'", "\\", " ", "or",
];
const QUERY: [&str; 14] =
    ["a", "b", "ab", "'c d'", ":*", ":AB", "!", "&", "|", "<->", "<2>", "(", ")", " "];

#[test]
fn tokens_cover_their_text() {
    for text in texts(&PROSE, 12, 20_000) {
        let budget = unlimited();
        let tokens = Parser::new(&text, &budget).map(Result::unwrap);
        let joined: String = tokens.filter(|t| !t.kind.has_parts()).map(|t| t.text).collect();
        assert_eq!(joined, text);
    }
}

#[test]
fn vectors_round_trip() {
    for text in texts(&PROSE, 12, 3_000) {
        let stored = analyze::to_vector(Configuration::ENGLISH, &[&text], &unlimited()).unwrap();
        let (vector, mut sent) = (Vector::new(&stored), Vec::new());
        vector.send(&mut sent);
        assert_eq!(vector::receive(&sent).unwrap(), stored);
        assert_eq!(vector::parse(&vector.to_text()).unwrap(), stored);
        assert!(vector.entries().all(|entry| vector.find(entry.bytes, false).count() == 1));
    }
}

#[test]
fn queries_round_trip() {
    let mut valid = 0;
    for query in texts(&QUERY, 9, 30_000).iter().filter_map(|text| Query::parse(text).ok()) {
        let (stored, mut sent) = (query.encode().unwrap(), Vec::new());
        query.send(&mut sent);
        assert_eq!(Query::decode(&stored).unwrap(), query);
        assert_eq!(Query::receive(&sent).unwrap(), query);
        assert_eq!(Query::parse(&query.to_text()).unwrap().to_text(), query.to_text());
        let key = query::sort_key(&stored);
        assert_eq!(query::sort_key(&Query::decode(key).unwrap().encode().unwrap()), key);
        valid += 1;
    }
    assert!(valid > 1_000, "{valid}");
}

#[test]
fn truncated_values_do_not_panic() {
    let vector = vector::parse("a:1,2 bc d:3A").unwrap();
    let query = Query::parse("a <-> !b:* | c").unwrap().encode().unwrap();
    let pairs = hstore::parse("a=>1, b=>NULL").unwrap();
    for end in 0..vector.len() {
        Vector::new(&vector[..end]).to_text();
    }
    assert!((0..query::sort_key(&query).len()).all(|end| Query::decode(&query[..end]).is_err()));
    assert!((0..pairs.len()).all(|end| hstore::pairs(&pairs[..end]).is_err()));
}

#[test]
fn any_query_can_be_matched_ranked_and_highlighted() {
    let (simple, budget) = (Configuration::all().next().unwrap(), unlimited());
    let lists = ["", "MinWords=1, MaxWords=2", "MaxFragments=2, MinWords=1, MaxWords=3"];
    let documents = texts(&["a ", "b ", "ab ", "c-d ", "<i>", "12 "], 14, 7);
    for text in texts(&QUERY, 7, 3_000) {
        let Ok(query) = analyze::to_query(simple, QuerySyntax::Standard, &text, &budget) else {
            continue;
        };
        for (document, options) in documents.iter().zip(lists.iter().cycle()) {
            let stored = analyze::to_vector(simple, &[document], &budget).unwrap();
            let (vector, options) = (Vector::new(&stored), Options::parse(options).unwrap());
            let density = Ranking::default().cover_density(vector, &query, &budget).unwrap();
            let is_match = matching::matches(vector, &query, &budget).unwrap();
            assert!(text.contains('!') || is_match == (density > 0.0), "{text} in {document}");
            assert!(Ranking::default().rank(vector, &query, &budget).unwrap() >= 0.0);
            headline::headline(simple, document, &query, &options, &budget).unwrap();
        }
    }
}

#[test]
fn stemmers_accept_words_of_any_script() {
    let pieces = [
        "a",
        "e",
        "y",
        "s",
        "n",
        "ing",
        "lar",
        "é",
        "ı",
        "ü",
        "ß",
        "ij",
        "ов",
        "я",
        "ος",
        "ά",
        "ال",
        "ة",
        "का",
        "्",
        "கள்",
        "ு",
        "ען",
        "גע",
        "ներ",
        "ė",
        "'",
        "𝒜",
    ];
    let words = texts(&pieces, 5, 1_500);
    for dictionary in Dictionary::all() {
        assert_eq!(Dictionary::by_oid(dictionary.oid()), Some(dictionary));
        assert!(
            words.iter().all(|word| dictionary.lexeme(word, false).is_none_or(|l| !l.is_empty()))
        );
    }
}

#[test]
fn expensive_input_exhausts_the_budget() {
    let budget = Steps(Cell::new(1_000_000));
    let text = "a_".repeat(20_000);
    assert_eq!(
        analyze::to_vector(Configuration::ENGLISH, &[&text], &budget).unwrap_err().code,
        "54000"
    );
    assert_eq!(Query::parse(&"a&".repeat(5_000)).unwrap_err().code, "54001");
}

#[test]
fn patterns_require_only_trigrams_of_matching_text() {
    let has_all = |text: &str, required: &[trigram::Trigram]| {
        required.iter().all(|wanted| trigram::trigrams(text).contains(wanted))
    };
    for (pattern, text, count) in
        [("%Cat_ d%", "locate dog", 2), ("a\\%b", "a%b", 4), ("%a%", "a", 0)]
    {
        let required = trigram::required_by_like(pattern, Some('\\'));
        assert!(has_all(text, &required) && required.len() == count, "{pattern}: {required:?}");
    }
    for (pattern, text) in [
        ("colou?red", "discolored"),
        ("^ab+cde$", "abbbcde"),
        ("abc(def|x)*ghi|zzz", "abcghi"),
        ("abcd{0,2}e[]|]f\\.g\\w", "abce|f.gh"),
    ] {
        let alternatives = trigram::required_by_regex(pattern).unwrap();
        assert!(has_all(text, &alternatives[0]) && !alternatives[0].is_empty(), "{pattern}");
    }
    assert_eq!(trigram::required_by_regex("(?x)a b c"), None);
}
