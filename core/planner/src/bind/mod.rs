//! From parsed statements to typed plans: names, types, and PostgreSQL's errors about both.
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
//! A [`Scope`] says which names stand for which column of the input row; [`At`] says what else an
//! expression may contain where it stands. Subqueries are described in [`subquery`].

mod aggregate;
mod alter;
mod arguments;
mod attach_subplans;
mod comment;
mod constant;
mod constraint;
mod copy;
mod create_like;
mod create_schema;
mod create_table;
mod delete;
mod dml;
mod drop;
mod expr;
mod field_assign;
mod foreign_key;
mod from;
mod function;
mod gin;
mod group_by;
mod insert;
mod merge;
mod modifying_cte;
mod query;
mod record;
mod recursive_cte;
mod row_expression;
mod scope;
mod select;
mod sequence;
mod set_returning;
mod sql_function;
mod statement;
mod subquery;
mod table_as;
mod temporary;
mod truncate;
mod types;
mod updatable_view;
mod update;
mod user_type;
mod values;
mod view;
mod view_rename;
mod window;

pub use merge::BoundMerge;
pub use query::BoundQuery;
pub use scope::Scope;
pub use statement::{
    Bound, BoundChange, BoundConflict, BoundDelete, BoundInsert, BoundUpdate, Returning,
};
pub use temporary::{TEMPORARY_PREFIX, is_temporary};

use std::rc::Rc;

use basalt_base::limits::EXPR_DEPTH_MAX;
use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_expr::{Expr, ExprBuilder, ParamTypes};
use basalt_parser::Source;
use basalt_parser::names::QualifiedName;
use basalt_plan::catalog::{Catalog, Relation};
use basalt_plan::logical::{AggregateCall, Rows};
use basalt_plan::{Logical, SubqueryKind, Touches};
use basalt_types::schema::TableRef;
use basalt_types::{SqlType, TextStyle};
use sqlparser::ast::NamedWindowDefinition;
use sqlparser::tokenizer::Span;

use subquery::{Outer, PendingMark};
use window::PendingWindow;

/// The first index of the parameters that stand for subqueries, while binding; a statement's own
/// parameters are below it. [`super::prepare`] moves them behind the last of those.
pub const SUBQUERY_PARAM: usize = 1 << 20;
/// The first index of the parameters that carry a column into a correlated subquery; behind the former.
pub const OUTER_PARAM: usize = 1 << 21;
/// The first column index that stands for an aggregate, while a SELECT is bound.
const AGGREGATE_COLUMN: usize = 1 << 24;
/// The first column index that stands for a GROUPING; above those of aggregates.
const GROUPING_COLUMN: usize = 1 << 25;
/// The first column index that stands for a mark, while a clause is bound.
const MARK_COLUMN: usize = 1 << 23;
/// The first column index that stands for a window function, while a select list is bound.
const WINDOW_COLUMN: usize = MARK_COLUMN + (1 << 21);
/// The first column index that stands for a function that returns a set.
const SET_COLUMN: usize = MARK_COLUMN + (1 << 22);
/// The schema searched when the search path does not say otherwise.
pub const DEFAULT_SCHEMA: &str = "public";
/// The schema searched before all others.
pub const CATALOG_SCHEMA: &str = "pg_catalog";

/// The type that a spelling stands for.
///
/// # Errors
/// `42704`, `0A000`.
pub fn type_named(ty: &sqlparser::ast::DataType) -> SqlResult<SqlType> {
    types::resolve(ty).map(|(ty, _)| ty)
}

/// Who asks, and over what.
#[derive(Clone, Copy)]
pub struct BindContext<'a> {
    pub catalog: &'a dyn Catalog,
    /// Schemas to look for unqualified names in, after `pg_catalog`.
    pub search_path: &'a [String],
    /// Owner of what is created.
    pub user: UserId,
    /// How literals are read: dates, times and intervals depend on it.
    pub style: &'a TextStyle,
}

