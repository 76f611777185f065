//! TBD

pub mod codec;
pub mod encode;
pub mod error;
#[cfg(any(test, feature = "testing"))]
pub mod golden;
pub mod histogram;
pub mod ids;
pub mod limits;
pub mod sqlstate;
mod transaction_progress;

pub use encode::Wire;
pub use error::{SqlError, SqlResult, SqlState};
pub use ids::*;
pub use transaction_progress::TransactionProgress;
