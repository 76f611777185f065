//! The encoding of [`TableDef`] and its components, used in the ring log, in shard logs and in
//! snapshots.
//!
//! Fields are encoded in the order listed below. Counts and ids are varints, and `typmod` is four
//! bytes.

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{ConstraintId, TableId, wire_struct, wire_tags};

use super::schema::{
    CheckDef, CheckOption, ColumnDef, Constraints, Deferral, Distribution, Engine, Expiry,
    ForeignKeyDef, Identity, IndexColumn, IndexDef, IndexMethod, ReferentialAction, RelationKind,
    TableDef, TierRef, ViewDef, ViewOptions,
};
use crate::format_settings::DateOrder;
use crate::stored_tree::StoredTree;

wire_tags!(Engine { Memtx = 0, Vinyl = 1 });
wire_tags!(Identity { Always = 0, ByDefault = 1 });

/// Column flag: the column is hidden.
const HIDDEN: u8 = 1;
/// Column flag: a domain follows.
const HAS_DOMAIN: u8 = 2;
/// Column flag: a comment follows.
const HAS_COMMENT: u8 = 4;
/// Column flag: a generation expression follows.
const GENERATED: u8 = 8;
/// Column flag: the list of functions that the generation expression calls follows.
const CALLS: u8 = 16;
/// Column flag: the value for rows written before the column was added follows.
const MISSING_VALUE: u8 = 32;
/// Column flag: the number of removed columns before the column follows.
const REMOVED_BEFORE: u8 = 64;
/// Column flag: the column is dropped.
const DROPPED: u8 = 128;

