//! What other servers send, including those that have not joined yet.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use scp_mesh::{
    certificate::Certificate,
    fuzz::VERSION,
    join::{JoinReply, JoinRequest},
};
use scp_model::{JoinTokenId, NodeId, Proposal};

use super::{
    partner::{NOW, OURS},
    payload,
    stored::{frames, golden_files},
};
use crate::{Parser, Seeds, Target, city::profile};

pub const TARGET: Target = Target {
    name: "peer",
    sources: &["mesh/src/certificate.rs"],
    parsers: &[
        Parser::new("frame", frame, || vec![framed(&(7_u64, "text", vec![Some(true), None]))]),
        Parser::new("stream", scp_mesh::fuzz::stream, stream_seeds).accepting(3),
        Parser::new("gossip", scp_mesh::fuzz::gossip, gossip_seeds).accepting(4),
        Parser::new("Raft", scp_raft::fuzz::message, scp_raft::fuzz::message_seeds).accepting(4),
        Parser::new("proposal", proposal, proposal_seeds).accepting(100),
        Parser::new("join", join, || {
            let request = JoinRequest {
                token: JoinTokenId::from_u128(1),
                secret: [2; 16],
                profile: profile("n2"),
                clock: NOW,
            };
            vec![payload(&request)]
        }),
        Parser::new(
            "certificate",
            |bytes| Certificate::parse(bytes).is_ok(),
            || vec![OURS.identity.chain()[0].to_vec(), OURS.identity.authority_der().to_vec()],
        ),
    ],
};

fn framed(value: &impl serde::Serialize) -> Vec<u8> {
    scp_codec::encode(VERSION, value).expect("the value is small")
}

/// The result is an error or exactly one frame, never above the limit.
fn frame(bytes: &[u8]) -> bool {
    const LIMIT: usize = 1 << 16;
    drop(scp_codec::from_payload::<(u64, String, Vec<Option<bool>>)>(bytes));
    let Ok((version, payload, rest)) = scp_codec::unframe(bytes, LIMIT) else { return false };

    assert!(payload.len() <= LIMIT);
    let again = scp_codec::frame(version, payload).expect("what was read can be written");
    assert_eq!(again, &bytes[..bytes.len() - rest.len()]);
    true
}

/// A request, a response and a hello.
fn stream_seeds() -> Seeds {
    let request = [vec![1, 0, 100, 0, 0, 0], framed(&"request")].concat();
    vec![request, [vec![0], framed(&"response")].concat(), framed(&(scp_model::PROTOCOL, NOW, false))]
}

/// News, an ambassador's word, and the start of an exchange in plain and in compressed form.
fn gossip_seeds() -> Seeds {
    let version = (1_u64, 7_u64);
    let facts = BTreeMap::from([("load", "3")]);
    let news =
        [&[4, 254, 0, 0, 0, 0, 0, 0, 0, 0][..], &payload(&(0_u32, NodeId(1), version, &facts))].concat();
    let word = BASE64.encode(&payload(&(true, version, &facts)));

    let city_wide = [4, 255, 0, 0, 0, 0, 0, 0, 0, 0];
    let start = b"\x53\xb0\0\0\0\0\x04\0city";
    let plain = [&city_wide[..], &[0], start].concat();
    let packed = [&city_wide[..], &[1], &super::archives::zstd(start)].concat();
    vec![news, word.into_bytes(), plain, packed]
}

fn proposal(bytes: &[u8]) -> bool {
    let Ok(proposal) = scp_codec::from_payload::<Proposal>(bytes) else { return false };
    assert_eq!(scp_codec::from_payload::<Proposal>(&payload(&proposal)), Ok(proposal));
    true
}

/// The entries of the golden logs, which have every command.
fn proposal_seeds() -> Seeds {
    let entries = golden_files("log-v").into_iter().flat_map(|log| frames(&log));
    let proposals = entries.filter_map(|(_, entry)| scp_codec::from_payload::<(u64, Proposal)>(&entry).ok());
    proposals.map(|(_, proposal)| payload(&proposal)).collect()
}

fn join(bytes: &[u8]) -> bool {
    drop(scp_codec::from_payload::<JoinReply>(bytes));
    scp_codec::from_payload::<JoinRequest>(bytes).map(|request| payload(&request)).is_ok()
}
