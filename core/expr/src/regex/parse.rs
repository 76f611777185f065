//! The parser for PostgreSQL's advanced regular expressions (manual section 9.7.3).

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::preemption::{charge, retain};
use regex_automata::util::look::Look as AutomataLook;
use regex_syntax::hir::{Class, ClassUnicode, Hir, Look, Repetition};

use super::class::{CaseFolding, ascii_part, char_range, named};
use super::{Flags, invalid, too_complex};

/// The maximum length of a pattern in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a pattern. Each atom counts as 1, plus 1 per `RANGES_PER_SIZE` ranges in its
/// character class.
const SIZE_MAX: usize = 20_000;
const RANGES_PER_SIZE: usize = 16;
/// The maximum nesting depth of groups.
const DEPTH_MAX: usize = 100;
/// PostgreSQL's maximum for a character code in an escape.
const CODE_MAX: u32 = 0x7fff_fffe;
/// PostgreSQL's maximum for the bounds in `{m,n}`.
const REPEAT_MAX: u32 = 255;

/// The greediness of a quantifier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Preference {
    Longer,
    Shorter,
}

/// A node in the syntax tree of a pattern.
#[derive(Clone, Debug)]
pub enum Node {
    /// One character from a class.
    Chars(ClassUnicode),
    /// A zero-width assertion, such as `^` or a word boundary.
    Look(Look),
    /// A lookaround constraint, as an index into [`ParsedRegex::lookarounds`].
    Lookaround(usize),
    Sequence(Vec<Rc<Node>>),
    Alternatives(Vec<Rc<Node>>),
    /// A capture group, numbered from 0.
    Group(usize, Rc<Node>),
    /// A back reference to the text that `group` captured. The automata match `approximation`
    /// instead, which accepts a superset of that text.
    BackReference {
        group: usize,
        folding: CaseFolding,
        approximation: Rc<Node>,
    },
    /// A quantified node. A `max` of `None` is unbounded, and without `prefers` the greediness is
    /// that of `node`.
    Repeat {
        node: Rc<Node>,
        min: u32,
        max: Option<u32>,
        prefers: Option<Preference>,
    },
}

/// A lookahead or lookbehind constraint: `(?=…)`, `(?!…)`, `(?<=…)` or `(?<!…)`.
#[derive(Clone, Debug)]
pub struct LookaroundSpec {
    pub node: Rc<Node>,
    pub is_lookbehind: bool,
    pub is_negated: bool,
}

/// The assertions that stand in for lookarounds, which `regex-automata` does not support. No
/// PostgreSQL syntax produces them, so they are free for this use. Each pair is the same assertion
/// in `regex-syntax` and in `regex-automata`.
pub const LOOKAROUND_PLACEHOLDERS: [(Look, AutomataLook); 6] = [
    (Look::StartCRLF, AutomataLook::StartCRLF),
    (Look::EndCRLF, AutomataLook::EndCRLF),
    (Look::WordStartHalfAscii, AutomataLook::WordStartHalfAscii),
    (Look::WordEndHalfAscii, AutomataLook::WordEndHalfAscii),
    (Look::WordStartHalfUnicode, AutomataLook::WordStartHalfUnicode),
    (Look::WordEndHalfUnicode, AutomataLook::WordEndHalfUnicode),
];

/// The result of parsing a pattern.
#[derive(Debug)]
pub struct ParsedRegex {
    pub node: Rc<Node>,
    /// The number of capture groups.
    pub groups: usize,
    /// The lookaround constraints. A nested one comes before the one that contains it.
    pub lookarounds: Vec<LookaroundSpec>,
}

impl ParsedRegex {
    /// Returns whether the pattern has `\Y` under [`Flags::ascii_only`]. The automata test it on
    /// bytes, so it would also hold inside a multibyte character.
    pub fn matches_inside_characters(&self) -> bool {
        let nested = self.lookarounds.iter().map(|lookaround| &lookaround.node);
        let mut nodes = std::iter::once(&self.node).chain(nested);
        nodes.any(|node| node.hir().properties().look_set().contains(Look::WordAsciiNegate))
    }
}