/// Encodes the name, type, type modifier, nullability, default and identity kind, then a flags
/// byte, then the optional fields that the flags mark as present.
impl Wire for ColumnDef {
    fn write(&self, w: &mut Writer) {
        self.name.write(w);
        self.ty.write(w);
        self.typmod.write(w);
        self.nullable.write(w);
        self.default.write(w);
        self.identity.write(w);
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let has_domain = flag(self.domain.is_some(), HAS_DOMAIN);
        let has_comment = flag(self.comment.is_some(), HAS_COMMENT);
        let generated = flag(self.generated.is_some(), GENERATED);
        let calls = flag(!self.calls.is_empty(), CALLS);
        let missing = flag(self.missing.is_some(), MISSING_VALUE);
        let removed = flag(self.removed_before != 0, REMOVED_BEFORE);
        let hidden = flag(self.hidden, HIDDEN) | flag(self.is_dropped, DROPPED);
        w.u8(hidden | has_domain | has_comment | generated | calls | missing | removed);
        if let Some(domain) = &self.domain {
            domain.write(w);
        }
        if let Some(comment) = &self.comment {
            comment.write(w);
        }
        if let Some(expression) = &self.generated {
            expression.write(w);
        }
        if !self.calls.is_empty() {
            self.calls.write(w);
        }
        if let Some(value) = &self.missing {
            value.write(w);
        }
        if self.removed_before != 0 {
            self.removed_before.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let (name, ty, typmod) = (Wire::read(r)?, Wire::read(r)?, Wire::read(r)?);
        let (nullable, default, identity) = (Wire::read(r)?, Wire::read(r)?, Wire::read(r)?);
        let flags = r.u8()?;
        if flags & (HIDDEN | DROPPED) == DROPPED {
            return r.unknown_tag(flags);
        }
        let hidden = flags & HIDDEN != 0;
        let domain = if flags & HAS_DOMAIN == 0 { None } else { Some(Wire::read(r)?) };
        let comment = if flags & HAS_COMMENT == 0 { None } else { Some(Wire::read(r)?) };
        let generated = if flags & GENERATED == 0 { None } else { Some(Wire::read(r)?) };
        let calls = if flags & CALLS == 0 { Vec::new() } else { Wire::read(r)? };
        let missing = if flags & MISSING_VALUE == 0 { None } else { Some(Wire::read(r)?) };
        let removed_before = if flags & REMOVED_BEFORE == 0 { 0 } else { Wire::read(r)? };
        Ok(ColumnDef {
            name,
            ty,
            typmod,
            nullable,
            default,
            identity,
            generated,
            calls,
            hidden,
            is_dropped: flags & DROPPED != 0,
            domain,
            comment,
            missing,
            removed_before,
        })
    }
}

wire_struct!(IndexColumn { column, descending, nulls_first });
wire_struct!(IndexDef {
    id,
    name,
    columns,
    unique,
    nulls_not_distinct,
    is_constraint,
    is_partial,
    include,
    method,
    #[since(2)]
    options,
    exclusion,
    #[since(2)]
    is_invalid
});

impl Wire for IndexMethod {
    fn write(&self, w: &mut Writer) {
        match self {
            IndexMethod::Tree => w.u8(0),
            IndexMethod::Inverted(inverted) => {
                w.u8(1);
                inverted.write(w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<IndexMethod> {
        match r.u8()? {
            0 => Ok(IndexMethod::Tree),
            1 => Wire::read(r).map(IndexMethod::Inverted),
            tag => r.unknown_tag(tag),
        }
    }
}

wire_struct!(Expiry { expression, is_inherited });
wire_struct!(CheckDef { id, name, condition, calls, is_validated });

/// Disabled keys follow the referencing tables, after the invalid OID 0, so that the definitions in
/// a backup of format 1 decode unchanged.
impl Wire for Constraints {
    fn write(&self, w: &mut Writer) {
        let mut oids = self.referenced_by.clone();
        if !self.disabled_keys.is_empty() {
            oids.push(TableId(0));
            oids.extend(self.disabled_keys.iter().map(|key| TableId(key.0)));
        }
        self.checks.write(w);
        self.foreign_keys.write(w);
        oids.write(w);
        self.triggers.write(w);
        w.field_since(FormatVersion(2), &self.key_include);
        w.field_since(Expiry::FORMAT, &self.expiry);
    }

    fn read(r: &mut Reader) -> CodecResult<Constraints> {
        let (checks, foreign_keys) = (Wire::read(r)?, Wire::read(r)?);
        let mut oids = Vec::<TableId>::read(r)?.into_iter();
        let referenced_by = oids.by_ref().take_while(|oid| oid.0 != 0).collect();
        let disabled_keys = oids.map(|oid| ConstraintId(oid.0)).collect();
        Ok(Constraints {
            checks,
            foreign_keys,
            referenced_by,
            disabled_keys,
            triggers: Wire::read(r)?,
            key_include: r.field_since(FormatVersion(2))?,
            expiry: r.field_since(Expiry::FORMAT)?,
        })
    }
}

wire_tags!(ReferentialAction { NoAction = 0, Restrict = 1, Cascade = 2, SetNull = 3, SetDefault = 4 });
wire_struct!(ForeignKeyDef {
    id,
    name,
    columns,
    references,
    referenced,
    index,
    on_delete,
    delete_sets,
    on_update,
    match_full,
    deferral,
    is_validated,
});
wire_tags!(DateOrder { Mdy = 0, Dmy = 1, Ymd = 2 });
wire_tags!(Deferral { NotDeferrable = 0, InitiallyImmediate = 1, InitiallyDeferred = 2 });

impl Wire for TierRef {
    fn write(&self, w: &mut Writer) {
        self.name.write(w);
        self.buckets.write(w);
        w.field_since(FormatVersion(2), &self.is_home);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let (name, buckets) = Wire::read(r)?;
        let tier = TierRef { name, buckets, is_home: r.field_since(FormatVersion(2))? };
        if tier.buckets.is_empty() { r.invalid("tier without buckets") } else { Ok(tier) }
    }
}

impl Wire for Distribution {
    fn write(&self, w: &mut Writer) {
        match self {
            Distribution::Global => w.u8(0),
            Distribution::Sharded { columns, tier } => {
                w.u8(1);
                columns.write(w);
                tier.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        match r.u8()? {
            0 => Ok(Distribution::Global),
            1 => Ok(Distribution::Sharded { columns: Wire::read(r)?, tier: Wire::read(r)? }),
            tag => r.unknown_tag(tag),
        }
    }
}

impl Wire for RelationKind {
    fn write(&self, w: &mut Writer) {
        match self {
            RelationKind::Table => w.u8(0),
            RelationKind::Sequence(sequence) => {
                w.u8(1);
                sequence.write(w);
            }
            RelationKind::View(view) => {
                w.u8(2);
                view.write(w);
            }
            RelationKind::MaterializedView { view, is_populated } => {
                w.u8(if *is_populated { 3 } else { 4 });
                view.write(w);
            }
            RelationKind::IndexTable { indexed_table } => {
                w.u8(5);
                indexed_table.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => RelationKind::Table,
            1 => RelationKind::Sequence(Wire::read(r)?),
            2 => RelationKind::View(Wire::read(r)?),
            tag @ (3 | 4) => {
                RelationKind::MaterializedView { view: Wire::read(r)?, is_populated: tag == 3 }
            }
            5 => RelationKind::IndexTable { indexed_table: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for ViewDef {
    fn write(&self, w: &mut Writer) {
        self.query.write(w);
        self.zone.write(w);
        self.date_order.write(w);
        self.base.write(w);
        self.options.write(w);
        w.field_since(FormatVersion(2), &self.base_columns);
        w.field_since(FormatVersion(4), &self.origins);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(ViewDef {
            query: StoredTree::read_with_objects(r)?,
            zone: Wire::read(r)?,
            date_order: Wire::read(r)?,
            base: Wire::read(r)?,
            options: Wire::read(r)?,
            base_columns: r.field_since(FormatVersion(2))?,
            origins: {
                let origins: Vec<(u32, u32)> = r.field_since(FormatVersion(4))?;
                origins.into_iter().map(|(oid, column)| (r.relocate(oid), column)).collect()
            },
        })
    }
}

wire_tags!(CheckOption { Local = 0, Cascaded = 1 });
wire_struct!(ViewOptions { security_barrier, security_invoker, check_option });
wire_struct!(TableDef {
    id,
    schema,
    name,
    owner,
    kind,
    columns,
    primary_key,
    primary_key_name,
    primary_key_id,
    distribution,
    has_default_distribution_key,
    engine,
    unlogged,
    #[since(2)]
    options,
    replica_identity,
    indexes,
    global_indexes,
    constraints,
    security,
    partitioning,
    version,
    #[since(5)]
    expression_format,
} derive type_pins by with_pinned_types);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inverted::{InvertedIndex, InvertedMethod, OperatorClass};
    use bytes::Bytes;

    use crate::SqlType;
    use crate::stored_tree::Dependency;
    use basalt_base::{CatalogVersion, ConstraintId, IndexId, TableId, UserId};

    #[test]
    fn table_def_round_trips() {
        let table = TableDef {
            id: TableId(16_384),
            schema: "public".into(),
            name: "t".into(),
            owner: UserId(10),
            kind: RelationKind::Table,
            columns: vec![ColumnDef {
                removed_before: 0,
                name: "a".into(),
                ty: SqlType::Int4,
                typmod: -1,
                nullable: false,
                default: Some(StoredTree {
                    encoded: Bytes::from_static(b"?"),
                    dependencies: vec![Dependency::Object(TableId(16_389))],
                }),
                identity: Some(Identity::Always),
                generated: Some(Bytes::from_static(b"?")),
                calls: vec![16_389],
                hidden: false,
                is_dropped: false,
                domain: None,
                comment: Some("a".into()),
                missing: None,
            }],
            primary_key: vec![0],
            primary_key_name: "t_pkey".into(),
            primary_key_id: IndexId(16_385),
            distribution: Distribution::Sharded {
                columns: vec![0],
                tier: TierRef::default_tier(3_000),
            },
            has_default_distribution_key: true,
            replica_identity: Default::default(),
            global_indexes: Vec::new(),
            engine: Engine::Memtx,
            unlogged: false,
            options: Vec::new(),
            indexes: vec![IndexDef {
                id: IndexId(16_386),
                name: "t_a_idx".into(),
                columns: vec![IndexColumn { column: 0, descending: true, nulls_first: true }],
                unique: true,
                is_constraint: true,
                is_partial: true,
                nulls_not_distinct: false,
                options: Default::default(),
                include: vec![0],
                method: IndexMethod::Inverted(InvertedIndex::new(
                    &[OperatorClass::Jsonb],
                    InvertedMethod::Gin,
                )),
                exclusion: None,
                is_invalid: false,
            }],
            constraints: Constraints {
                key_include: vec![0],
                expiry: None,
                triggers: Vec::new(),
                checks: vec![CheckDef {
                    id: ConstraintId(16_387),
                    name: "t_a_check".into(),
                    condition: Bytes::from_static(b"?"),
                    calls: vec![16_389],
                    is_validated: false,
                }],
                foreign_keys: vec![ForeignKeyDef {
                    id: ConstraintId(16_388),
                    name: "t_a_fkey".into(),
                    columns: vec![0],
                    references: TableId(16_384),
                    referenced: vec![0],
                    index: IndexId(16_385),
                    on_delete: ReferentialAction::Cascade,
                    delete_sets: vec![0],
                    on_update: ReferentialAction::SetNull,
                    match_full: true,
                    deferral: Deferral::InitiallyDeferred,
                    is_validated: true,
                }],
                referenced_by: vec![TableId(16_384)],
                disabled_keys: Vec::new(),
            },
            security: Default::default(),
            partitioning: Default::default(),
            version: CatalogVersion(7),
            expression_format: Default::default(),
            type_pins: Default::default(),
        };
        let mut w = Writer::new();
        table.write(&mut w);
        let mut r = Reader::new(w.into_bytes(), "table");
        assert_eq!(TableDef::read(&mut r).unwrap(), table);
        r.finish().unwrap();
    }
}
