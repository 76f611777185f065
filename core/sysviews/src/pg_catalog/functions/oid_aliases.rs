//! The OID alias types: `to_regclass`, `'t'::regclass`, `oid::regtype` and similar.
//!
//! A value of such a type is an OID together with its display name. The `…in` functions look the
//! object up by name, and the `…out` functions by OID. As input, a number is taken as the OID
//! itself and `-` as 0. An OID that matches no object is displayed as a number. See "Object
//! Identifier Types" in the PostgreSQL manual.

use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::ddl::namespaces;
use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_types::composite::ROW_ARRAY_OID_OFFSET;
use basalt_types::function_def::FunctionDef;
use basalt_types::{Datum, SqlType, identifier, quote_identifier, stored_name};

use super::RingFunctions;
use crate::pg_catalog::types_and_functions::SIGNATURE_TYPES;
use crate::pg_catalog::{operators, schema_oid, schemas};

/// The pseudo-types that tools name in catalog queries, although Basalt has no values of them.
const PSEUDO_TYPES: [(u32, &str); 5] = [
    (2275, "cstring"),
    (2276, "\"any\""),
    (2280, "language_handler"),
    (2281, "internal"),
    (3115, "fdw_handler"),
];

impl RingFunctions<'_> {
    /// Evaluates a function that converts between an object name and an OID alias type, such as
    /// `to_regclass`, `regclassin` or `regclassout`. Returns `None` for any other function.
    pub(super) fn evaluate_oid_alias(
        &self,
        function: &str,
        args: &[Datum],
    ) -> Option<SqlResult<Datum>> {
        if let Some(kind) = function.strip_prefix("to_reg") {
            let [Datum::Text(text)] = args else { return None };
            // Unlike the input functions, the `to_reg…` functions do not accept a numeric OID.
            return Some(or_null(self.find(kind, text)).map(|oid| self.oid_alias_value(kind, oid)));
        }
        if let (Some(function), [Datum::Array(values)]) =
            (function.strip_prefix('_').filter(|name| name.starts_with("reg")), args)
        {
            let convert = |value: &Datum| {
                self.evaluate_oid_alias(function, std::slice::from_ref(value))
                    .unwrap_or(Ok(Datum::Null))
            };
            return Some(values.map(convert).map(Datum::Array));
        }
        let kind = function.strip_prefix("reg")?;
        match args {
            [Datum::Text(text)] => {
                let kind = kind.strip_suffix("in")?;
                let found = match text.parse::<u32>() {
                    _ if &**text == "-" => Ok(0),
                    Ok(oid) => Ok(oid),
                    Err(_) => self.find(kind, text),
                };
                Some(found.map(|oid| self.oid_alias_value(kind, Some(oid))))
            }
            [Datum::Oid(oid)] => {
                Some(Ok(self.oid_alias_value(kind.strip_suffix("out")?, Some(*oid))))
            }
            _ => None,
        }
    }

    /// Returns `value`, of the OID alias type `ty`, with the current name of its object.
    pub fn with_current_name(&self, ty: SqlType, value: &Datum) -> Datum {
        match (value, ty.name().strip_prefix("reg")) {
            (Datum::Object { oid, .. }, Some(kind)) => self.oid_alias_value(kind, Some(*oid)),
            _ => value.clone(),
        }
    }

    /// Returns the OID that `name` has as input of the OID alias type `ty`, or the input's error.
    pub fn object_oid(&self, ty: SqlType, name: &str) -> SqlResult<u32> {
        self.find(ty.name().trim_start_matches("reg"), name)
    }

    /// Resolves a name as the input function of the type `reg<kind>` does.
    pub(super) fn find(&self, kind: &str, text: &str) -> SqlResult<u32> {
        match kind {
            "class" => self.find_relation(text),
            "type" => find_type(text).or_else(|error| {
                let found = self.find_user_type(text).or_else(|| self.find_extension_type(text));
                let found = found.or_else(|| self.find_row_type(text));
                found.or_else(|| self.find_stored_array_type(text)).ok_or(error)
            }),
            "proc" => self.find_function(text),
            "procedure" => self.find_signature(text),
            "namespace" => self.find_schema(text),
            "oper" => operators::find_by_name(text),
            "operator" => find_operator(text),
            _ => self.find_role(text),
        }
    }

    /// Builds a value of the OID alias type `reg<kind>` by looking up the object's display name.
    /// Returns NULL if `oid` is `None`.
    pub(super) fn oid_alias_value(&self, kind: &str, oid: Option<u32>) -> Datum {
        let Some(oid) = oid else { return Datum::Null };
        let name = match kind {
            "class" => self.relation_display_name(oid),
            "type" => self.type_name(oid),
            "proc" => self.function_display_name(oid),
            "procedure" => self.function_signature(oid),
            "oper" => operators::name(oid),
            "operator" => operators::signature(oid),
            "namespace" => self.schema_name(oid),
            _ => self.ring.catalog.users.get(UserId(oid)).map(|u| quote_identifier(&u.name)),
        };
        let name = name.unwrap_or_else(|| {
            if oid == 0 && !kind.starts_with("oper") { "-".to_owned() } else { oid.to_string() }
        });
        Datum::Object { oid, name: name.into() }
    }

    /// Returns the text of a `regnamespace`, or `None` if there is no such schema.
    pub(super) fn schema_name(&self, oid: u32) -> Option<String> {
        let schema = schemas(&self.ring.catalog).find(|schema| schema.oid == oid);
        schema.map(|schema| quote_identifier(schema.name))
    }

    /// Resolves a possibly qualified and quoted relation name to its OID. Fails with 42P01 if the
    /// relation does not exist.
    pub(super) fn find_relation(&self, text: &str) -> SqlResult<u32> {
        let parts = split_qualified_name(text)?;
        let found = match parts.as_slice() {
            [name] => self.resolve_unqualified(name),
            [schema, name] | [_, schema, name] if schema == "pg_temp" => {
                let own = self.search_path.iter().find(|schema| super::is_temporary(schema));
                own.and_then(|schema| self.in_schema(schema, name))
            }
            [schema, name] | [_, schema, name] => {
                self.check_schema_usage(schema)?;
                self.in_schema(schema, name)
            }
            _ => return Err(invalid_name(text)),
        };
        found.ok_or_else(|| {
            let message = format!("relation \"{}\" does not exist", parts.join("."));
            SqlError::new(SqlState::UndefinedTable, message)
        })
    }

    /// Resolves a possibly quoted schema name to its OID. Fails with 3F000 if the schema does not
    /// exist.
    pub(super) fn find_schema(&self, text: &str) -> SqlResult<u32> {
        let parts = split_qualified_name(text)?;
        let [name] = parts.as_slice() else { return Err(invalid_name(text)) };
        match schema_oid(&self.ring.catalog, name) {
            0 => Err(namespaces::undefined(name)),
            oid => Ok(oid),
        }
    }

    /// Returns whether a function is the first one in the search path with its name and parameter
    /// types.
    pub(super) fn function_is_visible(&self, def: &FunctionDef) -> bool {
        let functions = &self.ring.catalog.functions;
        let named =
            self.effective_search_path().flat_map(|schema| functions.named(schema, &def.name));
        let first = { named }.find(|other| other.types() == def.types());
        first.is_some_and(|first| first.oid == def.oid)
    }

    /// Resolves the name of a user-defined type, optionally followed by `[]`, to the OID of the
    /// type or its array type.
    fn find_user_type(&self, text: &str) -> Option<u32> {
        let (element, is_array) = match text.trim().strip_suffix("[]") {
            Some(element) => (element, true),
            None => (text, false),
        };
        let types = &self.ring.catalog.types;
        let def = match split_qualified_name(element).ok()?.as_slice() {
            [name] => types.get(self.type_schema(name)?, name),
            [schema, name] | [_, schema, name] => types.get(schema, name),
            _ => None,
        }?;
        Some(if is_array { def.array_oid() } else { def.oid() })
    }

    /// Returns the first schema of the search path with a user-defined type or row type `name`.
    fn type_schema(&self, name: &str) -> Option<&str> {
        let catalog = &self.ring.catalog;
        self.effective_search_path().find(|schema| {
            catalog.types.get(schema, name).is_some()
                || catalog.lookup(Some(schema), name).is_some_and(|of| of.sequence().is_none())
        })
    }

    /// Resolves the name of a table or view, optionally followed by `[]`, to the OID of its row
    /// type or of the array type.
    fn find_row_type(&self, text: &str) -> Option<u32> {
        let element = text.trim().strip_suffix("[]");
        let oid = self.find_relation(element.unwrap_or(text)).ok()?;
        self.ring.catalog.by_id(basalt_base::TableId(oid))?;
        Some(if element.is_some() { oid + ROW_ARRAY_OID_OFFSET } else { oid })
    }

    /// Resolves `16390[]`, the [stored form](stored_name) of the array type of a user-defined type.
    fn find_stored_array_type(&self, text: &str) -> Option<u32> {
        let (oid, "[]") = stored_name::literal_oid(text)? else { return None };
        let catalog = &self.ring.catalog;
        let of_rows =
            || catalog.by_id(basalt_base::TableId(oid)).map(|_| oid + ROW_ARRAY_OID_OFFSET);
        catalog.types.by_oid(oid).map(|def| def.array_oid()).or_else(of_rows)
    }

    /// Returns the text of a `regtype`, or `None` if there is no such type.
    pub(super) fn type_name(&self, oid: u32) -> Option<String> {
        if let Some(ty) = SqlType::from_oid(oid) {
            return self.member_display_name(oid).or(Some(ty.sql_name().into_owned()));
        }
        let pseudo_type = PSEUDO_TYPES.iter().find(|(known, _)| *known == oid);
        pseudo_type.map(|(_, name)| (*name).to_owned()).or_else(|| self.type_display_name(oid))
    }

    /// Returns the display name of a user-defined type, which is schema-qualified only if the type
    /// is not visible in the search path. Also names the built-in array types that exist only in
    /// `pg_type`.
    pub(super) fn type_display_name(&self, oid: u32) -> Option<String> {
        let has_array = |ty: &SqlType| oid != 0 && ty.info().array_oid == oid;
        if let Some(element) = SqlType::ALL.into_iter().find(has_array) {
            let provided = self.member_display_name(element.info().oid);
            return Some(format!("{}[]", provided.as_deref().unwrap_or(&element.sql_name())));
        }
        if let Some((_, name, ..)) = SIGNATURE_TYPES.iter().find(|(known, ..)| *known == oid) {
            return Some(quote_identifier(name));
        }
        let (schema, name, is_array) = self.user_type_parts(oid)?;
        let name = match self.type_is_visible(oid) {
            Datum::Bool(true) => quote_identifier(name),
            _ => format!("{}.{}", quote_identifier(schema), quote_identifier(name)),
        };
        Some(if is_array { format!("{name}[]") } else { name })
    }

    /// Returns the schema and name of a user-defined type or of its element type, and whether it is
    /// an array type.
    pub(super) fn user_type_parts(&self, oid: u32) -> Option<(&str, &str, bool)> {
        if let Some(def) = self.ring.catalog.types.by_oid(oid) {
            return Some((&def.schema, def.name(), oid != def.oid()));
        }
        // The row type of a relation has the relation's OID.
        let element = oid.checked_sub(ROW_ARRAY_OID_OFFSET);
        let table = self.ring.catalog.by_id(basalt_base::TableId(element.unwrap_or(oid)))?;
        Some((&table.schema, &table.name, element.is_some()))
    }

    /// Returns whether a type can be referenced by its unqualified name, or NULL if it does not
    /// exist. Built-in types are in `pg_catalog` and are always visible.
    pub(super) fn type_is_visible(&self, oid: u32) -> Datum {
        let Some((schema, name, _)) = self.user_type_parts(oid) else {
            return SqlType::from_oid(oid).map_or(Datum::Null, |_| Datum::Bool(true));
        };
        let hides = |ty: &SqlType| ty.name() == name && ty.extension().is_none();
        let is_hidden =
            SqlType::ALL.iter().any(hides) || self.in_schema(PG_CATALOG, name).is_some();
        Datum::Bool(!is_hidden && self.type_schema(name) == Some(schema))
    }

    /// Resolves the name of a type of an installed extension, or of its array type.
    fn find_extension_type(&self, text: &str) -> Option<u32> {
        let element = text.trim().strip_suffix("[]");
        let parts = split_qualified_name(element.unwrap_or(text)).ok()?;
        let (name, schema) = parts.split_last()?;
        let ty = SqlType::ALL.into_iter().find(|ty| ty.name() == *name)?;
        let def = self.ring.catalog.extension(ty.extension()?)?;
        let oid = if element.is_some() { ty.info().array_oid } else { ty.info().oid };
        schema.last().is_none_or(|schema| *schema == def.schema).then_some(oid)
    }

    fn find_role(&self, text: &str) -> SqlResult<u32> {
        match split_qualified_name(text)?.as_slice() {
            [name] => Ok(self.ring.catalog.users.require(name)?.id.0),
            _ => Err(invalid_name(text)),
        }
    }

    /// Returns the display name of a relation, which is schema-qualified only if the relation is
    /// not visible in the search path.
    pub(super) fn relation_display_name(&self, oid: u32) -> Option<String> {
        let (schema, name) = self.relation_name(oid)?;
        if self.resolve_unqualified(name) == Some(oid) {
            return Some(quote_identifier(name));
        }
        Some(format!("{}.{}", quote_identifier(schema), quote_identifier(name)))
    }
}

