//! The binder: turns parsed statements into typed logical plans. It resolves names, checks types
//! and reports PostgreSQL's errors for both.
//!
//! ```text
//!   SELECT a + $1 AS s FROM t WHERE b = 'x' ORDER BY s
//!
//!   Sort s
//!   └── Project  a + $1          scope of the expression: the columns of t
//!       └── Filter  b = 'x'      'x' took the type of b, $1 the type of a
//!           └── Scan t
//! ```
//!
//! A [`Scope`] maps names to columns of the input row. An [`ExprBinder`] holds the state of the
//! clause being bound, including whether it allows aggregates or window functions.
//!
//! Aggregates, window functions, set-returning functions and correlated subqueries need plan nodes
//! of their own. Until those nodes are built, each is represented by a *placeholder column* whose
//! index lies in a reserved range. A subquery that is evaluated by a `Mark` node, which appends its
//! result to each input row, is called a *mark*. See [`expr::subquery`].
//!
//! [`expr`], [`query`] and [`dml`] bind the three kinds of syntax that contain each other, and so
//! share one [`Binder`]. [`ddl`] builds on them with a [`DdlBinder`]. The files beside these
//! folders resolve names, check privileges, and prepare the definitions that the catalog stores.

mod canonical_text;
mod ddl;
mod dml;
mod expr;
mod extension;
mod extension_references;
mod implicit_casts;
mod name_precedence;
mod partition_recursion;
mod picodata;
mod privileges;
mod query;
mod release_0_1;
mod resolution;
mod resolved_tree;
mod row_security;
mod scope;
mod set_constraints;
mod statement;
mod stored_expression;
mod table_draft;
mod temporary_tables;
mod type_names;

pub use self::ddl::DdlBinder;
pub use self::dml::merge::BoundMerge;
pub use self::dml::procedure::BoundCall;
pub use basalt_ast::CATALOG_SCHEMA;
pub use privileges::finish_requirements;
pub use query::BoundQuery;
pub use release_0_1::convert_release_0_1;
pub use scope::Scope;
pub use statement::{
    BoundConflict, BoundConflictUpdate, BoundDelete, BoundInsert, BoundStatement, BoundUpdate,
    Returning,
};
pub use temporary_tables::{TEMPORARY_PREFIX, TEMPORARY_SCHEMA, is_temporary};

use std::rc::Rc;

use basalt_ast::{NamedWindow, QualifiedName, Span};
use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_catalog::access::Required;
use basalt_catalog::ddl::{ObjectName, needed_by_constraint};
use basalt_expr::{Expr, ExprBuilder, ParamTypes};
use basalt_parser::Source;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::{AggregateCall, SetExpansion};
use basalt_plan::{Logical, SubqueryKind, TableAccess};
use basalt_types::schema::TableRef;
use basalt_types::{FormatSettings, SqlType};

use self::dml::DmlKind;
use self::expr::subquery::{OuterScope, PendingMark};
use self::expr::window::PendingWindow;
use self::query::locking::LockingClause;
use self::query::prelude::Prelude;
pub use crate::reserved_params::{OUTER_PARAM, SUBQUERY_PARAM};

/// The OID in the calls that read a page of a large transition table. No function has it.
pub const TRANSITION_PAGE: u32 = 1;

/// The first placeholder column index for aggregate results, used while a `SELECT` is bound.
const AGGREGATE_COLUMN: usize = 1 << 24;
/// The first placeholder column index for `GROUPING(…)` results. This range follows that of the
/// aggregates.
const GROUPING_COLUMN: usize = 1 << 25;
/// The first placeholder column index for the direct arguments of ordered-set aggregates.
const DIRECT_COLUMN: usize = 1 << 26;
/// The first placeholder column index for subqueries evaluated by a `Mark` node. All lower indexes
/// are real input columns.
const MARK_COLUMN: usize = 1 << 23;
/// The first placeholder column index for window function results.
const WINDOW_COLUMN: usize = MARK_COLUMN + (1 << 21);
/// The first placeholder column index for set-returning function results.
const SET_COLUMN: usize = MARK_COLUMN + (1 << 22);
/// The schema on the default search path.
pub const DEFAULT_SCHEMA: &str = "public";

