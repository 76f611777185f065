//! Catalog definitions of user-defined SQL functions.

use basalt_base::ids::{CatalogVersion, UserId};
use basalt_base::{wire_struct, wire_tags};

use super::stored_name::type_name;
use super::typmod::format_type;
use super::{quote_identifier, quote_literal};
use crate::sql_type::SqlType;

/// A user-defined SQL function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionDef {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub owner: UserId,
    /// The catalog version in which the function was last modified.
    pub version: CatalogVersion,
    pub parameters: Vec<Parameter>,
    pub returns: FunctionReturn,
    pub volatility: FunctionVolatility,
    /// Whether the function is `STRICT`: a NULL argument yields NULL, or no rows, without running
    /// the body.
    pub is_strict: bool,
    pub body: FunctionBody,
    /// The SQL text of the body, which refers to arguments by name or as `$1`, `$2` and so on.
    pub query: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// The parameter name, or an empty string if it is unnamed.
    pub name: String,
    pub ty: SqlType,
    /// The SQL text of the default expression.
    pub default: Option<String>,
}

/// The `RETURNS` clause of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionReturn {
    /// Whether the function returns a set (`SETOF` or `TABLE`).
    pub is_set: bool,
    /// The result type, or `None` if the function returns rows.
    pub ty: Option<SqlType>,
    /// The column names and types, if the function returns rows.
    pub columns: Vec<(String, SqlType)>,
    /// The stored reference to the relation whose row type the function returns, if any.
    pub relation: Option<String>,
}

/// The volatility category of a function (PostgreSQL manual, "Function Volatility Categories").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionVolatility {
    Immutable,
    Stable,
    Volatile,
}

/// The syntax in which the function body was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionBody {
    /// A string literal: `AS '…'`.
    Text,
    /// A single SQL-standard expression: `RETURN …`.
    Return,
    /// An SQL-standard block: `BEGIN ATOMIC … END`.
    Atomic,
}

/// The level of detail in a formatted parameter list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArgumentStyle {
    /// Types only.
    TypesOnly,
    /// Names and types.
    Identity,
    /// Names, types and defaults.
    Full,
}

impl FunctionDef {
    /// Returns the number of leading parameters without a default, which every call must supply.
    pub fn required_arguments(&self) -> usize {
        self.parameters.iter().take_while(|parameter| parameter.default.is_none()).count()
    }

    pub fn types(&self) -> Vec<SqlType> {
        self.parameters.iter().map(|parameter| parameter.ty).collect()
    }

    /// Returns the types of the parameters and of the result.
    pub fn signature_types(&self) -> impl Iterator<Item = SqlType> {
        let columns = self.returns.columns.iter().map(|(_, ty)| *ty);
        self.parameters.iter().map(|parameter| parameter.ty).chain(self.returns.ty).chain(columns)
    }

    /// Returns the signature for use in messages, such as `f(integer,text)`.
    pub fn signature(&self) -> String {
        format!("{}({})", self.name, self.arguments(ArgumentStyle::TypesOnly).replace(", ", ","))
    }

    /// Formats the parameter list as SQL. Unless only types are shown, user-defined objects appear
    /// as [stored references](crate::stored_name), as they do in the other SQL texts below.
    pub fn arguments(&self, style: ArgumentStyle) -> String {
        let shown = self.parameters.iter().map(|Parameter { name, ty, default }| {
            let mut text = String::new();
            if style != ArgumentStyle::TypesOnly && !name.is_empty() {
                text = format!("{} ", quote_identifier(name));
            }
            text += &match style {
                ArgumentStyle::TypesOnly => format_type(*ty, -1),
                ArgumentStyle::Identity | ArgumentStyle::Full => type_name(*ty, -1),
            };
            match default {
                Some(default) if style == ArgumentStyle::Full => {
                    format!("{text} DEFAULT {default}")
                }
                _ => text,
            }
        });
        shown.collect::<Vec<String>>().join(", ")
    }

    /// Formats the result type as it appears after `RETURNS`.
    pub fn result(&self) -> String {
        let FunctionReturn { is_set, ty, columns, relation } = &self.returns;
        let set = if *is_set { "SETOF " } else { "" };
        match (ty, relation) {
            (Some(ty), _) => format!("{set}{}", type_name(*ty, -1)),
            (None, Some(relation)) => format!("{set}{relation}"),
            (None, None) => {
                let column = |(name, ty): &(String, SqlType)| {
                    format!("{} {}", quote_identifier(name), type_name(*ty, -1))
                };
                format!("TABLE({})", columns.iter().map(column).collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Returns the `CREATE OR REPLACE FUNCTION` statement that defines the function.
    pub fn definition(&self) -> String {
        let mut properties = String::new();
        match self.volatility {
            FunctionVolatility::Immutable => properties += " IMMUTABLE",
            FunctionVolatility::Stable => properties += " STABLE",
            FunctionVolatility::Volatile => {}
        }
        if self.is_strict {
            properties += " STRICT";
        }
        if !properties.is_empty() {
            properties += "\n";
        }
        let body = match self.body {
            FunctionBody::Text if self.query.contains("$function$") => {
                format!("AS {}", quote_literal(&self.query))
            }
            FunctionBody::Text => format!("AS $function${}$function$", self.query),
            FunctionBody::Return | FunctionBody::Atomic => self.sql_body().unwrap_or_default(),
        };
        format!(
            "CREATE OR REPLACE FUNCTION {}.{}({})\n RETURNS {}\n LANGUAGE sql\n{properties}{body}\n",
            quote_identifier(&self.schema),
            quote_identifier(&self.name),
            self.arguments(ArgumentStyle::Full),
            self.result(),
        )
    }

    /// Formats an SQL-standard body (`RETURN` or `BEGIN ATOMIC`). Returns `None` if the body is a
    /// string literal.
    pub fn sql_body(&self) -> Option<String> {
        match self.body {
            FunctionBody::Text => None,
            FunctionBody::Return => {
                let expression = self.query.strip_prefix("SELECT ").unwrap_or(&self.query);
                Some(format!("RETURN {expression}"))
            }
            FunctionBody::Atomic => {
                // A trailing `--` comment would otherwise swallow the semicolon.
                let end = if self.query.contains("--") { "\n" } else { "" };
                Some(format!("BEGIN ATOMIC\n {}{end};\nEND", self.query))
            }
        }
    }
}

wire_tags!(FunctionVolatility { Immutable = 0, Stable = 1, Volatile = 2 });
wire_tags!(FunctionBody { Text = 0, Return = 1, Atomic = 2 });
wire_struct!(Parameter { name, ty, default });
wire_struct!(FunctionReturn { is_set, ty, columns, relation });

wire_struct!(FunctionDef {
    oid,
    schema,
    name,
    owner,
    version,
    parameters,
    returns,
    volatility,
    is_strict,
    body,
    query,
});
