//! Parsing of the SQL/JSON functions, whose clauses sqlparser lacks.
//!
//! A token pass hides the contents of each call that has clauses. When [lowering](crate::lower)
//! meets the [sentinel](crate::sentinels), it parses the text of the call with the grammar in this
//! module. `FILTER`, `OVER` and aliases stay with sqlparser.
//!
//! ```text
//!   JSON_VALUE(doc, '$.a' RETURNING int) + 1          "$json"() + 1
//! ```
//!
//! As in PostgreSQL, `JSON_ARRAYAGG`, `JSON_OBJECTAGG` and `JSON_ARRAY(query)` stand for calls of
//! aggregates such as `json_agg_strict`.

use basalt_ast::{
    Arguments, ColumnAlias, Expr, Function, Ident, JsonBehavior, JsonColumn, JsonExpr,
    JsonExtraction, JsonFunction, JsonInput, JsonMember, JsonOptions, JsonTable, JsonValue,
    JsonVariable, JsonWrapper, QualifiedName, Query, Select, SelectItem, SetExpr, Span, TableAlias,
    TableFactor, TableSource, TableWithJoins, TypeName, Value,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::error;
use crate::lexer::is_word;
use crate::sentinels::{JSON, sentinel};
use crate::token_cursor::Cursor;

const FUNCTIONS: [&str; 10] = [
    "json",
    "json_array",
    "json_arrayagg",
    "json_exists",
    "json_object",
    "json_objectagg",
    "json_query",
    "json_serialize",
    "json_table",
    "json_value",
];
/// The keywords after which one of those names belongs to an object that is being defined.
const DEFINING_WORDS: [&str; 6] =
    ["aggregate", "exists", "function", "procedure", "routine", "table"];
/// The keywords that occur in a call only as part of a clause.
const CLAUSE_WORDS: [&str; 8] =
    ["columns", "on", "passing", "quotes", "returning", "select", "unique", "wrapper"];
/// The maximum depth of `NESTED PATH` clauses.
const NESTED_PATHS_MAX: usize = 32;

/// A parsed call.
pub enum JsonCall {
    Expr(Expr),
    /// The call of an aggregate, or a conversion of its result.
    Aggregate(Expr),
    Table(Box<JsonTable>),
}

/// Replaces each outermost call that needs this module's grammar with a sentinel. The sentinel's
/// name has the span of the whole call.
pub fn encode(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_function = |token: &TokenWithSpan| {
        matches!(&token.token, Token::Word(word) if word.value.starts_with(['j', 'J']))
            && FUNCTIONS.iter().any(|name| is_word(token, name))
    };
    if !tokens.iter().charging(crate::TOKEN_STEPS).any(is_function)
        || crate::check_depth(&tokens).is_err()
    {
        return tokens;
    }
    let is_visible = |at: &usize| !matches!(tokens[*at].token, Token::Whitespace(_));
    let positions: Vec<usize> = (0..tokens.len()).filter(is_visible).collect();
    let visible: Vec<&TokenWithSpan> = positions.iter().map(|at| &tokens[*at]).collect();
    let (mut result, mut copied) = (Vec::with_capacity(tokens.len()), 0);
    for at in 0..visible.len() {
        let is_name = |before: &TokenWithSpan| {
            before.token == Token::Period || DEFINING_WORDS.iter().any(|word| is_word(before, word))
        };
        if positions[at] >= copied
            && is_function(visible[at])
            && (at == 0 || !is_name(visible[at - 1]))
            && let Some(length) = length_with_clauses(&visible[at..])
        {
            let last = at + length - 1;
            let span = visible[at].span.union(&visible[last].span);
            result.extend_from_slice(&tokens[copied..positions[at]]);
            let call = [sentinel(JSON), Token::LParen, Token::RParen];
            result.extend(call.map(|token| TokenWithSpan { token, span }));
            copied = positions[last] + 1;
        }
    }
    result.extend_from_slice(&tokens[copied..]);
    result
}

/// Returns the number of tokens of the call at the start of `tokens`, or `None` if it has the
/// syntax of an ordinary call.
fn length_with_clauses(tokens: &[&TokenWithSpan]) -> Option<usize> {
    tokens.get(1).filter(|token| token.token == Token::LParen)?;
    let mut has_clause = is_word(tokens[0], "json_arrayagg");
    let mut depth = 0usize;
    for at in (1..tokens.len()).charging(crate::TOKEN_STEPS) {
        let (before, token) = (tokens[at - 1], tokens[at]);
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth == 1 => return has_clause.then_some(at + 1),
            Token::RParen | Token::RBracket => depth -= 1,
            Token::Colon if depth == 1 => has_clause = true,
            // A keyword that follows anything but an operand is the name of a column.
            Token::Word(_) if depth == 1 && !has_clause => {
                let follows_operand =
                    before.token == Token::RParen || !crate::depth::is_operator(&before.token);
                has_clause = match before.token {
                    Token::Period => false,
                    Token::RBracket => starts_clause(token),
                    Token::LParen => {
                        ["returning", "select", "with"].iter().any(|of| is_word(token, of))
                    }
                    _ => follows_operand && starts_clause(token),
                };
            }
            _ => {}
        }
    }
    None
}