/// The catalog and session state that a statement is bound against.
#[derive(Clone, Copy)]
pub struct BindContext<'a> {
    pub catalog: &'a dyn Catalog,
    /// The schemas searched for unqualified names. `pg_catalog` implicitly comes first if it is not
    /// listed.
    pub search_path: &'a [String],
    /// The current user, who owns any objects that the statement creates.
    pub user: UserId,
    /// The session settings used to parse date, time and interval literals.
    pub style: &'a FormatSettings,
    /// The `check_function_bodies` setting: whether `CREATE FUNCTION` validates the body.
    pub checks_function_bodies: bool,
    /// The further state that DDL captures. `None` for other statements, whose plans are shared.
    pub definition: Option<DefinitionContext<'a>>,
}

/// The session state that becomes part of a definition.
#[derive(Clone, Copy)]
pub struct DefinitionContext<'a> {
    /// The value of the literal `'now'`, in microseconds since 2000-01-01 UTC.
    pub transaction_time: i64,
    /// The `search_path` setting as it was written, with `$user`.
    pub search_path: &'a [String],
}

/// The more costly ways to bind a statement. Whether one is needed shows only after the part that
/// it affects has been bound, so the statement is then [bound again](Binder::revised_choices).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct BindChoices {
    /// Whether `VOLATILE` SQL functions are called instead of inlined, so that each call has its
    /// own snapshot.
    calls_volatile_functions: bool,
    /// Whether the nullable side of each outer join gets a column that is never NULL. Without a
    /// key, only that column tells a missing row from a row of NULLs.
    marks_nullable_sides: bool,
}

/// The state for binding one statement.
pub struct Binder<'a> {
    context: BindContext<'a>,
    source: &'a Source<'a>,
    exprs: ExprBuilder,
    pub subqueries: Vec<BoundSubquery>,
    pub access: TableAccess,
    /// The names of the parameters, if the statement is part of a routine.
    pub variables: basalt_parser::Variables,
    /// Whether the statement calls a user-defined function that is not inlined.
    pub calls_user_code: bool,
    /// Whether the statement must be procedural for another reason than user code.
    pub needs_routine_context: bool,
    /// Whether SQL functions are called instead of inlined, because no subquery can be planned.
    forbids_inlining: bool,
    /// Whether no user code can run, so that even simple PL/pgSQL functions are inlined.
    needs_inlining: bool,
    /// Whether the expression being bound is printed from its bound form.
    is_printed: bool,
    /// The common table expressions in scope. Later entries shadow earlier ones of the same name.
    ctes: Vec<BoundCte>,
    /// The scopes of the enclosing queries, innermost last.
    outer: Vec<OuterScope>,
    /// The scopes of the `FROM` items that precede the one being bound. They are visible only to
    /// `LATERAL` items and functions.
    siblings: Vec<OuterScope>,
    /// The index in `siblings` at which the current query's `FROM` items start. Earlier items
    /// belong to enclosing queries, and `LATERAL` in the current query does not expose them.
    first_sibling: usize,
    /// The number of correlated parameters allocated so far.
    pub outer_params: usize,
    /// The nesting level (an index into `outer`) of the outermost enclosing query whose columns
    /// have been referenced, or `usize::MAX` if there is none. It is reset before a subquery is
    /// bound, to detect whether the subquery is correlated.
    outermost: usize,
    depth: usize,
    /// The number of recursive CTEs bound so far.
    recursive_cte_count: usize,
    /// The number of `FROM` items bound so far in the whole statement.
    relation_count: usize,
    /// The modifications that the statement makes to each table, used to plan foreign key checks.
    changes: Vec<(TableRef, DmlKind)>,
    /// Whether the next `WITH` clause is at the top level, where it may contain data-modifying
    /// statements.
    allows_modifying_cte: bool,
    /// Whether the binder is inside a CTE, which may be executed more than once.
    in_cte: bool,
    /// Whether the binder is inside a branch that `CASE` or `COALESCE` may skip.
    in_branch: bool,
    /// Whether the binder is inside the body of a `VOLATILE` function that is inlined.
    in_volatile_call: bool,
    /// The relations that such functions read.
    volatile_reads: Vec<TableId>,
    pub choices: BindChoices,
    /// Whether a whole-row reference has needed [`BindChoices::marks_nullable_sides`].
    needs_presence: bool,
    /// The owner of the view being expanded, whose privileges apply to the relations that it reads.
    /// `None` outside views.
    view_owner: Option<UserId>,
    privileges: privileges::PrivilegeState,
    /// The locking clauses that apply to the `FROM` items being bound.
    locking_clauses: Vec<LockingClause>,
    /// The views that are being expanded, outermost first. Never contains a view twice.
    view_stack: Vec<TableId>,
    /// The OIDs of the SQL functions currently being inlined, outermost first.
    function_stack: Vec<u32>,
    /// The number of expression nodes that function inlining has added to the statement so far.
    inlined_nodes: usize,
    /// The cost, in bytes of text, of the bodies that have been inlined into other functions.
    nested_body_bytes: usize,
    /// An upper bound on the number of relations in the statement once its CTEs are inlined.
    expanded_relations: usize,
    /// The meanings of the tokens of the definition being resolved, or `None` outside of one.
    resolution: Option<Box<resolution::Resolution>>,
    /// Whether a whole-row reference has been expanded to the current columns of its table.
    has_whole_row: bool,
    /// Whether the query or expression being bound is only stored, so that its plan is not run.
    only_defines: bool,
    /// Whether the text being bound was normalized earlier. See [`Binder::has_resolved_names`].
    in_resolved_text: bool,
    /// The name of the table that the statement creates, which its expressions may refer to.
    new_table: Option<String>,
    /// Whether a function's result has been given a domain whose constraints it may violate.
    has_unchecked_domain: bool,
    /// Whether the definition being resolved is the body of a routine.
    stores_body: bool,
    /// Whether the statement names a type in a temporary schema.
    names_temporary_type: bool,
    /// A table whose `ctid` the statement reads, and says nothing about the order of insertion.
    pub unordered_table: Option<TableRef>,
}

