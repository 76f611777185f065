//! EXPLAIN output, in PostgreSQL's format. With `COSTS OFF`, it looks like this:
//!
//! ```text
//!   Sort
//!     Sort Key: a DESC
//!     ->  Index Scan using t_pkey on t
//!           Index Cond: (id = $1)
//!           Buckets: one, by (id)
//! ```
//!
//! A *motion* describes how rows reach the instance that needs them:
//!
//! | motion | the rows |
//! |---|---|
//! | `local` | are already there |
//! | `gather` | go from every replica set to the coordinator |
//! | `broadcast` | go to every replica set |
//! | `repartition` | go to the owner of the bucket that their key hashes to |
//! | `lookup` | are requested by the coordinator, in batches, from the replica sets that store them |
//! | `route` | are written by the coordinator, which sends each to its owner |
//!
//! A join shows the motions that deliver its inputs. If data is distributed over several replica
//! sets, the last lines list the participating replica sets and the sequential round trips:
//!
//! ```text
//!   Finalize Aggregate
//!     ->  Gather
//!           Motion: gather
//!           ->  Partial Aggregate
//!                 ->  Seq Scan on t
//!                       Buckets: all
//!   Replica Sets: default_1 (1500 buckets), default_2 (1500 buckets)
//!   Round Trips: 2 (gather, validate)
//! ```
//!
//! `EXPLAIN ANALYZE` executes the statement and reports the time, rows and loops of each node, where
//! each replica set counts as one loop, and the rows and bytes that each motion has moved.

mod estimate;
mod expr;
mod instrumentation;
mod properties;

pub use instrumentation::{Carrier, Instrumentation, NodeStats, Traffic};

use std::time::Duration;

use basalt_catalog::index_deparse;
use basalt_expr::Expr;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::schema::{ColumnIndex, Distribution, TableDef};

use crate::cost::{self, Estimate};
use crate::logical::{CorrelatedParam, JoinKind, MarkKind, SetKind, SortKey, WORKING_TABLE};
use crate::physical::{
    Access, AggregatePhase, Alternative, Buckets, DependentJoin, HashAggregate, HashJoin, MarkJoin,
    Motion, MotionKind, NestedLoop, Physical, Sender, Switch, TableScan,
};
use crate::window::WindowKind;
use crate::{AnalyzeOptions, Explain, Plan, PointPlan, Prepared, SubqueryKind};
use expr::{format_expr, format_exprs};

/// The replica sets and round trips that a statement needs in a cluster with several replica sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The name of each replica set that is known to be needed, with a description of its buckets.
    pub replica_sets: Vec<(String, String)>,
    /// The names of the sequential round trips. Each goes to one replica set or to all of them in
    /// parallel.
    pub round_trips: Vec<&'static str>,
    /// Whether `round_trips` is only a lower bound, because the data may require more.
    pub is_lower_bound: bool,
}

impl Placement {
    fn round_trips(&self) -> String {
        let qualifier = if self.is_lower_bound { "at least " } else { "" };
        let (count, names) = (self.round_trips.len(), self.round_trips.join(", "));
        if count == 0 { "0".to_owned() } else { format!("{qualifier}{count} ({names})") }
    }

    fn write(&self, lines: &mut Vec<String>) {
        let sets = self.replica_sets.iter().map(|(name, buckets)| format!("{name} ({buckets})"));
        lines.push(format!("Replica Sets: {}", sets.collect::<Vec<_>>().join(", ")));
        lines.push(format!("Round Trips: {}", self.round_trips()));
    }

    fn json(&self) -> [(String, serde_json::Value); 2] {
        let set = |(name, buckets): &(String, String)| serde_json::json!({ "Name": name, "Buckets": buckets });
        let sets = self.replica_sets.iter().map(set).collect();
        [("Replica Sets".to_owned(), sets), ("Round Trips".to_owned(), self.round_trips().into())]
    }
}

/// Returns the output lines of EXPLAIN. `placement` is `None` if one replica set holds all data. If
/// it lists several replica sets, the statement must be the one that the coordinator executes.
pub fn lines(explain: &Explain, placement: Option<&Placement>) -> Vec<String> {
    let is_distributed = placement.is_some_and(|placement| placement.replica_sets.len() > 1);
    let mut root = statement(&explain.statement, is_distributed);
    if explain.costs {
        root.add_estimates(&explain.statement);
    }
    if explain.json {
        let mut json = serde_json::Map::from_iter([("Plan".to_owned(), root.json())]);
        json.extend(placement.into_iter().flat_map(Placement::json));
        return vec![serde_json::to_string_pretty(&[json]).unwrap_or_default()];
    }
    let mut lines = Vec::new();
    root.write(0, &mut lines);
    if explain.buckets {
        lines.push(format!("Buckets: {}", buckets_of(&explain.statement.plan)));
    }
    placement.inspect(|placement| placement.write(&mut lines));
    lines
}

