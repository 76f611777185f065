//! The rule that rows have a single copy only if the operator has chosen so.
//!
//! Two ordinary steps would otherwise lead there unnoticed, so the instance that takes them is
//! admitted only after a choice:
//!
//! | joining instance | danger | choice |
//! |---|---|---|
//! | on another machine, with the default factor of 1 | it gets the only copy of some rows | any explicit `replication_factor` |
//! | an arbiter | commits are acknowledged on one replica of two | any value of `degraded_writes` |
//!
//! The choice is made with `ALTER SYSTEM`, or in the configuration of the first or the joining
//! instance. A joining instance is also refused if its configuration asks for more safety than the
//! cluster gives. It may ask for less, because its configuration has only initial values.

use core::net::IpAddr;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::tier::Tier;

use crate::parameters::DEGRADED_WRITES;
use crate::placement::JoinRequest;
use crate::ring::RingState;
use crate::ring_entry::RingEntry;
use crate::tiers::{self, CopyChoices, REPLICATION_FACTOR, TierDefinitions};
use crate::topology::{FailureDomain, Instance};

impl RingState {
    /// Checks that `request` may join `tier`, which the join may yet have to define. Returns the
    /// entry that records the choice in its configuration, if the cluster lacks one.
    ///
    /// # Errors
    /// `55000` if a choice is missing, or if the configuration contradicts the cluster.
    pub(crate) fn check_copies(
        &self,
        tier: &Tier,
        request: &JoinRequest,
    ) -> SqlResult<Option<RingEntry>> {
        if tier.is_arbiter {
            self.check_arbiter(request.choices.degraded_writes)
        } else if tier.buckets.is_empty() {
            Ok(None)
        } else {
            self.check_factor(tier, request)
        }
    }

    fn check_factor(&self, tier: &Tier, request: &JoinRequest) -> SqlResult<Option<RingEntry>> {
        let (name, actual) = (&tier.name, tier.replication_factor);
        let defined = request.tiers.get(name).and_then(|own| own.replication_factor);
        let stated = defined.or(request.choices.replication_factor.filter(|_| tier.is_default));
        let command = |factor| {
            format!("ALTER SYSTEM SET {REPLICATION_FACTOR} = {factor} FOR TIER \"{name}\"")
        };
        if let Some(stated) = stated.filter(|stated| *stated > actual) {
            let message = format!(
                "it is configured with replication factor {stated}, but tier \"{name}\" has \
                 replication factor {actual} in the cluster"
            );
            return Err(refusal(message).with_hint(format!(
                "To add this instance as a replica, run {} and start it again. To keep the \
                 cluster's factor, configure that one.",
                command(stated)
            )));
        }
        let is_new = !self.tiers.contains_key(name);
        if !(self.default_factors.contains(name) || is_new && self.inherits_default(tier, defined))
        {
            return Ok(None);
        }
        if let Some(stated) = stated {
            let (key, value) = (REPLICATION_FACTOR.to_owned(), Some(stated.to_string()));
            return Ok(Some(RingEntry::SetConfig { key, tier: name.clone(), value }));
        }
        let location =
            Location { address: &request.endpoints.peer, domain: &request.failure_domain };
        let mut members = self
            .instances
            .values()
            .filter(|member| member.is_member() && self.default_factors.contains(&member.tier));
        if members.any(|member| Location::of(member).is_on_machine_of(location)) {
            return Ok(None);
        }
        let message = format!(
            "it would hold the only copy of some rows on another machine, because tier \
             \"{name}\" has the default replication factor of 1"
        );
        Err(refusal(message).with_hint(if is_new {
            "Add a replication_factor to the definition of the tier.".to_owned()
        } else {
            format!(
                "To add machines as replicas, run {} and start this instance again. To divide the \
                 rows among them, and lose some with any one machine, set the factor to 1 instead.",
                command(3)
            )
        }))
    }

    /// Checks that an arbiter whose configuration has the value `stated` of `degraded_writes` may
    /// join.
    fn check_arbiter(&self, stated: Option<bool>) -> SqlResult<Option<RingEntry>> {
        let storing = self.tiers.values().filter(|tier| !tier.buckets.is_empty());
        let values = storing.map(|tier| self.config_value(DEGRADED_WRITES, &tier.name));
        let values = values.collect::<SqlResult<Vec<String>>>()?;
        if stated == Some(false) && values.iter().any(|value| value == "true") {
            let message =
                format!("it is configured with {DEGRADED_WRITES} off, but the cluster has it on");
            return Err(refusal(message).with_hint(format!(
                "Run ALTER SYSTEM SET {DEGRADED_WRITES} = off FOR ALL TIERS and start this \
                 instance again, or configure the cluster's value."
            )));
        }
        if !values.iter().any(String::is_empty) {
            return Ok(None);
        }
        let Some(stated) = stated else {
            return Err(refusal(format!("an arbiter needs a value of {DEGRADED_WRITES}")).with_hint(
                "Start it with --init-degraded-writes on to keep accepting writes while one of two \
                 replicas is down; they then have one copy, and are lost with its disk. With off, \
                 reads fail over, but writes are rejected until the second replica returns.",
            ));
        };
        let (key, value) = (DEGRADED_WRITES.to_owned(), Some(stated.to_string()));
        Ok(Some(RingEntry::SetConfig { key, tier: String::new(), value }))
    }

