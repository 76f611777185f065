//! The planning, routing and execution of statements, including catalog changes, backups and the
//! comparison of replicas. Sessions enter at [`engine`].

pub(crate) mod backup_service;
pub(crate) mod ddl;
pub(crate) mod engine;
pub(crate) mod follower;
pub(crate) mod query;
pub(crate) mod remote;
pub(crate) mod verify;