/// A bound common table expression (CTE).
struct BoundCte {
    name: String,
    bound: Rc<BoundQuery>,
    /// The nesting level of the outermost enclosing query whose columns the CTE references, or
    /// `usize::MAX` if the CTE is uncorrelated.
    outermost: usize,
    is_volatile: bool,
    /// The CTE's index in the statement's subqueries. `None` for a correlated CTE or a recursive
    /// self-reference, whose plan is inlined at each reference.
    subquery: Option<usize>,
    /// Whether the CTE can be read. False for a data-modifying statement without `RETURNING`.
    has_rows: bool,
    /// The error for a reference, if this only reserves the name of a query that is not bound yet.
    unbound: Option<SqlError>,
    /// The highest number of references at which the CTE is still inlined. With more, it is
    /// materialized once.
    max_inlined_uses: usize,
    /// An upper bound on the number of relations that each inlined copy adds to the statement.
    relations: usize,
    uses: usize,
    /// The privileges that the CTE needs. They are checked only if it is referenced.
    required: Vec<Required>,
    /// The number of trailing columns that `*` omits. `SEARCH` and `CYCLE` add such columns to the
    /// working table.
    hidden_columns: usize,
    /// The [numbers and positions](picodata::unnamed_expressions) of the columns without a name.
    expressions: Vec<(u16, usize)>,
}

/// An uncorrelated subquery or CTE, which can be evaluated independently of the main query.
#[derive(Debug)]
pub struct BoundSubquery {
    pub kind: SubqueryKind,
    pub body: SubqueryBody,
    /// Whether the subquery is evaluated once and its result shared. If false, it is a CTE whose
    /// plan is inlined at each reference.
    pub is_shared: bool,
}

#[derive(Debug)]
pub enum SubqueryBody {
    Query(Logical),
    /// An `INSERT`, `UPDATE` or `DELETE` in a `WITH` clause.
    Dml {
        change: Box<BoundStatement>,
        is_referenced: bool,
    },
}