impl Node {
    /// Converts the node to the intermediate representation that `regex-automata` compiles.
    pub fn hir(&self) -> Hir {
        let all = |nodes: &[Rc<Node>]| nodes.iter().map(|node| node.hir()).collect();
        match self {
            Node::Chars(class) => Hir::class(Class::Unicode(class.clone())),
            Node::Look(look) => Hir::look(*look),
            Node::Lookaround(nth) => Hir::look(LOOKAROUND_PLACEHOLDERS[*nth].0),
            Node::Sequence(nodes) => Hir::concat(all(nodes)),
            Node::Alternatives(nodes) => Hir::alternation(all(nodes)),
            Node::Group(_, node) | Node::BackReference { approximation: node, .. } => node.hir(),
            Node::Repeat { node, min, max, .. } => {
                let (min, max, greedy, sub) = (*min, *max, true, Box::new(node.hir()));
                Hir::repetition(Repetition { min, max, greedy, sub })
            }
        }
    }

    /// Returns an equivalent pattern for ASCII-only text, which compiles to a smaller automaton.
    pub fn restrict_to_ascii(&self) -> Rc<Node> {
        let all = |nodes: &[Rc<Node>]| nodes.iter().map(|node| node.restrict_to_ascii()).collect();
        Rc::new(match self {
            Node::Chars(class) => Node::Chars(ascii_part(class.clone())),
            Node::Look(look) => Node::Look(ascii_look(*look)),
            Node::Lookaround(nth) => Node::Lookaround(*nth),
            Node::Sequence(nodes) => Node::Sequence(all(nodes)),
            Node::Alternatives(nodes) => Node::Alternatives(all(nodes)),
            Node::Group(at, node) => Node::Group(*at, node.restrict_to_ascii()),
            Node::BackReference { group, folding, approximation } => {
                let (group, folding) = (*group, *folding);
                Node::BackReference {
                    group,
                    folding,
                    approximation: approximation.restrict_to_ascii(),
                }
            }
            Node::Repeat { node, min, max, prefers } => Node::Repeat {
                node: node.restrict_to_ascii(),
                min: *min,
                max: *max,
                prefers: *prefers,
            },
        })
    }

    /// Returns a pattern without assertions or captures that matches, in any context, every string
    /// that this one matches in some context.
    fn without_assertions(&self) -> Rc<Node> {
        let all = |nodes: &[Rc<Node>]| nodes.iter().map(|node| node.without_assertions()).collect();
        Rc::new(match self {
            Node::Chars(class) => Node::Chars(class.clone()),
            Node::Look(_) | Node::Lookaround(_) => Node::Sequence(Vec::new()),
            Node::Sequence(nodes) => Node::Sequence(all(nodes)),
            Node::Alternatives(nodes) => Node::Alternatives(all(nodes)),
            Node::Group(_, node) => return node.without_assertions(),
            // A nested back reference matches any text, because copies of copies could grow without
            // bound.
            Node::BackReference { .. } => {
                let node = Rc::new(Node::Chars(char_range('\0', char::MAX)));
                Node::Repeat { node, min: 0, max: None, prefers: None }
            }
            Node::Repeat { node, min, max, prefers } => Node::Repeat {
                node: node.without_assertions(),
                min: *min,
                max: *max,
                prefers: *prefers,
            },
        })
    }
}

/// Parses `pattern` into a syntax tree. Fails with 2201B if it is malformed or too complex.
pub fn parse(pattern: &str, flags: Flags) -> SqlResult<ParsedRegex> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(too_complex());
    }
    let (pattern, flags) = directives(pattern, flags)?;
    retain(pattern.len() * size_of::<char>());
    let chars = pattern.chars().collect();
    let (groups, lookarounds) = (Vec::new(), Vec::new());
    let mut parser =
        Parser { chars, at: 0, flags, size: 0, groups, lookarounds, in_lookaround: false };
    if flags.literal {
        let mut nodes = Vec::new();
        while let Some(c) = parser.next() {
            nodes.push(parser.character(c)?);
        }
        return Ok(ParsedRegex {
            node: Rc::new(Node::Sequence(nodes)),
            groups: 0,
            lookarounds: Vec::new(),
        });
    }
    let node = parser.alternatives(0)?;
    match parser.peek() {
        None => {
            Ok(ParsedRegex { node, groups: parser.groups.len(), lookarounds: parser.lookarounds })
        }
        Some(_) => Err(invalid("parentheses () not balanced")),
    }
}

