//! Generation of typed expressions from [`Grammar`] rules, the columns in scope and constants.

use crate::grammar::{Grammar, Piece, Rule};
use crate::rng::SeededRng;
use crate::schema::Table;
use crate::tree;
use crate::tree::{Role, Tree};
use crate::types::{self, Type};

/// The values that depend on the session, and are the same on every server.
const SESSION_VALUES: [(Type, &str); 5] = [
    ("text", "left(current_query(), 3)"),
    ("text", "left(current_setting('timezone'), 3)"),
    ("bool", "(current_user like '%role%')"),
    ("bool", "(current_query() like '%select%')"),
    ("int4", "cardinality(current_schemas(false))"),
];
/// The types that can order a `RANGE` frame, each with an offset.
#[rustfmt::skip]
const RANGE_OFFSETS: [(Type, &str); 10] = [
    ("int2", "1"), ("int4", "2"), ("int8", "2"), ("numeric", "1.5"), ("float8", "1.5"), ("date", "'1 day'"),
    ("time", "'12:30'"), ("timestamp", "'1 day'"), ("timestamptz", "'1 day'"), ("interval", "'1 day'"),
];

/// The grammars for each kind of expression.
pub struct Grammars {
    /// Expressions that never fail. Queries use them because a plan may evaluate expressions in any
    /// order.
    pub total: Grammar,
    pub aggregates: Grammar,
    pub window: Grammar,
}

/// A column that expressions can reference.
#[derive(Clone, Debug)]
pub struct Column {
    pub text: String,
    pub ty: Type,
}

/// An item in a `FROM` clause.
#[derive(Clone, Debug)]
pub struct Source {
    pub alias: String,
    pub columns: Vec<Column>,
    /// Whether the first column is a unique key.
    pub has_key: bool,
    /// Whether an expression may read the item's row as a whole.
    pub has_whole_row: bool,
}

/// The scope of one `SELECT` that encloses the expression being generated.
#[derive(Default)]
pub struct Scope {
    pub sources: Vec<Source>,
    /// The grouping columns, or `None` if the query is not grouped.
    pub grouped: Option<Vec<Column>>,
    /// Whether there are multiple grouping sets, in which case two groups can have the same keys.
    pub has_grouping_sets: bool,
    /// Whether an aggregate's arguments are being generated, where ungrouped columns are in scope
    /// too.
    pub is_aggregating: bool,
}

impl Scope {
    fn is_grouped(&self) -> bool {
        self.grouped.is_some() && !self.is_aggregating
    }

    /// Returns the columns that expressions can currently reference.
    pub fn columns(&self) -> Vec<&Column> {
        match &self.grouped {
            Some(grouped) if !self.is_aggregating => grouped.iter().collect(),
            _ => self.sources.iter().flat_map(|source| &source.columns).collect(),
        }
    }

    /// Returns an `ORDER BY` list that makes the row order deterministic: rows that tie on all of
    /// its columns are indistinguishable.
    pub fn total_order(&self) -> String {
        let of_sources = |source: &Source| {
            let columns = source.columns.iter().filter(|column| types::is_ordered(column.ty));
            columns
                .take(if source.has_key { 1 } else { usize::MAX })
                .map(|column| column.text.clone())
                .collect::<Vec<_>>()
        };
        let columns: Vec<String> = match &self.grouped {
            Some(grouped) if !self.is_aggregating => {
                let mut keys: Vec<String> =
                    grouped.iter().map(|column| column.text.clone()).collect();
                let set = self.has_grouping_sets.then(|| format!("grouping({})", keys.join(", ")));
                keys.extend(set);
                keys
            }
            _ => self.sources.iter().flat_map(of_sources).collect(),
        };
        if columns.is_empty() { "null::int4".into() } else { columns.join(", ") }
    }
}

