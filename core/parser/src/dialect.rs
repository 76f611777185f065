//! Basalt's sqlparser dialect: sqlparser's PostgreSQL dialect, corrected to use PostgreSQL's
//! operator precedence.
//!
//! The levels come from `gram.y` in PostgreSQL 15, from lowest to highest precedence:
//!
//! | level | operators | associativity |
//! |---|---|---|
//! | OR, AND, NOT | | left, left, right |
//! | IS | `IS …`, `ISNULL`, `NOTNULL` | none |
//! | comparison | `<` `>` `=` `<=` `>=` `<>` | none |
//! | pattern | `BETWEEN` `IN` `LIKE` `ILIKE` `SIMILAR` | none |
//! | other | all other infix and prefix operators, `OPERATOR(…)` | left |
//! | sum, product, power | `+` `-`, `*` `/` `%`, `^` | left |
//! | AT, COLLATE | | left |
//! | sign | unary `+` `-` | right |
//! | subscript, cast, field | `[…]`, `::`, `.` | left |
//!
//! Thus `-2 ^ 2` is 4, and `~1 + 1` is `~(1 + 1)`. On a nonassociative level, `a = b = c` is a
//! syntax error, unless the left operand ends unambiguously, as in `a IS NULL IS NULL`.

use std::any::TypeId;

use basalt_fiber::preemption::charge;
use sqlparser::ast::{
    BinaryOperator, CastKind, ColumnOption, DataType, Expr, Function, FunctionArg,
    FunctionArgumentList, FunctionArguments, Ident, ObjectName, UnaryOperator,
};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, Word};

/// The sqlparser dialect used for all SQL text.
#[derive(Debug)]
pub struct BasaltDialect {
    /// Whether to accept `a JOIN b JOIN c ON … ON …`, as PostgreSQL does. sqlparser recurses
    /// without a limit for each `JOIN` whose `ON` is still pending, so this is enabled only for
    /// statements with few joins.
    pub nests_joins: bool,
}

static BASE: PostgreSqlDialect = PostgreSqlDialect {};

/// The [steps](basalt_fiber::preemption) that sqlparser takes for one operand.
const OPERAND_STEPS: usize = 400;
/// The precedence of `COLLATE`, for which sqlparser exports no constant.
const COLLATE: u8 = 120;
/// The precedence of a keyword that is not an operator.
const NONE: u8 = 0;

