//! What a DDL statement asks for: names and positions, no ids yet.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, ConstraintId, TableId, UserId, Wire, wire_struct};
use basalt_types::SqlType;
use basalt_types::composite::Field;
use basalt_types::function_def::FunctionDef;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{
    ColumnDef, ColumnIndex, Deferral, Engine, Identity, IndexMethod, ReferentialAction, ViewDef,
};
use basalt_types::sequence::SequenceOptions;
use bytes::Bytes;

use super::CommentRequest;

/// One schema change, as it stands in the ring's log. Names are folded to their stored spelling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DdlRequest {
    CreateTable(CreateTableRequest),
    AlterTable(AlterTableRequest),
    CreateIndex(CreateIndexRequest),
    RenameIndex {
        schema: String,
        name: String,
        to: String,
    },
    Truncate {
        tables: Vec<ObjectName>,
        restart_identity: bool,
    },
    Drop(DropRequest),
    /// `DROP` of relations or types in a transaction: until that ends, they are in this schema.
    SetAside {
        drop: DropRequest,
        schema: String,
    },
    /// The transaction was rolled back: they go back to where they were.
    BringBack {
        schema: String,
        origins: Vec<(TableId, String)>,
    },
    CreateSequence(CreateSequenceRequest),
    AlterSequence(AlterSequenceRequest),
    CreateView(CreateViewRequest),
    /// `CREATE MATERIALIZED VIEW`, without its rows: a table, and the query that they come from.
    CreateMaterializedView {
        table: CreateTableRequest,
        view: ViewDef,
        is_populated: bool,
    },
    Comment(CommentRequest),
    /// `CREATE SCHEMA`.
    CreateNamespace {
        name: String,
        owner: UserId,
        if_not_exists: bool,
    },
    /// `ALTER SCHEMA`.
    AlterNamespace {
        name: String,
        alteration: NamespaceAlteration,
    },
    /// `CREATE TYPE … AS ENUM`.
    CreateEnum {
        name: ObjectName,
        owner: UserId,
        labels: Vec<String>,
    },
    CreateDomain(CreateDomainRequest),
    /// `CREATE TYPE … AS (…)`.
    CreateComposite {
        name: ObjectName,
        fields: Vec<Field>,
    },
    /// `CREATE FUNCTION`. The definition has no oid yet.
    CreateFunction {
        def: FunctionDef,
        or_replace: bool,
    },
    /// `DROP FUNCTION`.
    DropFunctions {
        oids: Vec<u32>,
        cascade: bool,
    },
    /// `ALTER FUNCTION … OWNER TO`.
    OwnFunctions {
        oids: Vec<u32>,
        owner: UserId,
    },
    AlterType {
        name: ObjectName,
        alteration: TypeAlteration,
    },
}

/// A name with its schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    /// Empty for a schema.
    pub schema: String,
    pub name: String,
}

/// The action of an `ALTER SCHEMA`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespaceAlteration {
    RenameTo(String),
    OwnerTo(UserId),
}

/// `CREATE DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateDomainRequest {
    pub name: ObjectName,
    pub owner: UserId,
    pub ty: SqlType,
    pub typmod: i32,
    pub nullable: bool,
    pub default: Option<String>,
    /// Over column 0, the value. `None` for a name gives `name_check`.
    pub checks: Vec<CheckRequest>,
}

/// The action of an `ALTER TYPE` or `ALTER DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeAlteration {
    AddValue {
        label: String,
        if_not_exists: bool,
        /// Another label, and whether the new one comes before it. `None`: at the end.
        next_to: Option<(bool, String)>,
    },
    RenameValue {
        from: String,
        to: String,
    },
    RenameTo(String),
    OwnerTo(UserId),
    SetSchema(String),
    Domain(DomainAlteration),
}

/// An action that only `ALTER DOMAIN` has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DomainAlteration {
    /// `None` drops it.
    SetDefault(Option<String>),
    SetNullable(bool),
    /// Over column 0, the value.
    AddCheck(CheckRequest),
    DropConstraint {
        name: String,
        if_exists: bool,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
}

