//! Conversion of key values between the two sides of a foreign key, whose column types may differ.

use basalt_base::{SqlError, SqlResult};
use basalt_expr::EvalContext;
use basalt_expr::cast::convert;
use basalt_expr::foreign_key_types::comparison_type;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, SqlType};

use crate::key_encoding::hash_key;

/// One side of a foreign key.
#[derive(Clone, Copy)]
pub enum Side {
    /// The referencing table.
    Child,
    /// The referenced table.
    Parent,
}

/// The types of a referencing column and the column that it references.
#[derive(Clone, Copy)]
struct ColumnTypes {
    child: SqlType,
    parent: SqlType,
    /// The type to which both values are cast for comparison.
    compared: SqlType,
}

/// The column types of a foreign key, in key order.
#[derive(Clone)]
pub struct KeyTypes(Vec<ColumnTypes>);

impl KeyTypes {
    /// Pairs the `columns` of `child` with the `referenced` columns of `parent`.
    pub fn new(
        child: &TableDef,
        columns: &[ColumnIndex],
        parent: &TableDef,
        referenced: &[ColumnIndex],
    ) -> KeyTypes {
        let pair = |(own, other): (&ColumnIndex, &ColumnIndex)| {
            let child = child.columns[usize::from(*own)].ty;
            let parent = parent.columns[usize::from(*other)].ty;
            ColumnTypes {
                child,
                parent,
                compared: comparison_type(child, parent).unwrap_or(parent),
            }
        };
        KeyTypes(columns.iter().zip(referenced).map(pair).collect())
    }

    /// Encodes the key `values` of a row on `side`, so that equal parent and child keys have equal
    /// bytes. Returns `None` if a value is NULL or cannot equal any value on the other side.
    pub fn encode(
        &self,
        side: Side,
        values: &[Datum],
        eval: &EvalContext<'_>,
    ) -> SqlResult<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        for (types, value) in self.0.iter().zip(values) {
            let Some(value) = try_cast(value, types.of(side), types.compared, eval)? else {
                return Ok(None);
            };
            if !hash_key(types.compared, &value, &mut bytes)? {
                return Ok(None);
            }
        }
        Ok(Some(bytes))
    }

    /// Returns the key that a child with `values` references, with its
    /// [encoding](KeyTypes::encode), or `None` if no parent can have it.
    pub fn parent_key(
        &self,
        values: &[Datum],
        eval: &EvalContext<'_>,
    ) -> SqlResult<Option<(Vec<u8>, Vec<Datum>)>> {
        let Some(encoded) = self.encode(Side::Child, values, eval)? else { return Ok(None) };
        Ok(self.counterpart(Side::Child, values, eval)?.map(|values| (encoded, values)))
    }

    /// Returns the key on the opposite side that equals the non-null key `values` of a row on
    /// `side`, or `None` if the opposite side's types cannot represent it.
    pub fn counterpart(
        &self,
        side: Side,
        values: &[Datum],
        eval: &EvalContext<'_>,
    ) -> SqlResult<Option<Vec<Datum>>> {
        if self
            .0
            .iter()
            .all(|types| types.child == types.compared && types.parent == types.compared)
        {
            return Ok(Some(values.to_vec()));
        }
        let pairs = self.0.iter().zip(values);
        pairs.map(|(types, value)| types.counterpart(side, value, eval)).collect()
    }
}

impl ColumnTypes {
    fn of(self, side: Side) -> SqlType {
        match side {
            Side::Child => self.child,
            Side::Parent => self.parent,
        }
    }

    fn counterpart(
        self,
        side: Side,
        value: &Datum,
        eval: &EvalContext<'_>,
    ) -> SqlResult<Option<Datum>> {
        let target = match side {
            Side::Child => self.parent,
            Side::Parent => self.child,
        };
        let compared = try_cast(value, self.of(side), self.compared, eval)?;
        let Some(wanted) = compared.as_ref().filter(|_| target != self.compared) else {
            return Ok(compared);
        };
        // The cast to the narrower type may round, as from 1.5 to 2, so check the round trip.
        let Some(narrowed) = try_cast(wanted, self.compared, target, eval)? else {
            return Ok(None);
        };
        let Some(widened) = try_cast(&narrowed, target, self.compared, eval)? else {
            return Ok(None);
        };
        let (mut before, mut after) = (Vec::new(), Vec::new());
        hash_key(self.compared, wanted, &mut before)?;
        hash_key(self.compared, &widened, &mut after)?;
        Ok((before == after).then_some(narrowed))
    }
}

/// Casts `value`, or returns `None` if the type `to` cannot represent it.
fn try_cast(
    value: &Datum,
    from: SqlType,
    to: SqlType,
    eval: &EvalContext<'_>,
) -> SqlResult<Option<Datum>> {
    match convert(value.clone(), from, to, &eval.text()) {
        Err(error) if is_unrepresentable(&error) => Ok(None),
        converted => converted.map(Some),
    }
}

/// Returns whether a cast failed because of its input: with a data exception, or with 0A000 as a
/// cast of NaN to an integer does.
fn is_unrepresentable(error: &SqlError) -> bool {
    let code = error.state.code();
    code.starts_with("22") || code == "0A000"
}
