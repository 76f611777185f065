//! The built-in functions that return records, and whose calls have effects or are expensive.
//!
//! Each is evaluated once, to an array with the text of each record. In `FROM`, the texts are
//! converted to rows. In a select list, they are the result.

use basalt_base::SqlResult;
use basalt_expr::{CastContext, Expr};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType;
use basalt_types::composite::{CompositeField, CompositeType};

use super::Binder;

type Fields = &'static [(&'static str, SqlType)];

/// The functions, each with its output columns.
const RECORD_FUNCTIONS: &[(&str, Fields)] = &[(
    "pg_get_publication_tables",
    &[("relid", SqlType::Oid), ("attrs", SqlType::Int2Vector), ("qual", SqlType::Text)],
)];

/// Returns the output columns of the function `name`, or `None` if it is not one of these.
pub(super) fn record_fields(name: &str) -> Option<Fields> {
    RECORD_FUNCTIONS.iter().find(|(known, _)| *known == name).map(|(_, fields)| *fields)
}

impl Binder<'_> {
    /// Replaces the text of a record with its `fields`, in `plan` and in the `columns` that the
    /// function has appended to it. The text is the first of those.
    pub(super) fn expand_record(
        &mut self,
        plan: Logical,
        fields: Fields,
        columns: &mut Vec<ResultColumn>,
    ) -> SqlResult<Logical> {
        let types = plan.types().into_iter().enumerate();
        let mut exprs: Vec<Expr> = types.map(|(index, ty)| Expr::column(index, ty)).collect();
        let at = exprs.len() - columns.len();
        let field = |(name, ty): &(&str, SqlType)| CompositeField {
            name: (*name).to_owned(),
            ty: *ty,
            typmod: -1,
        };
        let ty = SqlType::Composite(CompositeType::anonymous(fields.iter().map(field).collect())?);
        let record = self.exprs.coerce(exprs[at].clone(), ty, -1, CastContext::Explicit)?;
        let values = self.exprs.fields(&record)?;
        let column = |(name, value): &(String, Expr)| ResultColumn {
            name: name.clone(),
            ty: value.ty(),
            typmod: -1,
            origin: None,
        };
        columns.splice(..1, values.iter().map(column));
        exprs.splice(at..=at, values.into_iter().map(|(_, value)| value));
        Ok(Logical::Project { input: Box::new(plan), exprs })
    }
}