/// `CREATE TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTableRequest {
    pub schema: String,
    pub name: String,
    pub if_not_exists: bool,
    pub owner: UserId,
    /// As declared, in order; none hidden.
    pub columns: Vec<ColumnDef>,
    /// Empty: the table gets a hidden one.
    pub primary_key: Vec<ColumnIndex>,
    /// `CONSTRAINT name`; `None` gives `t_pkey`.
    pub primary_key_name: Option<String>,
    pub has_deferrable_key: bool,
    pub uniques: Vec<UniqueRequest>,
    /// Of this table.
    pub indexes: Vec<CreateIndexRequest>,
    pub checks: Vec<CheckRequest>,
    pub foreign_keys: Vec<ForeignKeyRequest>,
    /// Of `SERIAL` and identity columns.
    pub sequences: Vec<ColumnSequence>,
    pub distribution: DistributionRequest,
    pub engine: Engine,
    pub unlogged: bool,
}

impl CreateTableRequest {
    /// A table with nothing in it, where tables go by default.
    pub fn new(schema: String, name: String, owner: UserId) -> CreateTableRequest {
        CreateTableRequest {
            schema,
            name,
            if_not_exists: false,
            owner,
            columns: Vec::new(),
            primary_key: Vec::new(),
            primary_key_name: None,
            has_deferrable_key: false,
            uniques: Vec::new(),
            indexes: Vec::new(),
            checks: Vec::new(),
            foreign_keys: Vec::new(),
            sequences: Vec::new(),
            distribution: DistributionRequest::Sharded { columns: Vec::new(), tier: None },
            engine: Engine::Memtx,
            unlogged: false,
        }
    }
}

/// A sequence that gives a new column its defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnSequence {
    pub column: ColumnIndex,
    /// `None` gives `t_a_seq`.
    pub name: Option<String>,
    pub options: SequenceOptions,
}

/// `CREATE SEQUENCE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateSequenceRequest {
    pub schema: String,
    pub name: String,
    pub if_not_exists: bool,
    pub owner: UserId,
    pub options: SequenceOptions,
    pub owned_by: Option<OwnedBy>,
}

/// `ALTER SEQUENCE`, but for what [`AlterTableRequest`] does to every relation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterSequenceRequest {
    pub schema: String,
    pub name: String,
    pub options: SequenceOptions,
    /// `None` leaves it as it is.
    pub owned_by: Option<OwnedBy>,
}

/// `CREATE VIEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateViewRequest {
    pub schema: String,
    pub name: String,
    pub or_replace: bool,
    pub owner: UserId,
    pub columns: Vec<ColumnDef>,
    pub view: ViewDef,
}

/// `OWNED BY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedBy {
    Nobody,
    Column { table: ObjectName, column: String },
}

/// A `UNIQUE` constraint of a new table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UniqueRequest {
    /// `None` gives `t_a_key`.
    pub name: Option<String>,
    pub columns: Vec<ColumnIndex>,
    pub is_deferrable: bool,
}

/// A `CHECK` constraint of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRequest {
    /// `None` gives `t_a_check`.
    pub name: Option<String>,
    /// As [`CheckDef::condition`](crate::base::schema::CheckDef).
    pub condition: Bytes,
    pub calls: Vec<u32>,
}

/// A foreign key of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKeyRequest {
    /// `None` gives `t_a_fkey`.
    pub name: Option<String>,
    pub columns: Vec<ColumnIndex>,
    pub references: ObjectName,
    /// Columns there; none for the primary key.
    pub referenced: Vec<String>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
    pub match_full: bool,
    pub deferral: Deferral,
}

/// The `DISTRIBUTED` clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DistributionRequest {
    Global,
    /// No columns: by the primary key. No tier: the default one.
    Sharded {
        columns: Vec<ColumnIndex>,
        tier: Option<String>,
    },
}

/// `DROP …`, of objects of one kind: all or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropRequest {
    pub kind: ObjectKind,
    pub names: Vec<ObjectName>,
    pub if_exists: bool,
    /// With all that depends on them.
    pub cascade: bool,
}

