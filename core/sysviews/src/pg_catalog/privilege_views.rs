//! The rows of the `information_schema` views that list privileges and role memberships.
//!
//! A privilege is shown if the current user has the privileges of its grantor or grantee. The
//! `*_privileges` views also show the privileges of `PUBLIC`, and the `role_*_grants` views do not.

use std::collections::BTreeSet;

use basalt_base::UserId;
use basalt_catalog::access::{AclItem, Rights, Securable};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::{ADMIN, DATABASE_OWNER, Membership, PUBLIC};
use basalt_types::Datum;
use basalt_types::privilege::{AclKind, Privileges};
use basalt_types::schema::{RelationKind, TableDef};

use super::information_schema::yes_or_no;
use crate::virtual_table::{VirtualTableContext, text, user_relations, user_sequences};

/// One privilege in an access control list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    grantor: UserId,
    grantee: UserId,
    privilege: Privileges,
    is_grantable: bool,
}

/// A generator of the rows of one privilege view.
pub(super) struct PrivilegeView<'a> {
    view: &'a VirtualTableContext<'a>,
    catalog: &'a Catalog,
    rights: Rights<'a>,
    includes_public: bool,
}

impl<'a> PrivilegeView<'a> {
    /// Creates the generator of a `*_privileges` view.
    pub fn privileges(view: &'a VirtualTableContext<'a>) -> PrivilegeView<'a> {
        let catalog = &*view.ring.catalog;
        PrivilegeView { view, catalog, rights: catalog.rights(view.user), includes_public: true }
    }

    /// Creates the generator of a `role_*_grants` view.
    pub fn role_grants(view: &'a VirtualTableContext<'a>) -> PrivilegeView<'a> {
        PrivilegeView { includes_public: false, ..PrivilegeView::privileges(view) }
    }

    pub fn tables(&self) -> Vec<Vec<Datum>> {
        let mut rows = Vec::new();
        for table in self.tables_and_views() {
            for grant in self.grants(&Securable::relation(table), AclKind::Table.all()) {
                let mut row = self.row(grant, &[self.view.database(), &table.schema, &table.name]);
                row.push(yes_or_no(grant.privilege == Privileges::SELECT));
                rows.push(row);
            }
        }
        rows
    }

    /// Returns the privileges on each column, whether granted on the column or on its table.
    pub fn columns(&self) -> Vec<Vec<Datum>> {
        let mut rows = Vec::new();
        for table in self.tables_and_views() {
            let inherited = self.grants(&Securable::relation(table), AclKind::Column.all());
            for (position, column) in (0..).zip(&table.columns).filter(|(_, c)| !c.hidden) {
                let own = self.grants(&Securable::column(table, position), AclKind::Column.all());
                let all: BTreeSet<&Grant> = inherited.iter().chain(&own).collect();
                let names = [self.view.database(), &table.schema, &table.name, &column.name];
                rows.extend(all.into_iter().map(|grant| self.row(*grant, &names)));
            }
        }
        rows
    }

    pub fn routines(&self) -> Vec<Vec<Datum>> {
        let mut rows = Vec::new();
        for def in self.catalog.functions.routines() {
            let specific = format!("{}_{}", def.name, def.oid);
            let database = self.view.database();
            let names = [database, &def.schema, &specific, database, &def.schema, &def.name];
            let grants = self.grants(&Securable::function(def), Privileges::EXECUTE);
            rows.extend(grants.into_iter().map(|grant| self.row(grant, &names)));
        }
        rows
    }

    pub fn composite_types(&self) -> Vec<Vec<Datum>> {
        let mut rows = Vec::new();
        for def in self.catalog.types.iter().filter(|def| def.relation_oid().is_some()) {
            for grant in self.grants(&Securable::user_type(def), Privileges::USAGE) {
                let mut row = self.row(grant, &[self.view.database(), &def.schema, def.name()]);
                let privilege_type = row.len() - 2;
                row[privilege_type] = text("TYPE USAGE");
                rows.push(row);
            }
        }
        rows
    }

    /// Returns the `USAGE` privileges on domains and sequences.
    pub fn usage(&self) -> Vec<Vec<Datum>> {
        let mut rows = Vec::new();
        let mut add = |object: Securable, names: [&str; 4]| {
            let grants = self.grants(&object, Privileges::USAGE);
            rows.extend(grants.into_iter().map(|grant| self.row(grant, &names)));
        };
        for def in self.catalog.types.iter().filter(|def| def.domain().is_some()) {
            add(
                Securable::user_type(def),
                [self.view.database(), &def.schema, def.name(), "DOMAIN"],
            );
        }
        for (table, _) in user_sequences(self.view) {
            add(
                Securable::relation(table),
                [self.view.database(), &table.schema, &table.name, "SEQUENCE"],
            );
        }
        rows
    }

    fn tables_and_views(&self) -> impl Iterator<Item = &'a TableDef> + use<'a> {
        user_relations(self.view).filter(|t| t.kind == RelationKind::Table || t.view().is_some())
    }

    /// Returns the visible grants of the `listed` privileges on an object.
    fn grants(&self, object: &Securable, listed: Privileges) -> Vec<Grant> {
        let mut grants = Vec::new();
        for item in &self.catalog.acls.effective(object).items {
            let AclItem { grantee, grantor, privileges, grantable } = *item;
            let is_shown = self.rights.includes(grantor)
                || self.rights.includes(grantee)
                || grantee == PUBLIC && self.includes_public;
            let is_owner = self.catalog.rights(grantee).includes(object.owner);
            grants.extend((privileges & listed).iter().filter(|_| is_shown).map(|privilege| {
                let is_grantable = is_owner || grantable.contains(privilege);
                Grant { grantor, grantee, privilege, is_grantable }
            }));
        }
        grants
    }

    /// Returns the columns `grantor` and `grantee`, the `names` of the object, `privilege_type` and
    /// `is_grantable`.
    fn row(&self, grant: Grant, names: &[&str]) -> Vec<Datum> {
        let role = |id| if id == PUBLIC { "PUBLIC" } else { self.catalog.users.name(id) };
        let mut row = vec![text(role(grant.grantor)), text(role(grant.grantee))];
        row.extend(names.iter().map(|name| text(*name)));
        row.extend([text(grant.privilege.keyword()), yes_or_no(grant.is_grantable)]);
        row
    }
}

pub(super) fn enabled_roles(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let rights = view.ring.catalog.rights(view.user);
    let roles = view.ring.catalog.users.iter().filter(|role| rights.includes(role.id));
    roles.map(|role| vec![text(role.name.as_str())]).collect()
}

pub(super) fn applicable_roles(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    memberships(view, |_| true)
}

pub(super) fn administrable_roles(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    memberships(view, |membership| membership.admin_option)
}

/// Returns the direct memberships of the enabled roles that `is_listed` accepts.
fn memberships(
    view: &VirtualTableContext<'_>,
    is_listed: fn(&Membership) -> bool,
) -> Vec<Vec<Datum>> {
    let (users, rights) = (&view.ring.catalog.users, view.ring.catalog.rights(view.user));
    let implicit = Membership {
        role: DATABASE_OWNER,
        member: users.database_owner,
        grantor: ADMIN,
        admin_option: false,
    };
    let all = users.memberships().copied().chain([implicit]);
    let row = |Membership { role, member, admin_option, .. }| {
        vec![text(users.name(member)), text(users.name(role)), yes_or_no(admin_option)]
    };
    all.filter(|m| rights.includes(m.member) && is_listed(m)).map(row).collect()
}
