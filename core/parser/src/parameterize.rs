//! Automatic parameterization, so that statements that differ only in their literals share one
//! plan.
//!
//! A client that inlines its values sends a different text each time, which defeats the plan cache.
//! This module replaces literals with parameters. An integer keeps the type that it would have as a
//! literal, and the type of a string is inferred as it would be for the literal.
//!
//! ```text
//! SELECT v FROM t WHERE k = 17 AND s = 'a' ORDER BY 1
//! SELECT v FROM t WHERE k = $1 AND s = $2 ORDER BY 1        $1: int4, 17   $2: type of s, 'a'
//! ```
//!
//! A literal is replaced only if it is compared with a column (`k = 17`, `k IN (1, 2)`,
//! `k BETWEEN 1 AND 5`), is a whole value of an `INSERT`, or is an integer in arithmetic with a
//! column (`v - 2`). Other literals stay in the text, because they may be output positions, type
//! modifiers or conditions that the planner folds. A statement with any unusual syntax is left
//! unchanged.
//!
//! If a parameter would have to be cast for every scanned row, the planner sets
//! `Prepared::converts_params` and the statement is planned with its literals instead.

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType, TextContext, text_format};

use crate::split::{Lexeme, lexeme};

/// A statement text whose literals have been replaced by parameters, and the extracted values in
/// parameter order.
#[derive(Debug, Default, PartialEq)]
pub struct Parameterized {
    pub text: String,
    /// The type of each parameter. `Unknown` for string literals.
    pub types: Vec<SqlType>,
    values: Vec<Datum>,
}

/// The longest statement to parameterize, in bytes. Longer ones are usually bulk loads that do not
/// repeat.
const TEXT_BYTES_MAX: usize = 2_048;
const CONSTANTS_MAX: usize = 64;

/// Keywords whose presence prevents replacing a statement's literals with parameters. Such
/// statements either need repeated expressions to stay identical, or use numbers as type modifiers.
const DISABLING_KEYWORDS: &[&str] = &[
    "ARRAY",
    "CAST",
    "COLLATE",
    "COPY",
    "DECLARE",
    "DISTINCT",
    "EXCEPT",
    "EXECUTE",
    "GROUP",
    "INTERSECT",
    "INTERVAL",
    "MINUS",
    "OVER",
    "PREPARE",
    "TABLESAMPLE",
    "UNION",
    "WINDOW",
    "WITH",
];
/// Keywords after which no literal is replaced, because numbers may be output positions or row
/// counts.
const STOP_KEYWORDS: &[&str] = &["FETCH", "FOR", "LIMIT", "OFFSET", "OPTION", "ORDER"];
/// Keywords after which an operand is expected, so that the scanner takes the next word for a
/// column name rather than an alias.
const OPERAND_PREFIX_KEYWORDS: &[&str] = &[
    "ALL",
    "AND",
    "ANY",
    "BETWEEN",
    "BY",
    "CASE",
    "ELSE",
    "FROM",
    "HAVING",
    "ILIKE",
    "IN",
    "INTO",
    "LIKE",
    "NOT",
    "ON",
    "OR",
    "RETURNING",
    "SELECT",
    "SET",
    "SOME",
    "THEN",
    "WHEN",
    "WHERE",
];
/// Keywords that are constants rather than column names.
const CONSTANT_WORDS: &[&str] = &["FALSE", "NULL", "TRUE"];

const COMPARISONS: &[&str] = &["=", "<", ">", "<=", ">=", "<>", "!="];
const ARITHMETIC: &[&str] = &["+", "-", "*", "/", "%"];
const OPERATOR_BYTES: &[u8] = b"+-*/<>=~!@#%^&|`?";

/// The scanner's state, which summarizes the lexemes before the current one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScanState {
    Column,
    /// After a column and a comparison operator, `BETWEEN`, or the `AND` of a `BETWEEN`.
    Comparison {
        between: bool,
    },
    /// After a column, optionally combined with literals, and an arithmetic operator.
    Arithmetic,
    /// After `column IN`. The opening parenthesis then leads to `List`.
    In,
    List,
    /// After a minus sign, at this byte offset, that belongs to the following number.
    Sign(usize, LiteralContext),
    Literal(LiteralContext),
    Other,
}

