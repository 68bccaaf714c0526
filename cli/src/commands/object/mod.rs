//! What commands do alike for objects of every kind: labels, annotations, activation, deletion and the trash.

pub mod activation;
pub mod annotate;
pub mod deletion;
pub mod label;
pub mod rename;
pub mod trash;
