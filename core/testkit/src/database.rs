//! An in-memory catalog and row store for testing the planner and executor. It applies DDL plans
//! directly and keeps rows in a `BTreeMap`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::{
    BucketId, CatalogVersion, ConstraintId, IndexId, SqlError, SqlResult, SqlState, TableId, UserId,
};
use basalt_catalog::ddl::{
    CheckRequest, CreateTableRequest, DdlRequest, DistributionRequest, IndexKeyRequest,
    UniqueRequest,
};
use basalt_exec::open::open;
use basalt_exec::{
    Budget, CteRows, ExecContext, ExecOutcome, Execution, Memory, Reader, ScanPosition,
    ScanRequest, ScanSink, ScanSource, Slice, VirtualRows,
};
use basalt_expr::function::Function;
use basalt_expr::regex::RegexCache;
use basalt_expr::step_budget::StepBudget;
use basalt_expr::{CatalogFunctions, EvalContext, SessionValues};
use basalt_fiber::preemption::{Reservation, StopReason, Usage, with_scheduler};
use basalt_plan::catalog::{Catalog, Relation, VirtualColumn, VirtualTable};
use basalt_plan::selectivity::TableProfile;
use basalt_plan::{Ddl, Physical, Plan, Prepared, layout_of};
use basalt_planner::bind::BindContext;
use basalt_planner::prepare;
use basalt_runtime::{Executor, Rng};
use basalt_storage::model_disk::ModelDisk;
use basalt_storage::{DiskHandle, SpillSpace};
use basalt_types::inverted::TermSearch;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{
    CheckDef, ColumnDef, Constraints, Distribution, IndexColumn, IndexDef, IndexMethod,
    RelationKind, TableDef, TableRef, TierRef, default_distribution_key,
};
use basalt_types::user_type::TypeDef;
use basalt_types::{
    Datum, FormatSettings, RowRef, RowWrite, SqlType, TextContext, memcomparable, text_format,
};
use bytes::Bytes;

/// A single-session test database.
#[derive(Clone)]
pub struct TestDb {
    pub tables: Vec<TableRef>,
    rows: BTreeMap<(TableId, BucketId, Vec<u8>), Bytes>,
    version: u64,
    next_id: u32,
    search_path: Vec<String>,
    rng: RefCell<Rng>,
    pub memory_limit: usize,
    /// A replacement for the number of rows that the planner sees in each table.
    pub assumed_rows: Option<fn(&TableDef) -> f64>,
    /// The maximum number of rows per scan call. It is small so that tests exercise resumption.
    pub scan_rows: usize,
    /// If set, each statement is repeated with this spill threshold in bytes and must give the same
    /// result.
    pub spill_threshold: Option<usize>,
}

/// The result rows and outcome of a statement.
type TestResult = SqlResult<(Vec<Vec<Datum>>, ExecOutcome)>;

const BUCKETS: u16 = 30;

impl Default for TestDb {
    fn default() -> Self {
        Self::new()
    }
}

impl TestDb {
    pub fn new() -> TestDb {
        TestDb {
            tables: Vec::new(),
            rows: BTreeMap::new(),
            version: 1,
            next_id: 16_384,
            search_path: vec!["public".into()],
            rng: RefCell::new(Rng::from_u64(1)),
            memory_limit: 16 << 20,
            assumed_rows: None,
            scan_rows: 3,
            spill_threshold: None,
        }
    }

    /// Runs all statements in `text` and returns their headers, rows and command tags, one per
    /// line, or the first error.
    pub fn run(&mut self, text: &str) -> String {
        match self.try_run(text, &[]) {
            Ok(lines) => lines.join("\n"),
            Err(e) => format_error(&e),
        }
    }

    pub fn try_run(&mut self, text: &str, params: &[&str]) -> SqlResult<Vec<String>> {
        let mut lines = Vec::new();
        for parsed in basalt_parser::parse(text)? {
            let context = self.bind_context();
            let prepared = prepare(&parsed.stmt, &parsed.source(text), context, Vec::new());
            self.check_parameterized(&text[parsed.range.clone()], &prepared);
            let prepared = prepared
                .map_err(|e| basalt_parser::offset_error_position(e, text, parsed.range.start))?;
            self.run_prepared(&prepared, params, &mut lines)?;
        }
        Ok(lines)
    }