/// Keywords that PostgreSQL does not accept as a table alias, so that `DELETE FROM t NOT` is a
/// syntax error. `ISNULL` is missing because sqlparser has no such keyword.
const RESERVED: &[Keyword] = &[
    Keyword::ALL,
    Keyword::ANALYZE,
    Keyword::AND,
    Keyword::ANY,
    Keyword::ARRAY,
    Keyword::AS,
    Keyword::ASC,
    Keyword::ASYMMETRIC,
    Keyword::AUTHORIZATION,
    Keyword::BINARY,
    Keyword::BOTH,
    Keyword::CASE,
    Keyword::CAST,
    Keyword::CHECK,
    Keyword::COLLATE,
    Keyword::COLLATION,
    Keyword::COLUMN,
    Keyword::CONCURRENTLY,
    Keyword::CONSTRAINT,
    Keyword::CREATE,
    Keyword::CROSS,
    Keyword::CURRENT_CATALOG,
    Keyword::CURRENT_DATE,
    Keyword::CURRENT_ROLE,
    Keyword::CURRENT_SCHEMA,
    Keyword::CURRENT_TIME,
    Keyword::CURRENT_TIMESTAMP,
    Keyword::CURRENT_USER,
    Keyword::DEFAULT,
    Keyword::DEFERRABLE,
    Keyword::DESC,
    Keyword::DISTINCT,
    Keyword::DO,
    Keyword::ELSE,
    Keyword::END,
    Keyword::EXCEPT,
    Keyword::FALSE,
    Keyword::FETCH,
    Keyword::FOR,
    Keyword::FOREIGN,
    Keyword::FREEZE,
    Keyword::FROM,
    Keyword::FULL,
    Keyword::GRANT,
    Keyword::GROUP,
    Keyword::HAVING,
    Keyword::ILIKE,
    Keyword::IN,
    Keyword::INITIALLY,
    Keyword::INNER,
    Keyword::INTERSECT,
    Keyword::INTO,
    Keyword::IS,
    Keyword::JOIN,
    Keyword::LATERAL,
    Keyword::LEADING,
    Keyword::LEFT,
    Keyword::LIKE,
    Keyword::LIMIT,
    Keyword::LOCALTIME,
    Keyword::LOCALTIMESTAMP,
    Keyword::NATURAL,
    Keyword::NOT,
    Keyword::NOTNULL,
    Keyword::NULL,
    Keyword::OFFSET,
    Keyword::ON,
    Keyword::ONLY,
    Keyword::OR,
    Keyword::ORDER,
    Keyword::OUTER,
    Keyword::OVERLAPS,
    Keyword::PLACING,
    Keyword::PRIMARY,
    Keyword::REFERENCES,
    Keyword::RETURNING,
    Keyword::RIGHT,
    Keyword::SELECT,
    Keyword::SESSION_USER,
    Keyword::SIMILAR,
    Keyword::SOME,
    Keyword::SYMMETRIC,
    Keyword::TABLE,
    Keyword::TABLESAMPLE,
    Keyword::THEN,
    Keyword::TO,
    Keyword::TRAILING,
    Keyword::TRUE,
    Keyword::UNION,
    Keyword::UNIQUE,
    Keyword::USER,
    Keyword::USING,
    Keyword::VARIADIC,
    Keyword::VERBOSE,
    Keyword::WHEN,
    Keyword::WHERE,
    Keyword::WINDOW,
    Keyword::WITH,
];

/// Words that are ordinary identifiers in PostgreSQL, but that sqlparser reserves for other
/// dialects.
const UNRESERVED: &[Keyword] = &[
    Keyword::CLUSTER,
    Keyword::CONNECT,
    Keyword::DISTRIBUTE,
    Keyword::EXCLUDE,
    Keyword::EXPLAIN,
    Keyword::FORMAT,
    Keyword::OPEN,
    Keyword::OUTPUT,
    Keyword::PARTITION,
    Keyword::SETTINGS,
    Keyword::SORT,
    Keyword::START,
    Keyword::TOP,
    Keyword::VIEW,
];

macro_rules! as_postgresql {
    ($($name:ident)*) => {
        $(fn $name(&self) -> bool {
            BASE.$name()
        })*
    };
}

impl Dialect for BasaltDialect {
    /// Returns the type id of the PostgreSQL dialect, so that sqlparser's PostgreSQL-specific
    /// parsing applies.
    fn dialect(&self) -> TypeId {
        BASE.dialect()
    }

