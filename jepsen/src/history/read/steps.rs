//! Decodes the value of an event into the steps of an operation.
//!
//! | function | value | steps |
//! |---|---|---|
//! | any | `[[:append k v] [:r k v] [:w k v] …]` | one per micro-operation |
//! | read | `v`, `[k v]` | a register read |
//! | read | `#{…}`, or `[…]` after an `:add` | a set read |
//! | read | `{account balance …}` | one read per account |
//! | write | `v`, `[k v]` | a write |
//! | cas | `[old new]`, `[k [old new]]` | a compare-and-set |
//! | add | `v` | an append |
//! | transfer | `{:from a :to b :amount n}` | a debit and a credit |

use std::ops::Range;

use crate::history::{Function, Step, SymbolTable};

use super::{Atom, Collection, Event, EventType, FunctionName, Node};

/// A decoded step. Lists are stored as index ranges into the event's value, so that the
/// step borrows nothing.
#[derive(Clone, Copy, Debug)]
enum DecodedStep {
    Whole(Step<'static>),
    List { key: Atom, first: usize, end: usize },
}

/// Decodes event values into steps, reusing its buffers across events.
#[derive(Default)]
pub(super) struct StepDecoder {
    decoded: Vec<DecodedStep>,
    /// A cache from symbol to micro-operation. It is searched linearly, because a history uses only
    /// a few names.
    verbs: Vec<(Atom, StepName)>,
    /// Whether an `:add` has been seen. If so, a two-element read result is a set rather than
    /// `[key value]`.
    has_sets: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepName {
    Append,
    Read,
    Write,
    Unknown,
}

impl StepDecoder {
    pub fn clear(&mut self) {
        self.decoded.clear();
    }

    /// Decodes `value`, the flattened value of `event`, into this decoder's list of steps, and
    /// returns the operation's type. For a completion, `invoked` is the type of the matching
    /// invocation, which is used if the event names none. Returns a message if the event is
    /// malformed.
    pub fn decode(
        &mut self,
        event: &Event,
        value: &[Atom],
        invoked: Option<Function>,
        names: &SymbolTable,
    ) -> Result<Function, String> {
        self.clear();
        let is_ok = event.kind != Some(EventType::Invoke);
        let function = match (event.function, invoked) {
            (Some(FunctionName::Known(function)), _) | (None, Some(function)) => function,
            (Some(FunctionName::Other(_)), _) if is_transaction(value) => Function::Transaction,
            (Some(FunctionName::Other(name)), _) => {
                return Err(format!("unsupported function {}", names.text(name)));
            }
            (None, None) => return Err("the event has no function (:f)".into()),
        };
        if function == Function::Transaction || is_transaction(value) {
            self.transaction(value, is_ok, names)?;
            return Ok(Function::Transaction);
        }
        match function {
            Function::Transaction => {}
            Function::Read => self.read(value, is_ok)?,
            Function::Write => self.write(value)?,
            Function::CompareAndSet => self.compare_and_set(value)?,
            Function::Add => self.add(value)?,
            Function::Transfer => self.transfer(value, names)?,
        }
        Ok(function)
    }

    /// Returns the steps of the last decoded event. `value` must be that event's value.
    pub fn steps<'a>(&'a self, value: &'a [Atom]) -> impl Iterator<Item = Step<'a>> {
        self.decoded.iter().map(|decoded| match *decoded {
            DecodedStep::Whole(step) => step,
            DecodedStep::List { key, first, end } => {
                Step::ReadList { key, elements: &value[first..end] }
            }
        })
    }

    fn push(&mut self, step: Step<'static>) {
        self.decoded.push(DecodedStep::Whole(step));
    }

    /// Adds a decoded step that reads the list stored at `key`, with the elements `value[list]` as
    /// its result. Fails if an element is not a scalar.
    fn push_list(&mut self, key: Atom, value: &[Atom], list: Range<usize>) -> Result<(), String> {
        if value[list.clone()].iter().any(|atom| atom.as_head().is_some()) {
            return Err(NOT_SCALAR.into());
        }
        self.decoded.push(DecodedStep::List { key, first: list.start, end: list.end });
        Ok(())
    }

    fn transaction(
        &mut self,
        value: &[Atom],
        is_ok: bool,
        names: &SymbolTable,
    ) -> Result<(), String> {
        let Some(&head) = value.first() else {
            return Err("the transaction has no value".into());
        };
        if head.is_nil() && !is_ok {
            return Ok(());
        }
        let Node::Head(Collection::Vector, _) = Node::decode(head) else {
            return Err("the value of a transaction must be a vector of steps".into());
        };
        let mut at = 1;
        while let Some(&step) = value.get(at) {
            let Node::Head(Collection::Vector, span) = Node::decode(step) else {
                return Err("a step of a transaction must be a vector".into());
            };
            self.transaction_step(value, at + 1..at + 1 + span, is_ok, names)?;
            at += 1 + span;
        }
        Ok(())
    }

