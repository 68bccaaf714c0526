//! States that [`State`] is `Send` and `Sync`, which it would also be automatically.
//!
//! The compiler derives both by visiting every type that the state contains. It cannot cache the result in a method of an
//! `async_trait`, so it would repeat that thousands of times while it compiles the node.

#![allow(unsafe_code, reason = "only unsafe implementations spare the compiler the derivation")]

use crate::State;

// SAFETY: every field is `Send`, or the check below does not compile.
unsafe impl Send for State {}

// SAFETY: every field is `Sync`, or the check below does not compile.
unsafe impl Sync for State {}

/// Checks the fields once. The pattern is exhaustive, so a new field must be listed.
macro_rules! check_fields {
    ($($field:ident),*) => {
        const _: fn(&State) = |State { $($field),* }| {
            fn is_thread_safe(_: &(impl Send + Sync)) {}
            $(is_thread_safe($field);)*
        };
    };
}

check_fields! {
    index, time, audit_head, audit, level, city, overcommit, settings, nodes, join_tokens, evictions, resources, tenancy,
    compute, storage, apps, residency, operations, backups, keys, derived, requests, events, next_event
}