/// Returns the form of the assertion `look` for which only ASCII characters form words.
fn ascii_look(look: Look) -> Look {
    match look {
        Look::WordUnicode => Look::WordAscii,
        Look::WordUnicodeNegate => Look::WordAsciiNegate,
        Look::WordStartUnicode => Look::WordStartAscii,
        Look::WordEndUnicode => Look::WordEndAscii,
        other => other,
    }
}

/// Applies the prefixes `***=`, `***:` and `(?flags)`. Returns the rest of the pattern and the
/// updated flags.
fn directives(pattern: &str, mut flags: Flags) -> SqlResult<(&str, Flags)> {
    if flags.literal {
        return Ok((pattern, flags));
    }
    if let Some(literal) = pattern.strip_prefix("***=") {
        flags.literal = true;
        return Ok((literal, flags));
    }
    let pattern = pattern.strip_prefix("***:").unwrap_or(pattern);
    let embedded = pattern
        .strip_prefix("(?")
        .filter(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic()));
    let Some(rest) = embedded else { return Ok((pattern, flags)) };
    let Some((letters, rest)) = rest.split_once(')') else {
        return Err(invalid("invalid embedded option"));
    };
    for letter in letters.chars() {
        if !flags.set(letter)? {
            return Err(invalid("invalid embedded option"));
        }
    }
    Ok((rest, flags))
}

impl Flags {
    fn case_folding(self) -> CaseFolding {
        match (self.case_insensitive, self.ascii_only) {
            (false, _) => CaseFolding::None,
            (true, true) => CaseFolding::Ascii,
            (true, false) => CaseFolding::Unicode,
        }
    }

    /// Returns the class called `name`, such as `alpha`, if there is one.
    fn named_class(self, name: &str) -> Option<ClassUnicode> {
        named(name).map(|class| if self.ascii_only { ascii_part(class) } else { class })
    }

    /// Returns the node for the assertion `look`, which may concern words.
    fn look(self, look: Look) -> Rc<Node> {
        Rc::new(Node::Look(if self.ascii_only { ascii_look(look) } else { look }))
    }

