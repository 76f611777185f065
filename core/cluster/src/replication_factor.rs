//! Changes of the replication factor of a tier.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::tier::Tier;

use crate::ring::RingState;
use crate::tiers::{REPLICATION_FACTOR, REPLICATION_FACTOR_MAX, invalid};

impl RingState {
    /// Sets the replication factor of the tier `name`, or of the only tier if that is empty.
    /// Returns whether it has changed. A higher factor leaves vacancies for joining instances.
    ///
    /// # Errors
    /// `22023` for an invalid `value` or tier, and `55000` if a replica set would have to lose a
    /// member or its witness. The operator chooses which instances to expel.
    pub(crate) fn set_replication_factor(
        &mut self,
        name: &str,
        value: Option<&str>,
    ) -> SqlResult<bool> {
        let factor = value.and_then(|text| text.trim().parse::<u8>().ok());
        let Some(factor) = factor.filter(|factor| (1..=REPLICATION_FACTOR_MAX).contains(factor))
        else {
            let range = format!("a number from 1 to {REPLICATION_FACTOR_MAX}");
            return Err(invalid(format!("parameter \"{REPLICATION_FACTOR}\" requires {range}")));
        };
        let only = self.tiers.values().next().filter(|_| self.tiers.len() == 1);
        let Some(tier) = self.tiers.get(name).or(only) else {
            return Err(invalid("each tier has its own replication factor".into())
                .with_hint("Add FOR TIER with the name of the tier."));
        };
        if tier.is_arbiter && factor > 1 {
            return Err(invalid(format!(
                "tier \"{name}\" is for arbiters, which have no replicas"
            )));
        }
        let changed = Tier { replication_factor: factor, ..tier.clone() };
        for set in self.replicasets.values().filter(|set| set.tier == changed.name) {
            let count = self.members(set.id).count();
            let arbiter = self.arbiter_of(set.id).filter(|arbiter| arbiter.is_member());
            let (problem, hint) = match arbiter {
                _ if count > usize::from(factor) => {
                    (format!("has {count} instances"), "Expel the surplus instances first.".into())
                }
                Some(arbiter) if !changed.needs_witnesses() => (
                    "has a witness, which an odd replication factor does not use".into(),
                    format!("Expel the arbiter {} first.", arbiter.name),
                ),
                _ => continue,
            };
            let message = format!("replica set \"{}\" {problem}", set.name);
            return Err(
                SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint)
            );
        }
        let was_default = self.default_factors.remove(&changed.name);
        Ok(self.tiers.insert(changed.name.clone(), changed.clone()) != Some(changed) || was_default)
    }
}
