//! The types and operator classes of `ltree` (PostgreSQL manual, appendix F).
//!
//! An index lists a path under itself, under each of its ancestors and under each of its labels:
//!
//! ```text
//!   a.b     is a.b       within (root), a, a.b       has a, b
//! ```

pub mod path;
pub mod pattern;

use basalt_base::{SqlError, SqlResult, SqlState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::pattern::{Level, Pattern, Word, text_query};
use super::manifest::{ClassDef, Declaration, Manifest, Support, TokenSink, TypeDef};
use crate::byte_codec::ByteCodec;
use crate::index_options::{TreeMethod, class};
use crate::inverted::InvertedMethod::Gist;
use crate::inverted::Strategy::{ContainedBy, Contains, Equals, Regex, Satisfies};
use crate::inverted::{InvertedColumn, Strategy, TermQuery, tagged};
use crate::{Datum, SqlType, binary_format};

pub(super) const MANIFEST: Manifest = Manifest {
    types: &[
        TypeDef::new(SqlType::Ltree, "ltree_", &LTREE),
        TypeDef::new(SqlType::Lquery, "lquery_", &LQUERY).unordered(),
        TypeDef::new(SqlType::Ltxtquery, "ltxtq_", &LTXTQUERY).unordered(),
    ],
    tree_classes: &[
        class(TreeMethod::Btree, 14_090, "ltree_ops", 14_090, 14_000),
        class(TreeMethod::Hash, 14_091, "hash_ltree_ops", 14_091, 14_000),
    ],
    inverted_classes: &[
        ClassDef::new(20, SqlType::Ltree, FOR_PATHS, support(|_| true)),
        ClassDef::new(21, SqlType::LtreeArray, FOR_ARRAYS, support(|strategy| strategy != Equals)),
    ],
    ..Manifest::new("ltree", "1.2", "type for paths in trees")
};

const FOR_PATHS: &[Declaration] =
    &[Declaration::new(Gist, 14_092, "gist_ltree_ops").by_default().with_parameter("siglen")];
const FOR_ARRAYS: &[Declaration] =
    &[Declaration::new(Gist, 14_093, "gist__ltree_ops").by_default().with_parameter("siglen")];

/// The byte that precedes the text in the binary format of each type.
const VERSION: u8 = 1;

/// Builds the codec of a type whose binary format is [`VERSION`] followed by its text format.
macro_rules! codec {
    ($parse:expr, $format:expr) => {{
        const PARSE: fn(&str) -> SqlResult<Vec<u8>> = $parse;
        const FORMAT: fn(&[u8]) -> SqlResult<String> = $format;
        ByteCodec {
            parse: PARSE,
            format: FORMAT,
            receive: |bytes| PARSE(received_text(bytes)?),
            send: |stored, out| {
                out.push(VERSION);
                out.extend_from_slice(FORMAT(stored)?.as_bytes());
                Ok(())
            },
        }
    }};
}

const LTREE: ByteCodec = codec!(|text| Ok(path::encode(&path::parse(text)?)), |stored| {
    Ok(path::labels(stored)?.join("."))
});
const LQUERY: ByteCodec =
    codec!(|text| Ok(Pattern::decode(text.as_bytes())?.to_text().into()), stored_text);
const LTXTQUERY: ByteCodec =
    codec!(|text| Ok(text_query(text.as_bytes())?.to_text(Word::to_string).into()), stored_text);

fn stored_text(stored: &[u8]) -> SqlResult<String> {
    binary_format::decode_text(stored).map(str::to_owned)
}

fn received_text(bytes: &[u8]) -> SqlResult<&str> {
    match bytes.split_first() {
        Some((&VERSION, text)) => binary_format::decode_text(text),
        _ => {
            let message = "unsupported ltree version number";
            Err(SqlError::new(SqlState::InvalidBinaryRepresentation, message))
        }
    }
}

/// The first bytes of the three kinds of tokens.
const IS: u8 = b'=';
const WITHIN: u8 = b'<';
const HAS: u8 = b'L';

const fn support(supports: fn(Strategy) -> bool) -> Support {
    Support::Terms { supports, tokens, query }
}

/// Returns the hashes of the root, of the other ancestors of a path, and of the path itself.
fn ancestors(labels: &[&str]) -> Vec<u64> {
    let mut hashes = vec![0];
    for (at, label) in labels.iter().enumerate() {
        hashes.push(xxh3_64_with_seed(label.as_bytes(), hashes[at]));
    }
    hashes
}

fn path_token(kind: u8, hash: u64) -> Vec<u8> {
    [&[kind][..], &hash.to_be_bytes()[..]].concat()
}

fn tokens(_: InvertedColumn, value: &Datum, add: TokenSink<'_>) {
    add_tokens(value, add);
}

/// Adds the tokens of a path, or of each path in an array.
fn add_tokens(value: &Datum, add: TokenSink<'_>) {
    match value {
        Datum::Array(paths) => {
            for path in paths.iter() {
                add_tokens(path, add);
            }
        }
        Datum::Bytea(stored) => {
            let labels = path::labels(stored).unwrap_or_default();
            let hashes = ancestors(&labels);
            add(&path_token(IS, hashes[labels.len()]));
            for hash in hashes {
                add(&path_token(WITHIN, hash));
            }
            for label in labels {
                add(&tagged(HAS, label));
            }
        }
        _ => {}
    }
}

fn query(column: InvertedColumn, strategy: Strategy, value: &Datum) -> Option<TermQuery> {
    let stored = match (strategy, value) {
        (Regex, Datum::Array(patterns)) => {
            return TermQuery::any(patterns.iter().map(|pattern| query(column, Regex, pattern)));
        }
        (_, Datum::Bytea(stored)) => stored,
        _ => return None,
    };
    let whole =
        |kind: u8, labels: &[&str]| column.term(&path_token(kind, ancestors(labels)[labels.len()]));
    let has = |word: &Word<'_>| column.term(&tagged(HAS, word.text)).filter(|_| word.is_exact());
    match strategy {
        Equals => whole(IS, &path::labels(stored).ok()?),
        ContainedBy => whole(WITHIN, &path::labels(stored).ok()?),
        Contains => {
            let hashes = ancestors(&path::labels(stored).ok()?);
            TermQuery::any(hashes.into_iter().map(|hash| column.term(&path_token(IS, hash))))
        }
        Satisfies => text_query(stored).ok()?.query(has),
        Regex => {
            let levels = Pattern::decode(stored).ok()?.levels;
            let start: Vec<&str> = levels.iter().map_while(Level::literal).collect();
            let within = whole(WITHIN, &start).filter(|_| !start.is_empty());
            let later = levels[start.len()..].iter().map(Level::required_words);
            let later = later.filter(|words| !words.is_empty());
            TermQuery::all(later.map(|words| TermQuery::any(words.iter().map(has))).chain([within]))
        }
        _ => None,
    }
}
