//! The rules that decide which HTTP requests need TLS or a password.
//!
//! | path | TLS, if required | password |
//! |---|---|---|
//! | `/health/…` | no | no |
//! | the server's other pages | yes | as [`HttpAuth`] says |
//! | a plugin's route | yes | up to the plugin |

use std::net::{IpAddr, SocketAddr};

use basalt_core::plugin::RESERVED_PATHS;
use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse};
use basalt_core::security::http::challenge;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::message::header;

/// The authentication for the cluster page, its API and the metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpAuth {
    /// A port on a loopback address needs no password from local clients. Any other port needs one,
    /// which other machines must send over TLS.
    Auto,
    /// A password is needed, and is also accepted in plaintext.
    Password,
    None,
}

/// The next step for a request.
pub enum Decision {
    Serve,
    /// Serve the request if the instance accepts these credentials, in the form `user:password`.
    Check(Vec<u8>),
    Refuse(HttpResponse),
}

/// The access rules of one HTTP port.
#[derive(Clone, Copy)]
pub struct Policy {
    auth: HttpAuth,
    listens_on_loopback: bool,
    requires_tls: bool,
}

impl Policy {
    /// Returns the rules of the port that is bound to `address`.
    pub fn new(auth: HttpAuth, address: &str, requires_tls: bool) -> Policy {
        Policy { auth, listens_on_loopback: is_loopback(address), requires_tls }
    }

    pub fn decide(&self, request: &HttpRequest, is_encrypted: bool) -> Decision {
        let is_built_in = RESERVED_PATHS.contains(&path(request));
        let refuse = |text: &str| Decision::Refuse(HttpResponse::text(403, text));
        if is_built_in && path(request).starts_with("/health/") {
            return Decision::Serve;
        }
        if self.requires_tls && !is_encrypted {
            return refuse("this server accepts only HTTPS\n");
        }
        match self.auth {
            _ if !is_built_in => Decision::Serve,
            HttpAuth::None => Decision::Serve,
            HttpAuth::Auto if self.listens_on_loopback && is_local(request) => Decision::Serve,
            // A challenge would make the browser send a database password in plaintext.
            HttpAuth::Auto if !is_encrypted && !is_loopback(&request.peer) => refuse(
                "this page needs a password, and therefore HTTPS; see --tls-cert and --http-auth\n",
            ),
            HttpAuth::Auto | HttpAuth::Password => {
                credentials(request).map_or_else(|| Decision::Refuse(challenge()), Decision::Check)
            }
        }
    }
}

/// Returns the target of `request` without its query.
pub fn path(request: &HttpRequest) -> &str {
    request.target.split(['?', '#']).next().unwrap_or_default()
}

/// Returns the CORS header that lets the cluster page of another instance read `description`, the
/// JSON of `/api/v1/cluster`, so that the page keeps working after its own instance has stopped.
/// Returns `None` unless the origin of `request` is the HTTP address of an instance in
/// `description`. The header never permits credentials, so it does not affect a port that needs a
/// password.
pub fn cross_origin_permission(
    request: &HttpRequest,
    description: &str,
) -> Option<(String, String)> {
    let origin = header(&request.headers, "origin")?;
    let address = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"))?;
    let numeric = address.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    // Each `http_address` in the description belongs to an instance. The search avoids parsing a
    // large document, and cannot match inside a JSON string, in which quotes are escaped.
    let is_listed = |address: &str| {
        description.contains(&format!("\"http_address\":{}", serde_json::Value::from(address)))
    };
    (is_listed(address) || numeric.as_deref().is_some_and(is_listed))
        .then(|| ("access-control-allow-origin".to_owned(), origin.to_owned()))
}

fn is_loopback(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().to_canonical().is_loopback())
}

/// Returns whether a request on a loopback port originates on this machine, as far as its headers
/// tell. A reverse proxy adds a header. A web site that points its own name at 127.0.0.1 (DNS
/// rebinding) cannot change the `Host` that the browser sends.
fn is_local(request: &HttpRequest) -> bool {
    let header = |name| header(&request.headers, name);
    let is_local_name = |authority: &str| {
        let host = match authority.strip_prefix('[') {
            Some(rest) => rest.split(']').next(),
            None => authority.split(':').next(),
        };
        host.is_some_and(|host| {
            host.eq_ignore_ascii_case("localhost")
                || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        })
    };
    let is_proxied = ["forwarded", "via", "x-forwarded-for", "x-real-ip"].map(header);
    is_proxied.iter().all(Option::is_none) && header("host").is_none_or(is_local_name)
}

