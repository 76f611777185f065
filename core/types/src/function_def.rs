//! Catalog definitions of user-defined functions, procedures and aggregates.

use basalt_base::ids::{CatalogVersion, UserId};
use basalt_base::{wire_struct, wire_tags};

use super::stored_name::{reference, type_name};
use super::typmod::format_type;
use super::user_type::DomainDef;
use super::{quote_identifier, quote_literal};
use crate::sql_type::SqlType;
use crate::stored_tree::StoredTree;

/// A user-defined function, procedure or aggregate.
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
    /// The SQL text of the body, which refers to arguments by name or as `$1`, `$2` and so on. In
    /// the catalog, it is empty for an SQL-standard body. A caller gets a copy with the text of
    /// `tree`.
    pub query: String,
    /// The SQL-standard body, or `None` for any other.
    pub tree: Option<StoredTree>,
    /// Whether the routine is a procedure, which runs only through `CALL`. Its result consists of
    /// its output parameters, and `returns` lists them as columns.
    pub is_procedure: bool,
    /// The value of a procedure's [`ROUTE_BY`] setting, such as `account(id)`.
    pub route_by: Option<String>,
    /// Whether the routine runs with the privileges of its owner instead of its caller.
    pub is_security_definer: bool,
    /// The `SET` clauses, which apply while the routine runs.
    pub settings: Vec<RoutineSetting>,
    pub hints: PlannerHints,
    /// The support functions of an aggregate, which has no body. `None` for any other routine.
    pub aggregate: Option<AggregateDef>,
    /// The meaning of an operator or cast, which has no body. `None` for any other routine.
    pub alias: Option<Alias>,
}

/// A user-defined operator or cast, which is another way to call a function. It is stored as a
/// routine, so that it has an owner and dependencies like one. Its two parameters are the operands,
/// or the source and the target of the cast.
///
/// A text search configuration is stored in the same way. It has no parameters and no function, and
/// its `query` is the text of its [mapping](FunctionDef::search_mapping).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alias {
    pub kind: AliasKind,
    /// The OID of a built-in or user-defined function, or `None` for a cast through text.
    pub function: Option<u32>,
}

/// The syntax that invokes an [`Alias`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AliasKind {
    Operator,
    ImplicitCast,
    AssignmentCast,
    ExplicitCast,
    SearchConfiguration,
}

/// The way in which an aggregate computes its result (PostgreSQL manual, "User-Defined
/// Aggregates"). Each function is the OID of a built-in or a user-defined one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AggregateDef {
    /// The function that computes the next state from the state and the inputs of a row.
    pub transition: u32,
    pub state: SqlType,
    /// The text form of the first state, or `None` for NULL.
    pub initial: Option<String>,
    /// The function that computes the result from the last state, unless that state is the result.
    pub finalizer: Option<u32>,
    /// Whether the final function also takes a NULL for each input (`FINALFUNC_EXTRA`).
    pub has_extra_arguments: bool,
    /// The function that merges two states. It is only kept for dumps.
    pub combiner: Option<u32>,
}

impl AggregateDef {
    /// Returns the OIDs of the support functions.
    pub fn functions(&self) -> impl Iterator<Item = u32> {
        [self.transition].into_iter().chain(self.finalizer).chain(self.combiner)
    }
}

/// The domain of a parameter or result, whose declared type is the domain's base type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainRef {
    pub oid: u32,
    /// The domain's current name.
    pub name: String,
    /// The type modifier of the base type.
    pub typmod: i32,
    /// `oid`, or the OID of the domain's array type if that is the declared type.
    pub type_oid: u32,
}

impl DomainRef {
    pub fn new(def: &DomainDef) -> DomainRef {
        let DomainDef { oid, typmod, .. } = *def;
        DomainRef { oid, name: def.name.clone(), typmod, type_oid: def.type_oid() }
    }

    /// Returns the declared type as stored text.
    pub fn type_name(&self) -> String {
        reference(self.oid, &self.name) + self.suffix()
    }