/// Binds one statement.
pub struct Binder<'a> {
    context: BindContext<'a>,
    source: &'a Source<'a>,
    exprs: ExprBuilder,
    pub subqueries: Vec<BoundSubquery>,
    pub touches: Touches,
    /// Common table expressions in scope; later ones hide earlier ones.
    ctes: Vec<CommonTable>,
    /// Scopes around the query being bound, innermost last.
    outer: Vec<Outer>,
    /// What stands before the item of FROM that is being bound: LATERAL may name it.
    siblings: Vec<Outer>,
    /// The first one of them that belongs to the query being bound; those before are out of its sight.
    first_sibling: usize,
    /// Parameters given to columns of scopes around.
    pub outer_params: usize,
    /// The outermost of those scopes of which a column was named; `usize::MAX` for none. What binds a query
    /// resets it, to see whether the query depends on what is around it.
    outermost: usize,
    depth: usize,
    /// Queries of WITH RECURSIVE met so far.
    recursions: usize,
    /// Items of FROM clauses met so far, in the whole statement.
    relations: usize,
    /// What the statement does to rows, by table.
    changes: Vec<(TableRef, foreign_key::Change)>,
    /// Whether the next WITH clause is the statement's own, which may change rows.
    with_may_change: bool,
    /// Whether a query of WITH is being bound, which may be run more than once.
    in_with: bool,
    /// Whether CASE or COALESCE may pass by what is being bound.
    in_branch: bool,
    /// The owner of the view whose query is being bound.
    view_owner: Option<UserId>,
    /// The functions of users whose queries are being bound, by their oids.
    calls: Vec<u32>,
    /// Nodes of expressions that functions have come to so far.
    inlined_nodes: usize,
    /// While the query of a new view is bound: what its text is to say in other words.
    edits: Option<Vec<view::Edit>>,
    /// Of what that text names.
    renaming: Option<view_rename::Renaming>,
}

/// A query of a WITH clause.
struct CommonTable {
    name: String,
    bound: Rc<BoundQuery>,
    /// See [`Binder::outermost`].
    outermost: usize,
    is_volatile: bool,
    /// Its place among the statement's subqueries, unless it depends on columns around it: then it is run
    /// wherever it is named.
    subquery: Option<usize>,
    /// Whether it has rows: a change without RETURNING has none.
    has_rows: bool,
    /// Named more often than this, it is run once for all.
    most_inline: usize,
    uses: usize,
}

/// A subquery that depends on nothing around it.
#[derive(Debug)]
pub struct BoundSubquery {
    pub kind: SubqueryKind,
    pub body: SubqueryBody,
    /// For a query of WITH: whether it is run once; else its plan stands where it is named.
    pub is_shared: bool,
}

#[derive(Debug)]
pub enum SubqueryBody {
    Query(Logical),
    /// INSERT, UPDATE or DELETE in a WITH clause.
    Change {
        change: Bound,
        is_named: bool,
    },
}

/// Where an expression stands.
pub struct At<'s> {
    pub scope: &'s Scope,
    /// The clause, as errors name it: `WHERE`, `RETURNING`.
    pub clause: &'static str,
    /// Aggregates met so far; `None` where they are not allowed.
    aggregates: Option<Vec<AggregateCall>>,
    /// Arguments of each GROUPING met so far.
    groupings: Vec<Vec<Expr>>,
    /// Subqueries met so far that become columns of the input: [`MARK_COLUMN`] and following.
    marks: Vec<PendingMark>,
    /// Whether the input can get such columns.
    takes_marks: bool,
    /// Window functions met so far: columns from [`WINDOW_COLUMN`] on.
    windows: Vec<PendingWindow>,
    /// The WINDOW clause.
    named_windows: &'s [NamedWindowDefinition],
    /// Functions met so far that return sets: columns from [`SET_COLUMN`] on.
    sets: Vec<Rows>,
    in_aggregate: bool,
    in_window: bool,
    /// Columns named outside of aggregates, with their places.
    columns: Vec<(usize, Span)>,
}

