//! Checks a password by binding to an LDAP directory (RFC 4513), with the `ldap3` library.
//!
//! ```text
//!   instance thread ── check ──► LDAP thread:  ldap3 ◄─ socket pair ─► TCP or TLS ─► directory
//! ```
//!
//! All checks of a process run on one thread of their own, so handshakes and reading CA files take
//! no time from an instance. The library panics on some malformed responses and limits neither
//! their size nor their depth. A panic on that thread therefore fails only its check, and the bytes
//! are relayed through a socket pair, which limits them and adds the process's own TLS.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use basalt_core::plugin::abi::network::{LdapDirectory, LdapEncryption, LdapLogin, LdapLookup};
use ldap3::exop::Exop;
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, SearchResult,
    StdStream, dn_escape, ldap_escape,
};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::dial;
use crate::affinity::CpuAffinity;
use crate::tls_client::{self, Verification};

/// The name of the thread that runs the checks. A panic on it must not end the process.
pub const THREAD_NAME: &str = "basalt-ldap";
/// The time after which the next address or server is tried.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a whole check, including the wait for its turn.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of bytes that a server may send. No attributes are requested, so it needs few.
const RESPONSE_BYTES_MAX: u64 = 16 << 10;
/// The size of the thread's stack, enough for a response that only consists of nested elements.
const STACK_BYTES: usize = 64 << 20;
const START_TLS_OID: &str = "1.3.6.1.4.1.1466.20037";
/// Result codes, from RFC 4511, appendix A.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const INVALID_CREDENTIALS: u32 = 49;

/// The turns of the concurrent checks, each of which has three file descriptors.
static TURNS: Semaphore = Semaphore::const_new(16);

/// Returns whether a directory accepts the password of `login`. The first call starts the thread,
/// on `cores` if given.
///
/// # Errors
/// Fails if no server gives a verdict in time. The error contains no password.
pub async fn check(login: LdapLogin, cores: Option<CpuAffinity>) -> io::Result<bool> {
    static RUNTIME: OnceLock<Handle> = OnceLock::new();
    // A bind without a password is anonymous, and many servers let it succeed.
    if login.password.0.is_empty() {
        return Ok(false);
    }
    let runtime = match RUNTIME.get() {
        Some(runtime) => runtime,
        None => start_thread(cores).map(|started| RUNTIME.get_or_init(|| started))?,
    };
    let checking = runtime.spawn(async move { timeout(CHECK_TIMEOUT, ask_servers(&login)).await });
    checking.await.map_err(|_| io::Error::other("the server sent a malformed response"))??
}

/// Returns whether the search filter of `directory`, if it has one, is valid (RFC 4515).
pub fn has_valid_filter(directory: &LdapDirectory) -> bool {
    match &directory.lookup {
        LdapLookup::Simple { .. } => true,
        LdapLookup::Search { filter, .. } => ldap3::parse_filter(filter_for(filter, "a")).is_ok(),
    }
}