/// The syntactic context of a literal that can be parameterized.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LiteralContext {
    Comparison { between: bool },
    Arithmetic,
    List,
}

impl ScanState {
    /// Returns the context of a literal that follows this state, or `None` if such a literal must
    /// stay in the text.
    fn literal_context(self) -> Option<LiteralContext> {
        match self {
            ScanState::Comparison { between } => Some(LiteralContext::Comparison { between }),
            ScanState::Arithmetic => Some(LiteralContext::Arithmetic),
            ScanState::List => Some(LiteralContext::List),
            ScanState::Sign(_, context) => Some(context),
            _ => None,
        }
    }
}

/// Replaces the literals of a statement with parameters. Returns `None` if it has no eligible
/// literals or must be planned as written.
pub fn parameterize(text: &str) -> Option<Parameterized> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let mut scanner = LiteralScanner::new(text);
    while scanner.next()? {}
    let LiteralScanner { output: mut parameterized, copied, offset, .. } = scanner;
    // The unscanned remainder may contain the client's own parameters, whose numbers would clash.
    let is_whole = !text[offset..].contains('$');
    if !is_whole || parameterized.values.is_empty() || parameterized.values.len() > CONSTANTS_MAX {
        return None;
    }
    parameterized.text.push_str(&text[copied..]);
    Some(parameterized)
}

struct LiteralScanner<'a> {
    text: &'a str,
    offset: usize,
    state: ScanState,
    /// Whether an operand is expected next. If so, a word is a column rather than a suffix of the
    /// previous operand, such as an alias.
    expects_operand: bool,
    /// The parenthesis depth within the `VALUES` list of an `INSERT`, or `None` outside it.
    values_depth: Option<u32>,
    is_insert: bool,
    output: Parameterized,
    /// The number of input bytes already copied to the output.
    copied: usize,
}

