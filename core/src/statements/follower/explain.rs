//! The line of `EXPLAIN` output that names the followers on which a query runs.

use std::collections::BTreeSet;

use basalt_base::{GroupId, InstanceId, SqlResult};
use basalt_exec::RowSink;
use basalt_plan::Plan;
use basalt_session::follower_reads::{ReadPreference, SnapshotKind};
use basalt_session::{Call, Outcome};
use basalt_types::Datum;

use super::routing::{exclusive_target, follower_policy};
use crate::context::state::State;
use crate::statements::query::route::{Route, predicted_groups};
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::side_effects::SideEffects;

impl State {
    /// Appends the `Followers` line to `rows` if `call` is an `EXPLAIN` in text format, its
    /// `outcome` is a success, and the session reads from followers. With `ANALYZE`, the line names
    /// the followers that served the query, and otherwise those that would be tried first.
    #[inline(always)]
    pub fn explain_followers(
        &self,
        call: &Call<'_>,
        outcome: &mut Outcome,
        rows: &mut dyn RowSink,
    ) {
        let is_text = match &call.prepared.plan {
            Plan::Explain(plan) => !plan.json,
            _ => call.prepared.analyze.is_some_and(|options| !options.json),
        };
        if is_text
            && outcome.result.is_ok()
            && call.context.settings.borrow().read_preference() != ReadPreference::Leader
            && let Err(error) = self.write_followers(call, rows)
        {
            outcome.result = Err(error);
        }
    }

    fn write_followers(&self, call: &Call<'_>, rows: &mut dyn RowSink) -> SqlResult<()> {
        let Call { params, context, .. } = *call;
        let followers = match &call.prepared.plan {
            Plan::Explain(plan) => {
                let (prepared, side_effects) = (&*plan.statement, &SideEffects::default());
                let statement =
                    Statement { prepared, params, context, side_effects, receipt: None };
                self.predict_followers(statement)
            }
            _ => context.reads.followers_used.take(),
        };
        let ring = self.replicas.ring_for(context)?;
        let name = |id: &InstanceId| Some(ring.instances.get(id)?.name.as_str());
        let names: Vec<&str> = followers.iter().filter_map(name).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        rows.row(&[Datum::text(format!("Followers: {names}"))])
    }

    fn predict_followers(&self, statement: Statement<'_>) -> BTreeSet<InstanceId> {
        let context = statement.context;
        let Some(policy) = follower_policy(&self.replicas, context, statement.prepared) else {
            return BTreeSet::new();
        };
        if let Some(target) = exclusive_target(context) {
            return [target.follower].into();
        }
        let groups = match (self.route(&statement), self.predict_buckets(&statement)) {
            (Route::One(group), _) => [group].into(),
            (Route::Several, Ok(access)) => predicted_groups(&self.replicas, &access, &statement),
            (Route::Several, _) => self.replicas.bucket_map.groups().clone(),
        };
        let has_copies = policy.kind == SnapshotKind::Copied
            && context.transaction.as_ref().is_some_and(|own| !own.participants().is_empty());
        let first = |group: GroupId| match has_copies {
            true => self
                .followers
                .follower_targets(&self.env, &self.replicas, &self.rpc, context, policy, group)
                .first()
                .map(|to| to.follower),
            false => self
                .followers
                .preferred_followers(&self.env, &self.replicas, &self.rpc, group, policy)
                .first()
                .copied(),
        };
        groups.into_iter().filter_map(first).collect()
    }
}
