//! Functions that users write in SQL, as the catalog keeps them.

use basalt_base::ids::{CatalogVersion, UserId};
use basalt_base::{wire_struct, wire_tags};

use super::types::SqlType;
use super::typmod::format_type;
use super::{quote_identifier, quote_literal};

/// A function of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionDef {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub owner: UserId,
    /// The catalog version that last changed it.
    pub version: CatalogVersion,
    pub parameters: Vec<Parameter>,
    pub returns: Returns,
    pub volatility: FunctionVolatility,
    /// NULL for any argument gives NULL, or no rows.
    pub is_strict: bool,
    pub body: FunctionBody,
    /// The query, with the arguments as `$1`… or by their names.
    pub query: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// Empty for one without a name.
    pub name: String,
    pub ty: SqlType,
    /// SQL text.
    pub default: Option<String>,
}

/// What a function gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Returns {
    /// Any number of rows.
    pub is_set: bool,
    /// Its type, where it gives values.
    pub ty: Option<SqlType>,
    /// Names and types of the columns, where it gives rows.
    pub columns: Vec<(String, SqlType)>,
    /// The relation whose rows it gives, as SQL writes its name.
    pub relation: Option<String>,
}

/// Whether the function may give something else for the same arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionVolatility {
    Immutable,
    Stable,
    Volatile,
}

/// How the query was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionBody {
    /// `AS '…'`
    Text,
    /// `RETURN …`
    Return,
    /// `BEGIN ATOMIC … END`
    Atomic,
}

impl FunctionDef {
    /// Whether a call may leave this parameter and those behind it out.
    pub fn required(&self) -> usize {
        self.parameters.iter().take_while(|parameter| parameter.default.is_none()).count()
    }

    pub fn types(&self) -> Vec<SqlType> {
        self.parameters.iter().map(|parameter| parameter.ty).collect()
    }

    /// `f(integer, text)`, as messages name it.
    pub fn signature(&self) -> String {
        format!("{}({})", self.name, self.arguments(false, false).replace(", ", ","))
    }

    /// The parameters as SQL declares them.
    pub fn arguments(&self, names: bool, defaults: bool) -> String {
        let shown = self.parameters.iter().map(|Parameter { name, ty, default }| {
            let mut text = String::new();
            if names && !name.is_empty() {
                text = format!("{} ", quote_identifier(name));
            }
            text += &format_type(*ty, -1);
            match default {
                Some(default) if defaults => format!("{text} DEFAULT {default}"),
                _ => text,
            }
        });
        shown.collect::<Vec<String>>().join(", ")
    }

    /// What stands behind `RETURNS`.
    pub fn result(&self) -> String {
        let Returns { is_set, ty, columns, relation } = &self.returns;
        let set = if *is_set { "SETOF " } else { "" };
        match (ty, relation) {
            (Some(ty), _) => format!("{set}{}", format_type(*ty, -1)),
            (None, Some(relation)) => format!("{set}{relation}"),
            (None, None) => {
                let column = |(name, ty): &(String, SqlType)| {
                    format!("{} {}", quote_identifier(name), format_type(*ty, -1))
                };
                format!("TABLE({})", columns.iter().map(column).collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// The statement that makes it.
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
            self.arguments(true, true),
            self.result(),
        )
    }

    /// A body that is no string.
    pub fn sql_body(&self) -> Option<String> {
        match self.body {
            FunctionBody::Text => None,
            FunctionBody::Return => {
                let expression = self.query.strip_prefix("SELECT ").unwrap_or(&self.query);
                Some(format!("RETURN {expression}"))
            }
            FunctionBody::Atomic => Some(format!("BEGIN ATOMIC\n {};\nEND", self.query)),
        }
    }
}

wire_tags!(FunctionVolatility { Immutable = 0, Stable = 1, Volatile = 2 });
wire_tags!(FunctionBody { Text = 0, Return = 1, Atomic = 2 });
wire_struct!(Parameter { name, ty, default });
wire_struct!(Returns { is_set, ty, columns, relation });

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
