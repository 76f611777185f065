//! The recording of a served run: its [`Setup`], and then one action per line, in JSON.

use std::fs::File;
use std::io::{self, BufRead, BufReader, LineWriter, Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{Action, Gateway, Output, Setup};

/// The start of a recording, which distinguishes it from that of a real instance.
const MAGIC: &[u8] = b"{\"basalt-sim serve\"";

#[derive(Serialize, Deserialize)]
struct Header {
    #[serde(rename = "basalt-sim serve")]
    version: String,
    setup: Setup,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    action: Action,
    /// The gateway's trace hash after the action, or `None` if an instance has panicked.
    hash: Option<u64>,
}

/// Represents each byte as the character with its code, which keeps the SQL readable.
pub(super) mod latin1 {
    use bytes::Bytes;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&bytes.iter().copied().map(char::from).collect::<String>())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.chars().map(|character| u8::try_from(character).map_err(D::Error::custom)).collect()
    }
}

/// A recording that is being written. Each line is written at once, so the process may be killed.
pub(super) struct Writer(LineWriter<File>);

impl Writer {
    pub fn create(path: &Path, setup: &Setup) -> io::Result<Writer> {
        let mut writer = Writer(LineWriter::new(File::create(path)?));
        let version = env!("CARGO_PKG_VERSION").to_owned();
        writer.line(&Header { version, setup: setup.clone() }).map(|()| writer)
    }

    pub fn add(&mut self, action: Action, hash: Option<u64>) -> io::Result<()> {
        self.line(&Entry { action, hash })
    }

    fn line(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.0.write_all((serde_json::to_string(value)? + "\n").as_bytes())
    }
}

/// Returns whether the file at `path` is the recording of a served run.
pub fn is_recording(path: &Path) -> bool {
    let mut start = [0; MAGIC.len()];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == MAGIC
}

/// Repeats the recording at `path`, and passes its faults and the verdict to `print`. Returns
/// whether the run was the same.
///
/// # Errors
/// Fails if the file is not a recording of this release.
pub fn replay(path: &Path, print: &dyn Fn(&str)) -> Result<bool, String> {
    let mut lines = BufReader::new(File::open(path).map_err(|error| error.to_string())?).lines();
    let Header { version, setup } = parse(lines.next().ok_or("the file is empty")?, 1)?;
    if version != env!("CARGO_PKG_VERSION") {
        return Err(format!("the recording needs release {version} of basalt-sim"));
    }
    let mut gateway = Gateway::start(&setup)?;
    for (line, number) in lines.zip(2..) {
        let Entry { action, hash } = parse(line, number)?;
        for output in gateway.apply(&action) {
            if let Output::Fault(text) = output {
                print(&text);
            }
        }
        if hash != Some(gateway.trace_hash()) {
            print(&format!("the replay differs from the recording at line {number}"));
            return Ok(false);
        }
    }
    print(&format!("{}, as recorded", gateway.summary()));
    Ok(true)
}

fn parse<T: serde::de::DeserializeOwned>(
    line: io::Result<String>,
    number: u64,
) -> Result<T, String> {
    let parsed = line.and_then(|line| Ok(serde_json::from_str(&line)?));
    parsed.map_err(|error| format!("invalid recording on line {number}: {error}"))
}
