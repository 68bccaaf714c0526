//! Copies the tracked connections of a guest that is migrated. Without them, the new node would take the next packet of a
//! download for an unsolicited one.

use std::net::IpAddr;

use crate::{NetworkError, tools};

/// What `conntrack` lists of the TCP and UDP flows with these addresses, in the calling thread's namespace.
pub(crate) fn list(addresses: &[IpAddr]) -> Result<String, NetworkError> {
    let is_of_guest = |line: &&str| {
        let mut sources =
            line.split(' ').filter_map(|word| word.strip_prefix("src=")?.parse::<IpAddr>().ok());
        sources.any(|source| addresses.contains(&source))
    };
    let all = tools::run("conntrack", &["-L"], "")?;
    Ok(all.lines().filter(is_of_guest).filter_map(insertion).map(|line| line + "\n").collect())
}

/// Inserts what [`list`] has returned on another node.
pub(crate) fn insert(lines: &str) -> Result<(), NetworkError> {
    tools::run("conntrack", &["--load-file", "-"], lines).map(drop)
}

/// The arguments that create an answered flow again, with its translation.
fn insertion(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let values = |key: &str| -> Option<[&str; 2]> {
        words.iter().filter_map(|word| word.strip_prefix(key)).collect::<Vec<_>>().try_into().ok()
    };
    let ([from, reply_from], [to, reply_to]) = (values("src=")?, values("dst=")?);
    let ([from_port, reply_from_port], [to_port, reply_to_port]) = (values("sport=")?, values("dport=")?);
    let (protocol, timeout) = (*words.first()?, words.get(2)?);
    let state = match protocol {
        "tcp" if words.contains(&"ESTABLISHED") => " --state ESTABLISHED",
        "udp" if !words.contains(&"[UNREPLIED]") => "",
        _ => return None,
    };
    let mut line = format!(
        "-A -p {protocol} -s {from} -d {to} --sport {from_port} --dport {to_port} -t {timeout} -u SEEN_REPLY,ASSURED{state}"
    );
    if (reply_to, reply_to_port) != (from, from_port) {
        line.push_str(&format!(" --src-nat {reply_to}:{reply_to_port}"));
    }
    if (reply_from, reply_from_port) != (to, to_port) {
        line.push_str(&format!(" --dst-nat {reply_from}:{reply_from_port}"));
    }
    // A connection that came through another node's floating IP.
    let mark = words.iter().find_map(|word| word.strip_prefix("mark=")).filter(|mark| *mark != "0");
    line.extend(mark.map(|mark| format!(" --mark {mark}")));
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answered_flow_is_inserted_with_its_translation() {
        let download = "tcp      6 431999 ESTABLISHED src=10.0.0.5 dst=192.0.2.1 sport=4000 dport=80 \
                        src=192.0.2.1 dst=10.77.0.200 sport=80 dport=4000 [ASSURED] mark=0 use=1";
        let expected = "-A -p tcp -s 10.0.0.5 -d 192.0.2.1 --sport 4000 --dport 80 -t 431999 -u SEEN_REPLY,ASSURED \
                        --state ESTABLISHED --src-nat 10.77.0.200:4000";
        assert_eq!(insertion(download).as_deref(), Some(expected));
        assert_eq!(insertion(&download.replace("ESTABLISHED", "TIME_WAIT")), None);
    }
}
