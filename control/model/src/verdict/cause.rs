//! Why a service does not work, and the next step.

use std::net::SocketAddr;

use super::{
    DatabaseRefusal, ServiceKind, ServiceState,
    traffic::{Failing, Fault, Slowness},
};
use crate::{Name, Text, message, texts};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// A check has failed or has no result, in the words of the server that ran it.
    Check(String),
    ServerDown(String),
    /// This server runs a release without probes.
    OldRelease(String),
    /// The application has no healthy instance, with the reason if one is known.
    NoInstance(Option<String>),
    NoMember,
    DatabaseRefuses(DatabaseRefusal),
    ShareFull {
        volume_mib: u64,
    },
    NoInode {
        volume_mib: u64,
    },
    /// The server `from` cannot connect to a published address.
    PortBlocked {
        address: SocketAddr,
        from: String,
    },
    /// The router on this server cannot connect to the service.
    RouterCutOff(String),
    CertificateExpired {
        host: String,
    },
    /// The certificate is for other names, or is not valid yet.
    CertificateUnfit {
        host: String,
    },
    DirectoryUnavailable(Name),
    NoDirectory,
    Maintenance,
    Requests(Failing),
    /// Most inner pages are missing or empty, although the live release has served them.
    PagesLost(Failing),
    Dependency {
        kind: ServiceKind,
        id: String,
        name: Name,
        cause: Box<Cause>,
    },
    /// A planned change, and what it has interrupted.
    Planned(Planned, Box<Cause>),
}

/// What has changed for the visitors of a service that works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Concern {
    /// The live release lacks most of the inner pages that visitors request, and an earlier one had them.
    PagesRemoved(Failing),
    /// Most of the images, styles and scripts that readers request are gone.
    AssetsMissing(Failing),
    Slow(Slowness),
}

impl Concern {
    pub fn english(&self) -> String {
        match self {
            Self::PagesRemoved(failing) => message::pages_removed(failing_requests(failing)).english(),
            Self::AssetsMissing(failing) => message::assets_missing(failing_requests(failing)).english(),
            Self::Slow(Slowness { slow, requests }) => message::pages_slow(slow, requests).english(),
        }
    }

    pub const fn step(&self) -> Step {
        match self {
            Self::PagesRemoved(_) | Self::AssetsMissing(_) => Step::FindPages,
            Self::Slow(_) => Step::Inspect,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planned {
    Creation,
    Start,
    Restore,
    Update,
    Move,
}

impl Planned {
    pub(super) const fn state(self) -> ServiceState {
        match self {
            Self::Creation | Self::Start => ServiceState::Starting,
            Self::Restore | Self::Update | Self::Move => ServiceState::Paused,
        }
    }
}

/// What somebody should do about a cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Wait,
    /// Look at the service's log, members or replicas.
    Inspect,
    /// Look for lost files or rewrite rules.
    FindPages,
    ExplainInstances,
    StartServer(String),
    FinishUpgrade,
    Enlarge {
        to_mib: u64,
    },
    /// End this refusal.
    AdmitClients(DatabaseRefusal),
    OpenPort(u16),
    CheckNetwork(String),
    ReplaceCertificate {
        host: String,
    },
    TestDirectory(Name),
    AddDirectory,
    EndMaintenance,
    /// The step concerns a dependency.
    Of {
        kind: ServiceKind,
        id: String,
        step: Box<Step>,
    },
}

impl Cause {
    /// The cause's name in the API.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Check(_) => "check",
            Self::ServerDown(_) => "server_down",
            Self::OldRelease(_) => "old_release",
            Self::NoInstance(_) => "no_instance",
            Self::NoMember => "no_member",
            Self::DatabaseRefuses(_) => "database_refuses",
            Self::ShareFull { .. } | Self::NoInode { .. } => "share_full",
            Self::PortBlocked { .. } => "port_blocked",
            Self::RouterCutOff(_) => "router_cut_off",
            Self::CertificateExpired { .. } => "certificate_expired",
            Self::CertificateUnfit { .. } => "certificate_unfit",
            Self::DirectoryUnavailable(_) | Self::NoDirectory => "directory_unavailable",
            Self::Maintenance => "maintenance",
            Self::Requests(_) => "failing_requests",
            Self::PagesLost(_) => "missing_pages",
            Self::Dependency { .. } => "dependency",
            Self::Planned(..) => "planned",
        }
    }

    pub fn step(&self) -> Step {
        match self {
            Self::Check(_) | Self::NoMember | Self::Requests(_) => Step::Inspect,
            Self::PagesLost(_) => Step::FindPages,
            Self::ServerDown(server) => Step::StartServer(server.clone()),
            Self::DatabaseRefuses(refusal) => Step::AdmitClients(refusal.clone()),
            Self::OldRelease(_) => Step::FinishUpgrade,
            Self::NoInstance(_) => Step::ExplainInstances,
            Self::ShareFull { volume_mib } | Self::NoInode { volume_mib } => {
                Step::Enlarge { to_mib: 2 * volume_mib }
            }
            Self::PortBlocked { address, .. } => Step::OpenPort(address.port()),
            Self::RouterCutOff(server) => Step::CheckNetwork(server.clone()),
            Self::CertificateExpired { host } | Self::CertificateUnfit { host } => {
                Step::ReplaceCertificate { host: host.clone() }
            }
            Self::DirectoryUnavailable(name) => Step::TestDirectory(name.clone()),
            Self::NoDirectory => Step::AddDirectory,
            Self::Maintenance => Step::EndMaintenance,
            Self::Dependency { kind, id, cause, .. } => {
                Step::Of { kind: *kind, id: id.clone(), step: Box::new(cause.step()) }
            }
            Self::Planned(..) => Step::Wait,
        }
    }

