//! Polymorphic types in the signatures of user-defined functions (PostgreSQL manual, "Polymorphic
//! Types").

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_expr::{CastContext, cast};
use basalt_types::collation::Collation;
use basalt_types::composite::CompositeType;
use basalt_types::function_def::FunctionDef;
use basalt_types::sql_type::RangeFamily;
use basalt_types::{SqlType, stored_name};

use crate::bind::Binder;

/// The types that one call gives to the polymorphic types.
#[derive(Clone, Copy, Default)]
pub(super) struct Polymorphs {
    element: Option<SqlType>,
    family: Option<RangeFamily>,
    compatible: Option<SqlType>,
}

impl Polymorphs {
    /// Deduces the types from arguments of the types `given` for parameters of the types
    /// `declared`. Returns `None` if the arguments contradict each other.
    pub fn deduce(declared: &[SqlType], given: &[SqlType]) -> Option<Polymorphs> {
        let mut found = Polymorphs::default();
        for (declared, given) in
            declared.iter().zip(given).filter(|(_, given)| **given != SqlType::Unknown)
        {
            let element = match declared {
                SqlType::AnyElement | SqlType::AnyCompatible => *given,
                SqlType::AnyArray | SqlType::AnyCompatibleArray => given.element()?,
                SqlType::AnyNonArray => Some(*given).filter(|ty| ty.element().is_none())?,
                SqlType::AnyEnum => Some(*given).filter(|ty| matches!(ty, SqlType::Enum(_)))?,
                SqlType::AnyRange if given.is_multirange() => return None,
                SqlType::AnyRange => given.subtype()?,
                SqlType::AnyMultirange if given.is_multirange() => given.subtype()?,
                SqlType::AnyMultirange => return None,
                _ => continue,
            };
            if matches!(declared, SqlType::AnyRange | SqlType::AnyMultirange) {
                found.family = given.range_family();
            }
            // The collation of the call applies to all its arguments.
            let element = element.uncollated();
            if !is_compatible_family(*declared) {
                (*found.element.get_or_insert(element) == element).then_some(())?;
            } else if found
                .compatible
                .is_none_or(|known| cast::can_coerce(known, element, CastContext::Implicit))
            {
                found.compatible = Some(element);
            }
        }
        Some(found)
    }

    /// Returns the actual type for `declared`, or `None` if no argument determines it.
    pub fn resolve(&self, declared: SqlType) -> Option<SqlType> {
        let compatible = self.compatible.unwrap_or(SqlType::Text);
        match declared {
            SqlType::AnyElement | SqlType::AnyNonArray | SqlType::AnyEnum => self.element,
            SqlType::AnyArray => self.element?.array(),
            SqlType::AnyRange | SqlType::AnyMultirange => {
                self.family.filter(|of| of.provides(&[declared])).map(|of| of.resolve(declared))
            }
            SqlType::AnyCompatible => Some(compatible),
            SqlType::AnyCompatibleArray => compatible.array(),
            ty => Some(ty),
        }
    }
}

fn is_compatible_family(ty: SqlType) -> bool {
    matches!(ty, SqlType::AnyCompatible | SqlType::AnyCompatibleArray)
}

/// Returns the positions of the arguments that pass their type, which may be a domain, to the
/// result of `def`. They have the types `given`, and belong to the call parameters at `positions`.
pub(super) fn result_sources(
    def: &FunctionDef,
    positions: &[usize],
    given: &[SqlType],
) -> Vec<usize> {
    let is_element =
        |ty| matches!(ty, SqlType::AnyElement | SqlType::AnyNonArray | SqlType::AnyCompatible);
    let Some(result) = def.returns.ty.filter(|ty| is_element(*ty)) else { return Vec::new() };
    let parameters = def.call_parameters();
    let declared = |at: usize| parameters[positions[at]].ty;
    let is_related = |at: &usize| {
        declared(*at).is_polymorphic()
            && is_compatible_family(declared(*at)) == is_compatible_family(result)
            // An untyped literal takes the type of `anyelement`, but reduces a common type to its
            // base.
            && (given[*at] != SqlType::Unknown || is_compatible_family(result))
    };
    let sources: Vec<usize> = (0..positions.len()).filter(is_related).collect();
    if sources.iter().all(|at| is_element(declared(*at))) { sources } else { Vec::new() }
}

/// Checks that the inputs of a new function determine each polymorphic type in its result.
pub(in crate::bind) fn check_result(def: &FunctionDef) -> SqlResult<()> {
    let is_determined = |result: SqlType| {
        let mut inputs = def.inputs().map(|input| input.ty).filter(|ty| ty.is_polymorphic());
        inputs.any(|ty| {
            let is_range = |ty| matches!(ty, SqlType::AnyRange | SqlType::AnyMultirange);
            if is_range(result) {
                is_range(ty)
            } else {
                is_compatible_family(ty) == is_compatible_family(result)
            }
        })
    };
    let Some(ty) = def.signature_types().find(|ty| ty.is_polymorphic() && !is_determined(*ty))
    else {
        return Ok(());
    };
    Err(SqlError::new(SqlState::InvalidFunctionDefinition, "cannot determine result data type")
        .with_detail(format!(
            "A result of type {} requires an input of a related polymorphic type.",
            ty.name()
        )))
}

impl Binder<'_> {
    /// Returns `def` with the types of one call: the actual ones for polymorphic types, the current
    /// columns for the row types of tables, and `collation` for strings.
    pub(super) fn specialize(
        &mut self,
        def: Arc<FunctionDef>,
        polymorphs: &Polymorphs,
        collation: Option<Collation>,
    ) -> SqlResult<Arc<FunctionDef>> {
        let varies = |ty: SqlType| ty.is_polymorphic() || matches!(ty, SqlType::Composite(_));
        if collation.is_none()
            && def.returns.relation.is_none()
            && !def.signature_types().any(varies)
        {
            return Ok(def);
        }
        let mut def = Arc::unwrap_or_clone(def);
        let columns = def.returns.columns.iter_mut().map(|(_, ty)| ty);
        let state = def.aggregate.as_mut().map(|aggregate| &mut aggregate.state);
        let parameters = def.parameters.iter_mut().map(|of| &mut of.ty);
        for ty in parameters.chain(&mut def.returns.ty).chain(columns).chain(state) {
            let message = "could not determine polymorphic type because input has type unknown";
            *ty = match *ty {
                SqlType::Composite(row) => {
                    self.table_row_type(row.oid()).map_or(*ty, SqlType::Composite)
                }
                ty => polymorphs
                    .resolve(ty)
                    .ok_or_else(|| SqlError::new(SqlState::DatatypeMismatch, message))?,
            };
            if collation.is_some() {
                *ty = ty.with_collation(collation);
            }
        }
        if let Some(row) = self.returned_row_type(&def) {
            def.returns.columns =
                row.shape().fields.iter().map(|field| (field.name.clone(), field.ty)).collect();
        }
        Ok(Arc::new(def))
    }

    /// Returns the row type of the table whose rows `def` returns, if it does.
    pub(super) fn returned_row_type(&mut self, def: &FunctionDef) -> Option<CompositeType> {
        self.table_row_type(stored_name::referenced_oids(def.returns.relation.as_ref()?).next()?)
    }

    fn table_row_type(&mut self, oid: u32) -> Option<CompositeType> {
        let table = self.context.catalog.table(TableId(oid))?;
        self.access.relations.definitions.push(table.version);
        Some(table.row_type())
    }
}