    /// Returns the declared type as messages name it.
    pub fn display_name(&self) -> String {
        quote_identifier(&self.name) + self.suffix()
    }

    fn suffix(&self) -> &'static str {
        if self.type_oid == self.oid { "" } else { "[]" }
    }
}

/// Formats `ty`, or its `domain` if it has one, as stored text.
fn declared_type_name(ty: SqlType, domain: Option<&DomainRef>) -> String {
    domain.map_or_else(|| type_name(ty, -1), DomainRef::type_name)
}

/// The declarations of a function that only PostgreSQL's planner uses. They are kept for dumps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlannerHints {
    /// The number after `COST`, if declared.
    pub cost: Option<String>,
    /// The number after `ROWS`, if declared.
    pub rows: Option<String>,
    pub parallel: ParallelSafety,
    pub is_leakproof: bool,
}

/// The value of a function's `PARALLEL` clause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ParallelSafety {
    #[default]
    Unsafe,
    Restricted,
    Safe,
}

/// A setting with the list of values that `SET` assigns to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutineSetting {
    pub name: String,
    pub values: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// The parameter name, or an empty string if it is unnamed.
    pub name: String,
    pub ty: SqlType,
    pub default: Option<StoredTree>,
    pub mode: ParameterMode,
    pub domain: Option<DomainRef>,
}

impl Parameter {
    /// Returns the OID of the declared type, which may be a domain.
    pub fn type_oid(&self) -> u32 {
        self.domain.as_ref().map_or(self.ty.info().oid, |domain| domain.type_oid)
    }
}

/// The direction in which a parameter is passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterMode {
    In,
    Out,
    InOut,
    /// An input array whose elements are passed as separate arguments.
    Variadic,
}

impl ParameterMode {
    pub fn is_output(self) -> bool {
        matches!(self, ParameterMode::Out | ParameterMode::InOut)
    }

    pub fn keyword(self) -> &'static str {
        match self {
            ParameterMode::In => "IN",
            ParameterMode::Out => "OUT",
            ParameterMode::InOut => "INOUT",
            ParameterMode::Variadic => "VARIADIC",
        }
    }
}

/// The setting of a procedure that names a table and the arguments that form its distribution key.
pub const ROUTE_BY: &str = "basalt.route_by";

/// The `RETURNS` clause of a function.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FunctionReturn {
    /// Whether the function returns a set (`SETOF` or `TABLE`).
    pub is_set: bool,
    /// The result type, or `None` if the function returns rows.
    pub ty: Option<SqlType>,
    /// The column names and types, if the function returns rows.
    pub columns: Vec<(String, SqlType)>,
    /// The stored reference to the relation whose row type the function returns, if any.
    pub relation: Option<String>,
    /// The domain of `ty`, or of each of the `columns`. Missing entries stand for base types.
    pub domains: Vec<Option<DomainRef>>,
}

impl FunctionReturn {
    /// Returns the domain of the result column `at`. A single value is column 0.
    pub fn domain(&self, at: usize) -> Option<&DomainRef> {
        self.domains.get(at)?.as_ref()
    }

    /// Returns the domain of the result if it is a single value, and has one.
    pub fn value_domain(&self) -> Option<&DomainRef> {
        self.domain(0).filter(|_| self.columns.len() <= 1)
    }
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
    /// `LANGUAGE plugin`. The query is the name under which the plugin registers the procedure.
    Plugin,
    /// `LANGUAGE plpgsql`.
    Plpgsql,
}

/// The level of detail in a formatted parameter list.
#[derive(Clone, Copy)]
pub enum ArgumentStyle<'a> {
    /// Types only.
    TypesOnly,
    /// Names and types.
    Identity,
    /// Names, types and defaults, which the function prints.
    Full(&'a dyn Fn(&StoredTree) -> String),
}

