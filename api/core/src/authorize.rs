//! Authorisation: the single place that maps roles to permissions.
//!
//! | role | permissions |
//! |---|---|
//! | admin | everything. Only admins manage departments, projects, quotas, users, overcommit ratios, alerts and treaties, |
//! | | approve new servers, allow database extensions, and set the console's certificate and the recovery code, |
//! | | the mail relay, mirrors, runtimes and backup targets |
//! | operator | nodes, join tokens, flavors, external networks; create and delete public images |
//! | | also read all images, projects, quotas, totals, and why a VM is not placed |
//! | auditor | read users, projects, nodes, all events, the audit log and data locations |
//! | manager of a project | a member's permissions; grant roles in the project, describe it and classify its data |
//! | member | VMs, images, keypairs and networks of the project; consoles |
//! | reader | read the same resources, but not consoles, which show a guest's output |
//! | anyone with a token | status, flavors, departments, external networks, public images, their own account |
//!
//! An operator sees no VMs, not even their names, which reveal what tenants do. Operators get counts per node and in the status
//! instead, and the placement explanation of a VM whose id somebody reports; that explanation names no other VMs.
//!
//! An API token has its owner's current permissions, restricted by the token's limits.
//!
//! An object that the caller may not see returns 404. A forbidden action on a visible object returns 403.

use std::collections::{BTreeMap, BTreeSet};

use super::cities::Visitor;
use scp_model::{
    Actor, ApiTokenId, NodeId, ProjectId, Text, UserId,
    tenancy::{CityRole, ProjectRole, TokenLimits, User},
};

use crate::texts;

/// An API token, and its limits on its owner's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WithToken {
    pub id: ApiTokenId,
    pub limits: TokenLimits,
}

impl WithToken {
    /// Whether the token is barred from everything that needs a city role.
    pub(crate) fn is_for_projects(&self) -> bool {
        self.limits.project.is_some() || self.limits.role.is_some()
    }

    /// Checks that the token permits an action that its owner may perform. The error says what the token
    /// lacks.
    fn permits(&self, action: Action, rule: &Rule, scope: Scope) -> Result<(), Text> {
        let TokenLimits { project, role, is_read_only } = self.limits;
        if action == Action::ApiTokenManage {
            return Err("a login: no API token makes or revokes tokens".into());
        }
        if action == Action::TotpManage {
            return Err("a login: no API token changes a second factor".into());
        }
        if is_read_only && !action.only_reads() {
            return Err("an API token that may change things".into());
        }

        if rule.everyone {
            return Ok(());
        }
        if let Some(project) = project.filter(|project| scope != Scope::Project(*project)) {
            return Err(format!("an API token for more than project {project}").into());
        }

        match (role, rule.project) {
            (Some(role), Some(least)) if role < least => {
                Err(format!("an API token with the role {least:?}").to_lowercase().into())
            }
            (Some(_), None) => Err("an API token without a role: it may what its owner may".into()),
            (Some(_), Some(_)) | (None, _) => Ok(()),
        }
    }
}

/// The identity of the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// Root on this server, over the local socket: the city's administrator.
    Local(NodeId),
    User {
        id: UserId,
        city_roles: BTreeSet<CityRole>,
        grants: BTreeMap<ProjectId, ProjectRole>,
        /// The API token with which the user's client authenticates.
        token: Option<WithToken>,
    },
    /// A user of another city, who can only query.
    Visitor(Visitor),
}

impl Identity {
    /// The identity of a user, with the user's current roles.
    pub fn of(user: &User, token: Option<WithToken>) -> Self {
        let city_roles = user.city_roles.clone();
        let grants = user.grants.clone();
        Self::User { id: user.id, city_roles, grants, token }
    }

    pub fn actor(&self) -> Actor {
        match self {
            Self::Local(node) => Actor::Local(*node),
            Self::User { id, token: Some(token), .. } => {
                Actor::Program { user: *id, token: token.id, address: None }
            }
            Self::User { id, .. } => Actor::User(*id, None),
            // A placeholder id suffices, because users of another city have read-only access and propose no changes.
            Self::Visitor(_) => Actor::User(UserId::from_u128(0), None),
        }
    }

    pub fn api_token(&self) -> Option<ApiTokenId> {
        match self {
            Self::User { token, .. } => token.map(|token| token.id),
            Self::Local(_) | Self::Visitor(_) => None,
        }
    }