/// Returns the output lines of `EXPLAIN ANALYZE` for `prepared`, with the per-node statistics
/// `actual` that its execution collected. `rows` is the result row count, which is needed for point
/// plans because they have no operators. `is_distributed` tells whether a coordinator executed it.
pub fn analyze_lines(
    prepared: &Prepared,
    actual: &Instrumentation,
    rows: u64,
    is_distributed: bool,
) -> Vec<String> {
    let mut root = statement(prepared, is_distributed);
    root.add_actual(actual);
    if let Plan::Point(_) = prepared.plan {
        root.actual = Some(NodeStats { rows, loops: 1, ..actual.statement_stats() });
    }
    let Some(AnalyzeOptions { json, buckets, costs, .. }) = prepared.analyze else {
        return Vec::new();
    };
    if costs {
        root.add_estimates(prepared);
    }
    if json {
        let json = serde_json::json!([{ "Plan": root.json() }]);
        return vec![serde_json::to_string_pretty(&json).unwrap_or_default()];
    }
    let mut lines = Vec::new();
    root.write(0, &mut lines);
    if buckets {
        lines.push(format!("Buckets: {}", buckets_of(&prepared.plan)));
    }
    lines
}

/// Adds the execution `time` to the `lines` of `EXPLAIN ANALYZE`, which another instance may have
/// produced. Only the client's session can measure that time.
pub fn add_execution_time(lines: &mut Vec<String>, options: &AnalyzeOptions, time: Duration) {
    let milliseconds = time.as_micros() as f64 / 1_000.0;
    if !options.json {
        lines.push(format!("Execution Time: {milliseconds:.3} ms"));
    } else if let [text] = &mut lines[..]
        && let Ok([mut json]) = serde_json::from_str::<[serde_json::Map<_, _>; 1]>(text)
    {
        json.insert("Execution Time".into(), milliseconds.into());
        *text = serde_json::to_string_pretty(&[json]).unwrap_or_default();
    }
}

/// A node of the EXPLAIN tree.
struct Node<'p> {
    title: String,
    /// The corresponding plan node, if there is one.
    plan: Option<&'p Physical>,
    /// The plan to which this node, or an omitted sort above it, may switch.
    alternative: Option<&'p Alternative>,
    actual: Option<NodeStats>,
    /// The estimate and the width of a row in bytes, unless `COSTS` is off.
    estimate: Option<(Estimate, usize)>,
    /// The part of the plan that moves this node's rows between instances, if any.
    carrier: Option<Carrier<'p>>,
    /// The traffic of `carrier`, for `EXPLAIN ANALYZE`.
    moved: Option<Traffic>,
    /// The `Name: text` lines printed under the title.
    notes: Vec<(&'static str, String)>,
    /// The structured form of the title and of the notes that are lists, for JSON.
    properties: properties::Properties,
    children: Vec<Node<'p>>,
    /// The names of the output columns, for formatting the parent's expressions.
    columns: Vec<String>,
}

