//! Lowering of DML statements, `CALL` and `EXPLAIN`.

use basalt_ast::{
    Access, Assignment, AssignmentTarget, ColumnTarget, ConflictTarget, ConflictUpdate, Delete,
    ExplainOption, Expr, Ident, Insert, Merge, MergeAction, MergeClause, MergeMatch, OnConflict,
    SelectItem, Span, Statement, TableAlias, TableFactor, TableSource, TableWithJoins, TargetTable,
    Update,
};
use basalt_base::{SqlError, SqlResult};
use sqlparser::ast as sql;
use sqlparser::tokenizer::Location;

use super::{InsertClauses, Lowering, reject, syntax_error, unsupported};
use crate::error::offset_position;
use crate::sentinels::{REPLACE, is_only, name_sentinel, sentinel_name};
use crate::span::Source;

impl Lowering<'_> {
    /// Converts a whole statement, and restores the `clauses` that were removed from its tokens.
    pub fn statement_with(
        mut self,
        statement: &mut sql::Statement,
        clauses: InsertClauses,
    ) -> SqlResult<Statement> {
        self.inserts = clauses;
        let lowered = self.statement(statement)?;
        unsupported(&[
            (!self.inserts.overriding.is_empty(), "OVERRIDING in this position"),
            (!self.inserts.conflict_targets.is_empty(), "ON CONFLICT in this position"),
        ])?;
        Ok(lowered)
    }

    #[inline(never)]
    pub(super) fn statement(&mut self, statement: &mut sql::Statement) -> SqlResult<Statement> {
        use sql::Statement as S;
        Ok(match statement {
            S::Query(query) => Statement::Query(self.query(query)?),
            S::Insert(insert) => Statement::Insert(self.insert(insert)?),
            S::Update(update) => Statement::Update(self.update(update)?),
            S::Delete(delete) => Statement::Delete(self.delete(delete)?),
            S::Merge(merge) => Statement::Merge(self.merge(merge)?),
            S::Call(call) => Statement::Call(self.function(call)?),
            S::Explain {
                analyze,
                verbose,
                statement,
                format,
                options,
                query_plan,
                estimate,
                ..
            } => {
                let is_foreign = format.is_some() || *query_plan || *estimate;
                unsupported(&[(is_foreign, "this form of EXPLAIN")])?;
                let keywords = [(*analyze, "analyze"), (*verbose, "verbose")].into_iter();
                let keywords =
                    keywords.filter(|(is_present, _)| *is_present).map(|(_, keyword)| {
                        let name = Ident { is_quoted: false, ..Ident::new(keyword) };
                        ExplainOption { name, value: String::new() }
                    });
                let listed = self.list(options.get_or_insert_default(), Self::explain_option)?;
                let statement = Box::new(self.nested(|this| this.statement(statement))?);
                Statement::Explain { options: keywords.chain(listed).collect(), statement }
            }
            other => return Err(SqlError::unsupported(statement_name(other))),
        })
    }

    fn explain_option(&mut self, option: &mut sql::UtilityOption) -> SqlResult<ExplainOption> {
        let text = option.arg.as_ref().map(ToString::to_string).unwrap_or_default();
        let value = text.trim_matches('\'').to_lowercase();
        Ok(ExplainOption { name: self.ident(&mut option.name)?, value })
    }

    fn insert(&mut self, insert: &mut sql::Insert) -> SqlResult<Box<Insert>> {
        let has_other_clause = insert.or.is_some()
            || insert.ignore
            || insert.overwrite
            || insert.by_name
            || insert.overriding.is_some()
            || !insert.assignments.is_empty()
            || insert.partitioned.is_some()
            || !insert.after_columns.is_empty()
            || insert.output.is_some()
            || insert.replace_into
            || insert.insert_alias.is_some()
            || insert.multi_table_insert_type.is_some();
        unsupported(&[(has_other_clause, "this clause of INSERT")])?;
        let sql::TableObject::TableName(name) = &mut insert.table else {
            return Err(SqlError::unsupported("INSERT into anything but a table"));
        };
        let name = self.name(name)?;
        let alias = insert.table_alias.as_mut().map(|alias| self.ident(&mut alias.alias));
        let alias = alias.transpose()?.map(|name| TableAlias { name, columns: Vec::new() });
        let start = insert.insert_token.0.span.start;
        let targets = self.list(&mut insert.columns, Self::column_target)?;
        let (columns, mut paths): (_, Vec<Vec<Access>>) =
            targets.into_iter().map(|target| (target.column, target.path)).unzip();
        if paths.iter().all(Vec::is_empty) {
            paths.clear();
        }
        Ok(Box::new(Insert {
            table: TargetTable { name, is_only: false, alias },
            columns,
            paths,
            overriding: claim(&mut self.inserts.overriding, start),
            source: insert.source.as_mut().map(|source| self.query(source)).transpose()?,
            on_conflict: match &mut insert.on {
                Some(sql::OnInsert::OnConflict(clause)) => Some(self.on_conflict(clause, start)?),
                Some(_) => return Err(SqlError::unsupported("ON DUPLICATE KEY UPDATE")),
                None => None,
            },
            returning: self.returning(&mut insert.returning)?,
        }))
    }

    fn insert_columns(&mut self, columns: &mut Vec<sql::ObjectName>) -> SqlResult<Vec<Ident>> {
        self.list(columns, |this, name| {
            unsupported(&[(name.0.len() != 1, "INSERT into a part of a column in MERGE")])?;
            Ok(this.parts(name)?.remove(0))
        })
    }

    /// Converts the `ON CONFLICT` clause of the `INSERT` that starts at `insert`.
    fn on_conflict(
        &mut self,
        clause: &mut sql::OnConflict,
        insert: Location,
    ) -> SqlResult<OnConflict> {
        let target = match &mut clause.conflict_target {
            Some(sql::ConflictTarget::OnConstraint(name)) => {
                Some(ConflictTarget::Constraint(Ident::printable(self.name(name)?.name)))
            }
            Some(sql::ConflictTarget::Columns { columns, predicate }) => {
                let keys = self.idents(columns)?.into_iter().map(Expr::Identifier).collect();
                Some(ConflictTarget::Index { keys, predicate: self.optional(predicate.as_mut())? })
            }
            None => match claim(&mut self.inserts.conflict_targets, insert) {
                Some(mut target) => Some(ConflictTarget::Index {
                    keys: self.exprs(&mut target.keys)?,
                    predicate: self.optional(target.predicate.as_mut())?,
                }),
                None => None,
            },
        };
        let update = match &mut clause.action {
            sql::OnConflictAction::DoNothing => None,
            sql::OnConflictAction::DoUpdate(update) => {
                let is_replace = matches!(&update.assignments[..], [only]
                    if matches!(&only.target, sql::AssignmentTarget::ColumnName(name)
                        if name_sentinel(name) == Some(REPLACE)));
                let assignments = if is_replace {
                    Vec::new()
                } else {
                    self.assignments(&mut update.assignments)?
                };
                Some(ConflictUpdate {
                    assignments,
                    selection: self.optional(update.selection.as_mut())?,
                })
            }
        };
        Ok(OnConflict { target, update })
    }

    fn returning(
        &mut self,
        items: &mut Option<Vec<sql::SelectItem>>,
    ) -> SqlResult<Option<Vec<SelectItem>>> {
        items.as_mut().map(|items| self.items(items)).transpose()
    }

    fn update(&mut self, update: &mut sql::Update) -> SqlResult<Box<Update>> {
        use sql::UpdateTableFromKind::{AfterSet, BeforeSet};
        let has_other_clause = update.or.is_some()
            || update.output.is_some()
            || !update.order_by.is_empty()
            || update.limit.is_some()
            || update.settings.is_some()
            || !update.table.joins.is_empty();
        unsupported(&[(has_other_clause, "this clause of UPDATE")])?;
        reject(&[(update.on_cluster.is_some(), "ON CLUSTER")])?;
        Ok(Box::new(Update {
            table: self.target(&mut update.table.relation)?,
            assignments: self.assignments(&mut update.assignments)?,
            from: match &mut update.from {
                Some(AfterSet(from) | BeforeSet(from)) => self.from(from)?,
                None => Vec::new(),
            },
            selection: self.optional(update.selection.as_mut())?,
            returning: self.returning(&mut update.returning)?,
        }))
    }

    fn delete(&mut self, delete: &mut sql::Delete) -> SqlResult<Box<Delete>> {
        use sql::FromTable::{WithFromKeyword, WithoutKeyword};
        let (WithFromKeyword(from) | WithoutKeyword(from)) = &mut delete.from;
        let [target] = from.as_mut_slice() else {
            return Err(SqlError::unsupported("DELETE from several tables"));
        };
        let has_other_clause = !delete.tables.is_empty()
            || delete.output.is_some()
            || !delete.order_by.is_empty()
            || delete.limit.is_some()
            || delete.settings.is_some()
            || !target.joins.is_empty();
        unsupported(&[(has_other_clause, "this clause of DELETE")])?;
        reject(&[(delete.on_cluster.is_some(), "ON CLUSTER")])?;
        Ok(Box::new(Delete {
            table: self.target(&mut target.relation)?,
            using: self.from(delete.using.get_or_insert_default())?,
            selection: self.optional(delete.selection.as_mut())?,
            returning: self.returning(&mut delete.returning)?,
        }))
    }

    fn target(&mut self, factor: &mut sql::TableFactor) -> SqlResult<TargetTable> {
        let sql::TableFactor::Table {
            args: None, sample, with_hints, with_ordinality, name, ..
        } = factor
        else {
            return Err(SqlError::unsupported("a DML target other than a table"));
        };
        reject(&[
            (sample.is_some(), "TABLESAMPLE on a target table"),
            (*with_ordinality, "WITH ORDINALITY on a target table"),
            (!with_hints.is_empty(), "a table hint"),
        ])?;
        let is_only = is_only(name);
        let TableFactor { source: TableSource::Table { name, .. }, alias } = self.factor(factor)?
        else {
            unreachable!("a table without arguments is lowered to a table");
        };
        let has_columns = alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
        reject(&[(has_columns, "a column alias list on a target table")])?;
        Ok(TargetTable { name, is_only, alias })
    }

    fn assignments(&mut self, list: &mut Vec<sql::Assignment>) -> SqlResult<Vec<Assignment>> {
        self.list(list, |this, assignment| {
            let target = match &mut assignment.target {
                sql::AssignmentTarget::ColumnName(name) => {
                    AssignmentTarget::Column(this.column_target(name)?)
                }
                sql::AssignmentTarget::Tuple(names) => {
                    AssignmentTarget::Row(this.list(names, Self::column_target)?)
                }
            };
            Ok(Assignment { target, value: this.expr(&mut assignment.value)? })
        })
    }

    fn column_target(&mut self, name: &mut sql::ObjectName) -> SqlResult<ColumnTarget> {
        use sql::ObjectNamePart::Identifier;
        let (column, path) = match name.0.as_mut_slice() {
            [Identifier(column)] => (column, Vec::new()),
            [Identifier(column), Identifier(part)] => match sentinel_name(part) {
                Some(text) => (column, self.subscripts(text, self.span(part.span))?),
                None => (column, vec![Access::Field(self.ident(part)?)]),
            },
            _ => return Err(SqlError::unsupported("assignment to a nested field")),
        };
        Ok(ColumnTarget { column: self.ident(column)?, path })
    }

    /// Parses the [encoded subscripts](crate::subscripts) `text`, which were written at `span`.
    fn subscripts(&mut self, text: &str, span: Span) -> SqlResult<Vec<Access>> {
        // A name takes the place of the sentinel's prefix, and of the character before the bracket.
        let (text, offset) = (text.replacen('$', "x", 1), span.start.saturating_sub(2));
        let source = Source::new(&text);
        let mut parsed =
            crate::parse_raw_expression(&source).map_err(|e| offset_position(e, offset))?;
        let sql::Expr::CompoundFieldAccess { access_chain, .. } = &mut parsed else {
            return Err(SqlError::internal("invalid encoded subscripts"));
        };
        Lowering { offset, depth: self.depth, ..Lowering::new(&source) }.path(access_chain)
    }

    fn merge(&mut self, merge: &mut sql::Merge) -> SqlResult<Box<Merge>> {
        let returning = match &mut merge.output {
            Some(sql::OutputClause::Returning { select_items, .. }) => {
                Some(self.items(select_items)?)
            }
            Some(_) => return Err(SqlError::unsupported("OUTPUT")),
            None => None,
        };
        Ok(Box::new(Merge {
            table: self.target(&mut merge.table)?,
            source: TableWithJoins { relation: self.factor(&mut merge.source)?, joins: Vec::new() },
            on: self.expr(&mut merge.on)?,
            clauses: self.list(&mut merge.clauses, Self::merge_clause)?,
            returning,
        }))
    }

    fn merge_clause(&mut self, clause: &mut sql::MergeClause) -> SqlResult<MergeClause> {
        const ACTION_CONDITION: &str = "WHERE in an action of MERGE";
        use sql::MergeClauseKind as K;
        let kind = match clause.clause_kind {
            K::Matched => MergeMatch::Matched,
            K::NotMatched | K::NotMatchedByTarget => MergeMatch::OnlySource,
            K::NotMatchedBySource => MergeMatch::OnlyTarget,
        };
        let condition = self.optional(clause.predicate.as_mut())?;
        let action = match &mut clause.action {
            sql::MergeAction::DoNothing { .. } => MergeAction::Nothing,
            sql::MergeAction::Delete { .. } => MergeAction::Delete,
            sql::MergeAction::Update(update) => {
                let sql::MergeUpdateKind::Set(assignments) = &mut update.kind else {
                    return Err(SqlError::unsupported("UPDATE SET *"));
                };
                let has_condition =
                    update.update_predicate.is_some() || update.delete_predicate.is_some();
                unsupported(&[(has_condition, ACTION_CONDITION)])?;
                MergeAction::Update(self.assignments(assignments)?)
            }
            sql::MergeAction::Insert(insert) => {
                let sql::MergeInsertKind::Values(values) = &mut insert.kind else {
                    return Err(SqlError::unsupported("INSERT ROW"));
                };
                unsupported(&[(insert.insert_predicate.is_some(), ACTION_CONDITION)])?;
                let columns = self.insert_columns(&mut insert.columns)?;
                let Ok([values]) = <[_; 1]>::try_from(self.values(values)?.rows) else {
                    return Err(syntax_error("INSERT in MERGE must specify exactly one row"));
                };
                match claim(&mut self.inserts.overriding, insert.insert_token.0.span.start) {
                    Some(overriding) => {
                        MergeAction::InsertOverriding { columns, overriding, values }
                    }
                    None => MergeAction::Insert { columns, values },
                }
            }
        };
        Ok(MergeClause { kind, condition, action })
    }
}

/// Removes and returns the clause of the `INSERT` that starts at `insert`, if it has one.
fn claim<T>(clauses: &mut Vec<(Location, T)>, insert: Location) -> Option<T> {
    let at = clauses.iter().position(|(owner, _)| *owner == insert)?;
    Some(clauses.remove(at).1)
}

/// Returns the leading keywords of `statement`, such as `CREATE SERVER`, for an error message.
fn statement_name(statement: &sql::Statement) -> String {
    let text = statement.to_string();
    let is_keyword = |word: &&str| word.chars().all(|c| c.is_ascii_uppercase());
    let words: Vec<&str> = text.split_whitespace().take(2).take_while(is_keyword).collect();
    if words.is_empty() { "this statement".to_owned() } else { words.join(" ") }
}
