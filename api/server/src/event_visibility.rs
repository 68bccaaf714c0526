//! Access control for events, shared by lists and watches.

use scp_api_core::authorize::{Action, Identity, Scope, authorize};
use scp_model::{Event, Kind, ResourceKey, Subject};
use scp_state::State;

macro_rules! subject_kinds {
    ($($kind:ident = $word:literal, $subject:pat,)*) => {
        /// The kind of object that an event is about.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum SubjectKind { $($kind,)* }

        impl SubjectKind {
            pub const ALL: &'static [Self] = &[$(Self::$kind,)*];

            pub const fn word(self) -> &'static str {
                match self { $(Self::$kind => $word,)* }
            }

            pub const fn of(subject: &Subject) -> Self {
                match subject { $($subject => Self::$kind,)* }
            }
        }
    };
}

subject_kinds! {
    City = "city", Subject::City,
    Node = "node", Subject::Node(_),
    JoinToken = "join_token", Subject::JoinToken(_),
    Department = "department", Subject::Department(_),
    Project = "project", Subject::Project(_),
    User = "user", Subject::User(_),
    Keypair = "keypair", Subject::Keypair(_),
    Flavor = "flavor", Subject::Flavor(_),
    Image = "image", Subject::Image(_),
    Vm = "vm", Subject::Vm(_),
    ExternalNetwork = "external_network", Subject::Resource(ResourceKey { kind: Kind::ExternalNetwork, .. }),
    Network = "network", Subject::Resource(ResourceKey { kind: Kind::Network, .. }),
    Subnet = "subnet", Subject::Resource(ResourceKey { kind: Kind::Subnet, .. }),
    Router = "router", Subject::Resource(ResourceKey { kind: Kind::Router, .. }),
    SecurityGroup = "security_group", Subject::Resource(ResourceKey { kind: Kind::SecurityGroup, .. }),
    Port = "port", Subject::Resource(ResourceKey { kind: Kind::Port, .. }),
    FloatingIp = "floating_ip", Subject::Resource(ResourceKey { kind: Kind::FloatingIp, .. }),
    Volume = "volume", Subject::Resource(ResourceKey { kind: Kind::Volume, .. }),
    Database = "database", Subject::Resource(ResourceKey { kind: Kind::Database, .. }),
    Treaty = "treaty", Subject::Resource(ResourceKey { kind: Kind::Treaty, .. }),
    Alert = "alert", Subject::Resource(ResourceKey { kind: Kind::Alert, .. }),
    BackupSchedule = "backup_schedule", Subject::Resource(ResourceKey { kind: Kind::BackupSchedule, .. }),
    ApiToken = "api_token", Subject::ApiToken(_),
    App = "app", Subject::Resource(ResourceKey { kind: Kind::App, .. }),
    LoadBalancer = "load_balancer", Subject::Resource(ResourceKey { kind: Kind::LoadBalancer, .. }),
    Certificate = "certificate", Subject::Resource(ResourceKey { kind: Kind::Certificate, .. }),
    AppSettings = "app_settings", Subject::Resource(ResourceKey { kind: Kind::AppSettings, .. }),
    ServerGroup = "server_group", Subject::Resource(ResourceKey { kind: Kind::ServerGroup, .. }),
    IscsiExport = "iscsi_export", Subject::Resource(ResourceKey { kind: Kind::IscsiExport, .. }),
}

impl SubjectKind {
    pub(crate) fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.word() == word)
    }
}

/// Whether the caller may see an event. A project's events need read access to that project, and other events
/// need a city role. Users also see events about their own account.
pub(crate) fn visible(identity: &Identity, event: &Event) -> bool {
    match (event.project, event.subject) {
        (Some(project), _) => authorize(identity, Action::EventRead, Scope::Project(project)).is_ok(),
        (None, Subject::User(user)) if identity.user() == Some(user) => true,
        // The names of API tokens are private, so their events need the permission to read all users.
        (None, Subject::ApiToken(_)) => authorize(identity, Action::UserRead, Scope::City).is_ok(),
        (None, _) => authorize(identity, Action::CityEventRead, Scope::City).is_ok(),
    }
}

/// Returns the sequence number of the oldest retained event, or of the next event if none is retained.
pub(crate) fn oldest(state: &State) -> u64 {
    state.next_event - state.events.len() as u64
}

/// Whether a watch can start at sequence number `next` without missing events. A number beyond the next
/// event's is rejected too: it comes from another city, or from before this city was rebuilt.
pub(crate) fn is_kept(state: &State, next: u64) -> bool {
    (oldest(state)..=state.next_event).contains(&next)
}

#[cfg(test)]
mod tests {
    use scp_model::{KeypairId, NodeId, VmId};

    use super::*;

    #[test]
    fn kinds_have_the_words_of_their_subjects() {
        let subjects = [
            Subject::City,
            Subject::Node(NodeId(1)),
            Subject::Keypair(KeypairId::from_u128(1)),
            Subject::Vm(VmId::from_u128(1)),
        ];

        for subject in subjects {
            assert_eq!(SubjectKind::of(&subject).word(), subject.kind());
        }

        for kind in SubjectKind::ALL {
            assert_eq!(SubjectKind::from_word(kind.word()), Some(*kind));
        }
        assert_eq!(SubjectKind::from_word("ghost"), None);
    }
}
