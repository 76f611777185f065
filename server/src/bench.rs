//! `basalt bench`: connects the workloads of `basalt-bench` to a URL, with the shell's URL syntax
//! and TLS modes.

use std::io;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::{Result, bail};
use basalt_client::Config;
use basalt_client::tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use basalt_client::tokio_postgres::{self, Socket, config};
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::print_stdout;
use crate::shell::{Address, SslMode, Target, tls_config};

/// Runs a benchmark and prints its report. The exit status is 1 if a consistency check fails.
pub fn run(arguments: &basalt_bench::Arguments) -> Result<ExitCode> {
    let common = arguments.common();
    let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let report = basalt_bench::run(arguments, client_config(Target::from_url(&common.url, env)?)?)?;
    print_stdout(&if common.json { report.to_json() + "\n" } else { report.to_string() });
    Ok(if report.is_consistent() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn client_config(target: Target) -> Result<Config> {
    let Address::Tcp { host, port, ssl_mode } = target.address else {
        bail!("a benchmark needs a TCP address");
    };
    let mut postgres = tokio_postgres::Config::new();
    postgres.host(host).port(port).user(target.user).dbname(target.database);
    postgres.application_name("basalt bench").ssl_mode(match ssl_mode {
        SslMode::Disable => config::SslMode::Disable,
        SslMode::Prefer => config::SslMode::Prefer,
        SslMode::Require | SslMode::VerifyFull(_) => config::SslMode::Require,
    });
    if let Some(password) = target.password {
        postgres.password(password);
    }
    for (name, value) in target.parameters {
        match name.as_str() {
            "options" => postgres.options(value),
            "application_name" => postgres.application_name(value),
            _ => bail!("URL parameter {name:?} is not supported"),
        };
    }
    Ok(Config::from(postgres).tls(Rustls(Arc::new(tls_config(&ssl_mode)?).into())))
}

/// The adapter from rustls to tokio-postgres. The published one would add an X.509 parser to the
/// build, for channel binding.
#[derive(Clone)]
struct Rustls(TlsConnector);

struct Handshake {
    connector: TlsConnector,
    name: ServerName<'static>,
}

struct EncryptedSocket(tokio_rustls::client::TlsStream<Socket>);

impl MakeTlsConnect<Socket> for Rustls {
    type Stream = EncryptedSocket;
    type TlsConnect = Handshake;
    type Error = InvalidDnsNameError;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, InvalidDnsNameError> {
        Ok(Handshake { connector: self.0.clone(), name: host.to_owned().try_into()? })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = EncryptedSocket;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<EncryptedSocket>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(
            async move { self.connector.connect(self.name, socket).await.map(EncryptedSocket) },
        )
    }
}

impl TlsStream for EncryptedSocket {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for EncryptedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for EncryptedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