    fn bind_context(&self) -> BindContext<'_> {
        BindContext {
            catalog: self,
            search_path: &self.search_path,
            user: UserId(1),
            style: FormatSettings::defaults(),
            checks_function_bodies: true,
            definition: None,
        }
    }

    pub fn prepare(&self, text: &str) -> SqlResult<Prepared> {
        let parsed = basalt_parser::parse(text)?.remove(0);
        let context = self.bind_context();
        prepare(&parsed.stmt, &parsed.source(text), context, Vec::new())
    }

    fn run_prepared(
        &mut self,
        prepared: &Prepared,
        params: &[&str],
        lines: &mut Vec<String>,
    ) -> SqlResult<()> {
        if let Plan::Ddl(ddl, _) = &prepared.plan {
            lines.push(self.change_schema(ddl));
            return Ok(());
        }
        if let Plan::Session(_)
        | Plan::Access(_)
        | Plan::AlterSystem(_)
        | Plan::Copy(_)
        | Plan::Call(_)
        | Plan::Plugin(_) = &prepared.plan
        {
            lines.push("not run here".into());
            return Ok(());
        }
        let params: SqlResult<Vec<Datum>> = params
            .iter()
            .zip(&prepared.params)
            .map(|(text, ty)| match *text {
                "NULL" => Ok(Datum::Null),
                text => text_format::parse(*ty, -1, text),
            })
            .collect();
        let (rows, outcome) = self.execute(prepared, &params?)?;
        if let Some(columns) = &prepared.columns {
            let names: Vec<&str> = columns.iter().map(|c| c.name.as_str()).collect();
            lines.push(names.join(" | "));
            for row in rows {
                let cells: Vec<String> = row
                    .iter()
                    .zip(columns)
                    .map(|(value, column)| match value {
                        Datum::Null => "NULL".into(),
                        value => text_format::to_string(column.ty, value),
                    })
                    .collect();
                lines.push(cells.join(" | "));
            }
        }
        lines.push(outcome.tag.to_string());
        self.apply(outcome.writes);
        Ok(())
    }

    pub fn execute(&self, prepared: &Prepared, params: &[Datum]) -> TestResult {
        let rng = RefCell::new(self.rng.borrow().clone());
        let again = rng.clone();
        let whole = self.run_in_slices(prepared, params, &self.rng, Slice::unlimited);
        let rows = if self.rows.len() > 1000 { 100 } else { 1 };
        let sliced = self.run_in_slices(prepared, params, &rng, || Slice::new(rows));
        assert_eq!(whole, sliced, "{}: result differs when run in slices", prepared.text);
        if let Some(threshold) = self.spill_threshold.filter(|_| prepared.analyze.is_none()) {
            let spilled = self.run_spilling(prepared, params, &again, threshold);
            assert_eq!(
                comparable(prepared, &whole),
                comparable(prepared, &spilled),
                "{}: result differs when spilling",
                prepared.text
            );
        }
        whole
    }

    /// Returns the auto-parameterized plan of a statement and its extracted constants, or `None` if
    /// a session would not parameterize it.
    fn parameterize(&self, text: &str) -> Option<(Prepared, Vec<Datum>)> {
        let lifted = basalt_parser::parameterize(text)?;
        let parsed = basalt_parser::parse(&lifted.text).unwrap().remove(0);
        let context = self.bind_context();
        let source = parsed.source(&lifted.text);
        let parameterized = prepare(&parsed.stmt, &source, context, lifted.types.clone()).ok()?;
        if parameterized.converts_params {
            return None;
        }
        let constants = lifted
            .constants(&parameterized.params, &TextContext::new(FormatSettings::defaults(), 0))
            .ok()?;
        Some((parameterized, constants))
    }

    /// Asserts that replacing the literals of the statement `text` with parameters changes neither
    /// its result nor whether it is rejected. `prepared` is the outcome of preparing the statement
    /// with its literals intact.
    fn check_parameterized(&self, text: &str, prepared: &SqlResult<Prepared>) {
        let Some((parameterized, constants)) = self.parameterize(text) else { return };
        let Ok(prepared) = prepared else {
            panic!("{text} is accepted only with parameters: {prepared:?}")
        };
        assert_eq!(parameterized.columns, prepared.columns, "{text}");
        assert_eq!(
            matches!(parameterized.plan, Plan::Point(_)),
            matches!(prepared.plan, Plan::Point(_)),
            "{text}: parameterization changed the use of the point path"
        );
        let run = |prepared: &Prepared, params: &[Datum]| {
            let rng = RefCell::new(self.rng.borrow().clone());
            self.run_in_slices(prepared, params, &rng, Slice::unlimited)
        };
        assert_eq!(run(&parameterized, &constants), run(prepared, &[]), "{text}");
    }

    /// Returns the number of time slices that the statement `text` takes when each slice may
    /// process `rows` rows.
    pub fn slices(&self, text: &str, rows: usize) -> usize {
        let mut slices = 0;
        let slice = || {
            slices += 1;
            Slice::new(rows)
        };
        self.run_in_slices(&self.prepare(text).unwrap(), &[], &self.rng, slice).unwrap();
        slices
    }

    /// Returns the number of rows in each output batch of a query.
    pub fn batches(&self, text: &str) -> Vec<usize> {
        let prepared = self.prepare(text).unwrap();
        let Plan::Query(plan) = &prepared.plan else { panic!("{text} is not a query") };
        let memory = Memory::new(self.memory_limit, &Budget::unlimited());
        // Allocate slots for the correlated parameters.
        let params = vec![Datum::Null; prepared.outer_params];
        self.with_eval(&params, &self.rng, |eval| {
            let (memory, slice, cte_rows) = (&memory, &Slice::unlimited(), &CteRows::default());
            let context = ExecContext {
                reader: self,
                eval,
                memory,
                slice,
                cte_rows,
                virtual_cache: &VirtualRows::default(),
                instrumentation: None,
                kept_tables: None,
                interleaving: None,
                carried: None,
                procedural: None,
            };
            let mut operator = open(plan);
            let mut batches = Vec::new();
            while let Poll::Ready(Ok(Some(batch))) = operator.next(&context) {
                batches.push(batch.len());
            }
            batches
        })
    }

    fn run_in_slices(
        &self,
        prepared: &Prepared,
        params: &[Datum],
        rng: &RefCell<Rng>,
        slice: impl FnMut() -> Slice,
    ) -> TestResult {
        let memory = Memory::new(self.memory_limit, &Budget::unlimited());
        self.run_with(memory, prepared, params, rng, slice, || {})
    }

    /// Runs a prepared statement whose operators spill to a simulated disk above `threshold` bytes,
    /// and returns its rows and outcome. Asserts that it leaves no temporary files.
    pub fn run_spilling(
        &self,
        prepared: &Prepared,
        params: &[Datum],
        rng: &RefCell<Rng>,
        threshold: usize,
    ) -> TestResult {
        let disk = RefCell::new(ModelDisk::default());
        let handle = DiskHandle::new(Executor::new().spawner());
        let memory = Memory::new(self.memory_limit, &Budget::unlimited());
        let memory = memory.with_spill(&SpillSpace::new(&handle, u64::MAX), threshold);
        let work = || {
            for (id, op) in handle.take_ops() {
                let result = disk.borrow_mut().run(op).expect("no crash point is set");
                handle.complete(id, result);
            }
        };
        let scheduler = |_: Usage| -> Result<Option<Reservation>, StopReason> {
            work();
            Ok(Some(Box::new(drop)))
        };
        let ran = with_scheduler(&scheduler, || {
            self.run_with(memory, prepared, params, rng, || Slice::new(100), work)
        });
        work();
        let disk = disk.borrow();
        assert_eq!((disk.paths(), disk.open_files()), (Vec::new(), 0), "{}", prepared.text);
        ran
    }

    /// Runs a prepared statement to completion within the budget `memory`, and returns its rows and
    /// outcome. `slice` supplies each time slice, and `pause` is called whenever the statement
    /// yields.
    fn run_with(
        &self,
        memory: Memory,
        prepared: &Prepared,
        params: &[Datum],
        rng: &RefCell<Rng>,
        mut slice: impl FnMut() -> Slice,
        mut pause: impl FnMut(),
    ) -> TestResult {
        let mut rows: Vec<Vec<Datum>> = Vec::new();
        self.with_eval(params, rng, |eval| {
            let mut execution = Execution::new(prepared, eval.params, memory)?;
            loop {
                match execution.advance(self, eval, &slice(), &mut rows) {
                    Poll::Ready(outcome) => return Ok((rows, outcome?)),
                    Poll::Pending => pause(),
                }
            }
        })
    }

    fn with_eval<T>(
        &self,
        params: &[Datum],
        rng: &RefCell<Rng>,
        body: impl FnOnce(EvalContext<'_>) -> T,
    ) -> T {
        let session = SessionValues {
            current_user: "admin".into(),
            session_user: "admin".into(),
            database: "basalt".into(),
            version: "PostgreSQL 15.0 (Basalt)".into(),
            backend_pid: 1,
            style: FormatSettings::default(),
            style_changes: Default::default(),
        };
        body(EvalContext {
            params,
            param_failures: &[],
            transaction_time: 0,
            statement_time: 0,
            session: &session,
            rng,
            catalog: Some(self),
            budget: &StepBudget::default(),
            regex_cache: &RegexCache::default(),
            case_operand: None,
        })
    }

    pub fn apply(&mut self, writes: Vec<RowWrite>) {
        for write in writes {
            let row_key = (write.table, write.bucket, write.key.to_vec());
            match write.row {
                Some(row) => self.rows.insert(row_key, row.into_bytes()),
                None => self.rows.remove(&row_key),
            };
        }
    }

    fn id(&mut self) -> u32 {
        self.next_id += 1;
        self.next_id
    }

    /// Applies a DDL plan. Returns its notices, warnings and command tag, or the debug form of an
    /// unsupported request.
    pub fn change_schema(&mut self, ddl: &Ddl) -> String {
        self.version += 1;
        match &ddl.request {
            Some(DdlRequest::CreateTable(create)) => {
                let table = self.table_of(create);
                self.tables.push(Arc::new(table));
            }
            Some(DdlRequest::CreateIndex(create)) => {
                let id = IndexId(self.id());
                let at = self.tables.iter().position(|t| t.name == create.table).unwrap();
                let mut table = TableDef::clone(&self.tables[at]);
                let column = |key: &IndexKeyRequest| IndexColumn {
                    column: table.column(&key.column).unwrap(),
                    descending: key.descending,
                    nulls_first: key.nulls_first,
                };
                let columns = create.columns.iter().map(column).collect();
                let name = create.name.clone().unwrap_or_else(|| format!("{}_idx", table.name));
                let unique = create.unique;
                table.indexes.push(IndexDef {
                    id,
                    name,
                    columns,
                    unique,
                    is_constraint: false,
                    is_partial: false,
                    nulls_not_distinct: false,
                    options: Default::default(),
                    include: Vec::new(),
                    method: create.method,
                    exclusion: None,
                    is_invalid: false,
                });
                self.tables[at] = Arc::new(table);
            }
            Some(DdlRequest::Drop(drop)) if drop.kind == ObjectKind::Table => {
                let is_dropped = |t: &TableRef| drop.names.iter().any(|name| name.name == t.name);
                self.tables.retain(|table| !is_dropped(table));
            }
            Some(DdlRequest::Drop(drop)) if drop.kind == ObjectKind::Index => {
                for table in &mut self.tables {
                    let mut def = TableDef::clone(table);
                    def.indexes.retain(|i| !drop.names.iter().any(|name| name.name == i.name));
                    *table = Arc::new(def);
                }
            }
            Some(DdlRequest::Truncate { tables: names, .. }) => {
                for name in names {
                    let id = self.tables.iter().find(|t| t.name == name.name).unwrap().id;
                    self.rows.retain(|(table, _, _), _| *table != id);
                }
            }
            Some(DdlRequest::AlterTable(alter)) if alter.alterations.is_empty() => {}
            Some(other) => return format!("{other:?}"),
            None => {}
        }
        let notices = ddl.notices.iter().map(|notice| format!("NOTICE {notice}\n"));
        let warnings = ddl.warnings().into_iter().map(|warning| format!("WARNING {warning}\n"));
        notices.chain(warnings).chain([ddl.tag.to_owned()]).collect()
    }

    fn table_of(&mut self, create: &CreateTableRequest) -> TableDef {
        let mut columns = create.columns.clone();
        let mut primary_key = create.primary_key.clone();
        if primary_key.is_empty() {
            if let DistributionRequest::Sharded { columns, .. } = &create.distribution {
                primary_key.clone_from(columns);
            }
            primary_key.push(columns.len() as u16);
            let key = ColumnDef::plain("_rowid", SqlType::Uuid, -1);
            columns.push(ColumnDef { nullable: false, hidden: true, ..key });
        }
        let distribution = match &create.distribution {
            DistributionRequest::Global => Distribution::Global,
            DistributionRequest::Sharded { columns: key, tier } => Distribution::Sharded {
                columns: if key.is_empty() {
                    default_distribution_key(&primary_key, &columns)
                } else {
                    key.clone()
                },
                tier: TierRef {
                    name: tier.clone().unwrap_or_else(|| "default".into()),
                    ..TierRef::default_tier(BUCKETS)
                },
            },
        };
        let unique = |id: u32, unique: &UniqueRequest| IndexDef {
            id: IndexId(id),
            exclusion: None,
            name: unique.name.clone().unwrap_or_else(|| {
                let names: Vec<&str> =
                    unique.columns.iter().map(|c| columns[usize::from(*c)].name.as_str()).collect();
                format!("{}_{}_key", create.name, names.join("_"))
            }),
            columns: unique
                .columns
                .iter()
                .map(|c| IndexColumn { column: *c, descending: false, nulls_first: false })
                .collect(),
            unique: true,
            is_constraint: true,
            is_partial: false,
            nulls_not_distinct: false,
            options: Default::default(),
            include: Vec::new(),
            method: IndexMethod::Tree,
            is_invalid: false,
        };
        let check = |(k, check): (usize, &CheckRequest)| CheckDef {
            id: ConstraintId(k as u32),
            name: check.name.clone().unwrap_or_else(|| format!("{}_check{k}", create.name)),
            condition: check.condition.clone(),
            calls: check.calls.clone(),
            is_validated: true,
        };
        let checks = create.checks.iter().enumerate().map(check).collect();
        let constraints = Constraints { checks, ..Constraints::default() };
        let first = self.next_id + 10;
        self.next_id += 100;
        let indexes = create.uniques.iter().zip(first..).map(|(u, id)| unique(id, u)).collect();
        let mut table = TableDef {
            id: TableId(self.next_id),
            schema: create.schema.clone(),
            name: create.name.clone(),
            owner: UserId(1),
            kind: RelationKind::Table,
            primary_key,
            primary_key_name: create
                .primary_key_name
                .clone()
                .unwrap_or_else(|| format!("{}_pkey", create.name)),
            primary_key_id: IndexId(self.next_id + 1),
            distribution,
            has_default_distribution_key: create.distribution.has_default_key(),
            replica_identity: Default::default(),
            global_indexes: Vec::new(),
            engine: create.engine.unwrap_or(basalt_types::schema::Engine::Memtx),
            unlogged: create.unlogged,
            options: create.options.clone(),
            indexes,
            constraints,
            security: Default::default(),
            partitioning: Default::default(),
            version: CatalogVersion(self.version),
            columns,
            expression_format: basalt_base::format::FormatVersion::CURRENT,
            type_pins: Default::default(),
        };
        table.extend_stored_key();
        table
    }

    /// Builds the sorted keys and rows of an index by scanning the table.
    fn index_rows(&self, table: &TableDef, id: IndexId) -> Vec<(Vec<u8>, Bytes)> {
        let layout = layout_of(&Arc::new(table.clone()));
        let index = table.indexes.iter().find(|i| i.id == id).unwrap();
        let mut rows = Vec::new();
        for ((owner, _, key), bytes) in &self.rows {
            if *owner != table.id {
                continue;
            }
            let row = RowRef::new(&layout, bytes).unwrap();
            let mut index_key = Vec::new();
            for c in index.stored_columns(table).iter() {
                let order = c.order();
                let at = usize::from(c.column);
                let value = row.datum(at).unwrap();
                memcomparable::encode(table.columns[at].ty, &value, order, &mut index_key).unwrap();
            }
            index_key.extend_from_slice(key);
            rows.push((index_key, bytes.clone()));
        }
        rows.sort();
        rows
    }
}

