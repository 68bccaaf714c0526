//! What people and programs send, understood in one place: by `scpctl`, by the API and by `scpd`'s own files.
//!
//! ```text
//! bytes of a file ──text::decode──▶ text ─┬─ text::plain ──▶ keys, addresses, sizes: one value, nothing invisible in it
//!                                         └─ text::password ▶ one form of each letter, however it was typed
//! ```
//!
//! # Guarantees
//! - What has one meaning is taken, whichever program saved it. What has two is refused, with both.
//! - Nothing here reads files or speaks to anybody: the same input gives the same answer everywhere.

pub mod address;
pub mod alert;
pub mod ssh_key;
pub mod text;
pub mod user_data;