impl<'s> At<'s> {
    /// A clause without aggregates, over the rows of a scope.
    pub fn new(scope: &'s Scope, clause: &'static str) -> At<'s> {
        At {
            scope,
            clause,
            aggregates: None,
            groupings: Vec::new(),
            marks: Vec::new(),
            takes_marks: false,
            windows: Vec::new(),
            named_windows: &[],
            sets: Vec::new(),
            in_aggregate: false,
            in_window: false,
            columns: Vec::new(),
        }
    }
}

impl<'a> Binder<'a> {
    pub fn new(
        context: BindContext<'a>,
        source: &'a Source<'a>,
        params: Vec<SqlType>,
    ) -> Binder<'a> {
        Binder {
            context,
            source,
            exprs: ExprBuilder::new(ParamTypes::declared(params), context.style.clone()),
            subqueries: Vec::new(),
            touches: Touches::default(),
            ctes: Vec::new(),
            outer: Vec::new(),
            siblings: Vec::new(),
            first_sibling: 0,
            outer_params: 0,
            outermost: usize::MAX,
            depth: 0,
            recursions: 0,
            relations: 0,
            changes: Vec::new(),
            with_may_change: false,
            in_with: false,
            in_branch: false,
            view_owner: None,
            calls: Vec::new(),
            inlined_nodes: 0,
            edits: None,
            renaming: None,
        }
    }

    /// The types of the statement's parameters.
    pub fn param_types(&self) -> SqlResult<Vec<SqlType>> {
        self.exprs.params.clone().finish()
    }

    /// Runs `bind` one level deeper; 54001 when that is too deep to recurse.
    fn deeper<T>(&mut self, bind: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        if self.depth >= EXPR_DEPTH_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded"));
        }
        self.depth += 1;
        let result = bind(self);
        self.depth -= 1;
        result
    }

    /// The error at a place of the text.
    fn at(&self, error: SqlError, span: Span) -> SqlError {
        // A place in the text of a view or of a function is none in the statement's.
        let is_elsewhere = self.view_owner.is_some() || !self.calls.is_empty();
        if error.fields.position.is_some() || is_elsewhere {
            return error;
        }
        match self.source.position(span.start) {
            Some(position) => error.at(position),
            None => error,
        }
    }

    fn error_at(&self, state: SqlState, message: impl Into<String>, span: Span) -> SqlError {
        self.at(SqlError::new(state, message), span)
    }

    /// The relation of a name, or 42P01.
    fn relation(&mut self, name: &QualifiedName) -> SqlResult<Relation> {
        match self.find_relation(name) {
            Some(relation) => {
                if let Relation::Table(table) = &relation {
                    self.touches.definitions.push(table.version);
                }
                self.name_in_full(name, &relation);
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
        if let Some(schema) = &name.schema {
            return catalog.relation(self.schema_of(schema), &name.name);
        }
        self.schemas().find_map(|schema| catalog.relation(schema, &name.name))
    }

    /// The schemas to look in, in order.
    fn schemas(&self) -> impl Iterator<Item = &'a str> {
        let path = self.context.search_path.iter().map(String::as_str);
        let implicit = (!self.context.search_path.iter().any(|s| s == CATALOG_SCHEMA))
            .then_some(CATALOG_SCHEMA);
        implicit.into_iter().chain(path)
    }

    /// The schema that an unqualified name is created in.
    fn creation_schema(&self, name: &QualifiedName) -> SqlResult<String> {
        let catalog = self.context.catalog;
        if let Some(schema) = &name.schema {
            if catalog.has_schema(schema) {
                return Ok(schema.clone());
            }
            let message = format!("schema \"{schema}\" does not exist");
            return Err(self.error_at(SqlState::InvalidSchemaName, message, name.span));
        }
        let may_be = |schema: &&String| !is_temporary(schema) && catalog.has_schema(schema);
        let schema = self.context.search_path.iter().find(may_be);
        schema.cloned().ok_or_else(|| {
            SqlError::new(SqlState::InvalidSchemaName, "no schema has been selected to create in")
        })
    }
}