    /// Decodes one transaction step, such as `[:append key value]`, from the flattened nodes
    /// `value[step]` and adds it to the decoded steps. `is_ok` is whether the event is a
    /// completion, which can carry read results.
    fn transaction_step(
        &mut self,
        value: &[Atom],
        step: Range<usize>,
        is_ok: bool,
        names: &SymbolTable,
    ) -> Result<(), String> {
        let [verb, key, rest @ ..] = &value[step.clone()] else {
            return Err("a step requires a name and a key".into());
        };
        let kind = self.verb(scalar(*verb)?, names);
        let key = scalar(*key)?;
        match (kind, rest) {
            (StepName::Append, [value]) => {
                self.push(Step::Append { key, value: non_nil_scalar(*value)? });
            }
            (StepName::Write, [value]) => {
                self.push(Step::Write { key, value: non_nil_scalar(*value)? });
            }
            (StepName::Read, []) => self.push(Step::Read { key, value: None }),
            (StepName::Read, [list, ..]) if list.as_head().is_some() => {
                const NAME_KEY_AND_HEAD: usize = 3;
                self.push_list(key, value, step.start + NAME_KEY_AND_HEAD..step.end)?;
            }
            (StepName::Read, [value]) => {
                let known = is_ok || !value.is_nil();
                self.push(Step::Read { key, value: known.then_some(*value) });
            }
            (StepName::Unknown, _) => {
                let verb = names.text(*verb);
                return Err(format!("invalid step {verb}; expected :append, :r or :w"));
            }
            (kind, _) => return Err(format!("a step of kind {kind:?} requires one scalar value")),
        }
        Ok(())
    }

    fn verb(&mut self, atom: Atom, names: &SymbolTable) -> StepName {
        if let Some(&(_, verb)) = self.verbs.iter().find(|(known, _)| *known == atom) {
            return verb;
        }
        let text = names.text(atom);
        let verb = match strip_sigils(&text) {
            "append" => StepName::Append,
            "r" | "read" => StepName::Read,
            "w" | "write" => StepName::Write,
            _ => StepName::Unknown,
        };
        self.verbs.push((atom, verb));
        verb
    }

    fn read(&mut self, value: &[Atom], is_ok: bool) -> Result<(), String> {
        let key = Atom::NIL;
        let Some((&head, inner)) = value.split_first() else {
            self.push(Step::Read { key, value: None });
            return Ok(());
        };
        match (Node::decode(head), inner) {
            (Node::Scalar, _) => {
                let known = is_ok || !head.is_nil();
                self.push(Step::Read { key, value: known.then_some(head) });
            }
            (Node::Head(Collection::Map, _), balances) => {
                for pair in balances.chunks(2) {
                    let [account, balance] = pair else {
                        return Err("map key has no value".into());
                    };
                    let (key, value) = (scalar(*account)?, scalar(*balance)?);
                    self.push(Step::Read { key, value: Some(value) });
                }
            }
            (Node::Head(Collection::Vector, _), &[key, value])
                if !self.has_sets && value.as_head().is_none() =>
            {
                let key = scalar(key)?;
                let known = is_ok || !value.is_nil();
                self.push(Step::Read { key, value: known.then_some(value) });
            }
            _ => self.push_list(key, value, 1..value.len())?,
        }
        Ok(())
    }

    fn write(&mut self, value: &[Atom]) -> Result<(), String> {
        let (key, value) = match *value {
            [value] => (Atom::NIL, non_nil_scalar(value)?),
            [_, key, value] => (scalar(key)?, non_nil_scalar(value)?),
            _ => return Err(":write requires a value or [key value]".into()),
        };
        self.push(Step::Write { key, value });
        Ok(())
    }

    fn compare_and_set(&mut self, value: &[Atom]) -> Result<(), String> {
        let (key, old, new) = match *value {
            [_, old, new] => (Atom::NIL, scalar(old)?, non_nil_scalar(new)?),
            [_, key, pair, old, new] if pair.as_head().is_some() => {
                (scalar(key)?, scalar(old)?, non_nil_scalar(new)?)
            }
            _ => return Err(":cas requires [old new] or [key [old new]]".into()),
        };
        self.push(Step::CompareAndSet { key, old, new });
        Ok(())
    }

    fn add(&mut self, value: &[Atom]) -> Result<(), String> {
        let &[value] = value else { return Err(":add requires one scalar".into()) };
        self.has_sets = true;
        self.push(Step::Append { key: Atom::NIL, value: non_nil_scalar(value)? });
        Ok(())
    }

    fn transfer(&mut self, value: &[Atom], names: &SymbolTable) -> Result<(), String> {
        let field = |name: &str| {
            let mut pairs = value.get(1..).unwrap_or(&[]).as_chunks::<2>().0.iter();
            let pair = pairs.find(|pair| strip_sigils(&names.text(pair[0])) == name);
            pair.map_or_else(|| Err(format!("the transfer has no {name}")), |pair| scalar(pair[1]))
        };
        let (from, to, amount) = (field("from")?, field("to")?, field("amount")?);
        self.push(Step::Debit { key: from, amount });
        self.push(Step::Credit { key: to, amount });
        Ok(())
    }
}

/// Strips the colon from a keyword or the quotes from a string.
fn strip_sigils(text: &str) -> &str {
    text.trim_matches(|c| c == ':' || c == '"')
}

/// Returns whether the value is a vector whose first item is also a vector.
fn is_transaction(value: &[Atom]) -> bool {
    let is_vector = |atom: &Atom| matches!(Node::decode(*atom), Node::Head(Collection::Vector, _));
    value.len() > 1 && value[..2].iter().all(is_vector)
}

const NOT_SCALAR: &str = "a key or a value must be a scalar";

fn scalar(atom: Atom) -> Result<Atom, String> {
    if atom.as_head().is_some() { Err(NOT_SCALAR.into()) } else { Ok(atom) }
}

fn non_nil_scalar(atom: Atom) -> Result<Atom, String> {
    let value = scalar(atom)?;
    if value.is_nil() { Err("nil cannot be written".into()) } else { Ok(value) }
}