    /// Limits the tokenizer to the operators that sqlparser knows. Adjacent operator characters are
    /// rejoined after tokenizing.
    fn is_custom_operator_part(&self, _: char) -> bool {
        false
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        let precedence = match &parser.peek_token_ref().token {
            Token::Tilde
            | Token::TildeAsterisk
            | Token::ExclamationMarkTilde
            | Token::ExclamationMarkTildeAsterisk
            | Token::DoubleTilde
            | Token::DoubleTildeAsterisk
            | Token::ExclamationMarkDoubleTilde
            | Token::ExclamationMarkDoubleTildeAsterisk
            | Token::Spaceship => self.prec_value(Precedence::PgOther),
            Token::Word(word) => match self.precedence_of_word(word, parser) {
                Some(precedence) => precedence,
                None => return BASE.get_next_precedence(parser),
            },
            _ => return BASE.get_next_precedence(parser),
        };
        Some(Ok(precedence))
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        match precedence {
            // A subscript is parsed at this level, and can be any expression.
            Precedence::Colon => NONE,
            _ => BASE.prec_value(precedence),
        }
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        charge(OPERAND_STEPS);
        if let Some(expr) = plain_operand(parser) {
            return Some(expr);
        }
        let other = self.prec_value(Precedence::PgOther);
        let (position, end) = qualified_prefix_operator(parser).unwrap_or((0, 0));
        let (op, precedence) = match &parser.peek_nth_token_ref(position).token {
            Token::Minus => (UnaryOperator::Minus, COLLATE),
            Token::Plus => (UnaryOperator::Plus, COLLATE),
            Token::Tilde => (UnaryOperator::BitwiseNot, other),
            Token::AtSign => (UnaryOperator::PGAbs, other),
            Token::DoubleExclamationMark => (UnaryOperator::PGPrefixFactorial, other),
            Token::CustomBinaryOperator(name) if name == "%%" || name == "%#" => {
                // The syntax tree has no place for these operators of `hstore`.
                let function = if name == "%%" { "hstore_to_array" } else { "hstore_to_matrix" };
                (0..=end).for_each(|_| parser.advance_token());
                return Some(
                    parser.parse_subexpr(other).map(|operand| unary_call(function.into(), operand)),
                );
            }
            Token::Sharp => {
                // Nor does it have a place for this operator of `intarray`.
                (0..=end).for_each(|_| parser.advance_token());
                let operand = parser.parse_subexpr(other);
                return Some(operand.map(|operand| unary_call("icount".into(), operand)));
            }
            Token::PGSquareRoot => (UnaryOperator::PGSquareRoot, other),
            Token::PGCubeRoot => (UnaryOperator::PGCubeRoot, other),
            // sqlparser would take these reserved words for names, but the bound on the depth of
            // the tree relies on their ending an expression.
            Token::Word(word) if matches!(word.keyword, Keyword::WHEN | Keyword::END) => {
                return Some(parser.expected_ref("an expression", parser.peek_token_ref()));
            }
            // sqlparser would parse `NOT EXISTS (…)` as a single operand, ignoring the precedence
            // of `NOT`.
            Token::Word(word) if is_word(word, "NOT") && next_is_exists(parser) => {
                (UnaryOperator::Not, self.prec_value(Precedence::UnaryNot))
            }
            _ => return None,
        };
        (0..=end).for_each(|_| parser.advance_token());
        let operand = match end {
            0 => parser.parse_subexpr(precedence),
            // The operator is printed without `OPERATOR`, and may then bind more tightly.
            _ => parser.parse_subexpr(other).map(|operand| Expr::Nested(Box::new(operand))),
        };
        Some(operand.map(|operand| Expr::UnaryOp { op, expr: Box::new(operand) }))
    }

    fn parse_infix(
        &self,
        parser: &mut Parser,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        // sqlparser handles `COLLATE` only after a simple operand, and not after a cast.
        if parser.parse_keyword(Keyword::COLLATE) {
            let expr = Box::new(left.clone());
            let name = parser.parse_object_name(false);
            return Some(name.map(|collation| Expr::Collate { expr, collation }));
        }
        let level = level_of_next(parser);
        if level.is_some() && trailing_level(left) == level {
            return Some(parser.expected_ref("another operator", parser.peek_token_ref()));
        }
        if let Some((tokens, quantified)) = quantified_operator(parser) {
            (0..tokens).for_each(|_| parser.advance_token());
            return Some(quantified.parse_right(parser, left));
        }
        match level {
            Some(_) => parse_between_symmetry(parser, left),
            None => crate::flat_lists::parse_rest(parser, left, precedence),
        }
    }

    /// Rejects the column options of other dialects that sqlparser would consume and discard.
    fn parse_column_option(
        &self,
        parser: &mut Parser,
    ) -> Result<Option<Result<Option<ColumnOption>, ParserError>>, ParserError> {
        let next = parser.peek_token_ref();
        match crate::keyword_of(&next.token) {
            Keyword::AS
            | Keyword::ASC
            | Keyword::AUTOINCREMENT
            | Keyword::AUTO_INCREMENT
            | Keyword::DESC
            | Keyword::IDENTITY
            | Keyword::SRID => parser.expected_ref("a column constraint", next),
            _ => Ok(None),
        }
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        BASE.identifier_quote_style(identifier)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        BASE.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        BASE.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        BASE.is_identifier_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        BASE.is_reserved_for_identifier(keyword)
    }

