//! A recursive-descent parser for `jsonpath`, following PostgreSQL's `jsonpath_gram.y`.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::tree::{Arithmetic, Comparison, Item, LAST_LEVEL, Method, Node, Path, Pattern, Step};
use crate::Numeric;
use crate::json::Json;

/// The maximum number of items and steps in a path. Bounds the stack depth, because evaluation
/// recurses once for each.
const NODES_MAX: usize = 300;
const DEPTH_MAX: usize = 50;
/// The item methods of PostgreSQL 17, which are not implemented.
#[rustfmt::skip]
const LATER_METHODS: [&str; 11] = [
    "bigint", "boolean", "date", "decimal", "integer", "number", "string", "time", "time_tz",
    "timestamp", "timestamp_tz",
];

/// Parses a path. Errors: 42601 for invalid syntax, 22P02 for empty input, 0A000 for an unsupported
/// feature, 54001 for a path that is too long or too deeply nested.
pub fn parse(text: &str) -> SqlResult<Path> {
    let mut parser = Parser {
        text,
        at: 0,
        token: Token::End,
        start: 0,
        nodes: 0,
        depth: 0,
        filters: 0,
        subscripts: 0,
    };
    parser.advance()?;
    if parser.token == Token::End {
        let message = format!("invalid input syntax for type jsonpath: \"{text}\"");
        return Err(SqlError::new(SqlState::InvalidTextRepresentation, message));
    }
    let is_strict = parser.accept_word("strict")?;
    if !is_strict {
        parser.accept_word("lax")?;
    }
    let root = parser.disjunction()?;
    if parser.token == Token::End { Ok(Path { is_strict, root }) } else { Err(parser.unexpected()) }
}

#[derive(Clone, Debug, PartialEq)]
enum Token {
    /// An unquoted key or a keyword.
    Word(String),
    String(String),
    Variable(String),
    Number(String),
    Symbol(&'static str),
    End,
}

/// The operators and punctuation, longest first so that the longest match wins.
const SYMBOLS: [&str; 30] = [
    "**", "&&", "||", "==", "!=", "<>", "<=", ">=", "<", ">", "!", "$", "@", ".", "*", "+", "-",
    "/", "%", "?", "(", ")", "[", "]", "{", "}", ",", "=", ":", "#",
];

/// Returns whether `c` terminates an unquoted key.
fn ends_word(c: char) -> bool {
    c.is_ascii_whitespace() || "?%$.[]{}()|&!=<>@#,*:-+/\"".contains(c)
}

struct Parser<'t> {
    text: &'t str,
    /// The byte offset just after the current token.
    at: usize,
    token: Token,
    /// The byte offset of the start of the current token.
    start: usize,
    nodes: usize,
    depth: usize,
    /// The number of enclosing filters. `@` is valid only inside a filter.
    filters: usize,
    subscripts: usize,
}

fn syntax_error(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::SyntaxError, message)
}

fn too_deep() -> SqlError {
    SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
}

impl<'t> Parser<'t> {
    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn skip_blanks(&mut self) -> SqlResult<()> {
        loop {
            self.at = self.text.len() - self.rest().trim_ascii_start().len();
            if !self.rest().starts_with("/*") {
                return Ok(());
            }
            match self.rest().find("*/") {
                Some(end) => self.at += end + 2,
                None => {
                    return Err(syntax_error("unexpected end of comment at end of jsonpath input"));
                }
            }
        }
    }

