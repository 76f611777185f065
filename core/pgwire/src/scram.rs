//! SCRAM-SHA-256 password authentication (RFC 5802, RFC 7677).
//!
//! ```text
//! client                                                    server
//!   n,,n=,r=<c>                                   ──►
//!                                                 ◄──   r=<c><s>,s=<salt>,i=<iterations>
//!   c=biws,r=<c><s>,p=<proof>                     ──►
//!                                                 ◄──   v=<signature>
//! ```
//!
//! With `Salted = PBKDF2(password, salt, i)`, the server stores
//! `StoredKey = H(HMAC(Salted, "Client Key"))` and `ServerKey = HMAC(Salted, "Server Key")` in
//! PostgreSQL's format, `SCRAM-SHA-256$<i>:<salt>$<StoredKey>:<ServerKey>`. A stolen catalog
//! therefore contains no passwords, and verifiers can be copied between the two systems.
//!
//! For a user who has no password, the server runs the same exchange with a mock salt and fails at
//! the end, so that an attacker cannot tell which users exist.
//!
//! With `SCRAM-SHA-256-PLUS`, the attribute `c` also has a hash of the server's TLS certificate
//! (`tls-server-end-point`, RFC 5929). The proof covers it, so whoever relays the exchange behind
//! another certificate cannot log in.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_runtime::Rng;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::protocol_violation;

/// The SASL mechanism that the server always offers.
pub const MECHANISM: &str = "SCRAM-SHA-256";
/// The mechanism with channel binding.
const BOUND_MECHANISM: &str = "SCRAM-SHA-256-PLUS";

/// PostgreSQL's default iteration count.
pub const DEFAULT_ITERATIONS: u32 = 4096;

const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 18;
const KEY_BYTES: usize = 32;

type Key = [u8; KEY_BYTES];

/// A keyed hash of a text. See [`Verifier::fingerprint`].
pub type Fingerprint = [u8; KEY_BYTES];

/// A SCRAM verifier: the salted hash of a password that the catalog stores.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: u32,
    salt: Vec<u8>,
    stored_key: Key,
    server_key: Key,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier(secret)")
    }
}

impl Verifier {
    /// Computes the verifier for `password` with a new random salt.
    pub fn from_password(password: &str, iterations: u32, rng: &mut Rng) -> Verifier {
        let mut salt = vec![0; SALT_BYTES];
        rng.fill(&mut salt);
        let salted = salted_password(password, &salt, iterations);
        Verifier {
            iterations,
            salt,
            stored_key: Sha256::digest(hmac(&salted, &[b"Client Key"])).into(),
            server_key: hmac(&salted, &[b"Server Key"]),
        }
    }

    /// Returns whether this is the verifier of `password`, for a protocol that sends it in the
    /// clear.
    pub fn accepts(&self, password: &str) -> bool {
        let salted = salted_password(password, &self.salt, self.iterations);
        let key = hmac(&salted, &[b"Server Key"]);
        // The comparison takes constant time.
        key.iter().zip(&self.server_key).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
    }

    /// Returns the iteration count, to which the cost of [`Verifier::accepts`] is proportional.
    pub fn iterations(&self) -> u32 {
        self.iterations
    }

    /// Returns a cheap hash of `text` that changes with the verifier, and that a client cannot
    /// compute without the password.
    pub fn fingerprint(&self, text: &str) -> Fingerprint {
        hmac(&self.server_key, &[b"Fingerprint", text.as_bytes()])
    }

    /// Parses a verifier in its stored format. Returns `None` if `text` is not a valid verifier.
    pub fn parse(text: &str) -> Option<Verifier> {
        let rest = text.strip_prefix("SCRAM-SHA-256$")?;
        let (parameters, keys) = rest.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let (stored, server) = keys.split_once(':')?;
        let iterations = iterations.parse().ok().filter(|i| *i > 0)?;
        Some(Verifier {
            iterations,
            salt: BASE64.decode(salt).ok()?,
            stored_key: BASE64.decode(stored).ok()?.try_into().ok()?,
            server_key: BASE64.decode(server).ok()?.try_into().ok()?,
        })
    }

    /// Returns the text that is stored in the catalog.
    pub fn stored_form(&self) -> String {
        format!(
            "{MECHANISM}${}:{}${}:{}",
            self.iterations,
            BASE64.encode(&self.salt),
            BASE64.encode(self.stored_key),
            BASE64.encode(self.server_key)
        )
    }

