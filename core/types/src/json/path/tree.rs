//! The `jsonpath` syntax tree and its canonical text format.

use std::fmt::{self, Write as _};

use crate::json::{Json, write_string};

/// A parsed `jsonpath` expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Path {
    /// True in `strict` mode, where structural errors such as a missing key are reported. False in
    /// `lax` mode.
    pub is_strict: bool,
    pub root: Node,
}

/// An expression followed by accessor steps, which apply to each value that the expression yields.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub item: Item,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// A scalar literal.
    Literal(Json),
    Variable(String),
    /// `$`, the JSON document being queried.
    Root,
    /// `@`, the value that the enclosing filter is testing.
    Current,
    /// `last`, the last index of the array being subscripted.
    Last,
    Arithmetic(Arithmetic, Box<Node>, Box<Node>),
    Signed {
        is_negative: bool,
        of: Box<Node>,
    },
    And(Box<Node>, Box<Node>),
    Or(Box<Node>, Box<Node>),
    Not(Box<Node>),
    IsUnknown(Box<Node>),
    Exists(Box<Node>),
    Compare(Comparison, Box<Node>, Box<Node>),
    StartsWith(Box<Node>, Box<Node>),
    Like(Box<Node>, Pattern),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
}

/// A `like_regex` pattern with its `i`, `s`, `m` and `q` flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    pub text: String,
    pub case_insensitive: bool,
    pub dot_matches_newline: bool,
    pub is_multiline: bool,
    pub is_literal: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Key(String),
    /// `.*`, which selects the values of all members of an object.
    AnyKey,
    /// Selects array elements by index or inclusive index range, as in `[1, 3 to 5]`.
    Elements(Vec<(Node, Option<Node>)>),
    /// `[*]`, which selects all elements of an array.
    AnyElement,
    /// `.**{1 to 2}`: recursive descent over an inclusive range of levels. [`LAST_LEVEL`] stands
    /// for `last`.
    Descend(u32, u32),
    Filter(Node),
    Method(Method),
    /// `.datetime()`, with its template if it has one.
    DateTime(Option<String>),
}

/// The value that represents the keyword `last` in the nesting levels of a recursive descent, such
/// as `.**{1 to last}`. As an upper bound it means no limit, and as both bounds it selects only
/// leaf values.
pub const LAST_LEVEL: u32 = u32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Abs,
    Ceiling,
    Double,
    Floor,
    KeyValue,
    Size,
    Type,
}

impl Method {
    pub(super) const NAMES: [(Method, &'static str); 7] = [
        (Method::Abs, "abs"),
        (Method::Ceiling, "ceiling"),
        (Method::Double, "double"),
        (Method::Floor, "floor"),
        (Method::KeyValue, "keyvalue"),
        (Method::Size, "size"),
        (Method::Type, "type"),
    ];

    pub fn name(self) -> &'static str {
        Method::NAMES.iter().find(|(method, _)| *method == self).map_or("", |(_, name)| name)
    }
}

impl Arithmetic {
    pub fn symbol(self) -> &'static str {
        match self {
            Arithmetic::Add => "+",
            Arithmetic::Subtract => "-",
            Arithmetic::Multiply => "*",
            Arithmetic::Divide => "/",
            Arithmetic::Remainder => "%",
        }
    }
}

impl Comparison {
    fn symbol(self) -> &'static str {
        match self {
            Comparison::Eq => "==",
            Comparison::Ne => "!=",
            Comparison::Lt => "<",
            Comparison::Le => "<=",
            Comparison::Gt => ">",
            Comparison::Ge => ">=",
        }
    }
}

impl Node {
    /// Returns whether the node is a predicate, which evaluates to true, false or unknown instead
    /// of a sequence of values.
    pub fn is_predicate(&self) -> bool {
        let is_condition = matches!(
            self.item,
            Item::And(..)
                | Item::Or(..)
                | Item::Not(_)
                | Item::IsUnknown(_)
                | Item::Exists(_)
                | Item::Compare(..)
                | Item::StartsWith(..)
                | Item::Like(..)
        );
        is_condition && self.steps.is_empty()
    }

    /// Returns the precedence of the node's operator. Higher values bind tighter, and nodes without
    /// an operator have the highest.
    fn precedence(&self) -> u8 {
        match &self.item {
            Item::Or(..) => 0,
            Item::And(..) => 1,
            Item::Compare(..) | Item::StartsWith(..) => 2,
            Item::Arithmetic(Arithmetic::Add | Arithmetic::Subtract, ..) => 3,
            Item::Arithmetic(..) => 4,
            Item::Signed { .. } => 5,
            _ => 6,
        }
    }