impl<'a> LiteralScanner<'a> {
    fn new(text: &'a str) -> LiteralScanner<'a> {
        let (state, parameterized) = (ScanState::Other, Parameterized::default());
        LiteralScanner {
            text,
            offset: 0,
            state,
            expects_operand: false,
            values_depth: None,
            is_insert: false,
            output: parameterized,
            copied: 0,
        }
    }

    /// Scans one lexeme. Returns `Some(true)` to continue, `Some(false)` if no more literals are to
    /// be replaced, and `None` if the statement must not be parameterized.
    fn next(&mut self) -> Option<bool> {
        let Some((kind, end)) = lexeme(self.text, self.offset) else { return Some(false) };
        let (start, token) = (self.offset, &self.text[self.offset..end]);
        self.offset = end;
        if matches!(kind, Lexeme::Blank) {
            let is_comment = token.starts_with("--") || token.starts_with("/*");
            return (!is_comment).then_some(true);
        }
        let byte = token.as_bytes()[0];
        let expected_operand = std::mem::replace(&mut self.expects_operand, false);
        self.state = match byte {
            b'0'..=b'9' => self.number(start, token)?,
            b'a'..=b'z' | b'A'..=b'Z' | b'_' | b'"' => {
                if is_one_of(token, STOP_KEYWORDS) {
                    return Some(false);
                }
                self.word(start, token, expected_operand)?
            }
            b'(' => self.open(),
            b')' => self.close(),
            b',' => {
                self.expects_operand = true;
                let is_list = self.state == ScanState::Literal(LiteralContext::List)
                    || self.values_depth == Some(1);
                if is_list { ScanState::List } else { ScanState::Other }
            }
            b'\'' => self.string(start, token)?,
            b'.' => {
                self.expects_operand = token == ".";
                ScanState::Other
            }
            _ if OPERATOR_BYTES.contains(&byte) => self.operator(start)?,
            _ => return None,
        };
        Some(true)
    }

    fn number(&mut self, start: usize, token: &str) -> Option<ScanState> {
        if self.is_continued() {
            return None;
        }
        let Some(context) = self.state.literal_context() else { return Some(ScanState::Other) };
        let (from, sign) = match self.state {
            ScanState::Sign(minus, _) => (minus, "-"),
            _ => (start, ""),
        };
        let Some(value) = integer(sign, token) else { return Some(ScanState::Other) };
        Some(self.replace_literal(from, value, context))
    }

    fn string(&mut self, start: usize, token: &str) -> Option<ScanState> {
        if self.is_continued() {
            return None;
        }
        let context = match self.state {
            ScanState::Comparison { between } => LiteralContext::Comparison { between },
            ScanState::List => LiteralContext::List,
            // Adjacent string literals, which form one string if a newline separates them.
            ScanState::Literal(_) => return None,
            _ => return Some(ScanState::Other),
        };
        let inner = token.get(1..)?.strip_suffix('\'')?;
        if inner.replace("''", "").contains('\'') {
            return None;
        }
        let value = Datum::text(inner.replace("''", "'"));
        Some(self.replace_literal(start, value, context))
    }

    /// Returns whether the literal just scanned is directly followed by more text, as in `5a`,
    /// `1.5.0` or `'a'b`. The scanner leaves such input to the real lexer.
    fn is_continued(&self) -> bool {
        let next = self.text.as_bytes().get(self.offset).copied();
        next.is_some_and(|b| b.is_ascii_alphanumeric() || b"._'\"".contains(&b) || !b.is_ascii())
    }

    fn replace_literal(&mut self, from: usize, value: Datum, context: LiteralContext) -> ScanState {
        self.output.push(&self.text[self.copied..from], value);
        self.copied = self.offset;
        ScanState::Literal(context)
    }

    fn word(&mut self, start: usize, token: &str, expected_operand: bool) -> Option<ScanState> {
        let is = |word: &str| token.eq_ignore_ascii_case(word);
        if start == 0 {
            self.is_insert = is("INSERT");
            return (self.is_insert || is("SELECT") || is("UPDATE") || is("DELETE"))
                .then_some(ScanState::Other);
        }
        // A word that ends in a quote is a prefixed string such as `E'…'`.
        if is_one_of(token, DISABLING_KEYWORDS) || token.ends_with('\'') {
            return None;
        }
        if is("VALUES") && self.is_insert {
            self.values_depth = Some(0);
        } else if self.values_depth == Some(0) {
            // `ON CONFLICT` or `RETURNING` ends the `VALUES` list.
            self.values_depth = None;
        }
        self.expects_operand = is_one_of(token, OPERAND_PREFIX_KEYWORDS);
        Some(match self.state {
            ScanState::Column if is("IN") => ScanState::In,
            ScanState::Column if is("BETWEEN") => ScanState::Comparison { between: true },
            ScanState::Literal(LiteralContext::Comparison { between: true }) if is("AND") => {
                ScanState::Comparison { between: false }
            }
            // The list element continues after the literal, so the literal is not a whole value.
            ScanState::Literal(LiteralContext::List) => return None,
            _ if self.expects_operand || !expected_operand || is_one_of(token, CONSTANT_WORDS) => {
                ScanState::Other
            }
            // SQL value functions such as `CURRENT_DATE` are not columns.
            _ if token.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("CURRENT")) => {
                ScanState::Other
            }
            _ => ScanState::Column,
        })
    }

    fn open(&mut self) -> ScanState {
        self.expects_operand = true;
        let depth = self.values_depth.as_mut().map(|depth| {
            *depth += 1;
            *depth
        });
        let is_list = self.state == ScanState::In || depth == Some(1);
        if is_list { ScanState::List } else { ScanState::Other }
    }

    fn close(&mut self) -> ScanState {
        self.values_depth = self.values_depth.and_then(|depth| depth.checked_sub(1));
        ScanState::Other
    }

