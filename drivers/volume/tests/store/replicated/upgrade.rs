//! The replacement of the processes from before an upgrade.

use std::{fs, os::unix::fs::symlink};

use scp_model::{
    Op, ProjectId, Unit,
    encryption::keys::KeyName,
    op::EnsureReplica,
    volume::{Mark, ReplicaFormat},
};
use scp_vm::{Driver, process};

use super::{EPOCH, Mirror, SIZE_MIB};
use crate::{
    PROGRAM, VOLUME, eventually,
    pair::{self, Home},
};

impl Mirror {
    /// A volume with ones in its first MiB, whose head and replicas run a program that has since been replaced.
    async fn upgraded() -> Self {
        let home = Home(tempfile::tempdir().expect("a directory"));
        let program = home.0.path().join("scpd");
        symlink(PROGRAM, &program).expect("the old program");

        let nodes = pair::nodes(home.0.path(), &program).expect("two nodes");
        let mirror = Self::of(home, nodes, ReplicaFormat::Encrypted).await;
        mirror.hosted().await;
        assert!(mirror.guest(&["write -P 1 0 1M"]));

        let new = program.with_extension("new");
        fs::copy(PROGRAM, &new).expect("the new program");
        fs::rename(new, program).expect("it is installed");
        for node in &mirror.nodes {
            node.driver.ensure_gate().await.expect("a new gateway");
        }

        // This write completes only when the head has reconnected to both replicas.
        assert!(mirror.guest(&["write -P 1 0 4k"]));
        mirror
    }

    async fn replace_second_replica(&self) -> std::io::Result<()> {
        let first = &self.nodes[0].config;
        self.nodes[1].driver.replace_replica(VOLUME, &[(first.me, first.gate.ip())]).await
    }

    async fn order_replica_without_head(&self, node: usize) {
        let order = EnsureReplica {
            epoch: EPOCH,
            size_mib: SIZE_MIB,
            base: None,
            serves: None,
            key: Some(KeyName { project: ProjectId::from_u128(1), resource: VOLUME }),
            required: Some(Mark::EMPTY),
            ..crate::order(1, 1)
        };
        self.nodes[node].driver.carry_out(&Op::EnsureReplica(Box::new(order))).await.expect("a replica");
    }

    fn runs_installed_program(&self, node: usize) -> bool {
        let config = &self.nodes[node].config;
        let pid = process::find(&config.paths.copy_pid(VOLUME));
        pid.is_some_and(|pid| !process::is_outdated(pid, &config.program))
    }

    async fn reads_from_second_replica(&mut self, reads: &[&str]) -> bool {
        let second = self.nodes[1].config.me;
        self.order_head(|head| head.replicas.retain(|node, _| *node == second)).await;
        self.guest(reads)
    }
}

#[tokio::test]
async fn old_replicas_are_replaced_in_turn_and_keep_every_write() {
    let mut mirror = Mirror::upgraded().await;
    assert!(mirror.nodes[0].driver.old_replicas().is_empty(), "it is replaced with its head");
    assert_eq!(mirror.nodes[1].driver.old_replicas(), [VOLUME]);
    assert!(mirror.replace_second_replica().await.is_err(), "the first replica is still old");

    let driver = mirror.nodes[0].driver.clone();
    eventually(async || driver.replace_head(VOLUME).await.is_ok() && driver.old_heads().is_empty()).await;
    mirror.next_head().await;
    assert!(mirror.guest(&["write -P 2 1M 1M"]));

    mirror.replace_second_replica().await.expect("it is its turn");
    assert!(mirror.runs_installed_program(0) && mirror.runs_installed_program(1));
    assert!(mirror.guest(&["write -P 3 2M 1M"]));
    assert!(mirror.sync().await.lost.is_empty());

    assert_eq!(mirror.check(1).await, [0, 0]);
    assert!(
        mirror.reads_from_second_replica(&["read -P 1 0 1M", "read -P 2 1M 1M", "read -P 3 2M 1M"]).await
    );
}

#[tokio::test]
async fn an_old_replica_without_a_head_ends_only_when_the_one_before_it_runs_again() {
    let mut mirror = Mirror::upgraded().await;
    let close = Op::RemoveUnit { unit: Unit::Head(VOLUME), epoch: EPOCH };
    mirror.nodes[0].driver.carry_out(&close).await.expect("the head closes");
    for node in 0..2 {
        mirror.order_replica_without_head(node).await;
    }

    mirror.nodes[0].driver.replace_replica(VOLUME, &[]).await.expect("it is the first");
    assert!(mirror.replace_second_replica().await.is_err(), "the first replica does not run");

    mirror.order_replica_without_head(0).await;
    mirror.replace_second_replica().await.expect("it is its turn");
    mirror.order_replica_without_head(1).await;
    assert!(mirror.runs_installed_program(0) && mirror.runs_installed_program(1));

    mirror.next_head().await;
    assert!(mirror.reads_from_second_replica(&["read -P 1 0 1M"]).await);
}
