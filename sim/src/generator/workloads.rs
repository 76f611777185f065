//! Generates the clients of each workload.

use std::collections::BTreeSet;

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::concurrent::{self, Options, Workload};
use basalt_sqlgen::program::{self, Kind};
use basalt_sqlgen::rng::SeededRng;

use crate::feature::Dimension;
use crate::feature::Feature::*;
use crate::plan::{ClientPlan, Plan};
use crate::plugin::bank;
use crate::workload;
use crate::workload::program::{Markers, SqlPlan};

const FILL_CLIENTS: u16 = 4;
/// The number of transactions per client of the shared tables.
const SHARED_TRANSACTIONS: usize = 70;
/// The maximum number of rows per bulk insert, which is several turns of work.
const BULK_ROWS: u64 = 6_000;
/// The approximate number of requests per transaction.
const REQUESTS_PER_TRANSACTION: u64 = 4;

pub(crate) fn add_to(plan: &mut Plan, root: &Rng) {
    for feature in plan.features.clone() {
        let (chaos_ms, topology, rng) =
            (plan.chaos_ms, &plan.topology, &mut root.fork(feature.name()));
        match feature {
            Mixed => plan.clients = mixed_clients(plan, rng),
            MillionRows => {
                plan.clients = workload::generate_fill(FILL_CLIENTS, chaos_ms, topology, rng)
            }
            Shared => plan.shared = Some(shared(plan, rng)),
            Programs => plan.sql = Some(programs(plan, rng)),
            Feed => plan.feed = Some(super::feed::writers(plan, rng)),
            Plugin => plan.plugin = Some(bank::spec(plan)),
            _ if feature.dimension() == Dimension::Operations => {
                plan.clients = workload::generate_contended(feature, chaos_ms, topology, rng);
            }
            _ => {}
        }
    }
}

fn mixed_clients(plan: &Plan, rng: &mut Rng) -> Vec<ClientPlan> {
    let (chaos_ms, topology) = (plan.chaos_ms, &plan.topology);
    // Frequent faults would keep a large workload from reaching the size boundaries.
    let is_large = plan.has(Calm) && rng.below(12) == 0;
    let (count, ops) =
        if is_large { (rng.range(8, 32), 400) } else { (rng.range(1, 8), rng.range(20, 150)) };
    let mut clients = workload::generate_clients(count as u16, ops, chaos_ms, topology, rng);

    if plan.has(Interruptions) && rng.below(2) == 0 {
        clients.push(workload::generate_canceler(chaos_ms, rng));
    }
    if !plan.has(Calm) {
        workload::add_followers(&mut clients, rng);
    }
    if plan.has(LargeStatements) {
        let rows = match rng.below(8) {
            // More than a single turn may process.
            0 if plan.has(Calm) => BULK_ROWS * 4,
            0..3 => BULK_ROWS,
            _ => BULK_ROWS / 4,
        };
        clients.extend(workload::generate_bulk(rows, chaos_ms, topology, rng));
    }
    let mut lists = workload::generate_transactions(plan.has(Failovers), chaos_ms, topology, rng);
    if plan.has(Failovers) || plan.has(Steps) {
        workload::add_slow_transactions(&mut lists, rng);
    } else if plan.has(Moves) {
        workload::add_long_updates(&mut lists, chaos_ms);
    }
    clients.extend(lists);
    clients.extend(workload::generate_sequence_fk_clients(
        clients.len() as u16,
        chaos_ms,
        topology,
        rng,
    ));
    clients
}

/// Returns the kinds of statement that no workload of `plan` may have.
fn omitted_kinds(plan: &Plan) -> BTreeSet<Kind> {
    let named = plan.recipe.omitted_sql.iter().flat_map(|name| Kind::named(name));
    // A snapshot that exists on only one follower cannot serve functions.
    let named = named.chain(plan.has(FollowerReads).then_some(Kind::ReadOnly));
    // The old format takes the text from `pg_stat_activity`, which hides it after `SET ROLE`.
    named.chain(plan.has(Upgrade).then_some(Kind::CurrentQuery)).collect()
}

fn shared(plan: &Plan, rng: &mut Rng) -> Workload {
    let mut omitted = omitted_kinds(plan);
    omitted.extend((!plan.has(ColdTables)).then_some(Kind::ColdTable));
    omitted.extend((!plan.has(Maintenance)).then_some(Kind::Maintenance));
    let (is_current, has_tiers) = (!plan.has(Upgrade), plan.has(Tiers));
    let options = Options { omitted, is_current, has_tiers, has_search: plan.has(Search) };
    let client = |number| concurrent::Client {
        is_read_committed: plan.has(ReadCommitted) && number % 2 == 1,
        is_tenant: plan.has(Policies) && number >= 2,
        transactions: Vec::new(),
    };
    let clients = (0..rng.range(3, 4)).map(client).collect();
    concurrent::generate(SeededRng::new(rng.next_u64(), 0), &options, clients, SHARED_TRANSACTIONS)
}

fn programs(plan: &Plan, rng: &mut Rng) -> SqlPlan {
    let mut omitted = omitted_kinds(plan);
    // A statement on a large table would outlast the timeouts of a run with faults or small slices.
    omitted.extend((!plan.has(Calm) || plan.has(SmallSlices)).then_some(Kind::LargeTable));
    // The old format cannot rewrite a column whose type is a domain.
    omitted.extend(plan.has(Upgrade).then_some(Kind::RewriteColumn));
    // The oracle replays each client by itself, and a marker needs a simple query.
    omitted.extend([Kind::SecondClient, Kind::Bind]);
    let checks_outage = plan.has(CatalogOutage);
    let clients = if rng.below(4) == 0 && !checks_outage { rng.range(2, 3) } else { 1 };
    let markers = match rng.below(3) {
        0 => Markers::None,
        // A marker would put DDL into a transaction with another statement.
        _ if omitted.contains(&Kind::DdlInTransaction) => Markers::Dml,
        _ => Markers::All,
    };
    let length = if plan.has(Paced) { 90 } else { 48 } / clients;
    SqlPlan {
        markers,
        checks_outage,
        // Faults also take time, so pauses fill at most half of the fault phase.
        think_us: plan.chaos_ms * 1_000 / (length * REQUESTS_PER_TRANSACTION) / rng.range(2, 6),
        hang_up_percent: [0, 5, 20][rng.below(3) as usize],
        reply_timeout_ms: if checks_outage || rng.below(2) == 0 {
            30_000
        } else {
            rng.range(1_000, 5_000)
        },
        programs: (0..clients)
            .map(|_| {
                program::generate(SeededRng::new(rng.next_u64(), 0), length as usize, &omitted)
            })
            .collect(),
    }
}
