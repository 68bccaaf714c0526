//! What a tenant's program or guest sends to its server.

use scp_host::outbound::Request;

use super::block_on;
use crate::{Parser, Seeds, Target, seeds};

const DNS: &str = "drivers/app/src/supervisor/dns.rs";
const FORWARD: &str = "drivers/host/src/outbound/forward.rs";

pub const TARGET: Target = Target {
    name: "program",
    sources: &["drivers/app/src/supervisor/mail.rs", DNS, FORWARD],
    parsers: &[
        Parser::new("SMTP", |bytes| block_on(scp_app::fuzz::smtp_session(bytes)), smtp_seeds).accepting(2),
        Parser::new("DNS", scp_app::fuzz::dns_query, || seeds::literals(DNS)),
        Parser::new("proxy request", proxy_request, proxy_seeds).accepting(2),
        Parser::new("ARP", scp_network::fuzz::arp, || {
            let sender = [2, 0, 0, 0, 0, 5, 10, 77, 0, 200];
            vec![[&[0, 1, 8, 0, 6, 4, 0, 1][..], &sender, &sender].concat()]
        }),
    ],
};

fn smtp_seeds() -> Seeds {
    let mail = "MAIL FROM:<a@b.test>\r\nRCPT TO:<ana@town.test>\r\nRCPT TO:x\r\nDATA\r\nTo: a\r\n\r\n..b\rc\n.\r\nQUIT\r\n";
    let starts = ["EHLO sendmail\r\nAUTH PLAIN AGEAYg==\r\n", "HELO a\r\nAUTH LOGIN\r\nYQ==\r\nYg==\r\n"];
    starts.map(|start| format!("{start}{mail}").into_bytes()).into()
}

/// Reads a request to the outbound proxy, and does not forward it.
fn proxy_request(bytes: &[u8]) -> bool {
    let mut client = tokio::io::join(bytes, tokio::io::sink());
    let Ok(request) = block_on(Request::read(&mut client)) else { return false };
    assert!(request.host.bytes().all(|byte| byte.is_ascii_graphic()), "{:?}", request.host);
    true
}

fn proxy_seeds() -> Seeds {
    let lines = seeds::text_literals(FORWARD).into_iter();
    let lines = lines.filter(|line| line.starts_with("GET ") || line.starts_with("CONNECT "));
    lines.map(|line| format!("{line} HTTP/1.1\r\nRange: bytes=1-\r\n\r\n").into_bytes()).collect()
}
