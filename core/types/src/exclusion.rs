//! Catalog definitions of exclusion constraints and deferrable keys.
//!
//! Both forbid two rows to conflict, without storage ever relying on it. A deferrable key is an
//! exclusion constraint whose operators are all `=`. Each has an ordinary, nonunique index, which
//! begins with the columns that are compared for equality. It is [inverted](crate::inverted) if the
//! constraint tests for an overlap and GiST has a class for each column, and otherwise a B-tree:
//!
//! ```text
//!   EXCLUDE USING gist (during WITH &&, room WITH =)        index (room, during)
//! ```

use basalt_base::{wire_struct, wire_tags};

use crate::schema::Deferral;

/// The constraint that a nonunique index supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    pub kind: ExclusionKind,
    pub deferral: Deferral,
    /// The elements in their declared order. Two rows conflict if all of the operators are true.
    pub elements: Vec<ExclusionElement>,
}

/// The syntax with which a constraint was declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusionKind {
    PrimaryKey,
    Unique,
    /// `EXCLUDE USING btree`.
    Btree,
    /// `EXCLUDE USING gist`.
    Gist,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExclusionElement {
    /// The position among the index's declared columns.
    pub position: u16,
    /// The name of a commutative operator, such as `&&`.
    pub operator: String,
}

impl ExclusionElement {
    pub fn is_equality(&self) -> bool {
        self.operator == "="
    }
}

impl Exclusion {
    /// Creates the constraint of a deferrable key with `width` columns.
    pub fn key(kind: ExclusionKind, deferral: Deferral, width: usize) -> Exclusion {
        let element = |position| ExclusionElement { position, operator: "=".into() };
        Exclusion { kind, deferral, elements: (0..width as u16).map(element).collect() }
    }

    /// Returns whether this is a primary key or a `UNIQUE` constraint.
    pub fn is_key(&self) -> bool {
        matches!(self.kind, ExclusionKind::PrimaryKey | ExclusionKind::Unique)
    }

    /// Returns the number of leading index columns that are compared for equality.
    pub fn equal_columns(&self) -> usize {
        self.elements.iter().filter(|element| element.is_equality()).count()
    }
}

wire_tags!(ExclusionKind { PrimaryKey = 0, Unique = 1, Btree = 2, Gist = 3 });
wire_struct!(ExclusionElement { position, operator });
wire_struct!(Exclusion { kind, deferral, elements });