/// The state for binding the expressions of one clause: the input scope, the constructs that are
/// allowed, and the aggregates, subqueries and window functions collected so far.
pub struct ExprBinder<'s> {
    pub scope: &'s Scope,
    /// The clause's name as used in error messages, such as `WHERE` or `RETURNING`.
    pub clause: &'static str,
    /// The aggregate calls collected so far. `None` if the clause does not allow aggregates.
    aggregates: Option<Vec<AggregateCall>>,
    /// The argument lists of the `GROUPING(…)` calls collected so far.
    groupings: Vec<Vec<Expr>>,
    /// The direct arguments of ordered-set aggregates that read columns. Entry `i` is the
    /// placeholder column [`DIRECT_COLUMN`] + `i`, which occurs only within aggregate calls.
    direct_arguments: Vec<Expr>,
    /// The subqueries collected so far that a mark join must evaluate for each input row.
    /// Expressions refer to the result of entry `i` by the placeholder column [`MARK_COLUMN`] +
    /// `i`.
    marks: Vec<PendingMark>,
    /// Whether the clause may contain subqueries that are evaluated per row, which requires adding
    /// a mark join to its input.
    allows_marks: bool,
    /// Whether the clause may contain set-returning functions, although it is not a select list.
    allows_sets: bool,
    /// The parameter types of the user-defined aggregate whose arguments are bound next.
    user_aggregate_inputs: Option<Vec<SqlType>>,
    /// Whether the clause is a column default, in which only a function's body may be a query.
    is_default: bool,
    /// The window function calls collected so far. Entry `i` is the placeholder column
    /// [`WINDOW_COLUMN`] + `i`.
    windows: Vec<PendingWindow>,
    /// The queries that compute the frame offsets of `windows`.
    frame_preludes: Vec<Prelude>,
    /// The definitions in the query's `WINDOW` clause.
    named_windows: &'s [NamedWindow],
    /// The set-returning function calls collected so far. Entry `i` is the placeholder column
    /// [`SET_COLUMN`] + `i`.
    set_calls: Vec<SetExpansion>,
    /// The text of each uncorrelated subquery with the parameter for its result. `None` unless the
    /// query compares expressions with each other, as `GROUP BY` and `DISTINCT` do.
    known_subqueries: Option<Vec<(String, Expr)>>,
    /// The scalar subqueries whose result has a domain, each with the OID of that domain.
    subquery_domains: Vec<(Expr, u32)>,
    /// The polymorphic calls whose result has a domain, by the span of their function's name.
    call_domains: Vec<(Span, u32)>,
    in_aggregate: bool,
    in_window: bool,
    /// The input columns referenced outside aggregate calls, with their source spans for error
    /// positions.
    column_refs: Vec<(usize, Span)>,
    /// The tables whose other columns the clause may read because it groups by their primary keys.
    grouped_tables: Vec<TableId>,
}

impl<'s> ExprBinder<'s> {
    /// Creates the state for binding a clause that reads rows of `scope` and does not allow
    /// aggregates. `clause` is its name in error messages, such as `WHERE`.
    pub fn new(scope: &'s Scope, clause: &'static str) -> ExprBinder<'s> {
        ExprBinder {
            scope,
            clause,
            aggregates: None,
            groupings: Vec::new(),
            direct_arguments: Vec::new(),
            marks: Vec::new(),
            allows_marks: false,
            allows_sets: false,
            user_aggregate_inputs: None,
            is_default: false,
            windows: Vec::new(),
            frame_preludes: Vec::new(),
            named_windows: &[],
            set_calls: Vec::new(),
            known_subqueries: None,
            subquery_domains: Vec::new(),
            call_domains: Vec::new(),
            in_aggregate: false,
            in_window: false,
            column_refs: Vec::new(),
            grouped_tables: Vec::new(),
        }
    }
}

