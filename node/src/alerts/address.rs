//! Where notices go: to the stored alerts, and to the approvers for whom a request waits.

use std::collections::BTreeMap;

use scp_client::v1::Status;
use scp_model::{ProjectId, ResourceId, Timestamp, UserId, health::alert::Alert};
use scp_state::State;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::{desk, queue::Situation};

pub struct Address {
    /// The id of the stored alert, or of the approver.
    pub id: ResourceId,
    pub alert: Alert,
    pub audience: Audience,
}

pub enum Audience {
    City,
    Project(ProjectId),
    /// An approver gets only the warnings with these ids, and not their ends. Each id has its request's number.
    Approver(UserId, BTreeMap<String, u64>),
}

impl Address {
    pub fn project(&self) -> Option<ProjectId> {
        match self.audience {
            Audience::Project(project) => Some(project),
            Audience::City | Audience::Approver(..) => None,
        }
    }

    pub fn situation<'a>(&self, status: &'a Status) -> Situation<'a> {
        let mut situation = desk::situation(status, self.project());
        if let Audience::Approver(_, awaited) = &self.audience {
            situation.warnings.retain(|warning| awaited.contains_key(&warning.id));
        }
        situation
    }
}

pub fn all(state: &State, now: Timestamp) -> Vec<Address> {
    let active = state.each::<Alert>().filter(|(resource, _)| !state.is_alert_paused(resource));
    let mut addresses: Vec<Address> = active
        .map(|(resource, alert)| Address {
            id: resource.id,
            alert: alert.clone(),
            audience: resource.project.map_or(Audience::City, Audience::Project),
        })
        .collect();

    let mut awaited: BTreeMap<UserId, BTreeMap<String, u64>> = BTreeMap::new();
    for (number, approval) in &state.tenancy.approvals {
        for id in state.awaited_approvers(approval, now) {
            let Some(address) = mail_address(state, id) else { continue };
            let gets_it_as_alert = addresses.iter().any(|stored| {
                stored.alert.address == address
                    && (stored.project().is_none() || stored.project() == approval.need.project)
            });
            if !gets_it_as_alert && !approval.mailed.contains(&id) {
                awaited.entry(id).or_default().insert(format!("approval_waiting:{number}"), *number);
            }
        }
    }

    addresses.extend(awaited.into_iter().filter_map(|(user, warnings)| {
        let alert = Alert::new(mail_address(state, user)?);
        Some(Address { id: id_of_approver(state, user), alert, audience: Audience::Approver(user, warnings) })
    }));
    addresses
}

/// Clients choose the ids of alerts, and an alert with this id would get the approver's records. The id therefore depends on a secret.
fn id_of_approver(state: &State, user: UserId) -> ResourceId {
    let secret = state.city.as_ref().map_or(&[][..], |city| &city.ca_key_sealed[..]);
    let hash: [u8; 32] = Sha256::new().chain_update(secret).chain_update(user.0.as_bytes()).finalize().into();
    ResourceId(Uuid::from_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes")))
}

fn mail_address(state: &State, user: UserId) -> Option<String> {
    let email = &state.tenancy.users.get(&user)?.person.email;
    if email.is_empty() { None } else { Some(format!("mailto:{email}")) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use scp_model::{
        Name, Subject,
        compliance::approval::{Approval, ApprovalNeed, Guarded},
        tenancy::{User, provider::Person},
    };

    use super::*;

    fn user(number: u128, email: &str) -> User {
        User {
            id: UserId::from_u128(number),
            name: Name::new("approver").expect("a name"),
            password_hash: String::new(),
            city_roles: BTreeSet::new(),
            grants: BTreeMap::new(),
            enabled: true,
            tokens_valid_from: Timestamp(0),
            created_at: Timestamp(0),
            totp: None,
            ended_sessions: BTreeMap::new(),
            second_factor: Default::default(),
            person: Person { full_name: String::new(), email: email.into() },
            external: None,
            staff_name: None,
        }
    }

    #[test]
    fn a_request_is_mailed_to_the_approvers_who_have_an_address_and_are_still_awaited() {
        let mut state = State::default();
        let people =
            [(1, "author@town.example"), (2, "agreed@town.example"), (3, ""), (4, "eva@town.example")];
        for (number, email) in people {
            state.tenancy.users.insert(UserId::from_u128(number), user(number, email));
        }
        state.tenancy.approvers.insert(None, (1..=4).map(UserId::from_u128).collect());

        let need = ApprovalNeed {
            rule: None,
            project: None,
            action: Guarded::Grant,
            subject: Subject::City,
            what: String::new(),
            messages: Vec::new(),
        };
        let request = Approval {
            need,
            requester: Some(UserId::from_u128(1)),
            reason: String::new(),
            requested_at: Timestamp(0),
            agreed: [UserId::from_u128(2)].into(),
            valid_from: None,
            expires_at: Timestamp(10),
            is_emergency: false,
            mailed: BTreeSet::new(),
        };
        state.tenancy.approvals.insert(7, request);

        let addresses = all(&state, Timestamp(1));
        let [Address { alert, audience: Audience::Approver(_, warnings), .. }] = &addresses[..] else {
            panic!("one approver is awaited and has an address");
        };
        assert_eq!(alert.address, "mailto:eva@town.example");
        assert_eq!(*warnings, BTreeMap::from([("approval_waiting:7".to_owned(), 7)]));
        assert!(all(&state, Timestamp(10)).is_empty(), "the request has expired");

        state.tenancy.approvals.get_mut(&7).expect("it is open").mailed.insert(UserId::from_u128(4));
        assert!(all(&state, Timestamp(1)).is_empty(), "a new leader knows that the mail was sent");
    }
}
