//! User-defined text search configurations in the calls of text search functions.
//!
//! Indexes and generated columns are computed without the catalog. The binder therefore replaces
//! the name of a configuration with a constant that [contains its mapping](MAPPING_OID). A stored
//! definition refers to it as it would to an inlined function, and thus follows a rename:
//!
//! ```text
//!   written   to_tsvector('plain_french', body)
//!   stored    to_tsvector("$16391".plain_french(), body)
//!   shown     to_tsvector('public.plain_french'::regconfig, body)
//! ```

use std::sync::Arc;

use basalt_ast::{self as ast, QualifiedName};
use basalt_base::SqlResult;
use basalt_expr::expansion::{Expansion, ExpansionKind};
use basalt_expr::{Expr, function};
use basalt_parser::parse_name;
use basalt_types::function_def::FunctionDef;
use basalt_types::text_search::{self, MAPPING_OID};
use basalt_types::{Datum, SqlType};

use crate::bind::{Binder, is_temporary};

/// Returns the string in `expr` if that is a literal, with or without a cast to `regconfig`.
fn literal_name(expr: &ast::Expr) -> Option<&str> {
    match expr.without_parens() {
        ast::Expr::Value(ast::Value::String(name), _) => Some(name),
        ast::Expr::Cast { expr, data_type } if data_type.name.name == "regconfig" => {
            match expr.without_parens() {
                ast::Expr::Value(ast::Value::String(name), _) => Some(name),
                _ => None,
            }
        }
        _ => None,
    }
}

impl Binder<'_> {
    /// Returns the user-defined configuration that `name` means, or `None` if it is built in or
    /// does not exist.
    pub(in crate::bind) fn user_configuration(
        &self,
        name: &QualifiedName,
    ) -> Option<Arc<FunctionDef>> {
        if text_search::configuration(&name.display()).is_ok() {
            return None;
        }
        self.require_schema_usage(name);
        let mut named = self.context.catalog.aliases();
        named.retain(|def| def.is_search_configuration() && def.name == name.name);
        let in_schema = |schema: &str| named.iter().find(|def| def.schema == schema).cloned();
        match &name.schema {
            Some(schema) => in_schema(schema),
            None => self.schemas().filter(|schema| !is_temporary(schema)).find_map(in_schema),
        }
    }

    /// Binds the first of `args` if `name` is a text search function, and that argument names a
    /// user-defined configuration.
    pub(in crate::bind) fn configuration_argument(
        &mut self,
        name: &str,
        args: &[ast::Expr],
    ) -> SqlResult<Option<Expr>> {
        let Some(first) = args.first().filter(|_| name.contains("ts")) else { return Ok(None) };
        let is_configured = |of: &function::Function| {
            of.args.first() == Some(&SqlType::Regconfig) && of.args.len() == args.len()
        };
        let def = match first {
            _ if !function::named(name).any(is_configured) => None,
            ast::Expr::Function(stored) => {
                stored.name.oid().and_then(|oid| self.context.catalog.function_by_oid(oid))
            }
            _ => literal_name(first).and_then(|of| self.user_configuration(&parse_name(of).ok()?)),
        };
        let Some(def) = def.filter(|def| def.is_search_configuration()) else { return Ok(None) };
        self.access.relations.definitions.push(def.version);
        self.access.relations.calls.push(def.oid);
        if let Some(resolution) = &mut self.resolution {
            let stored = QualifiedName::resolved(def.oid, &def.name);
            resolution.configurations.insert(first.span().start, stored);
        }
        let mapping = Datum::Object { oid: MAPPING_OID, name: def.query.as_str().into() };
        let value = Expr::constant(mapping, SqlType::Regconfig);
        if !self.marks_expansions() {
            return Ok(Some(value));
        }
        let call =
            Expansion { kind: ExpansionKind::Call, oid: def.oid, name: &def.name, args: &[] };
        self.marked(&call, value).map(Some)
    }
}
