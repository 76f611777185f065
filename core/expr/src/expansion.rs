//! Marks on the parts of a stored expression that the binder has expanded: inlined calls, casts to
//! domains and SQL/JSON syntax. The catalog prints such a part as it was written, and folding
//! removes the mark.
//!
//! ```text
//!   twice(n)     CASE WHEN inlined_call(16390, 'twice', n) THEN 2 * n END
//! ```

use basalt_types::{Datum, SqlType};

use crate::Entry;
use crate::function::{ANY, Function, row};
use crate::tree::{CaseArm, Expr};

/// The function that marks each [`ExpansionKind`]. Each returns true.
#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(16_314, "inlined_call", &[ANY], SqlType::Bool, |_, _| Ok(Datum::Bool(true)))
        .non_strict().variadic(),
    row(16_315, "inlined_cast", &[ANY], SqlType::Bool, |_, _| Ok(Datum::Bool(true)))
        .non_strict().variadic(),
    row(15_409, "inlined_syntax", &[ANY], SqlType::Bool, |_, _| Ok(Datum::Bool(true)))
        .non_strict().variadic(),
];

/// The character that stands for an operand in the text of an [`ExpansionKind::Syntax`].
pub const OPERAND: char = '\u{1}';

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ExpansionKind {
    Call,
    DomainCast,
    /// Special syntax, whose name is its text with an [`OPERAND`] for each argument.
    Syntax,
}

/// An expanded construct as it was written.
pub struct Expansion<'e> {
    pub kind: ExpansionKind,
    /// The OID of the function or domain.
    pub oid: u32,
    /// The function's name at that time, or the stored text of the type.
    pub name: &'e str,
    pub args: &'e [Expr],
}

impl Expansion<'_> {
    /// Returns an expression with the value of `body` that records this construct.
    pub fn mark(&self, body: Expr) -> Expr {
        let oid = Expr::constant(Datum::Oid(self.oid), SqlType::Oid);
        let name = Expr::constant(Datum::text(self.name), SqlType::Text);
        let args = [&[oid, name], self.args].concat();
        let function = Entry::Listed(&ROWS[self.kind as usize]);
        let (when, ty) = (Expr::Call { function, args }, body.ty());
        Expr::Case { operand: None, arms: vec![CaseArm { when, then: body }], otherwise: None, ty }
    }
}

impl Expr {
    /// Returns the construct as it was written, if this is a [marked](Expansion::mark) expression.
    pub fn as_expansion(&self) -> Option<Expansion<'_>> {
        let Expr::Case { operand: None, arms, otherwise: None, .. } = self else { return None };
        let [CaseArm { when: Expr::Call { function, args }, .. }] = &arms[..] else { return None };
        let mut kinds =
            [ExpansionKind::Call, ExpansionKind::DomainCast, ExpansionKind::Syntax].into_iter();
        let kind = kinds.find(|kind| ROWS[*kind as usize].oid == function.oid)?;
        let [oid, name, args @ ..] = &args[..] else { return None };
        match (oid.as_constant()?, name.as_constant()?) {
            (Datum::Oid(oid), Datum::Text(name)) => Some(Expansion { kind, oid: *oid, name, args }),
            _ => None,
        }
    }

    /// Replaces a marked expression with its body.
    pub(crate) fn remove_mark(&mut self) {
        while self.as_expansion().is_some()
            && let Expr::Case { arms, .. } = self
        {
            *self = arms.remove(0).then;
        }
    }
}
