//! Binding of the names that extensions provide.
//!
//! The objects of an installed extension are found whether or not its schema is on the search path.
//! The exception is the operators and functions of `citext` that also exist for `text`. PostgreSQL
//! silently uses the latter if it does not find the former.

use basalt_ast::{self as ast, Operator, QualifiedName};
use basalt_base::{SqlError, SqlResult};
use basalt_expr::aggregate::{AGGREGATES, is_aggregate, resolve_aggregate};
use basalt_expr::{CastContext, Expr, function, overload};
use basalt_plan::catalog::Relation;
use basalt_sysviews::virtual_table;
use basalt_types::SqlType;
use basalt_types::extension::{self, Extension, ExtensionDef, ExtensionSet};

use super::{Binder, ExprBinder};
use crate::system_relation;

/// Returns whether `citext` overloads the built-in function or aggregate `name`.
fn has_citext_variant(name: &str) -> bool {
    matches!(name, "max" | "min")
        || super::expr::function::is_built_in(name)
            && function::of_extensions()
                .any(|of| of.name == name && Extension::of_oid(of.oid) == Some(Extension::Citext))
}

/// Returns the OID of the aggregate of any extension, or of the function of `citext`, that `name`
/// means for arguments of the `types`, if it means one.
pub(super) fn provided_variant(
    name: &str,
    types: &[SqlType],
    installed: ExtensionSet,
) -> Option<u32> {
    if is_aggregate(name) {
        let oid = resolve_aggregate(name, types).ok()?.oid;
        return Extension::of_oid(oid).map(|_| oid);
    }
    if types.iter().all(|ty| ty.uncollated() != SqlType::Citext) {
        return None;
    }
    let oid = overload::resolve_function(name, types, installed).ok()?.oid;
    (Extension::of_oid(oid) == Some(Extension::Citext)).then_some(oid)
}

