//! Display of printed definitions, in which OIDs stand for the names of objects.

use basalt_expr::function;
use basalt_types::stored_tree::StoredTree;
use basalt_types::{Datum, SqlType, quote_identifier, stored_name};

use super::RingFunctions;
use crate::virtual_table::VirtualTableContext;

/// Returns the stored `text` as the session that reads `view` sees it.
pub(in crate::pg_catalog) fn display_text(view: &VirtualTableContext<'_>, text: &str) -> String {
    let names = RingFunctions::for_names(view.ring, view.search_path);
    RingFunctions { user: view.user, ..names }.display(text)
}

/// Like [`display_text`], for the current text of `tree`.
pub(in crate::pg_catalog) fn display_tree(
    view: &VirtualTableContext<'_>,
    tree: &StoredTree,
) -> String {
    display_text(view, &basalt_catalog::stored_tree::text(tree, &*view.ring.catalog))
}

impl RingFunctions<'_> {
    /// Returns the stored `text` with the current names of the objects that it refers to. A name is
    /// schema-qualified unless it is visible in the search path.
    pub(super) fn display(&self, text: &str) -> String {
        let text = stored_name::with_literal_names(text, |ty, oid| match ty {
            SqlType::Regclass => self.relation_display_name(oid),
            SqlType::Regtype => self.type_name(oid),
            SqlType::Regnamespace => self.schema_name(oid),
            SqlType::Regproc => self.function_display_name(oid),
            _ => self.function_signature(oid),
        });
        let text =
            stored_name::with_operator_schemas(&text, |oid| self.hidden_schema(oid).cloned());
        stored_name::display(&text, |oid| self.object_display_name(oid))
    }

    pub(super) fn collation_is_visible(&self, oid: u32) -> bool {
        crate::pg_catalog::collations::is_visible(
            &self.ring.catalog,
            self.effective_search_path(),
            oid,
        )
    }

    /// Returns the name of the object `oid` of an installed extension, qualified unless the
    /// extension's schema is on the search path.
    pub(super) fn member_display_name(&self, oid: u32) -> Option<String> {
        self.ring.catalog.extension_of(oid)?;
        let name = crate::pg_catalog::extensions::member_name(oid)?;
        Some(match self.hidden_schema(oid) {
            Some(schema) => format!("{}.{name}", quote_identifier(schema)),
            None => name,
        })
    }

    /// Returns the schema of the extension that has the member `oid`, or `None` if that schema is
    /// searched.
    fn hidden_schema(&self, oid: u32) -> Option<&String> {
        let schema = &self.ring.catalog.extension_of(oid)?.schema;
        let is_visible = schema == basalt_ast::CATALOG_SCHEMA
            || self.effective_search_path().any(|listed| listed == schema);
        (!is_visible).then_some(schema)
    }

    fn object_display_name(&self, oid: u32) -> Option<String> {
        let catalog = &self.ring.catalog;
        if let Some(def) = catalog.functions.by_oid(oid).filter(|def| def.is_search_configuration())
        {
            let name = format!("{}.{}", quote_identifier(&def.schema), quote_identifier(&def.name));
            return Some(format!("{}::regconfig", basalt_types::quote_literal(&name)));
        }
        let (schema, name, is_visible) = if let Some(def) = catalog.types.by_oid(oid) {
            let is_visible = match def.collation() {
                Some(_) => self.collation_is_visible(oid),
                None => self.type_is_visible(oid) == Datum::Bool(true),
            };
            (&def.schema, def.name(), is_visible)
        } else if let Some(def) = catalog.functions.by_oid(oid) {
            let is_shadowed = function::named(&def.name).next().is_some()
                || basalt_expr::aggregate::is_aggregate(&def.name);
            (&def.schema, def.name.as_str(), !is_shadowed && self.function_is_visible(def))
        } else {
            return self.member_display_name(oid).or_else(|| self.relation_display_name(oid));
        };
        let name = quote_identifier(name);
        Some(if is_visible { name } else { format!("{}.{name}", quote_identifier(schema)) })
    }
}
