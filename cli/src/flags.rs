//! The flags with which systemd starts `scpd`, and the command that changes some of them.

use scp_client::shell::quoted;

pub const FILE: &str = "/etc/default/scpd";

/// Returns the command that restarts `scpd` with these options. It preserves the other flags, because without
/// its `--data-dir` the daemon would not find the city's data.
pub fn restart_with(options: &[(&str, &str)]) -> String {
    let flags = changed(&std::fs::read_to_string(FILE).unwrap_or_default(), options);
    let line = quoted(&format!("SCPD_FLAGS={flags}"));
    format!("echo {line} > {FILE} && systemctl restart scpd")
}

fn changed(file: &str, options: &[(&str, &str)]) -> String {
    let line =
        file.lines().rev().find_map(|line| line.trim().strip_prefix("SCPD_FLAGS=")).unwrap_or_default();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| line.strip_prefix(quote)?.strip_suffix(quote));

    let mut is_replaced = false;
    let mut flags = Vec::new();
    for word in unquoted.unwrap_or(line).split_whitespace() {
        if word.starts_with("--") {
            is_replaced = options.iter().any(|(option, _)| word.split('=').next() == Some(option));
        }
        if !is_replaced {
            flags.push(word);
        }
    }

    flags.extend(options.iter().flat_map(|(option, value)| [option, value]));
    flags.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_are_not_changed_stay() {
        for (file, flags) in [
            ("", "--listen ::2"),
            ("#SCPD_FLAGS=--zone cellar", "--listen ::2"),
            ("SCPD_FLAGS=--listen ::1 --data-dir /x", "--data-dir /x --listen ::2"),
            ("SCPD_FLAGS=--zone a\nSCPD_FLAGS=\"--listen=::1 --log-json\"\n", "--log-json --listen ::2"),
        ] {
            assert_eq!(changed(file, &[("--listen", "::2")]), flags);
        }
    }
}
