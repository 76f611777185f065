//! Token-level rewrites that turn PostgreSQL syntax unknown to sqlparser into equivalent syntax
//! that it can parse. The names that start with `$` are [sentinels](crate::sentinels).
//!
//! | input | rewritten to |
//! |---|---|
//! | `substring(x for n from m)`, `substring(x similar p escape e)` | `substring(x from m for n)`, `substring(x from p for e)` |
//! | `substring(x, m)`, `from unnest(a)` | `"substring"(x, m)`, `from "unnest"(a)`, which are ordinary calls |
//! | `fetch first (n) rows only`, `… with ties` | `limit (n)`, `limit "$with ties"(n)` |
//! | `insert into t (values …)` | `insert into t values …` |
//! | `insert into t (with …)` | `insert into t with …` |
//! | a query `(values …)` in an expression | `(select * from (values …) as "*VALUES*")` |
//! | `((select …) union (select …))` in an expression | `(select * from ((select …) union (select …)) as "?")` |
//! | `for no key update`, `for key share` | `for share of "$key" for update`, `… for share` |
//! | `for update of a, b` | `for update of a for update of b` |
//! | `where current of c` | `where "$current of"(c)` |
//! | `delete from t *`, `update only t` | `delete from t`, `update [t]` |
//! | `from only (t)`, `group by all a`, `for read only` | `from [t]`, `group by a`, removed |
//! | `from f(x) as (a int)` | `from f(x) as f (a int)` |
//! | `explain analyse`, `explain (select …)` | `explain analyze`, `explain (format text) (select …)` |
//! | `f(a := 1)` | `f(a => 1)` |
//! | `drop index concurrently i` | `"$concurrently" drop index i` |
//! | `x between a = b and c` | `x between (a = b) and c` |
//! | `operator(pg_catalog.=) any` | `= any` |
//! | `rollup ((a) + 1)`, and likewise `cube` and `grouping sets` | `rollup (((a) + 1))` |
//! | `generated always as (a) [virtual]` | `generated always as (a) stored` |
//! | `row (a, b)` | `(a, b)` |
//! | `grouping sets (a, grouping sets (b, c))` | `grouping sets (a, b, c)` |
//! | `(t).*` | `"t".*`, with the quote style of a sentinel |
//! | `alter column a type text collate "C"` | `alter column a type table ("$" text collate "C")` |
//! | `collation for (a)` | `pg_collation_for(a)` |
//! | `alter column a drop identity` | `alter column a set default "$drop identity"` |
//! | `tablespace pg_default`, `using index tablespace pg_default` | removed (it is the only tablespace) |
//! | `create table … with (oids = false)`, `… without oids` | removed (tables never have OIDs) |
//! | `f(a, variadic b)` | `f(a, variadic => b)` |
//! | `t.*::text`, `($1).*` | `(t.*)::text`, `"$1".*` |
//! | `(order by a rows 1 preceding exclude ties)` | `(order by a, $exclude ties rows 1 preceding)` |
//! | `range '1 day'::interval preceding` | `range ('1 day'::interval) preceding` |
//!
//! `TABLE t` is rewritten separately, in [`super::table_query`].

use std::collections::BTreeSet;

use basalt_fiber::preemption::Charging;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Word};

use super::keyword_of;
use crate::sentinels::{
    CONCURRENTLY, CURRENT_OF, DROP_IDENTITY, DROP_IDENTITY_IF_EXISTS, EXCLUSIONS, KEY_LOCK,
    ONLY_QUOTE, WITH_TIES, sentinel,
};

use crate::TOKEN_STEPS;

const DEFAULT_TABLESPACE: &str = "pg_default";
/// The most tokens between `TYPE` and `COLLATE`.
const TYPE_TOKENS_MAX: usize = 16;
/// The most tokens in the offset of a window frame that starts with a string.
const OFFSET_TOKENS_MAX: usize = 64;
/// The maximum number of rewrite passes. Reordered arguments may contain further constructs to
/// rewrite, and each level of such nesting needs another pass.
const PASSES_MAX: usize = 8;

/// Applies all rewrites to the tokens of a statement, so that sqlparser can parse them.
pub fn rewrite_tokens(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| may_trigger_rewrite(&token.token)) {
        return tokens;
    }
    for _ in 0..PASSES_MAX {
        let (result, is_done) = pass(tokens);
        tokens = result;
        if is_done {
            break;
        }
    }
    tokens
}

/// Rewrites the constructs in `tokens` that sqlparser cannot parse, in one pass. Returns the new
/// tokens and whether rewriting is complete, which is false if tokens were moved and need another
/// pass.
fn pass(tokens: Vec<TokenWithSpan>) -> (Vec<TokenWithSpan>, bool) {
    let is_blank = |at: &usize| matches!(tokens[*at].token, Token::Whitespace(_));
    let all = (0..tokens.len()).charging(2 * TOKEN_STEPS);
    let visible: Vec<usize> = all.filter(|at| !is_blank(at)).collect();
    let mut text = TokenRewriter::new(visible.iter().map(|at| &tokens[*at].token).collect());
    for at in (0..text.tokens.len()).charging(TOKEN_STEPS) {
        if at >= text.moved_to {
            text.rewrite_at(at);
        }
    }
    let (mut edits, is_done) = (text.edits, text.moved_to == 0);
    if edits.is_empty() {
        return (tokens, true);
    }
    edits.sort_by_key(|edit| edit.at);
    let mut result = Vec::with_capacity(tokens.len() + 8);
    let mut edits = edits.into_iter().peekable();
    for (nth, at) in visible.iter().enumerate().charging(4 * TOKEN_STEPS) {
        let span = tokens[*at].span;
        let mut is_retained = true;
        while let Some(edit) = edits.next_if(|edit| edit.at == nth) {
            is_retained &= edit.keeps_original;
            result.extend(edit.tokens.into_iter().map(|token| TokenWithSpan { token, span }));
        }
        if is_retained {
            result.push(tokens[*at].clone());
        }
    }
    for edit in edits {
        let span = tokens.last().map_or_else(sqlparser::tokenizer::Span::empty, |last| last.span);
        result.extend(edit.tokens.into_iter().map(|token| TokenWithSpan { token, span }));
    }
    (result, is_done)
}

