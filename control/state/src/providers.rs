//! Queries on [identity providers](scp_model::tenancy::provider) and their users.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Digest, Name, ProjectId, Subject, Timestamp,
    site::staff::AccessRule,
    tenancy::{
        CityRole, ProjectRole, User,
        provider::{ExternalAccount, FailedLogins, MappedRole, Provider},
    },
};
use sha2::{Digest as _, Sha256};

use crate::State;

impl State {
    pub fn providers(&self) -> impl Iterator<Item = (&Name, &Provider)> {
        self.city.iter().flat_map(|city| &city.providers).map(|(name, provider)| (name, &**provider))
    }

    pub fn provider(&self, name: &Name) -> Option<&Provider> {
        self.city.as_ref()?.providers.get(name).map(|provider| &**provider)
    }

    pub fn provider_of(&self, user: &User) -> Option<&Provider> {
        self.provider(&user.external.as_ref()?.provider)
    }

    pub fn users_of_provider(&self, name: &Name) -> Vec<(&User, &ExternalAccount)> {
        let linked = self.tenancy.users.values().filter_map(|user| Some((user, user.external.as_ref()?)));
        linked.filter(|(_, account)| account.provider == *name).collect()
    }

    pub fn user_of_account(&self, account: &ExternalAccount) -> Option<&User> {
        let mut users = self.users_of_provider(&account.provider).into_iter();
        users.find(|(_, external)| external.subject == account.subject).map(|(user, _)| user)
    }

    /// The users of an account. It has several if its directory was added under several names.
    pub fn users_of_subject<'a>(&'a self, subject: &'a str) -> impl Iterator<Item = &'a User> {
        let is_linked =
            move |user: &&User| user.external.as_ref().is_some_and(|account| account.subject == subject);
        self.tenancy.users.values().filter(is_linked)
    }

    /// The name that staff-only sites get for an account.
    pub fn staff_name_of<'a>(&'a self, subject: &'a str) -> Option<&'a str> {
        self.users_of_subject(subject).find_map(|user| user.staff_name.as_deref())
    }

    /// The subjects of the accounts whose users an administrator has disabled.
    pub fn disabled_accounts(&self) -> impl Iterator<Item = &str> {
        let accounts = self.tenancy.users.values().filter_map(User::disabled_account);
        accounts.map(|account| account.subject.as_str())
    }

    /// A staff rule with the directories of all its groups.
    pub fn rule_in_force(&self, rule: &AccessRule) -> AccessRule {
        let primary =
            || self.providers().filter(|(_, provider)| !provider.is_secondary).map(|(name, _)| name.clone());
        let mut complete = rule.clone();
        for group in &rule.groups {
            complete.directories.entry(group.clone()).or_insert_with(|| primary().collect());
        }
        complete
    }

    /// The failed logins of an account that its directory still counts.
    pub fn failed_logins(&self, subject: &str, now: Timestamp) -> FailedLogins {
        let failed = self.tenancy.failed_logins.get(subject).copied();
        failed.filter(|failed| now < failed.forgotten_at).unwrap_or_default()
    }

    pub fn local_user_with_email(&self, email: &str) -> Option<&User> {
        if email.is_empty() {
            return None;
        }
        let mut local = self.tenancy.users.values().filter(|user| user.external.is_none());
        local.find(|user| user.person.email == email)
    }

    /// The roles that an account's groups give. In each project the highest role applies.
    pub fn mapped_roles(
        &self,
        account: &ExternalAccount,
    ) -> (BTreeSet<CityRole>, BTreeMap<ProjectId, ProjectRole>) {
        let mut city_roles = BTreeSet::new();
        let mut grants = BTreeMap::new();
        let mapping = self.provider(&account.provider).into_iter().flat_map(|provider| &provider.roles);
        for (_, role) in mapping.filter(|(group, _)| account.groups.contains(group)) {
            match *role {
                MappedRole::City(role) => {
                    city_roles.insert(role);
                }
                MappedRole::Project(project, role) if self.tenancy.projects.contains_key(&project) => {
                    let highest = grants.entry(project).or_insert(role);
                    *highest = role.max(*highest);
                }
                MappedRole::Project(..) => {}
            }
        }

        (city_roles, grants)
    }

    /// Whether the city requires a TOTP code for the user's logins.
    pub fn requires_totp_of(&self, user: &User) -> bool {
        self.settings.requires_second_factor
            && !self.provider_of(user).is_some_and(|provider| provider.has_second_factor)
    }

    /// All of a provider's settings except the secret, as `key=value`. Approvals store these texts, so they
    /// must stay stable.
    pub fn provider_settings(&self, provider: &Provider) -> Vec<String> {
        let ca = if provider.ca.is_empty() {
            String::new()
        } else {
            Digest(Sha256::digest(&provider.ca).into()).to_string()
        };
        let settings = [
            ("urls", provider.urls.join(",")),
            ("ca", ca),
            ("account", provider.account.clone()),
            ("base", provider.base.clone()),
            ("group_base", provider.group_base.clone()),
            ("user_filter", provider.user_filter.clone()),
            ("groups_claim", provider.groups_claim.clone()),
            ("console_url", provider.console_url.clone()),
            ("has_second_factor", provider.has_second_factor.to_string()),
        ];

        let roles = provider.roles.iter().map(|(group, role)| match *role {
            MappedRole::City(role) => format!("group:{group}={role:?}"),
            MappedRole::Project(id, role) => {
                let name = self.name_of(Subject::Project(id)).map_or("", Name::as_str);
                format!("group:{group}={name}({id}):{role:?}")
            }
        });

        let given = settings.iter().filter(|(_, value)| !value.is_empty());
        given.map(|(key, value)| format!("{key}={value}")).chain(roles).collect()
    }
}