    pub fn user(&self) -> Option<UserId> {
        match self {
            Self::Local(_) | Self::Visitor(_) => None,
            Self::User { id, .. } => Some(*id),
        }
    }
}

/// The scope that an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    City,
    Project(ProjectId),
    User(UserId),
}

macro_rules! actions {
    ($($action:ident,)*) => {
        /// All actions that the API performs for a caller.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action { $($action,)* }

        impl Action {
            pub const ALL: &'static [Action] = &[$(Action::$action,)*];
        }
    };
}

actions! {
    StatusRead, MetricsRead, CityEventRead,
    NodeRead, NodeManage, OvercommitManage, EncryptionManage, JoinTokenManage, JoinApprove,
    DepartmentRead, DepartmentManage, ProjectRead, ProjectManage,
    UserRead, UserManage, PasswordSet, TokensRevoke, ApiTokenManage, GrantManage,
    FlavorRead, FlavorManage,
    KeypairRead, KeypairManage,
    ImageRead, ImageManage, ImagePublish,
    VmRead, VmExplain, VmManage, VmConsole, EventRead,
    ResourceRead, ResourceManage, CityResourceRead, CityResourceManage, TreatyManage, DatabaseExtensionAllow,
    WhereRead, DataClassManage, AlertManage, AuditRead, AppPublish, TotpManage, ConsoleCertificateManage,
    AppSourceManage, BackupManage,
}

impl Action {
    /// Whether the action is read-only: it changes nothing, and reveals nothing, such as a secret, that would
    /// let the caller make changes.
    fn only_reads(self) -> bool {
        match self {
            Self::StatusRead
            | Self::MetricsRead
            | Self::CityEventRead
            | Self::NodeRead
            | Self::DepartmentRead
            | Self::ProjectRead
            | Self::UserRead
            | Self::FlavorRead
            | Self::KeypairRead
            | Self::ImageRead
            | Self::VmRead
            | Self::VmExplain
            | Self::EventRead
            | Self::ResourceRead
            | Self::CityResourceRead
            | Self::WhereRead
            | Self::AuditRead => true,
            Self::NodeManage
            | Self::OvercommitManage
            | Self::EncryptionManage
            | Self::JoinTokenManage
            | Self::JoinApprove
            | Self::DepartmentManage
            | Self::ProjectManage
            | Self::UserManage
            | Self::PasswordSet
            | Self::TokensRevoke
            | Self::ApiTokenManage
            | Self::GrantManage
            | Self::FlavorManage
            | Self::KeypairManage
            | Self::ImageManage
            | Self::ImagePublish
            | Self::VmManage
            | Self::VmConsole
            | Self::ResourceManage
            | Self::CityResourceManage
            | Self::TreatyManage
            | Self::DatabaseExtensionAllow
            | Self::DataClassManage
            | Self::AppPublish
            | Self::TotpManage
            | Self::ConsoleCertificateManage
            | Self::AppSourceManage
            | Self::BackupManage
            | Self::AlertManage => false,
        }
    }
}

/// A refusal of permission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", texts::needs(needs))]
pub struct Denial {
    /// Describes who is permitted.
    pub needs: Text,
    /// The caller is permitted, but not with this API token.
    pub by_token: bool,
}

/// The roles that may perform an action; any one of them suffices.
struct Rule {
    everyone: bool,
    /// Users may act on their own account.
    own: bool,
    city: &'static [CityRole],
    /// The minimum project role that permits the action.
    project: Option<ProjectRole>,
}

const fn city(city: &'static [CityRole]) -> Rule {
    Rule { everyone: false, own: false, city, project: None }
}

const fn project(role: ProjectRole, city: &'static [CityRole]) -> Rule {
    Rule { everyone: false, own: false, city, project: Some(role) }
}