    /// Scans the longest possible operator at byte offset `start`, and returns the scanner's next
    /// state. A minus after a comparison is a sign, as in `a=-1`. Returns `None` for an operator
    /// that disables parameterization.
    fn operator(&mut self, start: usize) -> Option<ScanState> {
        let rest = &self.text.as_bytes()[start..];
        let length = rest.iter().take_while(|byte| OPERATOR_BYTES.contains(byte)).count();
        self.offset = start + length;
        self.expects_operand = true;
        let operator = &self.text[start..self.offset];
        let (operator, minus) = match operator.strip_suffix('-') {
            Some(rest) if COMPARISONS.contains(&rest) && rest != "!=" => {
                (rest, Some(self.offset - 1))
            }
            _ => (operator, None),
        };
        let is_comparison = COMPARISONS.contains(&operator);
        if !is_comparison && !ARITHMETIC.contains(&operator) {
            return None;
        }
        let state = match (self.state, is_comparison) {
            (ScanState::Column | ScanState::Literal(LiteralContext::Arithmetic), true) => {
                ScanState::Comparison { between: false }
            }
            (ScanState::Column | ScanState::Literal(LiteralContext::Arithmetic), false) => {
                ScanState::Arithmetic
            }
            // Keep `k = 2 + 3`, and lists of such expressions, as literals so that the planner can
            // fold them into a key lookup.
            (ScanState::Literal(_), _) => return None,
            (state, false) if operator == "-" && minus.is_none() => match state.literal_context() {
                Some(_) if matches!(state, ScanState::Sign(..)) => return None,
                Some(context) => return Some(ScanState::Sign(start, context)),
                None => ScanState::Other,
            },
            _ => ScanState::Other,
        };
        match (minus, state.literal_context()) {
            (Some(minus), Some(context)) => Some(ScanState::Sign(minus, context)),
            _ => Some(state),
        }
    }
}

fn is_one_of(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(token))
}

impl Parameterized {
    /// Converts the extracted literals to `types`, the parameter types that the binder inferred.
    ///
    /// # Errors
    /// The type's input error, such as `22P02` or `22007`, if a string is not a valid value.
    pub fn constants(self, types: &[SqlType], context: &TextContext<'_>) -> SqlResult<Vec<Datum>> {
        let typed = self.values.into_iter().zip(types);
        typed
            .map(|(value, ty)| match &value {
                Datum::Text(text) => text_format::parse_in(*ty, -1, text, context),
                _ => Ok(value),
            })
            .collect()
    }

    fn push(&mut self, text_before: &str, value: Datum) {
        self.text.push_str(text_before);
        // In `AND-5`, only the sign separated the keyword from the number, so add a space.
        if self.text.ends_with(|c: char| c.is_alphanumeric() || "_\"'".contains(c)) {
            self.text.push(' ');
        }
        self.types.push(match value {
            Datum::Int4(_) => SqlType::Int4,
            Datum::Int8(_) => SqlType::Int8,
            _ => SqlType::Unknown,
        });
        self.values.push(value);
        self.text.push('$');
        self.text.push_str(&self.values.len().to_string());
    }
}

