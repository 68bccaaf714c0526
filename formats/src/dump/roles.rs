//! Keeps the grants and row security policies of a PostgreSQL dump.
//!
//! The role that owns most tables becomes the role that all users of a managed database share, and so do the engine's own
//! roles. Every other role is *restricted*: it gets the dump's grants, and all privileges on the objects that it owned.
//! The first pass over a dump finds the owner, and the second one needs it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, definers::Definers, postgres::MISSING_OBJECT, statement::Statement};

/// The role whose members are restricted in a managed database. An export names it for a user that no grant would name.
pub const RESTRICTED: &str = "scp_restricted";
/// PostgreSQL's roles that stand for privileges on all tables.
const DATA_ROLES: [(&str, &str); 2] =
    [("pg_read_all_data", "SELECT"), ("pg_write_all_data", "INSERT, UPDATE, DELETE")];
/// Kinds of objects that belong to the old server.
const SERVER_OBJECTS: &str = "DATABASE|TABLESPACE|PARAMETER|LANGUAGE|FOREIGN";
/// Kinds of objects with privileges, as `ALTER` and as `GRANT` name them.
const KINDS: [(&str, &str); 7] = [
    ("TABLE|VIEW", "TABLE"),
    ("MATERIALIZED|FOREIGN VIEW|TABLE", "TABLE"),
    ("SEQUENCE", "SEQUENCE"),
    ("SCHEMA", "SCHEMA"),
    ("FUNCTION", "FUNCTION"),
    ("PROCEDURE", "PROCEDURE"),
    ("LARGE OBJECT", "LARGE OBJECT"),
];

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Owned {
    tables: usize,
    objects: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Membership {
    pub role: String,
    pub member: String,
}

/// What the definition of a role says about its privileges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes {
    /// Whether it has the privileges of its roles without `SET ROLE`.
    pub inherits: bool,
    pub bypasses_row_security: bool,
}

impl Default for Attributes {
    fn default() -> Self {
        Self { inherits: true, bypasses_row_security: false }
    }
}

/// The roles that a dump names.
#[derive(Debug, Default)]
pub struct Roles {
    owned: BTreeMap<String, Owned>,
    /// The roles in grants and policies.
    named: BTreeSet<String>,
    memberships: BTreeSet<Membership>,
    /// The roles that the dump defines, as that of a whole server does.
    defined: BTreeMap<String, Attributes>,
    definers: Definers,
    pub has_row_security: bool,
}

fn is_built_in(role: &str) -> bool {
    ["postgres", "scp", "current_user", "current_role", "session_user"].contains(&role)
        || role.starts_with("pg_")
        || role.starts_with("scp_")
}

fn is_owner(role: &str, owner: Option<&str>) -> bool {
    is_built_in(role) || Some(role) == owner
}

/// The tokens of the comma-separated names that start at `first`.
fn list(statement: &Statement, first: usize) -> Vec<usize> {
    (first..statement.token_count())
        .step_by(2)
        .take_while(|at| *at == first || statement.is(at - 1, ","))
        .collect()
}

impl Roles {
    pub fn owner(&self) -> Option<&str> {
        self.owned.iter().max_by_key(|(_, owned)| *owned).map(|(role, _)| role.as_str())
    }

    /// The restricted roles, including the members of those that the dump names.
    pub fn restricted(&self) -> BTreeSet<&str> {
        let owner = self.owner();
        let mut pending: Vec<&str> = self.named.iter().chain(self.owned.keys()).map(String::as_str).collect();
        let marked = self.memberships.iter().filter(|membership| {
            membership.role == RESTRICTED || DATA_ROLES.iter().any(|(role, _)| *role == membership.role)
        });
        pending.extend(marked.map(|membership| membership.member.as_str()));

        let mut found = BTreeSet::new();
        while let Some(role) = pending.pop() {
            if role != "public" && !is_owner(role, owner) && found.insert(role) {
                let memberships = self.memberships.iter().filter(|membership| membership.role == role);
                pending.extend(memberships.map(|membership| membership.member.as_str()));
            }
        }
        found
    }

    /// The memberships among the restricted roles.
    pub fn memberships(&self) -> impl Iterator<Item = &Membership> {
        let restricted = self.restricted();
        self.memberships.iter().filter(move |membership| {
            restricted.contains(membership.role.as_str()) && restricted.contains(membership.member.as_str())
        })
    }

    /// The restricted roles that the dump defines. It then has all their memberships.
    pub fn definitions(&self) -> impl Iterator<Item = (&str, Attributes)> {
        let restricted = self.restricted();
        let defined = self.defined.iter().map(|(role, attributes)| (role.as_str(), *attributes));
        defined.filter(move |(role, _)| restricted.contains(role))
    }

    /// The statements that keep the views and routines of restricted roles from bypassing row security.
    pub(super) fn confinements(&self) -> Vec<Vec<u8>> {
        if self.has_row_security { self.definers.confinements(&self.restricted()) } else { Vec::new() }
    }

    /// The restricted members of `pg_read_all_data` and `pg_write_all_data`, each with its privileges on all tables. They cannot
    /// have the roles themselves, which cover the passwords in the catalog too.
    pub fn privileges_on_all_tables(&self) -> Vec<(&str, &'static str)> {
        let restricted = self.restricted();
        let memberships =
            self.memberships.iter().filter(|membership| restricted.contains(membership.member.as_str()));
        let held = memberships.filter_map(|membership| {
            let (_, privileges) = DATA_ROLES.iter().find(|(role, _)| *role == membership.role)?;
            Some((membership.member.as_str(), *privileges))
        });
        held.collect()
    }

