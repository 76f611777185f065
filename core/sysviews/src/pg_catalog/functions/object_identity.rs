//! `pg_describe_object` and `pg_identify_object`, which name the objects in `pg_depend` (PostgreSQL
//! manual, "Object Information and Addressing Functions"). An object that does not exist gives NULL.

use basalt_base::{SqlError, SqlResult, TableId, UserId};
use basalt_types::schema::{RelationKind, TableDef};
use basalt_types::{Datum, SqlType, quote_identifier};

use super::{RingFunctions, text_or_null};
use crate::pg_catalog::relations::{default_oid, rule_oid};
use crate::pg_catalog::types_and_functions::PLPGSQL;
use crate::pg_catalog::{operator_classes, schemas, triggers, visible_indexes};
use crate::virtual_table;

/// The ways to name one object.
#[derive(Default)]
struct Identity {
    /// The result of `pg_describe_object`.
    description: String,
    kind: &'static str,
    schema: Option<String>,
    /// The name, if it identifies the object within its schema.
    name: Option<String>,
    /// The text that identifies the object under any search path.
    qualified: String,
}

fn qualify(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_identifier(schema), quote_identifier(name))
}

impl Identity {
    /// Returns the identity of an object that is in no schema.
    fn global(kind: &'static str, name: &str) -> Identity {
        let (description, qualified) = (format!("{kind} {name}"), quote_identifier(name));
        Identity { description, kind, schema: None, name: Some(qualified.clone()), qualified }
    }

    /// Returns the identity of an object in `schema`, which the search path shows as `shown`.
    fn in_schema(kind: &'static str, schema: &str, name: &str, shown: &str) -> Identity {
        Identity {
            description: format!("{kind} {shown}"),
            kind,
            schema: Some(quote_identifier(schema)),
            name: Some(quote_identifier(name)),
            qualified: qualify(schema, name),
        }
    }

    /// Returns the identity of the constraint, trigger, policy or rule `name` of this relation.
    fn member(self, kind: &'static str, name: &str) -> Identity {
        Identity {
            description: format!(
                "{} {name} on {}",
                kind.trim_start_matches("table "),
                self.description
            ),
            kind,
            schema: self.schema.filter(|_| kind == "table constraint"),
            name: None,
            qualified: format!("{} on {}", quote_identifier(name), self.qualified),
        }
    }
}

