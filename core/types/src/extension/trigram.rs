//! The operator classes of `pg_trgm`, with which an index has a term for each trigram of a string.

use basalt_search::trigram::{self, Trigram};

use super::manifest::{ClassDef, Declaration, Manifest, Support, TokenSink};
use crate::inverted::InvertedMethod::{Gin, Gist};
use crate::inverted::Strategy::{Equals, Like, MostSimilar, Regex, Similar};
use crate::inverted::{InvertedColumn, OperatorClass, Strategy, TermQuery};
use crate::{Datum, SqlType};

const TAG: u8 = 4;
/// The class that is called `gin_trgm_ops` or `gist_trgm_ops`.
pub const CLASS: OperatorClass = OperatorClass::Defined(TAG);

pub(super) const MANIFEST: Manifest = Manifest {
    inverted_classes: &[ClassDef {
        coercible: &[SqlType::Varchar, SqlType::Citext],
        ..ClassDef::new(TAG, SqlType::Text, DECLARATIONS, SUPPORT)
    }],
    ..Manifest::new("pg_trgm", "1.6", "similarity and indexing of text by trigrams")
};

const DECLARATIONS: &[Declaration] = &[
    Declaration::new(Gin, 11_290, "gin_trgm_ops"),
    Declaration::new(Gist, 11_291, "gist_trgm_ops").with_parameter("siglen"),
];

const SUPPORT: Support = Support::Terms {
    supports: |strategy| matches!(strategy, Equals | Like | Regex | Similar(_) | MostSimilar),
    tokens,
    query,
};

/// Returns the token of a trigram. Letters with the same uppercase form are merged, such as the two
/// lowercase sigmas, because a pattern that ignores case does not distinguish them.
fn token(trigram: Trigram) -> Vec<u8> {
    let fold = |c: char| c.to_uppercase().flat_map(char::to_lowercase).next().unwrap_or(c);
    String::from_iter(trigram.map(fold)).into_bytes()
}

fn tokens(_: InvertedColumn, value: &Datum, add: TokenSink<'_>) {
    let Datum::Text(text) = value else { return };
    for trigram in trigram::trigrams(text) {
        add(&token(trigram));
    }
}

fn query(column: InvertedColumn, strategy: Strategy, value: &Datum) -> Option<TermQuery> {
    let Datum::Text(text) = value else { return None };
    let terms = |trigrams: Vec<Trigram>| {
        trigrams.into_iter().map(move |trigram| column.term(&token(trigram)))
    };
    match strategy {
        Like => TermQuery::all(terms(trigram::required_by_like(text, Some('\\')))),
        Regex => {
            let alternatives = trigram::required_by_regex(text)?.into_iter();
            TermQuery::any(alternatives.map(|all| TermQuery::all(terms(all))))
        }
        // No measure of similarity exceeds the share of the trigrams of `text` that a row has.
        Similar(threshold) => {
            let terms: Vec<TermQuery> = terms(trigram::trigrams(text)).flatten().collect();
            // Allow for the rounding of the similarity to single precision.
            let needed = (threshold * terms.len().max(1) as f64 * (1.0 - 1e-6)).ceil();
            TermQuery::at_least(needed as usize, terms)
        }
        _ => column.query_by_tokens(strategy, value),
    }
}
