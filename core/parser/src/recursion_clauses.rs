//! The `SEARCH` and `CYCLE` clauses of a recursive `WITH` query, which sqlparser lacks.
//!
//! A recursive query cannot have `ORDER BY`, so the clauses are moved there, as calls of sentinels:
//!
//! ```text
//!   AS (…) SEARCH DEPTH FIRST BY a, b SET o      AS (… ORDER BY [depth](o, a, b))
//!   AS (…) CYCLE a SET m TO 1 DEFAULT 0 USING p  AS (… ORDER BY [cycle](m, p, 1, 0, a))
//! ```

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::keyword_of;
use crate::sentinels::sentinel;
/// The most tokens in one clause.
const CLAUSE_TOKENS_MAX: usize = 256;

/// Moves each `SEARCH` and `CYCLE` clause into its query. A malformed clause stays, and causes a
/// syntax error.
pub(crate) fn encode(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let begins =
        |of: &TokenWithSpan| matches!(keyword_of(&of.token), Keyword::SEARCH | Keyword::CYCLE);
    if !tokens.iter().any(begins) {
        return tokens;
    }
    let (mut result, mut at) = (Vec::with_capacity(tokens.len()), 0);
    while let Some(token) = tokens.get(at) {
        at += 1;
        if token.token == Token::RParen {
            let mut separator = vec![Token::make_keyword("ORDER"), Token::make_keyword("BY")];
            for parse in [Clause::search, Clause::cycle] {
                let mut clause = Clause { tokens: &tokens[at..], at: 0 };
                let Some((name, args)) = parse(&mut clause) else { continue };
                at += clause.at;
                let generated = |new| TokenWithSpan::new(new, token.span);
                result.extend(
                    std::mem::replace(&mut separator, vec![Token::Comma])
                        .into_iter()
                        .map(generated),
                );
                result.extend([sentinel(name), Token::LParen].map(generated));
                result.extend(args.join(&generated(Token::Comma)));
                result.push(generated(Token::RParen));
            }
        }
        result.push(token.clone());
    }
    result
}

/// The name of a sentinel, and the tokens of each of its arguments.
type SentinelCall = (&'static str, Vec<Vec<TokenWithSpan>>);

/// A position in the tokens that may start with a clause.
struct Clause<'t> {
    tokens: &'t [TokenWithSpan],
    at: usize,
}

impl Clause<'_> {
    fn search(&mut self) -> Option<SentinelCall> {
        self.expect("SEARCH")?;
        let order = ["depth", "breadth"].into_iter().find(|word| self.expect(word).is_some())?;
        self.expect("FIRST")?;
        self.expect("BY")?;
        let columns = self.until("SET")?;
        Some((order, vec![self.name()?, columns]))
    }

    fn cycle(&mut self) -> Option<SentinelCall> {
        self.expect("CYCLE")?;
        let (columns, mark) = (self.until("SET")?, self.name()?);
        let [on, off] = if self.expect("TO").is_some() {
            [self.until("DEFAULT")?, self.until("USING")?]
        } else {
            self.expect("USING")?;
            ["TRUE", "FALSE"]
                .map(|word| vec![TokenWithSpan::new(Token::make_keyword(word), mark[0].span)])
        };
        Some(("cycle", vec![mark, self.name()?, on, off, columns]))
    }

    /// Returns the next token that is not whitespace, and the position after it.
    fn peek(&self) -> Option<(&TokenWithSpan, usize)> {
        let mut rest = self.tokens[self.at..].iter().zip(self.at + 1..);
        rest.find(|(token, _)| !matches!(token.token, Token::Whitespace(_)))
    }

    /// Consumes the keyword `expected`, or returns `None` if it is not next.
    fn expect(&mut self, expected: &str) -> Option<()> {
        let (TokenWithSpan { token: Token::Word(word), .. }, next) = self.peek()? else {
            return None;
        };
        (word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected))
            .then(|| self.at = next)
    }

    fn name(&mut self) -> Option<Vec<TokenWithSpan>> {
        let (token, next) = self.peek().filter(|(of, _)| matches!(of.token, Token::Word(_)))?;
        let name = vec![token.clone()];
        self.at = next;
        Some(name)
    }

    /// Consumes and returns a list of names or a constant, and consumes the keyword `end` after it.
    fn until(&mut self, end: &str) -> Option<Vec<TokenWithSpan>> {
        let mut found = Vec::new();
        while found.is_empty() || self.expect(end).is_none() {
            let (token, next) = self.peek().filter(|_| found.len() < CLAUSE_TOKENS_MAX)?;
            if matches!(token.token, Token::LParen | Token::RParen | Token::SemiColon) {
                return None;
            }
            found.push(token.clone());
            self.at = next;
        }
        Some(found)
    }
}