impl<'p> Node<'p> {
    fn new(title: impl Into<String>, mut columns: Vec<String>) -> Node<'p> {
        // A column's text contains that of its inputs, so it can double at each level of the plan.
        const COLUMN_BYTES_MAX: usize = 4096;
        for column in columns.iter_mut().filter(|column| column.len() > COLUMN_BYTES_MAX) {
            column.truncate(column.floor_char_boundary(COLUMN_BYTES_MAX));
            column.push_str("...");
        }
        let (notes, children) = (Vec::new(), Vec::new());
        let (plan, actual) = (None, None);
        Node {
            title: title.into(),
            plan,
            alternative: None,
            actual,
            estimate: None,
            carrier: None,
            moved: None,
            properties: Vec::new(),
            notes,
            children,
            columns,
        }
    }

    /// Adds the `Motion` lines to this subtree, and returns the motions that have delivered its
    /// rows since the last join. `fetches` tells whether it runs on a coordinator, which must fetch
    /// the rows of its scans.
    fn add_motions(&mut self, fetches: bool) -> Vec<&'static str> {
        let children_fetch = match self.plan {
            Some(Physical::Motion(motion)) => motion.sender == Sender::Coordinator,
            _ => fetches,
        };
        let below = self.children.iter_mut().flat_map(|child| child.add_motions(children_fetch));
        let below: Vec<&'static str> = below.collect();
        let (motion, carrier) = match self.plan {
            Some(Physical::Motion(motion)) => (motion_name(motion), Carrier::Motion(motion)),
            Some(Physical::Scan(scan)) if fetches => ("lookup", Carrier::Scan(scan)),
            Some(
                Physical::HashJoin(_)
                | Physical::NestedLoop(_)
                | Physical::DependentJoin(_)
                | Physical::Mark(_),
            ) => {
                let names =
                    below.iter().enumerate().filter(|(at, name)| !below[..*at].contains(name));
                let names: Vec<&str> = names.map(|(_, name)| *name).collect();
                let text = if names.is_empty() { "local".to_owned() } else { names.join(", ") };
                self.notes.push(("Motion", text));
                return Vec::new();
            }
            _ => return below,
        };
        self.notes.push(("Motion", motion.to_owned()));
        self.carrier = Some(carrier);
        vec![motion]
    }

    /// Adds the estimates to this tree, which is that of `prepared`.
    fn add_estimates(&mut self, prepared: &Prepared) {
        let (mut estimate, mut width) = self.add_subtree_estimates();
        if let Plan::Point(_) = prepared.plan {
            estimate = Estimate::new(1.0, cost::SEEK, 1.0);
        }
        // The columns of the statement are those of `EXPLAIN ANALYZE` if it is one.
        if let Some(columns) = prepared.columns.as_ref().filter(|_| prepared.analyze.is_none()) {
            width = estimate::width(columns.iter().map(|column| column.ty));
        }
        self.estimate = Some((estimate, width));
    }

    fn add_subtree_estimates(&mut self) -> (Estimate, usize) {
        let all: Vec<_> = self.children.iter_mut().map(Node::add_subtree_estimates).collect();
        // The subqueries that run first precede the inputs.
        let count = self.plan.map_or(all.len().min(1), |plan| plan.inputs().len());
        let (subqueries, inputs) = all.split_at(all.len() - count);
        let estimates: Vec<Estimate> = inputs.iter().map(|(estimate, _)| *estimate).collect();
        let own = match self.plan {
            Some(plan) => estimate::of_node(plan, &estimates),
            None => estimates.first().copied().unwrap_or_default(),
        };
        let before: f64 = subqueries.iter().map(|(estimate, _)| estimate.total).sum();
        let own = Estimate { startup: own.startup + before, total: own.total + before, ..own };
        let width = match self.plan.and_then(Physical::output_types) {
            Some(types) => estimate::width(types.into_iter()),
            None => inputs.first().map_or(0, |(_, width)| *width),
        };
        *self.estimate.insert((own, width))
    }

    fn format_estimate(&self) -> String {
        self.estimate.map_or(String::new(), |(Estimate { rows, startup, total }, width)| {
            format!("  (cost={startup:.2}..{total:.2} rows={rows:.0} width={width})")
        })
    }

    fn add_actual(&mut self, actual: &Instrumentation) {
        self.actual = self.plan.map(|plan| actual.stats(plan));
        if let Some(Physical::DependentJoin(DependentJoin { fallback: Some(fallback), .. })) =
            self.plan
            && let Some(right) = fallback.join.inputs().pop()
            && actual.stats(right).loops > 0
        {
            let nodes = crate::fragment::nodes_of(right).into_iter();
            let examined: u64 = nodes.map(|node| actual.stats(node).examined).sum();
            self.notes.push(("Switched To", format!("hash join, which examined {examined} rows")));
        }
        if let Some(Alternative { plan, switch, .. }) = self.alternative {
            let nodes = crate::fragment::nodes_of(plan);
            let examined: u64 = nodes.iter().map(|node| actual.stats(node).examined).sum();
            let name = match switch {
                Switch::ToUnordered { .. } => "sort of all matches",
                Switch::ToOrdered { .. } => "ordered scan",
            };
            if nodes.iter().any(|node| actual.stats(node).loops > 0) {
                self.notes.push(("Switched To", format!("{name}, which examined {examined} rows")));
            }
        }
        self.moved = self.carrier.map(|carrier| actual.traffic(carrier));
        self.children.iter_mut().for_each(|child| child.add_actual(actual));
    }

    /// Formats the `(actual …)` suffix of the title, as PostgreSQL does.
    fn format_actual(&self) -> String {
        match self.actual {
            None => String::new(),
            Some(NodeStats { loops: 0, .. }) => " (never executed)".to_owned(),
            Some(NodeStats { rows, loops, .. }) => {
                let time =
                    self.times_ms().map(|[first, all]| format!("time={first:.3}..{all:.3} "));
                let time = time.unwrap_or_default();
                format!(" (actual {time}rows={} loops={loops})", rows_per_loop(rows, loops))
            }
        }
    }

    /// Returns the milliseconds per loop until the first row and until the last, if they are known.
    fn times_ms(&self) -> Option<[f64; 2]> {
        let actual = self.actual.filter(|actual| actual.total_ns > 0 && actual.loops > 0)?;
        Some(
            [actual.startup_ns, actual.total_ns].map(|ns| (ns / actual.loops / 1_000) as f64 / 1e3),
        )
    }

    /// Returns the measured work of a scan, which is shown together with the estimated costs.
    fn work(&self) -> Vec<(&'static str, u64)> {
        let (Some(Physical::Scan(_)), Some(actual), Some(_)) =
            (self.plan, self.actual, self.estimate)
        else {
            return Vec::new();
        };
        let counts = [("Rows Examined", actual.examined), ("Buckets Visited", actual.buckets)];
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }

    /// Renames the nodes of this subtree that work differently because they provide `order`.
    fn require_order(&mut self, order: &[SortKey]) {
        let Some(plan) = self.plan.filter(|_| !order.is_empty()) else { return };
        let mut inputs = 1;
        match plan {
            Physical::Append { .. } if plan.input_sequence(order).is_some() => inputs = 2,
            Physical::Append { .. } => (self.title, inputs) = ("Merge Append".into(), 2),
            Physical::Aggregate(_) => self.group_in_order(),
            Physical::Scan(scan) if !scan.access.is_sequential() => {
                let is_reversed = scan.provided_order(order).is_some_and(|order| order.is_reversed);
                if is_reversed && !self.properties.iter().any(|(name, _)| *name == "Scan Direction")
                {
                    self.title = self.title.replacen("Scan", "Scan Backward", 1);
                    self.properties.push(("Scan Direction", "Backward".into()));
                }
            }
            _ => {}
        }
        let below = plan.input_order(order);
        for (child, input) in self.children.iter_mut().zip(plan.inputs()).take(inputs) {
            child.require_order(&below[..input.ordered_prefix(&below, true)]);
        }
    }

    fn group_in_order(&mut self) {
        self.title = self.title.replace("Hash", "Group");
        self.properties.push(("Strategy", "Sorted".into()));
    }

    /// Adds a note that is an array in JSON, unless there are no `items`.
    fn list(mut self, name: &'static str, items: &[String]) -> Node<'p> {
        if items.is_empty() {
            return self;
        }
        self.properties.push((name, items.into()));
        self.note(name, items.join(", "))
    }

    fn is_sort(&self) -> bool {
        matches!(self.plan, Some(Physical::Sort { .. }))
    }

    /// Returns the kilobytes written to temporary files, or `None` if the node did not spill.
    fn disk_kilobytes(&self) -> Option<u64> {
        let bytes = self.actual.map_or(0, |actual| actual.disk_bytes);
        (bytes > 0).then(|| bytes.div_ceil(1_024))
    }

    fn note(mut self, name: &'static str, text: impl Into<String>) -> Node<'p> {
        self.notes.push((name, text.into()));
        self
    }

    fn note_some(self, name: &'static str, text: Option<String>) -> Node<'p> {
        match text {
            Some(text) => self.note(name, text),
            None => self,
        }
    }

    fn with_children(mut self, children: Vec<Node<'p>>) -> Node<'p> {
        self.children = children;
        self
    }

    /// Appends this node and its descendants to `lines` as text. `depth` is the node's level, 0 for
    /// the root. As in PostgreSQL, each level is indented by six spaces, and a node's details by
    /// two more.
    fn write(&self, depth: usize, lines: &mut Vec<String>) {
        let (title, notes) = if depth == 0 {
            (String::new(), 2)
        } else {
            (format!("{}->  ", " ".repeat(depth * 6 - 4)), depth * 6 + 2)
        };
        let (estimate, actual) = (self.format_estimate(), self.format_actual());
        lines.push(format!("{title}{}{estimate}{actual}", self.title));
        for (name, text) in &self.notes {
            lines.push(format!("{}{name}: {text}", " ".repeat(notes)));
        }
        for (name, count) in self.work() {
            lines.push(format!("{}{name}: {count}", " ".repeat(notes)));
        }
        if let Some(Traffic { rows, bytes }) = self.moved {
            lines.push(format!("{}Moved: rows={rows} bytes={bytes}", " ".repeat(notes)));
        }
        if let Some(kilobytes) = self.disk_kilobytes() {
            let label =
                if self.is_sort() { "Sort Method: external merge  Disk" } else { "Disk Usage" };
            lines.push(format!("{}{label}: {kilobytes}kB", " ".repeat(notes)));
        }
        for child in &self.children {
            child.write(depth + 1, lines);
        }
    }

    fn json(&self) -> serde_json::Value {
        let mut map = serde_json::Map::new();
        map.insert("Node Type".into(), self.title.clone().into());
        map.extend(self.properties.iter().map(|(name, value)| ((*name).into(), value.clone())));
        for (name, text) in &self.notes {
            map.entry(*name).or_insert_with(|| text.clone().into());
        }
        if let Some((Estimate { rows, startup, total }, width)) = self.estimate {
            let rounded = |cost: f64| (cost * 100.0).round() / 100.0;
            map.insert("Startup Cost".into(), rounded(startup).into());
            map.insert("Total Cost".into(), rounded(total).into());
            map.insert("Plan Rows".into(), (rows.round() as u64).into());
            map.insert("Plan Width".into(), width.into());
        }
        if let Some([startup, total]) = self.times_ms() {
            map.insert("Actual Startup Time".into(), startup.into());
            map.insert("Actual Total Time".into(), total.into());
        }
        if let Some(NodeStats { rows, loops, .. }) = self.actual {
            map.insert("Actual Rows".into(), rows_per_loop(rows, loops).into());
            map.insert("Actual Loops".into(), loops.into());
        }
        map.extend(self.work().into_iter().map(|(name, count)| (name.into(), count.into())));
        if let Some(Traffic { rows, bytes }) = self.moved {
            map.insert("Moved Rows".into(), rows.into());
            map.insert("Moved Bytes".into(), bytes.into());
        }
        if let Some(kilobytes) = self.disk_kilobytes() {
            if self.is_sort() {
                map.insert("Sort Method".into(), "external merge".into());
                map.insert("Sort Space Used".into(), kilobytes.into());
                map.insert("Sort Space Type".into(), "Disk".into());
            } else {
                map.insert("Disk Usage".into(), kilobytes.into());
            }
        }
        if !self.children.is_empty() {
            map.insert("Plans".into(), self.children.iter().map(Node::json).collect());
        }
        map.into()
    }
}

/// Returns the average number of rows per loop, rounded to the nearest integer.
fn rows_per_loop(rows: u64, loops: u64) -> u64 {
    let loops = loops.max(1);
    (rows + loops / 2) / loops
}

/// Returns the EXPLAIN tree of `prepared`. `is_distributed` tells whether a coordinator executes
/// it.
fn statement(prepared: &Prepared, is_distributed: bool) -> Node<'_> {
    let at_owners = prepared.access.writes_at_owners;
    let mut node = plan_node(&prepared.plan);
    node.add_motions(is_distributed && !at_owners);
    if is_distributed && !matches!(prepared.plan, Plan::Query(_) | Plan::Point(_)) {
        if at_owners {
            node = node.note("Motion", "local");
            node = Node::new("Gather", Vec::new()).with_children(vec![node]);
        }
        node = node.note("Motion", if at_owners { "gather" } else { "route" });
        node.carrier = Some(Carrier::Statement);
    }
    for (at, subquery) in prepared.subqueries.iter().enumerate() {
        let name = match subquery.kind {
            SubqueryKind::Scalar => "InitPlan",
            SubqueryKind::Exists => "InitPlan (exists)",
            SubqueryKind::Rows => "CTE",
        };
        let number = prepared.params.len() + at + 1;
        let mut init = Node::new(format!("{name} (returns ${number})"), Vec::new())
            .with_children(vec![plan_node(&subquery.plan)]);
        init.properties.push(("Parent Relationship", "InitPlan".into()));
        init.add_motions(is_distributed);
        node.children.insert(at, init);
    }
    node
}

fn plan_node(plan: &Plan) -> Node<'_> {
    let (label, table, source) = match plan {
        Plan::Query(plan) => return operator(plan),
        Plan::Point(plan) => return point(plan),
        Plan::Insert(plan) => ("Insert", &plan.table, &plan.source),
        Plan::Update(plan) => ("Update", &plan.table, &plan.source),
        Plan::Delete(plan) => ("Delete", &plan.table, &plan.source),
        Plan::Merge(plan) => ("Merge", &plan.table, &plan.source),
        other => return Node::new(format!("{other:?}"), Vec::new()),
    };
    let subplan = |query| Node::new("SubPlan", Vec::new()).with_children(vec![operator(query)]);
    let children = std::iter::once(operator(source)).chain(plan.row_queries().map(subplan));
    let mut properties = properties::of_scan("ModifyTable", &table.name, &table.name, None);
    properties.push(("Operation", label.into()));
    Node { properties, ..Node::new(format!("{label} on {}", table.name), Vec::new()) }
        .with_children(children.collect())
}

fn operator(plan: &Physical) -> Node<'_> {
    subtree(plan, false)
}