    /// What has failed, in a form that is equal for all services with this cause. `service` is the id of one of them.
    pub fn origin(&self, service: &str) -> String {
        match self {
            Self::ServerDown(server) | Self::RouterCutOff(server) => format!("node:{server}"),
            Self::PortBlocked { address, .. } => format!("port:{}", address.port()),
            Self::DirectoryUnavailable(name) => format!("directory:{name}"),
            Self::Dependency { id, cause, .. } => cause.origin(id),
            _ => service.to_owned(),
        }
    }

    /// Whether the service is unchecked only because an upgrade has not reached its server.
    pub fn is_old_release(&self) -> bool {
        match self {
            Self::Dependency { cause, .. } => cause.is_old_release(),
            other => matches!(other, Self::OldRelease(_)),
        }
    }

    /// Whether the service is a share without space or inodes, or depends on one.
    pub(super) fn is_full_share(&self) -> bool {
        match self {
            Self::Dependency { cause, .. } => cause.is_full_share(),
            other => matches!(other, Self::ShareFull { .. } | Self::NoInode { .. }),
        }
    }

    /// Whether the cause concerns only the city's servers, so that it reveals nothing about a project.
    pub const fn is_of_city(&self) -> bool {
        matches!(
            self,
            Self::ServerDown(_)
                | Self::PortBlocked { .. }
                | Self::RouterCutOff(_)
                | Self::DirectoryUnavailable(_)
                | Self::NoDirectory
        )
    }

    /// Whether a service that is interrupted on purpose shows this fault.
    pub(super) fn follows_from_pause(&self) -> bool {
        match self {
            Self::Check(_)
            | Self::NoInstance(_)
            | Self::NoMember
            | Self::DatabaseRefuses(_)
            | Self::RouterCutOff(_)
            | Self::Requests(_)
            | Self::PagesLost(_) => true,
            Self::Dependency { cause, .. } => cause.follows_from_pause(),
            Self::ServerDown(_)
            | Self::OldRelease(_)
            | Self::ShareFull { .. }
            | Self::NoInode { .. }
            | Self::PortBlocked { .. }
            | Self::CertificateExpired { .. }
            | Self::CertificateUnfit { .. }
            | Self::DirectoryUnavailable(_)
            | Self::NoDirectory
            | Self::Maintenance
            | Self::Planned(..) => false,
        }
    }

    pub fn english(&self) -> String {
        self.text().into()
    }

    pub fn text(&self) -> Text {
        match self {
            Self::Check(words) => words.into(),
            Self::ServerDown(server) => texts::down(server),
            Self::OldRelease(server) => texts::runs_release_cannot_probe_services(server),
            Self::NoInstance(None) => texts::has_no_healthy_instance(),
            Self::NoInstance(Some(why)) => texts::has_no_healthy_instance().colon(why),
            Self::DatabaseRefuses(refusal) => refusal.text(),
            Self::NoMember => message::no_healthy_member().text(),
            Self::ShareFull { .. } => texts::file_system_full(),
            Self::NoInode { .. } => texts::file_system_has_no_free(),
            Self::PortBlocked { address, from } => {
                message::port_blocked(from, address.port(), address.ip()).text()
            }
            Self::RouterCutOff(server) => message::router_cut_off(server).text(),
            Self::CertificateExpired { host } => message::served_certificate_expired(host).text(),
            Self::CertificateUnfit { host } => message::served_certificate_unfit(host).text(),
            Self::DirectoryUnavailable(name) => message::staff_directory_unavailable(name).text(),
            Self::NoDirectory => message::staff_directory_missing().text(),
            Self::Maintenance => message::maintenance_page().text(),
            Self::Requests(failing) => failing_requests(failing),
            Self::PagesLost(failing) => message::pages_lost(failing_requests(failing)).text(),
            Self::Dependency { kind, name, cause, .. } => kind.named(name).colon(&cause.text()),
            Self::Planned(reason, cause) => {
                let why = cause.text();
                let message = match reason {
                    Planned::Creation => message::paused_for_creation(why),
                    Planned::Start => message::paused_for_start(why),
                    Planned::Restore => message::paused_for_restore(why),
                    Planned::Update => message::paused_for_update(why),
                    Planned::Move => message::paused_for_move(why),
                };
                message.text()
            }
        }
    }
}

fn failing_requests(failing: &Failing) -> Text {
    let Failing { failures, requests, method, path, fault } = failing;
    let why = match fault {
        Fault::Status(status) => message::page_returns(method, path, status),
        Fault::Blank => message::page_is_blank(method, path),
        Fault::Collapsed => message::page_is_short(method, path),
        Fault::ErrorText => message::form_shows_error(method, path),
        Fault::Loop => message::page_redirects_endlessly(path),
        Fault::Hang => message::page_hangs(method, path),
        Fault::Unreachable => message::page_unreachable(),
    };
    message::requests_fail(failures, requests, why.text()).text()
}
