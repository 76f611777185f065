//! The UUID type of Picodata's SDK, which can be a field of a serialized row.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A UUID that is serialized as its hyphenated text. It dereferences to the type of the `uuid`
/// crate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(uuid::Uuid);

impl Uuid {
    /// Returns the UUID whose bits are all zero.
    pub const fn nil() -> Uuid {
        Uuid(uuid::Uuid::nil())
    }

    /// Creates a UUID from its bytes, most significant first.
    pub const fn from_bytes(bytes: [u8; 16]) -> Uuid {
        Uuid(uuid::Uuid::from_bytes(bytes))
    }

    /// Parses a UUID in hexadecimal notation, with or without hyphens.
    pub fn parse_str(text: &str) -> Result<Uuid, uuid::Error> {
        uuid::Uuid::parse_str(text).map(Uuid)
    }

    /// Converts from the type of the `uuid` crate.
    pub const fn from_inner(inner: uuid::Uuid) -> Uuid {
        Uuid(inner)
    }

    /// Converts to the type of the `uuid` crate.
    pub const fn into_inner(self) -> uuid::Uuid {
        self.0
    }
}

impl Deref for Uuid {
    type Target = uuid::Uuid;

    fn deref(&self) -> &uuid::Uuid {
        &self.0
    }
}

impl From<uuid::Uuid> for Uuid {
    fn from(inner: uuid::Uuid) -> Uuid {
        Uuid(inner)
    }
}

impl FromStr for Uuid {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Uuid, uuid::Error> {
        Uuid::parse_str(text)
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl Serialize for Uuid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0.to_string())
    }
}

impl<'de> Deserialize<'de> for Uuid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Uuid, D::Error> {
        Uuid::parse_str(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
