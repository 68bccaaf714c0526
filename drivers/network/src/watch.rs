//! Receives the kernel's change notifications for a network namespace, so that unchanged state is not read again.
//!
//! Notifications cover links, addresses, routes, neighbours, forwarding entries and rules, but not `sysctl` or processes.

use std::{io, os::fd::OwnedFd};

use rustix::{
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SocketFlags, SocketType, bind,
        netlink::{self, SocketAddrNetlink},
        recv, socket_with,
    },
};

/// The netlink groups (RTMGRP_…) for links, neighbours and forwarding entries; IPv4 addresses, routes and
/// rules; and IPv6 addresses and routes.
const ROUTE_GROUPS: u32 = 0x1 | 0x4 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400;
/// NFNLGRP_NFTABLES is the seventh group.
const FILTER_GROUPS: u32 = 1 << 6;

/// Size of a message's header; the next constant is the offset of the type within it.
const HEADER: usize = 16;
const TYPE: usize = 4;
const NEW_NEIGHBOUR: u16 = 28;
/// Offset of a neighbour's state after the header.
const STATE: usize = 8;
/// Transient neighbour states (NUD_INCOMPLETE to NUD_PROBE).
const PASSING: u16 = 0x1f;

#[derive(Debug)]
pub(crate) struct Watch {
    links: OwnedFd,
    rules: OwnedFd,
}

/// The changes since the last query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct News {
    /// Whether links, or anything attached to them, have changed.
    pub(crate) links: bool,
    pub(crate) rules: bool,
}

impl Watch {
    /// Starts watching the calling thread's network namespace.
    pub(crate) fn begin() -> io::Result<Self> {
        let socket = |protocol, groups| {
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
            bind(&socket, &SocketAddrNetlink::new(0, groups))?;
            Ok::<_, io::Error>(socket)
        };

        // NETLINK_ROUTE is protocol 0, so it is requested as `None`.
        Ok(Self {
            links: socket(None, ROUTE_GROUPS)?,
            rules: socket(Some(netlink::NETFILTER), FILTER_GROUPS)?,
        })
    }

    pub(crate) fn news(&self) -> News {
        News { links: has_news(&self.links), rules: has_news(&self.rules) }
    }
}

fn has_news(socket: &OwnedFd) -> bool {
    let mut is_new = false;
    let mut buffer = vec![0; 64 << 10];
    loop {
        match recv(socket, &mut buffer[..], RecvFlags::empty()) {
            Ok((_, length)) => is_new |= matters(&buffer[..length.min(buffer.len())]),
            Err(Errno::AGAIN) => return is_new,
            Err(Errno::INTR) => {}
            // The socket's buffer overflowed, so events were lost.
            Err(_) => is_new = true,
        }
    }
}

/// Whether the messages contain more than routine neighbour resolution.
fn matters(mut messages: &[u8]) -> bool {
    while messages.len() >= HEADER {
        let word = |at: usize| u16::from_ne_bytes([messages[at], messages[at + 1]]);
        let length = u32::from_ne_bytes([messages[0], messages[1], messages[2], messages[3]]);
        let length = usize::try_from(length).unwrap_or(usize::MAX / 2);

        let is_passing = word(TYPE) == NEW_NEIGHBOUR
            && messages.len() > HEADER + STATE + 1
            && word(HEADER + STATE) & !PASSING == 0;
        if !is_passing {
            return true;
        }

        // Netlink messages are aligned to four bytes.
        messages = messages.get(length.next_multiple_of(4).max(HEADER)..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds a netlink message about a neighbour in this state.
    fn neighbour(state: u16) -> Vec<u8> {
        let mut message = vec![0; 28];
        message[..4].copy_from_slice(&28u32.to_ne_bytes());
        message[TYPE..TYPE + 2].copy_from_slice(&NEW_NEIGHBOUR.to_ne_bytes());
        message[HEADER + STATE..HEADER + STATE + 2].copy_from_slice(&state.to_ne_bytes());
        message
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = matters(&bytes);
            let _ = matters(&[&neighbour(0x04)[..], &bytes].concat());
        }
    }

    #[test]
    fn a_neighbour_that_was_asked_and_answered_is_no_news() {
        let (stale, permanent) = (neighbour(0x04), neighbour(0x80));
        assert!(!matters(&stale) && !matters(&[&stale[..], &stale].concat()));
        assert!(matters(&permanent) && matters(&[stale, permanent].concat()));
        assert!(!matters(&[]) && matters(&[0; 16]));
    }
}
