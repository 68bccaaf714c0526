//! The consoles and tunnels of the test cluster. Each prints a login prompt, and echoes in upper case.

use async_trait::async_trait;
use scp_backend::{ClusterError, Connections, Duplex};
use scp_model::{NodeId, ResourceId, VmId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::TestCluster;

#[async_trait]
impl Connections for TestCluster {
    async fn console(&self, _: VmId) -> Result<Box<dyn Duplex>, ClusterError> {
        let (ours, mut guest) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            let _ = guest.write_all(b"login: ").await;
            let mut line = vec![0; 1024];
            while let Ok(count @ 1..) = guest.read(&mut line).await {
                if line[..count].ends_with(b"exit\n") {
                    break;
                }
                let _ = guest.write_all(&line[..count].to_ascii_uppercase()).await;
            }
        });
        Ok(Box::new(ours))
    }

    async fn screen(&self, vm: VmId) -> Result<Box<dyn Duplex>, ClusterError> {
        self.console(vm).await
    }

    async fn connect(&self, vm: VmId, _: u16) -> Result<Box<dyn Duplex>, ClusterError> {
        self.console(vm).await
    }

    async fn connect_database(&self, _: ResourceId) -> Result<Box<dyn Duplex>, ClusterError> {
        self.console(VmId::default()).await
    }

    async fn terminal(
        &self,
        _: NodeId,
        _: scp_model::app::InstanceKey,
    ) -> Result<Box<dyn Duplex>, ClusterError> {
        Err(ClusterError::NotFound { why: "no instance runs in this test".into() })
    }
}
