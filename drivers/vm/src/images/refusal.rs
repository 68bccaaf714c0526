//! Reasons for rejecting an uploaded image.

/// A rejection with a `code` for programs, and a `why` for people that includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub code: &'static str,
    pub why: String,
}

impl Refusal {
    pub fn new(code: &'static str, why: impl Into<String>) -> Self {
        Self { code, why: why.into() }
    }

    pub fn too_large() -> Self {
        let most = scp_model::image::IMAGE_BYTES_MAX >> 40;
        Self::new("image_too_large", format!("the image exceeds {most} TiB, the most that is taken in"))
    }

    /// Builds the rejection of an invalid qcow2 header.
    pub fn header(what: impl std::fmt::Display) -> Self {
        Self::new(
            "image_header_invalid",
            format!("the file says it is qcow2, but {what}; try `qemu-img check FILE`, or download it again"),
        )
    }
}
