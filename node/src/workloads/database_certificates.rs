//! Maintains a certificate from the city's CA for each database, which this node's proxy presents to clients.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use scp_database::Databases;
use scp_mesh::{HttpsIdentity, HttpsKey, authority::Service};
use scp_model::{Kind, ResourceId, ResourceKey, database::Database, resource::Of};
use scp_state::State;

use crate::{
    consensus::proposer::Proposer,
    identity::{
        issuer::{Issuer, is_replaced},
        renewal::ask_voters,
    },
    peers::wire::CertifyDatabase,
    startup::services,
};

/// Interval between checks for missing certificates. It is shorter than the time it takes to create a database.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The names and addresses of a database.
pub(crate) fn service(state: &State, id: ResourceId) -> Option<Service> {
    let resource = state.resources.get(&ResourceKey { kind: Kind::Database, id })?;
    let database = Database::of(&resource.spec)?;
    let outside = database.outside.as_ref().and_then(|outside| outside.address).map(IpAddr::V4);
    Some(Service {
        names: state.database_hosts(resource),
        addresses: database.addresses.iter().copied().chain(outside).collect(),
    })
}

pub(crate) struct DatabaseCertificates {
    pub(crate) proposer: Proposer,
    pub(crate) issuer: Arc<Issuer>,
    pub(crate) databases: Arc<Databases>,
    pub(crate) issued: BTreeMap<ResourceId, (Service, HttpsIdentity)>,
}

impl services::Service for DatabaseCertificates {
    const NAME: &str = "database-certificates";

    async fn wait(&mut self) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        let state = self.proposer.published.state();
        let now = self.proposer.clock.now();

        // Keep the entry of a deleted database until its certificate is removed, so that a failure is retried.
        self.issued.retain(|id, _| {
            state.storage.databases.contains_key(id) || self.databases.remove_certificate(*id).is_err()
        });

        let wanted: Vec<_> =
            state.storage.databases.keys().filter_map(|id| Some((*id, service(&state, *id)?))).collect();
        for (id, mut wanted) in wanted {
            let is_current = self.issued.get(&id).is_some_and(|(service, certificate)| {
                *service == wanted
                    && !certificate.is_due(now)
                    && !is_replaced(&state, &certificate.authority_pem())
            });
            if is_current {
                continue;
            }

            match self.renew(id).await {
                Ok(certificate) => {
                    // Remember only the addresses that the certificate has. If the signing voter did not know
                    // a new address yet, the next check then sees the difference and renews again.
                    wanted.addresses.retain(|address| certificate.has_addresses(&[*address]));
                    self.issued.insert(id, (wanted, certificate));
                }
                Err(error) => outcome = Err(error.context(format!("database {id} has no new certificate"))),
            }
        }

        outcome
    }
}

impl DatabaseCertificates {
    async fn renew(&self, database: ResourceId) -> anyhow::Result<HttpsIdentity> {
        let key = HttpsKey::generate()?;
        let public_half = Bytes::copy_from_slice(key.public_half());
        let signed = if self.issuer.has_key() {
            self.issuer.certify_database(self.proposer.me(), database, &public_half)?
        } else {
            ask_voters(&self.proposer, CertifyDatabase { database, public_half }).await?
        };

        let certificate = HttpsIdentity::new(&key, &signed)?;
        self.databases.set_certificate(database, certificate.pem())?;
        Ok(certificate)
    }
}