impl Reader for TestDb {
    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        Ok(self.rows.get(&(table.id, bucket, key.to_vec())).cloned())
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        if let Some(id) = request.inverted_index() {
            let TermSearch { query, is_exact } = TermSearch::decode(&request.range.start)?;
            let (table, mut all) = (request.table, Vec::<Bytes>::new());
            let (source, range) = (ScanSource::AllBuckets, Default::default());
            let whole = ScanRequest { source, range, ..request.clone() };
            let examined = self.scan(&whole, position, limit, &mut all)?;
            let index = table.indexes.iter().find(|index| index.id == id).expect("it exists");
            let (columns, layout) = (index.inverted_columns(table), layout_of(table));
            for row in all {
                if !is_exact || query.selects_row(&columns, RowRef::new(&layout, &row)?)? {
                    rows.add_shared(&row);
                }
            }
            return Ok(examined);
        }
        let backwards = position.backwards;
        let mut all: Box<dyn Iterator<Item = (BucketId, Vec<u8>, Bytes)>> = match request.source {
            ScanSource::KeyOrder => {
                let rows = self.rows.iter().filter(|((table, _, _), _)| *table == request.table.id);
                let mut rows: Vec<_> = rows.map(|((_, _, key), row)| (key, row)).collect();
                rows.sort();
                Box::new(rows.into_iter().map(|(key, row)| (BucketId(0), key.clone(), row.clone())))
            }
            ScanSource::Index(id) | ScanSource::IndexInBucket(id, _) => {
                let rows = self.index_rows(request.table, id).into_iter();
                Box::new(rows.map(|(key, row)| (BucketId(0), key, row)))
            }
            _ => {
                let (bucket, key) = position
                    .after
                    .clone()
                    .filter(|_| !backwards)
                    .unwrap_or((BucketId(0), Vec::new()));
                let rows = self.rows.range((request.table.id, bucket, key)..);
                let rows = rows.take_while(|((table, _, _), _)| *table == request.table.id);
                Box::new(rows.map(|((_, bucket, key), row)| (*bucket, key.clone(), row.clone())))
            }
        };
        if backwards {
            let rows: Vec<_> = all.collect();
            all = Box::new(rows.into_iter().rev());
        }
        let wanted = |bucket: BucketId, key: &[u8]| {
            let in_bucket = match request.source {
                ScanSource::Bucket(one) => one == bucket,
                _ => true,
            };
            let is_after = position.after.as_ref().is_none_or(|(b, k)| {
                if backwards { (bucket, key) < (*b, k) } else { (bucket, key) > (*b, k) }
            });
            in_bucket && is_after && request.range.contains(key)
        };
        let limit = limit.min(self.scan_rows);
        let mut found: Vec<_> =
            all.filter(|(bucket, key, _)| wanted(*bucket, key)).take(limit + 1).collect();
        position.done = found.len() <= limit;
        found.truncate(limit);
        let examined = found.len();
        for (bucket, key, row) in found {
            rows.add_shared(&row);
            position.after = Some((bucket, key));
        }
        Ok(examined)
    }

    fn virtual_rows(
        &self,
        table: &VirtualTable,
        _: Option<&[Datum]>,
    ) -> SqlResult<Vec<Vec<Datum>>> {
        assert_eq!(table.name, "pg_tables");
        Ok(self
            .tables
            .iter()
            .map(|t| vec![Datum::text(t.schema.as_str()), Datum::text(t.name.as_str())])
            .collect())
    }
}

