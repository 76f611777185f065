//! TODO

pub(super) mod alter;
pub(super) mod alter_distribution;
pub(super) mod comment;
pub(super) mod constraint;
pub(super) mod create_like;
pub(super) mod create_table;
pub(super) mod create_table_as;
pub(super) mod database;
pub(super) mod dispatch;
pub(super) mod drop;
pub(super) mod exclusion;
pub(super) mod gin_index;
pub(super) mod grant;
pub(super) mod index_options;
pub(super) mod partition;
pub(super) mod policy;
pub(super) mod publication;
pub(super) mod routine_definition;
pub(super) mod sequence;
pub(super) mod storage_parameters;
pub(super) mod subscription;
pub(super) mod trigger;
pub(super) mod truncate;
pub(super) mod user_type;
pub(super) mod view;
