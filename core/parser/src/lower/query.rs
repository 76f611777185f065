//! Lowering of queries and `FROM` items.

use basalt_ast::{
    Arguments, ColumnAlias, Cte, CycleClause, Distinct, Expr, GroupItem, Ident, Join,
    JoinConstraint, JoinType, LockClause, LockStrength, LockWait, NamedWindow, QualifiedName,
    Query, SearchClause, Select, SelectItem, SetExpr, SetOperator, Span, Star, TableAlias,
    TableFactor, TableSample, TableSource, TableWithJoins, Value, Values, With,
};
use basalt_base::{SqlError, SqlResult};
use sqlparser::ast::{self as sql, Expr as E};

use super::{Lowering, reject, syntax_error, unsupported};
use crate::sentinels::{self, call_sentinel, is_only, is_sentinel, name_sentinel};

impl Lowering<'_> {
    pub fn query(&mut self, query: &mut sql::Query) -> SqlResult<Box<Query>> {
        let has_other_clause = query.for_clause.is_some()
            || query.settings.is_some()
            || query.format_clause.is_some()
            || !query.pipe_operators.is_empty();
        unsupported(&[(has_other_clause, "this clause of a query")])?;
        self.query_level += 1;
        let outer_count = std::mem::take(&mut self.unnamed_subqueries);
        let with = query.with.as_mut().map(|with| self.with(with)).transpose()?;
        let body = self.body(&mut query.body)?;
        let order_by = match query.order_by.as_mut().map(|order| &mut order.kind) {
            Some(sql::OrderByKind::Expressions(keys)) => self.order(keys)?,
            Some(sql::OrderByKind::All(_)) => return Err(SqlError::unsupported("ORDER BY ALL")),
            None => Vec::new(),
        };
        let (limit, with_ties, offset, locks) = (None, false, None, self.locks(&mut query.locks)?);
        let mut lowered = Box::new(Query { with, body, order_by, limit, with_ties, offset, locks });
        self.add_limit(query, &mut lowered)?;
        self.unnamed_subqueries = outer_count;
        self.query_level -= 1;
        let has_clause = !lowered.order_by.is_empty()
            || lowered.limit.is_some()
            || lowered.offset.is_some()
            || !lowered.locks.is_empty();
        let is_dml = matches!(lowered.body, SetExpr::Dml(_));
        reject(&[(is_dml && has_clause, "a clause of a query after a data-modifying statement")])?;
        Ok(lowered)
    }

    fn add_limit(&mut self, query: &mut sql::Query, lowered: &mut Query) -> SqlResult<()> {
        match &mut query.limit_clause {
            Some(sql::LimitClause::LimitOffset { limit, offset, limit_by }) => {
                unsupported(&[(!limit_by.is_empty(), "LIMIT BY")])?;
                match limit {
                    Some(E::Function(call))
                        if call_sentinel(call) == Some(sentinels::WITH_TIES) =>
                    {
                        lowered.limit = self.function(call)?.args.exprs.pop();
                        lowered.with_ties = true;
                    }
                    limit => lowered.limit = self.optional(limit.as_mut())?,
                }
                lowered.offset = self.optional(offset.as_mut().map(|offset| &mut offset.value))?;
            }
            Some(sql::LimitClause::OffsetCommaLimit { .. }) => {
                return Err(syntax_error("LIMIT #,# syntax is not supported")
                    .with_hint("Use separate LIMIT and OFFSET clauses."));
            }
            None => {}
        }
        let Some(fetch) = &mut query.fetch else { return Ok(()) };
        reject(&[(lowered.limit.is_some(), "LIMIT together with FETCH")])?;
        if fetch.percent {
            return Err(syntax_error("syntax error at or near \"PERCENT\""));
        }
        let one = || Expr::Value(Value::Number("1".to_owned()), Span::EMPTY);
        lowered.limit = Some(self.optional(fetch.quantity.as_mut())?.unwrap_or_else(one));
        lowered.with_ties = fetch.with_ties;
        Ok(())
    }

    fn locks(&mut self, locks: &mut [sql::LockClause]) -> SqlResult<Vec<LockClause>> {
        let (mut lowered, mut has_key) = (Vec::new(), false);
        for lock in locks {
            if lock.of.as_ref().and_then(name_sentinel) == Some(sentinels::KEY_LOCK) {
                has_key = true;
                continue;
            }
            let strength = match (lock.lock_type, std::mem::take(&mut has_key)) {
                (sql::LockType::Share, true) => LockStrength::KeyShare,
                (sql::LockType::Share, false) => LockStrength::Share,
                (sql::LockType::Update, true) => LockStrength::NoKeyUpdate,
                (sql::LockType::Update, false) => LockStrength::Update,
            };
            let wait = match lock.nonblock {
                None => LockWait::Wait,
                Some(sql::NonBlock::SkipLocked) => LockWait::SkipLocked,
                Some(sql::NonBlock::Nowait) => LockWait::NoWait,
            };
            let of = lock.of.as_mut().map(|name| self.name(name)).transpose()?;
            lowered.push(LockClause { strength, of: of.map(|name| name.name), wait });
        }
        Ok(lowered)
    }

    fn with(&mut self, with: &mut sql::With) -> SqlResult<With> {
        let ctes = self.list(&mut with.cte_tables, Self::cte)?;
        Ok(With { recursive: with.recursive, ctes, span: self.span(with.with_token.0.span) })
    }

    fn cte(&mut self, cte: &mut sql::Cte) -> SqlResult<Cte> {
        reject(&[(cte.from.is_some(), "FROM after a WITH query")])?;
        let alias = self.alias(&mut cte.alias, false)?;
        let (mut search, mut cycle) = (None, None);
        if let Some(sql::OrderBy { kind: sql::OrderByKind::Expressions(keys), .. }) =
            &mut cte.query.order_by
        {
            while let Some(sql::OrderByExpr { expr: E::Function(call), .. }) = keys.last_mut()
                && let Some(clause @ ("cycle" | "depth" | "breadth")) = call_sentinel(call)
            {
                let (is_cycle, is_depth_first) = (clause == "cycle", clause == "depth");
                let mut args = self.function(call)?.args.exprs.into_iter();
                let invalid = || syntax_error("syntax error in SEARCH or CYCLE clause");
                if is_cycle {
                    cycle = Some(Box::new(cycle_clause(&mut args).ok_or_else(invalid)?));
                } else {
                    search = Some(search_clause(&mut args, is_depth_first).ok_or_else(invalid)?);
                }
                keys.pop();
            }
        }
        let materialized = cte.materialized.map(|how| how == sql::CteAsMaterialized::Materialized);
        Ok(Cte { alias, materialized, query: self.query(&mut cte.query)?, search, cycle })
    }

    fn body(&mut self, body: &mut sql::SetExpr) -> SqlResult<SetExpr> {
        use sql::SetExpr as S;
        self.nested(|this| match body {
            S::Select(select) => this.select(select).map(SetExpr::Select),
            S::Query(group) if is_union_group(group) => {
                reject(&[(
                    group.with.is_some() || group.order_by.is_some(),
                    "this clause of a UNION operand",
                )])?;
                this.body(&mut group.body)
            }
            S::Query(query) => this.query(query).map(SetExpr::Query),
            S::SetOperation { left, op, set_quantifier, right } => {
                let (op, all) = set_operator(*op, *set_quantifier)?;
                let (left, right) = (this.body(left)?.into(), this.body(right)?.into());
                Ok(SetExpr::SetOperation { left, op, all, right })
            }
            S::Values(values) => this.values(values).map(SetExpr::Values),
            S::Insert(dml) | S::Update(dml) | S::Delete(dml) | S::Merge(dml) => {
                this.statement(dml).map(SetExpr::Dml)
            }
            S::Table(_) => Err(SqlError::unsupported("TABLE in this position")),
        })
    }

    #[inline(never)]
    pub(super) fn values(&mut self, values: &mut sql::Values) -> SqlResult<Values> {
        let mut span = Span::EMPTY;
        let rows = self.list(&mut values.rows, |this, row| {
            span = span.union(this.span(row.opening_token.0.span.union(&row.closing_token.0.span)));
            this.exprs(&mut row.content)
        })?;
        Ok(Values { rows, span })
    }

    #[inline(never)]
    fn select(&mut self, select: &mut sql::Select) -> SqlResult<Box<Select>> {
        unsupported(&[
            (select.into.is_some(), "SELECT INTO"),
            (select.top.is_some(), "TOP"),
            (!select.lateral_views.is_empty(), "LATERAL VIEW"),
            (select.qualify.is_some(), "QUALIFY"),
            (select.prewhere.is_some(), "PREWHERE"),
            (!select.connect_by.is_empty(), "CONNECT BY"),
            (!select.cluster_by.is_empty(), "CLUSTER BY"),
            (!select.distribute_by.is_empty(), "DISTRIBUTE BY"),
            (!select.sort_by.is_empty(), "SORT BY"),
            (select.value_table_mode.is_some(), "SELECT AS"),
            (select.exclude.is_some(), "EXCLUDE"),
        ])?;
        let sql::GroupByExpr::Expressions(groups, modifiers) = &mut select.group_by else {
            return Err(SqlError::unsupported("GROUP BY ALL"));
        };
        unsupported(&[(!modifiers.is_empty(), "GROUP BY … WITH")])?;
        let has_distinct_groups =
            groups.first().is_some_and(|first| is_sentinel(first, sentinels::DISTINCT));
        if has_distinct_groups {
            groups.remove(0);
        }
        Ok(Box::new(Select {
            distinct: match &mut select.distinct {
                None | Some(sql::Distinct::All) => None,
                Some(sql::Distinct::Distinct) => Some(Distinct::Rows),
                Some(sql::Distinct::On(keys)) => Some(Distinct::On(self.exprs(keys)?)),
            },
            projection: self.items(&mut select.projection)?,
            from: self.from(&mut select.from)?,
            selection: self.optional(select.selection.as_mut())?,
            group_by: self.list(groups, Self::group_item)?,
            has_distinct_groups,
            having: self.optional(select.having.as_mut())?,
            windows: self.list(&mut select.named_window, Self::named_window)?,
            span: self.span(select.select_token.0.span),
        }))
    }

    fn named_window(&mut self, named: &mut sql::NamedWindowDefinition) -> SqlResult<NamedWindow> {
        let sql::NamedWindowExpr::WindowSpec(spec) = &mut named.1 else {
            return Err(syntax_error("a window definition must be in parentheses"));
        };
        Ok(NamedWindow { name: self.ident(&mut named.0)?, window: self.window(spec)? })
    }

    pub(super) fn items(&mut self, items: &mut Vec<sql::SelectItem>) -> SqlResult<Vec<SelectItem>> {
        self.list(items, Self::item)
    }

    fn item(&mut self, item: &mut sql::SelectItem) -> SqlResult<SelectItem> {
        use sql::SelectItem as I;
        use sql::SelectItemQualifiedWildcardKind::ObjectName;
        Ok(match item {
            I::UnnamedExpr(E::Function(call))
            | I::ExprWithAlias { expr: E::Function(call), .. }
                if call_sentinel(call) == Some(sentinels::FIELDS) =>
            {
                // The sentinel's name has the span of the parenthesis, and its last argument that
                // of the asterisk.
                let call = self.function(call)?;
                let Ok([row, star]) = <[Expr; 2]>::try_from(call.args.exprs) else {
                    return Err(syntax_error("syntax error at or near \"*\""));
                };
                SelectItem::Fields { row, span: call.name.span.union(star.span()) }
            }
            // The column of an SQL/JSON aggregate is not named after the aggregate that implements
            // it.
            I::UnnamedExpr(E::Function(call)) if call_sentinel(call) == Some(sentinels::JSON) => {
                let name = crate::sql_json::function_name(self.json_text(&call.name).0);
                let alias = name.ends_with("agg").then(|| Ident::printable(name));
                SelectItem::Expr { expr: self.nested(|this| this.json_expr(call))?, alias }
            }
            I::UnnamedExpr(expr) => SelectItem::Expr { expr: self.expr(expr)?, alias: None },
            I::ExprWithAlias { expr, alias } => {
                SelectItem::Expr { expr: self.expr(expr)?, alias: Some(self.ident(alias)?) }
            }
            I::Wildcard(options) => {
                reject(&[(options.opt_alias.is_some(), "an alias for *")])?;
                let span = self.span(options.wildcard_token.0.span);
                SelectItem::Star(Star { qualifier: Vec::new(), is_parenthesized: false, span })
            }
            // As in PostgreSQL, an alias after `name.*` has no effect.
            I::QualifiedWildcard(ObjectName(name), options) => {
                SelectItem::Star(self.star(name, options.wildcard_token.0.span)?)
            }
            _ => return Err(SqlError::unsupported("this item of a select list")),
        })
    }

    fn group_item(&mut self, item: &mut E) -> SqlResult<GroupItem> {
        let mut elements = |lists: &mut Vec<Vec<E>>| {
            self.list(lists, |this, keys| this.exprs(keys).map(grouping_element))
        };
        Ok(match item {
            E::Rollup(lists) => GroupItem::Rollup(elements(lists)?),
            E::Cube(lists) => GroupItem::Cube(elements(lists)?),
            E::GroupingSets(lists) => {
                let set = |keys: Vec<Expr>| match <[Expr; 1]>::try_from(keys) {
                    Ok([key]) => grouping_set(key),
                    Err(keys) => Ok(GroupItem::List(keys)),
                };
                GroupItem::Sets(elements(lists)?.into_iter().map(set).collect::<SqlResult<_>>()?)
            }
            key => grouping_set(self.expr(key)?)?,
        })
    }

    pub(super) fn from(
        &mut self,
        items: &mut Vec<sql::TableWithJoins>,
    ) -> SqlResult<Vec<TableWithJoins>> {
        self.list(items, Self::joined_table)
    }

    fn joined_table(&mut self, item: &mut sql::TableWithJoins) -> SqlResult<TableWithJoins> {
        let relation = self.factor(&mut item.relation)?;
        Ok(TableWithJoins { relation, joins: self.list(&mut item.joins, Self::join)? })
    }

    fn join(&mut self, join: &mut sql::Join) -> SqlResult<Join> {
        use sql::JoinOperator as J;
        reject(&[(join.global, "GLOBAL JOIN")])?;
        let relation = self.factor(&mut join.relation)?;
        let (kind, constraint) = match &mut join.join_operator {
            J::CrossJoin(sql::JoinConstraint::None) => {
                let constraint = JoinConstraint::Cross;
                return Ok(Join { kind: JoinType::Inner, relation, constraint });
            }
            J::Join(constraint) | J::Inner(constraint) => (JoinType::Inner, constraint),
            J::Left(constraint) | J::LeftOuter(constraint) => (JoinType::Left, constraint),
            J::Right(constraint) | J::RightOuter(constraint) => (JoinType::Right, constraint),
            J::FullOuter(constraint) => (JoinType::Full, constraint),
            _ => return Err(SqlError::unsupported("this kind of join")),
        };
        let constraint = match constraint {
            sql::JoinConstraint::On(condition) => JoinConstraint::On(self.expr(condition)?),
            sql::JoinConstraint::Using(names) => {
                JoinConstraint::Using(self.list(names, |this, name| {
                    reject(&[(name.0.len() > 1, "a qualified name in USING")])?;
                    Ok(this.parts(name)?.remove(0))
                })?)
            }
            sql::JoinConstraint::UsingAlias(..) => {
                return Err(SqlError::unsupported("an alias of JOIN … USING"));
            }
            sql::JoinConstraint::Natural => JoinConstraint::Natural,
            sql::JoinConstraint::None => {
                return Err(syntax_error("syntax error: a JOIN needs ON or USING")
                    .with_hint("Use CROSS JOIN for a Cartesian product."));
            }
        };
        Ok(Join { kind, relation, constraint })
    }

    pub(super) fn factor(&mut self, factor: &mut sql::TableFactor) -> SqlResult<TableFactor> {
        use sql::TableFactor as F;
        check_table_clauses(factor)?;
        let (source, alias) = match factor {
            F::Table { name, alias, with_ordinality: false, .. }
            | F::Function { name, alias, with_ordinality: false, .. }
                if name_sentinel(name) == Some(sentinels::JSON) =>
            {
                (self.json_source(name)?, alias)
            }
            F::Table { name, alias, args: None, sample, .. } => {
                let (is_only, name) = (is_only(name), self.name(name)?);
                let sample = sample.as_mut().map(|sample| self.sample(sample)).transpose()?;
                (TableSource::Table { name, is_only, sample }, alias)
            }
            F::Table {
                name,
                alias,
                args: Some(sql::TableFunctionArgs { args, settings: None }),
                with_ordinality,
                ..
            }
            | F::Function { name, alias, args, with_ordinality, .. } => {
                let is_rows_from = name_sentinel(name) == Some(sentinels::ROWS_FROM);
                let (name, args) = (self.name(name)?, Box::new(self.arguments(args, false)?));
                let with_ordinality = *with_ordinality;
                if is_rows_from {
                    reject(&[(!args.names.is_empty() || args.star, "this item of ROWS FROM")])?;
                    (TableSource::RowsFrom { calls: args.exprs, with_ordinality }, alias)
                } else {
                    (TableSource::Function { name, args, with_ordinality }, alias)
                }
            }
            F::UNNEST { alias, array_exprs, with_ordinality, with_offset: false, .. } => {
                let args =
                    Box::new(Arguments { exprs: self.exprs(array_exprs)?, ..Arguments::default() });
                let (name, with_ordinality) = (QualifiedName::plain("unnest"), *with_ordinality);
                (TableSource::Function { name, args, with_ordinality }, alias)
            }
            F::Derived { lateral, subquery, alias, sample: None } => (
                TableSource::Subquery { query: self.query(subquery)?, is_lateral: *lateral },
                alias,
            ),
            F::NestedJoin { table_with_joins, alias } => {
                let join = self.nested(|this| this.joined_table(table_with_joins))?;
                (TableSource::Join(Box::new(join)), alias)
            }
            _ => return Err(SqlError::unsupported("this item of FROM")),
        };
        let is_call = matches!(source, TableSource::Function { .. } | TableSource::RowsFrom { .. });
        let alias = alias.as_mut().map(|alias| self.alias(alias, is_call)).transpose()?;
        let is_subquery = matches!(source, TableSource::Subquery { .. });
        let alias = alias.or_else(|| is_subquery.then(|| self.unnamed_subquery()));
        Ok(TableFactor { source, alias })
    }

    /// Returns an alias for a subquery that has none. In the outermost query, it is the one that
    /// PostgreSQL prints in views.
    ///
    /// The alias depends only on the level of the query and the position within it. It therefore
    /// hides no alias of an enclosing query, and an expression that `GROUP BY` or `ORDER BY`
    /// repeats still equals the one in the select list.
    fn unnamed_subquery(&mut self) -> TableAlias {
        let name = match (self.query_level, self.unnamed_subqueries) {
            (1, 0) => "unnamed_subquery".to_owned(),
            (1, count) => format!("unnamed_subquery_{count}"),
            (level, count) => format!("unnamed_subquery_{level}_{count}"),
        };
        self.unnamed_subqueries += 1;
        TableAlias { name: basalt_ast::Ident::new(&name), columns: Vec::new() }
    }

    fn sample(&mut self, sample: &mut sql::TableSampleKind) -> SqlResult<Box<TableSample>> {
        use sql::TableSampleKind::{AfterTableAlias, BeforeTableAlias};
        use sql::TableSampleMethod::{Bernoulli, System};
        let (BeforeTableAlias(sample) | AfterTableAlias(sample)) = sample;
        let has_unit = sample.quantity.as_ref().is_some_and(|size| size.unit.is_some());
        reject(&[
            (has_unit, "ROWS or PERCENT in TABLESAMPLE"),
            (sample.bucket.is_some() || sample.offset.is_some(), "BUCKET or OFFSET in TABLESAMPLE"),
        ])?;
        let (Some(method @ (Bernoulli | System)), Some(size)) =
            (&sample.name, &mut sample.quantity)
        else {
            return Err(SqlError::unsupported(
                "a TABLESAMPLE method other than BERNOULLI or SYSTEM",
            ));
        };
        unsupported(&[(sample.seed.is_some(), "TABLESAMPLE … REPEATABLE")])?;
        if let sql::Expr::Function(call) = &mut size.value
            && call_sentinel(call) == Some(sentinels::ROW_COUNT)
        {
            let Ok([count]) = <[Expr; 1]>::try_from(self.function(call)?.args.exprs) else {
                return Err(syntax_error("tablesample method system_rows requires 1 argument"));
            };
            let method = basalt_ast::SampleMethod::SystemRows;
            return Ok(Box::new(TableSample { method, percent: count }));
        }
        let method = match method {
            Bernoulli => basalt_ast::SampleMethod::Bernoulli,
            _ => basalt_ast::SampleMethod::System,
        };
        Ok(Box::new(TableSample { method, percent: self.expr(&mut size.value)? }))
    }

    /// Converts an alias. Its columns can have types only if `allows_types` is set.
    fn alias(&mut self, alias: &mut sql::TableAlias, allows_types: bool) -> SqlResult<TableAlias> {
        let name = self.ident(&mut alias.name)?;
        let columns = self.list(&mut alias.columns, |this, column| {
            let name = this.ident(&mut column.name)?;
            let has_type = column.data_type.is_some();
            reject(&[(has_type && !allows_types, "a type in a column alias list")])?;
            let data_type = column.data_type.as_mut().map(|ty| this.type_name(ty)).transpose()?;
            Ok(ColumnAlias { name, data_type })
        })?;
        Ok(TableAlias { name, columns })
    }
}