/// `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterTableRequest {
    pub schema: String,
    pub name: String,
    pub if_exists: bool,
    /// The definition whose columns the alterations count: it must still be in force. `None` where they count none.
    pub planned_with: Option<CatalogVersion>,
    /// In the order in which they are made. Positions are those of the columns before the statement, followed by the
    /// ones it adds.
    pub alterations: Vec<TableAlteration>,
    /// All that read the table, where the statement renames or drops what they may name.
    pub views: Vec<ViewAfter>,
}

/// A view of a table that is altered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewAfter {
    pub id: TableId,
    /// The definition that this was found with: it must still be in force.
    pub version: CatalogVersion,
    /// Its text with the new names. `None`: it does not mean the same with them.
    pub query: Option<String>,
    /// Columns that it cannot do without, of those that are dropped or get another type.
    pub reads: Vec<String>,
}

/// An action of an `ALTER TABLE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableAlteration {
    RenameTo(String),
    RenameColumn {
        from: String,
        to: String,
    },
    RenameConstraint {
        from: String,
        to: String,
    },
    AddColumn(Box<AddedColumn>),
    DropColumn {
        column: String,
        if_exists: bool,
        cascade: bool,
    },
    /// `DROP COLUMN` in a transaction: until that ends, the column is hidden under the name `aside`.
    SetColumnAside {
        column: String,
        aside: String,
    },
    /// The transaction was rolled back.
    BringColumnBack {
        aside: String,
        column: String,
    },
    /// The transaction has committed.
    DropColumnSetAside {
        aside: String,
    },
    /// For rows inserted from now on; `None` drops it.
    SetDefault {
        column: String,
        default: Option<String>,
    },
    SetNotNull {
        column: String,
    },
    DropNotNull {
        column: String,
    },
    SetType(NewType),
    AddIdentity {
        column: String,
        identity: Identity,
        /// `None` gives `t_a_seq`.
        sequence: Option<String>,
        options: SequenceOptions,
    },
    AlterIdentity {
        column: String,
        /// `None` leaves it as it is.
        identity: Option<Identity>,
        options: SequenceOptions,
    },
    DropIdentity {
        column: String,
        if_exists: bool,
    },
    AddConstraint(ConstraintRequest),
    DropConstraint {
        name: String,
        if_exists: bool,
        cascade: bool,
    },
    ValidateConstraint(String),
    /// Whether a materialized view can be read from now on.
    SetPopulated(bool),
    OwnerTo(UserId),
    SetSchema(String),
}

impl AlterTableRequest {
    /// One action that counts no columns.
    pub fn one(schema: &str, name: &str, if_exists: bool, alteration: TableAlteration) -> Self {
        AlterTableRequest {
            schema: schema.to_owned(),
            name: name.to_owned(),
            if_exists,
            planned_with: None,
            alterations: vec![alteration],
            views: Vec::new(),
        }
    }
}

/// `ADD COLUMN`, without its constraints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedColumn {
    pub column: ColumnDef,
    /// What the rows there are get, an encoded expression; `None`: NULL.
    pub value: Option<Bytes>,
    /// It gives them their values instead.
    pub sequence: Option<ColumnSequence>,
    pub if_not_exists: bool,
}

/// `ALTER COLUMN … TYPE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewType {
    pub column: String,
    pub ty: SqlType,
    pub typmod: i32,
    pub default: Option<String>,
    /// An encoded expression over the old row; `None`: the stored values are right as they are.
    pub value: Option<Bytes>,
    /// Of the `CHECK` constraints that read the column, as they are with its new type.
    pub conditions: Vec<(ConstraintId, Bytes)>,
}

