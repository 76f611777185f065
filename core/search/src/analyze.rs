//! The conversion of text to vectors and queries under a configuration.

use std::borrow::Cow;
use std::collections::BTreeMap;

use basalt_fiber::preemption::retain;

use crate::dictionary::{Chain, Configuration};
use crate::error::{Budget, Result};
use crate::parser::{Parser, Token};
use crate::query::{self, Operand, Operator, Query, Term};
use crate::vector::{self, LEXEME_BYTES_MAX, Lexeme, POSITIONS_MAX, Position};

/// The cost of normalizing one word and recording its lexeme.
const STEPS_PER_WORD: usize = 100;

/// Returns the dictionaries for `token`, or `None` if the token occupies no position.
pub(crate) fn dictionary_of(configuration: Configuration, token: Token<'_>) -> Option<Chain> {
    configuration.chain(token.kind).filter(|_| token.text.len() <= LEXEME_BYTES_MAX)
}

/// Calls `visit` with the lexeme of each word in `text`, or with `None` for a stop word.
fn for_each_word(
    configuration: Configuration,
    text: &str,
    budget: &dyn Budget,
    visit: &mut dyn FnMut(Option<String>) -> Result<()>,
) -> Result<()> {
    for token in Parser::new(text, budget).with_c_locale(configuration.is_c_locale) {
        let token = token?;
        if let Some(dictionary) = dictionary_of(configuration, token) {
            budget.charge(STEPS_PER_WORD)?;
            // A few letters get longer in lowercase.
            visit(
                dictionary
                    .lexeme(token.text, configuration.is_c_locale)
                    .filter(|word| word.len() <= LEXEME_BYTES_MAX),
            )?;
        }
    }
    Ok(())
}

/// Returns the stored vector of a document that consists of `parts`. No phrase can span two parts.
///
/// # Errors
/// `54000` if the vector is too long.
pub fn to_vector(
    configuration: Configuration,
    parts: &[&str],
    budget: &dyn Budget,
) -> Result<Vec<u8>> {
    let (mut found, mut words) = (BTreeMap::<String, Vec<Position>>::new(), 0);
    for part in parts {
        let mut has_lexeme = false;
        for_each_word(configuration, part, budget, &mut |lexeme| {
            words += 1;
            let Some(lexeme) = lexeme else { return Ok(()) };
            has_lexeme = true;
            let positions = found.entry(lexeme).or_insert_with_key(|lexeme| {
                retain(2 * size_of::<Lexeme>() + lexeme.len());
                Vec::new()
            });
            // PostgreSQL keeps one position less here than in the type's input.
            positions.extend((positions.len() < POSITIONS_MAX - 1).then(|| Position::new(words)));
            vector::check_count(found.len())
        })?;
        words += usize::from(has_lexeme);
    }
    let lexeme = |(text, positions)| Lexeme { text: Cow::Owned(text), positions };
    vector::build(found.into_iter().map(lexeme).collect())
}

/// The ways to write a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuerySyntax {
    /// Operands and operators, as for `to_tsquery`.
    Standard,
    /// Words that must all occur, as for `plainto_tsquery`.
    Plain,
    /// Words that must occur in order, as for `phraseto_tsquery`.
    Phrase,
    /// The syntax of `websearch_to_tsquery`.
    WebSearch,
}

/// Parses a query and normalizes its words.
///
/// # Errors
/// `42601` if the standard syntax is violated, and `54000` or `54001` if the query is too large.
pub fn to_query(
    configuration: Configuration,
    syntax: QuerySyntax,
    text: &str,
    budget: &dyn Budget,
) -> Result<Query<'static>> {
    let operator = if syntax == QuerySyntax::Plain { Operator::And } else { Operator::Phrase(1) };
    let mut normalize = |written: Term<'static>| {
        let (mut joined, mut stop_words) = (None::<Operand>, 0);
        budget.charge(STEPS_PER_WORD)?;
        for_each_word(configuration, &written.lexeme, budget, &mut |lexeme| {
            let Some(lexeme) = lexeme else {
                stop_words += 1;
                return Ok(());
            };
            retain(size_of::<Operand>() + lexeme.len());
            let Term { weights, is_prefix, .. } = written;
            let term = Operand::term(Term { lexeme: Cow::Owned(lexeme), weights, is_prefix });
            // Stop words at the ends of one operand take no room.
            let skipped = 0..std::mem::take(&mut stop_words);
            joined = Some(match joined.take() {
                None => term,
                Some(left) => { skipped }
                    .try_fold(left, |left, _: usize| left.join(operator, Operand::default()))?
                    .join(operator, term)?,
            });
            Ok(())
        })?;
        Ok(joined.unwrap_or_default())
    };
    match syntax {
        QuerySyntax::Standard => query::parse_standard(text, &mut normalize),
        QuerySyntax::WebSearch => query::parse_web_search(text, &mut normalize),
        QuerySyntax::Plain | QuerySyntax::Phrase => {
            let whole = Term { lexeme: Cow::Owned(text.to_owned()), ..Term::default() };
            Ok(Query(normalize(whole)?.node))
        }
    }
}