impl Binder<'_> {
    pub(super) fn installed_extension(&self, extension: Extension) -> Option<&ExtensionDef> {
        self.context.catalog.extensions().iter().find(|def| def.extension == extension)
    }

    /// Returns whether `name` can refer to an object of `extension`, which must be installed.
    pub(super) fn is_in_extension(&self, name: &QualifiedName, extension: Extension) -> bool {
        let is_referenced = name.oid().and_then(Extension::of_oid) == Some(extension);
        self.installed_extension(extension).is_some_and(|def| {
            is_referenced || name.schema.as_ref().is_none_or(|schema| *schema == def.schema)
        })
    }

    /// Returns the `operand` of an unqualified operator or function, as `text` if it is a `citext`
    /// and the schema of that extension is not on the search path.
    ///
    /// # Errors
    /// `0A000` in that case if the statement stores its text, which does not record the choice.
    pub(super) fn visible_operand(&mut self, operand: Expr) -> SqlResult<Expr> {
        if operand.ty().uncollated() == SqlType::Citext && self.is_citext_hidden()? {
            return self.exprs.coerce(operand, SqlType::Text, -1, CastContext::Explicit);
        }
        Ok(operand)
    }

    /// Like [`Binder::visible_operand`], for an array whose elements are the operands.
    pub(super) fn visible_elements(&mut self, array: Expr) -> SqlResult<Expr> {
        if array.ty().uncollated() == SqlType::CitextArray && self.is_citext_hidden()? {
            return self.exprs.coerce(array, SqlType::TextArray, -1, CastContext::Explicit);
        }
        Ok(array)
    }

    /// Builds `left name right` with an operator that is [visible](Binder::visible_operand).
    pub(super) fn visible_binary(
        &mut self,
        name: &str,
        left: Expr,
        right: Expr,
    ) -> SqlResult<Expr> {
        // Concatenation does not compare, and may append to an array of `citext`.
        if name == "||" {
            return self.exprs.binary(name, left, right);
        }
        let (left, right) = (self.visible_operand(left)?, self.visible_operand(right)?);
        self.exprs.binary(name, left, right)
    }

    /// Builds `left name right`, where the operator `name` has the schema of `op`.
    pub(super) fn binary_in_schema(
        &mut self,
        op: &Operator,
        name: &str,
        left: Expr,
        right: Expr,
    ) -> SqlResult<Expr> {
        self.with_implicit_casts([left, right], |binder, [left, right]| match op.built_in_name() {
            Some(_) => binder.visible_binary(name, left, right),
            None => binder.exprs.binary(name, left, right),
        })
    }

    /// Returns a reference to the `citext` function that `call` means, if its name has the
    /// extension's schema and a user-defined function in that schema has the same name.
    pub(super) fn overloaded_citext_function(
        &mut self,
        call: &ast::Function,
        at: &ExprBinder<'_>,
    ) -> SqlResult<Option<QualifiedName>> {
        let name = &call.name;
        if name.schema.is_none()
            || !self.is_in_extension(name, Extension::Citext)
            || !has_citext_variant(&name.name)
            || self.sql_functions(name).is_empty()
        {
            return Ok(None);
        }
        let types = Vec::from_iter(self.trial_arguments(&call.args, at)?.iter().map(Expr::ty));
        let oid = provided_variant(&name.name, &types, self.exprs.installed);
        Ok(oid.map(|oid| QualifiedName {
            span: name.span,
            ..QualifiedName::resolved(oid, &name.name)
        }))
    }

    /// Applies [`Binder::visible_operand`] to `args` if the built-in function or aggregate `name`
    /// has forms for both `text` and `citext`, or is `NULLIF`.
    pub(super) fn visible_arguments(
        &mut self,
        name: &QualifiedName,
        args: Vec<Expr>,
    ) -> SqlResult<Vec<Expr>> {
        let has_both_forms = || name.name == "nullif" || has_citext_variant(&name.name);
        let has_citext = args.iter().any(|arg| arg.ty().uncollated() == SqlType::Citext);
        if name.schema.is_some() || !has_citext || !has_both_forms() {
            return Ok(args);
        }
        args.into_iter().map(|arg| self.visible_operand(arg)).collect()
    }

    fn is_citext_hidden(&self) -> SqlResult<bool> {
        let Some(def) = self.installed_extension(Extension::Citext) else { return Ok(false) };
        let is_definition = self.context.definition.is_some();
        // A dump has an empty search path, and cannot qualify operators such as that of `NULLIF`.
        // The statement that fills a materialized view has a stored query too.
        let is_stored = is_definition && !self.context.checks_function_bodies
            || self.has_resolved_names()
            || self.access.relations.changes_view.is_some();
        if is_stored || self.schemas().any(|schema| schema == def.schema) {
            return Ok(false);
        }
        if is_definition && self.resolution.is_some() {
            let feature = "storing a comparison of citext values while their schema is not on the \
                           search path";
            let hint =
                format!("Add \"{}\" to search_path, or cast the values to text.", def.schema);
            return Err(SqlError::unsupported(feature).with_hint(hint));
        }
        Ok(true)
    }

    /// Resolves `name` to the type of an installed extension, if it is one.
    pub(super) fn extension_type(&mut self, name: &QualifiedName) -> Option<SqlType> {
        let ty = extension::types().map(|def| def.ty).find(|ty| ty.name() == name.name)?;
        ty.extension().filter(|extension| self.is_in_extension(name, *extension))?;
        self.record_reference(name, ty.info().oid);
        Some(ty)
    }

    /// Resolves `name` to a view of an installed extension, if it is one.
    pub(super) fn extension_view(&self, name: &QualifiedName) -> Option<Relation> {
        let view = virtual_table::of_extensions().find(|view| view.name == name.name)?;
        let extension = Extension::of_oid(view.oid).filter(|of| self.is_in_extension(name, *of))?;
        Some(system_relation::relation(view, &self.installed_extension(extension)?.schema))
    }

    /// Returns whether an installed extension has a function or an aggregate called `name`.
    pub(super) fn is_extension_function_name(&self, name: &str) -> bool {
        let installed = self.exprs.installed;
        match name {
            // `pgcrypto` has an alias of this function. A default that calls it does not depend on
            // the extension, and so must keep working without it.
            "gen_random_uuid" => true,
            "pg_stat_statements" => installed.contains(Extension::PgStatStatements),
            _ => {
                let is_installed =
                    |oid| Extension::of_oid(oid).is_some_and(|of| installed.contains(of));
                function::of_extensions().any(|of| of.name == name && is_installed(of.oid))
                    || AGGREGATES.iter().any(|of| of.name == name && is_installed(of.oid))
                    || extension::types()
                        .any(|of| of.ty.name() == name && is_installed(of.ty.info().oid))
                    || overload::is_unsupported_in(installed, name)
            }
        }
    }

    /// Returns the OID of a function called `name` that exists only because its extension is
    /// installed.
    pub(super) fn extension_function(&self, name: &str) -> Option<u32> {
        let mut all = function::of_extensions();
        let found =
            all.find(|known| known.name == name && self.exprs.installed.provides(known.oid));
        found.filter(|_| function::named(name).next().is_none()).map(|found| found.oid)
    }
}
