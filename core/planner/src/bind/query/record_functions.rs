//! The built-in functions that return whole records, mostly because their calls have effects or are
//! expensive.
//!
//! Each is evaluated once, to an array with the text of each record. The texts are then converted
//! to records, which in `FROM` are expanded to columns.

use basalt_base::SqlResult;
use basalt_expr::{CastContext, Expr};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::SqlType::{
    self, Bool, Bytea, Int2Vector, Int8, Name, Oid, PgLsn, Text, TextArray, TimestampTz, Xid,
};
use basalt_types::composite::{CompositeField, CompositeType};

use crate::bind::Binder;

type Fields = &'static [(&'static str, SqlType)];

const CREATE_SLOT: &str = "pg_create_logical_replication_slot";
const TEXT_CHANGES: Fields = &[("lsn", PgLsn), ("xid", Xid), ("data", Text)];
const BINARY_CHANGES: Fields = &[("lsn", PgLsn), ("xid", Xid), ("data", Bytea)];
const SEQUENCE_PARAMETERS: Fields = &[
    ("start_value", Int8),
    ("minimum_value", Int8),
    ("maximum_value", Int8),
    ("increment", Int8),
    ("cycle_option", Bool),
    ("cache_size", Int8),
    ("data_type", Oid),
];

/// The functions, each with its output columns.
const RECORD_FUNCTIONS: &[(&str, Fields)] = &[
    ("pg_get_publication_tables", &[("relid", Oid), ("attrs", Int2Vector), ("qual", Text)]),
    ("pg_ls_waldir", &[("name", Text), ("size", Int8), ("modification", TimestampTz)]),
    ("pg_sequence_parameters", SEQUENCE_PARAMETERS),
    (CREATE_SLOT, &[("slot_name", Name), ("lsn", PgLsn)]),
    ("pg_replication_slot_advance", &[("slot_name", Name), ("end_lsn", PgLsn)]),
    ("pg_logical_slot_get_changes", TEXT_CHANGES),
    ("pg_logical_slot_peek_changes", TEXT_CHANGES),
    ("pg_logical_slot_get_binary_changes", BINARY_CHANGES),
    ("pg_logical_slot_peek_binary_changes", BINARY_CHANGES),
];

/// Returns the output columns of the function `name`, or `None` if it is not one of these.
pub(in crate::bind) fn record_fields(name: &str) -> Option<Fields> {
    RECORD_FUNCTIONS.iter().find(|(known, _)| *known == name).map(|(_, fields)| *fields)
}

impl Binder<'_> {
    /// Binds a call of the function `name`, after adding its default arguments and collecting its
    /// variadic ones in an array.
    pub(in crate::bind) fn record_texts(
        &mut self,
        name: &str,
        mut args: Vec<Expr>,
    ) -> SqlResult<Expr> {
        if name == CREATE_SLOT && matches!(args.len(), 2 | 3) {
            args.resize(4, Expr::bool(false));
        }
        let options = args.get(3..).filter(|_| name.starts_with("pg_logical_slot_"));
        if options.is_some_and(|options| !matches!(options, [all] if all.ty() == TextArray)) {
            let to_text = |option| self.exprs.coerce(option, Text, -1, CastContext::Implicit);
            let elements = args.drain(3..).map(to_text).collect::<SqlResult<_>>()?;
            args.push(Expr::Array { elements, ty: TextArray });
        }
        let texts = self.exprs.call(name, args)?;
        if texts.ty() == Text {
            // A function that does not return a set has one row, even if its result is null.
            return Ok(Expr::Array { elements: vec![texts], ty: TextArray });
        }
        Ok(texts)
    }

    /// Converts `text` to a record with `fields`.
    pub(in crate::bind) fn parse_record(&mut self, text: Expr, fields: Fields) -> SqlResult<Expr> {
        let field = |(name, ty): &(&str, SqlType)| CompositeField {
            name: (*name).to_owned(),
            ty: *ty,
            typmod: -1,
        };
        let ty = SqlType::Composite(CompositeType::anonymous(fields.iter().map(field).collect())?);
        self.exprs.coerce(text, ty, -1, CastContext::Explicit)
    }

    /// Replaces the text of a record with its `fields`, in `plan` and in the `columns` that the
    /// function has appended to it. The text is the first of those.
    pub(in crate::bind) fn expand_record(
        &mut self,
        plan: Logical,
        fields: Fields,
        columns: &mut Vec<ResultColumn>,
    ) -> SqlResult<Logical> {
        let types = plan.types().into_iter().enumerate();
        let mut exprs: Vec<Expr> = types.map(|(index, ty)| Expr::column(index, ty)).collect();
        let at = exprs.len() - columns.len();
        let record = self.parse_record(exprs[at].clone(), fields)?;
        let values = self.exprs.fields(&record)?;
        let column = |(name, value): &(String, Expr)| ResultColumn {
            name: name.clone(),
            ty: value.ty(),
            typmod: -1,
            origin: None,
            domain: None,
        };
        columns.splice(..1, values.iter().map(column));
        exprs.splice(at..=at, values.into_iter().map(|(_, value)| value));
        Ok(Logical::Project { input: Box::new(plan), exprs })
    }
}