/// Returns the tree of `plan`. If it `is_joined`, the columns of its tables get qualified names.
fn subtree(plan: &Physical, is_joined: bool) -> Node<'_> {
    let is_join = matches!(
        plan,
        Physical::HashJoin(_)
            | Physical::NestedLoop(_)
            | Physical::DependentJoin(_)
            | Physical::Mark(_)
    );
    let children = plan.inputs().into_iter().map(|input| subtree(input, is_joined || is_join));
    let mut node = Node { plan: Some(plan), ..describe(plan, children.collect()) };
    for (at, name) in node.columns.iter_mut().enumerate().filter(|_| is_joined) {
        let alias = match plan {
            Physical::Scan(scan) if !scan.table.columns[usize::from(scan.columns[at])].hidden => {
                &scan.alias
            }
            Physical::VirtualScan(scan) => &scan.alias,
            _ => continue,
        };
        *name = format!("{alias}.{name}");
    }
    node.properties.splice(..0, properties::of_node(plan));
    match plan {
        Physical::Sort { keys, .. } => {
            let presorted = plan.presorted_keys();
            node.children[0].require_order(presorted);
            node.alternative = plan.alternative();
            if presorted.len() == keys.len() {
                return Node { alternative: node.alternative, ..node.children.swap_remove(0) };
            }
        }
        Physical::Aggregate(group) if !group.natural_order().is_empty() => node.group_in_order(),
        _ => {}
    }
    for (child, relationship) in node.children.iter_mut().zip(["Outer", "Inner"]) {
        child.properties.push(("Parent Relationship", relationship.into()));
    }
    node
}

