//! Converts a state machine rejection to an API problem. The match is exhaustive: a new rejection does not compile until it
//! has a remedy.

use scp_model::{
    Rejection, Subject, Text,
    compliance::{
        approval::{ApprovalNeed, Guarded},
        outside::CopyPlace,
    },
    message::Message,
    rejection::{QuotaResource, RejectionKind},
};

use super::{Code, noun};
use crate::{texts, v1::Problem};

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let detail = Text::of(&rejection);
        match rejection {
            Rejection::NotInitialised => Problem::new(Code::NotInitialised, detail)
                .remedy("Create a city on this server (scpctl init --city NAME --country CC) or join one (scpctl join ADDRESS TOKEN)."),
            Rejection::AlreadyInitialised => Problem::new(Code::AlreadyInitialised, detail).remedy(
                "More servers join it: scpctl token create, then scpctl join ADDRESS TOKEN on the new one.",
            ),
            Rejection::NotFound { subject } => Problem::not_found(subject.kind(), &subject.id()),
            Rejection::NameTaken { kind, name } => Problem::new(Code::NameTaken, detail)
                .remedy(name_taken_remedy(&kind, &name)),
            Rejection::IdTaken { .. } => {
                Problem::new(Code::IdTaken, detail).remedy("Leave the id out, or send another one.")
            }
            Rejection::QuotaExceeded { resource, used, asked, .. } => {
                let command = quota_command("PROJECT", resource, used.saturating_add(asked));
                Problem::new(Code::QuotaExceeded, detail)
                    .remedy(scp_model::texts::delete_something_or_ask_administrator(&command))
            }
            Rejection::InUse { subject, .. } => Problem::new(Code::InUse, detail).remedy(in_use_remedy(&subject)),
            Rejection::Invalid { field, why } => Problem::invalid_field(&field, why),
            Rejection::StalePlan { why } => stale(detail, why),
            Rejection::StaleEpoch { .. } => {
                Problem::new(Code::Stale, detail).remedy("Nothing: the newer placement goes on.")
            }
            Rejection::WrongState { subject, .. } => Problem::new(Code::WrongState, detail)
                .remedy(scp_model::texts::see_status().colon(&show_command(subject.kind(), &subject.id()))),
            Rejection::TokenUnknown | Rejection::TokenExpired | Rejection::TokenUsed => {
                Problem::new(Code::JoinTokenRefused, detail)
                    .remedy("Make a new one on a node of the city: scpctl token create")
            }
            Rejection::ProtocolTooFar { node, city } => {
                Problem::new(Code::ProtocolTooFar, detail).remedy(where_to_install(node < city))
            }
            Rejection::BrakeEngaged { .. } => Problem::new(Code::BrakeEngaged, detail)
                .remedy("Check the network between the nodes first: scpctl status"),
            Rejection::Forbidden { why } => Problem::new(Code::Forbidden, detail).reason(why),
            Rejection::LimitReached { .. } => limit_reached(detail),
            Rejection::DataForbidden { .. } => Problem::new(Code::DataForbidden, detail).remedy(
                texts::see_project_policy_which_administrator().colon(&"scpctl project policy PROJECT"),
            ),
            Rejection::DataMisplaced { first, .. } => misplaced(detail, &first),
            Rejection::DiskNeeded { volume, is_faulty, .. } => {
                let first = if is_faulty {
                    "Bring the disk back."
                } else {
                    "Add a server, or a disk to another one: scpctl storage list."
                };
                Problem::new(Code::InUse, detail)
                    .remedy(format!("{first} Or, if it may be lost, delete the volume with all its data: scpctl volume delete {volume}"))
            }
            Rejection::Changed { .. } => Problem::new(Code::Changed, detail)
                .reason("the request has an If-Match, and what is there has another ETag")
                .remedy("Read it again. If the change still fits, send it with the new ETag."),
            Rejection::KeyReused => Problem::new(Code::KeyReused, detail)
                .reason("a key names one request: nothing was changed by this one")
                .remedy("Send a new Idempotency-Key with each new request."),
            Rejection::Protected { subject } => Problem::new(Code::WrongState, detail)
                .remedy(texts::if_to_be_deleted_remove(&unprotect_command(&subject))),
            Rejection::ApprovalNeeded { need } => unapproved(detail, &need),
            Rejection::Coded { kind, message } => coded(detail, kind, &message),
            Rejection::NoRoom { .. } => Problem::new(Code::NoRoom, detail).remedy(
                texts::choose_smaller_size_or_see().colon(&"scpctl node list; scpctl storage list"),
            ),
        }
    }
}

