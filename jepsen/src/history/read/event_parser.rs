//! The event parser shared by EDN and JSON. It recognizes the event's fields, converts tokens to
//! atoms and flattens values into a node array. Each format supplies its own rules through
//! [`Syntax`].

use std::marker::PhantomData;

use super::lexer::{Delimiters, digits};
use super::{
    Atom, Collection, DEPTH_MAX, Event, FunctionName, Node, ParseError, SymbolTable, TOO_DEEP,
};
use super::{event_type, function_name, invalid};

/// The format-specific part of the event parser.
pub(super) trait Syntax: Sized {
    /// The bytes that terminate a bare token.
    const DELIMITERS: &'static Delimiters;
    /// The bytes that can open a top-level list of events. `LIST_CLOSE` holds the closing bytes.
    const LIST_OPEN: &'static [u8];
    const LIST_CLOSE: &'static [u8];
    /// The usual separator between list items, used by the fast path for integer lists.
    const SEPARATOR: u8;
    /// The first byte of a field, type or function name.
    const NAME_BEGIN: u8;

    /// Returns the offset of the first byte at or after `at` that is not whitespace. `depth` is the
    /// current nesting depth.
    fn skip_whitespace(text: &[u8], at: usize, depth: u32) -> Result<usize, ParseError>;

    /// Parses one event, calling [`Cursor::field`] for each of its fields.
    fn event(cursor: &mut Cursor<'_, Self>, event: &mut Event) -> Result<(), ParseError>;

    /// Parses a field, type or function name and returns it without quotes or a leading colon.
    fn name<'a>(cursor: &mut Cursor<'a, Self>) -> Result<&'a [u8], ParseError>;

    /// Parses a value and appends its nodes. `depth` is the current nesting depth.
    fn value(cursor: &mut Cursor<'_, Self>, depth: u32) -> Result<(), ParseError>;

    /// Parses and appends a scalar that is neither a string nor a small integer.
    fn word(cursor: &mut Cursor<'_, Self>) -> Result<(), ParseError>;
}

/// Parses the history event at offset `at` of `text` into `event`, and returns the offset at which
/// it ends. The event's value is appended to `nodes` in flattened form, and its symbols are
/// interned in `names`.
pub(super) fn event<S: Syntax>(
    text: &[u8],
    at: usize,
    event: &mut Event,
    nodes: &mut Vec<Atom>,
    names: &mut SymbolTable,
) -> Result<usize, ParseError> {
    let mut cursor =
        Cursor::<S> { text, at, nodes, names, interns_symbols: true, syntax: PhantomData };
    S::event(&mut cursor, event)?;
    Ok(cursor.at)
}

/// Skips the value at offset `at` of `text` and returns the offset at which it ends. `depth` is the
/// current nesting depth, which is limited.
pub(super) fn value_end<S: Syntax>(
    text: &[u8],
    at: usize,
    depth: u32,
) -> Result<usize, ParseError> {
    let (nodes, names) = (&mut Vec::new(), &mut SymbolTable::default());
    let mut cursor =
        Cursor::<S> { text, at, nodes, names, interns_symbols: false, syntax: PhantomData };
    S::value(&mut cursor, depth)?;
    Ok(cursor.at)
}

/// A position in the input, and the buffers that receive parsed nodes and symbols.
pub(super) struct Cursor<'a, S> {
    pub text: &'a [u8],
    pub at: usize,
    nodes: &'a mut Vec<Atom>,
    names: &'a mut SymbolTable,
    /// Whether new symbols are interned. False while skipping a value, so that ignored fields do
    /// not grow the symbol table.
    interns_symbols: bool,
    syntax: PhantomData<S>,
}

impl<'a, S: Syntax> Cursor<'a, S> {
    pub fn peek(&self) -> Result<u8, ParseError> {
        self.text.get(self.at).copied().ok_or(ParseError::Incomplete)
    }

