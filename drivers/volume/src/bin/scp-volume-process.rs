//! A head, a gateway or a replica's process without the rest of `scpd`, for this crate's tests. It is not installed.

use std::io;

use scp_volume::gate;

struct NoServices;

#[async_trait::async_trait]
impl gate::Others for NoServices {
    async fn open(&self, _: &str) -> io::Result<Box<dyn gate::Stream>> {
        Err(io::Error::other("this gateway serves only volumes"))
    }
}

fn main() -> io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    scp_volume::run(&arguments, |_| Box::new(NoServices))
        .unwrap_or_else(|| Err(io::Error::other("the arguments name no process of a volume")))
}
