//! The functions and operators of `pg_trgm`.

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult};
use basalt_search::trigram::{self, Extent};
use basalt_types::inverted::Strategy;
use basalt_types::text_search::{THRESHOLD_SETTINGS, sql_error};
use basalt_types::{Datum, FormatSettings, SqlType, text_format};

use super::module::{Module, Strategies};
use crate::context::EvalContext;
use crate::function::{self, Function, row};
use crate::functions::text;
use crate::operator::TypeOperators;

const TEXT: SqlType = SqlType::Text;
const PAIR: &[SqlType] = &[TEXT, TEXT];
const BOOL: SqlType = SqlType::Bool;
const FLOAT4: SqlType = SqlType::Float4;

/// A measure of similarity. Its number is the position of its threshold in the settings.
#[derive(Clone, Copy)]
enum Measure {
    Whole,
    Word,
    StrictWord,
}

use Measure::{StrictWord, Whole, Word};

pub(super) static MODULE: Module =
    Module { functions: ROWS, operators: OPERATORS, strategies, ..Module::EMPTY };

#[rustfmt::skip]
static OPERATORS: TypeOperators = &[
    ("%", 11_203), ("<%", 11_204), ("%>", 11_205), ("<<%", 11_206), ("%>>", 11_207),
    ("<->", 11_208), ("<<->", 11_209), ("<->>", 11_210), ("<<<->", 11_211), ("<->>>", 11_212),
];

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(11_200, "similarity", PAIR, FLOAT4, |a, c| Whole.of(a, c).map(Datum::Float4)),
    row(11_201, "word_similarity", PAIR, FLOAT4, |a, c| Word.of(a, c).map(Datum::Float4)),
    row(11_202, "strict_word_similarity", PAIR, FLOAT4, |a, c| StrictWord.of(a, c).map(Datum::Float4)),
    row(11_203, "similarity_op", PAIR, BOOL, |a, c| Whole.is_similar(a, c)).stable(),
    row(11_204, "word_similarity_op", PAIR, BOOL, |a, c| Word.is_similar(a, c)).stable(),
    row(11_205, "word_similarity_commutator_op", PAIR, BOOL, |a, c| Word.is_similar(&swapped(a), c)).stable(),
    row(11_206, "strict_word_similarity_op", PAIR, BOOL, |a, c| StrictWord.is_similar(a, c)).stable(),
    row(11_207, "strict_word_similarity_commutator_op", PAIR, BOOL, |a, c| StrictWord.is_similar(&swapped(a), c)).stable(),
    row(11_208, "similarity_dist", PAIR, FLOAT4, |a, c| Whole.distance(a, c)),
    row(11_209, "word_similarity_dist_op", PAIR, FLOAT4, |a, c| Word.distance(a, c)),
    row(11_210, "word_similarity_dist_commutator_op", PAIR, FLOAT4, |a, c| Word.distance(&swapped(a), c)),
    row(11_211, "strict_word_similarity_dist_op", PAIR, FLOAT4, |a, c| StrictWord.distance(a, c)),
    row(11_212, "strict_word_similarity_dist_commutator_op", PAIR, FLOAT4, |a, c| StrictWord.distance(&swapped(a), c)),
    row(11_213, "show_trgm", &[TEXT], SqlType::TextArray, |a, c| {
        let shown = trigram::show(&letters(a, 0, c)?, c.budget).map_err(sql_error)?;
        Ok(Datum::Array(shown.into_iter().map(Datum::text).collect()))
    }),
    row(11_214, "show_limit", &[], FLOAT4, |_, c| Ok(Datum::Float4(Whole.threshold(c) as f32))).stable(),
    row(11_215, "set_limit", &[FLOAT4], FLOAT4, set_limit).volatile(),
];

/// An index has the trigrams of `C.UTF-8`, which do not bound a similarity in the locale `C`. The
/// versions of the functions for that locale have other OIDs.
fn strategies(function: &Function, settings: &FormatSettings) -> Strategies {
    let [whole, word, strict_word] =
        settings.search.thresholds.map(|limit| Some(Strategy::Similar(limit.get())));
    match function.oid {
        11_203 => [whole; 2],
        11_204 => [None, word],
        11_205 => [word, None],
        11_206 => [None, strict_word],
        11_207 => [strict_word, None],
        11_208 => [Some(Strategy::MostSimilar); 2],
        11_209 | 11_211 => [None, Some(Strategy::MostSimilar)],
        11_210 | 11_212 => [Some(Strategy::MostSimilar), None],
        _ => [None; 2],
    }
}

/// Returns the argument `at`. In the locale `C`, its non-ASCII characters only separate words.
fn letters<'a>(args: &'a [Datum], at: usize, context: &EvalContext) -> SqlResult<Cow<'a, str>> {
    let text = text(args, at)?;
    if !context.regex_cache.is_ascii() || text.is_ascii() {
        return Ok(text.into());
    }
    Ok(text.replace(|c: char| !c.is_ascii(), " ").into())
}

fn swapped(args: &[Datum]) -> [Datum; 2] {
    [args[1].clone(), args[0].clone()]
}

impl Measure {
    fn of(self, args: &[Datum], context: &EvalContext) -> SqlResult<f32> {
        let (first, second) = (&letters(args, 0, context)?, &letters(args, 1, context)?);
        let budget = context.budget;
        let similarity = match self {
            Whole => trigram::similarity(first, second, budget),
            Word => trigram::word_similarity(first, second, Extent::Any, budget),
            StrictWord => trigram::word_similarity(first, second, Extent::WholeWords, budget),
        };
        similarity.map_err(sql_error)
    }

    fn threshold(self, context: &EvalContext) -> f64 {
        context.session.current_style().search.thresholds[self as usize].get()
    }

    fn is_similar(self, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
        Ok(Datum::Bool(f64::from(self.of(args, context)?) >= self.threshold(context)))
    }

    fn distance(self, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
        Ok(Datum::Float4(1.0 - self.of(args, context)?))
    }
}

fn set_limit(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let Some((catalog, set_config)) = context.catalog.zip(function::named("set_config").next())
    else {
        return Err(SqlError::unsupported("set_limit() outside a session"));
    };
    let value = Datum::text(text_format::to_string(FLOAT4, &args[0]));
    catalog.call(set_config, &[Datum::text(THRESHOLD_SETTINGS[0]), value, Datum::Bool(false)])?;
    Ok(args[0].clone())
}
