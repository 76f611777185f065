//! The `inet` and `cidr` types: an IP address with a prefix length.
//!
//! The stored encoding sorts bytewise in PostgreSQL's order, which is by family, network, prefix
//! length and address:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | 2 for IPv4, 3 for IPv6 |
//! | 4 or 16 | the address with its host bits cleared |
//! | 1 | the prefix length |
//! | 4 or 16 | the full address |

use core::net::IpAddr;

use basalt_base::{SqlError, SqlResult, SqlState};

use super::SqlType;
use crate::byte_codec::ByteCodec;

pub(crate) static INET: ByteCodec = ByteCodec {
    parse: |text| Inet::parse(SqlType::Inet, text).map(Inet::to_bytes),
    format: |bytes| Ok(Inet::from_bytes(bytes)?.text(SqlType::Inet)),
    receive: |bytes| Inet::receive(SqlType::Inet, bytes).map(Inet::to_bytes),
    send: |bytes, out| Inet::from_bytes(bytes).map(|inet| inet.send(SqlType::Inet, out)),
};

pub(crate) static CIDR: ByteCodec = ByteCodec {
    parse: |text| Inet::parse(SqlType::Cidr, text).map(Inet::to_bytes),
    format: |bytes| Ok(Inet::from_bytes(bytes)?.text(SqlType::Cidr)),
    receive: |bytes| Inet::receive(SqlType::Cidr, bytes).map(Inet::to_bytes),
    send: |bytes, out| Inet::from_bytes(bytes).map(|inet| inet.send(SqlType::Cidr, out)),
};

const IPV4: u8 = 2;
const IPV6: u8 = 3;

/// An IP address and its prefix length in bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inet {
    pub address: IpAddr,
    pub bits: u8,
}

impl Inet {
    /// Returns whether the prefix covers the entire address.
    fn is_host(self) -> bool {
        u32::from(self.bits) == width(self.address)
    }

    /// Returns the IP version, 4 or 6.
    pub fn version(self) -> i32 {
        if self.address.is_ipv4() { 4 } else { 6 }
    }

    /// Returns the address with its host bits cleared.
    pub fn network(self) -> IpAddr {
        let host_bits = width(self.address) - u32::from(self.bits);
        match self.address {
            IpAddr::V4(v4) => IpAddr::from(
                (v4.to_bits() & u32::MAX.checked_shl(host_bits).unwrap_or(0)).to_be_bytes(),
            ),
            IpAddr::V6(v6) => IpAddr::from(
                (v6.to_bits() & u128::MAX.checked_shl(host_bits).unwrap_or(0)).to_be_bytes(),
            ),
        }
    }

    /// Returns the stored encoding, which sorts bytewise in PostgreSQL's order: the address family,
    /// the network address, the prefix length and the full address.
    pub fn to_bytes(self) -> Vec<u8> {
        let mut bytes = vec![if self.address.is_ipv4() { IPV4 } else { IPV6 }];
        push(self.network(), &mut bytes);
        bytes.push(self.bits);
        push(self.address, &mut bytes);
        bytes
    }

    /// Decodes the output of [`Inet::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> SqlResult<Inet> {
        let corrupt = || SqlError::internal("invalid stored network address".to_owned());
        let length = if bytes.first() == Some(&IPV4) { 4 } else { 16 };
        let bits = *bytes.get(1 + length).ok_or_else(corrupt)?;
        let address = bytes.get(2 + length..).and_then(decode_address).ok_or_else(corrupt)?;
        Ok(Inet { address, bits })
    }

    /// Formats the value as type `ty`. An `inet` omits the prefix length if it covers the entire
    /// address.
    pub fn text(self, ty: SqlType) -> String {
        match ty {
            SqlType::Inet if self.is_host() => self.address_text(),
            _ => format!("{}/{}", self.address_text(), self.bits),
        }
    }

    /// Formats the address. An IPv4-compatible IPv6 address ends in dotted decimal notation.
    pub fn address_text(self) -> String {
        if let IpAddr::V6(address) = self.address
            && let [0, 0, 0, 0, 0, 0, 1..=u16::MAX, _] = address.segments()
            && let Some(embedded) = address.to_ipv4()
        {
            return format!("::{embedded}");
        }
        self.address.to_string()
    }

    /// Parses the text format of `inet` or `cidr`.
    ///
    /// # Errors
    /// `22P02` for invalid syntax, or for a `cidr` with host bits set.
    pub fn parse(ty: SqlType, text: &str) -> SqlResult<Inet> {
        let invalid = || {
            let message = format!("invalid input syntax for type {}: \"{text}\"", ty.name());
            SqlError::new(SqlState::InvalidTextRepresentation, message)
        };
        let (address, bits) = match text.trim().split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text.trim(), None),
        };
        let (address, given) = match address.parse::<IpAddr>() {
            Ok(address) => (address, width(address) as u8),
            Err(_) => abbreviated(address).ok_or_else(invalid)?,
        };
        let is_whole = u32::from(given) == width(address);
        let bits = match bits {
            Some(bits) => bits.parse().ok().filter(|bits| {
                u32::from(*bits) <= width(address) && (ty == SqlType::Cidr || bits / 8 <= given / 8)
            }),
            None if is_whole => Some(given),
            None => (ty == SqlType::Cidr).then(|| classful_bits(address, given)),
        };
        let inet = Inet { address, bits: bits.ok_or_else(invalid)? };
        if ty == SqlType::Cidr && inet.network() != address {
            let message = format!("invalid cidr value: \"{text}\"");
            return Err(SqlError::new(SqlState::InvalidTextRepresentation, message)
                .with_detail("Value has bits set to right of mask."));
        }
        Ok(inet)
    }

    /// Appends the value to `out` in PostgreSQL's binary format: family, prefix length, a flag that
    /// is set if `ty` is `cidr`, address length and address.
    pub fn send(self, ty: SqlType, out: &mut Vec<u8>) {
        let family = if self.address.is_ipv4() { IPV4 } else { IPV6 };
        let length = (width(self.address) / 8) as u8;
        out.extend_from_slice(&[family, self.bits, u8::from(ty == SqlType::Cidr), length]);
        push(self.address, out);
    }

    /// Decodes PostgreSQL's binary format.
    ///
    /// # Errors
    /// `22P03` for malformed input, or for a `cidr` with host bits set.
    pub fn receive(ty: SqlType, bytes: &[u8]) -> SqlResult<Inet> {
        let invalid = || {
            let message = format!("invalid address in external \"{}\" value", ty.name());
            SqlError::new(SqlState::InvalidBinaryRepresentation, message)
        };
        let (header, address) = bytes.split_first_chunk::<4>().ok_or_else(invalid)?;
        let address = decode_address(address).ok_or_else(invalid)?;
        let family = if address.is_ipv4() { IPV4 } else { IPV6 };
        let has_length = u32::from(header[3]) * 8 == width(address);
        if header[0] != family || !has_length || u32::from(header[1]) > width(address) {
            return Err(invalid());
        }
        let inet = Inet { address, bits: header[1] };
        if ty == SqlType::Cidr && inet.network() != address {
            let message = "invalid external \"cidr\" value";
            return Err(SqlError::new(SqlState::InvalidBinaryRepresentation, message)
                .with_detail("Value has bits set to right of mask."));
        }
        Ok(inet)
    }
}

