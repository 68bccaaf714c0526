//! Tests of forwarding, against a TLS listener on loopback.

use rustls::{ServerConfig, pki_types::PrivateKeyDer};
use scp_model::{ResourceId, Timestamp, app::order::LogLine};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::{logs::OUTBOX_BYTES_MAX, *};

const HOST: &str = "127.0.0.1";

struct Listener {
    socket: TcpListener,
    acceptor: TlsAcceptor,
    receiver: SyslogReceiver,
}

impl Listener {
    async fn start() -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate =
            rcgen::CertificateParams::new(vec![HOST.to_owned()]).unwrap().self_signed(&key).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(scp_host::crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            )
            .unwrap();

        let socket = TcpListener::bind((HOST, 0)).await.unwrap();
        let receiver = SyslogReceiver {
            host: HOST.into(),
            port: socket.local_addr().unwrap().port(),
            authority: certificate.pem(),
            country: "PT".parse().unwrap(),
            takes_logs: true,
            first_entry: 1,
        };
        Self { socket, acceptor: TlsAcceptor::from(Arc::new(config)), receiver }
    }

    async fn accept(&self) -> io::Result<TlsStream<TcpStream>> {
        self.acceptor.accept(self.socket.accept().await?.0).await
    }

    /// Reads one connection to its end, and splits it into records.
    async fn receive(&self) -> Vec<String> {
        let mut text = String::new();
        self.accept().await.unwrap().read_to_string(&mut text).await.unwrap();

        let mut records = Vec::new();
        let mut rest = text.as_str();
        while let Some((length, after)) = rest.split_once(' ') {
            let (record, after) = after.split_at(length.parse().unwrap());
            records.push(record.to_owned());
            rest = after;
        }
        records
    }
}

fn body_of(record: &str) -> Value {
    serde_json::from_str(record.split_once(" - - - ").unwrap().1).unwrap()
}

#[tokio::test]
async fn a_text_arrives_as_one_record_whatever_it_contains() {
    let listener = Listener::start().await;
    let sender = Sender("n1".into());
    let text = "Αποτυχία\"}\r\n30 <110>1 - n1 scp-audit - - - {}\0\u{85}\u{2028}";
    let mut frames = sender.log(1_800_000_000_000_001, json!({ "text": text }));
    frames += &sender.audit(Timestamp(0), json!({ "index": 7, "what": "ω\n".repeat(30_000) }));

    let (sent, records) = tokio::join!(deliver(&listener.receiver, frames.as_bytes()), listener.receive());
    sent.unwrap();

    assert_eq!(records.len(), 2);
    assert!(records[0].starts_with("<134>1 2027-01-15T08:00:00.000001Z n1 scp-log - - - {"));
    assert!(!records[0].contains(|letter: char| letter.is_control() || letter == '\u{2028}'));
    assert_eq!(body_of(&records[0])["text"], text);

    let long = body_of(&records[1]);
    assert!(records[1].len() < 8000 && long["truncated"] == true && long["index"] == 7);
}

#[tokio::test]
async fn a_receiver_with_another_certificate_gets_nothing() {
    let listener = Listener::start().await;
    let authority = Listener::start().await.receiver.authority;
    let receiver = SyslogReceiver { authority, ..listener.receiver.clone() };

    let (sent, accepted) = tokio::join!(deliver(&receiver, b"1 x"), listener.accept());
    assert!(sent.is_err() && accepted.is_err());
}

#[tokio::test]
async fn a_receiver_that_hangs_up_acknowledges_nothing() {
    let listener = Listener::start().await;
    let hang_up = async {
        let mut stream = listener.accept().await.unwrap();
        stream.shutdown().await.unwrap();
        stream
    };

    let (sent, _stream) = tokio::join!(deliver(&listener.receiver, b"1 x"), hang_up);
    assert!(sent.is_err());
}

#[test]
fn a_full_outbox_drops_only_the_lines_of_the_flood() {
    let line = |text: String| LogLine { time_us: 0, source: "web".into(), release: 0, epoch: 0, text };
    let flood = ResourceId::from_u128(1);
    let quiet = ResourceId::from_u128(2);
    let outbox = Outbox::default();

    outbox.push(quiet, vec![line("once".into())]);
    outbox.push(flood, vec![line("x".repeat(OUTBOX_BYTES_MAX / 100)); 200]);

    let batch = outbox.take();
    assert_eq!(batch.dropped_lines, 101);
    assert_eq!(batch.lines[1], (quiet, line("once".into())));
}
