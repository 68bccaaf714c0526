//! Input parsing and normalisation, shared by `scpctl`, the API and the readers of `scpd`'s own files.
//!
//! ```text
//! bytes of a file ──text::decode──▶ text ─┬─ text::plain ──▶ keys, addresses, sizes: one value, no invisible characters
//!                                         └─ text::password ▶ one normal form per letter, however it was typed
//! ```
//!
//! # Guarantees
//! - Unambiguous input is accepted, whichever program saved it. Ambiguous input is rejected with both interpretations.
//! - This module does no file or network I/O: the same input gives the same result everywhere.

pub mod address;
pub mod alert;
pub mod quantity;
pub mod recovery_code;
pub mod ssh_key;
pub mod text;
pub mod user_data;
