//! Tests of the state that the ring replicates and of the governor.

mod codec;
mod ddl;
mod governor;
mod placement;
mod ring;

use basalt_base::{GroupId, InstanceId, LogIndex, SqlResult};
use basalt_runtime::Wall;

use super::RingEntry;
use super::placement::{JoinPlan, JoinRequest, parse_failure_domain, plan_join, replaced_instance};
use super::ring::{ApplyOutcome, RingState};
use crate::testing::*;
use crate::topology::{FailureDomain, InstanceSeed, InstanceState, ReplicasetSeed};