impl FunctionDef {
    /// Returns the procedure that stands for a `DO` block. It has no OID.
    pub fn inline_block(body: String) -> FunctionDef {
        FunctionDef {
            oid: 0,
            schema: String::new(),
            name: "inline_code_block".into(),
            owner: UserId(0),
            version: CatalogVersion(0),
            parameters: Vec::new(),
            returns: FunctionReturn::default(),
            volatility: FunctionVolatility::Volatile,
            is_strict: false,
            body: FunctionBody::Plpgsql,
            query: body,
            tree: None,
            is_procedure: true,
            route_by: None,
            is_security_definer: false,
            settings: Vec::new(),
            hints: PlannerHints::default(),
            aggregate: None,
            alias: None,
        }
    }

    /// Returns the parameters for which a call has arguments. Unlike a function, a procedure is
    /// called with arguments for its output parameters.
    pub fn call_parameters(&self) -> Vec<&Parameter> {
        if self.is_procedure { self.parameters.iter().collect() } else { self.inputs().collect() }
    }

    pub fn has_output_parameters(&self) -> bool {
        self.parameters.iter().any(|parameter| parameter.mode.is_output())
    }

    /// Returns the columns of `RETURNS TABLE`, or none if the result is declared in another way.
    pub fn table_columns(&self) -> &[(String, SqlType)] {
        let is_table = self.returns.relation.is_none() && !self.has_output_parameters();
        if is_table { &self.returns.columns } else { &[] }
    }

    pub fn is_trigger(&self) -> bool {
        self.returns.ty == Some(SqlType::Trigger)
    }

    pub fn is_event_trigger(&self) -> bool {
        self.returns.ty == Some(SqlType::EventTrigger)
    }