/// Returns whether `query` is a [group](crate::flat_lists::group_unions) that was not written.
fn is_union_group(query: &sql::Query) -> bool {
    matches!(&query.limit_clause, Some(sql::LimitClause::LimitOffset { limit: Some(limit), .. })
        if is_sentinel(limit, sentinels::UNION_GROUP))
}

/// Rejects the clauses that sqlparser accepts after the name of any table or function.
fn check_table_clauses(factor: &sql::TableFactor) -> SqlResult<()> {
    let sql::TableFactor::Table {
        args,
        with_hints,
        version,
        with_ordinality,
        partitions,
        json_path,
        sample,
        index_directives,
        ..
    } = factor
    else {
        return Ok(());
    };
    reject(&[
        (args.is_some() && sample.is_some(), "TABLESAMPLE on a function"),
        (args.is_some() && !with_hints.is_empty(), "a table hint"),
    ])?;
    let has_other_clause = !with_hints.is_empty()
        || version.is_some()
        || *with_ordinality && args.is_none()
        || !partitions.is_empty()
        || !index_directives.is_empty()
        || json_path.is_some();
    unsupported(&[(has_other_clause, "this clause of a table in FROM")])
}

/// Returns the operator, and whether it is followed by `ALL`.
fn set_operator(
    op: sql::SetOperator,
    quantifier: sql::SetQuantifier,
) -> SqlResult<(SetOperator, bool)> {
    let op = match op {
        sql::SetOperator::Union => SetOperator::Union,
        sql::SetOperator::Intersect => SetOperator::Intersect,
        sql::SetOperator::Except => SetOperator::Except,
        sql::SetOperator::Minus => return Err(SqlError::unsupported("MINUS")),
    };
    match quantifier {
        sql::SetQuantifier::All => Ok((op, true)),
        sql::SetQuantifier::Distinct | sql::SetQuantifier::None => Ok((op, false)),
        _ => Err(SqlError::unsupported("a set operation BY NAME")),
    }
}