    /// Reads the next token.
    fn advance(&mut self) -> SqlResult<()> {
        self.skip_blanks()?;
        self.start = self.at;
        let rest = self.rest();
        let mut chars = rest.chars();
        let (first, second) = (chars.next(), chars.next());
        self.token = match first {
            None => Token::End,
            Some('"') => Token::String(self.quoted()?),
            Some('$') if second == Some('"') => {
                self.at += 1;
                Token::Variable(self.quoted()?)
            }
            Some('$') if second.is_some_and(|c| !ends_word(c)) => {
                self.at += 1;
                Token::Variable(self.word()?)
            }
            Some('0'..='9') => self.number()?,
            Some('.') if second.is_some_and(|c| c.is_ascii_digit()) => self.number()?,
            Some(c) if ends_word(c) => {
                let Some(sign) = SYMBOLS.into_iter().find(|sign| rest.starts_with(sign)) else {
                    return Err(self.unexpected_text(&rest[..c.len_utf8()]));
                };
                self.at += sign.len();
                Token::Symbol(sign)
            }
            Some(_) => Token::Word(self.word()?),
        };
        Ok(())
    }

    fn number(&mut self) -> SqlResult<Token> {
        let bytes = self.text.as_bytes();
        let digits = |mut at: usize| {
            while bytes.get(at).is_some_and(u8::is_ascii_digit) {
                at += 1;
            }
            at
        };
        let mut end = digits(self.at);
        if bytes.get(end) == Some(&b'.') {
            end = digits(end + 1);
        }
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            let exponent = digits(end + 1 + sign);
            end = if exponent > end + 1 + sign { exponent } else { end };
        }
        let number = &self.text[self.at..end];
        let has_leading_zero =
            number.starts_with('0') && number[1..].starts_with(|c: char| c.is_ascii_digit());
        let junk = self.text[end..].chars().next().filter(|c| !ends_word(*c));
        if has_leading_zero || junk.is_some() {
            let shown = junk.map_or_else(|| number.to_owned(), |junk| format!("{number}{junk}"));
            let message = "trailing junk after numeric literal";
            return Err(syntax_error(format!(
                "{message} at or near \"{shown}\" of jsonpath input"
            )));
        }
        let number = Numeric::parse(number)?.to_string();
        self.at = end;
        Ok(Token::Number(number))
    }

    /// Scans a double-quoted string and returns its unescaped contents.
    fn quoted(&mut self) -> SqlResult<String> {
        self.at += 1;
        let mut out = String::new();
        loop {
            let Some(c) = self.rest().chars().next() else {
                return Err(syntax_error("unterminated quoted string at end of jsonpath input"));
            };
            self.at += c.len_utf8();
            match c {
                '"' => return Ok(out),
                '\\' => self.escape(&mut out)?,
                c => out.push(c),
            }
        }
    }

    fn word(&mut self) -> SqlResult<String> {
        let mut out = String::new();
        while let Some(c) = self.rest().chars().next().filter(|c| !ends_word(*c)) {
            self.at += c.len_utf8();
            if c == '\\' { self.escape(&mut out)? } else { out.push(c) }
        }
        Ok(out)
    }

    /// Consumes the escape sequence after a backslash, and appends the character that it denotes to
    /// `out`.
    fn escape(&mut self, out: &mut String) -> SqlResult<()> {
        let invalid = |problem: &str| {
            syntax_error(format!("invalid {problem} sequence at or near \"\\\" of jsonpath input"))
        };
        let Some(c) = self.rest().chars().next() else {
            return Err(syntax_error("unexpected end after backslash at end of jsonpath input"));
        };
        self.at += c.len_utf8();
        let escaped = match c {
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\u{b}',
            'x' => self.code(2).ok_or_else(|| invalid("hexadecimal character"))?,
            'u' if self.rest().starts_with('{') => {
                let end = self.rest().find('}').filter(|end| (2..=7).contains(end));
                let end = end.ok_or_else(|| invalid("Unicode escape"))?;
                self.at += 1;
                let code = self.code(end - 1).ok_or_else(|| invalid("Unicode escape"))?;
                self.at += 1;
                code
            }
            'u' => return self.unicode_escape(out).ok_or_else(|| invalid("Unicode escape")),
            c => c,
        };
        if escaped == '\0' {
            let message = "unsupported Unicode escape sequence";
            return Err(SqlError::new(SqlState::UntranslatableCharacter, message)
                .with_detail("\\u0000 cannot be converted to text."));
        }
        out.push(escaped);
        Ok(())
    }

    fn hexadecimal(&mut self, digits: usize) -> Option<u32> {
        let code = self.rest().get(..digits)?;
        let code = code.bytes().all(|b| b.is_ascii_hexdigit()).then_some(code)?;
        let code = u32::from_str_radix(code, 16).ok()?;
        self.at += digits;
        Some(code)
    }

    fn code(&mut self, digits: usize) -> Option<char> {
        self.hexadecimal(digits).and_then(char::from_u32)
    }

    /// Consumes the four hexadecimal digits after `\u` and appends the character to `out`. A high
    /// surrogate must be followed by an escaped low surrogate. Returns `None` if the escape is
    /// invalid or denotes NUL.
    fn unicode_escape(&mut self, out: &mut String) -> Option<()> {
        let first = self.hexadecimal(4)?;
        if let Some(c) = char::from_u32(first).filter(|c| *c != '\0') {
            out.push(c);
            return Some(());
        }
        self.at += if self.rest().starts_with("\\u") { 2 } else { return None };
        let second = self.hexadecimal(4)?;
        let units = [u16::try_from(first).ok()?, u16::try_from(second).ok()?];
        out.push(char::decode_utf16(units).next()?.ok()?);
        Some(())
    }

    fn unexpected(&self) -> SqlError {
        match self.token {
            Token::End => syntax_error("syntax error at end of jsonpath input"),
            _ => self.unexpected_text(self.text[self.start..self.at].trim()),
        }
    }

    fn unexpected_text(&self, text: &str) -> SqlError {
        syntax_error(format!("syntax error at or near \"{text}\" of jsonpath input"))
    }

    fn at_symbol(&self, sign: &'static str) -> bool {
        self.token == Token::Symbol(sign)
    }

    fn accept(&mut self, sign: &'static str) -> SqlResult<bool> {
        let matches = self.at_symbol(sign);
        if matches {
            self.advance()?;
        }
        Ok(matches)
    }

    fn expect(&mut self, sign: &'static str) -> SqlResult<()> {
        if self.accept(sign)? { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Returns whether the current token is the keyword `word`. Keywords are case-insensitive,
    /// except for `true`, `false` and `null`.
    fn at_keyword(&self, word: &str) -> bool {
        matches!(&self.token, Token::Word(found) if found.eq_ignore_ascii_case(word))
    }

    fn accept_word(&mut self, word: &str) -> SqlResult<bool> {
        let matches = self.at_keyword(word);
        if matches {
            self.advance()?;
        }
        Ok(matches)
    }

    fn expect_word(&mut self, word: &str) -> SqlResult<()> {
        if self.accept_word(word)? { Ok(()) } else { Err(self.unexpected()) }
    }

    fn node(&mut self, item: Item) -> SqlResult<Node> {
        self.count_node()?;
        Ok(Node { item, steps: Vec::new() })
    }

    fn count_node(&mut self) -> SqlResult<()> {
        self.nodes += 1;
        if self.nodes > NODES_MAX { Err(too_deep()) } else { Ok(()) }
    }

    /// Returns `node` unchanged if it is of the expected kind: a predicate if `is_predicate` is
    /// set, and a value expression otherwise. Fails with a syntax error if it is not.
    fn check_kind(&self, node: Node, is_predicate: bool) -> SqlResult<Node> {
        if node.is_predicate() == is_predicate { Ok(node) } else { Err(self.unexpected()) }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let result = read(self);
        self.depth -= 1;
        result
    }

    fn disjunction(&mut self) -> SqlResult<Node> {
        let mut left = self.conjunction()?;
        while self.at_symbol("||") {
            left = self.check_kind(left, true)?;
            self.advance()?;
            let right = self.conjunction()?;
            let right = self.check_kind(right, true)?;
            left = self.node(Item::Or(Box::new(left), Box::new(right)))?;
        }
        Ok(left)
    }

    fn conjunction(&mut self) -> SqlResult<Node> {
        let mut left = self.condition()?;
        while self.at_symbol("&&") {
            left = self.check_kind(left, true)?;
            self.advance()?;
            let right = self.condition()?;
            let right = self.check_kind(right, true)?;
            left = self.node(Item::And(Box::new(left), Box::new(right)))?;
        }
        Ok(left)
    }

    /// Parses a comparison, `starts with` or `like_regex` predicate, or a plain value expression.
    fn condition(&mut self) -> SqlResult<Node> {
        let left = self.sum()?;
        let comparison = match self.token {
            Token::Symbol("==") => Comparison::Eq,
            Token::Symbol("!=" | "<>") => Comparison::Ne,
            Token::Symbol("<") => Comparison::Lt,
            Token::Symbol("<=") => Comparison::Le,
            Token::Symbol(">") => Comparison::Gt,
            Token::Symbol(">=") => Comparison::Ge,
            _ if self.at_keyword("starts") => {
                let left = self.check_kind(left, false)?;
                self.advance()?;
                self.expect_word("with")?;
                let initial = match self.token.clone() {
                    Token::String(text) => Item::Literal(Json::String(text)),
                    Token::Variable(name) => Item::Variable(name),
                    _ => return Err(self.unexpected()),
                };
                self.advance()?;
                let initial = self.node(initial)?;
                return self.node(Item::StartsWith(Box::new(left), Box::new(initial)));
            }
            _ if self.at_keyword("like_regex") => {
                let left = self.check_kind(left, false)?;
                self.advance()?;
                let pattern = self.pattern()?;
                return self.node(Item::Like(Box::new(left), pattern));
            }
            _ => return Ok(left),
        };
        let left = self.check_kind(left, false)?;
        self.advance()?;
        let right = self.sum()?;
        let right = self.check_kind(right, false)?;
        self.node(Item::Compare(comparison, Box::new(left), Box::new(right)))
    }

    fn string(&mut self) -> SqlResult<String> {
        let Token::String(text) = self.token.clone() else { return Err(self.unexpected()) };
        self.advance()?;
        Ok(text)
    }

    fn pattern(&mut self) -> SqlResult<Pattern> {
        let text = self.string()?;
        let letters = if self.accept_word("flag")? { self.string()? } else { String::new() };
        if let Some(at) = letters.find(|letter| !"ismxq".contains(letter)) {
            let message = "invalid input syntax for type jsonpath";
            let detail = format!(
                "Unrecognized flag character \"{}\" in LIKE_REGEX predicate.",
                letters[at..].chars().next().unwrap_or(' ')
            );
            return Err(syntax_error(message).with_detail(detail));
        }
        let has = |letter| letters.contains(letter);
        if has('x') && !has('q') {
            return Err(SqlError::unsupported("the flag \"x\" of like_regex"));
        }
        Ok(Pattern {
            text,
            case_insensitive: has('i'),
            dot_matches_newline: has('s'),
            is_multiline: has('m'),
            is_literal: has('q'),
        })
    }

    fn sum(&mut self) -> SqlResult<Node> {
        let mut left = self.product()?;
        loop {
            let op = match self.token {
                Token::Symbol("+") => Arithmetic::Add,
                Token::Symbol("-") => Arithmetic::Subtract,
                _ => return Ok(left),
            };
            left = self.binary_arithmetic(op, left, Self::product)?;
        }
    }

    fn product(&mut self) -> SqlResult<Node> {
        let mut left = self.unary()?;
        loop {
            let op = match self.token {
                Token::Symbol("*") => Arithmetic::Multiply,
                Token::Symbol("/") => Arithmetic::Divide,
                Token::Symbol("%") => Arithmetic::Remainder,
                _ => return Ok(left),
            };
            left = self.binary_arithmetic(op, left, Self::unary)?;
        }
    }

    fn binary_arithmetic(
        &mut self,
        op: Arithmetic,
        left: Node,
        right: fn(&mut Self) -> SqlResult<Node>,
    ) -> SqlResult<Node> {
        let left = self.check_kind(left, false)?;
        self.advance()?;
        let right = right(self)?;
        let right = self.check_kind(right, false)?;
        self.node(Item::Arithmetic(op, Box::new(left), Box::new(right)))
    }

    fn unary(&mut self) -> SqlResult<Node> {
        let is_negative = self.at_symbol("-");
        if !is_negative && !self.at_symbol("+") {
            return self.accessor_expr();
        }
        self.advance()?;
        let operand = self.nested(Self::unary)?;
        let operand = self.check_kind(operand, false)?;
        if let (Item::Literal(Json::Number(digits)), true) =
            (&operand.item, operand.steps.is_empty())
        {
            let number = Numeric::parse(digits)?;
            let number = if is_negative { number.negate() } else { number };
            return self.node(Item::Literal(Json::Number(number.to_string())));
        }
        self.node(Item::Signed { is_negative, of: Box::new(operand) })
    }

    /// Parses a primary expression followed by its accessors.
    fn accessor_expr(&mut self) -> SqlResult<Node> {
        let mut node = self.primary()?;
        while let Some(step) = self.step()? {
            self.count_node()?;
            node.steps.push(step);
        }
        Ok(node)
    }

    fn primary(&mut self) -> SqlResult<Node> {
        if self.accept("(")? {
            let inner = self.nested(Self::disjunction)?;
            self.expect(")")?;
            if !inner.is_predicate() || !self.at_keyword("is") {
                return Ok(inner);
            }
            self.advance()?;
            self.expect_word("unknown")?;
            return self.node(Item::IsUnknown(Box::new(inner)));
        }
        if self.accept("!")? {
            let has_parentheses = self.at_symbol("(") || self.at_keyword("exists");
            let condition = self.nested(Self::primary)?;
            if !has_parentheses || !condition.is_predicate() {
                return Err(self.unexpected());
            }
            return self.node(Item::Not(Box::new(condition)));
        }
        let item = match self.token.clone() {
            Token::Symbol("$") => Item::Root,
            Token::Symbol("@") if self.filters > 0 => Item::Current,
            Token::Symbol("@") => {
                return Err(syntax_error("@ is not allowed in root expressions"));
            }
            Token::Number(digits) => Item::Literal(Json::Number(digits)),
            Token::String(text) => Item::Literal(Json::String(text)),
            Token::Variable(name) => Item::Variable(name),
            Token::Word(word) => match word.as_str() {
                "null" => Item::Literal(Json::Null),
                "true" => Item::Literal(Json::Bool(true)),
                "false" => Item::Literal(Json::Bool(false)),
                _ if self.at_keyword("last") && self.subscripts > 0 => Item::Last,
                _ if self.at_keyword("last") => {
                    return Err(syntax_error("LAST is allowed only in array subscripts"));
                }
                _ if self.at_keyword("exists") => {
                    self.advance()?;
                    self.expect("(")?;
                    let inner = self.nested(Self::sum)?;
                    let inner = self.check_kind(inner, false)?;
                    self.expect(")")?;
                    return self.node(Item::Exists(Box::new(inner)));
                }
                _ => return Err(self.unexpected()),
            },
            _ => return Err(self.unexpected()),
        };
        self.advance()?;
        self.node(item)
    }

    fn step(&mut self) -> SqlResult<Option<Step>> {
        if self.accept("[")? {
            if self.accept("*")? {
                self.expect("]")?;
                return Ok(Some(Step::AnyElement));
            }
            self.subscripts += 1;
            let mut subscripts = Vec::new();
            loop {
                let first = self.subscript()?;
                let last = if self.accept_word("to")? { Some(self.subscript()?) } else { None };
                subscripts.push((first, last));
                if !self.accept(",")? {
                    break;
                }
            }
            self.subscripts -= 1;
            self.expect("]")?;
            return Ok(Some(Step::Elements(subscripts)));
        }
        if self.accept("?")? {
            self.expect("(")?;
            self.filters += 1;
            let condition = self.nested(Self::disjunction)?;
            self.filters -= 1;
            let condition = self.check_kind(condition, true)?;
            self.expect(")")?;
            return Ok(Some(Step::Filter(condition)));
        }
        if !self.accept(".")? {
            return Ok(None);
        }
        let key = match self.token.clone() {
            Token::Symbol("*") => {
                self.advance()?;
                return Ok(Some(Step::AnyKey));
            }
            Token::Symbol("**") => {
                self.advance()?;
                return self.levels().map(Some);
            }
            Token::String(key) => {
                self.advance()?;
                return Ok(Some(Step::Key(key)));
            }
            Token::Word(key) => key,
            _ => return Err(self.unexpected()),
        };
        self.advance()?;
        if !self.at_symbol("(") {
            return Ok(Some(Step::Key(key)));
        }
        let matches = |name: &str| name.eq_ignore_ascii_case(&key);
        if matches("datetime") {
            return self.datetime_template().map(|template| Some(Step::DateTime(template)));
        }
        if let Some(name) = LATER_METHODS.into_iter().find(|name| matches(name)) {
            return Err(SqlError::unsupported(format_args!("jsonpath item method .{name}()")));
        }
        let method = Method::NAMES.iter().find(|(_, name)| matches(name));
        let Some((method, _)) = method else { return Err(self.unexpected()) };
        self.advance()?;
        self.expect(")")?;
        Ok(Some(Step::Method(*method)))
    }

    /// Parses the parenthesized and optional argument of `.datetime`.
    fn datetime_template(&mut self) -> SqlResult<Option<String>> {
        self.expect("(")?;
        let mut template = None;
        if let Token::String(text) = &self.token {
            template = Some(text.clone());
            self.advance()?;
        }
        self.expect(")")?;
        Ok(template)
    }

    fn subscript(&mut self) -> SqlResult<Node> {
        let subscript = self.nested(Self::sum)?;
        self.check_kind(subscript, false)
    }

    /// Parses the optional level range after `.**`, such as `{1}` or `{1 to last}`, and returns the
    /// recursive descent step. Without a range, the step covers all levels.
    fn levels(&mut self) -> SqlResult<Step> {
        if !self.accept("{")? {
            return Ok(Step::Descend(0, LAST_LEVEL));
        }
        let first = self.level()?;
        let last = if self.accept_word("to")? { self.level()? } else { first };
        self.expect("}")?;
        Ok(Step::Descend(first, last))
    }

    fn level(&mut self) -> SqlResult<u32> {
        let level = match &self.token {
            Token::Number(digits) => digits.parse().ok(),
            _ => self.at_keyword("last").then_some(LAST_LEVEL),
        };
        let level = level.ok_or_else(|| self.unexpected())?;
        self.advance()?;
        Ok(level)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::canonical;

    proptest! {
        /// Checks that parsing never panics, and that the canonical text of a path parses back to
        /// the same canonical text.
        #[test]
        fn canonical_text_round_trips(
            parts in prop::collection::vec(prop::sample::select(vec![
                "$", "@", ".a", ".\"b c\"", "[0]", "[*]", "[last]", "[1 to 2, 3]", ".**", ".**{1 to last}", ".*", "?(", ")",
                "(", "1", "2.50", "-", "+", "*", "/", "==", "<", "&&", "||", "!", " is unknown", "exists", "\"x\"", "$v",
                ".keyvalue()", ".datetime(",
                " starts with ", " like_regex ", " flag \"i\"", ".size()", ".type()", "strict ", "null", "true", "\\", "\"",
            ]), 0..12)
        ) {
            if let Ok(shown) = canonical(&parts.concat()) {
                prop_assert_eq!(canonical(&shown).unwrap(), shown);
            }
        }
    }
}
