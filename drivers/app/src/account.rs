//! The user that an image names, as the image's own `/etc/passwd` and `/etc/group` define it.

use std::io;

use scp_sandbox::{IDS, User};

use crate::tree::Tree;

/// The highest id that a share can store.
const NOBODY: u32 = IDS - 2;

/// Maps ids beyond the sandbox's range to `nobody`, for both files and processes.
pub(crate) fn sandbox_id(id: u64) -> u32 {
    id.min(NOBODY.into()) as u32
}

pub(crate) struct Account {
    pub(crate) user: User,
    /// The variables `USER` and `HOME`, if the image defines this user.
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl Account {
    /// Looks up the image's user. `stated` is `USER` or `USER:GROUP`, by name or by number, or empty for
    /// root.
    pub(crate) fn find(root: &Tree, stated: &str) -> io::Result<Self> {
        let [passwd, group] = ["etc/passwd", "etc/group"].map(|path| root.read(path).unwrap_or_default());
        Self::parse(stated, &passwd, &group)
    }

    pub(crate) fn parse(stated: &str, passwd: &str, group: &str) -> io::Result<Self> {
        let (name, group_name) = stated.split_once(':').unwrap_or((stated, ""));
        let name = if name.is_empty() { "0" } else { name };
        let users = rows(passwd, 6);
        let groups = rows(group, 4);
        let row = users.iter().find(|row| row[0] == name || row[2] == name);
        let id = |text: &str| text.parse().ok().map(sandbox_id);

        let unknown = |file: &str| {
            io::Error::other(format!(
                "the image's USER {stated:?} is not in its /etc/{file}; correct the image"
            ))
        };

        let number = |name: &str| if name == "root" { Some(0) } else { id(name) };
        let uid = row.map_or(number(name), |row| id(row[2])).ok_or_else(|| unknown("passwd"))?;
        let user = if group_name.is_empty() {
            let is_member = |group: &&Vec<&str>| {
                row.is_some_and(|row| group[3].split(',').any(|member| member == row[0]))
            };
            let groups = groups.iter().filter(is_member).filter_map(|group| id(group[2])).collect();
            User { uid, gid: row.and_then(|row| id(row[3])).unwrap_or(0), groups }
        } else {
            let gid = groups
                .iter()
                .find(|group| group[0] == group_name)
                .map_or(number(group_name), |group| id(group[2]));
            User { uid, gid: gid.ok_or_else(|| unknown("group"))?, groups: Vec::new() }
        };

        let variables = row.into_iter().flat_map(|row| [("USER", row[0].into()), ("HOME", row[5].into())]);
        Ok(Self { user, variables: variables.collect() })
    }
}

fn rows(text: &str, fields_min: usize) -> Vec<Vec<&str>> {
    text.lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .filter(|row| row.len() >= fields_min)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_name_or_number() {
        let (passwd, group) = ("clerk:x:999:998::/srv:/bin/sh\nshort:x", "staff:x:50:ana,clerk\nmail:x:8:");
        let found = |stated| {
            let user = Account::parse(stated, passwd, group).ok()?.user;
            Some((user.uid, user.gid, user.groups))
        };

        let rows = [
            ("", Some((0, 0, vec![]))),
            ("root:root", Some((0, 0, vec![]))),
            ("clerk", Some((999, 998, vec![50]))),
            ("999", Some((999, 998, vec![50]))),
            ("clerk:mail", Some((999, 8, vec![]))),
            ("1001", Some((1001, 0, vec![]))),
            ("1000680000:7", Some((NOBODY, 7, vec![]))),
            ("short", None),
            ("clerk:absent", None),
        ];

        for (stated, expected) in rows {
            assert_eq!(found(stated), expected, "{stated}");
        }
    }
}
