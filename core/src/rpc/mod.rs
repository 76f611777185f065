//! Communication between instances.
//!
//! The host delivers each [`message`] on a best-effort basis, so it may be lost, delayed or
//! duplicated. On top of that [`transport`], the [`client`] sends a [`request`] to an instance or
//! to a group's leader, where the [dispatcher](crate::dispatch) passes it to its handler. Duplicate
//! requests are detected ([`pending_requests`]). A caller gets a response, learns that the request
//! was not executed, or learns that its outcome is unknown.
//!
//! If the link between two instances is down, a third can [`relay`] their messages. Rows that
//! do not fit in a response are pulled in [streams](stream_message). A forwarded statement names
//! its text and settings by a handle ([`templates`]).

pub(crate) mod broadcast;
pub(crate) mod client;
pub(crate) mod propose;
pub(crate) mod relay;
pub mod row_codec;
pub(crate) mod stream_reader;
pub(crate) mod stream_sender;
