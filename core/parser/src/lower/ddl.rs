//! Lowering of the DDL statements that sqlparser parses, and of columns, constraints and actions.

use basalt_ast::{Expr, Ident, SortOrder};
use basalt_base::{SqlError, SqlResult};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{Deferral, Identity, ReferentialAction};
use basalt_types::sequence::SequenceOptions;
use basalt_types::trigger::TriggerFiring;
use sqlparser::ast::{self as sql, AlterTableOperation as A, TableConstraint as C};

use super::{Lowering, at, deferral_of, parameter_text, reject, syntax_error, unsupported};
use crate::ast::RoleName;
use crate::identifiers::fold;
use crate::sentinels::{self, is_only, is_sentinel, sentinel_name};
use crate::table_ast::{
    ColumnAction, ColumnDef, ColumnOption, Constraint, ConstraintKind, CreateIndex,
    ExcludeConstraint, ForeignKey, IndexColumn, Key, NewColumnType, ReplicaIdentity, TableAction,
    TableStmt, TriggerSelection, Truncate,
};

const INDEX_NAME: &str = "an index name before the key columns";
const NOT_ENFORCED: &str = "NOT ENFORCED";

impl Lowering<'_> {
    /// Converts a statement for which [`super::is_ddl`] holds.
    pub fn table_statement(&mut self, statement: &mut sql::Statement) -> SqlResult<TableStmt> {
        use sql::Statement as S;
        Ok(match statement {
            S::CreateTable(_) => return Err(syntax_error("invalid keyword before TABLE")),
            S::CreateIndex(create) => TableStmt::CreateIndex(self.create_index(create)?),
            S::Truncate(truncate) => TableStmt::Truncate(self.truncate(truncate)?),
            S::Drop { object_type, if_exists, names, cascade, purge, table, .. } => {
                reject(&[(*purge, "PURGE"), (table.is_some(), "ON in DROP")])?;
                let (kind, names) = (object_kind(*object_type)?, self.list(names, Self::name)?);
                TableStmt::Drop { kind, names, if_exists: *if_exists, cascade: *cascade }
            }
            _ => unreachable!("the statement is not DDL"),
        })
    }

    pub fn column(&mut self, column: &mut sql::ColumnDef) -> SqlResult<ColumnDef> {
        let name = self.ident(&mut column.name)?;
        let data_type = self.type_name(&mut column.data_type).map_err(|e| at(e, name.span))?;
        let options = self.column_options(&name, std::mem::take(&mut column.options))?;
        Ok(ColumnDef { name, data_type, options })
    }

    /// Converts the clauses after the type of a domain.
    pub fn domain_options(
        &mut self,
        options: Vec<sql::ColumnOptionDef>,
    ) -> SqlResult<Vec<ColumnOption>> {
        use sql::ColumnOption as O;
        for sql::ColumnOptionDef { option, .. } in &options {
            if !matches!(
                option,
                O::Null | O::NotNull | O::Default(_) | O::Collation(_) | O::Check(_)
            ) {
                return Err(SqlError::unsupported(format_args!("{option} of a domain")));
            }
        }
        self.column_options(&Ident::new("value"), options)
    }

    fn column_options(
        &mut self,
        column: &Ident,
        options: Vec<sql::ColumnOptionDef>,
    ) -> SqlResult<Vec<ColumnOption>> {
        let mut lowered = Vec::with_capacity(options.len());
        for sql::ColumnOptionDef { mut name, option } in options {
            if let sql::ColumnOption::Comment(text) = &option
                && let Some(name) = text.strip_prefix(sentinels::SEQUENCE)
                && let Some(ColumnOption::Identity { sequence, .. }) = lowered.last_mut()
            {
                *sequence = Some(name.to_owned());
                continue;
            }
            let mut option = self.column_option(column, option)?;
            if let (ColumnOption::Constraint(constraint), Some(name)) = (&mut option, &mut name) {
                constraint.name = Some(self.word(name)?);
            }
            lowered.push(option);
        }
        Ok(lowered)
    }

    fn column_option(
        &mut self,
        column: &Ident,
        option: sql::ColumnOption,
    ) -> SqlResult<ColumnOption> {
        use sql::ColumnOption as O;
        let mut constraint = match option {
            O::Null => return Ok(ColumnOption::Null),
            O::NotNull => return Ok(ColumnOption::NotNull),
            O::Default(mut value) => return self.expr(&mut value).map(ColumnOption::Default),
            O::Collation(mut name) => return self.name(&mut name).map(ColumnOption::Collation),
            O::Generated { generated_as, generation_expr: Some(mut value), .. } => {
                if generated_as == sql::GeneratedAs::ByDefault {
                    let message = "for a generated column, GENERATED ALWAYS must be specified";
                    return Err(syntax_error(message));
                }
                return self.expr(&mut value).map(ColumnOption::Generated);
            }
            O::Generated { generated_as: sql::GeneratedAs::ExpStored, .. } | O::Identity(_) => {
                return Err(SqlError::unsupported("a generated column of this kind"));
            }
            O::Generated { generated_as, sequence_options, .. } => {
                let options = identity_options(sequence_options.as_deref())?;
                let identity = identity(Some(generated_as));
                return Ok(ColumnOption::Identity { identity, sequence: None, options });
            }
            O::PrimaryKey(key) => C::PrimaryKey(key),
            O::Unique(key) => C::Unique(key),
            O::ForeignKey(key) => C::ForeignKey(key),
            O::Check(check) => C::Check(check),
            other => return Err(SqlError::unsupported(format_args!("column option {other}"))),
        };
        Ok(ColumnOption::Constraint(Box::new(self.constraint(&mut constraint, Some(column))?)))
    }

    /// Converts a table constraint, or a constraint in the definition of `column`.
    pub fn constraint(
        &mut self,
        constraint: &mut C,
        column: Option<&Ident>,
    ) -> SqlResult<Constraint> {
        let is_primary = matches!(constraint, C::PrimaryKeyUsingIndex(_));
        let (kind, name, characteristics) = match constraint {
            C::PrimaryKey(key) => {
                let has_method = key.index_type.is_some() || !key.index_options.is_empty();
                check_key(key.index_name.as_ref(), has_method)?;
                let columns = self.key(&mut key.columns, &mut key.include, column)?;
                (ConstraintKind::PrimaryKey(columns), &mut key.name, key.characteristics)
            }
            C::Unique(unique) => {
                let has_method = unique.index_type.is_some() || !unique.index_options.is_empty();
                check_key(unique.index_name.as_ref(), has_method)?;
                let key = self.key(&mut unique.columns, &mut unique.include, column)?;
                let nulls_not_distinct =
                    unique.nulls_distinct == sql::NullsDistinctOption::NotDistinct;
                let kind = ConstraintKind::Unique { key, nulls_not_distinct };
                (kind, &mut unique.name, unique.characteristics)
            }
            C::PrimaryKeyUsingIndex(key) | C::UniqueUsingIndex(key) => {
                let index = self.word(&mut key.index_name)?;
                (
                    ConstraintKind::UsingIndex { index, is_primary },
                    &mut key.name,
                    key.characteristics,
                )
            }
            C::ForeignKey(key) => {
                let kind = ConstraintKind::ForeignKey(self.foreign_key(key, column)?);
                (kind, &mut key.name, key.characteristics)
            }
            C::Check(check) => {
                unsupported(&[(check.enforced == Some(false), NOT_ENFORCED)])?;
                let (condition, no_inherit) = (self.expr(&mut check.expr)?, check.no_inherit);
                (ConstraintKind::Check { condition, no_inherit }, &mut check.name, None)
            }
            C::Exclude(exclude) => {
                let kind = ConstraintKind::Exclude(self.exclusion(exclude)?);
                (kind, &mut exclude.name, exclude.characteristics)
            }
            other => {
                return Err(SqlError::unsupported(format_args!("the table constraint {other}")));
            }
        };
        let name = name.as_mut().map(|name| self.word(name)).transpose()?;
        Ok(Constraint { name, kind, deferral: deferral(characteristics)? })
    }

    fn key(
        &mut self,
        listed: &mut Vec<sql::IndexColumn>,
        include: &mut Vec<sql::Ident>,
        column: Option<&Ident>,
    ) -> SqlResult<Key> {
        let mut columns = self.list(listed, |this, column| {
            reject(&[(column.operator_class.is_some(), "an operator class in a key")])?;
            let key = this.sort_key(&mut column.column)?;
            let Expr::Identifier(name) = key.expr else {
                return Err(SqlError::unsupported("an expression in a key"));
            };
            unsupported(&[(!matches!(key.sort, None | Some(SortOrder::Asc)), "a descending key")])?;
            Ok(name)
        })?;
        columns.extend(column.cloned());
        Ok(Key { columns, include: self.list(include, Self::word)? })
    }

    fn foreign_key(
        &mut self,
        key: &mut sql::ForeignKeyConstraint,
        column: Option<&Ident>,
    ) -> SqlResult<ForeignKey> {
        use sql::ConstraintReferenceMatchKind::{Full, Partial};
        reject(&[(key.index_name.is_some(), INDEX_NAME)])?;
        unsupported(&[(key.match_kind == Some(Partial), "MATCH PARTIAL")])?;
        let (mut referenced, mut delete_sets) = (Vec::new(), Vec::new());
        for column in &mut key.referred_columns {
            match sentinel_name(column).and_then(|name| name.strip_prefix(sentinels::SET_COLUMN)) {
                Some(name) => delete_sets.push(name.to_owned()),
                None => referenced.push(self.word(column)?),
            }
        }
        Ok(ForeignKey {
            columns: match column {
                Some(column) => vec![column.clone()],
                None => self.idents(&mut key.columns)?,
            },
            table: self.name(&mut key.foreign_table)?,
            referenced,
            match_full: key.match_kind == Some(Full),
            on_update: referential_action(key.on_update),
            on_delete: referential_action(key.on_delete),
            delete_sets,
        })
    }

    fn exclusion(&mut self, exclude: &mut sql::ExcludeConstraint) -> SqlResult<ExcludeConstraint> {
        use sql::ExcludeConstraintOperator::{PGOperator, Token};
        Ok(ExcludeConstraint {
            method: exclude.index_method.as_ref().map(fold),
            elements: self.list(&mut exclude.elements, |this, element| {
                let operator = match &element.operator {
                    Token(name) => name.replace("!=", "<>"),
                    PGOperator(parts) => parts.last().cloned().unwrap_or_default(),
                };
                Ok((this.expr(&mut element.column.column.expr)?, operator))
            })?,
            include: self.list(&mut exclude.include, Self::word)?,
            predicate: self.optional(exclude.where_clause.as_deref_mut())?,
        })
    }

    fn create_index(&mut self, create: &mut sql::CreateIndex) -> SqlResult<CreateIndex> {
        reject(&[
            (create.r#async, "ASYNC"),
            (!create.index_options.is_empty(), "USING or COMMENT after the index columns"),
            (!create.alter_options.is_empty(), "ALGORITHM or LOCK"),
        ])?;
        let parameter = |option: &sql::Expr| match option {
            sql::Expr::BinaryOp { left, op: sql::BinaryOperator::Eq, right } => {
                (parameter_text(left), parameter_text(right))
            }
            name => (parameter_text(name), "true".to_owned()),
        };
        let name = create.name.as_mut().map(|name| self.name(name)).transpose()?;
        Ok(CreateIndex {
            name: name.map(|name| name.name),
            if_not_exists: create.if_not_exists,
            unique: create.unique,
            concurrently: create.concurrently,
            is_only: is_only(&create.table_name),
            table: self.name(&mut create.table_name)?,
            method: create.using.as_ref().map(|method| match method {
                sql::IndexType::Custom(name) => fold(name),
                known => known.to_string().to_ascii_lowercase(),
            }),
            columns: self.list(&mut create.columns, |this, column| {
                let key = this.sort_key(&mut column.column)?;
                let class_parameter =
                    column.operator_class.as_mut().and_then(crate::sentinels::take_class_parameter);
                let class = column.operator_class.as_mut().map(|class| this.name(class));
                Ok(IndexColumn { key, operator_class: class.transpose()?, class_parameter })
            })?,
            include: self.idents(&mut create.include)?,
            nulls_not_distinct: create.nulls_distinct == Some(false),
            parameters: create.with.iter().map(parameter).collect(),
            predicate: self.optional(create.predicate.as_mut())?,
        })
    }

    /// Converts an action of `ALTER TABLE`. One that drops several columns becomes several.
    pub fn table_actions(&mut self, operation: &mut A) -> SqlResult<Vec<TableAction>> {
        let A::DropColumn { column_names, if_exists, drop_behavior, .. } = operation else {
            return Ok(vec![self.table_action(operation)?]);
        };
        let (if_exists, cascade) = (*if_exists, is_cascade(*drop_behavior));
        let drop = |column| TableAction::DropColumn { column, if_exists, cascade };
        Ok(self.list(column_names, Self::word)?.into_iter().map(drop).collect())
    }

    fn table_action(&mut self, operation: &mut A) -> SqlResult<TableAction> {
        use sql::RenameTableNameKind::{As, To};
        Ok(match operation {
            A::RenameTable { table_name: To(to) | As(to) } => {
                reject(&[(to.0.len() > 1, "a qualified name in RENAME TO")])?;
                TableAction::Rename(self.name(to)?.name)
            }
            A::RenameColumn { old_column_name: from, new_column_name: to } => {
                TableAction::RenameColumn { from: self.ident(from)?, to: self.word(to)? }
            }
            A::RenameConstraint { old_name: from, new_name: to } => {
                TableAction::RenameConstraint { from: self.word(from)?, to: self.word(to)? }
            }
            A::AddColumn { if_not_exists, column_def, column_position, .. } => {
                unsupported(&[(column_position.is_some(), "ADD COLUMN at a position")])?;
                let column = self.column(column_def)?;
                TableAction::AddColumn { column, if_not_exists: *if_not_exists }
            }
            A::AlterColumn { column_name, op } => TableAction::AlterColumn {
                column: self.word(column_name)?,
                action: self.column_action(op)?,
            },
            A::AddConstraint { constraint, not_valid } => {
                let constraint = self.constraint(constraint, None)?;
                TableAction::AddConstraint { constraint, not_valid: *not_valid }
            }
            A::DropConstraint { if_exists, name, drop_behavior } => {
                let (name, cascade) = (self.word(name)?, is_cascade(*drop_behavior));
                TableAction::DropConstraint { name, if_exists: *if_exists, cascade }
            }
            A::ValidateConstraint { name } => TableAction::ValidateConstraint(self.word(name)?),
            A::ReplicaIdentity { identity } => TableAction::SetReplicaIdentity(match identity {
                sql::ReplicaIdentity::Default => ReplicaIdentity::Default,
                sql::ReplicaIdentity::Nothing => ReplicaIdentity::Nothing,
                sql::ReplicaIdentity::Full => ReplicaIdentity::Full,
                sql::ReplicaIdentity::Index(name) => ReplicaIdentity::Index(self.word(name)?),
            }),
            A::EnableTrigger { name } => set_firing(name, TriggerFiring::Origin),
            A::DisableTrigger { name } => set_firing(name, TriggerFiring::Disabled),
            A::EnableReplicaTrigger { name } => set_firing(name, TriggerFiring::Replica),
            A::EnableAlwaysTrigger { name } => set_firing(name, TriggerFiring::Always),
            A::EnableRowLevelSecurity => TableAction::EnableRowSecurity(true),
            A::DisableRowLevelSecurity => TableAction::EnableRowSecurity(false),
            A::ForceRowLevelSecurity => TableAction::ForceRowSecurity(true),
            A::NoForceRowLevelSecurity => TableAction::ForceRowSecurity(false),
            A::OwnerTo { new_owner } => TableAction::OwnerTo(match new_owner {
                sql::Owner::Ident(name) => RoleName::Named(fold(name)),
                sql::Owner::CurrentRole | sql::Owner::CurrentUser => RoleName::Current,
                sql::Owner::SessionUser => RoleName::Session,
            }),
            other => {
                let action = leading_keywords(other);
                return Err(SqlError::unsupported(format_args!("ALTER TABLE … {action}")));
            }
        })
    }

    fn column_action(
        &mut self,
        operation: &mut sql::AlterColumnOperation,
    ) -> SqlResult<ColumnAction> {
        use sql::AlterColumnOperation as O;
        Ok(match operation {
            O::SetNotNull => ColumnAction::SetNotNull,
            O::DropNotNull => ColumnAction::DropNotNull,
            O::SetDefault { value } if is_sentinel(value, sentinels::DROP_IDENTITY) => {
                ColumnAction::DropIdentity { if_exists: false }
            }
            O::SetDefault { value } if is_sentinel(value, sentinels::DROP_IDENTITY_IF_EXISTS) => {
                ColumnAction::DropIdentity { if_exists: true }
            }
            O::SetDefault { value } => ColumnAction::SetDefault(self.expr(value)?),
            O::DropDefault => ColumnAction::DropDefault,
            O::SetDataType { data_type, using, .. } => {
                let (data_type, collation) = match data_type {
                    sql::DataType::Table(Some(columns))
                        if columns.len() == 1 && sentinel_name(&columns[0].name).is_some() =>
                    {
                        let mut column = self.column(&mut columns[0])?;
                        let (Some(ColumnOption::Collation(name)), true) =
                            (column.options.pop(), column.options.is_empty())
                        else {
                            return Err(syntax_error("syntax error at or near \"COLLATE\""));
                        };
                        (column.data_type, Some(name))
                    }
                    other => (self.type_name(other)?, None),
                };
                let using = self.optional(using.as_mut())?;
                ColumnAction::SetType(Box::new(NewColumnType { data_type, collation, using }))
            }
            O::AddGenerated { generated_as, sequence_options } => ColumnAction::AddIdentity {
                identity: identity(*generated_as),
                options: identity_options(sequence_options.as_deref())?,
            },
            O::GenericOptions { .. } => return Err(SqlError::unsupported("OPTIONS of a column")),
        })
    }

    fn truncate(&mut self, truncate: &mut sql::Truncate) -> SqlResult<Truncate> {
        let has_other_clause = truncate.partitions.is_some() || truncate.on_cluster.is_some();
        unsupported(&[(has_other_clause, "this clause of TRUNCATE")])?;
        Ok(Truncate {
            tables: self.list(&mut truncate.table_names, |this, target| {
                let is_only = target.only || is_only(&target.name);
                Ok((this.name(&mut target.name)?, is_only))
            })?,
            restart_identity: truncate.identity == Some(sql::TruncateIdentityOption::Restart),
            cascade: truncate.cascade == Some(sql::CascadeOption::Cascade),
        })
    }
}

