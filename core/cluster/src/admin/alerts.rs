//! Operator alerts: conditions of the cluster and its sessions that need attention, sorted by
//! severity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::GroupId;
use basalt_catalog::catalog::Catalog;
use basalt_types::schema::TableRef;
use serde_json::{Value, json};

use super::session_alerts::{Normalizer, session_alerts};
use super::{ClusterView, GroupRole};
use crate::activity::Activity;
use crate::expiry_activity::ExpiryPhase;
use crate::governor::{CLOCK_TOLERANCE_US, HomeSpread, SPREAD_PERCENT, home_spreads};
use crate::health::{InDoubtSummary, InstanceHealth, Machine};
use crate::parameters;
use crate::slots::age_seconds;
use crate::topology::{Instance, Replicaset, ReplicasetState};

/// Memory usage, as a percentage of the limit, at which an instance rejects new rows.
const MEMORY_PERCENT_MAX: u64 = 85;
/// Memory usage, as a percentage of the limit, from which an alert warns of that.
const MEMORY_PERCENT_HIGH: u64 = 75;
/// The average number of buckets per replica set below which the data is divided too unevenly.
const BUCKETS_PER_SET_MIN: usize = 30;
/// The seconds after which a migration that waits for a transaction raises an alert.
const BLOCKED_MOVE_SECONDS_MAX: u64 = 3;
/// The lag in seconds at which a replication slot that is being read raises an alert.
const SLOT_LAG_SECONDS_MAX: u64 = 600;
/// The age in seconds at which an in-doubt transaction raises an alert. A failover resolves it
/// sooner.
const IN_DOUBT_SECONDS_MAX: u64 = 5;
/// The remaining lifetime of a TLS certificate, in seconds, below which it raises an alert.
const CERTIFICATE_SECONDS_MIN: u64 = 14 * 86_400;
/// The age in seconds at which the last backup or an unused slot raises an alert. It allows for a
/// daily backup.
const BACKUP_SECONDS_MAX: u64 = 26 * 3_600;

/// The severity of an alert. The most severe variant sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertSeverity {
    /// Part of the cluster is unavailable now.
    Outage,
    /// The condition can become an outage after one more failure, or if it persists.
    Risk,
    /// The condition is informational and does not affect availability.
    Notice,
}

impl AlertSeverity {
    pub fn name(self) -> &'static str {
        match self {
            AlertSeverity::Outage => "outage",
            AlertSeverity::Risk => "risk",
            AlertSeverity::Notice => "notice",
        }
    }
}

/// A condition that needs an operator's attention. The text is one sentence with no final period.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alert {
    pub severity: AlertSeverity,
    pub text: String,
}

impl Alert {
    fn new(severity: AlertSeverity, text: String) -> Alert {
        Alert { severity, text }
    }

    pub fn json(&self) -> Value {
        json!({ "urgency": self.severity.name(), "text": self.text })
    }
}

