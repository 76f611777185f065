//! TODO

pub mod decoder;
pub mod output_plugin;
pub mod pgoutput;
pub mod session_slots;
pub mod text_decoding;
pub mod walsender;
