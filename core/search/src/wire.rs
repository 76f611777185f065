//! A reader of PostgreSQL's binary formats.

use crate::error::{Error, Result};

/// A cursor over big-endian integers and strings.
pub struct WireReader<'a>(pub &'a [u8]);

impl<'a> WireReader<'a> {
    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        let split = self.0.split_at_checked(len);
        let (head, rest) =
            split.ok_or_else(|| Error::new("08P01", "insufficient data left in message"))?;
        self.0 = rest;
        Ok(head)
    }

    pub fn u8(&mut self) -> Result<u8> {
        Ok(self.bytes(1)?[0])
    }

    pub fn u16(&mut self) -> Result<u16> {
        Ok(u16::from_be_bytes([self.u8()?, self.u8()?]))
    }

    pub fn u32(&mut self) -> Result<u32> {
        Ok(u32::from(self.u16()?) << 16 | u32::from(self.u16()?))
    }

    /// Reads `len` bytes of UTF-8 without a zero byte.
    pub fn text(&mut self, len: usize) -> Result<&'a str> {
        let text = std::str::from_utf8(self.bytes(len)?).ok().filter(|text| !text.contains('\0'));
        text.ok_or_else(|| Error::new("22021", "invalid byte sequence for encoding \"UTF8\""))
    }

    /// Reads a string and the zero byte that ends it.
    pub fn terminated_text(&mut self) -> Result<&'a str> {
        let len = self.0.iter().position(|byte| *byte == 0);
        let text =
            self.text(len.ok_or_else(|| Error::new("08P01", "invalid string in message"))?)?;
        self.u8()?;
        Ok(text)
    }

    pub fn finish(self) -> Result<()> {
        match self.0.is_empty() {
            true => Ok(()),
            false => Err(Error::invalid_binary("incorrect binary data format")),
        }
    }
}
