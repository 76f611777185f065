//! `pg_describe_object` and `pg_identify_object`, which name the objects in `pg_depend` (PostgreSQL
//! manual, "Object Information and Addressing Functions"). An object that does not exist gives
//! NULL.

use basalt_base::{SqlError, SqlResult, TableId, UserId};
use basalt_catalog::access::DefaultAcl;
use basalt_types::schema::{RelationKind, TableDef, TableRef};
use basalt_types::user_type::TypeKind;
use basalt_types::{Datum, SqlType, quote_identifier};

use super::function_deparse::{aggregate, function_name};
use super::{RingFunctions, text_or_null};
use crate::pg_catalog::acl::{default_acl_objects, default_acls};
use crate::pg_catalog::dependencies::Address;
use crate::pg_catalog::extensions::PG_TS_DICT;
use crate::pg_catalog::relations::{default_oid, rule_oid};
use crate::pg_catalog::types_and_functions::{PLPGSQL, built_in_argument_oids};
use crate::pg_catalog::{operator_classes, schemas, visible_indexes};
use crate::virtual_table;

/// The ways to name one object.
#[derive(Default)]
pub(in crate::pg_catalog) struct Identity {
    /// The result of `pg_describe_object`.
    description: String,
    pub kind: &'static str,
    /// The schema of the object, or of the relation that it belongs to.
    pub schema: Option<String>,
    /// Whether the object has no schema of its own, because it is a trigger, for example.
    pub is_attached: bool,
    /// The name, if it identifies the object within its schema.
    pub name: Option<String>,
    /// The text that identifies the object under any search path.
    pub qualified: String,
    /// The names and arguments by which `pg_get_object_address` finds the object in PostgreSQL.
    pub address: Vec<String>,
    pub arguments: Vec<String>,
}

fn qualify(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_identifier(schema), quote_identifier(name))
}

impl Identity {
    /// Returns the identity of an object that is in no schema.
    fn global(kind: &'static str, name: &str) -> Identity {
        Identity {
            description: format!("{kind} {name}"),
            kind,
            name: Some(name.to_owned()),
            qualified: quote_identifier(name),
            address: vec![name.to_owned()],
            ..Identity::default()
        }
    }

    /// Returns the identity of an object in `schema`, which the search path shows as `shown`.
    fn in_schema(kind: &'static str, schema: &str, name: &str, shown: &str) -> Identity {
        Identity {
            description: format!("{kind} {shown}"),
            schema: Some(schema.to_owned()),
            qualified: qualify(schema, name),
            address: vec![schema.to_owned(), name.to_owned()],
            ..Identity::global(kind, name)
        }
    }

    /// Returns the identity of the constraint, trigger, policy or rule `name` of this relation.
    fn member(mut self, kind: &'static str, name: &str) -> Identity {
        self.address.push(name.to_owned());
        Identity {
            description: format!(
                "{} {name} on {}",
                kind.trim_start_matches("table "),
                self.description
            ),
            kind,
            is_attached: kind != "table constraint",
            name: None,
            qualified: format!("{} on {}", quote_identifier(name), self.qualified),
            ..self
        }
    }

    /// Returns the identity of this table's or schema's entry in `publication`.
    fn published(self, kind: &'static str, publication: &str) -> Identity {
        Identity {
            description: format!(
                "publication of {} in publication {publication}",
                self.description
            ),
            kind,
            qualified: format!("{} in publication {publication}", self.qualified),
            address: self.address,
            arguments: vec![publication.to_owned()],
            ..Identity::default()
        }
    }

