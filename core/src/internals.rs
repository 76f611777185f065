//! The private modules that the tests in `core/tests` use, behind the feature `testing`.
//!
//! Those tests are a separate target, because unit tests would compile the whole crate once more.

use crate::Instance;
pub use crate::advisory::message::{
    AdvisoryRequest, Claim, ClaimReport, Incarnation, Registration,
};
pub use crate::atomic_file::FileFraming;
pub use crate::backup_service::applier::{Applier, Converter};
pub use crate::backup_service::importer::has_outdated_keys;
pub use crate::backup_service::stream::{Row, Rows, Shape};
pub use crate::ddl::message::{
    DraftRequest, DraftStatus, OnlineReport, SequenceOperation, SequenceRequest, SourceRequest,
};
pub use crate::deadline::{LeaderDeadline, WaitAllowance};
pub use crate::errors::outcome_unknown;
pub use crate::feed::message::FeedRequest;
pub use crate::feed::slots::SlotClient;
pub use crate::metrics::MetricsCollector;
pub use crate::query::message::FragmentResponse;
pub use crate::security::logins::salt_secret;
use crate::state::InstanceHandle;
pub use crate::timers::{SWEEP_MIN_TIMERS, Timers};
pub use crate::txn::message::{ApplyBatch, InsertShare, OnLockConflict, OneRoundOffer};
pub use crate::verify::message::VerifyRequest;

impl Instance {
    /// Returns the state that the instance's tasks share.
    pub fn state(&self) -> &InstanceHandle {
        &self.state
    }
}

/// The values that a message or a file contains as a frame of their own.
pub mod payloads {
    pub use crate::backup_service::copy::CopyTask;
    pub use crate::backup_service::live_copy::Progress as LiveCopyProgress;
    pub use crate::backup_service::producer::Cursor as BackupCursor;
    pub use crate::backup_service::share::ShareTask;
    pub use crate::backup_service::shared_statement::WriteVolume;
    pub use crate::feed::span::Survey;
}

pub mod security {
    pub mod state {
        pub use crate::security::state::*;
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
    advisory cluster_clock cold disk_space dispatch engine follower governor identity membership
    monitor phase readiness rebalance replicas replication rpc state transport txn verify wait
}
