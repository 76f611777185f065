//! Failover across the `--peer` addresses of `basalt status` and `basalt expel`.

use anyhow::{Result, bail};

use crate::arguments::DEFAULT_PEER;
use crate::format_error_chain;
use crate::settings::peers;

/// Calls `request` with each address in the comma-separated `list` and returns the first successful
/// result.
///
/// # Errors
/// Fails if `list` is invalid or empty. If every call fails, returns the last error, with a hint
/// about `--peer` if only the default address was tried.
pub fn try_each<T>(list: &str, mut request: impl FnMut(&str) -> Result<T>) -> Result<T> {
    let mut last_error = None;
    let addresses: Vec<String> = peers(list)?.iter().map(ToString::to_string).collect();
    for address in &addresses {
        match request(address) {
            Ok(response) => return Ok(response),
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        Some(error) if addresses == [DEFAULT_PEER] => {
            bail!("{}; use --peer to try another instance", format_error_chain(&error))
        }
        Some(error) => Err(error),
        None => bail!("--peer contains no address"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_tried_in_order_until_one_responds() {
        let mut tried = Vec::new();
        let response = try_each(":1, b:2,c:3", |address| {
            tried.push(address.to_owned());
            if address == "b:2" { Ok(7) } else { bail!("{address} is down") }
        });
        assert_eq!(
            (response.unwrap(), tried),
            (7, vec!["127.0.0.1:1".to_owned(), "b:2".to_owned()])
        );
        let error_for = |list: &str| {
            let result = try_each::<()>(list, |address| bail!("{address} is down"));
            result.unwrap_err().to_string()
        };
        assert_eq!(error_for("a:1,b:2"), "b:2 is down");
        assert_eq!(error_for("127.0.0.1:3301,b:2"), "b:2 is down");
        assert_eq!(error_for("a:1"), "a:1 is down");
        assert_eq!(
            error_for(DEFAULT_PEER),
            "127.0.0.1:3301 is down; use --peer to try another instance"
        );
        assert!(try_each(",", |_| Ok(())).is_err());
        assert!(try_each("nowhere", |_| Ok(())).is_err());
    }
}