    /// Returns the schema in the object's own row of the catalog, if it has one.
    pub fn own_schema(&self) -> Option<&str> {
        self.schema.as_deref().filter(|_| !self.is_attached)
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
            "pg_identify_object_schema" => |of| of.own_schema().map(quote_identifier),
            "pg_identify_object_name" => |of| of.name.as_deref().map(quote_identifier),
            "pg_identify_object_identity" => |of| Some(of.qualified),
            _ => return None,
        };
        let address = Address { class: *class, oid: *oid, column: *column };
        Some(self.identify(address, None).map(|found| {
            let value = text_or_null(found.and_then(field));
            if function == "pg_describe_object" { value } else { virtual_table::array([value]) }
        }))
    }

    /// Returns the identity of the object at `address`, or `None` if it does not exist. A part of a
    /// relation is looked for in `owner` first.
    pub(in crate::pg_catalog) fn identify(
        &self,
        Address { class, oid, column }: Address,
        owner: Option<&TableRef>,
    ) -> SqlResult<Option<Identity>> {
        let catalog = &self.ring.catalog;
        let mut tables = owner.into_iter().chain(catalog.tables.iter());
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
                    let (_, name) = constraints_of(table).find(|(known, _)| *known == oid)?;
                    Some(self.relation_identity(table.id.0)?.member("table constraint", name))
                })
                .or_else(|| self.domain_constraint_identity(oid)),
            "pg_trigger" => tables.find_map(|table| {
                let trigger = table.constraints.triggers.iter().find(|of| of.oid == oid)?;
                Some(self.relation_identity(table.id.0)?.member("trigger", &trigger.name))
            }),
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
            listing => return self.identify_other(listing, class, oid),
        })
    }

    /// Continues [`RingFunctions::identify`] for the catalog `class`, whose name is `listing`.
    fn identify_other(&self, listing: &str, class: u32, oid: u32) -> SqlResult<Option<Identity>> {
        let catalog = &self.ring.catalog;
        let mut publications = catalog.replication.publications.values();
        Ok(match listing {
            "pg_collation" if oid >= TableId::FIRST_USER.0 => {
                catalog.types.by_oid(oid).map(|def| {
                    let (schema, name) = (&def.schema, def.name());
                    let is_visible = self.collation_is_visible(oid);
                    let shown =
                        if is_visible { quote_identifier(name) } else { qualify(schema, name) };
                    Identity::in_schema("collation", schema, name, &shown)
                })
            }
            "pg_event_trigger" => {
                let found = catalog.event_triggers.iter().find(|def| def.oid == oid);
                found.map(|def| Identity::global("event trigger", &def.name))
            }
            "pg_subscription" => {
                let found = catalog.replication.subscriptions.get(&oid);
                found.map(|def| Identity::global("subscription", &def.name))
            }
            "pg_publication" => {
                let found = catalog.replication.publications.get(&oid);
                found.map(|def| Identity::global("publication", &def.name))
            }
            "pg_publication_rel" => publications.find_map(|def| {
                let (table, _) = def.tables.iter().find(|(_, entry)| entry.oid == oid)?;
                Some(self.relation_identity(table.0)?.published("publication relation", &def.name))
            }),
            "pg_publication_namespace" => publications.find_map(|def| {
                let (schema, _) = def.schemas.iter().find(|(_, entry)| **entry == oid)?;
                let schema = Identity::global("schema", &catalog.namespaces.by_id(*schema)?.name);
                Some(schema.published("publication namespace", &def.name))
            }),
            "pg_default_acl" => {
                let found = default_acls(catalog).find(|(known, ..)| *known == oid);
                found.map(|(_, scope, _)| self.default_acl_identity(scope))
            }
            // The only dictionary of an extension is `unaccent`, which has the extension's name.
            _ if class == PG_TS_DICT && catalog.extension_of(oid).is_some() => {
                catalog.extension_of(oid).map(|def| {
                    let (schema, name) = (def.schema.as_str(), def.extension.name());
                    let is_visible = self.effective_search_path().any(|listed| listed == schema);
                    let shown = if is_visible { name.to_owned() } else { qualify(schema, name) };
                    Identity::in_schema("text search dictionary", schema, name, &shown)
                })
            }
            _ => {
                return Err(SqlError::unsupported(format_args!(
                    "describing an object of the catalog with OID {class}"
                )));
            }
        })
    }

    fn default_acl_identity(&self, scope: DefaultAcl) -> Identity {
        let catalog = &self.ring.catalog;
        let role = catalog.users.name(scope.creator);
        let schema = scope.schema.and_then(|id| catalog.namespaces.by_id(id));
        let schema = schema.map(|schema| schema.name.as_str());
        let place = schema.map(|name| format!(" in schema {}", quote_identifier(name)));
        let (place, noun) = (place.unwrap_or_default(), scope.kind.noun());
        let (objects, letter) = default_acl_objects(scope.kind);
        Identity {
            description: format!(
                "default privileges on new {noun}s belonging to role {role}{place}"
            ),
            kind: "default acl",
            qualified: format!("for role {}{place} on {objects}", quote_identifier(role)),
            address: [role].into_iter().chain(schema).map(str::to_owned).collect(),
            arguments: vec![letter.to_string()],
            ..Identity::default()
        }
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
        let (catalog, mut relation) = (&self.ring.catalog, self.relation_identity(oid)?);
        let name = match catalog.by_id(TableId(oid)) {
            Some(table) => &table.columns.get(table.position_of_attnum(number)?)?.name,
            None => catalog.types.iter().find_map(|def| match &def.kind {
                TypeKind::Composite(row) if row.relation_oid == oid => {
                    Some(&row.fields[row.position(u32::try_from(number).ok()?)?].name)
                }
                _ => None,
            })?,
        };
        relation.address.push(name.clone());
        Some(Identity {
            description: format!("column {name} of {}", relation.description),
            kind: match relation.kind {
                "view" => "view column",
                "materialized view" => "materialized view column",
                "composite type" => "composite type column",
                _ => "table column",
            },
            qualified: format!("{}.{}", relation.qualified, quote_identifier(name)),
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
            is_attached: true,
            name: None,
            qualified: format!("for {}", column.qualified),
            ..column
        })
    }

    fn type_identity(&self, oid: u32) -> Option<Identity> {
        if let Some(ty) = SqlType::from_oid(oid) {
            let identity = Identity::in_schema("type", "pg_catalog", &ty.name(), &ty.sql_name());
            return Some(Identity { qualified: ty.sql_name().into_owned(), ..identity });
        }
        let (schema, name, is_array) = self.user_type_parts(oid)?;
        let name = if is_array { format!("_{name}") } else { name.to_owned() };
        let identity = Identity::in_schema("type", schema, &name, &self.type_display_name(oid)?);
        let qualified = RingFunctions::for_names(self.ring, &[]).type_display_name(oid)?;
        Some(Identity { address: vec![qualified.clone()], qualified, ..identity })
    }

    /// Returns the name of a type with its schema, unless the SQL standard has keywords for it.
    fn qualified_type(&self, oid: u32) -> Option<String> {
        use SqlType::{Bit, Char, Interval, Numeric};
        let Some(ty) = SqlType::from_oid(oid).filter(|ty| ty.extension().is_none()) else {
            return RingFunctions::for_names(self.ring, &[]).type_name(oid);
        };
        let base = ty.element().filter(|_| !ty.is_vector()).unwrap_or(ty);
        let has_keywords = matches!(base, Bit | Interval | Numeric)
            || base != Char && base.name() != base.sql_name();
        Some(format!("{}{}", if has_keywords { "" } else { "pg_catalog." }, ty.sql_name()))
    }

    fn function_identity(&self, oid: u32) -> Option<Identity> {
        let (named, types) = if let Some(def) = self.ring.catalog.functions.by_oid(oid) {
            let kind = if def.aggregate.is_some() { "aggregate" } else { def.noun() };
            let types = Vec::from_iter(def.inputs().map(|input| input.type_oid()));
            (Identity::in_schema(kind, &def.schema, &def.name, ""), types)
        } else {
            let kind = if aggregate(oid).is_some() { "aggregate" } else { "function" };
            let (schema, name) = (self.built_in_schema(oid)?, function_name(oid)?);
            (Identity::in_schema(kind, schema, &name, ""), built_in_argument_oids(oid)?)
        };
        let arguments = types.into_iter().map(|ty| self.qualified_type(ty));
        let arguments: Vec<String> = arguments.collect::<Option<_>>()?;
        Some(Identity {
            description: format!("function {}", self.function_signature(oid)?),
            name: None,
            qualified: format!("{}({})", named.qualified, arguments.join(",")),
            arguments,
            ..named
        })
    }

    fn domain_constraint_identity(&self, oid: u32) -> Option<Identity> {
        self.ring.catalog.types.iter().find_map(|def| {
            let name = &def.domain()?.own_checks().iter().find(|check| check.id.0 == oid)?.name;
            let mut member = self.type_identity(def.oid())?.member("table constraint", name);
            let arguments = member.address.split_off(1);
            Some(Identity {
                description: format!("constraint {name}"),
                kind: "domain constraint",
                arguments,
                ..member
            })
        })
    }
}

/// Iterates over the OIDs and names of the constraints of `table`.
pub(in crate::pg_catalog) fn constraints_of(table: &TableDef) -> impl Iterator<Item = (u32, &str)> {
    let keys = visible_indexes(table)
        .into_iter()
        .filter(|index| index.is_constraint)
        .map(|index| (index.oid, index.name));
    let checks = table.constraints.checks.iter().map(|check| (check.id.0, check.name.as_str()));
    let references = table.constraints.foreign_keys.iter().map(|key| (key.id.0, key.name.as_str()));
    let triggers = table.constraints.triggers.iter().filter(|def| def.constraint.is_some());
    keys.chain(checks).chain(references).chain(triggers.map(|def| (def.oid, def.name.as_str())))
}