    /// Returns a verifier that no password matches. Its salt is derived from `user` and the
    /// server's `secret`, so that repeated attempts see the same salt, as they would for a real
    /// user.
    pub fn mock(user: &str, secret: &[u8; 32]) -> Verifier {
        let salt = Sha256::new().chain_update(secret).chain_update(user).finalize();
        Verifier {
            iterations: DEFAULT_ITERATIONS,
            salt: salt[..SALT_BYTES].to_vec(),
            stored_key: [0; KEY_BYTES],
            server_key: [0; KEY_BYTES],
        }
    }
}

/// Returns the authentication failure error (SQLSTATE 28P01), which does not reveal the cause.
pub fn authentication_failed(user: &str) -> SqlError {
    let message = format!("password authentication failed for user \"{user}\"");
    SqlError::new(SqlState::InvalidPassword, message)
}

fn malformed(detail: &str) -> SqlError {
    protocol_violation("malformed SCRAM message").with_detail(detail)
}

/// The server side of one SCRAM exchange.
#[derive(Debug)]
pub struct Server {
    user: String,
    verifier: Verifier,
    /// Whether the user has no password, in which case authentication fails regardless of the
    /// proof.
    uses_mock_verifier: bool,
    nonce: String,
    /// The hash of the server's certificate, if the server offers channel binding.
    certificate_hash: Option<Bytes>,
    /// Whether the client has selected the mechanism with channel binding.
    is_bound: bool,
    state: ServerState,
}

#[derive(Debug)]
enum ServerState {
    First,
    Final { gs2_header: String, client_first_bare: String, server_first: String },
    Done,
}

/// The server's next step after a client message.
#[derive(Debug, PartialEq, Eq)]
pub enum ScramStep {
    /// The exchange continues. Send this data in `AuthenticationSASLContinue`.
    Continue(String),
    /// The password is correct. Send this data in `AuthenticationSASLFinal`.
    Authenticated(String),
}

impl Server {
    /// Starts an exchange that checks a password against the stored `verifier` of `user`, drawing
    /// the nonce from `rng`. If `verifier` is `None`, the exchange runs with a mock salt and then
    /// fails. That salt is derived from `secret`, which must be stable and known only to the
    /// server.
    pub fn new(user: &str, verifier: Option<Verifier>, secret: &[u8; 32], rng: &mut Rng) -> Server {
        let mut nonce = [0; NONCE_BYTES];
        rng.fill(&mut nonce);
        Server {
            user: user.to_owned(),
            uses_mock_verifier: verifier.is_none(),
            verifier: verifier.unwrap_or_else(|| Verifier::mock(user, secret)),
            nonce: BASE64.encode(nonce),
            certificate_hash: None,
            is_bound: false,
            state: ServerState::First,
        }
    }

    /// Offers channel binding to the certificate with `certificate_hash`, unless that is `None`.
    #[must_use]
    pub fn with_channel_binding(self, certificate_hash: Option<Bytes>) -> Server {
        Server { certificate_hash, ..self }
    }

