//! The audit log's descriptions of changes to identity providers and their users.

use scp_model::tenancy::provider::ChangeLogins;
use scp_state::State;

pub(super) fn verb(change: &ChangeLogins) -> &'static str {
    match change {
        ChangeLogins::SetProvider { .. } => "set a directory of",
        ChangeLogins::RemoveProvider { .. } => "remove a directory of",
        ChangeLogins::Sync { .. } => "synchronise",
        ChangeLogins::Leave { .. } => "disable the leaver",
        ChangeLogins::NameStaff(_) => "give a name for staff-only sites to",
        ChangeLogins::CountFailure { .. } => "try a directory's password in",
        ChangeLogins::ForgetFailures { .. } => "forget failed logins in",
    }
}

pub(super) fn changes(state: &State, change: &ChangeLogins) -> Vec<String> {
    let (name, mut lines) = match change {
        ChangeLogins::SetProvider { name, provider } => (name, state.provider_settings(provider)),
        ChangeLogins::RemoveProvider { name } => (name, Vec::new()),
        ChangeLogins::Sync { account, .. } => (
            &account.provider,
            vec![format!("login={}", account.login), format!("groups={:?}", account.groups)],
        ),
        ChangeLogins::NameStaff(naming) => {
            (&naming.account.provider, vec![format!("name={}", naming.staff_name)])
        }
        ChangeLogins::Leave { .. }
        | ChangeLogins::CountFailure { .. }
        | ChangeLogins::ForgetFailures { .. } => return Vec::new(),
    };

    lines.insert(0, format!("directory={name}"));
    lines
}
