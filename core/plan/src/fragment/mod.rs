//! Fragments: the parts of a plan that every replica set executes on its own rows.
//!
//! A fragment is a query or DML plan whose leaves are table scans and [motions](Motion). The
//! coordinator encodes it with the values of its parameters, and each motion becomes a
//! [`Receive`](crate::physical::Receive) node. The wire format is:
//!
//! ```text
//! plan          u8 tag (1 query, 2 insert, 3 update, 4 delete), then its fields in order
//! foreign keys  option<plan>
//! output        the kind of the motion that takes the fragment's rows
//! bindings      list<datum> parameters, list<(varint, error)> failed parameters, two timestamps
//! ```
//! Tables are referred to by their position in [`EncodedFragment::tables`].

mod codec;

use std::sync::Arc;

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{CatalogVersion, TableId, Wire, wire_struct};
use basalt_expr::{Expr, ParamFailure};
use basalt_types::schema::TableRef;
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

pub use codec::PLAN_DEPTH_MAX;

use crate::physical::{Motion, MotionKind, Physical};
use crate::{ColumnsRead, Plan, Prepared, TableAccess};
use codec::{Code, Decoder, Encoder};

/// A fragment of a plan on the coordinator.
#[derive(Clone, Copy)]
pub enum FragmentRef<'p> {
    /// The input of a motion whose senders are the replica sets.
    Motion(&'p Motion),
    /// The DML plan of a statement that [writes at the owners](TableAccess::writes_at_owners). Its
    /// `RETURNING` rows are gathered.
    Dml(&'p Prepared),
}

/// The values that a fragment takes from its statement.
#[derive(Clone, Debug, Default)]
pub struct Bindings {
    /// The parameter values. Those that the fragment does not use may be NULL.
    pub params: Vec<Datum>,
    pub failures: Vec<ParamFailure>,
    /// The start of the transaction and of the statement, in microseconds since 2000-01-01 UTC.
    pub transaction_time: i64,
    pub statement_time: i64,
}

/// The source of a fragment's [`Bindings`].
pub trait Binder {
    /// Rewrites `expr` so that it needs only the bindings and the session's format settings.
    fn bind(&mut self, expr: &mut Expr);

    /// Returns the bindings for all expressions so far.
    fn bindings(&self) -> &Bindings;
}

/// A fragment in its wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedFragment {
    /// The tables that the fragment uses, with the versions of their definitions.
    pub tables: Vec<(TableId, CatalogVersion)>,
    pub bytes: Bytes,
}

wire_struct!(EncodedFragment { tables, bytes });

/// A fragment on a replica set.
#[derive(Debug)]
pub struct Fragment {
    /// The fragment as a statement whose parameters are those of `bindings`.
    pub statement: Prepared,
    /// The receivers of the statement's rows.
    pub output: MotionKind,
    pub bindings: Bindings,
}

/// Returns the nodes of the fragment whose root is `plan`, parents first. It includes the motions
/// that feed the fragment, but not their inputs.
pub fn nodes_of(plan: &Physical) -> Vec<&Physical> {
    let (mut nodes, mut pending) = (Vec::new(), vec![plan]);
    while let Some(node) = pending.pop() {
        nodes.push(node);
        if !matches!(node, Physical::Motion(_)) {
            pending.extend(node.inputs().into_iter().rev());
        }
    }
    nodes
}