impl CatalogFunctions for TestDb {
    fn call(&self, function: &Function, _: &[Datum]) -> SqlResult<Datum> {
        match &*function.name {
            "current_schema" => {
                Ok(self.search_path.first().map_or(Datum::Null, |s| Datum::text(s.as_str())))
            }
            other => Err(SqlError::unsupported(format_args!("{other}() in a test"))),
        }
    }
}

impl Catalog for TestDb {
    fn version(&self) -> CatalogVersion {
        CatalogVersion(self.version)
    }

    fn relation(&self, schema: &str, name: &str) -> Option<Relation> {
        if (schema, name) == ("pg_catalog", "pg_tables") {
            let column = |name: &str| VirtualColumn { name: name.into(), ty: SqlType::Name };
            return Some(Relation::Virtual(Arc::new(VirtualTable {
                id: TableId(12_000),
                schema: schema.into(),
                name: name.into(),
                columns: vec![column("schemaname"), column("tablename")],
                keys: Vec::new(),
            })));
        }
        let table = self.tables.iter().find(|t| t.schema == schema && t.name == name)?;
        Some(Relation::Table(table.clone()))
    }

    fn user_type(&self, _: &str, _: &str) -> Option<Arc<TypeDef>> {
        None
    }

    fn table(&self, id: TableId) -> Option<TableRef> {
        self.tables.iter().find(|t| t.id == id).cloned()
    }