/// Rejects the clauses with which MySQL describes the index of a key.
fn check_key(index_name: Option<&sql::Ident>, has_method: bool) -> SqlResult<()> {
    reject(&[(index_name.is_some(), INDEX_NAME), (has_method, "USING or COMMENT in a key")])
}

fn object_kind(object_type: sql::ObjectType) -> SqlResult<ObjectKind> {
    Ok(match object_type {
        sql::ObjectType::Table => ObjectKind::Table,
        sql::ObjectType::Index => ObjectKind::Index,
        sql::ObjectType::Schema => ObjectKind::Schema,
        sql::ObjectType::Sequence => ObjectKind::Sequence,
        sql::ObjectType::View => ObjectKind::View,
        sql::ObjectType::MaterializedView => ObjectKind::MaterializedView,
        other => return Err(SqlError::unsupported(format_args!("DROP {other}"))),
    })
}

fn is_cascade(behavior: Option<sql::DropBehavior>) -> bool {
    behavior == Some(sql::DropBehavior::Cascade)
}

fn deferral(characteristics: Option<sql::ConstraintCharacteristics>) -> SqlResult<Deferral> {
    let Some(characteristics) = characteristics else { return Ok(Deferral::NotDeferrable) };
    unsupported(&[(characteristics.enforced == Some(false), NOT_ENFORCED)])?;
    let is_deferred = characteristics.initially == Some(sql::DeferrableInitial::Deferred);
    deferral_of(characteristics.deferrable, is_deferred)
}