    /// Returns whether the new `tier`, whose definition has the factor `defined`, inherits a factor
    /// that the operator has not chosen.
    fn inherits_default(&self, tier: &Tier, defined: Option<u8>) -> bool {
        let mut tiers = self.tiers.values();
        defined.is_none()
            && !tier.buckets.is_empty()
            && tiers.any(|first| first.is_default && self.default_factors.contains(&first.name))
    }

    /// Adds the tiers of `definitions` that the cluster lacks, as [`tiers::define`] does.
    pub(crate) fn define_tiers(&mut self, definitions: &TierDefinitions) -> SqlResult<bool> {
        let mut new = definitions.clone();
        new.retain(|name, _| !self.tiers.contains_key(name));
        let has_changed = tiers::define(&mut self.tiers, definitions)?;
        self.record_inherited_factors(&new);
        Ok(has_changed)
    }

    /// Records which tiers of a new cluster have no factor in their `definitions`. `first` is the
    /// default tier.
    pub(crate) fn record_default_factors(&mut self, first: &str, definitions: &TierDefinitions) {
        let is_default = definitions.get(first).is_none_or(|own| own.replication_factor.is_none());
        if is_default && self.format() >= CopyChoices::FORMAT {
            self.default_factors.insert(first.to_owned());
            self.record_inherited_factors(definitions);
        }
    }

    fn record_inherited_factors(&mut self, new: &TierDefinitions) {
        for (name, definition) in new {
            if self.inherits_default(&self.tiers[name], definition.replication_factor) {
                self.default_factors.insert(name.clone());
            }
        }
    }

    /// Derives the choices of a cluster that reaches [`CopyChoices::FORMAT`]. Those that it already
    /// depends on count as made, and the others are still to be made.
    pub(crate) fn infer_copy_choices(&mut self) {
        if self.tiers.values().any(|tier| tier.is_arbiter) {
            let key = (DEGRADED_WRITES.to_owned(), String::new());
            self.config.entry(key).or_insert_with(|| true.to_string());
        }
        for tier in self.tiers.values().filter(|tier| !tier.buckets.is_empty()) {
            let members = self.instances.values().filter(|i| i.is_member() && i.tier == tier.name);
            let mut locations = members.map(Location::of);
            let is_on_one_machine = locations
                .next()
                .is_some_and(|first| locations.all(|other| other.is_on_machine_of(first)));
            if tier.replication_factor == 1 && is_on_one_machine {
                self.default_factors.insert(tier.name.clone());
            }
        }
    }
}

fn refusal(message: String) -> SqlError {
    SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// The advertised peer address and the failure domain of an instance.
#[derive(Clone, Copy)]
struct Location<'a> {
    address: &'a str,
    domain: &'a FailureDomain,
}

impl<'a> Location<'a> {
    fn of(instance: &'a Instance) -> Location<'a> {
        Location { address: &instance.endpoints.peer, domain: &instance.failure_domain }
    }

    /// Returns whether neither the addresses nor the labels show that `other` is elsewhere. Only
    /// processes on one machine can be in a cluster with a loopback address.
    fn is_on_machine_of(self, other: Location<'_>) -> bool {
        let process = self.domain.process();
        let has_same_host =
            self.host() == other.host() || self.is_loopback() || other.is_loopback();
        let is_same_process = process.is_some() && process == other.domain.process();
        has_same_host && (is_same_process || self.labels().eq(other.labels()))
    }

    fn host(self) -> &'a str {
        self.address
            .rsplit_once(':')
            .map_or(self.address, |(host, _)| host)
            .trim_matches(['[', ']'])
    }

    fn is_loopback(self) -> bool {
        self.host().eq_ignore_ascii_case("localhost")
            || self.host().parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Returns the labels other than that of the process.
    fn labels(self) -> impl Iterator<Item = (&'a String, &'a String)> {
        self.domain.0.iter().filter(|(key, _)| *key != FailureDomain::PROCESS)
    }
}