/// A constraint that a table gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConstraintRequest {
    /// `None` gives `t_pkey`.
    PrimaryKey {
        name: Option<String>,
        columns: Vec<ColumnIndex>,
        is_deferrable: bool,
    },
    Unique(UniqueRequest),
    /// Not validated: the rows there are may violate it.
    Check {
        check: CheckRequest,
        is_validated: bool,
    },
    /// Likewise.
    ForeignKey {
        key: ForeignKeyRequest,
        is_validated: bool,
    },
    /// A key that takes over a unique index of the table, which gets its name.
    UsingIndex {
        name: String,
        index: String,
        is_primary: bool,
        is_deferrable: bool,
    },
}

/// `CREATE INDEX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateIndexRequest {
    pub schema: String,
    pub table: String,
    /// `None` gives `t_a_idx`.
    pub name: Option<String>,
    pub if_not_exists: bool,
    pub columns: Vec<IndexKeyRequest>,
    pub unique: bool,
    /// Of a partial index.
    pub predicate: Option<IndexExpression>,
    pub include: Vec<String>,
    pub method: IndexMethod,
    /// The definition whose columns the expressions count: it must still be in force. `None` where they count none.
    pub planned_with: Option<CatalogVersion>,
}

/// One column of a new index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexKeyRequest {
    /// Of an expression, what a result column of it would be called.
    pub column: String,
    pub expression: Option<IndexExpression>,
    pub descending: bool,
    pub nulls_first: bool,
}

/// What an index is on, if that is no column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexExpression {
    /// Encoded, over the columns of the table.
    pub value: Bytes,
    pub ty: SqlType,
    pub typmod: i32,
    /// The functions of users that it was made from, by their oids.
    pub calls: Vec<u32>,
}