    /// Returns the SASL mechanisms that the server offers, the preferred one first.
    pub fn mechanisms(&self) -> &'static [&'static str] {
        if self.certificate_hash.is_some() { &[BOUND_MECHANISM, MECHANISM] } else { &[MECHANISM] }
    }

    /// Records the client's choice of `mechanism`. Fails with `08P01` if it was not offered.
    pub fn select(&mut self, mechanism: &str) -> SqlResult<()> {
        if !self.mechanisms().contains(&mechanism) {
            let message = "client selected an invalid SASL authentication mechanism";
            return Err(protocol_violation(message));
        }
        self.is_bound = mechanism == BOUND_MECHANISM;
        Ok(())
    }

    /// Checks the `gs2_header` of the client-first message against the selected mechanism.
    fn check_header(&self, gs2_header: &str) -> SqlResult<()> {
        match (gs2_header, self.is_bound) {
            ("p=tls-server-end-point,,", true) | ("n,,", false) => Ok(()),
            // The client would have used channel binding, so an attacker has removed the offer.
            ("y,,", false) if self.certificate_hash.is_some() => Err(SqlError::new(
                SqlState::InvalidAuthorizationSpecification,
                "SCRAM channel binding negotiation error",
            )
            .with_detail("The client thinks that the server does not support channel binding.")),
            ("y,,", false) => Ok(()),
            (_, true) => Err(malformed("The client did not bind to tls-server-end-point.")),
            _ if gs2_header.starts_with("p=") => {
                Err(malformed("The client selected SCRAM-SHA-256 with channel binding."))
            }
            _ => Err(malformed("The GS2 header is invalid or has an authorization identity.")),
        }
    }

    /// Returns whether the next message is the client-first message (`SASLInitialResponse`).
    pub fn expects_first(&self) -> bool {
        matches!(self.state, ServerState::First)
    }

    /// Processes the client's next message. Any error is fatal to the connection.
    pub fn receive(&mut self, message: &[u8]) -> SqlResult<ScramStep> {
        let message = std::str::from_utf8(message)
            .map_err(|_| malformed("The message is not valid UTF-8."))?;
        match std::mem::replace(&mut self.state, ServerState::Done) {
            ServerState::First => self.process_client_first(message),
            ServerState::Final { gs2_header, client_first_bare, server_first } => {
                self.process_client_final(message, &gs2_header, &client_first_bare, &server_first)
            }
            ServerState::Done => Err(malformed("The exchange has already ended.")),
        }
    }

    fn process_client_first(&mut self, message: &str) -> SqlResult<ScramStep> {
        let (gs2_header, bare) = split_gs2_header(message)?;
        self.check_header(gs2_header)?;
        if bare.starts_with("m=") {
            return Err(malformed("The client requires an unsupported extension."));
        }
        let mut attributes = bare.split(',');
        // As in PostgreSQL, this user name is ignored in favor of the one in the startup packet.
        attribute(attributes.next(), 'n')?;
        let client_nonce = attribute(attributes.next(), 'r')?;
        if client_nonce.is_empty() || !client_nonce.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(malformed("The nonce has non-printable characters."));
        }
        self.nonce.insert_str(0, client_nonce);
        let server_first = format!(
            "r={},s={},i={}",
            self.nonce,
            BASE64.encode(&self.verifier.salt),
            self.verifier.iterations
        );
        self.state = ServerState::Final {
            gs2_header: gs2_header.to_owned(),
            client_first_bare: bare.to_owned(),
            server_first: server_first.clone(),
        };
        Ok(ScramStep::Continue(server_first))
    }

    fn process_client_final(
        &mut self,
        message: &str,
        gs2_header: &str,
        client_first_bare: &str,
        server_first: &str,
    ) -> SqlResult<ScramStep> {
        let Some((without_proof, proof)) = message.rsplit_once(",p=") else {
            return Err(malformed("The client's final message has no proof."));
        };
        let mut attributes = without_proof.split(',');
        let hash = self.certificate_hash.as_deref().filter(|_| self.is_bound).unwrap_or_default();
        let binding = BASE64.encode([gs2_header.as_bytes(), hash].concat());
        if attribute(attributes.next(), 'c')? != binding {
            if self.is_bound {
                let message = "SCRAM channel binding check failed";
                return Err(SqlError::new(SqlState::InvalidAuthorizationSpecification, message));
            }
            return Err(malformed("The channel-binding attribute does not match the GS2 header."));
        }
        if attribute(attributes.next(), 'r')? != self.nonce {
            return Err(malformed("The nonce does not match."));
        }
        let proof: Option<Key> = BASE64.decode(proof).ok().and_then(|p| p.try_into().ok());
        let Some(proof) = proof else { return Err(malformed("The proof is not 32 bytes.")) };

        let signed = [client_first_bare, ",", server_first, ",", without_proof];
        let signed = signed.map(str::as_bytes);
        let client_key = xor(&proof, &hmac(&self.verifier.stored_key, &signed));
        let proof_matches =
            bool::from(Sha256::digest(client_key)[..].ct_eq(&self.verifier.stored_key));
        if self.uses_mock_verifier || !proof_matches {
            return Err(authentication_failed(&self.user));
        }
        let signature = hmac(&self.verifier.server_key, &signed);
        Ok(ScramStep::Authenticated(format!("v={}", BASE64.encode(signature))))
    }
}

/// Splits the client-first message into its GS2 header, such as `n,,`, and the rest.
fn split_gs2_header(message: &str) -> SqlResult<(&str, &str)> {
    let header_end = message.match_indices(',').nth(1).map(|(at, _)| at + 1);
    let Some(end) = header_end else { return Err(malformed("The GS2 header is incomplete.")) };
    Ok(message.split_at(end))
}

/// Returns the value of the SCRAM attribute `text`, which must have the form `<letter>=value`.
/// Fails if the attribute is missing (`None`) or has another name.
fn attribute(text: Option<&str>, letter: char) -> SqlResult<&str> {
    let value = text.and_then(|t| t.strip_prefix(letter)).and_then(|t| t.strip_prefix('='));
    value.ok_or_else(|| malformed(&format!("Expected attribute \"{letter}\".")))
}