    /// Parses the value of the field `name` into `event`. Unknown fields are skipped.
    pub fn field(&mut self, name: &[u8], event: &mut Event) -> Result<(), ParseError> {
        match name {
            b"process" => event.process = Some(self.scalar_field("process")?),
            b"time" => event.time_ns = self.time()?,
            b"type" => event.kind = Some(event_type(S::name(self)?)?),
            b"f" if self.peek()? == S::NAME_BEGIN => {
                event.function = Some(function_name(S::name(self)?, self.names));
            }
            b"f" => event.function = Some(FunctionName::Other(self.scalar_field("f")?)),
            b"value" => {
                let first = self.nodes.len() as u32;
                S::value(self, 0)?;
                event.value = first..self.nodes.len() as u32;
            }
            _ => self.skip_value()?,
        }
        Ok(())
    }

    fn scalar_field(&mut self, field: &str) -> Result<Atom, ParseError> {
        let start = self.nodes.len();
        S::value(self, 0)?;
        let atom = self.nodes[start];
        self.nodes.truncate(start);
        match Node::decode(atom) {
            Node::Scalar => Ok(atom),
            Node::Head(..) => invalid(format!("the {field} must be a scalar")),
        }
    }

    /// Parses a timestamp. A scalar that is not an integer is read as 0.
    fn time(&mut self) -> Result<i64, ParseError> {
        self.interns_symbols = false;
        let time = self.scalar_field("time")?;
        self.interns_symbols = true;
        Ok(time.as_integer().unwrap_or(0))
    }

    fn skip_value(&mut self) -> Result<(), ParseError> {
        let start = self.nodes.len();
        self.interns_symbols = false;
        S::value(self, 0)?;
        self.interns_symbols = true;
        self.nodes.truncate(start);
        Ok(())
    }

    /// Parses a bracketed collection of type `kind`, calling `items` to parse everything between
    /// the brackets. Fails if the nesting `depth` has reached `DEPTH_MAX`.
    #[inline(always)]
    pub fn collection(
        &mut self,
        kind: Collection,
        depth: u32,
        items: impl FnOnce(&mut Self) -> Result<(), ParseError>,
    ) -> Result<(), ParseError> {
        if depth == DEPTH_MAX {
            return invalid(TOO_DEEP);
        }
        self.at += 1;
        let head = self.nodes.len();
        self.scalar(Node::head(kind, 0));
        items(self)?;
        self.at += 1;
        self.nodes[head] = Node::head(kind, self.nodes.len() - head - 1);
        Ok(())
    }

    /// Parses a run of unsigned integers separated by single separators, as a fast path for lists.
    /// Returns whether it parsed any.
    #[inline(always)]
    pub fn numbers(&mut self) -> bool {
        let (text, first) = (self.text, self.at);
        let mut at = first;
        while let Some((n, end)) = digits(text, at)
            && S::DELIMITERS.has(text[end])
        {
            self.scalar(Atom::from(n));
            self.at = end;
            at = end + usize::from(text[end] == S::SEPARATOR);
        }
        self.at > first
    }

    pub fn number(&mut self) -> Result<(), ParseError> {
        let Some((number, end)) = S::DELIMITERS.integer(self.text, self.at) else {
            return S::word(self);
        };
        self.at = end;
        self.scalar(number);
        Ok(())
    }

    /// Returns the end offset of the bare token that begins at `start`.
    pub fn word_end(&self, start: usize) -> Result<usize, ParseError> {
        S::DELIMITERS.word_end(self.text, start).ok_or(ParseError::Incomplete)
    }

    /// Consumes a quoted string and returns the start and end offsets of its content.
    pub fn string(&mut self) -> Result<(usize, usize), ParseError> {
        let start = self.at + 1;
        let mut at = start;
        loop {
            match self.text.get(at) {
                None => return Err(ParseError::Incomplete),
                Some(b'"') => break,
                Some(b'\\') => at += 2,
                Some(_) => at += 1,
            }
        }
        self.at = at + 1;
        Ok((start, at))
    }

    /// Appends `text` as a symbol, interning it unless the value is being skipped.
    #[inline]
    pub fn symbol(&mut self, text: &[u8]) -> Result<(), ParseError> {
        let atom = match self.names.cached(text) {
            Some(atom) => atom,
            None if !self.interns_symbols => Atom::NIL,
            None => match std::str::from_utf8(text) {
                Ok(text) => self.names.intern(text),
                Err(_) => return invalid("invalid UTF-8"),
            },
        };
        self.scalar(atom);
        Ok(())
    }

    pub fn scalar(&mut self, atom: Atom) {
        self.nodes.push(atom);
    }
}