impl Wire for DdlRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            DdlRequest::CreateTable(request) => {
                w.u8(0);
                request.write(w);
            }
            DdlRequest::AlterTable(request) => {
                w.u8(1);
                request.write(w);
            }
            DdlRequest::CreateIndex(request) => {
                w.u8(2);
                request.write(w);
            }
            DdlRequest::RenameIndex { schema, name, to } => {
                w.u8(3);
                schema.write(w);
                name.write(w);
                to.write(w);
            }
            DdlRequest::Truncate { tables, restart_identity } => {
                w.u8(4);
                tables.write(w);
                restart_identity.write(w);
            }
            DdlRequest::Drop(request) => {
                w.u8(5);
                request.write(w);
            }
            DdlRequest::CreateNamespace { name, owner, if_not_exists } => {
                w.u8(6);
                name.write(w);
                owner.write(w);
                if_not_exists.write(w);
            }
            DdlRequest::AlterNamespace { name, alteration } => {
                w.u8(7);
                name.write(w);
                alteration.write(w);
            }
            DdlRequest::CreateSequence(request) => {
                w.u8(8);
                request.write(w);
            }
            DdlRequest::AlterSequence(request) => {
                w.u8(9);
                request.write(w);
            }
            DdlRequest::CreateView(request) => {
                w.u8(10);
                request.write(w);
            }
            DdlRequest::CreateEnum { name, owner, labels } => {
                w.u8(11);
                name.write(w);
                owner.write(w);
                labels.write(w);
            }
            DdlRequest::CreateDomain(request) => {
                w.u8(13);
                request.write(w);
            }
            DdlRequest::AlterType { name, alteration } => {
                w.u8(12);
                name.write(w);
                alteration.write(w);
            }
            DdlRequest::CreateMaterializedView { table, view, is_populated } => {
                w.u8(if *is_populated { 14 } else { 30 });
                table.write(w);
                view.write(w);
            }
            DdlRequest::SetAside { drop, schema } => {
                w.u8(16);
                drop.write(w);
                schema.write(w);
            }
            DdlRequest::BringBack { schema, origins } => {
                w.u8(17);
                schema.write(w);
                origins.write(w);
            }
            DdlRequest::CreateFunction { def, or_replace } => {
                w.u8(18);
                def.write(w);
                or_replace.write(w);
            }
            DdlRequest::DropFunctions { oids, cascade } => {
                w.u8(19);
                oids.write(w);
                cascade.write(w);
            }
            DdlRequest::OwnFunctions { oids, owner } => {
                w.u8(21);
                oids.write(w);
                owner.write(w);
            }
            DdlRequest::CreateComposite { name, fields } => {
                w.u8(20);
                name.write(w);
                fields.write(w);
            }
            DdlRequest::Comment(request) => {
                w.u8(15);
                request.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => DdlRequest::CreateTable(Wire::read(r)?),
            1 => DdlRequest::AlterTable(Wire::read(r)?),
            2 => DdlRequest::CreateIndex(Wire::read(r)?),
            3 => DdlRequest::RenameIndex {
                schema: Wire::read(r)?,
                name: Wire::read(r)?,
                to: Wire::read(r)?,
            },
            4 => DdlRequest::Truncate { tables: Wire::read(r)?, restart_identity: Wire::read(r)? },
            5 => DdlRequest::Drop(Wire::read(r)?),
            6 => DdlRequest::CreateNamespace {
                name: Wire::read(r)?,
                owner: Wire::read(r)?,
                if_not_exists: Wire::read(r)?,
            },
            7 => DdlRequest::AlterNamespace { name: Wire::read(r)?, alteration: Wire::read(r)? },
            8 => DdlRequest::CreateSequence(Wire::read(r)?),
            9 => DdlRequest::AlterSequence(Wire::read(r)?),
            10 => DdlRequest::CreateView(Wire::read(r)?),
            11 => DdlRequest::CreateEnum {
                name: Wire::read(r)?,
                owner: Wire::read(r)?,
                labels: Wire::read(r)?,
            },
            12 => DdlRequest::AlterType { name: Wire::read(r)?, alteration: Wire::read(r)? },
            13 => DdlRequest::CreateDomain(Wire::read(r)?),
            tag @ (14 | 30) => DdlRequest::CreateMaterializedView {
                table: Wire::read(r)?,
                view: Wire::read(r)?,
                is_populated: tag == 14,
            },
            15 => DdlRequest::Comment(Wire::read(r)?),
            16 => DdlRequest::SetAside { drop: Wire::read(r)?, schema: Wire::read(r)? },
            17 => DdlRequest::BringBack { schema: Wire::read(r)?, origins: Wire::read(r)? },
            18 => DdlRequest::CreateFunction { def: Wire::read(r)?, or_replace: Wire::read(r)? },
            19 => DdlRequest::DropFunctions { oids: Wire::read(r)?, cascade: Wire::read(r)? },
            20 => DdlRequest::CreateComposite { name: Wire::read(r)?, fields: Wire::read(r)? },
            21 => DdlRequest::OwnFunctions { oids: Wire::read(r)?, owner: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for OwnedBy {
    fn write(&self, w: &mut Writer) {
        match self {
            OwnedBy::Nobody => w.u8(0),
            OwnedBy::Column { table, column } => {
                w.u8(1);
                table.write(w);
                column.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => OwnedBy::Nobody,
            1 => OwnedBy::Column { table: Wire::read(r)?, column: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for NamespaceAlteration {
    fn write(&self, w: &mut Writer) {
        match self {
            NamespaceAlteration::RenameTo(to) => {
                w.u8(0);
                to.write(w);
            }
            NamespaceAlteration::OwnerTo(owner) => {
                w.u8(1);
                owner.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => NamespaceAlteration::RenameTo(Wire::read(r)?),
            1 => NamespaceAlteration::OwnerTo(Wire::read(r)?),
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for DistributionRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            DistributionRequest::Global => w.u8(0),
            DistributionRequest::Sharded { columns, tier } => {
                w.u8(1);
                columns.write(w);
                tier.write(w);
            }
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            0 => DistributionRequest::Global,
            1 => DistributionRequest::Sharded { columns: Wire::read(r)?, tier: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

/// The byte form of an enum: a tag, then the fields of the variant in the order of the list.
macro_rules! wire_enum {
    ($name:ident { $($tag:literal = $variant:ident $({ $($field:ident),* })? $(($one:ident))?,)* }) => {
        impl Wire for $name {
            fn write(&self, w: &mut Writer) {
                match self {
                    $($name::$variant $({ $($field),* })? $(($one))? => {
                        w.u8($tag);
                        $($($field.write(w);)*)?
                        $($one.write(w);)?
                    })*
                }
            }
            fn read(r: &mut Reader) -> CodecResult<Self> {
                Ok(match r.u8()? {
                    $($tag => {
                        $($(let $field = Wire::read(r)?;)*)?
                        $(let $one = Wire::read(r)?;)?
                        $name::$variant $({ $($field),* })? $(($one))?
                    })*
                    tag => return r.unknown_tag(tag),
                })
            }
        }
    };
}

wire_enum!(TableAlteration {
    0 = RenameTo(to),
    1 = RenameColumn { from, to },
    2 = AddColumn(column),
    3 = SetDefault { column, default },
    4 = OwnerTo(owner),
    5 = SetSchema(schema),
    6 = RenameConstraint { from, to },
    7 = DropColumn { column, if_exists, cascade },
    8 = SetNotNull { column },
    9 = DropNotNull { column },
    10 = SetType(new),
    11 = AddIdentity { column, identity, sequence, options },
    12 = DropIdentity { column, if_exists },
    13 = AddConstraint(constraint),
    14 = DropConstraint { name, if_exists, cascade },
    15 = ValidateConstraint(name),
    30 = SetPopulated(is_populated),
    16 = SetColumnAside { column, aside },
    17 = BringColumnBack { aside, column },
    18 = DropColumnSetAside { aside },
    19 = AlterIdentity { column, identity, options },
});
wire_enum!(TypeAlteration {
    0 = AddValue { label, if_not_exists, next_to },
    1 = RenameValue { from, to },
    2 = RenameTo(to),
    3 = OwnerTo(owner),
    4 = SetSchema(schema),
    5 = Domain(alteration),
});
wire_enum!(DomainAlteration {
    0 = SetDefault(default),
    1 = SetNullable(nullable),
    2 = AddCheck(check),
    3 = DropConstraint { name, if_exists },
    4 = RenameConstraint { from, to },
});
wire_enum!(ConstraintRequest {
    0 = PrimaryKey { name, columns, is_deferrable },
    1 = Unique(unique),
    2 = Check { check, is_validated },
    3 = ForeignKey { key, is_validated },
    4 = UsingIndex { name, index, is_primary, is_deferrable },
});
wire_struct!(ForeignKeyRequest {
    name,
    columns,
    references,
    referenced,
    on_delete,
    on_update,
    match_full,
    deferral,
});
wire_struct!(AddedColumn { column, value, sequence, if_not_exists });
wire_struct!(NewType { column, ty, typmod, default, value, conditions });
wire_struct!(CreateTableRequest {
    schema,
    name,
    if_not_exists,
    owner,
    columns,
    primary_key,
    primary_key_name,
    has_deferrable_key,
    uniques,
    indexes,
    checks,
    foreign_keys,
    sequences,
    distribution,
    engine,
    unlogged,
});
wire_struct!(CreateDomainRequest { name, owner, ty, typmod, nullable, default, checks });
wire_struct!(UniqueRequest { name, columns, is_deferrable });
wire_struct!(CheckRequest { name, condition, calls });
wire_struct!(ColumnSequence { column, name, options });
wire_struct!(CreateSequenceRequest { schema, name, if_not_exists, owner, options, owned_by });
wire_struct!(CreateViewRequest { schema, name, or_replace, owner, columns, view });
wire_struct!(AlterSequenceRequest { schema, name, options, owned_by });
wire_struct!(ObjectName { schema, name });
wire_struct!(DropRequest { kind, names, if_exists, cascade });
wire_struct!(AlterTableRequest { schema, name, if_exists, planned_with, alterations, views });
wire_struct!(ViewAfter { id, version, query, reads });
wire_struct!(CreateIndexRequest {
    schema,
    table,
    name,
    if_not_exists,
    columns,
    unique,
    predicate,
    include,
    method,
    planned_with,
});
wire_struct!(IndexKeyRequest { column, expression, descending, nulls_first });
wire_struct!(IndexExpression { value, ty, typmod, calls });