    /// Adapts a statement that names roles; `None` if other rules decide about it.
    pub(super) fn adapt(&mut self, statement: &mut Statement, owner: Option<&str>) -> Option<Action> {
        if statement.starts_any(&["GRANT|REVOKE", "ALTER DEFAULT PRIVILEGES"]) {
            return Some(self.grant(statement, owner));
        }
        if statement.starts("CREATE|ALTER POLICY") && statement.find("RENAME TO").is_none() {
            self.policy(statement, owner);
        }
        if statement.starts("CREATE|ALTER ROLE|USER ?") && !statement.is(3, "SET|RESET|IN|RENAME|FOR") {
            self.definition(statement);
        }
        self.definers.see_creation(statement);
        self.has_row_security |=
            statement.starts("ALTER TABLE") && statement.find("ENABLE ROW LEVEL SECURITY").is_some();

        let count = statement.token_count();
        let sets_owner = statement.starts("ALTER") && statement.is(count.saturating_sub(3), "OWNER TO ?");
        // Neither the renaming of a column (`RENAME owner TO x`) nor an `ALTER` with further actions is a pure change of the owner.
        let has_other_action =
            statement.find("RENAME").is_some() || statement.is(count.saturating_sub(4), ", OWNER");
        (sets_owner && !has_other_action).then(|| self.ownership(statement, owner))
    }

    fn definition(&mut self, statement: &Statement) {
        let has = |word: &str| (3..statement.token_count()).any(|at| statement.is(at, word));
        let attributes = self.defined.entry(statement.name(2)).or_default();
        attributes.inherits &= !has("NOINHERIT");
        attributes.bypasses_row_security |= has("BYPASSRLS");
    }

    /// Turns `ALTER TABLE t OWNER TO r` into `GRANT ALL ON TABLE t TO r`, if that role is restricted.
    fn ownership(&mut self, statement: &mut Statement, owner: Option<&str>) -> Action {
        let Some((pattern, kind)) = KINDS.iter().find(|(pattern, _)| statement.is(1, pattern)) else {
            return Action::Replace("");
        };
        let count = statement.token_count();
        let role = statement.name(count - 1);
        let is_restricted = !is_owner(&role, owner);
        let owned = self.owned.entry(role.clone()).or_default();
        owned.tables += usize::from(statement.is(1, "TABLE"));
        owned.objects += 1;
        if !is_restricted {
            return Action::Replace("");
        }

        // The position of the object's name, which follows `ALTER KIND [IF EXISTS] [ONLY]`.
        let mut name = 1 + pattern.split(' ').count();
        if statement.is(name, "IF EXISTS") {
            name += 2;
        }
        if statement.is(name, "ONLY") {
            name += 1;
        }
        self.definers.see_owner(statement, name..count - 3, &role);

        statement.replace(0, format!("GRANT ALL ON {kind}"));
        statement.remove(1..name);
        statement.remove(count - 3..count - 2);
        tolerated()
    }

    fn policy(&mut self, statement: &mut Statement, owner: Option<&str>) {
        let condition = statement.find("(").unwrap_or(usize::MAX);
        let Some(to) = statement.find("TO").filter(|to| *to < condition) else { return };
        for at in list(statement, to + 1) {
            let role = statement.name(at);
            if is_owner(&role, owner) {
                statement.replace(at, "CURRENT_USER");
            }
            self.named.insert(role);
        }
    }

    fn grant(&mut self, statement: &mut Statement, owner: Option<&str>) -> Action {
        let Some(to) = statement.find_all("TO|FROM").pop() else { return Action::Keep };
        let grantees = list(statement, to + 1);
        let Some(on) = statement.find("ON") else {
            self.membership(statement, &grantees);
            return Action::Replace("");
        };
        if statement.is(on + 1, SERVER_OBJECTS) && !statement.is(on + 2, ".|,|TO|FROM") {
            return Action::Omit("left out grants on the old server's objects");
        }
        self.named.extend(grantees.iter().map(|at| statement.name(*at)));

        // Owners keep all their privileges, so a statement for several roles names a restricted one in their place.
        let (owners, others): (Vec<usize>, Vec<usize>) =
            grantees.iter().partition(|at| is_owner(&statement.name(**at), owner));
        let Some(&first_restricted) = others.first() else { return Action::Replace("") };
        let substitute = String::from_utf8_lossy(statement.token(first_restricted)).into_owned();
        for at in owners {
            statement.replace(at, substitute.clone());
        }

        if statement.starts("ALTER DEFAULT PRIVILEGES FOR ROLE|USER ?") {
            if !is_owner(&statement.name(5), owner) {
                return Action::Replace("");
            }
            statement.remove(3..6);
        }
        // PostgreSQL 15 lacks the privilege `MAINTAIN`.
        match statement.find("MAINTAIN ,|ON").filter(|at| *at < on) {
            Some(at) if statement.is(at + 1, ",") => statement.remove(at..at + 2),
            Some(at) if statement.is(at - 1, ",") => statement.remove(at - 1..at + 1),
            Some(_) => return Action::Replace(""),
            None => {}
        }
        tolerated()
    }

    fn membership(&mut self, statement: &Statement, members: &[usize]) {
        if !statement.starts("GRANT") {
            return;
        }
        // PostgreSQL 15 has this option only for all of a member's roles.
        if statement.find("INHERIT FALSE").is_some() {
            for member in members {
                self.defined.entry(statement.name(*member)).or_default().inherits = false;
            }
        }

        for role in list(statement, 1) {
            let membership =
                |member: &usize| Membership { role: statement.name(role), member: statement.name(*member) };
            self.memberships.extend(members.iter().map(membership));
        }
    }
}

/// A grant may name an object that the import has left out, or that the platform owns.
fn tolerated() -> Action {
    Action::Try(format!("{MISSING_OBJECT} OR insufficient_privilege OR wrong_object_type THEN NULL"))
}