impl<'p> FragmentRef<'p> {
    /// Returns the fragment's plan nodes, in the order of [`nodes_of`].
    pub fn nodes(self) -> Vec<&'p Physical> {
        match self {
            FragmentRef::Motion(motion) => nodes_of(&motion.input),
            FragmentRef::Dml(prepared) => prepared.plan.source().map_or(Vec::new(), nodes_of),
        }
    }

    /// Returns the motions that feed the fragment, in the order of its inputs.
    pub fn inputs(self) -> Vec<&'p Motion> {
        let motion = |node: &'p Physical| match node {
            Physical::Motion(motion) => Some(motion),
            _ => None,
        };
        self.nodes().into_iter().filter_map(motion).collect()
    }

    /// Returns the oldest format that can represent the fragment.
    fn format(self) -> FormatVersion {
        let is_nearest = |node: &Physical| match node {
            Physical::Scan(scan) => matches!(scan.access, crate::physical::Access::Nearest { .. }),
            _ => false,
        };
        let has_nearest = self.nodes().into_iter().any(is_nearest);
        if has_nearest { crate::nearest::SINCE } else { FormatVersion::BASE }
    }

    /// Encodes the fragment, passing each of its expressions through `binder`.
    pub fn encode(self, binder: &mut dyn Binder) -> EncodedFragment {
        let mut bind = |expr: &mut Expr| binder.bind(expr);
        let mut encoder = Encoder::new(self.format(), self.inputs(), &mut bind);
        match self {
            FragmentRef::Motion(motion) => {
                encoder.put_query(&motion.input);
                encoder.w.bool(false);
                motion.kind.put(&mut encoder);
            }
            FragmentRef::Dml(prepared) => {
                prepared.plan.put(&mut encoder);
                prepared.foreign_keys.put(&mut encoder);
                MotionKind::Gather.put(&mut encoder);
            }
        }
        let Encoder { mut w, tables, .. } = encoder;
        binder.bindings().write(&mut w);
        EncodedFragment { tables, bytes: w.into_bytes() }
    }
}

impl EncodedFragment {
    /// Decodes the fragment. `tables` has the definition of each of [`EncodedFragment::tables`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed or refer to a column or index that a table does not have.
    pub fn decode(&self, tables: &[TableRef]) -> CodecResult<Fragment> {
        let mut decoder =
            Decoder::new(basalt_base::format::open(self.bytes.clone(), "query fragment")?, tables);
        let plan = Plan::get(&mut decoder)?;
        let (foreign_keys, output) = (Code::get(&mut decoder)?, Code::get(&mut decoder)?);
        let bindings = Bindings::read(&mut decoder.r)?;
        decoder.r.finish()?;
        let mut statement = Prepared {
            procedural: None,
            routings: Vec::new(),
            text: "".into(),
            query_id: 0,
            declared_params: Vec::new(),
            plan,
            params: vec![SqlType::Unknown; bindings.params.len()],
            converts_params: false,
            columns: None,
            subqueries: Vec::new(),
            foreign_keys,
            outer_params: 0,
            access: TableAccess::default(),
            catalog_version: CatalogVersion::default(),
            style: Default::default(),
            search_path: Arc::new([]),
            basis: Default::default(),
            analyze: None,
        };
        tables.iter().for_each(|table| statement.access.read(table.id));
        statement.access.relations.writes = written_tables(&statement);
        statement.access.relations.columns_read = ColumnsRead::for_statement(&statement);
        Ok(Fragment { statement, output, bindings })
    }
}

/// Returns the tables that `statement` may write, directly or through a referential action.
fn written_tables(statement: &Prepared) -> Vec<TableId> {
    let target = match &statement.plan {
        Plan::Insert(plan) => Some(plan.table.id),
        Plan::Update(plan) => Some(plan.table.id),
        Plan::Delete(plan) => Some(plan.table.id),
        _ => None,
    };
    let references = statement.foreign_keys.iter();
    let children =
        references.flat_map(|plan| plan.keys.iter().map(|key| plan.tables[key.child].table.id));
    children.chain(target).collect()
}

impl Wire for Bindings {
    fn write(&self, w: &mut Writer) {
        self.params.write(w);
        w.list(&self.failures, |w, failure| {
            w.varint(failure.param as u64);
            failure.error.write(w);
        });
        w.i64(self.transaction_time);
        w.i64(self.statement_time);
    }

    fn read(r: &mut Reader) -> CodecResult<Bindings> {
        let failure =
            |r: &mut Reader| Ok(ParamFailure { param: r.varint_as()?, error: Wire::read(r)? });
        let (params, failures) = (Wire::read(r)?, r.list(failure)?);
        Ok(Bindings { params, failures, transaction_time: r.i64()?, statement_time: r.i64()? })
    }
}
