//! `GRANT` and `REVOKE` of privileges, and `ALTER DEFAULT PRIVILEGES`.
//!
//! A statement acts on behalf of one *grantor* per object: the owner if the requester owns the
//! object or is a superuser, and otherwise the role through which the requester has the most grant
//! options. `REVOKE` removes only that grantor's grants. Privileges for which the grantor has no
//! grant option are skipped with a warning (PostgreSQL manual, "GRANT").

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{DatabaseId, NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::privilege::{AclKind, GrantAction, PrivilegeList, Privileges};
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};

use super::acl::{Acl, AclChange, AclEditor, AclItem, AclObject, DefaultAcl, Securable};
use super::errors::{denied, invalid_grant};
use super::request::{DefaultPrivilegeChange, GrantSpec, PrivilegeChange};
use super::{AccessOp, Editor, check_change_count};

/// A `GRANT` or `REVOKE` whose grantees have been resolved.
struct Statement<'a> {
    action: GrantAction,
    list: &'a PrivilegeList,
    grantees: Vec<UserId>,
}

impl Statement<'_> {
    /// Returns the privileges that the statement names for a whole object of this kind.
    fn privileges(&self, kind: AclKind) -> Privileges {
        match (self.list.is_all, self.action.is_revoke) {
            (true, true) => kind.grantable(),
            (true, false) => kind.all(),
            (false, _) => self.list.whole,
        }
    }
}

/// One ACL that a statement changes.
struct Target {
    securable: Securable,
    /// The relation whose grant options also count, if the object is a column.
    relation: Option<Securable>,
    privileges: Privileges,
    /// Whether the statement says `ALL`, so that skipping some privileges deserves no warning.
    is_all: bool,
    /// The object's name in warnings, such as `"t"`. `None` suppresses warnings and errors.
    label: Option<String>,
    /// The object's description in errors, such as `table t`.
    description: String,
}

