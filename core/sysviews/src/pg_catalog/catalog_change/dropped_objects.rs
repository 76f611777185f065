//! The rows of `pg_event_trigger_dropped_objects()`.
//!
//! The catalog stores a table together with its indexes, constraints and other parts, so a schema
//! change does not list the objects that it drops. They are found by comparing the objects that
//! `pg_depend` shows for the changed definitions before and after it.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{NamespaceId, SqlError, SqlResult, TableId, UserId};
use basalt_catalog::access::DefaultAcl;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::replication_request::ReplicationRequest;
use basalt_catalog::ddl::{
    AlterTableRequest, CollationRequest, DdlRequest, DomainAlteration, DropRequest, PG_CLASS,
    PG_EXTENSION, PG_NAMESPACE, PG_SUBSCRIPTION, PolicyChange, SchemaOp, TableAlteration,
    TriggerChange, TypeAlteration,
};
use basalt_catalog::replication::PROGRESS_SCHEMA;
use basalt_types::Datum;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::TableRef;
use basalt_types::user_type::TypeKind;

use super::{CatalogChange, TEMPORARY_SCHEMA, event_identity};
use crate::pg_catalog::acl::default_acls;
use crate::pg_catalog::dependencies::{
    Address, Dependencies, Edge, PG_ATTRDEF, PG_COLLATION, PG_CONSTRAINT, PG_DEFAULT_ACL,
    PG_POLICY, PG_PROC, PG_PUBLICATION, PG_PUBLICATION_NAMESPACE, PG_PUBLICATION_REL, PG_REWRITE,
    PG_TRIGGER, PG_TYPE,
};
use crate::pg_catalog::functions::object_identity::{Identity, constraints_of};
use crate::virtual_table::{array, text, text_or_null};

/// The objects that a schema change can drop, in one catalog.
struct Candidates<'a> {
    /// Each object with the relation that has it, under a key that is the same in both catalogs.
    objects: BTreeMap<Address, (Address, Option<&'a TableRef>)>,
    dependencies: Dependencies<'a>,
}

