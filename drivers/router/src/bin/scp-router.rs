//! The router's process without the rest of `scpd`, for this crate's tests. It is not shipped.

fn main() -> std::io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    scp_router::run(&arguments)
        .unwrap_or_else(|| Err(std::io::Error::other("usage: scp-router router-serve JSON")))
}