fn start_thread(cores: Option<CpuAffinity>) -> io::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name(THREAD_NAME.to_owned()).stack_size(STACK_BYTES);
    thread.spawn(move || {
        // On failure, the thread shares the core of the instance that has started it.
        let _ = cores.map(|cores| cores.apply());
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}

fn filter_for(template: &str, user: &str) -> String {
    template.replace("$username", &ldap_escape(user))
}

/// Returns the verdict of the first server that gives one.
async fn ask_servers(login: &LdapLogin) -> io::Result<bool> {
    let _turn = TURNS.acquire().await.map_err(io::Error::other)?;
    let mut failures = Vec::new();
    for host in &login.directory.hosts {
        let attempt = async {
            let name = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            let address = format!("{name}:{}", login.directory.port);
            let stream = dial::connect(&address, SERVER_TIMEOUT).await?;
            dial::within(SERVER_TIMEOUT, "the request", ask_server(stream, host, login)).await
        };
        match attempt.await {
            Ok(verdict) => return Ok(verdict),
            Err(error) => failures.push(format!("{host}: {error}")),
        }
    }
    Err(io::Error::other(failures.join("; ")))
}

async fn ask_server(mut stream: TcpStream, host: &str, login: &LdapLogin) -> io::Result<bool> {
    stream.set_nodelay(true)?;
    match login.directory.encryption {
        LdapEncryption::None => return converse(stream, |ldap| bind(ldap, login)).await,
        // Any plaintext that follows the response is dropped together with this conversation.
        LdapEncryption::StartTls => converse(&mut stream, start_tls).await?,
        LdapEncryption::Tls => {}
    }
    let authorities = std::env::var_os("LDAPTLS_CACERT").map(PathBuf::from);
    let roots = tls_client::read_roots(authorities.as_deref())?;
    let connector = TlsConnector::from(Arc::new(tls_client::config(Verification::Full, roots)));
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    converse(connector.connect(name, stream).await?, |ldap| bind(ldap, login)).await
}

/// Runs `operations` with a client whose messages are relayed to and from `server`.
async fn converse<T, F: Future<Output = ldap3::result::Result<T>>>(
    server: impl AsyncRead + AsyncWrite,
    operations: impl FnOnce(Ldap) -> F,
) -> io::Result<T> {
    let (library_end, own_end) = UnixStream::pair()?;
    let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(library_end.into_std()?));
    let (connection, ldap) = LdapConnAsync::with_settings(settings, "ldapi:///").await?;
    let (from_server, mut to_server) = tokio::io::split(server);
    let (mut from_library, mut to_library) = own_end.into_split();
    let responses = async {
        let _ = tokio::io::copy(&mut from_server.take(RESPONSE_BYTES_MAX), &mut to_library).await;
        to_library.shutdown().await
    };
    // A broken connection reaches `operations` as an error, after the responses that precede it.
    let relay = async {
        let requests = tokio::io::copy(&mut from_library, &mut to_server);
        let _ = tokio::join!(connection.drive(), requests, responses);
        std::future::pending::<std::convert::Infallible>().await
    };
    tokio::select! {
        outcome = operations(ldap) => Ok(outcome?),
        never = relay => match never {},
    }
}

async fn start_tls(mut ldap: Ldap) -> ldap3::result::Result<()> {
    let request = Exop { name: Some(START_TLS_OID.to_owned()), val: None };
    ldap.extended(request).await?.success().map(drop)
}

/// Finds the user's distinguished name, and returns whether the password is valid for it.
async fn bind(mut ldap: Ldap, login: &LdapLogin) -> ldap3::result::Result<bool> {
    let user = login.user.as_str();
    let name = match &login.directory.lookup {
        LdapLookup::Simple { prefix, suffix } => format!("{prefix}{}{suffix}", dn_escape(user)),
        LdapLookup::Search { base_dn, bind_dn, bind_password, filter } => {
            ldap.simple_bind(bind_dn, &bind_password.0).await?.success()?;
            let filter = filter_for(filter, user);
            ldap.with_search_options(SearchOptions::new().sizelimit(2));
            // The attribute 1.1 stands for none.
            let SearchResult(mut entries, result) =
                ldap.search(base_dn, Scope::Subtree, &filter, vec!["1.1"]).await?;
            let is_cut_off = result.rc == SIZE_LIMIT_EXCEEDED;
            if !is_cut_off {
                result.success()?;
            }
            if is_cut_off || entries.len() != 1 {
                let entries = entries.len();
                tracing::info!(user, entries, "LDAP search found no unique entry; refusing login");
                return Ok(false);
            }
            SearchEntry::construct(entries.remove(0)).dn
        }
    };
    // An empty name would also make the bind anonymous.
    if name.is_empty() {
        return Ok(false);
    }
    match ldap.simple_bind(&name, &login.password.0).await? {
        result if result.rc == INVALID_CREDENTIALS => Ok(false),
        result => result.success().map(|_| true),
    }
}