fn coded(detail: Text, kind: RejectionKind, message: &Message) -> Problem {
    let problem = match kind {
        RejectionKind::Invalid { field } => Problem::invalid_field(&field, message),
        RejectionKind::StalePlan => stale(detail, message),
        RejectionKind::LimitReached => limit_reached(detail),
    };
    Problem { messages: vec![message.into()], ..problem }
}

fn stale(detail: Text, why: impl Into<Text>) -> Problem {
    Problem::new(Code::Stale, detail).reason(why).remedy(scp_model::texts::repeat().period())
}

fn limit_reached(detail: Text) -> Problem {
    Problem::new(Code::LimitReached, detail).remedy(texts::delete_what_no_longer_needed().period())
}

fn unapproved(detail: Text, need: &ApprovalNeed) -> Problem {
    let remedy = match need.project {
        Some(project) if need.action == Guarded::Access => {
            texts::request_access().colon(&format!("scpctl approval request {project}"))
        }
        _ => "Repeat it with scpctl, which opens a request. See the open ones: scpctl approval list".into(),
    };

    let messages = need.messages.iter().map(Into::into).collect();
    Problem { messages, ..Problem::new(Code::ApprovalNeeded, detail).remedy(remedy) }
}

fn misplaced(detail: Text, places: &str) -> Problem {
    let remedy = if places.contains(CopyPlace::TRANSFERRED) {
        "Have that city erase it, then: scpctl where --confirm-erased NUMBER. With --move the policy waits for that."
    } else if places.contains(CopyPlace::COPIED) {
        "Keep that project's policy as strict as the owner's. Or erase its copies, then: scpctl where --confirm-erased NUMBER"
    } else {
        "Repeat it with --move, and the data is moved first."
    };
    Problem::new(Code::DataForbidden, detail).remedy(remedy)
}

fn unprotect_command(subject: &Subject) -> String {
    match subject {
        Subject::Image(id) => format!("scpctl image set {id} --protected=false"),
        _ => ["scpctl", &noun(subject.kind()), "unprotect", &subject.id()].join(" "),
    }
}

fn where_to_install(node_is_older: bool) -> String {
    let server =
        if node_is_older { "new server, which is older" } else { "city first: the new server is newer" };
    format!("Install the city's release on the {server}.")
}

/// The command with which an administrator raises a project's quota to `amount`.
pub fn quota_command(project: &str, resource: QuotaResource, amount: u64) -> String {
    let option = match resource {
        QuotaResource::Vms => format!("--vms {amount}"),
        QuotaResource::Vcpus => format!("--vcpus {amount}"),
        QuotaResource::MemoryMib => format!("--memory {amount}MiB"),
        QuotaResource::DiskMib => format!("--disk {amount}MiB"),
        QuotaResource::Images => format!("--images {amount}"),
        QuotaResource::Keypairs => format!("--keypairs {amount}"),
        QuotaResource::Of(kind) => format!("--limit {}={amount}", kind.word().replace('_', "-")),
    };
    ["scpctl", "project", "quota", project, &option].join(" ")
}

/// The command that shows an object. Tokens and the city have no `show` of their own.
fn show_command(kind: &str, name: &str) -> String {
    match kind {
        "city" => "scpctl status".to_owned(),
        "join_token" | "api_token" | "API token" => "scpctl token list".to_owned(),
        "department" => "scpctl department list".to_owned(),
        "app_settings" | "app settings" => "scpctl app settings".to_owned(),
        "treaty" | "alert" => format!("scpctl {} list", noun(kind)),
        kind => format!("scpctl {} show {name}", noun(kind)),
    }
}

fn name_taken_remedy(kind: &str, name: &str) -> Text {
    match kind {
        // Suggest no `show` command for a snapshot, because that command also needs the VM's name.
        "snapshot" => texts::choose_another_name().period(),
        kind => texts::choose_another_name_or_see(&show_command(kind, name)),
    }
}