    /// Returns the name of the routine's language.
    pub fn language(&self) -> &'static str {
        match self.body {
            _ if self.aggregate.is_some() => "internal",
            FunctionBody::Plugin => "plugin",
            FunctionBody::Plpgsql => "plpgsql",
            FunctionBody::Text | FunctionBody::Return | FunctionBody::Atomic => "sql",
        }
    }

    pub fn types(&self) -> Vec<SqlType> {
        self.inputs().map(|parameter| parameter.ty).collect()
    }

    /// Returns the parameters through which values are passed in.
    pub fn inputs(&self) -> impl Iterator<Item = &Parameter> {
        self.parameters.iter().filter(|parameter| parameter.mode != ParameterMode::Out)
    }

    pub fn is_cast(&self) -> bool {
        self.alias.is_some() && !self.is_operator() && !self.is_search_configuration()
    }

    pub fn is_operator(&self) -> bool {
        self.alias.is_some_and(|alias| alias.kind == AliasKind::Operator)
    }

    pub fn is_search_configuration(&self) -> bool {
        self.alias.is_some_and(|alias| alias.kind == AliasKind::SearchConfiguration)
    }

    /// Returns the mapping of a text search configuration, or `None` for any other routine.
    pub fn search_mapping(&self) -> Option<crate::text_search::Mapping> {
        crate::text_search::Mapping::from_text(&self.query)
            .filter(|_| self.is_search_configuration())
    }

    /// Returns the kind of the routine for messages, such as `procedure` or `cast`.
    pub fn noun(&self) -> &'static str {
        match self.alias {
            Some(_) if self.is_cast() => "cast",
            Some(_) if self.is_search_configuration() => "text search configuration",
            Some(_) => "operator",
            None if self.is_procedure => "procedure",
            None => "function",
        }
    }

    /// Returns the routine as a message about dependencies names it, such as `function f(integer)`.
    pub fn description(&self) -> String {
        match self.alias {
            Some(_) if self.is_cast() => {
                format!(
                    "cast from {}",
                    self.arguments(ArgumentStyle::TypesOnly).replace(", ", " to ")
                )
            }
            Some(_) if self.is_search_configuration() => format!("{} {}", self.noun(), self.name),
            Some(_) => format!("operator {}", self.signature()),
            None => format!("function {}", self.signature()),
        }
    }

    /// Iterates over the OIDs of the functions that an aggregate, operator or cast calls.
    pub fn support_functions(&self) -> impl Iterator<Item = u32> {
        let aliased = self.alias.and_then(|alias| alias.function);
        self.aggregate.iter().flat_map(AggregateDef::functions).chain(aliased)
    }

    /// Iterates over the defaults of the parameters and the SQL-standard body.
    pub fn trees(&self) -> impl Iterator<Item = &StoredTree> {
        self.parameters.iter().filter_map(|parameter| parameter.default.as_ref()).chain(&self.tree)
    }

    /// Returns the domains of the parameters and of the result.
    pub fn domains(&self) -> impl Iterator<Item = &DomainRef> {
        let parameters = self.parameters.iter().map(|parameter| &parameter.domain);
        parameters.chain(&self.returns.domains).flatten()
    }

    /// Returns the types of the parameters, of the result and of an aggregate's state.
    pub fn signature_types(&self) -> impl Iterator<Item = SqlType> {
        let columns = self.returns.columns.iter().map(|(_, ty)| *ty);
        let state = self.aggregate.as_ref().map(|aggregate| aggregate.state);
        let parameters = self.parameters.iter().map(|parameter| parameter.ty);
        parameters.chain(self.returns.ty).chain(columns).chain(state)
    }

    /// Returns the signature for use in messages, such as `f(integer,text)`.
    pub fn signature(&self) -> String {
        format!("{}({})", self.name, self.arguments(ArgumentStyle::TypesOnly).replace(", ", ","))
    }

    /// Formats the parameter list as SQL. Unless only types are shown, user-defined objects appear
    /// as [stored references](crate::stored_name), as they do in the other SQL texts below.
    pub fn arguments(&self, style: ArgumentStyle<'_>) -> String {
        let has_names = !matches!(style, ArgumentStyle::TypesOnly);
        let is_shown = |parameter: &&Parameter| has_names || parameter.mode != ParameterMode::Out;
        let shown = self.parameters.iter().filter(is_shown);
        let shown = shown.map(|Parameter { name, ty, default, mode, domain }| {
            let mut text = String::new();
            if has_names && (self.is_procedure || *mode != ParameterMode::In) {
                text = format!("{} ", mode.keyword());
            }
            if has_names && !name.is_empty() {
                text += &format!("{} ", quote_identifier(name));
            }
            text += &match (style, domain) {
                (ArgumentStyle::TypesOnly, Some(domain)) => domain.display_name(),
                (ArgumentStyle::TypesOnly, None) => format_type(*ty, -1),
                _ => declared_type_name(*ty, domain.as_ref()),
            };
            match (default, style) {
                (Some(default), ArgumentStyle::Full(print)) => {
                    format!("{text} DEFAULT {}", print(default))
                }
                _ => text,
            }
        });
        shown.collect::<Vec<String>>().join(", ")
    }

    /// Formats the result type as it appears after `RETURNS`.
    pub fn result(&self) -> String {
        let FunctionReturn { is_set, ty, columns, relation, .. } = &self.returns;
        let set = if *is_set { "SETOF " } else { "" };
        match (ty, relation) {
            (Some(ty), _) => format!("{set}{}", declared_type_name(*ty, self.returns.domain(0))),
            (None, Some(relation)) => format!("{set}{relation}"),
            (None, None) if self.has_output_parameters() => format!("{set}record"),
            (None, None) => {
                let column = |(at, (name, ty)): (usize, &(String, SqlType))| {
                    let ty = declared_type_name(*ty, self.returns.domain(at));
                    format!("{} {ty}", quote_identifier(name))
                };
                let columns: Vec<String> = columns.iter().enumerate().map(column).collect();
                format!("TABLE({})", columns.join(", "))
            }
        }
    }

    /// Returns the `CREATE OR REPLACE FUNCTION` statement that defines the function. `print`
    /// returns the text of a default.
    pub fn definition(&self, print: &dyn Fn(&StoredTree) -> String) -> String {
        let mut properties = String::new();
        match self.volatility {
            FunctionVolatility::Immutable => properties += " IMMUTABLE",
            FunctionVolatility::Stable => properties += " STABLE",
            FunctionVolatility::Volatile => {}
        }
        properties += match self.hints.parallel {
            ParallelSafety::Unsafe => "",
            ParallelSafety::Restricted => " PARALLEL RESTRICTED",
            ParallelSafety::Safe => " PARALLEL SAFE",
        };
        if self.is_strict {
            properties += " STRICT";
        }
        if self.is_security_definer {
            properties += " SECURITY DEFINER";
        }
        if self.hints.is_leakproof {
            properties += " LEAKPROOF";
        }
        for (keyword, value, default) in
            [("COST", &self.hints.cost, "100"), ("ROWS", &self.hints.rows, "1000")]
        {
            if let Some(value) = value.as_ref().filter(|value| *value != default) {
                properties += &format!(" {keyword} {value}");
            }
        }
        if !properties.is_empty() {
            properties += "\n";
        }
        if let Some(route) = &self.route_by {
            properties += &format!(" SET \"{ROUTE_BY}\" TO {}\n", quote_literal(route));
        }
        for RoutineSetting { name, values } in &self.settings {
            let values: Vec<String> = values.iter().map(|value| quote_literal(value)).collect();
            properties += &format!(" SET {} TO {}\n", quote_identifier(name), values.join(", "));
        }
        let quote = format!("${}$", self.noun());
        let body = match self.sql_body() {
            Some(body) => body,
            None if self.query.contains(&quote) => format!("AS {}", quote_literal(&self.query)),
            None => format!("AS {quote}{}{quote}", self.query),
        };
        let returns =
            if self.is_procedure { String::new() } else { format!(" RETURNS {}\n", self.result()) };
        format!(
            "CREATE OR REPLACE {} {}.{}({})\n{returns} LANGUAGE {}\n{properties}{body}\n",
            self.noun().to_uppercase(),
            quote_identifier(&self.schema),
            quote_identifier(&self.name),
            self.arguments(ArgumentStyle::Full(print)),
            self.language(),
        )
    }

    /// Formats an SQL-standard body (`RETURN` or `BEGIN ATOMIC`). Returns `None` if the body is a
    /// string literal.
    pub fn sql_body(&self) -> Option<String> {
        match self.body {
            FunctionBody::Text | FunctionBody::Plugin | FunctionBody::Plpgsql => None,
            FunctionBody::Return => {
                let expression = self.query.strip_prefix("SELECT ").unwrap_or(&self.query);
                Some(format!("RETURN {expression}"))
            }
            FunctionBody::Atomic => Some(format!("BEGIN ATOMIC\n {};\nEND", self.query)),
        }
    }

    /// Returns whether the body is `RETURN …` or `BEGIN ATOMIC … END`. Its names are then resolved
    /// when the function is created.
    pub fn has_standard_body(&self) -> bool {
        matches!(self.body, FunctionBody::Return | FunctionBody::Atomic)
    }
}