/// Returns the alerts for the ring, the replica sets and the instances, most severe first.
pub fn cluster_alerts(view: &ClusterView<'_>) -> Vec<Alert> {
    let mut alerts = Vec::new();
    let ring = view.ring;
    if view.groups.get(&GroupId::RING).is_some_and(|facts| facts.leader.is_none()) {
        let text = "the ring has no leader: schema, role and topology changes are unavailable; \
                    see `basalt recover` if the data of the missing voters is lost";
        alerts.push(Alert::new(AlertSeverity::Outage, text.to_owned()));
    }
    ring.replicasets.values().for_each(|set| add_replicaset_alerts(view, set, &mut alerts));
    for tier in ring.tiers.values().filter(|tier| !tier.buckets.is_empty()) {
        let sets = ring.replicasets.values().filter(|set| set.weight > 0 && set.tier == tier.name);
        let (sets, buckets) = (sets.count(), usize::from(tier.buckets.count()));
        if sets > 1 && buckets / sets < BUCKETS_PER_SET_MIN {
            let text =
                format!("{sets} replica sets share {buckets} buckets: their load will be uneven");
            alerts.push(Alert::new(AlertSeverity::Notice, text));
        }
        let mut members = ring.instances.values().filter(|i| i.is_member() && i.tier == tier.name);
        if let Some(label) = ring.leader_domain(&tier.name)
            && !members.any(|instance| instance.failure_domain.has_label(&label))
        {
            let text = format!("no instance of tier {} is in its leader_domain {label}", tier.name);
            alerts.push(Alert::new(AlertSeverity::Notice, text));
        }
    }
    let members = ring.instances.values().filter(|instance| instance.is_member());
    members.for_each(|instance| add_instance_alerts(view, instance, &mut alerts));
    alerts.extend(ring.instances.values().filter_map(|instance| expulsion_alert(view, instance)));
    add_machine_alerts(view, &mut alerts);
    add_home_alerts(view, &mut alerts);
    add_load_alerts(view, &mut alerts);
    add_slot_alerts(view, &mut alerts);
    alerts.extend(upgrade_alert(view));
    alerts.extend(super::job_alerts::pause_alerts(ring));
    alerts.extend(outdated_index_alert(&view.ring.catalog));
    let unprotected = super::protection::unprotected_rows(view);
    alerts.extend(unprotected.map(|text| Alert::new(AlertSeverity::Risk, text)));
    alerts.sort();
    alerts
}

/// Adds an alert for each machine whose instances may together use more memory than it has.
fn add_machine_alerts(view: &ClusterView<'_>, alerts: &mut Vec<Alert>) {
    let mut machines = BTreeMap::<Machine, Vec<(&str, u64)>>::new();
    for instance in view.ring.instances.values().filter(|instance| instance.is_member()) {
        if let Some(facts) = view.instances.get(&instance.id).filter(|facts| facts.reachable)
            && let Some(machine) = facts.health.machine
        {
            machines.entry(machine).or_default().push((&instance.name, facts.memory.limit));
        }
    }
    for (machine, instances) in machines {
        let limits = instances.iter().map(|(_, limit)| *limit).fold(0, u64::saturating_add);
        if limits > machine.memory {
            let others = match instances.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            let text = format!(
                "instance {}{others} may use {} MiB of memory on a machine or container that has {} \
                 MiB: lower --memory",
                instances[0].0,
                limits >> 20,
                machine.memory >> 20
            );
            alerts.push(Alert::new(AlertSeverity::Risk, text));
        }
    }
}

fn add_home_alerts(view: &ClusterView<'_>, alerts: &mut Vec<Alert>) {
    for (database, spread) in home_spreads(view.ring, view.groups) {
        let name = view.ring.catalog.databases.name(database);
        let text = match spread {
            HomeSpread::Imminent { owner } => format!(
                "database {name} will spread to other replica sets, and be slower, when the rows of \
                 {} reach {SPREAD_PERCENT} % of its memory",
                view.ring.group_name(owner)
            ),
            HomeSpread::Spread { owners } => format!(
                "database {name} is spread over {owners} replica sets, which makes it slower; it \
                 returns to one that has room"
            ),
        };
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    }
}

/// Returns an alert for each migration that has long been waiting for the sessions in `activity`.
pub fn blocked_move_alerts(view: &ClusterView<'_>, activity: &Activity) -> Vec<Alert> {
    let (pids, mut alerts) = (activity.transaction_pids(), Vec::new());
    for migration in &activity.migrations {
        let leader = view.leader(migration.source).and_then(|id| view.instances.get(&id));
        let seconds = leader.map_or(0, |leader| leader.health.blocked_move_seconds);
        let pid = migration.blockers.iter().find_map(|id| pids.get(id));
        if let Some(pid) = pid.filter(|_| seconds >= BLOCKED_MOVE_SECONDS_MAX) {
            let text = format!(
                "the transaction of session {pid} has kept buckets from leaving replica set {} for \
                 {seconds} s; SELECT pg_terminate_backend({pid}) terminates it",
                view.ring.group_name(migration.source)
            );
            alerts.push(Alert::new(AlertSeverity::Risk, text));
        }
    }
    alerts
}