/// Returns the remedy for an object that cannot be deleted because it is in use.
fn in_use_remedy(subject: &Subject) -> Text {
    let id = subject.id();
    match subject {
        Subject::City => "Nothing: the city stays.".into(),
        Subject::Node(_) => texts::see_what_still_there().colon(&format!("scpctl node show {id}")),
        Subject::Department(_) => texts::delete_projects_first().colon(&"scpctl project list"),
        Subject::Project(_) => texts::delete_vms_images_keypairs_first().period(),
        Subject::Image(_) => {
            texts::delete_vms_volumes_created_from().colon(&"scpctl vm list; scpctl volume list")
        }
        Subject::User(_) => texts::give_another_user_role_first().colon(&"scpctl user list"),
        Subject::Resource(key) => texts::delete_what_uses_first_or(&show_command(key.kind.word(), &id)),
        Subject::JoinToken(_)
        | Subject::ApiToken(_)
        | Subject::Keypair(_)
        | Subject::Flavor(_)
        | Subject::Vm(_) => texts::delete_what_uses_first(&show_command(subject.kind(), &id)),
    }
}

#[cfg(test)]
mod tests {
    use scp_model::{VmId, message};

    use super::*;

    fn rejections() -> Vec<(Rejection, u16)> {
        let subject = Subject::Vm(VmId::from_u128(1));
        vec![
            (Rejection::NotInitialised, 409),
            (Rejection::AlreadyInitialised, 409),
            (Rejection::NotFound { subject }, 404),
            (Rejection::NameTaken { kind: "vm".into(), name: "web".into() }, 409),
            (Rejection::IdTaken { subject }, 409),
            (Rejection::QuotaExceeded { resource: QuotaResource::Vms, limit: 1, used: 1, asked: 1 }, 409),
            (Rejection::InUse { subject, by: "vm x".into() }, 409),
            (Rejection::Invalid { field: "name".into(), why: "is bad".into() }, 422),
            (Rejection::StalePlan { why: "moved".into() }, 409),
            (Rejection::StaleEpoch { got: 1, granted: 2 }, 409),
            (Rejection::WrongState { subject, state: "deleting".into() }, 409),
            (Rejection::TokenUnknown, 409),
            (Rejection::TokenExpired, 409),
            (Rejection::TokenUsed, 409),
            (Rejection::ProtocolTooFar { node: 1, city: 3 }, 409),
            (Rejection::BrakeEngaged { silent: 3, nodes: 4 }, 409),
            (Rejection::Forbidden { why: "last admin".into() }, 403),
            (Rejection::LimitReached { what: "users".into(), limit: 9 }, 409),
            (
                Rejection::DiskNeeded {
                    disk: "ata-1".into(),
                    volume: "web".parse().expect("a name"),
                    is_faulty: true,
                },
                409,
            ),
            (Rejection::DataMisplaced { count: 1, first: "vm web on b".into() }, 409),
            (Rejection::Changed { subject }, 412),
            (Rejection::Protected { subject }, 409),
            (Rejection::NoRoom { what: "vm web".into(), why: "n1 is down".into() }, 409),
        ]
    }

    #[test]
    fn a_coded_rejection_is_the_same_problem_with_its_message() {
        let (message, why) = (message::too_many_packages(9), "packages: at most 9");
        for (coded, prose) in [
            (message.clone().invalid("to"), Rejection::Invalid { field: "to".into(), why: why.into() }),
            (message.clone().stale(), Rejection::StalePlan { why: why.into() }),
            (message.clone().limit_reached(), Rejection::LimitReached { what: "packages".into(), limit: 9 }),
        ] {
            assert_eq!(coded.to_string(), prose.to_string());
            let messages = vec![(&message).into()];
            assert_eq!(Problem::from(coded), Problem { messages, ..Problem::from(prose) });
        }
    }

    #[test]
    fn every_rejection_has_its_status_and_tells_what_happened() {
        for (rejection, status) in rejections() {
            let problem = Problem::from(rejection.clone());
            assert_eq!(problem.status, status, "{rejection:?}");
            assert!(!problem.detail.is_empty(), "{rejection:?}");
            assert_eq!(problem.type_uri, format!("/errors/{}", problem.code));
        }
    }
}
