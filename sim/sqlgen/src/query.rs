//! Generation of queries with CTEs, joins, grouping, set operations and subqueries.
//!
//! Results do not depend on the plan: `LIMIT` always follows an `ORDER BY` on all columns, scalar
//! subqueries return at most one row, and window functions and order-sensitive aggregates use a
//! total order.

use crate::expression::{Column, Generator, Scope, Source};
use crate::tree;
use crate::tree::{Role, Tree};
use crate::types::{self, Type};

/// The nesting depths of subqueries in `FROM` that the generator picks from, repeated according to
/// their relative frequency.
const DEPTHS: [usize; 8] = [0, 0, 1, 1, 1, 1, 2, 2];

impl Generator<'_> {
    /// Generates a top-level query.
    pub fn statement(&mut self) -> Tree {
        let count = self.rng.between(1, 4);
        let column_types: Vec<Type> = (0..count).map(|_| self.any_type()).collect();
        let depth = DEPTHS[self.rng.below(DEPTHS.len())].max(self.is_plain.into());
        self.is_outermost = true;
        let query = self.query(&column_types, depth);
        let order = if self.rng.percent(50) {
            self.order(count).with_role(Role::Order)
        } else {
            Tree::empty()
        };
        tree![query, order]
    }

    /// Generates a query that returns the whole row of each item of a join.
    pub fn whole_rows(&mut self) -> Tree {
        self.scopes.push(Scope::default());
        self.prefers_derived_items = true;
        let from = tree![" from ", self.add_source(1, false), self.join(1, true).optional()];
        let sources = self.scopes.pop().expect("the scope was pushed").sources;
        let row = |Source { alias, .. }: &Source| match self.rng.percent(50) {
            true => format!(", {alias}.*::text as c").into(),
            false => format!(", to_json({alias}.*) as c").into(),
        };
        let rows = sources.iter().filter(|source| source.has_whole_row).map(row).collect();
        tree!["select 1 as c", Tree::list("", rows), from]
    }

    /// Generates an `ORDER BY` on all output columns, of which there are `columns`, starting at a
    /// random one. It may be followed by `LIMIT`, `OFFSET` or `FETCH`.
    fn order(&mut self, columns: usize) -> Tree {
        let first = self.rng.below(columns);
        let positions = (first..columns).chain(0..first);
        let keys: Vec<String> =
            positions.map(|position| format!("{}{}", position + 1, self.direction())).collect();
        let limit = match self.rng.below(6) {
            0 => format!(" limit {}", self.rng.below(6)),
            1 => format!(" limit {} offset {}", self.rng.below(6), self.rng.below(4)),
            2 => format!(" offset {}", self.rng.below(4)),
            3 => " fetch first 2 rows with ties".into(),
            _ => String::new(),
        };
        tree![format!(" order by {}", keys.join(", ")), tree![limit].optional()]
    }

    /// Generates a query whose columns `c1`, `c2` and so on have the types in `column_types`.
    fn query(&mut self, column_types: &[Type], depth: usize) -> Tree {
        let visible = self.ctes.len();
        let with =
            if depth > 0 && self.rng.percent(12) { self.with(depth - 1) } else { Tree::empty() };
        let body = if depth > 0 && self.rng.percent(if self.is_plain { 25 } else { 15 }) {
            let operators =
                ["union", "union all", "intersect", "except", "intersect all", "except all"];
            let operator = *self.rng.pick(&operators);
            let (left, right) =
                (self.select(column_types, depth - 1), self.select(column_types, depth - 1));
            tree!["(", left, ") ", operator, " (", right, ")"]
        } else {
            self.select(column_types, depth)
        };
        self.ctes.truncate(visible);
        tree![with, body].with_role(Role::Query)
    }

    fn with(&mut self, depth: usize) -> Tree {
        let alias = self.alias("w");
        if self.rng.percent(25) {
            let step = self.rng.between(1, 3);
            self.ctes.push(source(&alias, &["int4", "text"], false));
            return format!(
                "with recursive {alias}(c1, c2) as (select 1, 'a'::text union all select c1 + {step}, c2 || 'b' from {alias} where c1 < 7) "
            )
            .into();
        }
        let column_types = self.types(3);
        let query = self.query(&column_types, depth);
        let materialization = *self.rng.pick(&["", "", "materialized ", "not materialized "]);
        self.ctes.push(source(&alias, &column_types, false));
        tree![format!("with {alias} as {materialization}("), query, ") "]
    }

    fn types(&mut self, count_max: usize) -> Vec<Type> {
        let count = self.rng.between(1, count_max);
        (0..count).map(|_| self.any_type()).collect()
    }

    fn select(&mut self, column_types: &[Type], depth: usize) -> Tree {
        let is_outermost = std::mem::take(&mut self.is_outermost);
        self.scopes.push(Scope::default());
        let allows_window = std::mem::replace(&mut self.allows_window, false);
        let from = self.from(depth);
        let condition = self.clause(" where ", if self.is_plain { 70 } else { 60 });
        let (group, having) =
            if self.rng.percent(30) { self.group() } else { (Tree::empty(), Tree::empty()) };
        self.allows_window = self.rng.percent(25);
        let items = column_types
            .iter()
            .enumerate()
            .map(|(at, ty)| tree![self.value(ty, 2), format!(" as c{}", at + 1)]);
        let items = Tree::list(", ", items.collect());
        self.allows_window = allows_window;
        self.scopes.pop();
        let (distinct, order) = self.distinct(column_types.len(), is_outermost);
        tree!["select ", distinct, items, from, condition, group, having, order]
            .with_role(Role::Query)
    }

    /// Generates the `DISTINCT` and `ORDER BY` clauses, in that order, for a `SELECT` with
    /// `columns` output columns. Either may be empty. If `is_outermost` is set, the `ORDER BY` is
    /// left to the caller.
    fn distinct(&mut self, columns: usize, is_outermost: bool) -> (Tree, Tree) {
        match self.rng.below(if self.is_plain { 10 } else { 20 }) {
            0 | 1 => (tree!["distinct "].optional(), Tree::empty()),
            _ if is_outermost => (Tree::empty(), Tree::empty()),
            2 => {
                let keys: Vec<String> = (1..=columns)
                    .map(|position| format!("{position}{}", self.direction()))
                    .collect();
                ("distinct on (1) ".into(), format!(" order by {}", keys.join(", ")).into())
            }
            3 => (Tree::empty(), self.order(columns).optional()),
            _ => (Tree::empty(), Tree::empty()),
        }
    }

    /// Generates `keyword`, such as `WHERE`, followed by a random condition, with a probability of
    /// `chance` percent. Otherwise returns an empty tree.
    fn clause(&mut self, keyword: &'static str, chance: usize) -> Tree {
        if !self.rng.percent(chance) {
            return Tree::empty();
        }
        tree![keyword, self.value("bool", 2)].optional()
    }

    /// Generates `GROUP BY` and `HAVING` clauses. Afterward, only the grouping columns are in
    /// scope.
    fn group(&mut self) -> (Tree, Tree) {
        let mut columns: Vec<Column> = Vec::new();
        for _ in 0..self.rng.below(4) {
            let ty = self.any_type();
            let depth = usize::from(self.rng.percent(20));
            let text = self.value(ty, depth).to_string();
            let in_scope = self.scopes.last().map_or(Vec::new(), Scope::columns);
            // Skip constants, which would be read as column positions, and subqueries, which do not
            // match when repeated.
            if in_scope.iter().any(|column| text.contains(&column.text)) && !text.contains("select")
            {
                columns.push(Column { text, ty });
            }
        }
        let keys: Vec<&str> = columns.iter().map(|column| column.text.as_str()).collect();
        let keys = keys.join(", ");
        let group = match self.rng.below(10) {
            _ if columns.is_empty() => String::new(),
            // PostgreSQL 15 does not sort by a key that a condition fixes, even if a set omits it.
            _ if self.is_plain => format!(" group by {keys}"),
            0 => format!(" group by rollup ({keys})"),
            1 => format!(" group by cube ({keys})"),
            2 => format!(" group by grouping sets (({keys}), ({}), ())", columns[0].text),
            3 => format!(" group by distinct rollup ({keys}), rollup ({})", columns[0].text),
            _ => format!(" group by {keys}"),
        };
        if let Some(scope) = self.scopes.last_mut() {
            scope.has_grouping_sets = !columns.is_empty() && group != format!(" group by {keys}");
            scope.grouped = Some(columns);
        }
        (group.into(), self.clause(" having ", 25))
    }

    fn from(&mut self, depth: usize) -> Tree {
        if self.rng.percent(5) {
            return Tree::empty();
        }
        let mut parts = vec![" from ".into(), self.add_source(depth, false)];
        let joins = *self.rng.pick(&[0, 0, 0, 1, 1, 1, 2]);
        for at in 1..=joins {
            parts.push(self.join(depth, at == joins).optional());
        }
        Tree::Node(Role::Plain, parts)
    }

    fn join(&mut self, depth: usize, is_last: bool) -> Tree {
        const KINDS: [&str; 8] = [
            "join",
            "join",
            "left join",
            "left join",
            "right join",
            "full join",
            "cross join",
            ",",
        ];
        let kind = match *self.rng.pick(&KINDS) {
            // The `ON` clause of a later join could not reference tables before the comma.
            "," if !is_last => "cross join",
            kind => kind,
        };
        let sources = &mut self.scopes.last_mut().expect("a join has a scope").sources;
        // The next item could make the unqualified names of merged columns ambiguous.
        let merged = sources.pop_if(|item| item.alias.is_empty()).map(|item| item.columns);
        let before = sources.len();
        let source =
            self.add_source(depth, matches!(kind, "join" | "left join" | "cross join" | ","));
        let (prefix, condition) = match kind {
            "cross join" | "," => ("", Tree::empty()),
            _ => self.join_by_name(&merged.unwrap_or_default()).unwrap_or_else(|| {
                ("", tree![" on ", self.join_condition(before, kind == "full join")])
            }),
        };
        tree![if kind == "," { "" } else { " " }, prefix, kind, " ", source, condition]
    }

    /// Sometimes joins the last `FROM` item by the names of its columns, and adds the merged
    /// columns to the scope as an item without an alias. `merged` has those of the previous join.
    /// Returns the text before the join, which is `NATURAL` or empty, and the text after it.
    fn join_by_name(&mut self, merged: &[Column]) -> Option<(&'static str, Tree)> {
        let name = |column: &Column| column.text.rsplit('.').next().unwrap_or_default().to_owned();
        let sources = &mut self.scopes.last_mut()?.sources;
        let (last, earlier) = sources.split_last()?;
        let inputs = earlier.iter().flat_map(|source| &source.columns);
        let inputs = inputs.filter(|input| merged.iter().all(|column| column.text != name(input)));
        let (mut columns, mut is_natural) = (Vec::new(), self.rng.percent(30));
        for right in &last.columns {
            let namesakes = inputs.clone().chain(merged).filter(|left| name(left) == name(right));
            match namesakes.collect::<Vec<_>>()[..] {
                [] => {}
                [left] if left.ty == right.ty && types::is_ordered(left.ty) => {
                    columns.push(Column { text: name(right), ty: right.ty });
                }
                _ => is_natural = false,
            }
        }
        if columns.is_empty() || !self.rng.percent(40) {
            return None;
        } else if !is_natural {
            columns.truncate(self.rng.between(1, 2));
        }
        let using = format!(" using ({})", columns.iter().map(name).collect::<Vec<_>>().join(", "));
        sources.push(Source { columns, has_whole_row: false, ..source("", &[], false) });
        Some(if is_natural { ("natural ", Tree::empty()) } else { ("", using.into()) })
    }

    /// Generates a condition that joins the first `before` items of the `FROM` clause with the
    /// remaining ones. It is usually a column equality, and never more than that if `only_equality`
    /// is set.
    fn join_condition(&mut self, before: usize, only_equality: bool) -> Tree {
        let Some(scope) = self.scopes.last() else { return "true".into() };
        let (earlier, last) = scope.sources.split_at(before);
        let mut pairs = Vec::new();
        for right in last.iter().flat_map(|source| &source.columns) {
            for left in earlier.iter().flat_map(|source| &source.columns) {
                if left.ty == right.ty && types::is_ordered(left.ty) {
                    pairs.push(format!("{} = {}", left.text, right.text));
                }
            }
        }
        let equality = if pairs.is_empty() { "true".into() } else { self.rng.pick(&pairs).clone() };
        match self.rng.below(10) {
            _ if only_equality => equality.into(),
            0 | 1 => self.value("bool", 2),
            2 | 3 => tree![equality, tree![" and ", self.value("bool", 1)].optional()],
            _ => equality.into(),
        }
    }

    /// Generates a `FROM` item with subqueries nested at most `depth` deep, and adds its columns to
    /// the scope. If `may_be_lateral` is set, it sometimes may reference the preceding items.
    fn add_source(&mut self, depth: usize, may_be_lateral: bool) -> Tree {
        let is_lateral = may_be_lateral && self.rng.percent(30);
        let siblings = match self.scopes.last_mut() {
            Some(scope) if !is_lateral => std::mem::take(&mut scope.sources),
            _ => Vec::new(),
        };
        let (text, source) = self.source(depth, is_lateral);
        if let Some(scope) = self.scopes.last_mut() {
            if !is_lateral {
                scope.sources = siblings;
            }
            scope.sources.push(source);
        }
        text
    }

    fn source(&mut self, depth: usize, is_lateral: bool) -> (Tree, Source) {
        let is_varied = self.prefers_derived_items && self.scopes.len() == 1;
        match self.rng.below(if is_varied { 55 } else { 100 }) {
            0..22 if depth > 0 => {
                let alias = self.alias("q");
                let column_types = self.types(3);
                let query = self.query(&column_types, depth - 1);
                let lateral = if is_lateral { "lateral " } else { "" };
                (
                    tree![lateral, "(", query, format!(") as {alias}")],
                    source(&alias, &column_types, false),
                )
            }
            22..26 => {
                let alias = self.alias("v");
                let column_types = self.types(3);
                let row = |generator: &mut Self| {
                    let values = column_types.iter().map(|ty| {
                        format!("{}::{ty}", types::constant(ty, false, &mut generator.rng))
                    });
                    format!("({})", values.collect::<Vec<_>>().join(", ")).into()
                };
                let rows = (0..3).map(|_| row(self)).collect();
                let names: Vec<String> =
                    (1..=column_types.len()).map(|at| format!("c{at}")).collect();
                let text = tree![
                    "(values ",
                    Tree::list(", ", rows),
                    format!(") as {alias}({})", names.join(", "))
                ];
                (text, source(&alias, &column_types, false))
            }
            26..34 => self.set_function(),
            34..50 if !self.ctes.is_empty() => {
                let named = self.rng.pick(&self.ctes).clone();
                let alias = self.alias("n");
                self.scans += 1;
                let types: Vec<Type> = named.columns.iter().map(|column| column.ty).collect();
                (format!("{} as {alias}", named.alias).into(), source(&alias, &types, false))
            }
            _ => {
                let table = self.rng.pick(self.tables);
                let mut alias = self.alias("t");
                if is_varied && self.scans == 0 && self.rng.percent(30) {
                    // A name can then mean both the row and one of its columns.
                    alias.clone_from(&self.rng.pick(&table.columns).name);
                }
                self.scans += 1;
                (format!("{} as {alias}", table.name).into(), table.source(&alias))
            }
        }
    }

    fn set_function(&mut self) -> (Tree, Source) {
        let alias = self.alias("f");
        match self.rng.below(7) {
            6 => {
                let (condition, columns) = (self.value("bool", 0), "(c1 int4, c2 text)");
                let rest = format!(" then '[{{\"c1\": 1}}, {{}}]'::jsonb end) as {alias}{columns}");
                (
                    tree!["jsonb_to_recordset(case when ", condition, rest],
                    source(&alias, &["int4", "text"], false),
                )
            }
            4 => {
                let (numbers, words) = (self.value("int4[]", 1), self.value("text[]", 0));
                let names = format!(")) with ordinality as {alias}(c1, c2, c3)");
                (
                    tree!["rows from (unnest(", numbers, "), unnest(", words, names],
                    source(&alias, &["int4", "text", "int8"], false),
                )
            }
            5 => {
                let step = self.rng.between(1, 3);
                let text = format!(
                    "(select generate_series(1, generate_series(0, 3), {step}), (jsonb_each_text('{{\"a\": 1, \"b\": null}}')).*) as {alias}(c1, c2, c3)"
                );
                (text.into(), source(&alias, &["int4", "text", "text"], false))
            }
            0 => {
                let end = self.value("int4", 0);
                (
                    tree!["generate_series(1, ", end, format!(" % 5) as {alias}(c1)")],
                    source(&alias, &["int4"], false),
                )
            }
            1 => {
                let array = self.value("int4[]", 1);
                let text = tree!["unnest(", array, format!(") with ordinality as {alias}(c1, c2)")];
                (text, source(&alias, &["int4", "int8"], false))
            }
            2 => {
                let array = self.value("text[]", 1);
                (
                    tree!["unnest(", array, format!(") as {alias}(c1)")],
                    source(&alias, &["text"], false),
                )
            }
            _ => {
                let array = self.value("jsonb", 0);
                let text = tree![
                    "jsonb_array_elements(case when jsonb_typeof(",
                    array.clone(),
                    ") = 'array' then ",
                    array,
                    format!(" end) as {alias}(c1)")
                ];
                (text, source(&alias, &["jsonb"], false))
            }
        }
    }

    /// Generates a subquery expression of type `ty`, which may be correlated.
    pub fn subquery_value(&mut self, ty: Type, depth: usize) -> Tree {
        let allows_window = std::mem::replace(&mut self.allows_window, false);
        let written = if ty == "bool" {
            self.subquery_condition(depth)
        } else {
            self.subquery_scalar(ty, depth)
        };
        self.allows_window = allows_window;
        written
    }

    fn subquery_condition(&mut self, depth: usize) -> Tree {
        let ty = self.any_type();
        let depth = depth.min(1);
        match self.rng.below(7) {
            6 if types::is_ordered(ty) => self.row_comparison(ty, depth),
            0 | 1 => tree!["exists (", self.select(&[ty], depth), ")"],
            2 => tree!["(not exists (", self.select(&[ty], depth), "))"],
            3 => tree!["(", self.value(ty, 0), " in (", self.select(&[ty], depth), "))"],
            4 => tree!["(", self.value(ty, 0), " not in (", self.select(&[ty], depth), "))"],
            _ => {
                let comparison =
                    *self.rng.pick(&[" = any (", " < any (", " >= all (", " <> all ("]);
                tree!["(", self.value(ty, 0), comparison, self.select(&[ty], depth), "))"]
            }
        }
    }

    /// Generates a comparison of a row with the first, any or all rows of a subquery.
    fn row_comparison(&mut self, ty: Type, depth: usize) -> Tree {
        let row = tree!["((", self.value(ty, 0), ", ", self.value("int4", 0), ")"];
        let (operator, rows) =
            (*self.rng.pick(&[" = ", " <> ", " < ", " >= "]), self.select(&[ty, "int4"], depth));
        match *self.rng.pick(&["any (", "all (", ""]) {
            "" => tree![
                row,
                operator,
                "(select c1, c2 from (",
                rows,
                ") as one order by 1, 2 limit 1))"
            ],
            quantifier => tree![row, operator, quantifier, rows, "))"],
        }
    }

    /// Generates a scalar subquery of type `ty`: either an ungrouped aggregate or the first row of
    /// an ordered query, whose nesting is limited by `depth`.
    fn subquery_scalar(&mut self, ty: Type, depth: usize) -> Tree {
        if self.rng.percent(30) && types::is_ordered(ty) {
            return tree![
                "(select c1 from (",
                self.select(&[ty], depth.min(1)),
                ") as one order by 1 limit 1)"
            ];
        }
        self.scopes.push(Scope::default());
        let from = self.from(0);
        let condition = self.clause(" where ", 80);
        if let Some(scope) = self.scopes.last_mut() {
            scope.grouped = Some(Vec::new());
        }
        let call = self.aggregate_call(ty, 1);
        self.scopes.pop();
        match call {
            Some(call) => tree!["(select ", call, from, condition, ")"],
            None => types::constant(ty, false, &mut self.rng).into(),
        }
    }
}

/// Describes a `FROM` item named `alias` whose columns `c1`, `c2` and so on have the given `types`.
/// `has_key` is whether `c1` is unique.
pub fn source(alias: &str, types: &[Type], has_key: bool) -> Source {
    let column = |(at, ty): (usize, &Type)| Column { text: format!("{alias}.c{}", at + 1), ty };
    let columns = types.iter().enumerate().map(column).collect();
    Source { alias: alias.into(), columns, has_key, has_whole_row: true }
}