/// The permission table.
const fn rule(action: Action) -> Rule {
    use CityRole::{Admin, Auditor, Operator};
    use ProjectRole::{Manager, Member, Reader};

    match action {
        Action::StatusRead | Action::FlavorRead | Action::DepartmentRead | Action::CityResourceRead => {
            Rule { everyone: true, own: false, city: &[], project: None }
        }
        Action::MetricsRead | Action::CityEventRead | Action::NodeRead => city(&[Admin, Operator, Auditor]),
        Action::NodeManage
        | Action::JoinTokenManage
        | Action::FlavorManage
        | Action::ImagePublish
        | Action::CityResourceManage => city(&[Admin, Operator]),
        Action::OvercommitManage
        | Action::EncryptionManage
        | Action::JoinApprove
        | Action::DepartmentManage
        | Action::ProjectManage
        | Action::UserManage
        | Action::TreatyManage
        | Action::DatabaseExtensionAllow
        | Action::ConsoleCertificateManage
        | Action::AppSourceManage
        | Action::BackupManage
        | Action::AlertManage => city(&[Admin]),
        Action::UserRead => Rule { everyone: false, own: true, city: &[Admin, Auditor], project: None },
        Action::PasswordSet | Action::TokensRevoke | Action::ApiTokenManage | Action::TotpManage => {
            Rule { everyone: false, own: true, city: &[Admin], project: None }
        }
        Action::GrantManage | Action::DataClassManage | Action::AppPublish => project(Manager, &[Admin]),
        Action::ProjectRead => project(Reader, &[Admin, Operator, Auditor]),
        Action::ImageRead | Action::VmExplain => project(Reader, &[Admin, Operator]),
        Action::EventRead | Action::WhereRead | Action::AuditRead => project(Reader, &[Admin, Auditor]),
        Action::KeypairRead | Action::VmRead | Action::ResourceRead => project(Reader, &[Admin]),
        Action::KeypairManage
        | Action::ImageManage
        | Action::VmManage
        | Action::VmConsole
        | Action::ResourceManage => project(Member, &[Admin]),
    }
}

/// Whether `identity` may do `action` on `scope`.
pub fn authorize(identity: &Identity, action: Action, scope: Scope) -> Result<(), Denial> {
    let rule = rule(action);
    let (id, city_roles, grants, token) = match identity {
        Identity::Local(_) => return Ok(()),
        Identity::Visitor(visitor) => return visit(visitor, &rule, scope),
        Identity::User { id, city_roles, grants, token } => (id, city_roles, grants, token),
    };

    let granted = match scope {
        Scope::City => false,
        Scope::Project(project) => match (rule.project, grants.get(&project)) {
            (Some(least), Some(role)) => *role >= least,
            (None, _) | (_, None) => false,
        },
        Scope::User(user) => rule.own && user == *id,
    };

    if !(rule.everyone || granted || rule.city.iter().any(|role| city_roles.contains(role))) {
        return Err(Denial { needs: needs(&rule, scope), by_token: false });
    }

    let permitted = token.map_or(Ok(()), |token| token.permits(action, &rule, scope));
    permitted.map_err(|needs| Denial { needs, by_token: true })
}

/// Authorises a user of another city. Their roles apply as in their own city, except that they see only the
/// contents of the projects that the treaty names, and never all projects in one query.
fn visit(visitor: &Visitor, rule: &Rule, scope: Scope) -> Result<(), Denial> {
    let has_role = rule.everyone || rule.city.iter().any(|role| visitor.roles.contains(role));
    let is_open = match scope {
        Scope::City => rule.project.is_none(),
        Scope::Project(project) => visitor.projects.contains(&project),
        Scope::User(_) => false,
    };
    if has_role && is_open { Ok(()) } else { Err(Denial { needs: needs(rule, scope), by_token: false }) }
}