fn or_null(found: SqlResult<u32>) -> SqlResult<Option<u32>> {
    match found {
        Ok(oid) => Ok(Some(oid)),
        Err(error) if error.state == SqlState::InvalidName => Err(error),
        Err(error) if error.state == SqlState::InsufficientPrivilege => Err(error),
        Err(_) => Ok(None),
    }
}

/// Resolves the signature of an operator, such as `+(integer,integer)`, to its OID.
fn find_operator(text: &str) -> SqlResult<u32> {
    let find = || {
        let (name, operands) = text.trim().strip_suffix(')')?.split_once('(')?;
        let (left, right) = operands.split_once(',')?;
        let left =
            if left.trim().eq_ignore_ascii_case("none") { 0 } else { find_type(left).ok()? };
        operators::find(name.trim().trim_start_matches("pg_catalog."), left, find_type(right).ok()?)
    };
    find().ok_or_else(|| {
        SqlError::new(SqlState::UndefinedFunction, format!("operator does not exist: {text}"))
    })
}

/// Resolves the name of a built-in type to its OID. Accepts forms such as `int4`, `integer`,
/// `pg_catalog.int4`, `character varying(10)`, `_int4` and `integer[]`.
fn find_type(text: &str) -> SqlResult<u32> {
    let (element, is_array) = match text.trim().strip_suffix("[]") {
        Some(element) => (element.trim_end(), true),
        None => (text.trim(), false),
    };
    let base = match element.split_once('(') {
        Some((before, after)) => {
            let after = after.split_once(')').map_or("", |(_, after)| after);
            format!("{}{after}", before.trim_end())
        }
        None => element.to_owned(),
    };
    let missing =
        || SqlError::new(SqlState::UndefinedObject, format!("type \"{text}\" does not exist"));
    let folded = base.to_ascii_lowercase();
    let unqualified = folded.trim_start_matches("pg_catalog.");
    if let Some((oid, _)) = PSEUDO_TYPES.iter().find(|(_, name)| *name == unqualified && !is_array)
    {
        return Ok(*oid);
    }
    let spelled =
        SqlType::ALL.into_iter().find(|ty| ty.sql_name() == folded && ty.extension().is_none());
    let found = spelled.or_else(|| {
        let parts = split_qualified_name(&base).ok()?;
        let name = in_pg_catalog(&parts)?;
        if base.trim() == "\"char\"" {
            return Some(SqlType::Char);
        }
        let long = [
            ("decimal", SqlType::Numeric),
            ("int", SqlType::Int4),
            ("float", SqlType::Float8),
            ("char", SqlType::Bpchar),
        ];
        let alias = long.into_iter().find(|(alias, _)| *alias == name).map(|(_, ty)| ty);
        alias.or_else(|| {
            SqlType::ALL.into_iter().find(|ty| ty.name() == name && ty.extension().is_none())
        })
    });
    let oid = match (found, is_array) {
        (Some(ty), false) => ty.info().oid,
        (Some(ty), true) => ty.info().array_oid,
        (None, _) => 0,
    };
    if oid == 0 { Err(missing()) } else { Ok(oid) }
}

/// Returns the object name if `parts` is unqualified or qualified with `pg_catalog`, and `None`
/// otherwise.
fn in_pg_catalog(parts: &[String]) -> Option<&str> {
    match parts {
        [name] => Some(name),
        [schema, name] if schema == PG_CATALOG => Some(name),
        _ => None,
    }
}

/// Splits a dotted SQL name into its identifiers, folding unquoted ones to lowercase. Fails with
/// 42602 on invalid syntax.
pub(super) fn split_qualified_name(text: &str) -> SqlResult<Vec<String>> {
    identifier::split_name(text).ok_or_else(|| invalid_name(text))
}

fn invalid_name(text: &str) -> SqlError {
    SqlError::new(SqlState::InvalidName, format!("invalid name syntax: \"{text}\""))
}