    fn is_custom_type_typed_string(&self, first_keyword: Keyword, is_qualified: bool) -> bool {
        BASE.is_custom_type_typed_string(first_keyword, is_qualified)
    }

    fn is_interval_qualifier(&self, keyword: Keyword) -> bool {
        BASE.is_interval_qualifier(keyword)
    }

    fn supports_string_literal_column_alias(&self, is_explicit: bool) -> bool {
        BASE.supports_string_literal_column_alias(is_explicit)
    }

    fn supports_string_literal_table_alias(&self, is_explicit: bool) -> bool {
        BASE.supports_string_literal_table_alias(is_explicit)
    }

    fn is_column_alias(&self, keyword: &Keyword, parser: &mut Parser) -> bool {
        ![Keyword::FOR, Keyword::ON].contains(keyword)
            && (UNRESERVED.contains(keyword) || BASE.is_column_alias(keyword, parser))
    }

    fn is_table_alias(&self, keyword: &Keyword, parser: &mut Parser) -> bool {
        !RESERVED.contains(keyword)
            && (UNRESERVED.contains(keyword) || BASE.is_table_alias(keyword, parser))
    }

    fn is_table_factor_alias(
        &self,
        explicit: bool,
        keyword: &Keyword,
        parser: &mut Parser,
    ) -> bool {
        !RESERVED.contains(keyword) && (explicit || self.is_table_alias(keyword, parser))
    }

    fn supports_left_associative_joins_without_parens(&self) -> bool {
        !self.nests_joins
    }

    as_postgresql! {
        allow_extract_custom
        allow_extract_single_quotes
        supports_add_column_if_not_exists
        supports_aliased_function_args
        supports_alter_column_type_using
        supports_alter_user_as_alter_role
        supports_array_typedef_with_brackets
        supports_bitwise_shift_operators
        supports_comma_separated_trim
        supports_comment_on
        supports_comment_optimizer_hint
        supports_create_index_with_clause
        supports_create_table_like_parenthesized
        supports_cte_materialization
        supports_empty_projections
        supports_exclude_constraint
        supports_explain_with_utility_options
        supports_factorial_operator
        supports_filter_during_aggregation
        supports_geometric_types
        supports_group_by_expr
        supports_insert_table_alias
        supports_interval_options
        supports_listen_notify
        supports_load_extension
        supports_named_fn_args_with_colon_operator
        supports_named_fn_args_with_expr_name
        supports_nested_comments
        supports_notnull_operator
        supports_numeric_literal_underscores
        supports_order_by_using_operator
        supports_select_wildcard_with_alias
        supports_set_names
        supports_string_escape_constant
        supports_tilde_like_match_operator
        supports_unicode_string_literal
        supports_xml_expressions
    }
}

impl BasaltDialect {
    /// Returns the precedence of the keyword `word` where an infix operator could appear, or `None`
    /// to use sqlparser's default. `parser` is used only to look ahead.
    fn precedence_of_word(&self, word: &Word, parser: &Parser) -> Option<u8> {
        match word.keyword {
            Keyword::OPERATOR => Some(self.prec_value(Precedence::PgOther)),
            // These are operators in other dialects but identifiers in PostgreSQL.
            Keyword::DIV
            | Keyword::GLOB
            | Keyword::MATCH
            | Keyword::MEMBER
            | Keyword::REGEXP
            | Keyword::RLIKE
            | Keyword::XOR => Some(NONE),
            // `NOT NULL` after an expression is a column constraint.
            Keyword::NOT => match &parser.peek_nth_token_ref(1).token {
                Token::Word(next) if next.keyword == Keyword::NULL => Some(NONE),
                _ => None,
            },
            _ => None,
        }
    }
}