impl Editor {
    fn statement<'a>(&self, grant: &'a GrantSpec) -> SqlResult<Statement<'a>> {
        let grantees = grant.grantees.iter().map(|name| self.catalog.users.grantee(name));
        let grantees = grantees.collect::<SqlResult<_>>()?;
        Ok(Statement { action: grant.action, list: &grant.privileges, grantees })
    }

    pub(super) fn change_privileges(&mut self, change: &PrivilegeChange) -> SqlResult<()> {
        let PrivilegeChange { grant, kind, objects } = change;
        let statement = self.statement(grant)?;
        let per_grantee = objects.len().saturating_mul(statement.list.columns.len().max(1));
        check_change_count(per_grantee.saturating_mul(statement.grantees.len()))?;
        if !statement.list.columns.is_empty() && *kind != AclKind::Table {
            return Err(invalid_grant("column privileges are only valid for relations"));
        }
        // `ON TABLE` also accepts sequences, whose privileges are checked per relation.
        let of_sequences =
            if *kind == AclKind::Table { Privileges::USAGE } else { Privileges::NONE };
        check_valid(statement.list.whole - of_sequences, *kind)?;
        for &oid in objects {
            let targets = match kind {
                AclKind::Table | AclKind::Sequence => {
                    let table = self.relation(TableId(oid), *kind)?;
                    self.relation_targets(&statement, &table)?
                }
                _ => vec![self.object_target(&statement, *kind, oid)?],
            };
            targets.iter().try_for_each(|target| self.change_acl(&statement, target))?;
        }
        Ok(())
    }

    fn relation(&self, id: TableId, kind: AclKind) -> SqlResult<TableRef> {
        let Some(table) = self.catalog.by_id(id) else {
            let message = format!("relation with OID {id} does not exist");
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        };
        if kind == AclKind::Sequence && table.sequence().is_none() {
            let message = format!("\"{}\" is not a sequence", table.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        Ok(table.clone())
    }

    fn object_target(
        &self,
        statement: &Statement<'_>,
        kind: AclKind,
        oid: u32,
    ) -> SqlResult<Target> {
        let catalog = &self.catalog;
        let found = match kind {
            AclKind::Database => {
                let database = catalog.databases.get(DatabaseId(oid));
                database.map(|def| (Securable::database(def), &*def.name))
            }
            AclKind::Schema => {
                let schema = catalog.namespaces.by_id(NamespaceId(oid));
                schema.map(|schema| (Securable::schema(schema), &*schema.name))
            }
            AclKind::Function => {
                catalog.functions.by_oid(oid).map(|def| (Securable::function(def), &*def.name))
            }
            AclKind::Type => {
                catalog.types.by_oid(oid).map(|def| (Securable::user_type(def), def.name()))
            }
            AclKind::Role => {
                catalog.users.get(UserId(oid)).map(|role| (Securable::role(role.id), &*role.name))
            }
            AclKind::Table | AclKind::Sequence | AclKind::Column => None,
        };
        let Some((securable, name)) = found else {
            let message = format!("{} with OID {oid} does not exist", kind.noun());
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        };
        Ok(Target {
            securable,
            relation: None,
            privileges: statement.privileges(kind),
            is_all: statement.list.is_all,
            label: Some(format!("\"{name}\"")),
            description: format!("{} {name}", kind.noun()),
        })
    }

    /// Returns the ACLs of a relation and its columns that `statement` changes.
    fn relation_targets(
        &mut self,
        statement: &Statement<'_>,
        table: &TableDef,
    ) -> SqlResult<Vec<Target>> {
        let (securable, name) = (Securable::relation(table), &table.name);
        let named = statement.privileges(securable.kind);
        let privileges = named & securable.kind.grantable();
        if privileges != named && securable.kind == AclKind::Table {
            return Err(invalid_grant("invalid privilege type USAGE for table"));
        }
        if privileges != named {
            let message =
                format!("sequence \"{name}\" only supports USAGE, SELECT, and UPDATE privileges");
            self.report(SqlState::InvalidGrantOperation, message);
        }
        let noun = if securable.kind == AclKind::Table { "table" } else { "sequence" };
        let whole = (!privileges.is_empty()).then(|| Target {
            securable,
            relation: None,
            privileges,
            is_all: statement.list.is_all,
            label: Some(format!("\"{name}\"")),
            description: format!("{noun} {name}"),
        });
        let mut targets = Vec::from_iter(whole);
        let listed = listed_columns(statement.list, table)?;
        // Revoking a privilege on a table also revokes it on each column.
        let implied = match statement.action.is_revoke {
            true => privileges & AclKind::Column.all(),
            false => Privileges::NONE,
        };
        for ((position, column), id) in (0..).zip(&table.columns).zip(table.column_ids()) {
            let (object, own) = (AclObject::Column(table.id, id), listed.get(&position));
            if own.is_none() && (implied.is_empty() || self.catalog.acls.stored(object).is_none()) {
                continue;
            }
            let privileges = own.map_or(implied, |own| *own | implied);
            let description = format!("column \"{}\" of relation \"{name}\"", column.name);
            targets.push(Target {
                securable: Securable::column(table, position),
                relation: Some(securable),
                privileges,
                is_all: privileges == AclKind::Column.all(),
                label: own.map(|_| description.clone()),
                description,
            });
        }
        Ok(targets)
    }

    fn change_acl(&mut self, statement: &Statement<'_>, target: &Target) -> SqlResult<()> {
        let Target { securable, relation, .. } = target;
        let acls = self.catalog.acls_of(securable.object);
        let acl = acls.effective(securable).into_owned();
        let mut sources = acl.clone();
        sources.items.extend(relation.iter().flat_map(|r| acls.effective(r).into_owned().items));
        let (grantor, grantable) = self.best_grantor(&sources, securable.owner, target.privileges);
        self.check_grantable(statement, target, grantable)?;
        let mut editor = AclEditor { catalog: &self.catalog, owner: securable.owner, acl };
        for &grantee in &statement.grantees {
            let action = statement.action;
            editor.apply(AclChange { action, grantee, grantor, privileges: grantable })?;
        }
        let acl = editor.acl;
        self.put_acl(securable, acl);
        Ok(())
    }

    /// Returns the role on whose behalf the requester grants or revokes `wanted`, and the subset of
    /// `wanted` for which that role has the grant option in `acl`.
    fn best_grantor(&self, acl: &Acl, owner: UserId, wanted: Privileges) -> (UserId, Privileges) {
        if self.catalog.is_superuser(self.requester) {
            return (owner, wanted);
        }
        let mut best = (self.requester, Privileges::NONE);
        for role in self.catalog.users.inherited_roles(self.requester) {
            let own = acl.items.iter().filter(|item| item.grantee == role);
            let grantable = own.fold(Privileges::NONE, |all, item: &AclItem| all | item.grantable);
            let grantable = if role == owner { wanted } else { grantable & wanted };
            if grantable.iter().count() > best.1.iter().count() {
                best = (role, grantable);
            }
        }
        best
    }

    /// Warns if the requester has the grant option for only part of the target's privileges, which
    /// is `grantable`. Fails with 42501 if the requester has no privilege on the object at all.
    fn check_grantable(
        &mut self,
        statement: &Statement<'_>,
        target: &Target,
        grantable: Privileges,
    ) -> SqlResult<()> {
        let Some(label) = &target.label else { return Ok(()) };
        let quantity = if grantable.is_empty() {
            let rights = self.catalog.rights(self.requester);
            let held = |object: &Securable| rights.privileges(object) | rights.grantable(object);
            let held = held(&target.securable) | target.relation.as_ref().map_or(grantable, held);
            if !held.intersects(target.securable.kind.grantable()) {
                return Err(denied(format!("permission denied for {}", target.description)));
            }
            "no"
        } else if grantable != target.privileges && !target.is_all {
            "not all"
        } else {
            return Ok(());
        };
        let (state, outcome) = match statement.action.is_revoke {
            true => (SqlState::PrivilegeNotRevoked, "could be revoked"),
            false => (SqlState::PrivilegeNotGranted, "were granted"),
        };
        self.report(state, format!("{quantity} privileges {outcome} for {label}"));
        Ok(())
    }

    pub(super) fn change_default_privileges(
        &mut self,
        change: &DefaultPrivilegeChange,
    ) -> SqlResult<()> {
        let DefaultPrivilegeChange { grant, kind, creators, schemas } = change;
        let statement = self.statement(grant)?;
        let scopes = creators.len().max(1).saturating_mul(schemas.len().max(1));
        check_change_count(scopes.saturating_mul(statement.grantees.len()))?;
        if !statement.list.columns.is_empty() {
            return Err(invalid_grant("default privileges cannot be set for columns"));
        }
        check_valid(statement.list.whole, *kind)?;
        let creators = self.default_creators(creators)?;
        let schema = |name: &String| Ok(Some(self.catalog.namespaces.require(name)?.id));
        let mut schemas = schemas.iter().map(schema).collect::<SqlResult<Vec<_>>>()?;
        if schemas.is_empty() {
            schemas.push(None);
        } else if *kind == AclKind::Schema {
            let message = "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS";
            return Err(invalid_grant(message));
        }
        let (action, privileges) = (statement.action, statement.privileges(*kind));
        for creator in creators {
            for &schema in &schemas {
                let securable = Securable::future(DefaultAcl { creator, schema, kind: *kind });
                self.edit_acl(&securable, |editor| {
                    statement.grantees.iter().try_for_each(|&grantee| {
                        editor.apply(AclChange { action, grantee, grantor: creator, privileges })
                    })
                })?;
            }
        }
        Ok(())
    }

    /// Resolves the roles after `FOR ROLE`, of which the requester must be a member.
    fn default_creators(&self, names: &[String]) -> SqlResult<Vec<UserId>> {
        let users = &self.catalog.users;
        if names.is_empty() {
            return Ok(Vec::from_iter(users.get(self.requester).map(|user| user.id)));
        }
        let creator = |name: &String| match users.require(name)?.id {
            id if users.is_member(self.requester, id) => Ok(id),
            _ => Err(denied(format!("must be member of role \"{name}\""))),
        };
        names.iter().map(creator).collect()
    }

    fn edit_acl(
        &mut self,
        securable: &Securable,
        edit: impl FnOnce(&mut AclEditor<'_>) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let acl = self.catalog.acl(securable).into_owned();
        let mut editor = AclEditor { catalog: &self.catalog, owner: securable.owner, acl };
        edit(&mut editor)?;
        let acl = editor.acl;
        self.put_acl(securable, acl);
        Ok(())
    }

    /// Revokes the privileges of the roles `names` on objects that they do not own, as
    /// `REVOKE ALL … CASCADE` by the requester would, and removes their default privileges. Grants
    /// by other grantors therefore remain.
    pub(super) fn drop_owned_privileges(&mut self, names: &[String]) -> SqlResult<()> {
        for name in names {
            let role = self.catalog.users.require(name)?.id;
            self.catalog.check_may_drop_owned(self.requester, role)?;
            let is_own = |object: &AclObject| matches!(object, AclObject::Default(scope) if scope.creator == role);
            let defaults = self.catalog.acls.iter().map(|(object, _)| object).filter(is_own);
            for object in defaults.collect::<Vec<_>>() {
                self.apply(AccessOp::PutAcl { object, acl: None });
            }
            let mentioning = self.catalog.stored_acls().filter(|(_, acl)| acl.mentions(role));
            let objects = mentioning.filter_map(|(object, _)| self.catalog.securable(object));
            let objects: Vec<Securable> = objects.filter(|object| object.owner != role).collect();
            self.revoke_all(role, &objects)?;
        }
        Ok(())
    }

    fn revoke_all(&mut self, role: UserId, objects: &[Securable]) -> SqlResult<()> {
        let statement = Statement {
            action: GrantAction { is_revoke: true, option: false, cascade: true },
            list: &PrivilegeList { is_all: true, ..PrivilegeList::default() },
            grantees: vec![role],
        };
        let mut relations = BTreeSet::new();
        for securable in objects {
            let oid = match securable.object {
                AclObject::Relation(id) | AclObject::Column(id, _) => {
                    relations.insert(id);
                    continue;
                }
                AclObject::Default(_) => {
                    self.edit_acl(securable, |editor| editor.revoke_everything(role))?;
                    continue;
                }
                AclObject::Database(id) => id.0,
                AclObject::Schema(id) => id.0,
                AclObject::Role(id) => id.0,
                AclObject::Function(oid) | AclObject::Type(oid) => oid,
            };
            let target = self.object_target(&statement, securable.kind, oid)?;
            self.change_acl(&statement, &target)?;
        }
        for id in relations {
            let table = self.relation(id, AclKind::Table)?;
            for target in self.relation_targets(&statement, &table)? {
                self.change_acl(&statement, &target)?;
            }
        }
        Ok(())
    }
}

/// Fails with 0LP01 if one of `privileges` does not apply to objects of this kind.
fn check_valid(privileges: Privileges, kind: AclKind) -> SqlResult<()> {
    let invalid = privileges - kind.grantable();
    if invalid.is_empty() {
        return Ok(());
    }
    let keyword = invalid.keyword().replace("TEMPORARY", "TEMP");
    Err(invalid_grant(format!("invalid privilege type {keyword} for {}", kind.noun())))
}

/// Returns the column privileges in `list` by column position. Fails with 42703 if `table` lacks
/// one of the columns.
fn listed_columns(
    list: &PrivilegeList,
    table: &TableDef,
) -> SqlResult<BTreeMap<ColumnIndex, Privileges>> {
    let mut listed: BTreeMap<ColumnIndex, Privileges> = BTreeMap::new();
    for (name, privileges) in &list.columns {
        check_valid(*privileges, AclKind::Column)?;
        let is_visible = |at: &ColumnIndex| !table.columns[usize::from(*at)].hidden;
        let Some(position) = table.column(name).filter(is_visible) else {
            let message =
                format!("column \"{name}\" of relation \"{}\" does not exist", table.name);
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        };
        *listed.entry(position).or_default() |= *privileges;
    }
    Ok(listed)
}