/// Returns the keys of an element of `ROLLUP`, `CUBE` or `GROUPING SETS`, without the parentheses
/// that may enclose all of them.
fn grouping_element(mut keys: Vec<Expr>) -> Vec<Expr> {
    loop {
        keys = match <[Expr; 1]>::try_from(keys) {
            Ok([Expr::Nested(key)]) => vec![*key],
            // With the keyword `ROW`, the fields form one key.
            Ok([Expr::Row(fields, keyword)]) if fields.len() > 1 && keyword.is_empty() => fields,
            Ok(key) => return key.into(),
            Err(keys) => return keys,
        };
    }
}

/// Converts an item of `GROUP BY` or `GROUPING SETS` that sqlparser has parsed as an expression.
fn grouping_set(key: Expr) -> SqlResult<GroupItem> {
    Ok(match key {
        Expr::Row(keys, keyword) if keyword.is_empty() => GroupItem::List(keys),
        Expr::Function(call) if call.name.is_plain("rollup") || call.name.is_plain("cube") => {
            unsupported(&[(call.args.star || !call.args.names.is_empty(), "this GROUP BY item")])?;
            let elements = call.args.exprs.into_iter().map(|key| grouping_element(vec![key]));
            let item = if call.name.name == "cube" { GroupItem::Cube } else { GroupItem::Rollup };
            item(elements.collect())
        }
        key => GroupItem::Expr(key),
    })
}

fn into_ident(expr: Expr) -> Option<Ident> {
    if let Expr::Identifier(name) = expr { Some(name) } else { None }
}

/// Decodes the arguments of a [`SEARCH` sentinel](crate::recursion_clauses).
fn search_clause(
    args: &mut impl Iterator<Item = Expr>,
    is_depth_first: bool,
) -> Option<SearchClause> {
    let sequence = into_ident(args.next()?)?;
    let columns = args.map(into_ident).collect::<Option<_>>()?;
    Some(SearchClause { is_depth_first, columns, sequence })
}

/// Decodes the arguments of a [`CYCLE` sentinel](crate::recursion_clauses).
fn cycle_clause(args: &mut impl Iterator<Item = Expr>) -> Option<CycleClause> {
    let (mark, path) = (into_ident(args.next()?)?, into_ident(args.next()?)?);
    let values = [args.next()?, args.next()?];
    Some(CycleClause { columns: args.map(into_ident).collect::<Option<_>>()?, mark, values, path })
}