/// Recognizes `OPERATOR(pg_catalog.op)` or `OPERATOR(op)` without consuming it. The operator of an
/// extension can have any schema. Returns the positions of the operator and of the closing
/// parenthesis among the upcoming tokens.
fn qualified_prefix_operator(parser: &Parser) -> Option<(usize, usize)> {
    let token = |nth: usize| &parser.peek_nth_token_ref(nth).token;
    if crate::keyword_of(token(0)) != Keyword::OPERATOR || *token(1) != Token::LParen {
        return None;
    }
    let is_built_in = matches!(token(2), Token::Word(schema) if is_word(schema, "pg_catalog"));
    let is_of_extension = match token(4) {
        Token::CustomBinaryOperator(name) => name == "%%" || name == "%#",
        other => *other == Token::Sharp,
    };
    let position =
        if (is_built_in || is_of_extension) && *token(3) == Token::Period { 4 } else { 2 };
    (*token(position + 1) == Token::RParen).then_some((position, position + 1))
}

/// A precedence level whose operators are nonassociative.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NonAssocLevel {
    Is,
    Comparison,
    Pattern,
}

/// Returns the nonassociative level of the next operator, or `None` if it is not on such a level.
fn level_of_next(parser: &Parser) -> Option<NonAssocLevel> {
    match &parser.peek_token_ref().token {
        Token::Eq | Token::Neq | Token::Lt | Token::LtEq | Token::Gt | Token::GtEq => {
            Some(NonAssocLevel::Comparison)
        }
        Token::Word(word) => match word.keyword {
            Keyword::IS | Keyword::NOTNULL => Some(NonAssocLevel::Is),
            Keyword::NOT
            | Keyword::BETWEEN
            | Keyword::IN
            | Keyword::LIKE
            | Keyword::ILIKE
            | Keyword::SIMILAR => Some(NonAssocLevel::Pattern),
            _ => None,
        },
        _ => None,
    }
}

/// An operator followed by `ANY`, `SOME` or `ALL`.
struct QuantifiedOperator {
    operator: BinaryOperator,
    quantifier: Keyword,
    is_subquery: bool,
}

/// Recognizes a quantified operator such as `LIKE ANY (…)` or `@> ALL (…)` without consuming it.
/// Returns the number of tokens before the parenthesis, and the operator. Returns `None` for a
/// comparison with an array, which sqlparser handles itself. After a subquery, sqlparser would take
/// any following operators for a part of the right operand.
fn quantified_operator(parser: &Parser) -> Option<(usize, QuantifiedOperator)> {
    let token = |nth: usize| &parser.peek_nth_token_ref(nth).token;
    let word = |nth: usize| match token(nth) {
        Token::Word(word) if word.quote_style.is_none() => word.keyword,
        _ => Keyword::NoKeyword,
    };
    let negated = word(0) == Keyword::NOT;
    let is_qualified = word(0) == Keyword::OPERATOR
        && [token(1), token(3), token(5)] == [&Token::LParen, &Token::Period, &Token::RParen];
    // The position of the operator's last token.
    let offset = if is_qualified { 5 } else { usize::from(negated) };
    let quantifier = word(offset + 1);
    if !matches!(quantifier, Keyword::ANY | Keyword::ALL | Keyword::SOME)
        || *token(offset + 2) != Token::LParen
    {
        return None;
    }
    let is_subquery = matches!(word(offset + 3), Keyword::SELECT | Keyword::WITH);
    let name = match (token(offset), word(offset), negated) {
        _ if is_qualified => token(4).to_string(),
        (_, Keyword::LIKE, false) => "~~".to_owned(),
        (_, Keyword::LIKE, true) => "!~~".to_owned(),
        (_, Keyword::ILIKE, false) => "~~*".to_owned(),
        (_, Keyword::ILIKE, true) => "!~~*".to_owned(),
        (Token::Word(_) | Token::LBracket | Token::DoubleColon | Token::Period, ..) => return None,
        (Token::Eq | Token::Neq | Token::Lt | Token::LtEq | Token::Gt | Token::GtEq, ..)
            if !is_subquery =>
        {
            return None;
        }
        (_, _, true) => return None,
        (operator, ..) => operator.to_string(),
    };
    let operator = if is_qualified {
        BinaryOperator::PGCustomBinaryOperator(vec![token(2).to_string(), name])
    } else {
        BinaryOperator::Custom(name)
    };
    Some((offset + 2, QuantifiedOperator { operator, quantifier, is_subquery }))
}