    fn write(&self, in_parentheses: bool, out: &mut String) {
        let (open, close) =
            if in_parentheses || !self.steps.is_empty() { ("(", ")") } else { ("", "") };
        let operand =
            |node: &Node, out: &mut String| node.write(node.precedence() <= self.precedence(), out);
        let infix = |left: &Node, sign: &str, right: &Node, out: &mut String| {
            out.push_str(open);
            operand(left, out);
            write!(out, " {sign} ").expect("writing to a String cannot fail");
            operand(right, out);
            out.push_str(close);
        };
        let within = |begin: &str, inner: &Node, end: &str, out: &mut String| {
            out.push_str(begin);
            inner.write(false, out);
            out.push_str(end);
        };
        match &self.item {
            Item::Literal(number @ Json::Number(_)) if !self.steps.is_empty() => {
                write!(out, "({number})").expect("writing to a String cannot fail");
            }
            Item::Literal(value) => out.push_str(&value.to_string()),
            Item::Variable(name) => {
                out.push('$');
                write_string(name, out);
            }
            Item::Root => out.push('$'),
            Item::Current => out.push('@'),
            Item::Last => out.push_str("last"),
            Item::Arithmetic(op, left, right) => infix(left, op.symbol(), right, out),
            Item::Signed { is_negative, of } => {
                out.push_str(open);
                out.push(if *is_negative { '-' } else { '+' });
                operand(of, out);
                out.push_str(close);
            }
            Item::And(left, right) => infix(left, "&&", right, out),
            Item::Or(left, right) => infix(left, "||", right, out),
            Item::Not(condition) => within("!(", condition, ")", out),
            Item::IsUnknown(condition) => within("(", condition, ") is unknown", out),
            Item::Exists(node) => within("exists (", node, ")", out),
            Item::Compare(op, left, right) => infix(left, op.symbol(), right, out),
            Item::StartsWith(left, right) => infix(left, "starts with", right, out),
            Item::Like(node, pattern) => {
                out.push_str(open);
                operand(node, out);
                out.push_str(" like_regex ");
                write_string(&pattern.text, out);
                let letters = pattern.flag_letters();
                if !letters.is_empty() {
                    write!(out, " flag \"{letters}\"").expect("writing to a String cannot fail");
                }
                out.push_str(close);
            }
        }
        self.steps.iter().for_each(|step| step.write(out));
    }
}

impl Pattern {
    /// Returns the flags as a string of letters.
    fn flag_letters(&self) -> String {
        let flags = [
            (self.case_insensitive, 'i'),
            (self.dot_matches_newline, 's'),
            (self.is_multiline, 'm'),
            (self.is_literal, 'q'),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, letter)| letter).collect()
    }
}

impl Step {
    fn write(&self, out: &mut String) {
        match self {
            Step::Key(key) => {
                out.push('.');
                write_string(key, out);
            }
            Step::AnyKey => out.push_str(".*"),
            Step::AnyElement => out.push_str("[*]"),
            Step::Elements(subscripts) => {
                for (at, (first, last)) in subscripts.iter().enumerate() {
                    out.push(if at == 0 { '[' } else { ',' });
                    first.write(false, out);
                    if let Some(last) = last {
                        out.push_str(" to ");
                        last.write(false, out);
                    }
                }
                out.push(']');
            }
            Step::Descend(first, last) => {
                let level = |level: u32| match level {
                    LAST_LEVEL => "last".to_owned(),
                    level => level.to_string(),
                };
                out.push_str(".**");
                if first == last {
                    write!(out, "{{{}}}", level(*first)).expect("writing to a String cannot fail");
                } else if (*first, *last) != (0, LAST_LEVEL) {
                    write!(out, "{{{} to {}}}", level(*first), level(*last))
                        .expect("writing to a String cannot fail");
                }
            }
            Step::Filter(condition) => {
                out.push_str("?(");
                condition.write(false, out);
                out.push(')');
            }
            Step::DateTime(template) => {
                out.push_str(".datetime(");
                if let Some(template) = template {
                    write_string(template, out);
                }
                out.push(')');
            }
            Step::Method(method) => {
                write!(out, ".{}()", method.name()).expect("writing to a String cannot fail");
            }
        }
    }
}

/// Formats the canonical text, which parses back to the same path.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = String::from(if self.is_strict { "strict " } else { "" });
        self.root.write(true, &mut out);
        f.write_str(&out)
    }
}