/// Returns whether `token` can trigger a rewrite. Statements without such a token are skipped.
fn may_trigger_rewrite(token: &Token) -> bool {
    matches!(
        keyword_of(token),
        Keyword::SUBSTRING
            | Keyword::UNNEST
            | Keyword::FETCH
            | Keyword::GENERATED
            | Keyword::VALUES
            | Keyword::FOR
            | Keyword::DELETE
            | Keyword::UPDATE
            | Keyword::SELECT
            | Keyword::BETWEEN
            | Keyword::OPERATOR
            | Keyword::ONLY
            | Keyword::EXCLUDE
            | Keyword::ROW
            | Keyword::ROLLUP
            | Keyword::CUBE
            | Keyword::SETS
            | Keyword::VARIADIC
            | Keyword::UNION
            | Keyword::EXCEPT
            | Keyword::INTERSECT
            | Keyword::COLLATE
            | Keyword::COLLATION
            | Keyword::DROP
            | Keyword::TABLESPACE
            | Keyword::EXPLAIN
    ) || is_word(token, "oids")
        || *token == Token::Assignment
}

/// Returns whether `token` is the unquoted `word`, ignoring case.
fn is_word(token: &Token, word: &str) -> bool {
    matches!(token, Token::Word(found)
        if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word))
}

/// An edit that inserts `tokens` before the token at index `at`, and deletes that token unless
/// `keeps_original` is set.
struct TokenEdit {
    at: usize,
    tokens: Vec<Token>,
    keeps_original: bool,
}

/// The state of one rewrite pass: the statement's tokens without whitespace, and the pending edits.
struct TokenRewriter<'a> {
    tokens: Vec<&'a Token>,
    edits: Vec<TokenEdit>,
    /// The index after the last moved token. Moved tokens are not examined until the next pass.
    moved_to: usize,
    /// The token index at which the source of an `INSERT` starts, which may be a parenthesized
    /// `VALUES` list.
    insert_source: Option<usize>,
    /// The indexes of the keywords `ROW` that begin an element of a grouping list.
    grouping_rows: BTreeSet<usize>,
}

fn word(keyword: &str) -> Token {
    Token::make_keyword(keyword)
}

/// Returns the token of a quoted name.
fn name(quoted: &str) -> Token {
    Token::Word(Word { value: quoted.into(), quote_style: Some('"'), keyword: Keyword::NoKeyword })
}

