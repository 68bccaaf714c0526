//! Copies the primary with `pg_basebackup`. Its connections pass through `scpd`, which charges them to the background budget.

use std::{fs, io, net::Ipv4Addr};

use scp_host::namespace::Namespace;
use tokio::{net::TcpListener, task::JoinSet};

use super::Postgres;
use crate::{
    paced::Paced,
    proxy,
    reach::{ConnectionKind, listen},
};

const BUFFER_BYTES: usize = 256 << 10;

impl Postgres {
    pub(super) async fn copy_primary(&self) -> io::Result<()> {
        let _ = fs::remove_dir_all(self.site.data.join("new"));
        // Delete the old data first, because the disk has no space for two copies.
        let _ = fs::remove_dir_all(self.data());
        let first = self.site.sandboxes.find(&self.site.name);
        let first = first.ok_or_else(|| io::Error::other("the sandbox does not run"))?;
        let listener = listen(&Namespace::of_process(first)?, (Ipv4Addr::LOCALHOST, 0).into())?;

        let backup = self.program("pg_basebackup");
        let port = listener.local_addr()?.port().to_string();
        let words = [
            &backup,
            "--pgdata=/data/new",
            "--host=127.0.0.1",
            "--port",
            &port,
            "--username=scp",
            "--no-password",
            "--wal-method=stream",
            "--checkpoint=fast",
            // Disable the timeout, because a rate-limited stream answers late. The gateway closes the
            // connections of a dead server anyway.
            "--dbname=options=--wal_sender_timeout=0",
            // The caller syncs the file system once, instead of a thousand files one by one.
            "--no-sync",
        ];

        tokio::select! {
            copied = self.at_upstream(&words) => drop(copied?),
            failed = self.relay(TcpListener::from_std(listener)?) => return failed,
        }

        fs::rename(self.site.data.join("new"), self.data())
    }

    /// Relays the connections of `pg_basebackup` to the primary. Returns only with an error.
    async fn relay(&self, listener: TcpListener) -> io::Result<()> {
        let mut connections = JoinSet::new();
        loop {
            let (mut client, _) = listener.accept().await?;
            client.set_nodelay(true)?;

            let (from, to) =
                proxy::open(&self.site.run, self.site.database, ConnectionKind::Follow).await?.into_split();
            connections.spawn(async move {
                let mut primary = tokio::io::join(Paced::new(from), to);
                tokio::io::copy_bidirectional_with_sizes(
                    &mut client,
                    &mut primary,
                    BUFFER_BYTES,
                    BUFFER_BYTES,
                )
                .await
            });
        }
    }
}
