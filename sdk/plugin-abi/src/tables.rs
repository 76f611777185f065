//! The function tables that the server and a plugin exchange.

#![allow(unsafe_code, reason = "this is a C interface")]

use std::ffi::c_void;

use serde::de::DeserializeOwned;

use crate::protocol::decode;

/// The version of the interface. A server loads a plugin that has the same major version, and the
/// same or a lower minor version.
pub const MAJOR_VERSION: u16 = 1;
/// See [`MAJOR_VERSION`].
pub const MINOR_VERSION: u16 = 0;

/// The symbol of the `extern "C" fn() -> *const PluginTable` that every plugin exports.
pub const ENTRY_SYMBOL: &str = "basalt_plugin_entry";
/// The symbol of an optional `extern "C" fn()` that installs the plugin's migration validator.
pub const VALIDATOR_SYMBOL: &str = "basalt_plugin_validator";

/// A borrowed range of bytes, valid until the function that receives it returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Message {
    start: *const u8,
    len: usize,
}

/// The recipient of a call's result. It is valid until that call returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Receiver {
    context: *mut c_void,
    receive: unsafe extern "C" fn(*mut c_void, Message),
}

/// The server's functions, valid during one invocation of the plugin.
#[repr(C)]
pub(crate) struct HostTable {
    pub size: u32,
    pub context: *mut c_void,
    /// Executes a `HostCall`. Passes nothing to the receiver if the invocation must be abandoned.
    pub call: unsafe extern "C" fn(*mut c_void, Message, Receiver),
}

/// A plugin's functions. The first three fields keep their places in all major versions.
#[repr(C)]
pub struct PluginTable {
    pub(crate) size: u32,
    pub(crate) major_version: u16,
    pub(crate) minor_version: u16,
    /// 1 if the plugin was built with `panic = "unwind"`, and 0 otherwise.
    pub(crate) unwinds: u32,
    /// Executes a `Callback`.
    pub(crate) invoke: unsafe extern "C" fn(*const HostTable, Message, Receiver),
}

impl Message {
    pub fn new(bytes: &[u8]) -> Message {
        Message { start: bytes.as_ptr(), len: bytes.len() }
    }

    /// Decodes the message, or returns `None` if it is malformed.
    ///
    /// # Safety
    /// The bytes from which the message was created must still be borrowed.
    pub unsafe fn decode<T: DeserializeOwned>(self) -> Option<T> {
        // SAFETY: The caller guarantees that the slice passed to `new` is still valid.
        decode(unsafe { std::slice::from_raw_parts(self.start, self.len) })
    }
}

impl Receiver {
    /// Calls `call` with a receiver, and returns the last valid message sent to it.
    pub fn collect<T: DeserializeOwned>(call: impl FnOnce(Receiver)) -> Option<T> {
        unsafe extern "C" fn receive<T: DeserializeOwned>(slot: *mut c_void, message: Message) {
            // SAFETY: By the contract of `send`, `slot` is the live `result` of `collect`, to which
            // there is no other reference, and the message is borrowed during this call.
            unsafe { *slot.cast::<Option<T>>() = message.decode() };
        }
        let mut result: Option<T> = None;
        call(Receiver { context: (&raw mut result).cast(), receive: receive::<T> });
        result
    }

    /// Sends an encoded result.
    ///
    /// # Safety
    /// The call to which the receiver was passed must not have returned.
    pub unsafe fn send(self, bytes: &[u8]) {
        // SAFETY: `collect` paired the function with its context, and is still running.
        unsafe { (self.receive)(self.context, Message::new(bytes)) }
    }
}