/// Parses the concatenation of `sign` and `digits` as an `int4` if it fits and otherwise as an
/// `int8`, as PostgreSQL does. Returns `None` if it is not an integer in the range of `int8`.
fn integer(sign: &str, digits: &str) -> Option<Datum> {
    let number = format!("{sign}{digits}");
    number.parse().map(Datum::Int4).or_else(|_| number.parse().map(Datum::Int8)).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sqlparser::tokenizer::{Token, Tokenizer};

    use super::*;

    /// Test cases in the form `statement -> parameterized text [values]`, with `-` for a statement
    /// that stays unchanged.
    const CASES: &str = r#"
        SELECT v FROM t WHERE k = 17                  -> SELECT v FROM t WHERE k = $1 [17]
        select v from t where k in (1, 3000000000)    -> select v from t where k in ($1, $2) [1 3000000000L]
        UPDATE t SET v = v - 5, w = -7 WHERE k = - 3  -> UPDATE t SET v = v - $1, w = $2 WHERE k = $3 [5 -7 -3]
        UPDATE t SET v = (v * 9 + 622) % 7 WHERE k=1  -> UPDATE t SET v = (v * $1 + $2) % 7 WHERE k=$3 [9 622 1]
        INSERT INTO t VALUES (1, 'a 2', -2147483648)  -> INSERT INTO t VALUES ($1, $2, $3) [1 'a 2' -2147483648]
        SELECT a FROM t WHERE s = 'it''s' AND s IN ('', '5') -> SELECT a FROM t WHERE s = $1 AND s IN ($2, $3) ['it''s' '' '5']
        SELECT 'a' FROM t WHERE s LIKE 'c%' AND s='d' -> SELECT 'a' FROM t WHERE s LIKE 'c%' AND s=$1 ['d']
        SELECT a FROM t WHERE s = 'a' || 'b'          -> -
        UPDATE t SET d = date '2024-01-01', s = 'x' WHERE d < 'today' -> UPDATE t SET d = date '2024-01-01', s = $1 WHERE d < $2 ['x' 'today']
        SELECT a FROM t WHERE d - '1 day' > 5 AND s > - '5' -> -
        SELECT a FROM t WHERE a = 1 AND s = 'a' 'b'   -> -
        SELECT a FROM t WHERE a = 1 AND s = 'a'OR a=2 -> -
        SELECT a FROM t WHERE a = 1 AND s = 'a        -> -
        SELECT a FROM t WHERE a = 1 AND s = 'a''      -> -
        SELECT a FROM t WHERE a = 1 AND s = E'a'      -> -
        SELECT a FROM t WHERE a = 1 AND s = 'a'::text -> -
        INSERT INTO t VALUES (1, f(2)), (3, 4 + 5)    -> -
        INSERT INTO t (a) VALUES (1) RETURNING 2, a+3 -> INSERT INTO t (a) VALUES ($1) RETURNING 2, a+$2 [1 3]
        DELETE FROM t2 WHERE a3 > 4 AND b = 5.5       -> DELETE FROM t2 WHERE a3 > $1 AND b = 5.5 [4]
        UPDATE t SET v=-1 WHERE k<=-2 AND v != -3     -> UPDATE t SET v=$1 WHERE k<=$2 AND v != $3 [-1 -2 -3]
        SELECT a FROM t WHERE a BETWEEN 1 AND -5      -> SELECT a FROM t WHERE a BETWEEN $1 AND $2 [1 -5]
        SELECT a, 9 FROM t WHERE a=1 ORDER BY 2 LIMIT 3 -> SELECT a, 9 FROM t WHERE a=$1 ORDER BY 2 LIMIT 3 [1]
        SELECT a FROM t WHERE 10 / a > 1 AND 1 > 2    -> SELECT a FROM t WHERE 10 / a > $1 AND 1 > 2 [1]
        SELECT a FROM t WHERE 1 IN (2) AND NULL = 5   -> -
        SELECT a FROM t WHERE a BETWEEN 1 AND-5       -> SELECT a FROM t WHERE a BETWEEN $1 AND $2 [1 -5]
        SELECT a FROM t WHERE 1 NOT BETWEEN -5 AND 3  -> -
        SELECT a FROM t WHERE '4' COLLATE "C" > 5     -> -
        INSERT INTO t VALUES (5 NOT BETWEEN 1 AND 3)  -> -
        SELECT a b, t.c - 5 FROM t t WHERE "b" < 7    -> SELECT a b, t.c - $1 FROM t t WHERE "b" < $2 [5 7]
        SELECT a FROM t ORDER BY 1                    -> -
        SELECT a FROM t WHERE k = 2 + 3               -> -
        SELECT a FROM t WHERE k = - -3                -> -
        SELECT a + 1, sum(b) FROM t GROUP BY a + 1    -> -
        SELECT a !=- 1 FROM t WHERE a = 5             -> -
        SELECT a FROM t WHERE k > 5 LIMIT $1          -> -
        SELECT a FROM t WHERE k =/* it's */ 5         -> -
        SELECT a FROM t WHERE k = 5 -- and more       -> -
        SELECT a::varchar(3) FROM t WHERE k = 5       -> -
        SELECT cast(a AS varchar(3)) FROM t           -> -
        SELECT a FROM t WHERE s = '$2b$ -- /* */'     -> SELECT a FROM t WHERE s = $1 ['$2b$ -- /* */']
        SELECT a FROM t WHERE s = $$b$$ AND a = 1     -> -
        SELECT a FROM t WHERE a = 5a                  -> -
        SELECT a[1] FROM t WHERE a = 5                -> -
        SELECT ALL -2147483648                        -> -
        CREATE TABLE t (a varchar(5))                 -> -
        EXPLAIN SELECT a FROM t WHERE a = 1           -> -
    "#;

    #[test]
    fn literals_used_with_columns_become_parameters() {
        for line in CASES.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (text, expected) = line.split_once("->").unwrap();
            let value = |value: &Datum| match value {
                Datum::Int4(v) => v.to_string(),
                Datum::Int8(v) => format!("{v}L"),
                Datum::Text(text) => format!("'{}'", text.replace('\'', "''")),
                other => panic!("{other:?}"),
            };
            let actual = parameterize(text.trim()).map_or("-".to_owned(), |parameterized| {
                let values: Vec<String> = parameterized.values.iter().map(value).collect();
                format!("{} [{}]", parameterized.text, values.join(" "))
            });
            assert_eq!(actual, expected.trim(), "{text}");
        }
    }

    #[test]
    fn oversized_statements_are_not_parameterized() {
        let values = |count: usize| format!("INSERT INTO t VALUES (1{})", ", 2".repeat(count - 1));
        assert_eq!(parameterize(&values(CONSTANTS_MAX)).unwrap().values.len(), CONSTANTS_MAX);
        assert_eq!(parameterize(&values(CONSTANTS_MAX + 1)), None);
        assert_eq!(parameterize(&format!("{}{}", values(1), " ".repeat(TEXT_BYTES_MAX))), None);
    }

    /// Returns sqlparser's tokens for `text`, without whitespace.
    fn tokens(text: &str) -> Option<Vec<Token>> {
        let tokens = Tokenizer::new(&super::super::DIALECT, text).tokenize().ok()?;
        Some(tokens.into_iter().filter(|token| !matches!(token, Token::Whitespace(_))).collect())
    }

    /// Returns the tokens of a parameterized text with its literals substituted back.
    fn tokens_with_constants(parameterized: &Parameterized) -> Option<Vec<Token>> {
        let number = |value: i64| {
            let number = Token::Number(value.unsigned_abs().to_string(), false);
            if value < 0 { vec![Token::Minus, number] } else { vec![number] }
        };
        let constant =
            |name: &str| match &parameterized.values[name[1..].parse::<usize>().unwrap() - 1] {
                Datum::Int4(v) => number(i64::from(*v)),
                Datum::Int8(v) => number(*v),
                Datum::Text(text) => vec![Token::SingleQuotedString(text.to_string())],
                other => panic!("{other:?}"),
            };
        let restored = tokens(&parameterized.text)?.into_iter().flat_map(|token| match token {
            Token::Placeholder(name) => constant(&name),
            token => vec![token],
        });
        Some(restored.collect())
    }

    const WORDS: &[&str] = &[
        "a",
        "b",
        "c",
        "s",
        "t",
        "k",
        "1",
        "5",
        "7",
        "2147483648",
        "1.5",
        "=",
        "<",
        ">=",
        "<>",
        "!=",
        "-",
        "+",
        "*",
        "/",
        "(",
        ")",
        ",",
        "AND",
        "OR",
        "NOT",
        "IN (",
        "BETWEEN",
        "ORDER BY",
        "LIMIT",
        "WHERE",
        "SELECT",
        "VALUES",
        "RETURNING",
        "' 7 '",
        "'it''s'",
        "N'a'",
        "'",
        "\"k\"",
        "/*",
        "*/",
        "--",
        "\n",
        "$1",
        ".",
        "E'",
        "::",
        "FROM t",
        "NULL",
        "CASE WHEN",
        "THEN",
        "ELSE",
        "END",
        ";",
        "||",
        "count(*)",
        "[",
        "]",
        "ä",
    ];

    proptest! {
        /// Checks that, for any input, substituting the extracted literals for the parameters
        /// reproduces the original tokens.
        #[test]
        fn parameterization_preserves_tokens(
            start in prop::sample::select(&["SELECT", "INSERT INTO t VALUES (", "UPDATE t SET a ="][..]),
            words in prop::collection::vec(prop::sample::select(WORDS), 1..14),
            blank in prop::sample::select(&["", " "][..]),
        ) {
            let text = format!("{start} {}", words.join(blank));
            if let Some(parameterized) = parameterize(&text) {
                prop_assert_eq!(tokens_with_constants(&parameterized), tokens(&text), "{}", text);
            }
        }

    }
}