/// The generator for one test case, which is a statement or a transaction.
pub struct Generator<'a> {
    pub rng: SeededRng,
    pub grammars: &'a Grammars,
    pub tables: &'a [Table],
    /// The scopes of the enclosing `SELECT`s, innermost last.
    pub scopes: Vec<Scope>,
    /// The common table expressions in scope.
    pub ctes: Vec<Source>,
    /// Whether a window function is allowed at the current position.
    pub allows_window: bool,
    /// Whether the next `SELECT` is the top-level statement.
    pub is_outermost: bool,
    /// Whether the statement is part of a program, whose later statements read the values that it
    /// stores. No difference can be excused then, so equal values must also print identically.
    pub is_stateful: bool,
    /// Whether the items of the outermost `FROM` clause are mostly not tables.
    pub prefers_derived_items: bool,
    /// Whether most expressions are bare integer columns and simple comparisons.
    pub is_plain: bool,
    /// Whether expressions may call the routines that a program creates first.
    pub calls_routines: bool,
    /// The type of `$1`, if the statement has a parameter.
    pub parameter: Option<Type>,
    /// The key that conditions and new rows prefer, so that consecutive statements meet in a row.
    pub hot_key: usize,
    /// The number of `FROM` items so far that read a table or a common table expression.
    pub scans: usize,
    aliases: usize,
}