    fn index(&self, schema: &str, name: &str) -> Option<(TableRef, IndexId)> {
        self.tables.iter().filter(|t| t.schema == schema).find_map(|t| {
            if t.primary_key_name == name {
                return Some((t.clone(), t.primary_key_id));
            }
            let index = t.indexes.iter().find(|i| i.name == name)?;
            Some((t.clone(), index.id))
        })
    }

    fn has_schema(&self, name: &str) -> bool {
        matches!(name, "public" | "pg_catalog")
    }

    fn has_tier(&self, name: &str) -> bool {
        matches!(name, "default" | "hot")
    }

    fn user(&self, name: &str) -> Option<UserId> {
        (name == "admin").then_some(UserId(1))
    }

    fn table_profile(&self, id: TableId) -> Option<TableProfile> {
        let rows = self.rows.range((id, BucketId(0), Vec::new())..);
        let rows = rows.take_while(|((table, _, _), _)| *table == id).count() as f64;
        let assumed = self.assumed_rows.zip(self.table(id)).map(|(rows, table)| rows(&table));
        Some(TableProfile { rows: assumed.unwrap_or(rows), statistics: None })
    }

    fn is_distributed(&self) -> bool {
        false
    }
}

/// Normalizes a result for comparing runs with and without spilling. An unspecified row order may
/// differ, and so may the failing row, so errors are reduced to their SQLSTATE.
fn comparable(
    prepared: &Prepared,
    result: &TestResult,
) -> Result<(Vec<String>, ExecOutcome), SqlState> {
    let (rows, outcome) = result.as_ref().map_err(|error| error.state)?;
    let mut rows: Vec<String> = rows.iter().map(|row| format!("{row:?}")).collect();
    if prepared.plan.source().is_some_and(loses_order) {
        rows.sort_unstable();
    }
    Ok((rows, outcome.clone()))
}

/// Returns whether the plan's row order can change when a hash join spills, because no sort or
/// aggregation follows the join.
fn loses_order(plan: &Physical) -> bool {
    match plan {
        Physical::HashJoin(_) => true,
        Physical::Sort { .. } | Physical::Aggregate(_) => false,
        plan => plan.inputs().into_iter().any(loses_order),
    }
}

/// Formats an error with its SQLSTATE, position, detail and hint. Panics on an internal error.
pub fn format_error(e: &SqlError) -> String {
    let mut text = format!("ERROR {} {}", e.state.code(), e.message);
    if let Some(position) = e.fields.position {
        text.push_str(&format!(" @{position}"));
    }
    if let Some(detail) = &e.fields.detail {
        text.push_str(&format!("\n  DETAIL {detail}"));
    }
    if let Some(hint) = &e.fields.hint {
        text.push_str(&format!("\n  HINT {hint}"));
    }
    assert_ne!(e.state, SqlState::InternalError, "{text}");
    text
}