fn needs(rule: &Rule, scope: Scope) -> Text {
    let mut ways = Vec::new();
    if let (Some(role), Scope::Project(project)) = (rule.project, scope) {
        ways.push(texts::role_in_project(&format!("{role:?}").to_lowercase(), &project));
    }
    ways.extend(rule.city.iter().map(|role| texts::city_role(&format!("{role:?}").to_lowercase())));
    Text::joined(&ways, texts::one_way_or_another)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: ProjectId = ProjectId::from_u128(1);
    const ELSEWHERE: ProjectId = ProjectId::from_u128(2);
    const ME: UserId = UserId::from_u128(3);

    fn asker(city_role: Option<CityRole>, project_role: Option<ProjectRole>) -> Identity {
        let grants = project_role.map(|role| (HERE, role)).into_iter().collect();
        Identity::User { id: ME, city_roles: city_role.into_iter().collect(), grants, token: None }
    }

    /// Expected permissions of Admin, Operator, auDitor, manaGer, Member, Reader and no role: `x` allowed, `.` denied.
    const TABLE: &str = "
        action            A O D  G M R  n
        StatusRead        x x x  x x x  x
        MetricsRead       x x x  . . .  .
        CityEventRead     x x x  . . .  .
        NodeRead          x x x  . . .  .
        NodeManage        x x .  . . .  .
        OvercommitManage  x . .  . . .  .
        EncryptionManage  x . .  . . .  .
        JoinTokenManage   x x .  . . .  .
        JoinApprove       x . .  . . .  .
        DepartmentRead    x x x  x x x  x
        DepartmentManage  x . .  . . .  .
        ProjectRead       x x x  x x x  .
        ProjectManage     x . .  . . .  .
        UserRead          x . x  . . .  .
        UserManage        x . .  . . .  .
        PasswordSet       x . .  . . .  .
        TokensRevoke      x . .  . . .  .
        ApiTokenManage    x . .  . . .  .
        GrantManage       x . .  x . .  .
        FlavorRead        x x x  x x x  x
        FlavorManage      x x .  . . .  .
        KeypairRead       x . .  x x x  .
        KeypairManage     x . .  x x .  .
        ImageRead         x x .  x x x  .
        ImageManage       x . .  x x .  .
        ImagePublish      x x .  . . .  .
        VmRead            x . .  x x x  .
        VmExplain         x x .  x x x  .
        VmManage          x . .  x x .  .
        VmConsole         x . .  x x .  .
        EventRead         x . x  x x x  .
        ResourceRead      x . .  x x x  .
        ResourceManage    x . .  x x .  .
        CityResourceRead  x x x  x x x  x
        CityResourceManage x x .  . . .  .
        TreatyManage      x . .  . . .  .
        DatabaseExtensionAllow x . .  . . .  .
        WhereRead         x . x  x x x  .
        DataClassManage   x . .  x . .  .
        AlertManage       x . .  . . .  .
        AuditRead         x . x  x x x  .
        AppPublish        x . .  x . .  .
        TotpManage        x . .  . . .  .
        ConsoleCertificateManage x . .  . . .  .
        AppSourceManage   x . .  . . .  .
        BackupManage      x . .  . . .  .
    ";

    #[test]
    fn every_action_is_allowed_to_exactly_the_roles_of_the_table() {
        let askers = [
            asker(Some(CityRole::Admin), None),
            asker(Some(CityRole::Operator), None),
            asker(Some(CityRole::Auditor), None),
            asker(None, Some(ProjectRole::Manager)),
            asker(None, Some(ProjectRole::Member)),
            asker(None, Some(ProjectRole::Reader)),
            asker(None, None),
        ];

        let mut rows = TABLE.lines().map(str::trim).filter(|line| !line.is_empty()).skip(1);
        for action in Action::ALL {
            let mut row = rows.next().expect("the table has a row an action").split_whitespace();
            assert_eq!(row.next(), Some(format!("{action:?}").as_str()));
            for asker in &askers {
                let expected = row.next() == Some("x");
                let allowed = authorize(asker, *action, Scope::Project(HERE)).is_ok();
                assert_eq!(allowed, expected, "{action:?} by {asker:?}");
            }
            assert_eq!(row.next(), None, "a row has a column an asker");
        }
        assert_eq!(rows.next(), None, "the table has no row without an action");
    }

    #[test]
    fn a_grant_is_worth_nothing_in_another_project() {
        let manager = asker(None, Some(ProjectRole::Manager));
        let stranger = asker(None, None);
        for action in Action::ALL {
            let there = authorize(&manager, *action, Scope::Project(ELSEWHERE));
            assert_eq!(there, authorize(&stranger, *action, Scope::Project(ELSEWHERE)), "{action:?}");
        }
    }

    #[test]
    fn users_may_act_on_their_own_account_only() {
        let me = asker(None, None);
        let own: Vec<_> =
            Action::ALL.iter().filter(|action| authorize(&me, **action, Scope::User(ME)).is_ok()).collect();
        use Action::*;

        let account = [UserRead, PasswordSet, TokensRevoke, ApiTokenManage];
        let expected =
            [&[StatusRead, DepartmentRead][..], &account, &[FlavorRead, CityResourceRead, TotpManage]]
                .concat();
        assert_eq!(own, expected.iter().collect::<Vec<_>>());

        let other = Scope::User(UserId::from_u128(9));
        assert!(authorize(&me, PasswordSet, other).is_err());
        assert!(authorize(&me, UserRead, other).is_err());
    }

    #[test]
    fn root_on_a_server_may_everything() {
        let root = Identity::Local(NodeId(1));
        assert!(Action::ALL.iter().all(|action| authorize(&root, *action, Scope::City).is_ok()));
    }
}