/// The client side of one SCRAM exchange.
#[derive(Debug)]
pub struct Client {
    password: String,
    nonce: String,
    /// The expected server signature, set once the server-first message has been processed.
    server_signature: Option<Key>,
}

impl Client {
    /// Starts an exchange. `nonce` must be unique per exchange and consist of printable ASCII
    /// without commas.
    pub fn new(password: &str, nonce: &str) -> Client {
        Client { password: password.to_owned(), nonce: nonce.to_owned(), server_signature: None }
    }

    /// Returns the client-first message.
    pub fn client_first(&self) -> String {
        format!("n,,n=,r={}", self.nonce)
    }

    /// Returns the client-final message in response to `server_first`. Fails if `server_first` is
    /// malformed or does not extend the client's nonce.
    pub fn client_final(&mut self, server_first: &str) -> SqlResult<String> {
        let mut attributes = server_first.split(',');
        let nonce = attribute(attributes.next(), 'r')?;
        let salt = attribute(attributes.next(), 's')?;
        let iterations = attribute(attributes.next(), 'i')?;
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(malformed("The server's nonce does not extend ours."));
        }
        let salt = BASE64.decode(salt).map_err(|_| malformed("The salt is not base64."))?;
        let iterations = iterations.parse().map_err(|_| malformed("Invalid iteration count."))?;

        let salted = salted_password(&self.password, &salt, iterations);
        let client_key = hmac(&salted, &[b"Client Key"]);
        let stored_key: Key = Sha256::digest(client_key).into();
        let without_proof = format!("c=biws,r={nonce}");
        let bare = format!("n=,r={}", self.nonce);
        let signed = [&bare, ",", server_first, ",", &without_proof].map(str::as_bytes);
        let proof = xor(&client_key, &hmac(&stored_key, &signed));
        self.server_signature = Some(hmac(&hmac(&salted, &[b"Server Key"]), &signed));
        Ok(format!("{without_proof},p={}", BASE64.encode(proof)))
    }

    /// Verifies the signature in the server-final message, which proves that the server has the
    /// password's verifier.
    pub fn verify_server_final(&self, server_final: &str) -> SqlResult<()> {
        let signature = BASE64.decode(attribute(Some(server_final), 'v')?).ok();
        let signature: Option<Key> = signature.and_then(|s| s.try_into().ok());
        match (signature, self.server_signature) {
            (Some(a), Some(b)) if bool::from(Key::as_slice(&a).ct_eq(Key::as_slice(&b))) => Ok(()),
            _ => Err(malformed("The server's signature is wrong.")),
        }
    }
}