fn starts_clause(token: &TokenWithSpan) -> bool {
    CLAUSE_WORDS.iter().chain(&["format", "value"]).any(|word| is_word(token, word))
}

/// Returns the name of the function whose call is `text`, in lowercase.
pub fn function_name(text: &str) -> String {
    let is_letter = |c: &char| c.is_ascii_alphabetic() || *c == '_';
    text.chars().take_while(is_letter).collect::<String>().to_ascii_lowercase()
}

/// Parses the call at `cursor`, whose name must be one of [`FUNCTIONS`].
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<JsonCall> {
    let start = cursor.span();
    let name = cursor.name()?;
    cursor.expect_token(&Token::LParen)?;
    let expr = |call| JsonCall::Expr(Expr::Json(Box::new(call), start));
    let call = match name.as_str() {
        "json" => {
            expr(JsonExpr::Parse { value: document(cursor)?, has_unique_keys: uniqueness(cursor) })
        }
        "json_serialize" => {
            expr(JsonExpr::Serialize { value: document(cursor)?, returning: returning(cursor)? })
        }
        "json_object" => {
            let members = optional_list(cursor, member)?;
            expr(JsonExpr::Object { members, options: options(cursor, false)? })
        }
        "json_array" if cursor.peek_keywords(&["SELECT"]) || cursor.peek_keywords(&["WITH"]) => {
            JsonCall::Expr(array_of_query(cursor)?)
        }
        "json_array" => {
            let elements = optional_list(cursor, value)?;
            expr(JsonExpr::Array { elements, options: options(cursor, true)? })
        }
        "json_arrayagg" => array_aggregate(cursor)?,
        "json_objectagg" => {
            let JsonMember { key, value } = member(cursor)?;
            let args = vec![key, aggregated(value)];
            let args = Arguments { exprs: args, ..Arguments::default() };
            JsonCall::Aggregate(aggregate("object_agg", args, options(cursor, false)?))
        }
        "json_table" => JsonCall::Table(Box::new(table(cursor)?)),
        "json_exists" => expr(query(cursor, JsonFunction::Exists)?),
        "json_value" => expr(query(cursor, JsonFunction::Value)?),
        _ => expr(query(cursor, JsonFunction::Query)?),
    };
    cursor.expect_token(&Token::RParen)?;
    Ok(call)
}

