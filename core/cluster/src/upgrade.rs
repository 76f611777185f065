//! The ring's part in a rolling upgrade: it records the newest format of each member's release, and
//! raises the cluster's format when an operator asks for it and no member would be left behind.

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult, SqlState};

use crate::ring::{Applied, ApplyOutcome, RingState};
use crate::tiers::CopyChoices;
use crate::topology::{Instance, InstanceState};

/// The maximum number of instances that an error names.
const NAMED_INSTANCES_MAX: usize = 5;

impl RingState {
    /// Returns the newest format that any instance may write.
    pub fn format(&self) -> FormatVersion {
        self.cluster.as_ref().map_or(FormatVersion::BASE, |cluster| cluster.version)
    }

    /// Returns whether this release runs statements in the cluster's format. A cluster in an older
    /// one only replays its logs and accepts administrative commands, until all its members run
    /// this release.
    pub fn runs_sql(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.version >= FormatVersion::PREVIOUS)
    }

    /// Fails with `57P03` unless the cluster [runs SQL](RingState::runs_sql).
    pub fn check_runs_sql(&self) -> SqlResult<()> {
        if self.runs_sql() {
            return Ok(());
        }
        let message =
            format!("cannot run statements while the cluster uses format {}", self.format());
        Err(SqlError::new(SqlState::CannotConnectNow, message)
            .with_hint("Restart all instances with this release, or expel those that are lost."))
    }

    /// Returns the format of the upgrade that has begun but is not finalized, if there is one.
    pub fn pending_format(&self) -> Option<FormatVersion> {
        let members = self.instances.values().filter(|instance| instance.is_member());
        members.map(|member| member.format_version).max().filter(|newest| *newest > self.format())
    }

    /// Returns the members whose release does not support `format`, whether they are online or not.
    /// This includes those that are being expelled, which may still vote or hold commit decisions.
    pub fn members_before(&self, format: FormatVersion) -> impl Iterator<Item = &Instance> {
        let remaining =
            self.instances.values().filter(|i| i.current.state != InstanceState::Expelled);
        remaining.filter(move |i| i.format_version < format)
    }

    /// Raises the cluster's format to `format`. Fails with `55000` if a member does not support it.
    pub(crate) fn finalize_upgrade(&mut self, format: FormatVersion) -> ApplyOutcome {
        if format <= self.format() {
            return Ok(Applied::NoChange(String::new()));
        }
        let outdated = self.members_before(format);
        let names: Vec<&str> = outdated.map(|instance| instance.name.as_str()).collect();
        if !names.is_empty() {
            let mut list = names[..names.len().min(NAMED_INSTANCES_MAX)].join(", ");
            if names.len() > NAMED_INSTANCES_MAX {
                list += &format!(" and {} more", names.len() - NAMED_INSTANCES_MAX);
            }
            let message = format!(
                "cannot finalize the upgrade, because not all instances support format {format}: {list}"
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
                "Restart those instances with the new release, or finish expelling them.",
            ));
        }
        if self.format() < CopyChoices::FORMAT && format >= CopyChoices::FORMAT {
            self.infer_copy_choices();
        }
        self.cluster.iter_mut().for_each(|cluster| cluster.version = format);
        Ok(Applied::Done)
    }
}