fn referential_action(action: Option<sql::ReferentialAction>) -> ReferentialAction {
    match action {
        None | Some(sql::ReferentialAction::NoAction) => ReferentialAction::NoAction,
        Some(sql::ReferentialAction::Restrict) => ReferentialAction::Restrict,
        Some(sql::ReferentialAction::Cascade) => ReferentialAction::Cascade,
        Some(sql::ReferentialAction::SetNull) => ReferentialAction::SetNull,
        Some(sql::ReferentialAction::SetDefault) => ReferentialAction::SetDefault,
    }
}

fn identity(generated_as: Option<sql::GeneratedAs>) -> Identity {
    if generated_as == Some(sql::GeneratedAs::Always) {
        Identity::Always
    } else {
        Identity::ByDefault
    }
}

fn identity_options(list: Option<&[sql::SequenceOptions]>) -> SqlResult<SequenceOptions> {
    use sql::SequenceOptions as S;
    let number = |value: &sql::Expr| {
        let text = value.to_string().replace(' ', "");
        let invalid = |_| syntax_error(format!("invalid value for a sequence option: {text}"));
        text.parse::<i64>().map_err(invalid)
    };
    let mut options = SequenceOptions::default();
    for option in list.unwrap_or_default() {
        match option {
            S::IncrementBy(value, _) => options.increment = Some(number(value)?),
            S::MinValue(value) => options.min = Some(value.as_ref().map(number).transpose()?),
            S::MaxValue(value) => options.max = Some(value.as_ref().map(number).transpose()?),
            S::StartWith(value, _) => options.start = Some(number(value)?),
            S::Cache(value) => options.cache = Some(number(value)?),
            // sqlparser's flag is true for `NO CYCLE`.
            S::Cycle(no) => options.cycle = Some(!no),
            S::DataType(_) | S::OwnedBy(_) => {
                return Err(SqlError::unsupported("this option of an identity column"));
            }
        }
    }
    Ok(options)
}

fn set_firing(name: &sql::Ident, firing: TriggerFiring) -> TableAction {
    let triggers = match (name.quote_style, fold(name).as_str()) {
        (None, "all") => TriggerSelection::All,
        (None, "user") => TriggerSelection::User,
        (_, name) => TriggerSelection::Named(name.to_owned()),
    };
    TableAction::SetTriggerFiring { triggers, firing }
}

/// Returns the keywords at the start of `clause`, for an error message.
fn leading_keywords(clause: &A) -> String {
    let text = clause.to_string();
    let is_keyword = |word: &&str| word.bytes().all(|byte| byte.is_ascii_uppercase());
    let words = text.split_whitespace().take_while(is_keyword).collect::<Vec<_>>().join(" ");
    let has_list = text.get(words.len()..).is_some_and(|rest| rest.starts_with(" ("));
    if has_list { words + " (…)" } else { words }
}
