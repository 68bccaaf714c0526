//! An image that a release's build pulls from a registry.
//!
//! The package is one file that names the image, and the build's result is an OCI image layout. Each push uploads a new
//! package, and therefore pulls again; every other release uses the stored result.

/// The file that names the image. In the package it contains `REGISTRY/NAME:TAG`; in the build's result, the
/// same with `@DIGEST`.
pub const REFERENCE_FILE: &str = "image-reference";

/// The variable that holds the registry login, as `USER@REGISTRY`. The credentials are sent only to that registry.
pub const USER_VARIABLE: &str = "SCP_REGISTRY_USER";
pub const PASSWORD_VARIABLE: &str = "SCP_REGISTRY_PASSWORD";
/// The variable with additional CA certificates (PEM) to trust when pulling images, besides the server's and the city's.
pub const CA_VARIABLE: &str = "SCP_REGISTRY_CA";
/// Application variables that are used only to pull images, and are not passed to the application.
pub const VARIABLES: [&str; 3] = [USER_VARIABLE, PASSWORD_VARIABLE, CA_VARIABLE];
