//! A fixed catalog for fuzzing: a sharded table with indexes, a table with a column of each type,
//! and a global table.

use std::sync::{Arc, OnceLock};

use basalt_core::base::{CatalogVersion, IndexId, TableId, UserId};
use basalt_core::plan::catalog::{Catalog, Relation};
use basalt_core::plan::selectivity::TableProfile;
use basalt_core::planner::BindContext;
use basalt_core::types::schema::{
    ColumnDef, Constraints, Distribution, Engine, IndexColumn, IndexDef, IndexMethod, RelationKind,
    TableDef, TableRef,
};
use basalt_core::types::user_type::TypeDef;
use basalt_core::types::{FormatSettings, SqlType, memcomparable};

/// A [`Catalog`] with the tables `accounts`, `everything` and `settings`.
pub struct Schema {
    tables: Vec<TableRef>,
    search_path: Vec<String>,
}

impl Schema {
    /// Returns the fixed schema that the fuzz targets share.
    pub fn get() -> &'static Schema {
        static SCHEMA: OnceLock<Schema> = OnceLock::new();
        SCHEMA.get_or_init(|| Schema {
            tables: vec![accounts(), everything(), settings()],
            search_path: vec!["public".into()],
        })
    }

    /// Returns `accounts`, a sharded table with two secondary indexes.
    pub fn accounts(&self) -> &TableRef {
        &self.tables[0]
    }

    pub fn context(&self) -> BindContext<'_> {
        BindContext {
            catalog: self,
            search_path: &self.search_path,
            user: UserId(1),
            style: FormatSettings::defaults(),
            checks_function_bodies: true,
            definition: None,
        }
    }
}

fn column(name: &str, ty: SqlType, typmod: i32) -> ColumnDef {
    ColumnDef::plain(name, ty, typmod)
}

fn table(id: u32, name: &str, columns: Vec<ColumnDef>) -> TableDef {
    TableDef {
        id: TableId(id),
        schema: "public".into(),
        name: name.into(),
        owner: UserId(1),
        kind: RelationKind::Table,
        columns,
        primary_key: vec![0],
        primary_key_name: format!("{name}_pkey"),
        primary_key_id: IndexId(id + 1),
        distribution: Distribution::Sharded {
            columns: vec![0],
            tier: basalt_core::types::schema::TierRef::default_tier(3_000),
        },
        has_default_distribution_key: true,
        replica_identity: Default::default(),
        security: Default::default(),
        partitioning: Default::default(),
        global_indexes: Vec::new(),
        engine: Engine::Memtx,
        unlogged: false,
        options: Vec::new(),
        indexes: Vec::new(),
        constraints: Constraints::default(),
        version: CatalogVersion(1),
        expression_format: Default::default(),
        type_pins: Default::default(),
    }
}

fn accounts() -> TableRef {
    let columns = vec![
        column("id", SqlType::Int8, -1),
        ColumnDef {
            default: Some(basalt_core::catalog::stored_tree::text_default("nobody")),
            ..column("owner", SqlType::Text, -1)
        },
        ColumnDef { nullable: false, ..column("balance", SqlType::Numeric, (12 << 16 | 2) + 4) },
        column("since", SqlType::TimestampTz, -1),
    ];
    let key = |column| IndexColumn { column, descending: true, nulls_first: true };
    let index = |id, name: &str, columns: &[u16], unique| IndexDef {
        id: IndexId(id),
        name: name.into(),
        columns: columns.iter().map(|c| key(*c)).collect(),
        unique,
        is_constraint: false,
        is_partial: false,
        nulls_not_distinct: false,
        options: Default::default(),
        include: Vec::new(),
        method: IndexMethod::Tree,
        exclusion: None,
        is_invalid: false,
    };
    let indexes =
        vec![index(16_490, "by_owner", &[1, 3], false), index(16_491, "by_since", &[0, 3], true)];
    Arc::new(TableDef { indexes, ..table(16_400, "accounts", columns) })
}

fn everything() -> TableRef {
    let mut columns = vec![column("id", SqlType::Int4, -1)];
    for ty in SqlType::ALL {
        if memcomparable::is_orderable(ty) || ty == SqlType::Json {
            columns.push(column(&format!("c_{}", ty.name()), ty, -1));
        }
    }
    Arc::new(table(16_500, "everything", columns))
}

fn settings() -> TableRef {
    let columns = vec![column("key", SqlType::Varchar, 44), column("value", SqlType::Bpchar, 12)];
    Arc::new(TableDef { distribution: Distribution::Global, ..table(16_600, "settings", columns) })
}

impl Catalog for Schema {
    fn version(&self) -> CatalogVersion {
        CatalogVersion(1)
    }

    fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        if schema == "public"
            && let Some(table) = self.tables.iter().find(|t| t.name == name)
        {
            return Some(Relation::Table(table.clone()));
        }
        basalt_core::planner::built_in_relation(schema, name)
    }

    fn user_type(&self, _: &str, _: &str) -> Option<Arc<TypeDef>> {
        None
    }

    fn table(&self, id: TableId) -> Option<TableRef> {
        self.tables.iter().find(|t| t.id == id).cloned()
    }

    fn index(&self, _schema: &str, name: &str) -> Option<(TableRef, IndexId)> {
        self.tables.iter().find_map(|table| {
            let index = table.indexes.iter().find(|i| i.name == name)?;
            Some((table.clone(), index.id))
        })
    }

    fn has_schema(&self, name: &str) -> bool {
        ["public", "pg_catalog", "information_schema"].contains(&name)
    }

    fn has_tier(&self, name: &str) -> bool {
        name == "default"
    }

    fn user(&self, name: &str) -> Option<UserId> {
        (name == "admin").then_some(UserId(1))
    }

    /// Returns a made-up number of rows for table `id`. The sizes differ widely, so that the
    /// planner uses different join strategies.
    fn table_profile(&self, id: TableId) -> Option<TableProfile> {
        Some(TableProfile { rows: f64::from(1 << (id.0 % 3 * 10)), statistics: None })
    }

    fn is_distributed(&self) -> bool {
        false
    }
}