/// Returns the decoded credentials of the `Basic` scheme (RFC 7617).
fn credentials(request: &HttpRequest) -> Option<Vec<u8>> {
    let (scheme, encoded) = header(&request.headers, "authorization")?.split_once(' ')?;
    BASE64.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: &str = "127.0.0.1:1";
    const REMOTE: &str = "10.0.0.1:1";
    const BASIC: &str = "Authorization: basic YTpi";

    /// Returns the decision for a request from `peer` for `url`, a scheme followed by a path.
    fn decide(policy: Policy, peer: &str, url: &str, header: &str) -> String {
        let (scheme, target) = url.split_once(':').unwrap();
        let pairs = header.lines().filter_map(|line| line.split_once(": "));
        let request = HttpRequest {
            method: "GET".to_owned(),
            target: target.to_owned(),
            headers: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: Vec::new(),
            peer: peer.to_owned(),
        };
        match policy.decide(&request, scheme == "https") {
            Decision::Serve => "serve".to_owned(),
            Decision::Check(credentials) => String::from_utf8(credentials).unwrap(),
            Decision::Refuse(response) => response.status.to_string(),
        }
    }

    #[test]
    fn a_loopback_port_is_open_only_to_requests_that_look_local() {
        let policy = Policy::new(HttpAuth::Auto, "[::1]:5327", false);
        for (header, expected) in [
            ("Host: localhost:5327", "serve"),
            ("Host: 127.0.0.1", "serve"),
            ("Host: [::1]:5327", "serve"),
            ("Host: localhost.example.com:5327", "401"),
            ("Host: 127.0.0.1.example.com", "401"),
            ("Host: localhost\r\nX-Forwarded-For: 127.0.0.1", "401"),
        ] {
            assert_eq!(decide(policy, LOCAL, "http:/api/v1/cluster", header), expected, "{header}");
        }
    }

    #[test]
    fn only_the_pages_of_instances_may_read_the_description_from_another_origin() {
        let description = serde_json::json!({
            "instances": [{ "http_address": "127.0.0.1:5327" }, { "http_address": "db2:5327" }],
            "pg_address": "db2:4327",
            "query": r#"SELECT "http_address":"example.com""#,
        });
        for (origin, expected) in [
            ("http://127.0.0.1:5327", true),
            ("http://localhost:5327", true),
            ("https://db2:5327", true),
            ("http://localhost:532", false),
            ("http://db2:4327", false),
            ("http://db2", false),
            ("http://example.com", false),
            ("null", false),
        ] {
            let headers = vec![("origin".to_owned(), origin.to_owned())];
            let request = HttpRequest { headers, ..HttpRequest::default() };
            let permission = cross_origin_permission(&request, &description.to_string());
            assert_eq!(permission.map(|(_, value)| value).as_deref(), expected.then_some(origin));
        }
    }

    #[test]
    fn other_ports_follow_their_mode() {
        use HttpAuth::{Auto, None, Password};
        for (auth, requires_tls, peer, url, header, expected) in [
            (Auto, false, LOCAL, "http:/", "Host: localhost", "401"),
            (Auto, false, LOCAL, "http:/metrics?x", BASIC, "a:b"),
            (Auto, false, REMOTE, "http:/metrics", BASIC, "403"),
            (Auto, false, REMOTE, "http:/", "X-Real-IP: 127.0.0.1", "403"),
            (Auto, false, REMOTE, "https:/metrics", BASIC, "a:b"),
            (Auto, false, REMOTE, "https:/metrics", "Authorization: Bearer YTpi", "401"),
            (Auto, false, REMOTE, "http:/billing/1", "", "serve"),
            (Password, false, REMOTE, "http:/metrics", BASIC, "a:b"),
            (None, false, REMOTE, "http:/metrics", "", "serve"),
            (None, true, LOCAL, "http:/metrics", "", "403"),
            (None, true, REMOTE, "http:/health/billing", "", "403"),
            (Password, true, REMOTE, "http:/health/ready", "", "serve"),
        ] {
            let policy = Policy::new(auth, "0.0.0.0:5327", requires_tls);
            assert_eq!(
                decide(policy, peer, url, header),
                expected,
                "{auth:?} {peer} {url} {header}"
            );
        }
    }
}
