//! The kernel's view of a TCP connection, from the socket option `TCP_INFO` (tcp(7)).

#![allow(unsafe_code, reason = "neither socket2 nor rustix exposes this option")]

use std::os::fd::AsRawFd;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::platform::Silence;

/// Returns how long the other machine has been silent, or `None` if the kernel does not tell.
pub fn silence(stream: &TcpStream) -> Option<Silence> {
    // SAFETY: The struct consists of integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;
    let (socket, buffer) = (stream.as_raw_fd(), (&raw mut info).cast());
    // SAFETY: The socket is open, and the kernel writes at most `length` bytes to `info`.
    let status = unsafe {
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut length)
    };
    (status == 0).then(|| Silence {
        duration: Duration::from_millis(info.tcpi_last_ack_recv.into()),
        unanswered: info.tcpi_retransmits.max(info.tcpi_probes),
    })
}