fn optional_list<T>(
    cursor: &mut Cursor<'_>,
    item: fn(&mut Cursor<'_>) -> SqlResult<T>,
) -> SqlResult<Vec<T>> {
    if cursor.peek_keywords(&["RETURNING"]) { Ok(Vec::new()) } else { cursor.list(item) }
}

/// Consumes `FORMAT JSON [ENCODING UTF8]`, and returns whether it was there.
fn format(cursor: &mut Cursor<'_>) -> bool {
    let is_formatted = cursor.consume_keywords(&["FORMAT", "JSON"]);
    if is_formatted {
        cursor.consume_keywords(&["ENCODING", "UTF8"]);
    }
    is_formatted
}

fn value(cursor: &mut Cursor<'_>) -> SqlResult<JsonValue> {
    Ok(JsonValue { expr: cursor.expr()?, is_formatted: format(cursor) })
}

/// Parses an operand that is JSON whether or not `FORMAT JSON` follows.
fn document(cursor: &mut Cursor<'_>) -> SqlResult<Expr> {
    Ok(value(cursor)?.expr)
}

fn member(cursor: &mut Cursor<'_>) -> SqlResult<JsonMember> {
    let key = cursor.expr()?;
    if !cursor.consume_keyword("VALUE") {
        cursor.expect_token(&Token::Colon)?;
    }
    Ok(JsonMember { key, value: value(cursor)? })
}

/// Consumes `{WITH | WITHOUT} UNIQUE [KEYS]` if it is next, and returns whether keys must be
/// unique.
fn uniqueness(cursor: &mut Cursor<'_>) -> bool {
    let is_unique = cursor.consume_keywords(&["WITH", "UNIQUE"]);
    if is_unique || cursor.consume_keywords(&["WITHOUT", "UNIQUE"]) {
        cursor.consume_keyword("KEYS");
    }
    is_unique
}

fn returning(cursor: &mut Cursor<'_>) -> SqlResult<Option<TypeName>> {
    if !cursor.consume_keyword("RETURNING") {
        return Ok(None);
    }
    let ty = cursor.type_name()?;
    format(cursor);
    Ok(Some(ty))
}

/// Parses the clauses of a constructor. An array omits NULLs by default, and has no keys.
fn options(cursor: &mut Cursor<'_>, is_array: bool) -> SqlResult<JsonOptions> {
    let omits_nulls = cursor.consume_keywords(&["ABSENT", "ON", "NULL"])
        || !cursor.consume_keywords(&["NULL", "ON", "NULL"]) && is_array;
    let has_unique_keys = !is_array && uniqueness(cursor);
    Ok(JsonOptions { omits_nulls, has_unique_keys, returning: returning(cursor)? })
}

/// Returns `expr`, cast to `ty` if there is one.
fn with_cast(expr: Expr, ty: Option<TypeName>) -> Expr {
    match ty {
        Some(ty) => Expr::Cast { expr: Box::new(expr), data_type: Box::new(ty) },
        None => expr,
    }
}

fn aggregated(value: JsonValue) -> Expr {
    let json = value.is_formatted.then(|| TypeName::new(QualifiedName::built_in("json")));
    with_cast(value.expr, json)
}

/// Returns the call of the aggregate of `family` that implements `options`, converted to the type
/// after `RETURNING`.
fn aggregate(family: &str, args: Arguments, options: JsonOptions) -> Expr {
    let JsonOptions { omits_nulls, has_unique_keys, returning } = options;
    let returns =
        |name: &str| returning.as_ref().is_some_and(|ty| ty.name.name == name && !ty.is_array);
    let (is_binary, is_text) = (returns("jsonb"), returns("text"));
    let needs_conversion = returning.is_some() && !is_binary && !returns("json");
    let name = [
        if is_binary { "jsonb_" } else { "json_" },
        family,
        if has_unique_keys { "_unique" } else { "" },
        if omits_nulls { "_strict" } else { "" },
    ];
    let call = Function::new(QualifiedName::built_in(&name.concat()), Vec::new());
    let value =
        Expr::Function(Box::new(Function { is_keyword: returning.is_none(), args, ..call }));
    if !needs_conversion {
        value
    } else if is_text {
        with_cast(value, returning)
    } else {
        // A cast would cut off a result that is too long, and there is none to `bytea`.
        Expr::Json(Box::new(JsonExpr::Serialize { value, returning }), Span::EMPTY)
    }
}

fn array_aggregate(cursor: &mut Cursor<'_>) -> SqlResult<JsonCall> {
    let element = aggregated(value(cursor)?);
    let mut order = Vec::new();
    if cursor.consume_keywords(&["ORDER", "BY"]) {
        order = cursor.list(|cursor| {
            let mut key = cursor.with_sqlparser(Parser::parse_order_by_expr)?;
            cursor.lowering().sort_key(&mut key)
        })?;
    }
    let args = Arguments { exprs: vec![element], order, ..Arguments::default() };
    Ok(JsonCall::Aggregate(aggregate("agg", args, options(cursor, true)?)))
}

/// Parses the contents of `JSON_ARRAY(query)`, and returns the equivalent
/// `(SELECT json_agg_strict(q.a) FROM (query) q (a))`.
fn array_of_query(cursor: &mut Cursor<'_>) -> SqlResult<Expr> {
    let query = cursor.query()?;
    if matches!(&query.body, SetExpr::Select(select) if select.projection.len() != 1) {
        return Err(SqlError::new(SqlState::SyntaxError, "subquery must return only one column"));
    }
    let [table, column] = ["q", "a"].map(Ident::printable);
    let expr = Expr::CompoundIdentifier(vec![table.clone(), column.clone()]);
    let element = aggregated(JsonValue { expr, is_formatted: format(cursor) });
    let returning = returning(cursor)?;
    let options = JsonOptions { omits_nulls: true, has_unique_keys: false, returning };
    let args = Arguments { exprs: vec![element], ..Arguments::default() };
    let columns = vec![ColumnAlias { name: column, data_type: None }];
    let relation = TableFactor {
        source: TableSource::Subquery { query, is_lateral: false },
        alias: Some(TableAlias { name: table, columns }),
    };
    let (expr, alias) = (aggregate("agg", args, options), Ident::printable("json_array"));
    let select = Select {
        distinct: None,
        projection: vec![SelectItem::Expr { expr, alias: Some(alias) }],
        from: vec![TableWithJoins { relation, joins: Vec::new() }],
        selection: None,
        group_by: Vec::new(),
        has_distinct_groups: false,
        having: None,
        windows: Vec::new(),
        span: Span::EMPTY,
    };
    Ok(Expr::Subquery(Box::new(Query::new(SetExpr::Select(Box::new(select))))))
}

/// Parses `document, path [AS name] [PASSING …]`. Only `JSON_TABLE` can name its path.
fn input(cursor: &mut Cursor<'_>, allows_name: bool) -> SqlResult<JsonInput> {
    let document = document(cursor)?;
    cursor.expect_token(&Token::Comma)?;
    let path = cursor.expr()?;
    if allows_name && cursor.consume_keyword("AS") {
        cursor.name()?;
    }
    let mut variables = Vec::new();
    if cursor.consume_keyword("PASSING") {
        variables = cursor.list(|cursor| {
            let value = value(cursor)?;
            cursor.expect_keyword("AS")?;
            Ok(JsonVariable { value, name: cursor.ident()? })
        })?;
    }
    Ok(JsonInput { document, path, variables })
}

fn query(cursor: &mut Cursor<'_>, function: JsonFunction) -> SqlResult<JsonExpr> {
    let input = input(cursor, false)?;
    let mut extraction = JsonExtraction::new(function);
    if function != JsonFunction::Exists {
        extraction.returning = returning(cursor)?;
    }
    if function == JsonFunction::Query {
        wrapper_and_quotes(cursor, &mut extraction)?;
    }
    behaviors(cursor, &mut extraction)?;
    Ok(JsonExpr::Query { input, extraction })
}

/// Parses the clauses that only `JSON_QUERY` has, and returns whether there were any.
fn wrapper_and_quotes(cursor: &mut Cursor<'_>, extraction: &mut JsonExtraction) -> SqlResult<bool> {
    let start = cursor.offset();
    if cursor.consume_keywords(&["WITH", "CONDITIONAL"]) {
        extraction.wrapper = JsonWrapper::Conditional;
    } else if cursor.consume_keyword("WITH") {
        cursor.consume_keyword("UNCONDITIONAL");
        extraction.wrapper = JsonWrapper::Always;
    }
    if extraction.wrapper != JsonWrapper::Never || cursor.consume_keyword("WITHOUT") {
        cursor.consume_keyword("ARRAY");
        cursor.expect_keyword("WRAPPER")?;
    }
    extraction.omits_quotes = cursor.consume_keywords(&["OMIT", "QUOTES"]);
    if extraction.omits_quotes || cursor.consume_keywords(&["KEEP", "QUOTES"]) {
        cursor.consume_keywords(&["ON", "SCALAR", "STRING"]);
    }
    if extraction.omits_quotes && extraction.wrapper != JsonWrapper::Never {
        let message = "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used";
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    Ok(cursor.offset() > start)
}

fn behavior(cursor: &mut Cursor<'_>) -> SqlResult<Option<JsonBehavior>> {
    if cursor.consume_keyword("DEFAULT") {
        return Ok(Some(JsonBehavior::Default(cursor.expr()?)));
    }
    let choices: [(&[&str], JsonBehavior); 8] = [
        (&["ERROR"], JsonBehavior::Error),
        (&["NULL"], JsonBehavior::Null),
        (&["TRUE"], JsonBehavior::True),
        (&["FALSE"], JsonBehavior::False),
        (&["UNKNOWN"], JsonBehavior::Unknown),
        (&["EMPTY", "OBJECT"], JsonBehavior::EmptyObject),
        (&["EMPTY", "ARRAY"], JsonBehavior::EmptyArray),
        (&["EMPTY"], JsonBehavior::EmptyArray),
    ];
    let found = choices.into_iter().find(|(words, _)| cursor.consume_keywords(words));
    Ok(found.map(|(_, behavior)| behavior))
}

/// Parses `[behavior ON EMPTY] [behavior ON ERROR]`. Fails with `42601` if the function of
/// `extraction` does not allow a behavior.
fn behaviors(cursor: &mut Cursor<'_>, extraction: &mut JsonExtraction) -> SqlResult<()> {
    use JsonBehavior as B;
    let function = extraction.function;
    while extraction.on_error.is_none()
        && let Some(behavior) = behavior(cursor)?
    {
        let is_valid = match behavior {
            B::Error => true,
            B::True | B::False | B::Unknown => function == JsonFunction::Exists,
            B::Null | B::Default(_) => function != JsonFunction::Exists,
            B::EmptyArray | B::EmptyObject => function == JsonFunction::Query,
        };
        cursor.expect_keyword("ON")?;
        let may_be_empty = function != JsonFunction::Exists && extraction.on_empty.is_none();
        let event = if may_be_empty && cursor.consume_keyword("EMPTY") {
            extraction.on_empty = Some(behavior);
            "EMPTY"
        } else {
            cursor.expect_keyword("ERROR")?;
            extraction.on_error = Some(behavior);
            "ERROR"
        };
        if !is_valid {
            let message = format!("invalid ON {event} behavior");
            return Err(SqlError::new(SqlState::SyntaxError, message));
        }
    }
    Ok(())
}

fn table(cursor: &mut Cursor<'_>) -> SqlResult<JsonTable> {
    let input = input(cursor, true)?;
    if !matches!(input.path, Expr::Value(Value::String(_), _)) {
        let message = "only string constants are supported in JSON_TABLE path specification";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    let columns = columns(cursor, 0)?;
    let raises_errors = cursor.consume_keywords(&["ERROR", "ON", "ERROR"]);
    if !raises_errors && cursor.consume_keyword("EMPTY") {
        cursor.consume_keyword("ARRAY");
        cursor.expect_keyword("ON")?;
        cursor.expect_keyword("ERROR")?;
    }
    Ok(JsonTable { input, columns, raises_errors })
}

/// Parses a `COLUMNS` clause that is inside `depth` nested paths.
fn columns(cursor: &mut Cursor<'_>, depth: usize) -> SqlResult<Vec<JsonColumn>> {
    if depth > NESTED_PATHS_MAX {
        return Err(error::too_complex("JSON_TABLE is nested too deeply."));
    }
    cursor.expect_keyword("COLUMNS")?;
    cursor.expect_token(&Token::LParen)?;
    let columns = cursor.list(|cursor| column(cursor, depth))?;
    cursor.expect_token(&Token::RParen)?;
    Ok(columns)
}

fn column(cursor: &mut Cursor<'_>, depth: usize) -> SqlResult<JsonColumn> {
    let precedes_word = matches!(cursor.peek_token_at(1), Token::Word(_));
    if cursor.consume_keywords(&["NESTED", "PATH"])
        || !precedes_word && cursor.consume_keyword("NESTED")
    {
        let path = cursor.string()?;
        if cursor.consume_keyword("AS") {
            cursor.name()?;
        }
        return Ok(JsonColumn::Nested { path, columns: columns(cursor, depth + 1)? });
    }
    let name = cursor.ident()?;
    if cursor.consume_keywords(&["FOR", "ORDINALITY"]) {
        return Ok(JsonColumn::Ordinality(name));
    }
    let mut extraction = JsonExtraction::new(JsonFunction::Value);
    let ty = cursor.type_name()?;
    let tests_existence = cursor.consume_keyword("EXISTS");
    let is_json = ty.is_array || matches!(ty.name.name.as_str(), "json" | "jsonb");
    let is_formatted = !tests_existence && format(cursor);
    let path = if cursor.consume_keyword("PATH") {
        cursor.string()?
    } else {
        let mut path = "$.".to_owned();
        basalt_types::json::write_string(&name.value, &mut path);
        path
    };
    if tests_existence {
        extraction.function = JsonFunction::Exists;
    } else if wrapper_and_quotes(cursor, &mut extraction)? || is_formatted || is_json {
        extraction.function = JsonFunction::Query;
    }
    extraction.returning = Some(ty);
    behaviors(cursor, &mut extraction)?;
    Ok(JsonColumn::Value { name, path, extraction: Box::new(extraction) })
}