fn describe<'p>(plan: &'p Physical, children: Vec<Node<'p>>) -> Node<'p> {
    let below = children.first().map(|child| child.columns.clone()).unwrap_or_default();
    match plan {
        Physical::Scan(scan) => table_scan(scan),
        Physical::VirtualScan(scan) => {
            let names: Vec<String> = scan.table.columns.iter().map(|c| c.name.clone()).collect();
            let columns = scan.columns.iter().map(|at| names[*at].clone()).collect();
            let filter = scan.filter.as_ref().map(|filter| format_expr(filter, &names));
            let keys = scan.filter.as_ref().and_then(|filter| scan.table.lookup_values(filter));
            let title = if keys.is_some() { "Virtual Lookup" } else { "Virtual Scan" };
            Node::new(scan_title(title, &scan.table.name, &scan.alias), columns)
                .note_some("Filter", filter)
        }
        Physical::Series(_) => {
            Node::new("Function Scan on generate_series", vec!["generate_series".into()])
        }
        Physical::RecursiveUnion(_) => Node::new("Recursive Union", below).with_children(children),
        Physical::CteScan(shared) if shared.param >= WORKING_TABLE => {
            let columns = shared.columns.iter().map(|(name, _)| name.clone()).collect();
            Node::new(format!("WorkTable Scan on {}", shared.name), columns)
        }
        Physical::CteScan(shared) => {
            let columns = shared.columns.iter().map(|(name, _)| name.clone()).collect();
            Node::new(format!("CTE Scan on {} (${})", shared.name, shared.param + 1), columns)
        }
        Physical::Values { rows } => {
            let width = rows.first().map_or(0, Vec::len);
            let columns = (1..=width).map(|at| format!("column{at}")).collect();
            let title = match (rows.len(), width) {
                (0 | 1, _) => "Result".to_owned(),
                _ => format!("Values Scan ({} rows)", rows.len()),
            };
            let node = Node::new(title, columns);
            if rows.is_empty() { node.note("One-Time Filter", "false") } else { node }
        }
        Physical::Filter { condition, .. } => {
            let text = format_expr(condition, &below);
            Node::new("Filter", below).note("Filter", text).with_children(children)
        }
        Physical::Project { exprs, .. } => {
            let columns = format_exprs(exprs, &below);
            Node::new("Project", columns.clone()).list("Output", &columns).with_children(children)
        }
        Physical::Window { windows, .. } => {
            let added = windows.calls.iter().map(|call| {
                let args = format_exprs(&call.args, &below).join(", ");
                let name = match &call.kind {
                    WindowKind::Aggregate(aggregate) => aggregate.name,
                    WindowKind::Function(function) => function.name(),
                    WindowKind::UserAggregate => "user_aggregate",
                };
                format!("{name}({args}) OVER (?)")
            });
            let added: Vec<String> = added.collect();
            Node::new("WindowAgg", [below, added].concat()).with_children(children)
        }
        Physical::Distinct { .. } => Node::new("Unique", below).with_children(children),
        Physical::Sort { keys, top, .. } => {
            let (presorted, keys) = (plan.presorted_keys().len(), sort_keys(keys, &below));
            let title = match (presorted, top) {
                (0, None) => "Sort",
                (0, Some(_)) => "Top-N Sort",
                _ => "Incremental Sort",
            };
            let node = Node::new(title, below).list("Sort Key", &keys);
            node.list("Presorted Key", &keys[..presorted]).with_children(children)
        }
        Physical::LockRows { .. } => Node::new("LockRows", below).with_children(children),
        Physical::Limit { .. } => Node::new("Limit", below).with_children(children),
        Physical::Append { .. } => Node::new("Append", below).with_children(children),
        Physical::SetOperation { kind, all, .. } => {
            let name = match kind {
                SetKind::Except => "Except",
                SetKind::Intersect => "Intersect",
                SetKind::Union => "Union",
            };
            let all = if *all { " All" } else { "" };
            Node::new(format!("SetOp {name}{all}"), below).with_children(children)
        }
        Physical::Aggregate(node) => aggregate(node, below).with_children(children),
        Physical::Motion(motion) => {
            let (title, key) = match &motion.kind {
                MotionKind::Gather => ("Gather", None),
                MotionKind::Broadcast => ("Broadcast", None),
                MotionKind::Repartition(key) => {
                    ("Repartition", Some(format_exprs(key, &below).join(", ")))
                }
            };
            Node::new(title, below).note_some("Hash Key", key).with_children(children)
        }
        Physical::Receive(_) => Node::new("Receive", Vec::new()),
        Physical::HashJoin(join) => hash_join(join, children),
        Physical::NestedLoop(join) => nested_loop(join, children),
        Physical::DependentJoin(join) => dependent_join(join, children),
        Physical::ProjectSet(expand) => {
            let arrays = format_exprs(&expand.arrays, &below);
            let text = arrays.join(", ");
            let ordinality = expand.with_ordinality.then(|| "ordinality".to_owned());
            let columns = below.into_iter().chain(arrays).chain(ordinality).collect();
            Node::new("ProjectSet", columns).note("Rows", text).with_children(children)
        }
        Physical::Mark(mark) => mark_join(mark, children),
    }
}