/// Parses an IPv4 address that omits its last octets, such as `10.1`. Returns it with the number of
/// bits given.
fn abbreviated(text: &str) -> Option<(IpAddr, u8)> {
    let (mut octets, mut count) = ([0; 4], 0);
    for part in text.split('.') {
        let is_decimal = part.bytes().all(|byte| byte.is_ascii_digit());
        *octets.get_mut(usize::from(count))? = part.parse().ok().filter(|_| is_decimal)?;
        count += 1;
    }
    Some((IpAddr::from(octets), count * 8))
}

/// Returns the prefix length of an abbreviated `cidr` that has none: that of its address class, or
/// the `given` number of bits if that is higher.
fn classful_bits(address: IpAddr, given: u8) -> u8 {
    let IpAddr::V4(address) = address else { return given };
    match address.octets()[0] {
        224 if given == 8 => 4,
        240.. => 32,
        192..224 => given.max(24),
        128..192 => given.max(16),
        _ => given,
    }
}

fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn push(address: IpAddr, out: &mut Vec<u8>) {
    match address {
        IpAddr::V4(v4) => out.extend_from_slice(&v4.octets()),
        IpAddr::V6(v6) => out.extend_from_slice(&v6.octets()),
    }
}

fn decode_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_binary_formats_match_postgres() {
        for (ty, text, shown) in [
            (SqlType::Inet, "10.1.2.3", "10.1.2.3"),
            (SqlType::Inet, "10.1.2.3/8", "10.1.2.3/8"),
            (SqlType::Cidr, "10.0.0.0/8", "10.0.0.0/8"),
            (SqlType::Cidr, "::1", "::1/128"),
            (SqlType::Inet, "2001:DB8::/32", "2001:db8::/32"),
        ] {
            let inet = Inet::parse(ty, text).unwrap();
            assert_eq!(inet.text(ty), shown);
            assert_eq!(Inet::from_bytes(&inet.to_bytes()).unwrap(), inet);
            let mut sent = Vec::new();
            inet.send(ty, &mut sent);
            assert_eq!(Inet::receive(ty, &sent).unwrap(), inet);
        }
        for (ty, text) in
            [(SqlType::Inet, "10.1.2"), (SqlType::Inet, "::/129"), (SqlType::Cidr, "10.0.0.1/8")]
        {
            assert_eq!(
                Inet::parse(ty, text).unwrap_err().state,
                SqlState::InvalidTextRepresentation
            );
        }
    }

    #[test]
    fn binary_cidr_rejects_host_bits() {
        let mut sent = Vec::new();
        Inet::parse(SqlType::Inet, "10.0.0.1/8").unwrap().send(SqlType::Inet, &mut sent);
        assert!(Inet::receive(SqlType::Inet, &sent).is_ok());
        let error = Inet::receive(SqlType::Cidr, &sent).unwrap_err();
        assert_eq!(error.state, SqlState::InvalidBinaryRepresentation);
    }

    #[test]
    fn encoding_preserves_order() {
        let sorted = [
            "9.0.0.0/8",
            "10.0.0.0/8",
            "10.1.2.3/8",
            "10.0.0.0/16",
            "10.0.0.0",
            "11.0.0.0/8",
            "::/0",
            "::1",
        ];
        let bytes = sorted.map(|text| Inet::parse(SqlType::Inet, text).unwrap().to_bytes());
        assert!(bytes.is_sorted(), "{bytes:?}");
    }
}