impl<'a> Binder<'a> {
    pub fn new(
        context: BindContext<'a>,
        source: &'a Source<'a>,
        params: Vec<SqlType>,
    ) -> Binder<'a> {
        let mut exprs = ExprBuilder::new(ParamTypes::declared(params), context.style.clone());
        exprs.literal_time = context.definition.map(|session| session.transaction_time);
        exprs.cluster_format = context.catalog.cluster_format();
        exprs.locale = context.catalog.locale();
        exprs.installed = context.catalog.extensions().iter().map(|def| def.extension).collect();
        Binder {
            context,
            source,
            exprs,
            subqueries: Vec::new(),
            access: TableAccess::default(),
            variables: Default::default(),
            calls_user_code: false,
            needs_routine_context: false,
            forbids_inlining: false,
            needs_inlining: false,
            is_printed: false,
            ctes: Vec::new(),
            outer: Vec::new(),
            siblings: Vec::new(),
            first_sibling: 0,
            outer_params: 0,
            outermost: usize::MAX,
            depth: 0,
            recursive_cte_count: 0,
            relation_count: 0,
            changes: Vec::new(),
            allows_modifying_cte: false,
            in_cte: false,
            in_branch: false,
            in_volatile_call: false,
            volatile_reads: Vec::new(),
            choices: BindChoices::default(),
            needs_presence: false,
            view_owner: None,
            privileges: privileges::PrivilegeState::default(),
            locking_clauses: Vec::new(),
            view_stack: Vec::new(),
            function_stack: Vec::new(),
            inlined_nodes: 0,
            nested_body_bytes: 0,
            expanded_relations: 0,
            resolution: None,
            only_defines: false,
            in_resolved_text: false,
            new_table: None,
            has_unchecked_domain: false,
            has_whole_row: false,
            stores_body: false,
            names_temporary_type: false,
            unordered_table: None,
        }
    }

    /// Returns whether a string literal in place of a parameter could have had another value.
    pub fn parses_params_differently(&self) -> bool {
        self.exprs.has_restricted_interval_param
    }

    /// Returns the declared or inferred type of each statement parameter.
    pub fn param_types(&self) -> SqlResult<Vec<SqlType>> {
        self.exprs.params.clone().finish()
    }

    /// Returns the choices with which to bind the statement again, or `None` if its plan `prepared`
    /// is valid. A choice is never withdrawn, so the attempts end.
    pub fn revised_choices(&self, prepared: &basalt_plan::Prepared) -> Option<BindChoices> {
        let mut choices = self.choices;
        choices.calls_volatile_functions |= self.has_missed_writes(prepared);
        choices.marks_nullable_sides |= self.needs_presence;
        (choices != self.choices).then_some(choices)
    }

    /// Returns whether an inlined `VOLATILE` function would miss writes of the statement `prepared`
    /// or of its user code, because it would read the statement's snapshot.
    fn has_missed_writes(&self, prepared: &basalt_plan::Prepared) -> bool {
        let is_written = |table| {
            prepared.procedural.is_some() || prepared.access.relations.writes.contains(table)
        };
        self.volatile_reads.iter().any(is_written)
    }

    /// Runs `bind` one nesting level deeper, or returns `54001` if that would exceed the depth
    /// limit.
    fn with_depth_check<T>(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        if self.depth >= EXPR_DEPTH_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded"));
        }
        self.depth += 1;
        let result = bind(self);
        self.depth -= 1;
        result
    }

    /// Sets an error's position to the start of `span`, unless it already has a position.
    fn with_position(&self, error: SqlError, span: Span) -> SqlError {
        // Spans inside a view or function body do not refer to the statement's text.
        let in_stored_text = self.view_owner.is_some() || !self.function_stack.is_empty();
        if error.fields.position.is_some() || in_stored_text {
            return error;
        }
        match span.position() {
            Some(position) => error.at(position),
            None => error,
        }
    }

    fn error_at(&self, state: SqlState, message: impl Into<String>, span: Span) -> SqlError {
        self.with_position(SqlError::new(state, message), span)
    }

    /// Resolves the name of the relation that a utility statement applies to, and records the
    /// plan's dependency on its definition.
    ///
    /// # Errors
    /// `3F000` if its schema does not exist, and otherwise `42P01` if it does not.
    fn relation(&mut self, name: &QualifiedName) -> SqlResult<Relation> {
        self.queried_relation(name).map_err(|error| self.missing_schema(name).unwrap_or(error))
    }

    /// Returns the error (`3F000`) for `name` if it is in a schema that does not exist.
    fn missing_schema(&self, name: &QualifiedName) -> Option<SqlError> {
        let schema = name.schema.as_ref()?;
        let exists = self.context.catalog.has_schema(self.resolve_schema_alias(schema));
        let message = format!("schema \"{schema}\" does not exist");
        (!exists).then(|| SqlError::new(SqlState::InvalidSchemaName, message))
    }

    /// Like [`Binder::relation`], for a query or DML statement, in which a missing schema also
    /// gives `42P01`.
    fn queried_relation(&mut self, name: &QualifiedName) -> SqlResult<Relation> {
        match self.find_relation(name) {
            Some(relation) => {
                if let Relation::Table(table) = &relation {
                    self.access.relations.definitions.push(table.version);
                }
                self.record_relation(name, &relation);
                Ok(relation)
            }
            None => Err(self.error_at(
                SqlState::UndefinedTable,
                format!("relation \"{}\" does not exist", name.display()),
                name.span,
            )),
        }
    }

    fn find_relation(&self, name: &QualifiedName) -> Option<Relation> {
        let catalog = self.context.catalog;
        if let Some(table) = name.oid().and_then(|oid| catalog.table(TableId(oid))) {
            self.require_usage_of(&table.schema, name.span);
            // An internal table has an OID, but must not be accessible.
            return catalog.relation(&table.schema, &table.name).filter(|of| of.id() == table.id);
        }
        self.require_schema_usage(name);
        let found = match &name.schema {
            Some(schema) => catalog.relation(self.resolve_schema_alias(schema), &name.name),
            None => self.schemas().find_map(|schema| catalog.relation(schema, &name.name)),
        };
        found.or_else(|| self.extension_view(name))
    }

    /// Returns the schemas to search for an unqualified name, in order. Skips those on which the
    /// user lacks `USAGE`.
    fn schemas(&self) -> impl Iterator<Item = &'a str> {
        let context = self.context;
        let search_path = if self.is_in_policy_text() { &[] } else { context.search_path };
        let path = search_path.iter().map(String::as_str);
        let path = path.filter(move |schema| privileges::may_use_schema(&context, schema));
        let implicit = (!search_path.iter().any(|s| s == CATALOG_SCHEMA)).then_some(CATALOG_SCHEMA);
        implicit.into_iter().chain(path)
    }

    /// Returns the schema in which to create the object `name`: its explicit schema, or the first
    /// existing non-temporary schema on the search path. Returns `3F000` if there is none.
    fn creation_schema(&self, name: &QualifiedName) -> SqlResult<String> {
        let catalog = self.context.catalog;
        self.check_database(name)?;
        if let Some(schema) = &name.schema {
            if schema.starts_with(TEMPORARY_PREFIX) && schema != self.temporary_schema() {
                let message = "cannot create relations in temporary schemas of other sessions";
                return Err(self.error_at(SqlState::InvalidTableDefinition, message, name.span));
            }
            // An operator or collation there would take precedence in every `SECURITY DEFINER`
            // routine.
            if is_temporary(schema) {
                return Err(SqlError::unsupported("a temporary object of this kind"));
            }
            if catalog.has_schema(schema) {
                return Ok(schema.clone());
            }
            let message = format!("schema \"{schema}\" does not exist");
            return Err(self.error_at(SqlState::InvalidSchemaName, message, name.span));
        }
        let is_eligible = |schema: &&String| self.is_usable_permanent_schema(schema);
        let schema = self.context.search_path.iter().find(is_eligible);
        schema.cloned().ok_or_else(|| {
            SqlError::new(SqlState::InvalidSchemaName, "no schema has been selected to create in")
        })
    }

    /// Fails with 0A000 if `name` is qualified with a database other than the current one.
    fn check_database(&self, name: &QualifiedName) -> SqlResult<()> {
        let Some(database) = &name.database else { return Ok(()) };
        if database == self.context.catalog.database_name() {
            return Ok(());
        }
        let message = format!(
            "cross-database references are not implemented: \"{database}.{}\"",
            name.display()
        );
        Err(self.error_at(SqlState::FeatureNotSupported, message, name.span))
    }

    /// Returns whether `name` is an index and no other kind of relation.
    fn is_index(&mut self, name: &QualifiedName) -> bool {
        self.find_relation(name).is_none()
            && matches!(self.existing_index(name, false), Ok(Some(_)))
    }

    fn existing_index(
        &mut self,
        name: &QualifiedName,
        to_drop: bool,
    ) -> SqlResult<Option<ObjectName>> {
        let catalog = self.context.catalog;
        self.require_schema_usage(name);
        let found = match &name.schema {
            Some(schema) => catalog.index(schema, &name.name),
            None => self.schemas().find_map(|schema| catalog.index(schema, &name.name)),
        };
        let Some((table, id)) = found else { return Ok(None) };
        if to_drop && table.is_constraint(id) {
            return Err(needed_by_constraint(&name.name, &table.name));
        }
        Ok(Some(ObjectName { schema: table.schema.clone(), name: name.name.clone() }))
    }
}