impl RingFunctions<'_> {
    /// Evaluates one of these functions. Returns `None` for any other function.
    pub(super) fn evaluate_object_identity(
        &self,
        function: &str,
        args: &[Datum],
    ) -> Option<SqlResult<Datum>> {
        let [Datum::Oid(class), Datum::Oid(oid), Datum::Int4(column)] = args else { return None };
        let field: fn(Identity) -> Option<String> = match function {
            "pg_describe_object" => |of| Some(of.description),
            "pg_identify_object_type" => |of| Some(of.kind.to_owned()),
            "pg_identify_object_schema" => |of| of.schema,
            "pg_identify_object_name" => |of| of.name,
            "pg_identify_object_identity" => |of| Some(of.qualified),
            _ => return None,
        };
        Some(self.identify(*class, *oid, *column).map(|found| {
            let value = text_or_null(found.and_then(field));
            if function == "pg_describe_object" { value } else { virtual_table::array([value]) }
        }))
    }

    fn identify(&self, class: u32, oid: u32, column: i32) -> SqlResult<Option<Identity>> {
        let catalog = &self.ring.catalog;
        let mut tables = catalog.tables.iter();
        Ok(match virtual_table::by_oid(class).map_or("", |table| table.name) {
            "" if class == 0 && oid == 0 => None,
            "pg_class" if column == 0 => self.relation_identity(oid),
            "pg_class" => self.column_identity(oid, column),
            "pg_type" => self.type_identity(oid),
            "pg_proc" => self.function_identity(oid),
            "pg_namespace" => schemas(catalog)
                .find(|of| of.oid == oid)
                .map(|of| Identity::global("schema", of.name)),
            "pg_authid" => {
                catalog.users.get(UserId(oid)).map(|role| Identity::global("role", &role.name))
            }
            "pg_constraint" => tables
                .find_map(|table| {
                    let name = constraint_name(table, oid)?;
                    Some(self.relation_identity(table.id.0)?.member("table constraint", name))
                })
                .or_else(|| self.domain_constraint_identity(oid)),
            "pg_trigger" => {
                triggers::all(catalog).find(|(_, of)| of.oid == oid).and_then(|(table, trigger)| {
                    Some(self.relation_identity(table.id.0)?.member("trigger", &trigger.name))
                })
            }
            "pg_policy" => tables.find_map(|table| {
                let policy = table.security.policies.iter().find(|of| of.oid == oid)?;
                Some(self.relation_identity(table.id.0)?.member("policy", &policy.name))
            }),
            "pg_rewrite" => {
                tables.find(|view| view.query().is_some() && rule_oid(view) == oid).and_then(
                    |view| Some(self.relation_identity(view.id.0)?.member("rule", "_RETURN")),
                )
            }
            // The families in `pg_depend` belong to extensions, and have the OIDs of their classes.
            listing @ ("pg_opclass" | "pg_opfamily")
                if listing == "pg_opclass" || catalog.extension_of(oid).is_some() =>
            {
                operator_classes::name_and_method(oid).map(|(name, method)| {
                    let kind =
                        if listing == "pg_opclass" { "operator class" } else { "operator family" };
                    let description = format!("{kind} {name} for access method {method}");
                    let qualified = format!("{name} USING {method}");
                    Identity { description, kind, qualified, ..Identity::default() }
                })
            }
            "pg_language" if oid == PLPGSQL => Some(Identity::global("language", "plpgsql")),
            "pg_extension" => {
                let (name, _, built_in) = basalt_catalog::ddl::PLPGSQL;
                let installed = catalog.extensions.iter().find(|def| def.oid == oid);
                let installed = installed.map(|def| def.extension.name());
                let name = installed.or((oid == built_in).then_some(name));
                name.map(|name| Identity::global("extension", name))
            }
            "pg_attrdef" => tables.find_map(|table| self.default_identity(table, oid)),
            _ => {
                return Err(SqlError::unsupported(format_args!(
                    "describing an object of the catalog with OID {class}"
                )));
            }
        })
    }

    fn relation_identity(&self, oid: u32) -> Option<Identity> {
        let (catalog, (schema, name)) = (&self.ring.catalog, self.relation_name(oid)?);
        let kind = match catalog.by_id(TableId(oid)).map(|relation| &relation.kind) {
            Some(RelationKind::View(_)) => "view",
            Some(RelationKind::MaterializedView { .. }) => "materialized view",
            Some(RelationKind::Sequence(_)) => "sequence",
            Some(_) => "table",
            None if crate::pg_catalog::is_table(oid) => "table",
            None if virtual_table::by_oid(oid).is_some() => "view",
            None if catalog.types.iter().any(|def| def.relation_oid() == Some(oid)) => {
                "composite type"
            }
            None => "index",
        };
        Some(Identity::in_schema(kind, schema, name, &self.relation_display_name(oid)?))
    }

    fn column_identity(&self, oid: u32, number: i32) -> Option<Identity> {
        let (table, relation) =
            (self.ring.catalog.by_id(TableId(oid))?, self.relation_identity(oid)?);
        let column = table.columns.get(table.position_of_attnum(number)?)?;
        Some(Identity {
            description: format!("column {} of {}", column.name, relation.description),
            kind: if table.view().is_some() { "view column" } else { "table column" },
            qualified: format!("{}.{}", relation.qualified, quote_identifier(&column.name)),
            ..relation
        })
    }

    fn default_identity(&self, table: &TableDef, oid: u32) -> Option<Identity> {
        let position = (0..table.columns.len()).find(|at| default_oid(table, *at) == oid)?;
        let column = self.column_identity(table.id.0, table.attnum(position as u16).into())?;
        let description = format!("default value for {}", column.description);
        Some(Identity {
            description,
            kind: "default value",
            qualified: format!("for {}", column.qualified),
            ..Identity::default()
        })
    }

    fn type_identity(&self, oid: u32) -> Option<Identity> {
        if let Some(ty) = SqlType::from_oid(oid).map(SqlType::info) {
            let identity = Identity::in_schema("type", "pg_catalog", ty.name, ty.sql_name);
            return Some(Identity { qualified: ty.sql_name.to_owned(), ..identity });
        }
        let (schema, name, is_array) = self.user_type_parts(oid)?;
        let name = if is_array { format!("_{name}") } else { name.to_owned() };
        let identity = Identity::in_schema("type", schema, &name, &self.type_display_name(oid)?);
        let qualified = RingFunctions::for_names(self.ring, &[]).type_display_name(oid)?;
        Some(Identity { qualified, ..identity })
    }

    fn function_identity(&self, oid: u32) -> Option<Identity> {
        let def = self.ring.catalog.functions.by_oid(oid)?;
        Some(Identity {
            description: format!("function {}", self.function_signature(oid)?),
            kind: def.noun(),
            schema: Some(quote_identifier(&def.schema)),
            name: None,
            qualified: RingFunctions::for_names(self.ring, &[]).function_signature(oid)?,
        })
    }

    fn domain_constraint_identity(&self, oid: u32) -> Option<Identity> {
        self.ring.catalog.types.iter().find_map(|def| {
            let name = &def.domain()?.checks.iter().find(|check| check.id.0 == oid)?.name;
            let member = self.type_identity(def.oid())?.member("table constraint", name);
            Some(Identity {
                description: format!("constraint {name}"),
                kind: "domain constraint",
                ..member
            })
        })
    }
}

fn constraint_name(table: &TableDef, oid: u32) -> Option<&str> {
    let keys = visible_indexes(table)
        .into_iter()
        .filter(|index| index.is_constraint)
        .map(|index| (index.oid, index.name));
    let checks = table.constraints.checks.iter().map(|check| (check.id.0, check.name.as_str()));
    let references = table.constraints.foreign_keys.iter().map(|key| (key.id.0, key.name.as_str()));
    keys.chain(checks).chain(references).find(|(known, _)| *known == oid).map(|(_, name)| name)
}