impl<'a> Candidates<'a> {
    fn new(catalog: &'a Catalog, ops: &[SchemaOp]) -> Candidates<'a> {
        let mut all =
            Candidates { objects: BTreeMap::new(), dependencies: Dependencies::new(catalog) };
        for op in ops {
            let (type_oid, function) = match op {
                SchemaOp::PutType(def) => (Some(def.oid()), None),
                SchemaOp::DropType(oid) => (Some(*oid), None),
                SchemaOp::DropFunction(oid) => (None, catalog.functions.by_oid(*oid)),
                _ => (None, None),
            };
            if let Some(table) = op.relation().and_then(|id| catalog.tables.get(id)) {
                all.add_dependents(Some(table), |found| found.add_relation(table));
                let visible = (0..).zip(&table.columns).filter(|(_, column)| !column.hidden);
                visible.for_each(|(position, _)| all.add(Address::column(table, position)));
            } else if let Some(def) = type_oid.and_then(|oid| catalog.types.by_oid(oid)) {
                all.add_dependents(None, |found| found.add_type(def));
                if let TypeKind::Composite(row) = &def.kind {
                    let relation = Address::new(PG_CLASS, row.relation_oid);
                    let column = |id: &u32| Address { column: id.cast_signed(), ..relation };
                    row.field_ids.iter().for_each(|id| all.add(column(id)));
                }
            } else if let Some(def) = function {
                all.add_dependents(None, |found| found.add_function(def));
            }
        }
        for def in catalog.replication.publications.values() {
            all.add(Address::new(PG_PUBLICATION, def.oid));
            all.add_dependents(None, |found| found.add_publication(def));
        }
        let subscriptions = catalog.replication.subscriptions.keys();
        subscriptions.for_each(|oid| all.add(Address::new(PG_SUBSCRIPTION, *oid)));
        catalog.extensions.iter().for_each(|def| all.add(Address::new(PG_EXTENSION, def.oid)));
        all
    }

    fn add(&mut self, address: Address) {
        self.objects.insert(address, (address, None));
    }

    /// Adds the objects of `owner` whose dependencies `find` records.
    fn add_dependents(
        &mut self,
        owner: Option<&'a TableRef>,
        find: impl FnOnce(&mut Dependencies<'a>),
    ) {
        let known = self.dependencies.edges.len();
        find(&mut self.dependencies);
        for Edge { dependent, referenced, kind } in &self.dependencies.edges[known..] {
            let key = match dependent.class {
                // The OID of a default changes with the position of its column.
                PG_ATTRDEF if *kind != 'n' => Address { class: PG_ATTRDEF, ..*referenced },
                PG_ATTRDEF => continue,
                _ if dependent.column != 0 => continue,
                _ => *dependent,
            };
            self.objects.insert(key, (*dependent, owner));
        }
    }
}

impl CatalogChange {
    /// Returns the rows for the command whose `request` has made the change, beginning with the
    /// objects that it names.
    ///
    /// # Errors
    /// `0A000` if it has dropped an extension, whose members differ from those in PostgreSQL.
    pub fn dropped_objects(&self, request: &DdlRequest) -> SqlResult<Vec<Vec<Datum>>> {
        let Candidates { mut objects, dependencies } =
            Candidates::new(&self.before.catalog, &self.ops);
        let remaining = Candidates::new(&self.after.catalog, &self.ops).objects;
        // The columns of a dropped relation are not reported.
        objects.retain(|key, (address, _)| {
            let has_relation = || remaining.contains_key(&Address { column: 0, ..*address });
            !remaining.contains_key(key) && (address.column == 0 || has_relation())
        });
        let mut dropped: BTreeMap<Address, Option<&TableRef>> = objects.into_values().collect();
        if dropped.keys().any(|address| address.class == PG_EXTENSION) {
            let feature = "listing the dropped objects of an extension";
            return Err(SqlError::unsupported(feature)
                .with_hint("Disable the sql_drop event trigger while you drop the extension."));
        }
        dropped.extend(self.dropped_schemas_and_acls(request).into_iter().map(|of| (of, None)));
        let normal = self.normal_dependents(&dependencies.edges, |of| dropped.contains_key(&of));
        let (mut originals, mut others) = (Vec::new(), Vec::new());
        for (address, owner) in dropped {
            let identity = event_identity(&self.before, address, owner)?;
            if identity
                .schema
                .as_ref()
                .or(identity.name.as_ref())
                .is_some_and(|of| of == PROGRESS_SCHEMA)
            {
                continue;
            }
            let is_original = self.is_original(request, address, &identity);
            // PostgreSQL sets both flags for a subscription.
            let flags =
                [is_original, normal.contains(&address) || address.class == PG_SUBSCRIPTION];
            let rows = if is_original { &mut originals } else { &mut others };
            rows.push(dropped_row(address, flags, &identity));
        }
        // Like PostgreSQL, omit the objects that a command removes only as an internal step.
        if !originals.is_empty() {
            originals.append(&mut others);
        }
        Ok(originals)
    }

    /// Returns the rows for the `ALTER DEFAULT PRIVILEGES` that has made the change.
    pub fn dropped_default_privileges(&self) -> SqlResult<Vec<Vec<Datum>>> {
        let revoked = self.revoked_default_acls();
        let acls = default_acls(&self.before.catalog);
        let rows = acls.filter(|(_, scope, _)| revoked.contains(scope)).map(|(oid, ..)| {
            let address = Address::new(PG_DEFAULT_ACL, oid);
            Ok(dropped_row(address, [true, false], &event_identity(&self.before, address, None)?))
        });
        rows.collect()
    }

    /// Returns the entries of default privileges that the change has removed.
    fn revoked_default_acls(&self) -> BTreeSet<DefaultAcl> {
        let [before, after] = [&self.before, &self.after].map(|state| {
            BTreeSet::from_iter(default_acls(&state.catalog).map(|(_, scope, _)| scope))
        });
        &before - &after
    }

    /// Returns a test for the entries of default privileges that `DROP OWNED BY roles` removes:
    /// those of one of the roles, and those that grant nothing to any other role.
    fn owned_default_acls(&self, roles: &[UserId]) -> impl Fn(&DefaultAcl) -> bool + use<> {
        let revoked = self.revocation.as_ref().map(|change| change.revoked_default_acls());
        let (revoked, roles) = (revoked.unwrap_or_default(), roles.to_vec());
        move |scope| roles.contains(&scope.creator) || revoked.contains(scope)
    }

    /// Returns the dropped schemas and default privileges.
    fn dropped_schemas_and_acls(&self, request: &DdlRequest) -> Vec<Address> {
        let schemas = BTreeSet::from_iter(self.ops.iter().filter_map(|op| match op {
            SchemaOp::DropNamespace(id) => Some(*id),
            _ => None,
        }));
        let roles =
            if let DdlRequest::DropOwned { roles, .. } = request { &roles[..] } else { &[] };
        let is_owned = self.owned_default_acls(roles);
        let acls = default_acls(&self.before.catalog).filter(|(_, scope, _)| {
            is_owned(scope) || scope.schema.is_some_and(|id| schemas.contains(&id))
        });
        let acls = acls.map(|(oid, ..)| Address::new(PG_DEFAULT_ACL, oid));
        schemas.iter().map(|id| Address::new(PG_NAMESPACE, id.0)).chain(acls).collect()
    }

    /// Returns the objects with a normal dependency on a dropped one, which `is_listed` accepts.
    fn normal_dependents(
        &self,
        edges: &[Edge],
        is_listed: impl Fn(Address) -> bool,
    ) -> BTreeSet<Address> {
        let is_dropped =
            |object: Address| is_listed(object) || is_listed(Address { column: 0, ..object });
        let internal = edges.iter().filter(|edge| edge.kind == 'i');
        let owners = BTreeMap::from_iter(internal.map(|edge| (edge.dependent, edge.referenced)));
        let mut normal = BTreeSet::new();
        for edge in edges.iter().filter(|edge| edge.kind == 'n' && is_dropped(edge.referenced)) {
            normal.insert(edge.dependent);
            // A view has the dependencies of its rule.
            normal.extend(owners.get(&edge.dependent).filter(|owner| **owner != edge.referenced));
        }
        normal
    }

    /// Returns whether `request` itself names the dropped object at `address`.
    fn is_original(&self, request: &DdlRequest, address: Address, identity: &Identity) -> bool {
        let Address { class, oid, column } = address;
        let name = identity.address.last();
        match request {
            DdlRequest::Drop(request) => self.is_named_by(request, address),
            DdlRequest::DropOwned { roles, .. } => self.is_owned(roles, address),
            DdlRequest::DropFunctions { oids, .. } => class == PG_PROC && oids.contains(&oid),
            DdlRequest::Collation(CollationRequest::Drop { oids, .. }) => {
                class == PG_COLLATION && oids.contains(&oid)
            }
            DdlRequest::Trigger { table, change: TriggerChange::Drop { .. } } => {
                class == PG_TRIGGER && identity.address.get(1) == Some(&table.name)
            }
            DdlRequest::Policy { change: PolicyChange::Drop { .. }, .. } => class == PG_POLICY,
            DdlRequest::Replication(request) => match **request {
                ReplicationRequest::Publication { .. } => {
                    matches!(class, PG_PUBLICATION_REL | PG_PUBLICATION_NAMESPACE)
                }
                _ => matches!(class, PG_PUBLICATION | PG_SUBSCRIPTION),
            },
            DdlRequest::AlterType { alteration, .. } => match alteration {
                TypeAlteration::Attributes(_) => column != 0,
                TypeAlteration::Domain(DomainAlteration::DropConstraint { .. }) => true,
                _ => false,
            },
            DdlRequest::AlterTable(request) => {
                request.alterations.iter().any(|action| match action {
                    TableAlteration::DropColumn { column: of, .. } => {
                        column != 0 && name == Some(of)
                    }
                    TableAlteration::DropConstraint { name: of, .. } => {
                        class == PG_CONSTRAINT
                            && name == Some(of)
                            && self.is_dropped_directly(request, oid)
                    }
                    TableAlteration::SetDefault { column: of, default: None }
                    | TableAlteration::DropExpression { column: of, .. } => {
                        class == PG_ATTRDEF && name == Some(of)
                    }
                    _ => false,
                })
            }
            _ => false,
        }
    }

    /// Returns whether `request` drops the constraint `oid` itself. That is so for the copy of a
    /// `CHECK` constraint in a partition, whereas the copy of a key goes with its original.
    fn is_dropped_directly(&self, request: &AlterTableRequest, oid: u32) -> bool {
        let tables = &self.before.catalog.tables;
        let changed = self.ops.iter().filter_map(|op| tables.get(op.relation()?));
        let named = tables.by_name(&request.schema, &request.name);
        named.is_some_and(|table| constraints_of(table).any(|(known, _)| known == oid))
            || changed.flat_map(|table| &table.constraints.checks).any(|check| check.id.0 == oid)
    }

    fn is_named_by(&self, request: &DropRequest, address: Address) -> bool {
        let catalog = &self.before.catalog;
        request.names.iter().any(|object| {
            let (schema, name) = (&object.schema, &object.name);
            let named = match request.kind {
                ObjectKind::Schema => {
                    catalog.namespaces.get(name).map(|def| Address::new(PG_NAMESPACE, def.id.0))
                }
                ObjectKind::Type => {
                    catalog.types.get(schema, name).map(|def| Address::of_type(def))
                }
                _ => self.named_relation(schema, name),
            };
            named == Some(address)
        })
    }

    /// Returns whether `DROP OWNED BY roles` drops the object at `address` for its own sake.
    fn is_owned(&self, roles: &[UserId], Address { class, oid, .. }: Address) -> bool {
        let catalog = &self.before.catalog;
        let owner = match class {
            PG_CLASS => catalog.tables.get(TableId(oid)).map(|def| def.owner),
            PG_TYPE | PG_COLLATION => {
                catalog.types.by_oid(oid).filter(|def| def.oid() == oid).map(|def| def.owner)
            }
            PG_PROC => catalog.functions.by_oid(oid).map(|def| def.owner),
            PG_NAMESPACE => catalog.namespaces.by_id(NamespaceId(oid)).map(|def| def.owner),
            PG_PUBLICATION => catalog.replication.publications.get(&oid).map(|def| def.owner),
            PG_DEFAULT_ACL => {
                let found = default_acls(catalog).find(|(known, ..)| *known == oid);
                return found.is_some_and(|(_, scope, _)| self.owned_default_acls(roles)(&scope));
            }
            // A policy is dropped with the last of its roles.
            PG_POLICY => {
                let changed = self.ops.iter().filter_map(|op| catalog.tables.get(op.relation()?));
                let mut policies = changed.flat_map(|table| &table.security.policies);
                let is_for_roles = |targets: &[UserId]| targets.iter().all(|of| roles.contains(of));
                return policies.any(|def| def.oid == oid && is_for_roles(&def.roles));
            }
            _ => None,
        };
        owner.is_some_and(|owner| roles.contains(&owner))
    }
}

/// Returns the row of a dropped object. `flags` has the values of `original` and `normal`.
fn dropped_row(address: Address, flags: [bool; 2], identity: &Identity) -> Vec<Datum> {
    let texts = |names: &[String]| array(names.iter().map(|name| text(name.as_str())));
    let schema = identity.schema.as_deref().filter(|_| address.class != PG_REWRITE);
    let described = [
        Datum::Bool(schema == Some(TEMPORARY_SCHEMA)),
        text(identity.kind),
        text_or_null(schema),
        text_or_null(identity.name.as_deref().filter(|_| address.column == 0)),
        text(identity.qualified.as_str()),
        texts(&identity.address),
        texts(&identity.arguments),
    ];
    [&address.columns()[..], &flags.map(Datum::Bool), &described].concat()
}
