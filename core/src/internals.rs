//! The private modules that the tests in `core/tests` use, behind the feature `testing`.
//!
//! Those tests are a separate target, because unit tests would compile the whole crate once more.

use crate::Instance;
pub use crate::atomic_file::FileFraming;
pub use crate::backup_service::applier::Converter;
pub use crate::backup_service::importer::has_outdated_keys;
pub use crate::backup_service::stream::{Row, Rows, Shape};
pub use crate::deadline::{LeaderDeadline, WaitAllowance};
pub use crate::errors::outcome_unknown;
pub use crate::message::advisory::{
    AdvisoryRequest, Claim, ClaimReport, Incarnation, Registration,
};
pub use crate::message::ddl::{DraftRequest, SequenceOperation, SequenceRequest};
pub use crate::message::feed::FeedRequest;
pub use crate::message::fragment::FragmentResponse;
pub use crate::message::txn::{ApplyBatch, OnLockConflict, OneRoundOffer};
pub use crate::message::verify::VerifyRequest;
pub use crate::metrics::MetricsCollector;
pub use crate::security::logins::salt_secret;
use crate::state::InstanceHandle;
pub use crate::timers::{SWEEP_MIN_TIMERS, Timers};

impl Instance {
    /// Returns the state that the instance's tasks share.
    pub fn state(&self) -> &InstanceHandle {
        &self.state
    }
}

macro_rules! expose {
    ($($module:ident)*) => {
        $(pub mod $module {
            pub use crate::$module::*;
        })*
    };
}

expose! {
    cluster_clock cold disk_space dispatch engine identity membership phase readiness rebalance
    replicas replication rpc state transport txn verify wait
}