fn motion_name(motion: &Motion) -> &'static str {
    match motion.kind {
        MotionKind::Gather => "gather",
        MotionKind::Broadcast => "broadcast",
        MotionKind::Repartition(_) => "repartition",
    }
}

fn hash_join<'p>(join: &HashJoin, children: Vec<Node<'p>>) -> Node<'p> {
    let [left, right] = columns_of_sides(&children);
    let keys = join.left_keys.iter().zip(&join.right_keys);
    let pairs: Vec<String> = keys
        .map(|(l, r)| format!("({} = {})", format_expr(l, left), format_expr(r, right)))
        .collect();
    let (columns, filter) = join_output(join.kind, join.condition.as_ref(), &children);
    Node::new(format!("Hash {}Join", join.kind.name()), columns)
        .note("Hash Cond", pairs.join(" AND "))
        .note_some("Join Filter", filter)
        .with_children(children)
}

fn nested_loop<'p>(join: &NestedLoop, children: Vec<Node<'p>>) -> Node<'p> {
    let (columns, filter) = join_output(join.kind, join.condition.as_ref(), &children);
    let title = match join.kind.name() {
        "" => "Nested Loop".to_owned(),
        kind => format!("Nested Loop {kind}Join"),
    };
    Node::new(title, columns).note_some("Join Filter", filter).with_children(children)
}