impl QuantifiedOperator {
    /// Parses the right operand of this quantified operator, and returns the complete
    /// `left op ANY (…)` or `left op ALL (…)` expression.
    fn parse_right(self, parser: &mut Parser, left: &Expr) -> Result<Expr, ParserError> {
        parser.expect_token(&Token::LParen)?;
        let right = if self.is_subquery {
            Expr::Subquery(parser.parse_query()?)
        } else {
            parser.parse_expr()?
        };
        parser.expect_token(&Token::RParen)?;
        let (left, right) = (Box::new(left.clone()), Box::new(right));
        let compare_op = self.operator;
        Ok(match self.quantifier {
            Keyword::ALL => Expr::AllOp { left, compare_op, right },
            _ => Expr::AnyOp { left, compare_op, right, is_some: false },
        })
    }
}

/// Parses `BETWEEN SYMMETRIC` and `BETWEEN ASYMMETRIC`, which sqlparser lacks. Returns `None` if
/// neither comes next. As in PostgreSQL, the symmetric form expands to two `BETWEEN` tests, which
/// duplicates its operands.
fn parse_between_symmetry(parser: &mut Parser, left: &Expr) -> Option<Result<Expr, ParserError>> {
    let is_next = |nth: usize, keyword| matches!(&parser.peek_nth_token_ref(nth).token, Token::Word(word) if word.keyword == keyword);
    let negated = is_next(0, Keyword::NOT);
    let offset = usize::from(negated);
    let is_symmetric = is_next(offset + 1, Keyword::SYMMETRIC);
    if !is_next(offset, Keyword::BETWEEN)
        || !is_symmetric && !is_next(offset + 1, Keyword::ASYMMETRIC)
    {
        return None;
    }
    (0..offset + 2).for_each(|_| parser.advance_token());
    let between = parser.parse_between(left.clone(), negated);
    if between.is_ok() && level_of_next(parser) == Some(NonAssocLevel::Pattern) {
        return Some(parser.expected_ref("another operator", parser.peek_token_ref()));
    }
    Some(between.map(|between| match between {
        Expr::Between { expr, negated, low, high } if is_symmetric => {
            let (expr_again, first, last) = (expr.clone(), high.clone(), low.clone());
            let swapped = Expr::Between { expr: expr_again, negated, low: first, high: last };
            let op = if negated { BinaryOperator::And } else { BinaryOperator::Or };
            let between = Expr::Between { expr, negated, low, high };
            let (left, right) = (Box::new(between), Box::new(swapped));
            Expr::Nested(Box::new(Expr::BinaryOp { left, op, right }))
        }
        between => between,
    }))
}

/// Returns the precedence level of the top operator of `expr` if that operator is nonassociative
/// and `expr` ends with its right operand, and `None` otherwise. Used to reject chains such as
/// `a < b < c`.
fn trailing_level(expr: &Expr) -> Option<NonAssocLevel> {
    use BinaryOperator as B;
    match expr {
        Expr::BinaryOp { op: B::Eq | B::NotEq | B::Lt | B::LtEq | B::Gt | B::GtEq, .. } => {
            Some(NonAssocLevel::Comparison)
        }
        Expr::Between { .. } | Expr::Like { .. } | Expr::ILike { .. } | Expr::SimilarTo { .. } => {
            Some(NonAssocLevel::Pattern)
        }
        Expr::IsDistinctFrom(..) | Expr::IsNotDistinctFrom(..) => Some(NonAssocLevel::Is),
        _ => None,
    }
}

/// Returns whether `word` is the unquoted `keyword`, ignoring case.
fn is_word(word: &Word, keyword: &str) -> bool {
    word.quote_style.is_none() && word.value.eq_ignore_ascii_case(keyword)
}

