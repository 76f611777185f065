//! The loading of a plugin's dynamic library.

#![allow(unsafe_code, reason = "plugins are loaded through a C interface")]

use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use basalt_core::plugin::LoadError;
use basalt_core::plugin::abi::host::Entry;
use basalt_core::plugin::abi::{ENTRY_SYMBOL, PluginTable, VALIDATOR_SYMBOL};

/// The number of copies that this process has made. The dynamic linker identifies a library by its
/// path, so each copy needs a new one.
static COPIES: AtomicU64 = AtomicU64::new(0);

/// Loads a private copy of the library `file`, which is made in `work_dir` and then removed.
pub fn load_copy(file: &Path, work_dir: &Path) -> Result<Entry, LoadError> {
    let number = COPIES.fetch_add(1, Ordering::Relaxed);
    let copy = work_dir.join(format!("loading-{}-{number}", std::process::id()));
    let copied = std::fs::create_dir_all(work_dir).and_then(|()| std::fs::copy(file, &copy));
    let loaded = match copied {
        Ok(_) => load(&copy).map_err(|reason| {
            LoadError::Incompatible(format!(
                "could not load library \"{}\": {reason}",
                file.display()
            ))
        }),
        Err(error) => Err(LoadError::Missing(format!(
            "could not copy library \"{}\" to \"{}\": {error}",
            file.display(),
            work_dir.display()
        ))),
    };
    let _ = std::fs::remove_file(&copy);
    loaded
}

fn load(path: &Path) -> Result<Entry, String> {
    check_complete(path)?;
    let reason =
        |error: libloading::Error| error.source().map_or(error.to_string(), ToString::to_string);
    // SAFETY: Loading runs the library's initializers, which can do anything. There is no sandbox:
    // a superuser has named this plugin, and the operator has placed its file.
    let library = unsafe { libloading::Library::new(path) }.map_err(reason)?;
    let library: &'static libloading::Library = Box::leak(Box::new(library));
    // SAFETY: The interface defines the types of the two symbols, and the library is never
    // unloaded.
    unsafe {
        let entry = library.get::<extern "C" fn() -> *const PluginTable>(ENTRY_SYMBOL.as_bytes());
        let entry =
            entry.map_err(|_| "it was not built with basalt-plugin's #[service_registrar]")?;
        let entry = Entry::new(entry())?;
        if let Ok(install) = library.get::<extern "C" fn()>(VALIDATOR_SYMBOL.as_bytes()) {
            install();
        }
        Ok(entry)
    }
}

/// Checks that an ELF file is not truncated, as after an interrupted transfer. Its section table
/// comes last.
fn check_complete(path: &Path) -> Result<(), String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let Some(header) = bytes.get(..64).filter(|header| header.starts_with(b"\x7fELF\x02\x01"))
    else {
        return Ok(());
    };
    let field = |start: usize, len: usize| {
        header[start..start + len].iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte))
    };
    let end = field(0x28, 8).saturating_add(field(0x3a, 2) * field(0x3c, 2));
    if end > bytes.len() as u64 { Err("the file is incomplete".to_owned()) } else { Ok(()) }
}