fn upgrade_alert(view: &ClusterView<'_>) -> Option<Alert> {
    let format = view.ring.pending_format()?;
    let mut outdated = view.ring.members_before(format);
    let next_step = match (outdated.next(), outdated.count()) {
        (None, _) => "all instances support it, so `basalt upgrade finalize` can run".to_owned(),
        (Some(only), 0) => format!("instance {} runs the old release", only.name),
        (Some(first), more) => {
            format!("instance {} and {more} more run the old release", first.name)
        }
    };
    let text = format!("the upgrade to format {format} is not finalized: {next_step}");
    Some(Alert::new(AlertSeverity::Notice, text))
}

fn outdated_index_alert(catalog: &Catalog) -> Option<Alert> {
    let tables = catalog.databases.relations().map(|table| table.id);
    let mut outdated = tables.filter(|id| catalog.databases.has_outdated_indexes(*id));
    let first = super::table_label(catalog, outdated.next()?)?;
    let subject = match outdated.count() {
        0 => format!("table {first} has"),
        more => format!("table {first} and {more} more have"),
    };
    let text = format!("{subject} indexes of an earlier release, which are unused until rebuilt");
    Some(Alert::new(AlertSeverity::Notice, text))
}

fn add_slot_alerts(view: &ClusterView<'_>, alerts: &mut Vec<Alert>) {
    let slots = &view.ring.slots;
    if let Some(restore) = &slots.restore {
        let text = format!(
            "the cluster is being restored from {}: its tables are unavailable",
            restore.source
        );
        alerts.push(Alert::new(AlertSeverity::Outage, text));
    }
    for (name, slot) in &slots.by_name {
        let limit = if slot.reader.is_some() { SLOT_LAG_SECONDS_MAX } else { BACKUP_SECONDS_MAX };
        let problem = match slot.lag_seconds(view.now) {
            _ if slot.is_lost => "is invalid: its consumer needs a new copy of the data".to_owned(),
            lag if lag > limit => format!("is {} minutes behind", lag / 60),
            _ => continue,
        };
        alerts.push(Alert::new(AlertSeverity::Risk, format!("replication slot {name} {problem}")));
    }
    let lead = slots.stamp_lead_seconds(view.now);
    if lead > 0 {
        let text = format!(
            "commit times are {lead} s in the future, because the clock was ahead: a restore \
             cannot stop at a time in this period"
        );
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    if slots.live_copy.subscription.is_some() && slots.live_copy.was_writable {
        let text = "this live copy was opened for writes, and may differ from its source: do not \
                    switch over to it";
        alerts.push(Alert::new(AlertSeverity::Risk, text.to_owned()));
    }
    if slots.has_failed_verification {
        let text = "a backup is damaged or has lost its newest objects: take a new one, and run \
                    `basalt backup verify --connect` again";
        alerts.push(Alert::new(AlertSeverity::Risk, text.to_owned()));
    }
    let age = slots.last_backup.map(|stamp| age_seconds(stamp, view.now));
    if let Some(age) = age.filter(|age| *age > BACKUP_SECONDS_MAX) {
        alerts.push(Alert::new(
            AlertSeverity::Risk,
            format!("the last backup is {} hours old", age / 3_600),
        ));
    }
}

fn add_replicaset_alerts(view: &ClusterView<'_>, set: &Replicaset, alerts: &mut Vec<Alert>) {
    let (name, buckets) = (&set.name, view.ring.bucket_count(set.id));
    if let Some(lost) = view.ring.lost_replicasets.get(&set.id) {
        let remedy = match lost.heir {
            Some(heir) => format!("replica set {} is taking them over", view.ring.group_name(heir)),
            None => format!("start a replica set in tier {}", set.tier),
        };
        let text = format!(
            "the {buckets} buckets of the lost replica set {name} are unavailable: {remedy}"
        );
        alerts.extend((buckets > 0).then(|| Alert::new(AlertSeverity::Outage, text)));
        return;
    }
    alerts.extend(leader_alert(view, set).filter(|_| buckets > 0));
    let factor = view.ring.tiers.get(&set.tier).map_or(0, |tier| tier.replication_factor);
    let members = || view.ring.members(set.id);
    let online = members().filter(|instance| view.is_up(instance)).count();
    if buckets > 0 && online < usize::from(factor) {
        let voters = view.voters(set.id).map_or(members().count(), BTreeSet::len);
        let arbiters = view.witness(set.id).filter(|arbiter| view.is_up(arbiter));
        let is_bare_quorum = online + arbiters.iter().count() == voters / 2 + 1;
        let quorum_warning = if is_bare_quorum && factor > 1 && view.leader(set.id).is_some() {
            "; one more failure loses quorum"
        } else {
            ""
        };
        let text =
            format!("replica set {name} has {online} of {factor} replicas online{quorum_warning}");
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    alerts.extend(witness_alert(view, set));
    alerts.extend(stalled_drain_alert(view, set));
    alerts.extend(shared_process_alert(view, set));
    let stores_rows = !view.ring.buckets_in_tier_of(set.id).is_empty();
    let could_have_buckets = stores_rows && set.state == ReplicasetState::Ready && set.weight > 0;
    if buckets == 0 && could_have_buckets && !view.ring.may_rebalance(set.id) {
        let text = format!(
            "replica set {name} has no buckets; ALTER SYSTEM SET {} = true enables rebalancing",
            parameters::MOVE_BUCKETS
        );
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    }
    if stores_rows && buckets == 0 && set.state == ReplicasetState::NotReady {
        let present: Vec<&Instance> = members().collect();
        let missing = usize::from(factor).saturating_sub(present.len());
        if missing > 0 && !present.is_empty() {
            alerts.push(Alert::new(
                AlertSeverity::Notice,
                incomplete_replicaset_text(name, missing, &present),
            ));
        }
    }
    let slots = &view.ring.slots;
    if set.is_leaving()
        && slots.drained.contains(&set.id)
        && let Some(wait) = slots.describe_drain_wait()
    {
        let text = format!("replica set {name} has no buckets, but must keep running until {wait}");
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    } else if view.ring.is_retiring(set.id) || buckets == 0 && set.is_leaving() {
        let text = format!(
            "replica set {name} may hold commit decisions that other replica sets need: keep its instances running until they exit on their own"
        );
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    }
}

/// Returns the alert for a replica set that has no leader, or none that is known.
fn leader_alert(view: &ClusterView<'_>, set: &Replicaset) -> Option<Alert> {
    let (name, buckets) = (&set.name, view.ring.bucket_count(set.id));
    let is_changing_leader = view.groups.get(&set.id).is_some_and(|of| of.is_changing_leader);
    if view.leader(set.id).is_some() || is_changing_leader {
        return None;
    }
    if !view.is_leaderless(set.id) {
        let text = format!("the state of replica set {name} is unknown: no leader has reported");
        return Some(Alert::new(AlertSeverity::Risk, text));
    }
    // Without a ring leader, this instance may be the one that is cut off.
    let scope = if view.is_leaderless(GroupId::RING) { " within reach" } else { "" };
    let down = Vec::from_iter(view.ring.members(set.id).filter(|member| !view.is_up(member)));
    let cause =
        if down.is_empty() { String::new() } else { format!(" without {}", list_names(&down)) };
    let text = format!(
        "replica set {name} has no leader{scope}: its {buckets} buckets are unavailable{cause}; \
         see `basalt recover` if its data is lost"
    );
    Some(Alert::new(AlertSeverity::Outage, text))
}

/// Returns the alert for a replica set that has several replicas in one process.
fn shared_process_alert(view: &ClusterView<'_>, set: &Replicaset) -> Option<Alert> {
    let processes = || view.ring.members(set.id).filter_map(|i| i.failure_domain.process());
    let replicas_in = |process: &str| processes().filter(|other| *other == process).count();
    let process = processes().find(|process| replicas_in(process) > 1)?;
    let text = format!(
        "replica set {} has {} replicas in the process at {process}, which fail together: replace \
         all but one with instances of other processes",
        set.name,
        replicas_in(process)
    );
    Some(Alert::new(AlertSeverity::Risk, text))
}

/// Returns the alert for a leaving replica set whose buckets have stopped moving.
fn stalled_drain_alert(view: &ClusterView<'_>, set: &Replicaset) -> Option<Alert> {
    view.groups.get(&set.id).filter(|facts| facts.is_drain_stalled && set.is_leaving())?;
    let is_full = |other: &Replicaset| {
        let leader = view.leader(other.id).and_then(|leader| view.instances.get(&leader));
        // A bucket stops fitting some time before its destination is full.
        leader.is_some_and(|leader| {
            let memory = leader.memory;
            let percent = memory.held.saturating_mul(100).checked_div(memory.limit);
            memory.is_nearly_full() || percent >= Some(MEMORY_PERCENT_HIGH)
        })
    };
    let sets = view.ring.replicasets.values();
    let mut destinations = sets.filter(|other| other.tier == set.tier && other.weight > 0);
    let cause = if !view.ring.may_rebalance(set.id) {
        "rebalancing is disabled"
    } else if destinations.all(is_full) {
        "no other replica set has memory for them"
    } else {
        "see pg_stat_progress_rebalance and the disk space of the other replica sets"
    };
    let (name, buckets) = (&set.name, view.ring.bucket_count(set.id));
    let text = format!(
        "the drain of replica set {name} has stalled with {buckets} buckets left: {cause}; \
         `basalt set-weight {name} 1` cancels it"
    );
    Some(Alert::new(AlertSeverity::Risk, text))
}

/// Returns the alert for an instance that is being expelled, but that still runs and votes.
fn expulsion_alert(view: &ClusterView<'_>, instance: &Instance) -> Option<Alert> {
    let votes =
        |group| matches!(view.role(group, instance.id), Some(GroupRole::Leader | GroupRole::Voter));
    let is_needed = !instance.is_member()
        && instance.is_online()
        && view.instances.get(&instance.id).is_none_or(|facts| facts.reachable)
        && !view.ring.is_retiring(instance.replicaset)
        && (votes(GroupId::RING) || votes(instance.replicaset));
    is_needed.then(|| {
        let name = &instance.name;
        let text = format!(
            "instance {name} is being expelled, but still votes: keep it running until it exits"
        );
        Alert::new(AlertSeverity::Risk, text)
    })
}

/// Returns the alert for a replica set that depends on its witness, or that lacks one although the
/// cluster has arbiters.
fn witness_alert(view: &ClusterView<'_>, set: &Replicaset) -> Option<Alert> {
    let (ring, name) = (view.ring, &set.name);
    let lacks_witness = set.state == ReplicasetState::Ready
        && set.arbiter.is_none()
        && ring.tier_of(set.id)?.needs_witnesses()
        && ring.tiers.values().any(|tier| tier.is_arbiter);
    let shares_domain = ring.arbiter_of(set.id).is_some_and(|arbiter| {
        ring.members(set.id).any(|own| own.failure_domain.overlaps(&arbiter.failure_domain))
    });
    let (severity, problem) = match view.is_degraded(set.id) {
        true if ring.tier_bool(parameters::DEGRADED_WRITES, &set.tier) => {
            (AlertSeverity::Risk, "is degraded: new writes are stored on too few replicas")
        }
        true => (
            AlertSeverity::Outage,
            "is degraded and rejects writes: restart its replica, or turn degraded_writes on and replace it",
        ),
        false if lacks_witness => (
            AlertSeverity::Risk,
            "has no witness: start an arbiter outside the failure domains of its members",
        ),
        false if shares_domain => (
            AlertSeverity::Risk,
            "has a member in the failure domain of its witness; the loss of that domain loses quorum",
        ),
        false if !view.is_up(view.witness(set.id)?) => {
            (AlertSeverity::Risk, "has an offline witness; one more failure loses quorum")
        }
        false => return None,
    };
    Some(Alert::new(severity, format!("replica set {name} {problem}")))
}

/// Returns the alert text for the replica set `name`, which needs `missing` more instances before
/// it receives buckets. The text lists the failure domains of the `present` members, which new
/// instances must avoid.
fn incomplete_replicaset_text(name: &str, missing: usize, present: &[&Instance]) -> String {
    let instances = if missing == 1 { "instance" } else { "instances" };
    let domains = present.iter().flat_map(|instance| instance.failure_domain.0.iter());
    let domains: BTreeSet<String> = domains.map(|(key, value)| format!("{key}={value}")).collect();
    let mut text =
        format!("replica set {name} needs {missing} more {instances} before it receives buckets");
    if !domains.is_empty() {
        let domains: Vec<String> = domains.into_iter().collect();
        text += &format!(
            "; new instances must be in failure domains other than {}",
            domains.join(", ")
        );
    }
    text
}

fn add_instance_alerts(view: &ClusterView<'_>, instance: &Instance, alerts: &mut Vec<Alert>) {
    let name = &instance.name;
    let facts = view.instances.get(&instance.id);
    if view.is_joining(instance) {
        alerts.push(Alert::new(AlertSeverity::Notice, format!("instance {name} is joining")));
    } else if !instance.is_online() {
        let text = format!("instance {name} is {}", instance.current.state.name());
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    } else if let Some(unreachable) = facts.filter(|facts| !facts.reachable) {
        let text = match unreachable.unchanged_for {
            Duration::ZERO => format!("instance {name} does not respond"),
            time => format!("instance {name} has been unreachable for {} s", time.as_secs()),
        };
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    if facts.is_some_and(|facts| facts.has_duplicate) {
        let text = format!(
            "a second process claims to be instance {name} and is ignored; the log has its address"
        );
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    let offset_us = facts.filter(|facts| facts.reachable).map_or(0, |facts| facts.clock_offset_us);
    if offset_us.unsigned_abs() > CLOCK_TOLERANCE_US {
        let seconds = (offset_us.unsigned_abs() + 500_000) / 1_000_000;
        let direction = if offset_us > 0 { "ahead of" } else { "behind" };
        let text = format!("the clock of instance {name} is {seconds} s {direction} the cluster's");
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    if facts.is_some_and(|facts| facts.reachable && facts.health.is_replica_full) {
        let text = format!(
            "instance {name} has stopped replicating, because the rows of its replica set do not \
             fit in its memory: restart it with a higher --memory"
        );
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    } else if let Some(memory) = facts.map(|facts| facts.memory).filter(|memory| memory.limit > 0) {
        let percent = memory.held.saturating_mul(100) / memory.limit;
        if percent >= MEMORY_PERCENT_MAX {
            let text = format!(
                "instance {name} uses {percent} % of its memory limit and rejects new rows"
            );
            alerts.push(Alert::new(AlertSeverity::Outage, text));
        } else if percent >= MEMORY_PERCENT_HIGH {
            let text = format!(
                "instance {name} uses {percent} % of its memory limit, and rejects new rows at \
                 {MEMORY_PERCENT_MAX} %"
            );
            alerts.push(Alert::new(AlertSeverity::Risk, text));
        }
    }
    if let Some(disk) = facts.and_then(|facts| facts.disk).filter(|of| of.available < of.reserve) {
        alerts.push(match disk.available {
            0 => Alert::new(
                AlertSeverity::Outage,
                format!("instance {name} is out of disk space and rejects new rows"),
            ),
            bytes => Alert::new(
                AlertSeverity::Risk,
                format!("instance {name} has {} MiB of disk space left for new rows", bytes >> 20),
            ),
        });
    }
    if let Some(facts) = facts.filter(|facts| facts.reachable) {
        add_health_alerts(view, instance, facts.health, alerts);
    }
    let is_voter = view.role(instance.replicaset, instance.id) == Some(GroupRole::Voter);
    let lag = view.lag(instance.replicaset, instance.id).unwrap_or(0);
    if instance.is_online()
        && is_voter
        && lag > view.ring.config_number(parameters::CATCH_UP_LAG_MAX)
    {
        let text = format!("instance {name} lags its leader by {lag} log entries");
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    }
}

/// Adds the alerts for the conditions that `instance` has reported in `health`.
fn add_health_alerts(
    view: &ClusterView<'_>,
    instance: &Instance,
    health: InstanceHealth,
    alerts: &mut Vec<Alert>,
) {
    let name = &instance.name;
    if view.is_draining(instance) {
        let text = format!("instance {name} is draining: it stops after its open transactions");
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    }
    let is_overdue = |in_doubt: &InDoubtSummary| in_doubt.age_seconds >= IN_DOUBT_SECONDS_MAX;
    if let Some(InDoubtSummary { count, age_seconds, awaited }) = health.in_doubt.filter(is_overdue)
    {
        let text = format!(
            "replica set {} has {count} in-doubt transaction(s), whose rows are unavailable: the \
             oldest has waited {age_seconds} s for {}; see basalt_stat_in_doubt",
            view.ring.group_name(instance.replicaset),
            view.ring.group_name(awaited)
        );
        alerts.push(Alert::new(AlertSeverity::Outage, text));
    }
    let now = view.now.0 / 1_000_000;
    let certificate = match health.certificate_expiry.map(|expiry| expiry.saturating_sub(now)) {
        Some(0) => Some("has expired: new connections to it fail".to_owned()),
        Some(left @ ..CERTIFICATE_SECONDS_MIN) => {
            Some(format!("expires in {} hours", left / 3_600))
        }
        _ => None,
    };
    if let Some(problem) = certificate {
        let text = format!("the TLS certificate of instance {name} {problem}");
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    if health.has_damaged_wal {
        let text = format!(
            "instance {name} has a damaged WAL segment, so its data may not survive a restart: \
             restart it now if other replicas are online, and otherwise take a backup"
        );
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
    if health.damaged_relations > 0 {
        let text = format!(
            "the last verification on instance {name} found {} damaged table(s) or index(es): run \
             `basalt verify` for the repair, and again afterward",
            health.damaged_relations
        );
        alerts.push(Alert::new(AlertSeverity::Risk, text));
    }
}

/// Returns the alerts for the sessions and the background work in `activity`. `now` is in
/// microseconds since 2000-01-01 UTC.
pub fn activity_alerts(
    activity: &Activity,
    catalog: &Catalog,
    now: i64,
    normalize: Normalizer,
) -> Vec<Alert> {
    let mut alerts = session_alerts(activity, catalog, now, normalize);
    alerts.extend(cold_storage_alerts(activity));
    alerts.extend(expiry_alerts(activity, catalog));
    alerts.extend(super::job_alerts::failure_alerts(&activity.jobs, catalog));
    alerts.extend(subscription_alerts(activity, catalog));
    alerts
}

/// Returns an alert if `activity` lacks the report of an instance that is otherwise healthy.
pub fn missing_report_alert(view: &ClusterView<'_>, activity: &Activity) -> Option<Alert> {
    let up = view.ring.instances.values().filter(|of| of.is_member() && view.is_up(of));
    let silent = Vec::from_iter(up.filter(|instance| !activity.has_report_of(instance.id)));
    let text = format!(
        "the sessions and background work of {} are unknown, for lack of a timely answer",
        list_names(&silent)
    );
    // Without any report, no instance has been asked.
    (!silent.is_empty() && !activity.routing.is_empty())
        .then(|| Alert::new(AlertSeverity::Notice, text))
}

/// Returns the names of the first few `instances`, and the number of the others.
fn list_names(instances: &[&Instance]) -> String {
    const NAMES_MAX: usize = 5;
    let names = Vec::from_iter(instances.iter().take(NAMES_MAX).map(|of| of.name.as_str()));
    match instances.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// Returns an alert for each sharded table in `catalog` whose rows, according to `activity`, are
/// concentrated in few buckets.
pub fn skew_alerts(activity: &Activity, catalog: &Catalog) -> Vec<Alert> {
    let sharded = catalog.tables.iter().filter(|table| !table.distribution_columns().is_empty());
    let alert = |table: &TableRef| {
        let usage = activity.rows.get(&table.id).filter(|usage| usage.is_skewed())?;
        let text = format!(
            "table {}.{} has {} % of its rows in one bucket; its distribution key needs more distinct values",
            table.schema,
            table.name,
            usage.largest_bucket_percent()
        );
        Some(Alert::new(AlertSeverity::Notice, text))
    };
    sharded.filter_map(alert).collect()
}

/// Returns an alert if any instance has damaged files of cold tables.
fn cold_storage_alerts(activity: &Activity) -> Option<Alert> {
    let count = activity.cold.values().filter(|cold| cold.damaged_files > 0).count();
    let text = format!(
        "{count} instance(s) have damaged files of cold tables; see basalt_stat_cold_storage"
    );
    (count > 0).then(|| Alert::new(AlertSeverity::Risk, text))
}

/// Returns an alert for each subscription that has stopped with an error. The error is not quoted,
/// because it can contain rows.
fn subscription_alerts(activity: &Activity, catalog: &Catalog) -> Vec<Alert> {
    let workers = activity.replication.workers.iter().filter(|worker| worker.is_failing());
    let failing: BTreeSet<u32> = workers.map(|worker| worker.subscription).collect();
    let subscriptions = catalog.databases.subscriptions().filter(|def| failing.contains(&def.oid));
    subscriptions
        .map(|def| format!("subscription {} is failing; see pg_stat_subscription_stats", def.name))
        .map(|text| Alert::new(AlertSeverity::Risk, text))
        .collect()
}

/// Adds notices for the hot spots that no move can remedy, and for pinned buckets that do not
/// arrive.
fn add_load_alerts(view: &ClusterView<'_>, alerts: &mut Vec<Alert>) {
    const ARRIVAL_SECONDS_MAX: u64 = 60;
    let ring = view.ring;
    for tier in ring.tiers.values() {
        for spot in crate::governor::oversized_hot_spots(ring, tier, |id| view.groups.get(&id)) {
            let text = format!(
                "{} alone has more than one replica set's share of the load, with {} accesses per \
                 second; see basalt_stat_hot_buckets",
                ring.describe_buckets(spot.first, spot.last),
                spot.accesses
            );
            alerts.push(Alert::new(AlertSeverity::Notice, text));
        }
    }
    let overdue = ring.pins().filter(|pin| pin.age_seconds(view.now) >= ARRIVAL_SECONDS_MAX);
    for pin in overdue.filter(|pin| !ring.has_arrived(pin)) {
        let (name, to) = (ring.describe_buckets(pin.first, pin.last), ring.group_name(pin.to));
        let text = format!("{name} has not reached replica set {to}, which may lack the room");
        alerts.push(Alert::new(AlertSeverity::Notice, text));
    }
}

/// Returns an alert for each table whose expired rows cannot be deleted, and for each pause. An
/// error is not quoted, because it can contain rows.
fn expiry_alerts(activity: &Activity, catalog: &Catalog) -> Vec<Alert> {
    let (mut pauses, mut failing) = (BTreeSet::new(), BTreeSet::new());
    for progress in &activity.expiry.tables {
        match (progress.phase, &progress.last_error) {
            (ExpiryPhase::Paused, Some(text)) => pauses.extend([text.clone()]),
            (_, Some(_)) => failing.extend([progress.table]),
            (_, None) => {}
        }
    }
    let databases = &catalog.databases;
    let alert = |id| {
        let (table, database) = (databases.table(id)?, databases.name(databases.database_of(id)?));
        let text = format!(
            "table {}.{} of database {database} has expired rows that cannot be deleted; see \
             basalt_stat_expiry",
            table.schema, table.name
        );
        Some(Alert::new(AlertSeverity::Risk, text))
    };
    let pauses = pauses.into_iter().map(|text| Alert::new(AlertSeverity::Risk, text));
    pauses.chain(failing.into_iter().filter_map(alert)).collect()
}
