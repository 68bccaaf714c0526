//! What commands do alike for objects of every kind: labels, annotations, deletion and the trash.

pub mod annotate;
pub mod deletion;
pub mod label;
pub mod trash;