    /// Applies one flag letter. Returns false if it is unknown, and fails with 0A000 for the basic
    /// and extended syntaxes.
    pub fn set(&mut self, letter: char) -> SqlResult<bool> {
        match letter {
            'b' => return Err(SqlError::unsupported("a basic regular expression")),
            'e' => return Err(SqlError::unsupported("an extended regular expression")),
            'i' => self.case_insensitive = true,
            'c' => self.case_insensitive = false,
            'm' | 'n' => (self.excludes_newline, self.newline_anchors) = (true, true),
            'p' => (self.excludes_newline, self.newline_anchors) = (true, false),
            'w' => (self.excludes_newline, self.newline_anchors) = (false, true),
            's' => (self.excludes_newline, self.newline_anchors) = (false, false),
            'x' => self.expanded = true,
            't' => self.expanded = false,
            'q' => self.literal = true,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

struct Parser {
    chars: Vec<char>,
    at: usize,
    flags: Flags,
    /// The size of the pattern so far, limited by [`SIZE_MAX`].
    size: usize,
    /// The pattern and size of each capture group, or `None` while the group is still open.
    groups: Vec<Option<(Rc<Node>, usize)>>,
    lookarounds: Vec<LookaroundSpec>,
    /// Whether the parser is inside a lookaround, where parentheses do not capture.
    in_lookaround: bool,
}

/// The meaning of a backslash escape.
enum Escape {
    Char(char),
    Class(ClassUnicode),
    Look(Look),
    /// A back reference to a group, numbered from 0.
    BackReference(usize),
}

/// The direction and polarity of a lookaround constraint.
#[derive(Clone, Copy)]
struct LookaroundKind {
    is_lookbehind: bool,
    is_negated: bool,
}

impl Parser {
    fn add_size(&mut self, size: usize) -> SqlResult<()> {
        self.size += size;
        if self.size > SIZE_MAX { Err(too_complex()) } else { Ok(()) }
    }

    fn peek(&self) -> Option<char> {
        self.chars.get(self.at).copied()
    }

    fn next(&mut self) -> Option<char> {
        // A character takes a node of the tree, and then states of several automata.
        retain(128);
        charge(70);
        let c = self.peek();
        self.at += usize::from(c.is_some());
        c
    }

    fn accept(&mut self, text: &str) -> bool {
        let found = text.chars().enumerate().all(|(k, c)| self.chars.get(self.at + k) == Some(&c));
        self.at += if found { text.chars().count() } else { 0 };
        found
    }

    /// Skips comments and, in expanded syntax, white space.
    fn skip(&mut self) -> SqlResult<()> {
        loop {
            if self.accept("(?#") {
                while self.next().ok_or_else(|| invalid("parentheses () not balanced"))? != ')' {}
                continue;
            }
            match self.peek() {
                Some(c) if self.flags.expanded && c.is_ascii_whitespace() => self.at += 1,
                Some('#') if self.flags.expanded => while self.next().is_some_and(|c| c != '\n') {},
                _ => return Ok(()),
            }
        }
    }

    fn alternatives(&mut self, depth: usize) -> SqlResult<Rc<Node>> {
        if depth > DEPTH_MAX {
            return Err(too_complex());
        }
        let mut branches = vec![self.sequence(depth)?];
        while self.accept("|") {
            self.add_size(1)?;
            branches.push(self.sequence(depth)?);
        }
        Ok(if branches.len() == 1 {
            branches.remove(0)
        } else {
            Rc::new(Node::Alternatives(branches))
        })
    }

    fn sequence(&mut self, depth: usize) -> SqlResult<Rc<Node>> {
        let mut nodes = Vec::new();
        loop {
            self.skip()?;
            match self.peek() {
                None | Some('|' | ')') => return Ok(Rc::new(Node::Sequence(nodes))),
                Some(_) => {}
            }
            let atom = self.atom(depth)?;
            self.skip()?;
            // A zero-width assertion cannot be quantified.
            let is_assertion = matches!(*atom, Node::Look(_) | Node::Lookaround(_));
            nodes.push(if is_assertion { atom } else { self.quantified(atom)? });
        }
    }

    fn atom(&mut self, depth: usize) -> SqlResult<Rc<Node>> {
        self.add_size(1)?;
        let lines = self.flags.newline_anchors;
        match self.next() {
            Some('.') => {
                let mut class = char_range('\0', char::MAX);
                if self.flags.excludes_newline {
                    class.difference(&char_range('\n', '\n'));
                }
                Ok(Rc::new(Node::Chars(class)))
            }
            Some('^') => Ok(Rc::new(Node::Look(if lines { Look::StartLF } else { Look::Start }))),
            Some('$') => Ok(Rc::new(Node::Look(if lines { Look::EndLF } else { Look::End }))),
            Some('[') if self.accept("[:<:]]") => Ok(self.flags.look(Look::WordStartUnicode)),
            Some('[') if self.accept("[:>:]]") => Ok(self.flags.look(Look::WordEndUnicode)),
            Some('[') => {
                let class = self.bracket()?;
                self.class(class)
            }
            Some('(') => self.group(depth),
            Some('*' | '+' | '?') => Err(invalid("quantifier operand invalid")),
            Some('{') if self.peek().is_some_and(|c| c.is_ascii_digit()) => {
                Err(invalid("quantifier operand invalid"))
            }
            Some('\\') => match self.escape()? {
                Escape::Char(c) => self.character(c),
                Escape::Class(class) => self.class(class),
                Escape::Look(look) => Ok(self.flags.look(look)),
                Escape::BackReference(group) => self.back_reference(group),
            },
            Some(c) => self.character(c),
            None => Err(invalid("invalid escape \\ sequence")),
        }
    }

    fn group(&mut self, depth: usize) -> SqlResult<Rc<Node>> {
        let mut number = None;
        if self.accept("?") {
            let signs = [("=", false), ("!", false), ("<=", true), ("<!", true)];
            if let Some((sign, is_lookbehind)) =
                signs.into_iter().find(|(sign, _)| self.accept(sign))
            {
                return self.lookaround(
                    LookaroundKind { is_lookbehind, is_negated: sign.ends_with('!') },
                    depth,
                );
            }
            if !self.accept(":") {
                return Err(invalid("quantifier operand invalid"));
            }
        } else if !self.in_lookaround {
            number = Some(self.groups.len());
            self.groups.push(None);
        }
        let size_before = self.size;
        let inner = self.alternatives(depth + 1)?;
        if !self.accept(")") {
            return Err(invalid("parentheses () not balanced"));
        }
        let Some(number) = number else { return Ok(inner) };
        self.groups[number] = Some((inner.clone(), self.size - size_before));
        Ok(Rc::new(Node::Group(number, inner)))
    }

    fn back_reference(&mut self, group: usize) -> SqlResult<Rc<Node>> {
        let closed = self.groups.get(group).cloned().flatten().filter(|_| !self.in_lookaround);
        let Some((node, size)) = closed else {
            return Err(invalid("invalid backreference number"));
        };
        self.add_size(size)?;
        let folding = self.flags.case_folding();
        Ok(Rc::new(Node::BackReference {
            group,
            folding,
            approximation: node.without_assertions(),
        }))
    }

    fn lookaround(&mut self, kind: LookaroundKind, depth: usize) -> SqlResult<Rc<Node>> {
        let LookaroundKind { is_lookbehind, is_negated } = kind;
        let is_within = std::mem::replace(&mut self.in_lookaround, true);
        let node = self.alternatives(depth + 1)?;
        self.in_lookaround = is_within;
        if !self.accept(")") {
            return Err(invalid("parentheses () not balanced"));
        }
        if self.lookarounds.len() == LOOKAROUND_PLACEHOLDERS.len() {
            let message = format!(
                "more than {} lookarounds in a regular expression",
                LOOKAROUND_PLACEHOLDERS.len()
            );
            return Err(SqlError::unsupported(message));
        }
        self.lookarounds.push(LookaroundSpec { node, is_lookbehind, is_negated });
        Ok(Rc::new(Node::Lookaround(self.lookarounds.len() - 1)))
    }

    fn character(&mut self, c: char) -> SqlResult<Rc<Node>> {
        self.class(self.flags.case_folding().fold(char_range(c, c)))
    }

    fn class(&mut self, class: ClassUnicode) -> SqlResult<Rc<Node>> {
        retain(2 * size_of_val(class.ranges()));
        self.add_size(class.ranges().len() / RANGES_PER_SIZE)?;
        Ok(Rc::new(Node::Chars(class)))
    }

    fn escape(&mut self) -> SqlResult<Escape> {
        let Some(c) = self.next() else { return Err(invalid("invalid escape \\ sequence")) };
        let name = match c.to_ascii_lowercase() {
            'd' => "digit",
            's' => "space",
            'w' => "word",
            _ => "",
        };
        if let Some(mut class) = self.flags.named_class(name) {
            if c.is_ascii_uppercase() {
                class.negate();
            }
            return Ok(Escape::Class(class));
        }
        Ok(match c {
            'A' => Escape::Look(Look::Start),
            'Z' => Escape::Look(Look::End),
            'm' => Escape::Look(Look::WordStartUnicode),
            'M' => Escape::Look(Look::WordEndUnicode),
            'y' => Escape::Look(Look::WordUnicode),
            'Y' => Escape::Look(Look::WordUnicodeNegate),
            'a' => Escape::Char('\u{7}'),
            'b' => Escape::Char('\u{8}'),
            'B' => Escape::Char('\\'),
            'e' => Escape::Char('\u{1b}'),
            'f' => Escape::Char('\u{c}'),
            'n' => Escape::Char('\n'),
            'r' => Escape::Char('\r'),
            't' => Escape::Char('\t'),
            'v' => Escape::Char('\u{b}'),
            'c' => match self.next() {
                Some(c) => Escape::Char(char::from((u32::from(c) & 0x1f) as u8)),
                None => return Err(invalid("invalid escape \\ sequence")),
            },
            'u' => Escape::Char(self.code(16, 4, 4)?),
            'U' => Escape::Char(self.code(16, 8, 8)?),
            'x' => Escape::Char(self.code(16, 1, 255)?),
            '0'..='9' => self.number_escape()?,
            c if c.is_ascii_alphanumeric() => return Err(invalid("invalid escape \\ sequence")),
            c => Escape::Char(c),
        })
    }

    /// Parses an escape that starts with a digit. A single nonzero digit is a back reference, as is
    /// a longer number if there are that many groups. Anything else is an octal character code.
    fn number_escape(&mut self) -> SqlResult<Escape> {
        self.at -= 1;
        let digits = self.chars[self.at..].iter().take_while(|c| c.is_ascii_digit()).take(255);
        let number: String = digits.collect();
        let refers = |group: &usize| number.len() == 1 || *group <= self.groups.len();
        let group = number.parse::<usize>().ok().filter(refers);
        if let Some(group) = group.filter(|_| !number.starts_with('0')) {
            self.at += number.len();
            return Ok(Escape::BackReference(group - 1));
        }
        let start = self.at;
        let value = self.code(8, 1, 3)?;
        if u32::from(value) <= 0xff {
            return Ok(Escape::Char(value));
        }
        // Three octal digits exceed one byte, so only two belong to the escape.
        self.at = start;
        self.code(8, 1, 2).map(Escape::Char)
    }

    /// Parses a character code of `min_digits` to `max_digits` digits in `radix`.
    fn code(&mut self, radix: u32, min_digits: usize, max_digits: usize) -> SqlResult<char> {
        let (mut value, mut count) = (0u32, 0);
        while let Some(digit) =
            self.peek().and_then(|c| c.to_digit(radix)).filter(|_| count < max_digits)
        {
            value = value.saturating_mul(radix).saturating_add(digit);
            count += 1;
            self.at += 1;
        }
        if count < min_digits || value > CODE_MAX {
            return Err(invalid("invalid escape \\ sequence"));
        }
        // An invalid code point can never match, so a noncharacter, which is unlikely to occur,
        // replaces it.
        Ok(char::from_u32(value).unwrap_or(char::MAX))
    }

    /// Parses the optional quantifier after the atom `node`. Returns the resulting repetition, or
    /// `node` unchanged if no quantifier follows.
    fn quantified(&mut self, node: Rc<Node>) -> SqlResult<Rc<Node>> {
        let (min, max, is_fixed) = match self.peek() {
            Some('*') => (0, None, false),
            Some('+') => (1, None, false),
            Some('?') => (0, Some(1), false),
            Some('{') if self.chars.get(self.at + 1).is_some_and(char::is_ascii_digit) => {
                self.at += 1;
                let bounds = self.bounds()?;
                // `bounds` consumed the closing brace, which the shared code below skips again.
                self.at -= 1;
                bounds
            }
            _ => return Ok(node),
        };
        self.at += 1;
        let prefers = if self.accept("?") { Preference::Shorter } else { Preference::Longer };
        Ok(Rc::new(Node::Repeat { node, min, max, prefers: (!is_fixed).then_some(prefers) }))
    }

    /// Parses `m}`, `m,}` or `m,n}`. Returns the minimum, the maximum, and whether the form was
    /// `m}`.
    fn bounds(&mut self) -> SqlResult<(u32, Option<u32>, bool)> {
        let min = self.number()?;
        let (max, is_fixed) = match self.accept(",") {
            false => (Some(min), true),
            true if self.peek().is_some_and(|c| c.is_ascii_digit()) => {
                (Some(self.number()?), false)
            }
            true => (None, false),
        };
        if !self.accept("}") {
            let message = if self.peek().is_none() {
                "braces {} not balanced"
            } else {
                "invalid repetition count(s)"
            };
            return Err(invalid(message));
        }
        if max.is_some_and(|max| max < min) {
            return Err(invalid("invalid repetition count(s)"));
        }
        Ok((min, max, is_fixed))
    }

    fn number(&mut self) -> SqlResult<u32> {
        let mut value = 0;
        while let Some(digit) = self.peek().and_then(|c| c.to_digit(10)) {
            value = value * 10 + digit;
            self.at += 1;
            if value > REPEAT_MAX {
                return Err(invalid("invalid repetition count(s)"));
            }
        }
        Ok(value)
    }

    /// Parses a bracket expression whose `[` has been consumed.
    fn bracket(&mut self) -> SqlResult<ClassUnicode> {
        let negated = self.accept("^");
        let mut class = ClassUnicode::empty();
        let mut first = true;
        while first || !self.accept("]") {
            self.add_size(1)?;
            let part = self.bracket_part(first)?;
            class.union(&part);
            first = false;
        }
        class = self.flags.case_folding().fold(class);
        if negated {
            class.negate();
            if self.flags.excludes_newline {
                class.difference(&char_range('\n', '\n'));
            }
        }
        Ok(class)
    }

    fn bracket_part(&mut self, first: bool) -> SqlResult<ClassUnicode> {
        if self.accept("[:") {
            return self.named_class();
        }
        if self.accept("[=") {
            let c = self.collating("=]")?;
            return Ok(char_range(c, c));
        }
        if self.peek() == Some('-') && !first && self.chars.get(self.at + 1) != Some(&']') {
            return Err(invalid("invalid character range"));
        }
        let low = match self.bracket_char()? {
            Escape::Char(c) => c,
            Escape::Class(class) => return Ok(class),
            Escape::Look(_) | Escape::BackReference(_) => {
                return Err(invalid("invalid escape \\ sequence"));
            }
        };
        let is_range =
            self.peek() == Some('-') && self.chars.get(self.at + 1).is_some_and(|c| *c != ']');
        if !is_range {
            return Ok(char_range(low, low));
        }
        self.at += 1;
        match self.bracket_char()? {
            Escape::Char(high) if low <= high => Ok(char_range(low, high)),
            _ => Err(invalid("invalid character range")),
        }
    }

    fn bracket_char(&mut self) -> SqlResult<Escape> {
        if self.accept("[.") {
            return self.collating(".]").map(Escape::Char);
        }
        match self.next() {
            None => Err(invalid("brackets [] not balanced")),
            Some('\\') => self.escape(),
            Some(c) => Ok(Escape::Char(c)),
        }
    }

    /// Parses a collating element (`[.x.]`) or equivalence class (`[=x=]`) up to its closing
    /// delimiter `end`, and returns the character. Only a single character is supported, and it is
    /// equivalent only to itself.
    fn collating(&mut self, end: &str) -> SqlResult<char> {
        match self.next() {
            Some(c) if self.accept(end) => Ok(c),
            Some(_) => Err(SqlError::unsupported("a collating element with a name")),
            None => Err(invalid("brackets [] not balanced")),
        }
    }

    fn named_class(&mut self) -> SqlResult<ClassUnicode> {
        let start = self.at;
        while self.peek().is_some_and(|c| c.is_ascii_alphabetic()) {
            self.at += 1;
        }
        let name: String = self.chars[start..self.at].iter().collect();
        if !self.accept(":]") {
            let message = if self.peek().is_none() {
                "brackets [] not balanced"
            } else {
                "invalid character class"
            };
            return Err(invalid(message));
        }
        let cased = self.flags.case_insensitive && ["upper", "lower"].contains(&name.as_str());
        let class = self.flags.named_class(if cased { "alpha" } else { &name });
        class.ok_or_else(|| invalid("invalid character class"))
    }
}
