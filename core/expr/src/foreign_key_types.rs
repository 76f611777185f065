//! The column types that a foreign key may pair, and the type in which it compares their values.
//!
//! PostgreSQL accepts a pair if the B-tree operator family of the referenced type has an equality
//! operator for both types, or else if the referencing type has an implicit cast to the referenced
//! type. Either way, the comparison is equivalent to casting both values to one type.

use basalt_types::SqlType::{
    self, Bpchar, Char, Cidr, Date, Float4, Float8, Inet, Int2, Int4, Int8, Name, Numeric, Text,
    Timestamp, TimestampTz, Varchar,
};

use crate::cast::{CastContext, can_coerce};

/// The operator families with several types. Each type can represent the values of those before it.
const FAMILIES: [&[SqlType]; 5] = [
    &[Int2, Int4, Int8],
    &[Float4, Float8],
    &[Date, Timestamp, TimestampTz],
    &[Name, Varchar, Text],
    &[Cidr, Inet],
];

/// Returns the type in which a foreign key compares a `referencing` column with a `referenced`
/// column, or `None` if the types are incompatible.
pub fn comparison_type(referencing: SqlType, referenced: SqlType) -> Option<SqlType> {
    if referencing.collation().or(referenced.collation()).is_some() {
        // All deterministic collations agree on equality.
        let collation = referenced.nondeterministic_collation();
        let compared = comparison_type(referencing.uncollated(), referenced.uncollated())?;
        let is_same = referencing.nondeterministic_collation() == collation;
        return is_same.then(|| compared.with_collation(collation));
    }
    if referencing == referenced {
        return Some(referenced);
    }
    let has_both =
        |family: &&[SqlType]| family.contains(&referencing) && family.contains(&referenced);
    if let Some(family) = FAMILIES.into_iter().find(has_both) {
        return family.iter().copied().rfind(|ty| [referencing, referenced].contains(ty));
    }
    // Array and row comparisons are polymorphic, so both sides must have the same type.
    let is_scalar = referenced.element().is_none() && !referenced.is_row();
    let target = if referenced == Varchar { Text } else { referenced };
    (is_scalar && can_coerce(referencing, target, CastContext::Implicit)).then_some(target)
}

/// Returns whether at most one value of the `referencing` type equals any given value of the
/// `referenced` type, so that an index can find the referencing rows. This is not the case if the
/// comparison rounds, as from `bigint` to `real`, or ignores trailing spaces.
pub fn has_unique_match(referencing: SqlType, referenced: SqlType) -> bool {
    let (referencing, referenced) = (referencing.uncollated(), referenced.uncollated());
    comparison_type(referencing, referenced).is_some_and(|compared| {
        compared == referencing
            || matches!(
                (referencing, compared),
                (Int2 | Int4 | Int8, Int4 | Int8 | Numeric)
                    | (Int2 | Int4 | Float4, Float8)
                    | (Date, Timestamp)
                    | (Name | Varchar | Bpchar | Char, Varchar | Text)
                    | (Cidr, Inet)
            )
    })
}
