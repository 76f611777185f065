//! The private modules that the tests in `core/tests` use, behind the feature `testing`.
//!
//! Those tests are a separate target, because unit tests would compile the whole crate once more.

use crate::Instance;
use crate::context::state::InstanceHandle;
pub use crate::foundations::atomic_file::FileFraming;
pub use crate::foundations::deadline::{LeaderDeadline, WaitAllowance};
pub use crate::foundations::errors::outcome_unknown;
pub use crate::foundations::metrics::MetricsCollector;
pub use crate::foundations::timers::{SWEEP_MIN_TIMERS, Timers};
pub use crate::services::security::logins::salt_secret;
pub use crate::statements::backup_service::applier::{Applier, Converter};
pub use crate::statements::backup_service::importer::has_outdated_keys;
pub use crate::statements::backup_service::stream::{Row, Rows, Shape};
pub use crate::statements::ddl::message::{
    DraftRequest, DraftStatus, OnlineReport, SequenceOperation, SequenceRequest, SourceRequest,
};
pub use crate::statements::query::message::FragmentResponse;
pub use crate::statements::verify::message::VerifyRequest;
pub use crate::topology::feed::message::FeedRequest;
pub use crate::topology::feed::slots::SlotClient;
pub use crate::transactions::advisory::message::{
    AdvisoryRequest, Claim, ClaimReport, Incarnation, Registration,
};
pub use crate::transactions::txn::message::{
    ApplyBatch, InsertShare, OnLockConflict, OneRoundOffer,
};

impl Instance {
    /// Returns the state that the instance's tasks share.
    pub fn state(&self) -> &InstanceHandle {
        &self.state
    }
}

/// The values that a message or a file contains as a frame of their own.
pub mod payloads {
    pub use crate::statements::backup_service::copy::CopyTask;
    pub use crate::statements::backup_service::live_copy::Progress as LiveCopyProgress;
    pub use crate::statements::backup_service::producer::Cursor as BackupCursor;
    pub use crate::statements::backup_service::share::ShareTask;
    pub use crate::statements::backup_service::shared_statement::WriteVolume;
    pub use crate::topology::feed::span::Survey;
}

pub mod security {
    pub mod state {
        pub use crate::services::security::state::*;
    }
}

macro_rules! expose {
    ($($layer:ident::$module:ident),* $(,)?) => {
        $(pub mod $module {
            pub use crate::$layer::$module::*;
        })*
    };
}

expose! {
    context::replicas, context::state, context::transport, entry::dispatch,
    foundations::cluster_clock, foundations::identity, foundations::phase, persistence::cold,
    persistence::replication, services::disk_space, services::readiness, services::rpc,
    services::wait, statements::engine, statements::follower, statements::verify,
    topology::governor, topology::membership, topology::rebalance, transactions::advisory,
    transactions::monitor, transactions::txn,
}
