//! Protocol-level tests of whole sessions against an in-memory database.

mod conversations;
mod fake_engine;
mod script;