impl<'a> TokenRewriter<'a> {
    fn new(tokens: Vec<&'a Token>) -> TokenRewriter<'a> {
        let mut text = TokenRewriter {
            tokens,
            edits: Vec::new(),
            moved_to: 0,
            insert_source: None,
            grouping_rows: BTreeSet::new(),
        };
        let into = (1..text.tokens.len()).find(|at| {
            text.keyword(*at) == Keyword::INTO && text.keyword(at - 1) == Keyword::INSERT
        });
        text.insert_source = into.and_then(|into| {
            let after = text.skip_name(into + 1);
            let has_columns =
                text.is(after, &Token::LParen) && text.keyword(after + 1) != Keyword::VALUES;
            if has_columns { text.closing(after).map(|close| close + 1) } else { Some(after) }
        });
        text
    }

    fn keyword(&self, at: usize) -> Keyword {
        self.tokens.get(at).map_or(Keyword::NoKeyword, |token| keyword_of(token))
    }

    fn is(&self, at: usize, token: &Token) -> bool {
        self.tokens.get(at).is_some_and(|found| *found == token)
    }

    fn insert(&mut self, at: usize, tokens: Vec<Token>) {
        self.edits.push(TokenEdit { at, tokens, keeps_original: true });
    }

    fn replace(&mut self, at: usize, tokens: Vec<Token>) {
        self.edits.push(TokenEdit { at, tokens, keeps_original: false });
    }

    fn remove(&mut self, at: usize) {
        self.replace(at, Vec::new());
    }

    /// Parenthesizes the offset of a window frame that ends before `end`, if it starts with a
    /// string. sqlparser would take that string for the whole offset.
    fn frame_offset(&mut self, end: usize) {
        use Keyword::{AND, BETWEEN, GROUPS, RANGE, ROWS};
        let mut depth = 0;
        for at in (end.saturating_sub(OFFSET_TOKENS_MAX)..end).rev() {
            match self.tokens[at] {
                Token::RParen => depth += 1,
                Token::LParen | Token::Comma if depth == 0 => return,
                Token::LParen => depth -= 1,
                _ if depth == 0
                    && matches!(self.keyword(at), AND | BETWEEN | GROUPS | RANGE | ROWS) =>
                {
                    if at + 2 < end && matches!(self.tokens[at + 1], Token::SingleQuotedString(_)) {
                        self.insert(at + 1, vec![Token::LParen]);
                        self.insert(end, vec![Token::RParen]);
                    }
                    return;
                }
                _ => {}
            }
        }
    }

    /// Returns the index of the parenthesis that closes the one at `open`, or `None` if it is
    /// unclosed or nested too deeply.
    fn closing(&self, open: usize) -> Option<usize> {
        let mut depth = 0usize;
        for (at, token) in self.tokens.iter().enumerate().skip(open) {
            match token {
                Token::LParen => depth += 1,
                Token::RParen => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return Some(at);
            }
            if depth > super::NESTING_MAX {
                break;
            }
        }
        None
    }

    /// Returns the index of `keyword` between the parentheses at `open` and `close`, ignoring
    /// nested parentheses.
    fn find_in_parens(&self, open: usize, close: usize, keyword: Keyword) -> Option<usize> {
        let mut depth = 0usize;
        (open..close).find(|at| {
            match self.tokens[*at] {
                Token::LParen => depth += 1,
                Token::RParen => depth -= 1,
                _ => {}
            }
            depth == 1 && self.keyword(*at) == keyword
        })
    }

    /// Returns the index after the possibly qualified name that starts at `at`, skipping a leading
    /// `ONLY`.
    fn skip_name(&self, mut at: usize) -> usize {
        if self.keyword(at) == Keyword::ONLY {
            at += 1;
        }
        while self.is(at + 1, &Token::Period) {
            at += 2;
        }
        at + 1
    }

    fn rewrite_at(&mut self, at: usize) {
        match self.keyword(at) {
            Keyword::SUBSTRING if self.is(at + 1, &Token::LParen) => self.substring(at + 1),
            Keyword::UNNEST if at > 0 && self.is(at + 1, &Token::LParen) => self.unnest(at),
            Keyword::FETCH if at > 0 => self.fetch(at),
            Keyword::VALUES if at > 0 && self.is(at - 1, &Token::LParen) => self.values(at - 1),
            Keyword::WITH if at > 0 && self.is(at - 1, &Token::LParen) => self.insert_with(at - 1),
            Keyword::FOR => self.lock(at),
            Keyword::OF if self.follows(at, &[Keyword::WHERE, Keyword::CURRENT]) => {
                self.current_of(at)
            }
            Keyword::DELETE if self.keyword(at + 1) == Keyword::FROM => self.star(at + 2),
            Keyword::UPDATE if at == 0 || self.is(at - 1, &Token::RParen) => self.star(at + 1),
            Keyword::ONLY if at > 0 && self.precedes_table(at - 1) => self.only(at),
            Keyword::ALL if self.follows(at, &[Keyword::GROUP, Keyword::BY]) => self.remove(at),
            Keyword::AS if self.follows(at, &[Keyword::GENERATED, Keyword::ALWAYS]) => {
                self.generation(at + 1);
            }
            Keyword::AS if self.is(at + 1, &Token::LParen) => self.definitions_without_alias(at),
            Keyword::EXPLAIN if at == 0 => self.explain(),
            Keyword::CONCURRENTLY if at == 2 && self.keyword(0) == Keyword::DROP => {
                self.insert(0, vec![sentinel(CONCURRENTLY)]);
                self.remove(at);
            }
            Keyword::BETWEEN => self.between(at),
            Keyword::OPERATOR => self.operator(at),
            Keyword::EXCLUDE => self.exclude(at),
            Keyword::PRECEDING | Keyword::FOLLOWING => self.frame_offset(at),
            Keyword::ROW if self.is(at + 1, &Token::LParen) => self.row(at),
            Keyword::SETS if self.is_nested_sets(at) => self.flatten_sets(at),
            Keyword::ROLLUP | Keyword::CUBE | Keyword::SETS if self.is(at + 1, &Token::LParen) => {
                self.grouping_elements(at + 1);
            }
            Keyword::VARIADIC if self.marks_variadic_argument(at) => {
                self.insert(at + 1, vec![Token::RArrow]);
            }
            Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT => self.set_operation(at),
            Keyword::COLLATE if self.keyword(0) == Keyword::ALTER => self.collation(at),
            Keyword::COLLATION
                if self.keyword(at + 1) == Keyword::FOR && self.is(at + 2, &Token::LParen) =>
            {
                self.replace(at, vec![word("pg_collation_for")]);
                self.remove(at + 1);
            }
            Keyword::DROP if self.keyword(0) == Keyword::ALTER => self.drop_column_property(at),
            Keyword::TABLESPACE if at > 3 => self.tablespace(at),
            Keyword::NoKeyword if at > 1 && is_word(self.tokens[at], "oids") => self.oids(at),
            _ if self.is(at, &Token::Assignment) => self.replace(at, vec![Token::RArrow]),
            _ if self.is_row_cast(at) => self.row_cast(at),
            _ if self.is_parameter_star(at) => {
                self.remove(at);
                self.replace(at + 1, vec![name(&self.tokens[at + 1].to_string())]);
                self.remove(at + 2);
            }
            _ if self.is_parenthesized_qualifier(at) => {
                let Token::Word(word) = self.tokens[at + 1] else { return };
                let name =
                    crate::identifiers::fold(&word.to_ident(sqlparser::tokenizer::Span::empty()));
                self.remove(at);
                self.replace(at + 1, vec![sentinel(&name)]);
                self.remove(at + 2);
            }
            _ => {}
        }
    }

    /// Returns whether `keywords` immediately precede the token at `at`.
    fn follows(&self, at: usize, keywords: &[Keyword]) -> bool {
        let Some(first) = at.checked_sub(keywords.len()) else { return false };
        (first..at).map(|at| self.keyword(at)).eq(keywords.iter().copied())
    }

    /// Rewrites the `WHERE CURRENT OF` whose last keyword is at `at`, if it is the whole condition.
    fn current_of(&mut self, at: usize) {
        let is_last =
            matches!(self.tokens.get(at + 2), None | Some(Token::SemiColon | Token::RParen))
                || self.keyword(at + 2) == Keyword::RETURNING;
        if let (Some(Token::Word(cursor)), true) = (self.tokens.get(at + 1).copied(), is_last) {
            self.replace(at - 1, vec![name(CURRENT_OF)]);
            self.replace(at, vec![Token::LParen]);
            // With quotes, a keyword can name the cursor.
            let folded = match cursor.quote_style {
                Some(_) => cursor.value.clone(),
                None => cursor.value.to_ascii_lowercase(),
            };
            self.replace(at + 1, vec![name(&folded), Token::RParen]);
        }
    }

    fn only(&mut self, at: usize) {
        self.remove(at);
        let after = self.skip_name(at + 2);
        let is_enclosed = self.is(at + 1, &Token::LParen) && self.is(after, &Token::RParen);
        if is_enclosed {
            self.remove(at + 1);
            self.remove(after);
        }
        let last = if is_enclosed { after } else { self.skip_name(at) } - 1;
        if let Some(Token::Word(word)) = self.tokens.get(last) {
            let name =
                crate::identifiers::fold(&word.to_ident(sqlparser::tokenizer::Span::empty()));
            self.replace(last, vec![Token::make_word(&name, Some(ONLY_QUOTE))]);
        }
    }

    /// Rewrites `FROM f(x) AS (a int)` by inserting the function's name as the alias. `at` is the
    /// index of `AS`.
    fn definitions_without_alias(&mut self, at: usize) {
        let is_name = matches!(self.tokens.get(at + 2), Some(Token::Word(_)));
        let is_statement = matches!(
            self.keyword(at + 2),
            Keyword::SELECT
                | Keyword::VALUES
                | Keyword::WITH
                | Keyword::TABLE
                | Keyword::INSERT
                | Keyword::UPDATE
                | Keyword::DELETE
        );
        let open = at.checked_sub(1).and_then(|close| self.opening(close));
        let Some(open) = open.filter(|open| *open > 1 && is_name && !is_statement) else { return };
        let is_item = self.is(open - 2, &Token::Comma)
            || matches!(self.keyword(open - 2), Keyword::FROM | Keyword::JOIN | Keyword::LATERAL);
        if is_item && matches!(self.tokens[open - 1], Token::Word(_)) {
            self.insert(at + 1, vec![self.tokens[open - 1].clone()]);
        }
    }

    fn explain(&mut self) {
        if self.tokens.get(1).is_some_and(|token| is_word(token, "analyse")) {
            self.replace(1, vec![word("ANALYZE")]);
        } else if self.is(1, &Token::LParen) && self.keyword(2) == Keyword::SELECT {
            self.insert(1, vec![Token::LParen, word("FORMAT"), word("TEXT"), Token::RParen]);
        }
    }

    /// Wraps the type of `ALTER COLUMN … TYPE` and the `COLLATE` clause at token index `at` in a
    /// `TABLE` type with one column, because sqlparser accepts the clause only there.
    fn collation(&mut self, at: usize) {
        let starts_clause = |before: &usize| {
            use Keyword::{ADD, DEFAULT, TYPE, USING};
            matches!(self.keyword(*before), TYPE | USING | DEFAULT | ADD)
        };
        let Some(clause) = (at.saturating_sub(TYPE_TOKENS_MAX)..at).rfind(starts_clause) else {
            return;
        };
        let alters_column = clause > 2
            && (self.follows(clause, &[Keyword::SET, Keyword::DATA])
                || self.keyword(clause - 2) == Keyword::ALTER
                || self.follows(clause - 1, &[Keyword::ALTER, Keyword::COLUMN]));
        let end = if self.is(at + 2, &Token::Period) { at + 3 } else { at + 1 };
        let is_table = self.keyword(1) == Keyword::TABLE;
        if let Some(last) = self.tokens.get(end).filter(|_| is_table && alters_column)
            && self.keyword(clause) == Keyword::TYPE
        {
            let last = Token::clone(last);
            self.insert(clause + 1, vec![word("TABLE"), Token::LParen, sentinel("$")]);
            self.replace(end, vec![last, Token::RParen]);
        }
    }

    /// Rewrites the `DROP IDENTITY` action of `ALTER COLUMN` at token index `at` to `SET DEFAULT`
    /// with a sentinel, because sqlparser can drop only defaults and `NOT NULL`.
    fn drop_column_property(&mut self, at: usize) {
        let before = |count| at.checked_sub(count).map(|at| self.keyword(at));
        let is_column_action = before(2) == Some(Keyword::ALTER)
            || (before(3), before(2)) == (Some(Keyword::ALTER), Some(Keyword::COLUMN));
        let matches_at = |words: &str| {
            let mut words = words.split(' ').enumerate();
            words.all(|(nth, word)| self.tokens.get(at + nth).is_some_and(|t| is_word(t, word)))
        };
        let mut actions = [DROP_IDENTITY_IF_EXISTS, DROP_IDENTITY].into_iter();
        if let Some(action) = actions.find(|action| is_column_action && matches_at(&action[1..])) {
            self.replace(at, vec![word("SET"), word("DEFAULT"), sentinel(action)]);
            (at + 1..at + action.split(' ').count()).for_each(|at| self.remove(at));
        }
    }

    fn tablespace(&mut self, at: usize) {
        let is_default = self.tokens.get(at + 1).is_some_and(|name| match name {
            Token::Word(name) if name.quote_style.is_some() => name.value == DEFAULT_TABLESPACE,
            name => is_word(name, DEFAULT_TABLESPACE),
        });
        let defines = matches!(self.keyword(0), Keyword::CREATE | Keyword::ALTER);
        if !is_default || !defines || self.keyword(at - 1) == Keyword::SET {
            return;
        }
        let is_index_tablespace =
            (self.keyword(at - 2), self.keyword(at - 1)) == (Keyword::USING, Keyword::INDEX);
        let first = if is_index_tablespace { at - 2 } else { at };
        (first..at + 2).for_each(|at| self.remove(at));
    }

    fn oids(&mut self, at: usize) {
        if self.keyword(0) != Keyword::CREATE {
            return;
        }
        let is_option = self.keyword(at - 2) == Keyword::WITH
            && self.is(at - 1, &Token::LParen)
            && self.is(at + 1, &Token::Eq)
            && self.keyword(at + 2) == Keyword::FALSE
            && self.is(at + 3, &Token::RParen);
        if is_option {
            (at - 2..at + 4).for_each(|at| self.remove(at));
        } else if self.keyword(at - 1) == Keyword::WITHOUT {
            (at - 1..=at).for_each(|at| self.remove(at));
        }
    }

    /// Returns whether the `VARIADIC` at `at` precedes an argument of a call, and has not been
    /// rewritten. In the signature of a routine, it is the mode of a parameter.
    fn marks_variadic_argument(&self, at: usize) -> bool {
        let is_routine = |at| {
            matches!(self.keyword(at), Keyword::FUNCTION | Keyword::PROCEDURE)
                || self.tokens.get(at).is_some_and(|token| is_word(token, "routine"))
        };
        let is_about_routine = match self.keyword(0) {
            Keyword::GRANT | Keyword::REVOKE | Keyword::COMMENT => true,
            Keyword::CREATE | Keyword::ALTER | Keyword::DROP => is_routine(1) || is_routine(3),
            _ => false,
        };
        let starts_body = |at| matches!(self.keyword(at), Keyword::RETURN | Keyword::BEGIN);
        // Further parentheses belong to a call in the default of a parameter.
        let count = |token: &Token| (0..at).filter(|at| self.is(*at, token)).count();
        let is_in_signature = is_about_routine
            && !(0..at).any(starts_body)
            && count(&Token::LParen) <= count(&Token::RParen) + 1;
        at > 0 && !self.is(at + 1, &Token::RArrow) && !is_in_signature
    }

    /// Returns whether the `.*` of `t.*::type` starts at `at`.
    fn is_row_cast(&self, at: usize) -> bool {
        self.is(at, &Token::Period)
            && self.is(at + 1, &Token::Mul)
            && self.is(at + 2, &Token::DoubleColon)
            && at > 0
            && matches!(self.tokens[at - 1], Token::Word(_))
    }

    /// Parenthesizes the operand of `t.*::type`, whose last period is at `period`. In a list of
    /// outputs or arguments, sqlparser would end the item at the asterisk.
    fn row_cast(&mut self, period: usize) {
        let mut first = period - 1;
        while first > 1 && self.is(first - 1, &Token::Period) {
            first -= 2;
        }
        self.insert(first, vec![Token::LParen]);
        self.insert(period + 2, vec![Token::RParen]);
    }

    /// Returns whether `($1).*` starts at `open`.
    fn is_parameter_star(&self, open: usize) -> bool {
        self.is(open, &Token::LParen)
            && matches!(self.tokens.get(open + 1), Some(Token::Placeholder(_)))
            && self.is(open + 2, &Token::RParen)
            && self.is(open + 3, &Token::Period)
            && self.is(open + 4, &Token::Mul)
    }

    /// Returns whether `(t).*` starts at `open` and is not the argument list of a function call.
    fn is_parenthesized_qualifier(&self, open: usize) -> bool {
        let is_name = |at: usize| matches!(self.tokens.get(at), Some(Token::Word(_)));
        let is_called =
            open > 0 && is_name(open - 1) && self.keyword(open - 1) == Keyword::NoKeyword;
        self.is(open, &Token::LParen)
            && is_name(open + 1)
            && self.is(open + 2, &Token::RParen)
            && self.is(open + 3, &Token::Period)
            && self.is(open + 4, &Token::Mul)
            && !is_called
    }

    /// Parenthesizes the lower bound of the `BETWEEN` at token index `at` if the bound contains a
    /// comparison, because sqlparser would end the bound at the operator.
    fn between(&mut self, at: usize) {
        /// The maximum number of operands and operators to examine in the bound.
        const PARTS_MAX: usize = 32;
        let (mut end, mut compares) = (at + 1, false);
        for _ in 0..PARTS_MAX {
            match (self.tokens.get(end), self.keyword(end)) {
                (_, Keyword::AND) if compares => {
                    self.insert(at + 1, vec![Token::LParen]);
                    return self.insert(end, vec![Token::RParen]);
                }
                (None | Some(Token::RParen), _)
                | (
                    _,
                    Keyword::AND
                    | Keyword::OR
                    | Keyword::NOT
                    | Keyword::IS
                    | Keyword::IN
                    | Keyword::LIKE
                    | Keyword::ILIKE
                    | Keyword::BETWEEN
                    | Keyword::CASE
                    | Keyword::SYMMETRIC
                    | Keyword::ASYMMETRIC,
                ) => return,
                (Some(Token::LParen), _) => end = self.closing(end).unwrap_or(self.tokens.len()),
                (
                    Some(
                        Token::Eq | Token::Neq | Token::Lt | Token::Gt | Token::LtEq | Token::GtEq,
                    ),
                    _,
                ) => compares = true,
                _ => {}
            }
            end += 1;
        }
    }

    fn substring(&mut self, open: usize) {
        let Some(close) = self.closing(open) else { return };
        if let Some(similar) = self.find_in_parens(open, close, Keyword::SIMILAR) {
            if let Some(escape) = self.find_in_parens(open, close, Keyword::ESCAPE) {
                self.replace(similar, vec![word("FROM")]);
                self.replace(escape, vec![word("FOR")]);
            }
            return;
        }
        let indexes = (
            self.find_in_parens(open, close, Keyword::FOR),
            self.find_in_parens(open, close, Keyword::FROM),
        );
        if indexes == (None, None) {
            return self.replace(open - 1, vec![name("substring")]);
        }
        if let (Some(length), Some(start)) = indexes
            && length < start
        {
            let taken = |range: std::ops::Range<usize>| range.map(|at| self.tokens[at].clone());
            let mut reordered = vec![word("FROM")];
            reordered.extend(taken(start + 1..close));
            reordered.push(word("FOR"));
            reordered.extend(taken(length + 1..start));
            (length..close).for_each(|at| self.remove(at));
            self.insert(close, reordered);
            self.moved_to = close;
        }
    }

    /// Makes `unnest` at `at` an ordinary call if it may start a `FROM` item and has one argument.
    /// With more arguments it always means the built-in function, as in PostgreSQL.
    fn unnest(&mut self, at: usize) {
        let Some(close) = self.closing(at + 1) else { return };
        let may_start_item =
            matches!(self.keyword(at - 1), Keyword::FROM | Keyword::JOIN | Keyword::USING)
                || matches!(self.tokens[at - 1], Token::Comma | Token::LParen);
        let mut depth = 0;
        let has_list = self.tokens[at + 2..close].iter().any(|token| {
            match token {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth -= 1,
                _ => {}
            }
            depth == 0 && **token == Token::Comma
        });
        if may_start_item && !has_list {
            self.replace(at, vec![name("unnest")]);
        }
    }

    fn fetch(&mut self, at: usize) {
        let is_first = matches!(self.keyword(at + 1), Keyword::FIRST | Keyword::NEXT);
        if !is_first || !self.is(at + 2, &Token::LParen) {
            return;
        }
        let Some(close) = self.closing(at + 2) else { return };
        if !matches!(self.keyword(close + 1), Keyword::ROW | Keyword::ROWS) {
            return;
        }
        let has_ties =
            (self.keyword(close + 2), self.keyword(close + 3)) == (Keyword::WITH, Keyword::TIES);
        if !has_ties && self.keyword(close + 2) != Keyword::ONLY {
            return;
        }
        self.replace(at, vec![word("LIMIT")]);
        self.replace(at + 1, if has_ties { vec![sentinel(WITH_TIES)] } else { Vec::new() });
        (close + 1..close + 3 + usize::from(has_ties)).for_each(|at| self.remove(at));
    }

    /// Rewrites the `(VALUES …)` whose opening parenthesis is at token index `open`. The source of
    /// an `INSERT` loses its parentheses, and a list in an expression becomes a subquery.
    fn values(&mut self, open: usize) {
        let Some(close) = self.closing(open) else { return };
        if self.insert_source == Some(open) {
            self.remove(open);
            self.remove(close);
            return;
        }
        if !self.begins_query(open) {
            self.wrap_in_select(open, close, "*VALUES*");
        }
    }

    /// Rewrites `INSERT INTO t (WITH …)`, which sqlparser would parse as a column list. `open` is
    /// the index of the parenthesis before `WITH`.
    fn insert_with(&mut self, open: usize) {
        let Some(last) = (0..open).rfind(|at| !self.is(*at, &Token::LParen)) else { return };
        let mut table =
            if self.follows(last, &[Keyword::AS]) { last.saturating_sub(2) } else { last };
        while table > 1 && self.is(table - 1, &Token::Period) {
            table -= 2;
        }
        if !self.follows(table, &[Keyword::INSERT, Keyword::INTO]) {
            return;
        }
        let Some(close) = self.closing(open) else { return };
        let ends_source = matches!(self.keyword(close + 1), Keyword::ON | Keyword::RETURNING)
            || matches!(self.tokens.get(close + 1), None | Some(Token::SemiColon | Token::RParen));
        if open == last + 1 && ends_source {
            self.remove(open);
            self.remove(close);
        } else {
            self.wrap_in_select(open, close, "?");
        }
    }

    /// Returns whether sqlparser always parses the parenthesis at `open` as the start of a query,
    /// judging by the preceding keyword.
    fn begins_query(&self, open: usize) -> bool {
        let mut before = if open == 0 { Keyword::AS } else { self.keyword(open - 1) };
        // `ALL` belongs to a set operation, or else it quantifies an operator.
        if before == Keyword::ALL && open > 1 {
            before = self.keyword(open - 2);
        }
        matches!(
            before,
            Keyword::FROM
                | Keyword::JOIN
                | Keyword::AS
                | Keyword::LATERAL
                | Keyword::UNION
                | Keyword::EXCEPT
                | Keyword::INTERSECT
                | Keyword::MATERIALIZED
                | Keyword::USING
        )
    }

    /// Rewrites the `(query)` whose parentheses are at token indexes `open` and `close` to
    /// `(SELECT * FROM (query) AS alias)`.
    fn wrap_in_select(&mut self, open: usize, close: usize, alias: &str) {
        let begin = [word("SELECT"), Token::Mul, word("FROM"), Token::LParen];
        self.insert(open + 1, begin.to_vec());
        self.insert(close, vec![Token::RParen, word("AS"), name(alias)]);
    }

    /// Rewrites `((SELECT …) UNION …)` in an expression to a subquery, because sqlparser would
    /// parse the outer parentheses as part of the expression. `at` is the index of the set
    /// operator.
    fn set_operation(&mut self, at: usize) {
        let Some(first) = at.checked_sub(1).and_then(|close| self.opening(close)) else { return };
        let Some(open) = first.checked_sub(1).filter(|open| self.is(*open, &Token::LParen)) else {
            return;
        };
        let is_operand = match open.checked_sub(1) {
            Some(before) if self.is(before, &Token::LParen) => false,
            Some(before) => !matches!(self.keyword(before), Keyword::IN | Keyword::EXISTS),
            None => false,
        };
        if is_operand
            && !self.begins_query(open)
            && let Some(close) = self.closing(open)
        {
            self.wrap_in_select(open, close, "?");
        }
    }

    /// Returns the index of the parenthesis that the one at `close` closes, or `None` if there is
    /// none.
    fn opening(&self, close: usize) -> Option<usize> {
        let mut depth = 0usize;
        for at in (0..=close).rev() {
            match self.tokens[at] {
                Token::RParen => depth += 1,
                Token::LParen => depth = depth.checked_sub(1)?,
                _ => {}
            }
            if depth == 0 {
                return self.is(at, &Token::LParen).then_some(at);
            }
        }
        None
    }

    fn lock(&mut self, at: usize) {
        if self.follows(at + 3, &[Keyword::READ, Keyword::ONLY]) {
            return (at..at + 3).for_each(|at| self.remove(at));
        }
        let (strength, end) = match [1, 2, 3].map(|offset| self.keyword(at + offset)) {
            [Keyword::UPDATE, ..] => ("UPDATE", at + 1),
            [Keyword::SHARE, ..] => ("SHARE", at + 1),
            [Keyword::KEY, Keyword::SHARE, _] => ("SHARE", at + 2),
            [Keyword::NO, Keyword::KEY, Keyword::UPDATE] => ("UPDATE", at + 3),
            _ => return,
        };
        let mut sentinel = Vec::new();
        if end > at + 1 {
            sentinel = vec![word("FOR"), word("SHARE"), word("OF"), self::sentinel(KEY_LOCK)];
            self.insert(at, sentinel.clone());
            (at + 1..end).for_each(|at| self.remove(at));
        }
        if self.keyword(end + 1) != Keyword::OF {
            return;
        }
        let (mut commas, mut after) = (Vec::new(), self.skip_name(end + 2));
        while self.is(after, &Token::Comma) {
            commas.push(after);
            after = self.skip_name(after + 1);
        }
        let policy: &[&str] = match self.keyword(after) {
            Keyword::SKIP => &["SKIP", "LOCKED"],
            Keyword::NOWAIT => &["NOWAIT"],
            _ => &[],
        };
        for comma in commas {
            let ended = policy.iter().copied().map(word).chain(sentinel.clone());
            self.replace(comma, ended.chain(["FOR", strength, "OF"].map(word)).collect());
        }
    }

    /// Returns whether the keyword at `at` is followed by a table name.
    fn precedes_table(&self, at: usize) -> bool {
        let before = self.keyword(at);
        matches!(
            before,
            Keyword::FROM | Keyword::UPDATE | Keyword::JOIN | Keyword::TRUNCATE | Keyword::USING
        ) || self.follows(at + 1, &[Keyword::MERGE, Keyword::INTO])
            || (self.keyword(0), before) == (Keyword::CREATE, Keyword::ON)
    }

    fn star(&mut self, name: usize) {
        let after = self.skip_name(name);
        if self.is(after, &Token::Mul) {
            self.remove(after);
        }
    }

    /// Removes the keyword `ROW` at token index `at` if its row constructor has several fields, in
    /// which case the keyword is optional. In a grouping list, it makes one key of the fields.
    fn row(&mut self, at: usize) {
        let Some(close) = self.closing(at + 1) else { return };
        let mut depth = 0usize;
        let has_comma = self.tokens[at + 1..close].iter().any(|token| {
            match token {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
                _ => {}
            }
            depth == 1 && **token == Token::Comma
        });
        if has_comma && !self.grouping_rows.contains(&at) {
            self.remove(at);
        }
    }

    /// Makes the generated column whose expression starts at `open` a stored one, which has the
    /// same values as a virtual one.
    fn generation(&mut self, open: usize) {
        let is_expression = self.is(open, &Token::LParen);
        let Some(close) = is_expression.then(|| self.closing(open)).flatten() else { return };
        match self.keyword(close + 1) {
            Keyword::STORED => {}
            Keyword::VIRTUAL => self.replace(close + 1, vec![word("STORED")]),
            _ => self.replace(close, vec![Token::RParen, word("STORED")]),
        }
    }

    /// Returns whether the `SETS` at `at` starts an element of another `GROUPING SETS`.
    fn is_nested_sets(&self, at: usize) -> bool {
        if !self.follows(at, &[Keyword::GROUPING]) || !self.is(at + 1, &Token::LParen) {
            return false;
        }
        let mut depth = 0usize;
        for before in (1..at).rev().charging(TOKEN_STEPS) {
            match self.tokens[before] {
                Token::RParen => depth += 1,
                Token::LParen if depth == 0 => return self.keyword(before - 1) == Keyword::SETS,
                Token::LParen => depth -= 1,
                _ => {}
            }
        }
        false
    }

    /// Makes the elements of the nested `GROUPING SETS` at `at` elements of the enclosing one.
    fn flatten_sets(&mut self, at: usize) {
        let Some(close) = self.closing(at + 1) else { return };
        for token in [at - 1, at, at + 1, close] {
            self.remove(token);
        }
        self.grouping_elements(at + 1);
    }

    /// Encloses each element of the grouping list at `open` that only begins with a parenthesis,
    /// because sqlparser takes that for the start of a list of columns.
    fn grouping_elements(&mut self, open: usize) {
        let Some(close) = self.closing(open) else { return };
        let (mut start, mut depth) = (open + 1, 0usize);
        for at in open + 1..=close {
            if at == close || depth == 0 && self.is(at, &Token::Comma) {
                if self.is(start, &Token::LParen) && self.closing(start) != Some(at - 1) {
                    self.insert(start, vec![Token::LParen]);
                    self.insert(at, vec![Token::RParen]);
                }
                if self.keyword(start) == Keyword::ROW {
                    self.grouping_rows.insert(start);
                }
                start = at + 1;
            }
            match self.tokens[at] {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
    }

    /// Rewrites the window frame's `EXCLUDE` clause at token index `at`, which sqlparser cannot
    /// parse, to a sentinel key at the end of the window's `ORDER BY`.
    fn exclude(&mut self, at: usize) {
        let rest: String =
            self.tokens[at..].iter().take(4).map(|token| format!("{token} ")).collect();
        let rest = rest.to_lowercase();
        let Some((words, _)) =
            EXCLUSIONS.iter().find(|(words, _)| rest.starts_with(&format!("{words} ) ")))
        else {
            return;
        };
        let (mut depth, mut frame, mut is_ordered) = (0, None, false);
        for before in (0..at).rev() {
            match self.tokens[before] {
                Token::RParen => depth += 1,
                Token::LParen if depth == 0 => break,
                Token::LParen => depth -= 1,
                _ if depth > 0 => {}
                _ => match self.keyword(before) {
                    Keyword::ROWS | Keyword::RANGE | Keyword::GROUPS => {
                        frame = frame.or(Some(before));
                    }
                    Keyword::ORDER => is_ordered = true,
                    _ => {}
                },
            }
        }
        let Some(frame) = frame else { return };
        let sentinel = Token::Placeholder(format!("${words}"));
        let before = if is_ordered { vec![Token::Comma] } else { vec![word("ORDER"), word("BY")] };
        self.insert(frame, before.into_iter().chain([sentinel]).collect());
        (at..at + words.split(' ').count()).for_each(|at| self.remove(at));
    }

    fn operator(&mut self, at: usize) {
        if !self.is(at + 1, &Token::LParen) {
            return;
        }
        let Some(close) = self.closing(at + 1) else { return };
        let is_quantified =
            [Keyword::ANY, Keyword::ALL, Keyword::SOME].contains(&self.keyword(close + 1));
        // Another schema can select an operator that is not on the search path.
        let is_built_in = close != at + 5 || is_word(self.tokens[at + 2], "pg_catalog");
        if is_quantified && is_built_in {
            (at..close - 1).chain([close]).for_each(|at| self.remove(at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Stmt, parse};

    /// Parses `text` and returns the statement as it is printed, or the error message.
    fn read(text: &str) -> String {
        match parse(text) {
            Ok(statements) => match &statements[0].stmt {
                Stmt::Sql(statement) => statement.to_string(),
                other => format!("{other:?}"),
            },
            Err(error) => format!("! {}", error.message),
        }
    }

    #[test]
    fn unsupported_syntax_is_rewritten() {
        for (text, expected) in [
            (
                "select substring(x for 3 from substring(a for b))",
                "SELECT SUBSTRING(x FROM SUBSTRING(a FOR b) FOR 3)",
            ),
            ("select substring(x for 3 from (2))", "SELECT SUBSTRING(x FROM (2) FOR 3)"),
            ("select substring(x similar 'a' escape '#')", "SELECT SUBSTRING(x FROM 'a' FOR '#')"),
            ("select 1 fetch first (2) rows only", "SELECT 1 LIMIT (2)"),
            ("insert into s.t (values (1), (2))", "INSERT INTO s.t VALUES (1), (2)"),
            ("insert into t (a) (values (1))", "INSERT INTO t (a) VALUES (1)"),
            ("select (values (1)), 2", "SELECT (SELECT * FROM (VALUES (1)) AS \"*VALUES*\"), 2"),
            ("select * from (values (1)) v", "SELECT * FROM (VALUES (1)) AS v"),
            (
                "select ((select 1) union (select 1)) is null",
                "SELECT (SELECT * FROM ((SELECT 1) UNION (SELECT 1)) AS \"?\") IS NULL",
            ),
            (
                "select 1 where 1 in ((select 1) union (select 2))",
                "SELECT 1 WHERE 1 IN ((SELECT 1) UNION (SELECT 2))",
            ),
            ("select 1 from t for no key update", "SELECT 1 FROM t FOR NO KEY UPDATE"),
            (
                "select 1 from a, b for share of a, b",
                "SELECT 1 FROM a, b FOR SHARE OF a FOR SHARE OF b",
            ),
            ("delete from t * where a = 1", "DELETE FROM t WHERE a = 1"),
            ("update only t * set a = 1", "UPDATE ONLY t SET a = 1"),
            (
                "select 1 from only t join only u on true",
                "SELECT 1 FROM ONLY t JOIN ONLY u ON true",
            ),
            ("select a operator(pg_catalog.=) any (b)", "SELECT a = ANY (b)"),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }
}