wire_tags!(FunctionVolatility { Immutable = 0, Stable = 1, Volatile = 2 });
wire_tags!(FunctionBody { Text = 0, Return = 1, Atomic = 2, Plugin = 3, Plpgsql = 4 });
wire_tags!(ParameterMode { In = 0, Out = 1, InOut = 2, Variadic = 3 });
wire_struct!(RoutineSetting { name, values });
wire_struct!(DomainRef { oid, name, typmod, type_oid });
wire_struct!(Parameter {
    name,
    ty,
    default,
    mode,
    #[since(2)]
    domain
});
wire_struct!(FunctionReturn {
    is_set,
    ty,
    columns,
    relation,
    #[since(2)]
    domains
});
wire_struct!(AggregateDef { transition, state, initial, finalizer, has_extra_arguments, combiner });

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
    is_procedure,
    route_by,
    is_security_definer,
    settings,
    hints,
    #[since(2)]
    aggregate,
    #[since(2)]
    tree,
    #[since(4)]
    alias,
});
wire_struct!(Alias { kind, function });
wire_tags!(AliasKind { Operator = 0, ImplicitCast = 1, AssignmentCast = 2, ExplicitCast = 3, SearchConfiguration = 4 });
wire_tags!(ParallelSafety { Unsafe = 0, Restricted = 1, Safe = 2 });
wire_struct!(PlannerHints { cost, rows, parallel, is_leakproof });