/// Parses the string after the type name of a typed literal, and returns its cast to `data_type`.
fn typed_literal(parser: &mut Parser, data_type: DataType) -> Result<Expr, ParserError> {
    let expr = Box::new(Expr::Value(parser.parse_value()?));
    Ok(Expr::Cast { kind: CastKind::DoubleColon, expr, data_type, format: None })
}

/// Parses the next operand on a fast path if it is a literal or a simple identifier, and returns
/// `None` otherwise. sqlparser would first try to parse it as a typed literal and format an error
/// message when that fails.
fn plain_operand(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    let next = parser.peek_token_ref();
    let is_string = |at| {
        matches!(
            parser.peek_nth_token_ref(at).token,
            Token::SingleQuotedString(_)
                | Token::EscapedStringLiteral(_)
                | Token::DollarQuotedString(_)
        )
    };
    match &next.token {
        Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_) => {
            Some(parser.parse_value().map(Expr::Value))
        }
        Token::Word(word)
            if word.keyword == Keyword::NoKeyword
                && ends_name(&parser.peek_nth_token_ref(1).token) =>
        {
            let name = word.to_ident(next.span);
            parser.advance_token();
            Some(Ok(Expr::Identifier(name)))
        }
        // sqlparser would take these functions without parentheses for column names.
        Token::Word(word)
            if matches!(word.keyword, Keyword::CURRENT_SCHEMA | Keyword::CURRENT_ROLE)
                && !matches!(parser.peek_nth_token_ref(1).token, Token::LParen | Token::Period)
                && !follows_period(parser) =>
        {
            let name = word.to_ident(next.span);
            parser.advance_token();
            Some(Ok(call(name, FunctionArguments::None)))
        }
        // sqlparser drops the precision of `INTERVAL (0) '1.7 s'`.
        Token::Word(word)
            if word.keyword == Keyword::INTERVAL
                && parser.peek_nth_token_ref(1).token == Token::LParen
                && parser.peek_nth_token_ref(3).token == Token::RParen
                && is_string(4) =>
        {
            Some(parser.parse_data_type().and_then(|ty| typed_literal(parser, ty)))
        }
        // sqlparser accepts a typed literal only for the types that it has keywords for.
        Token::Word(word)
            if (word.keyword == Keyword::NoKeyword || word.keyword == Keyword::NAME)
                && is_string(1)
                || parser.peek_nth_token_ref(1).token == Token::Period && is_string(3) =>
        {
            Some(
                parser
                    .parse_object_name(false)
                    .and_then(|name| typed_literal(parser, DataType::Custom(name, Vec::new()))),
            )
        }
        _ => None,
    }
}

/// Returns whether a word followed by `token` must be a simple identifier, rather than a function
/// name or the type of a typed literal. This is false for a period, which can continue a qualified
/// type name, as in `s.t[] '{}'`.
fn ends_name(token: &Token) -> bool {
    matches!(
        token,
        Token::EOF
            | Token::SemiColon
            | Token::Comma
            | Token::RParen
            | Token::DoubleColon
            | Token::Eq
            | Token::Neq
            | Token::Lt
            | Token::LtEq
            | Token::Gt
            | Token::GtEq
            | Token::Plus
            | Token::Minus
            | Token::Mul
            | Token::Div
            | Token::Mod
    )
}

fn next_is_exists(parser: &Parser) -> bool {
    matches!(&parser.peek_nth_token_ref(1).token, Token::Word(word) if is_word(word, "EXISTS"))
}

fn follows_period(parser: &Parser) -> bool {
    let mut before = (0..parser.index()).rev().map(|at| &parser.token_at(at).token);
    before.find(|token| !matches!(token, Token::Whitespace(_))) == Some(&Token::Period)
}

/// Builds the call `name(argument)`.
fn unary_call(name: Ident, argument: Expr) -> Expr {
    let args = vec![FunctionArg::Unnamed(argument.into())];
    let list = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    call(name, FunctionArguments::List(list))
}

fn call(name: Ident, args: FunctionArguments) -> Expr {
    Expr::Function(Function {
        name: ObjectName::from(vec![name]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args,
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}