impl<'a> Generator<'a> {
    pub fn new(rng: SeededRng, grammars: &'a Grammars, tables: &'a [Table]) -> Generator<'a> {
        let (scopes, ctes) = (Vec::new(), Vec::new());
        Generator {
            rng,
            grammars,
            tables,
            scopes,
            ctes,
            allows_window: false,
            is_outermost: false,
            is_stateful: false,
            prefers_derived_items: false,
            is_plain: false,
            calls_routines: false,
            parameter: None,
            hot_key: 1,
            scans: 0,
            aliases: 0,
        }
    }

    /// Returns an alias that is unique within the test case.
    pub fn alias(&mut self, prefix: &str) -> String {
        self.aliases += 1;
        format!("{prefix}{}", self.aliases)
    }

    /// Returns the number of `FROM` items and common table expressions generated so far.
    pub fn alias_count(&self) -> usize {
        self.aliases
    }

    /// Returns a random sortable type. In a program it is usually the type of a column, so that
    /// results depend on stored rows.
    pub fn any_type(&mut self) -> Type {
        if self.is_plain && self.rng.percent(92) {
            return "int4";
        }
        if self.is_stateful && self.rng.percent(80) {
            let columns = self.tables.iter().flat_map(|table| &table.columns);
            let stored = columns.map(|column| column.ty).filter(|ty| types::is_ordered(ty));
            if let Some(ty) = self.rng.choose(stored) {
                return ty;
            }
        }
        types::any_ordered(&mut self.rng)
    }

    /// Generates an expression of type `ty`, nested at most `depth` rules deep.
    pub fn value(&mut self, ty: Type, depth: usize) -> Tree {
        if self.is_plain
            && let Some(plain) = self.plain_value(ty, depth)
        {
            return plain.with_role(Role::Value(ty));
        }
        let inner = match self.rng.below(100) {
            _ if depth == 0 => self.leaf(ty),
            0..25 => self.leaf(ty),
            25..33 => self.subquery_value(ty, depth - 1),
            33..45 if self.allows_window => self.window_call(ty, depth - 1),
            45..49 if self.calls_routines => {
                tree!["same((", self.value(ty, depth - 1), format!(")::{ty})")]
            }
            _ => self.rule_value(ty, depth - 1),
        };
        // Grouping and sorting may return any of several equal values, such as 2 and 2.00.
        let inner = match ty {
            _ if !self.is_stateful => inner,
            "numeric" => tree!["round(", inner, ", 2)"],
            "interval" => tree!["justify_interval(", inner, ")"],
            "bpchar" => tree!["(", inner, ")::char(4)"],
            _ => inner,
        };
        inner.with_role(Role::Value(ty))
    }

    fn rule_value(&mut self, ty: Type, depth: usize) -> Tree {
        let rules = self.grammars.total.rules(ty);
        if rules.is_empty() {
            return self.leaf(ty);
        }
        let rule = self.rng.pick(rules);
        tree!["(", self.fill(rule, depth), ")"]
    }

    /// Generates SQL from the template `rule`, replacing each value placeholder with a random
    /// expression nested at most `depth` rules deep.
    pub fn fill(&mut self, rule: &Rule, depth: usize) -> Tree {
        let part = |piece: &Piece| match piece {
            Piece::Text(text) => text.clone().into(),
            Piece::Value(ty) => self.value(ty, depth),
            Piece::Order => self.scopes.last().map_or("1".into(), Scope::total_order).into(),
        };
        Tree::Node(Role::Plain, rule.iter().map(part).collect())
    }

    /// Generates a column reference or constant. In a grouped query, it may generate an aggregate
    /// instead.
    fn leaf(&mut self, ty: Type) -> Tree {
        let is_grouped = self.scopes.last().is_some_and(Scope::is_grouped);
        if is_grouped
            && self.rng.percent(60)
            && let Some(call) = self.aggregate_call(ty, 1)
        {
            return call;
        }
        if self.parameter == Some(ty) && self.rng.percent(30) {
            return "$1".into();
        }
        if self.is_stateful
            && !is_grouped
            && self.rng.percent(8)
            && let Some(row) = self.whole_row(ty)
        {
            return row.into();
        }
        if self.is_stateful
            && self.rng.percent(8)
            && let Some(value) = self.implicit_value(ty)
        {
            return value.into();
        }
        // Prefer columns of the innermost query, but sometimes generate a correlated reference.
        let nearest = self.scopes.len().saturating_sub(1);
        // An aggregate over only outer columns would belong to the outer query.
        let is_aggregating = self.scopes.last().is_some_and(|scope| scope.is_aggregating);
        let from = if is_aggregating || self.rng.percent(75) { nearest } else { 0 };
        let fits =
            self.scopes[from..].iter().flat_map(Scope::columns).filter(|column| column.ty == ty);
        let fitting: Vec<String> = fits.map(|column| column.text.clone()).collect();
        if !fitting.is_empty() && self.rng.percent(80) {
            return self.rng.pick(&fitting).clone().into();
        }
        types::constant(ty, false, &mut self.rng).into()
    }

    /// Generates a value of type `ty` from the whole row of a `FROM` item, or returns `None` if
    /// there is no such value.
    fn whole_row(&mut self, ty: Type) -> Option<String> {
        let sources = self.scopes.last()?.sources.iter();
        let alias = &self.rng.choose(sources.filter(|source| source.has_whole_row))?.alias;
        match ty {
            // Quoting doubles the value in each repetition of `SET x = row::text`.
            "text" => Some(format!("left({alias}.*::text, 200)")),
            "jsonb" => Some(format!("to_jsonb({alias}.*)")),
            "bool" => Some(format!("(to_jsonb({alias}.*) is null)")),
            "int4" => Some(format!("length(to_jsonb({alias}.*)::text)")),
            _ => None,
        }
    }

    /// Generates a value of type `ty` from the state of the session, or from `tableoid` or
    /// `grouping()` of an enclosing query. Returns `None` if there is no such value.
    fn implicit_value(&mut self, ty: Type) -> Option<String> {
        let mut values: Vec<(Type, String)> =
            SESSION_VALUES.iter().map(|(ty, text)| (*ty, (*text).to_owned())).collect();
        // The text of a prepared statement depends on how it is executed.
        values.retain(|(_, text)| self.parameter.is_none() || !text.contains("current_query"));
        // An aggregate over only outer columns would belong to the outer query.
        let is_aggregating = self.scopes.iter().any(|scope| scope.is_aggregating);
        for scope in self.scopes.iter().filter(|_| !is_aggregating) {
            let keys = scope.grouped.iter().flatten().filter(|key| !key.text.contains('('));
            values.extend(keys.map(|key| ("int4", format!("grouping({})", key.text))));
            let tables = scope.sources.iter().filter(|item| item.has_key && !scope.is_grouped());
            for Source { alias, .. } in tables {
                values.push(("text", format!("{alias}.tableoid::regclass::text")));
                values.push(("bool", format!("({alias}.tableoid is not null)")));
            }
        }
        self.rng.choose(values.into_iter().filter(|value| value.0 == ty)).map(|value| value.1)
    }

    /// Generates an aggregate call of type `ty`, or returns `None` if no aggregate has that type.
    pub fn aggregate_call(&mut self, ty: Type, depth: usize) -> Option<Tree> {
        let grammars = self.grammars;
        let rules = grammars.aggregates.rules(ty);
        if rules.is_empty() {
            return None;
        }
        let rule = self.rng.pick(rules);
        let call = self.within_aggregate(|generator| generator.fill(rule, depth));
        let takes_filter = !call.to_string().ends_with(")[1]")
            && !call.to_string().contains("::int4")
            && !call.to_string().starts_with("round(")
            && self.rng.percent(15);
        let filter = if takes_filter {
            let condition = self.within_aggregate(|generator| generator.value("bool", 1));
            tree![" filter (where ", condition, ")"].optional()
        } else {
            Tree::empty()
        };
        Some(tree![call, filter])
    }

    fn within_aggregate<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        let allows_window = std::mem::replace(&mut self.allows_window, false);
        let before =
            self.scopes.last_mut().map(|scope| std::mem::replace(&mut scope.is_aggregating, true));
        let written = write(self);
        if let Some(scope) = self.scopes.last_mut() {
            scope.is_aggregating = before.unwrap_or_default();
        }
        self.allows_window = allows_window;
        written
    }

    /// Generates a call of type `ty` with an `OVER` clause, whose arguments are nested at most
    /// `depth` rules deep. Falls back to a simple expression if no function fits.
    fn window_call(&mut self, ty: Type, depth: usize) -> Tree {
        let grammars = self.grammars;
        let is_aggregate = self.rng.percent(50);
        let rules = if is_aggregate { &grammars.aggregates } else { &grammars.window }.rules(ty);
        // Aggregates with `ORDER BY` or `DISTINCT`, and wrapped calls, cannot take `OVER`.
        let fits = |rule: &&Rule| {
            let text = format!("{rule:?}");
            !["order", "Order", "distinct", "[1]", "::int4", "round"]
                .iter()
                .any(|word| text.contains(word))
        };
        let rules: Vec<&Rule> = rules.iter().filter(fits).collect();
        if rules.is_empty() {
            return self.leaf(ty);
        }
        self.allows_window = false;
        let rule = *self.rng.pick(&rules);
        let call = self.fill(rule, depth);
        let window =
            if is_aggregate && self.rng.percent(30) { self.range() } else { self.window() };
        self.allows_window = true;
        tree![call, " over (", window, ")"]
    }

    /// Generates a window with a `RANGE` frame, which has all or none of the rows that tie.
    fn range(&mut self) -> Tree {
        let (ty, offset) = *self.rng.pick(&RANGE_OFFSETS);
        let end =
            if self.rng.percent(50) { format!("{offset} following") } else { "current row".into() };
        let frame = format!(" range between {offset} preceding and {end}");
        tree!["order by (", self.value(ty, 1), format!(")::{ty}"), self.direction(), frame]
    }

    fn window(&mut self) -> Tree {
        let partition = if self.rng.percent(50) {
            let ty = self.any_type();
            tree!["partition by ", self.value(ty, 0), " "].optional()
        } else {
            Tree::empty()
        };
        let total = self.scopes.last().map_or("1".into(), Scope::total_order);
        let first = if self.rng.percent(50) {
            let ty = self.any_type();
            tree![self.value(ty, 1), self.direction(), ", "].optional()
        } else {
            Tree::empty()
        };
        let frame = if self.rng.percent(40) { self.frame().optional() } else { Tree::empty() };
        tree![partition, "order by ", first, total, frame]
    }

    fn frame(&mut self) -> Tree {
        const STARTS: [&str; 4] =
            ["unbounded preceding", "2 preceding", "1 preceding", "current row"];
        const ENDS: [&str; 4] =
            ["unbounded following", "2 following", "1 following", "current row"];
        const EXCLUDED: [&str; 4] =
            [" exclude current row", " exclude group", " exclude ties", " exclude no others"];
        let mode = *self.rng.pick(&["rows", "groups"]);
        let (start, end) = (*self.rng.pick(&STARTS), *self.rng.pick(&ENDS));
        let excluded = if self.rng.percent(30) { *self.rng.pick(&EXCLUDED) } else { "" };
        tree![format!(" {mode} between {start} and {end}"), tree![excluded].optional()]
    }

    /// Generates an optional sort direction and NULL placement for an `ORDER BY` key.
    pub fn direction(&mut self) -> &'static str {
        const DIRECTIONS: [&str; 7] =
            ["", "", " desc", " asc", " nulls first", " desc nulls last", " desc nulls first"];
        DIRECTIONS[self.rng.below(DIRECTIONS.len())]
    }
}