/// Computes PBKDF2 with HMAC-SHA-256 for one output block.
fn salted_password(password: &str, salt: &[u8], iterations: u32) -> Key {
    let keyed = keyed(crate::saslprep::prepare(password).as_bytes());
    let mut block: Key = keyed
        .clone()
        .chain_update(salt)
        .chain_update(1u32.to_be_bytes())
        .finalize()
        .into_bytes()
        .into();
    let mut result = block;
    for _ in 1..iterations {
        block = keyed.clone().chain_update(block).finalize().into_bytes().into();
        result = xor(&result, &block);
    }
    result
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> Key {
    let mut mac = keyed(key);
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

fn xor(a: &Key, b: &Key) -> Key {
    std::array::from_fn(|k| a[k] ^ b[k])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 32] = [7; 32];

    fn rng() -> Rng {
        Rng::from_u64(1)
    }

    /// Runs a full exchange in which the client offers the password `offered` and the user's real
    /// password is `stored` (`None` if there is none). Succeeds if each side accepts the other's
    /// proof.
    fn exchange(stored: Option<&str>, offered: &str) -> SqlResult<()> {
        let verifier = stored.map(|p| Verifier::from_password(p, 8, &mut rng()));
        let mut server = Server::new("alice", verifier, &SECRET, &mut rng());
        let mut client = Client::new(offered, "fyko+d2lbbFgONRv9qkxdawL");
        let ScramStep::Continue(first) = server.receive(client.client_first().as_bytes())? else {
            panic!("authenticated too early")
        };
        let answer = client.client_final(&first)?;
        let ScramStep::Authenticated(last) = server.receive(answer.as_bytes())? else {
            panic!("unexpected second challenge")
        };
        client.verify_server_final(&last)
    }

    #[test]
    fn channel_binding_can_be_neither_relayed_nor_stripped() {
        // Without a password, an exchange that passes all other checks fails at the proof.
        let failure = |mechanism, header: &str, hash: &str| {
            let server = Server::new("alice", None, &SECRET, &mut rng());
            let mut server = server.with_channel_binding(Some(Bytes::from_static(b"own")));
            server.select(mechanism).unwrap();
            let exchange = server.receive(format!("{header}n=,r=x").as_bytes()).and_then(|_| {
                let (binding, proof) =
                    (BASE64.encode([header, hash].concat()), BASE64.encode(SECRET));
                server.receive(format!("c={binding},r={},p={proof}", server.nonce).as_bytes())
            });
            exchange.unwrap_err().state
        };
        let (bound, refused) =
            ("p=tls-server-end-point,,", SqlState::InvalidAuthorizationSpecification);
        assert_eq!(failure(BOUND_MECHANISM, bound, "own"), SqlState::InvalidPassword);
        assert_eq!(failure(MECHANISM, "n,,", ""), SqlState::InvalidPassword);
        assert_eq!(failure(BOUND_MECHANISM, bound, "other"), refused);
        assert_eq!(failure(MECHANISM, "y,,", ""), refused);
        assert_eq!(failure(BOUND_MECHANISM, "n,,", ""), SqlState::ProtocolViolation);
        assert_eq!(failure(MECHANISM, bound, "own"), SqlState::ProtocolViolation);
        assert!(Server::new("alice", None, &SECRET, &mut rng()).select(BOUND_MECHANISM).is_err());
    }

    /// Checks the client-side computation against the example in RFC 7677, section 3.
    #[test]
    fn matches_rfc_7677_example() {
        // The RFC's client sends a user name and PostgreSQL clients do not, so `Client` would sign
        // a different message. Compute the proof directly instead.
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let salted = salted_password("pencil", &salt, 4096);
        let client_key = hmac(&salted, &[b"Client Key"]);
        let stored_key: Key = Sha256::digest(client_key).into();
        let message = "n=user,r=rOprNGfwEbeRWgbNEkqO,\
            r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
            c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let proof = xor(&client_key, &hmac(&stored_key, &[message.as_bytes()]));
        assert_eq!(BASE64.encode(proof), "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let signature = hmac(&hmac(&salted, &[b"Server Key"]), &[message.as_bytes()]);
        assert_eq!(BASE64.encode(signature), "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn only_the_correct_password_is_accepted() {
        assert_eq!(exchange(Some("pencil"), "pencil"), Ok(()));
        // SASLprep maps a non-breaking space to a space.
        assert_eq!(exchange(Some("a b"), "a\u{a0}b"), Ok(()));
        let error = exchange(Some("pencil"), "pencils").unwrap_err();
        assert_eq!(error.state, SqlState::InvalidPassword);
        assert_eq!(error.message, "password authentication failed for user \"alice\"");
    }

    #[test]
    fn a_user_without_password_is_refused_like_a_wrong_password() {
        assert_eq!(exchange(None, "x"), exchange(Some("y"), "x"));
        let salt = |user: &str| Verifier::mock(user, &SECRET).salt;
        assert_eq!(salt("bob"), salt("bob"));
        assert_ne!(salt("bob"), salt("eve"));
    }

    #[test]
    fn the_stored_form_is_read_back() {
        let verifier = Verifier::from_password("x", DEFAULT_ITERATIONS, &mut rng());
        let stored = verifier.stored_form();
        assert!(stored.starts_with("SCRAM-SHA-256$4096:"), "{stored}");
        assert_eq!(Verifier::parse(&stored), Some(verifier));
        for bad in
            ["", "md5abc", "SCRAM-SHA-256$0:AA==$AA==:AA==", "SCRAM-SHA-256$1:AA==$AA==:AA=="]
        {
            assert_eq!(Verifier::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn malformed_messages_are_refused() {
        for first in [
            "",
            "n,,",
            "n,,n=",
            "p=tls-server-end-point,,n=,r=x",
            "n,a=bob,n=,r=x",
            "n,,m=1,n=,r=x",
            "n,,n=,r=",
        ] {
            let mut server = Server::new("alice", None, &SECRET, &mut rng());
            let error = server.receive(first.as_bytes()).unwrap_err();
            assert_eq!(error.state, SqlState::ProtocolViolation, "{first}");
        }
        for last in ["", "c=biws,r=x,p=AA==", "c=eSws,r=x,p=AA==", "c=biws,r=x"] {
            let mut server = Server::new("alice", None, &SECRET, &mut rng());
            server.receive(b"n,,n=,r=x").unwrap();
            let error = server.receive(last.as_bytes()).unwrap_err();
            assert_eq!(error.state, SqlState::ProtocolViolation, "{last}");
        }
    }
}