fn dependent_join<'p>(join: &DependentJoin, children: Vec<Node<'p>>) -> Node<'p> {
    let [left, _] = columns_of_sides(&children);
    let arguments = format_arguments(&join.arguments, left);
    let (columns, filter) = join_output(join.kind, join.condition.as_ref(), &children);
    Node::new(format!("Nested Loop {}Join", join.kind.name()), columns)
        .note_some("Join Filter", filter)
        .note("Parameters", arguments)
        .with_children(children)
}

fn mark_join<'p>(mark: &MarkJoin, children: Vec<Node<'p>>) -> Node<'p> {
    let [left, right] = columns_of_sides(&children);
    let mut columns = left.to_vec();
    let (title, condition) = match &mark.kind {
        MarkKind::In { keys, matches } => {
            let (keys, matches) = (format_exprs(keys, left), format_exprs(matches, right));
            let text = format!("({}) IN ({})", keys.join(", "), matches.join(", "));
            ("Hash Mark Join", text)
        }
        MarkKind::Scalar => ("SubPlan", "(SubPlan)".to_owned()),
        MarkKind::Exists => ("SubPlan", "EXISTS(SubPlan)".to_owned()),
    };
    columns.push(condition.clone());
    let arguments = format_arguments(&mark.arguments, left);
    Node::new(title, columns)
        .list("Output", &[condition])
        .note_some("Parameters", (!arguments.is_empty()).then_some(arguments))
        .with_children(children)
}

/// Returns the column names of the left and right inputs of a join.
fn columns_of_sides<'c>(children: &'c [Node<'_>]) -> [&'c [String]; 2] {
    [0, 1].map(|side| children.get(side).map_or(&[][..], |child| &child.columns))
}

/// Returns the output column names of a join whose two inputs are `children`, and the text of its
/// `condition`, if any.
fn join_output(
    kind: JoinKind,
    condition: Option<&Expr>,
    children: &[Node<'_>],
) -> (Vec<String>, Option<String>) {
    let [left, right] = columns_of_sides(children);
    let both = [left, right].concat();
    let filter = condition.map(|condition| format_expr(condition, &both));
    (if kind.is_left_only() { left.to_vec() } else { both }, filter)
}

/// Formats the correlated parameters of a subquery or dependent join as a list of `$n = value`.
/// `below` holds the column names of the outer row from which the values are computed.
fn format_arguments(arguments: &[CorrelatedParam], below: &[String]) -> String {
    let shown = arguments.iter().map(|a| {
        format!("{} = {}", expr::format_expr(&a.param, below), expr::format_expr(&a.value, below))
    });
    shown.collect::<Vec<String>>().join(", ")
}

fn aggregate<'p>(node: &HashAggregate, below: Vec<String>) -> Node<'p> {
    let HashAggregate { keys, calls, sets, phase, .. } = node;
    let title = match (phase, keys.is_empty()) {
        (AggregatePhase::Single, true) => "Aggregate",
        (AggregatePhase::Single, false) => "HashAggregate",
        (AggregatePhase::Partial, true) => "Partial Aggregate",
        (AggregatePhase::Partial, false) => "Partial HashAggregate",
        (AggregatePhase::Final, true) => "Finalize Aggregate",
        (AggregatePhase::Final, false) => "Finalize HashAggregate",
    };
    if *phase == AggregatePhase::Final {
        // The partial aggregate below already has the right column names.
        let key = below[..keys.len().min(below.len())].to_vec();
        return Node::new(title, below).list("Group Key", &key);
    }
    let mut columns = format_exprs(keys, &below);
    let groups: Vec<String> = match sets {
        None => vec![columns.join(", ")],
        Some(sets) => sets
            .iter()
            .map(|set| set.keys().map(|key| columns[key].as_str()).collect::<Vec<_>>().join(", "))
            .collect(),
    };
    for call in calls {
        let args = if call.args.is_empty() {
            "*".into()
        } else {
            format_exprs(&call.args, &below).join(", ")
        };
        let distinct = if call.distinct { "DISTINCT " } else { "" };
        columns.push(format!("{}({distinct}{args})", call.aggregate.name));
    }
    if sets.is_some() {
        columns.push("grouping set".to_owned());
    }
    let mut node = Node::new(title, columns);
    if keys.is_empty() {
        return node;
    }
    node.properties.push(("Group Key", node.columns[..keys.len()].into()));
    groups.into_iter().fold(node, |node, group| {
        node.note("Group Key", if group.is_empty() { "()".to_owned() } else { group })
    })
}

fn sort_keys(keys: &[SortKey], below: &[String]) -> Vec<String> {
    let text = |key: &SortKey| {
        let descending = if key.descending { " DESC" } else { "" };
        let nulls = match (key.descending, key.nulls_first) {
            (false, true) => " NULLS FIRST",
            (true, false) => " NULLS LAST",
            _ => "",
        };
        format!("{}{descending}{nulls}", format_expr(&key.expr, below))
    };
    keys.iter().map(text).collect()
}

fn table_scan(scan: &TableScan) -> Node<'_> {
    let table = &scan.table;
    let names = table.columns.iter().enumerate().map(|(at, column)| {
        let at = at as ColumnIndex;
        let generated = index_deparse::deparse_generation_expr(table, at, DeparseStyle::Plan);
        generated.filter(|_| column.hidden).unwrap_or_else(|| column.name.clone())
    });
    let names: Vec<String> = names.collect();
    let columns = scan.columns.iter().map(|at| names[usize::from(*at)].clone()).collect();
    let using = properties::index_name(scan).map(|name| format!(" using {name}"));
    let title = format!("{}{}", properties::scan_method(scan), using.unwrap_or_default());
    let searched = match &scan.access {
        Access::Inverted { conditions, .. } => conditions,
        _ => &scan.enforced,
    };
    let ensured: Vec<String> = searched.iter().map(|e| format_expr(e, &names)).collect();
    let condition = (!ensured.is_empty()).then(|| ensured.join(" AND "));
    let filter = scan.filter.as_ref().map(|filter| format_expr(filter, &names));
    let distance = match &scan.access {
        Access::Nearest { distance, .. } => Some(format_expr(distance, &names)),
        _ => None,
    };
    Node::new(scan_title(&title, &table.name, &scan.alias), columns)
        .note_some("Index Cond", condition)
        .note_some("Order By", distance)
        .note_some("Filter", filter)
        .note("Buckets", scan_buckets(table, &scan.access))
        .note_some("Placement", placement(table))
}

fn point(plan: &PointPlan) -> Node<'_> {
    let table = &plan.table;
    let conditions: Vec<String> = table
        .primary_key
        .iter()
        .zip(&plan.key)
        .map(|(column, value)| {
            let name = &table.columns[usize::from(*column)].name;
            format!("({name} = {})", expr::format_expr(value, &[]))
        })
        .collect();
    let (name, index) = (&table.name, &table.primary_key_name);
    let properties = properties::of_scan("Index Scan", name, name, Some(index));
    Node { properties, ..Node::new(format!("Point Get using {index} on {name}"), Vec::new()) }
        .note("Index Cond", conditions.join(" AND "))
        .note("Buckets", by_distribution(table, "one"))
        .note_some("Placement", placement(table))
}

/// Names the buckets of `table`, unless it is global or sharded over the tier `default`.
fn placement(table: &TableDef) -> Option<String> {
    match &table.distribution {
        Distribution::Sharded { tier, .. } if tier.is_home => Some("home".to_owned()),
        Distribution::Sharded { tier, .. } if tier.name != "default" => {
            Some(format!("tier {}", tier.name))
        }
        _ => None,
    }
}

fn scan_title(label: &str, name: &str, alias: &str) -> String {
    if name == alias { format!("{label} on {name}") } else { format!("{label} on {name} {alias}") }
}

fn scan_buckets(table: &TableDef, access: &Access) -> String {
    if table.distribution == Distribution::Global {
        return "none (global table)".to_owned();
    }
    // An array stands for an unknown number of keys.
    let has_array = |keys: &[Vec<basalt_expr::Expr>]| {
        keys.iter().flatten().any(|value| value.ty().element().is_some())
    };
    match access {
        Access::Get { keys } if has_array(keys) => by_distribution(table, "some"),
        Access::Get { keys } if keys.len() > 1 => {
            by_distribution(table, &format!("at most {}", keys.len()))
        }
        Access::Get { .. } => by_distribution(table, "one"),
        Access::KeyRange { buckets, .. }
        | Access::Index { buckets, .. }
        | Access::Nearest { buckets, .. }
        | Access::Inverted { buckets, .. } => match buckets {
            Buckets::All => "all".to_owned(),
            Buckets::InKeyOrder => "all, in key order".to_owned(),
            Buckets::One(_) => by_distribution(table, "one"),
            Buckets::PerValue | Buckets::Listed(_) => by_distribution(table, "some"),
            Buckets::FromGlobalIndex => "by global index".to_owned(),
        },
        Access::Full => "all".to_owned(),
    }
}

fn by_distribution(table: &TableDef, count: &str) -> String {
    let names: Vec<&str> = table
        .distribution_columns()
        .iter()
        .map(|column| table.columns[usize::from(*column)].name.as_str())
        .collect();
    match names.is_empty() {
        true => "none (global table)".to_owned(),
        false => format!("{count}, by ({})", names.join(", ")),
    }
}

/// Describes the buckets that a statement's scans access.
fn buckets_of(plan: &Plan) -> String {
    if let Plan::Point(plan) = plan {
        return by_distribution(&plan.table, "one");
    }
    let Some(source) = plan.source() else { return "none".to_owned() };
    let mut scans = Vec::new();
    collect_scans(source, &mut scans);
    let mut texts: Vec<String> = scans
        .into_iter()
        .map(|scan| format!("{}: {}", scan.alias, scan_buckets(&scan.table, &scan.access)))
        .collect();
    texts.dedup();
    if texts.is_empty() { "none".to_owned() } else { texts.join("; ") }
}

fn collect_scans<'p>(plan: &'p Physical, scans: &mut Vec<&'p TableScan>) {
    if let Physical::Scan(scan) = plan {
        scans.push(scan);
    }
    for input in plan.inputs() {
        collect_scans(input, scans);
    }
}
