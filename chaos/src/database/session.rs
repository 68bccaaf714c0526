//! A client connection to the database under test, through a node, in the engine's protocol.

use std::{
    net::Ipv4Addr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result};
use mysql::{Conn, OptsBuilder, prelude::Queryable};
use scp_client::client::Console;
use tokio::{net::TcpListener, task::JoinHandle, time::timeout};
use tokio_postgres::{Config, NoTls, SimpleQueryMessage};

use super::{Engine, NAME};

/// Connection timeout. It is longer than the database proxy makes a new connection wait for a primary.
const CONNECTED_WITHIN: Duration = Duration::from_secs(12);
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
const BUFFER_BYTES: usize = 64 << 10;

enum Client {
    Postgres(tokio_postgres::Client),
    /// The MySQL client blocks, so its calls run on blocking threads.
    Mysql(Arc<Mutex<Conn>>),
}

/// A database connection, closed on drop.
pub struct Session {
    client: Client,
    carried: Vec<JoinHandle<()>>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.carried.iter().for_each(JoinHandle::abort);
    }
}

impl Session {
    pub async fn open(engine: Engine, console: Console, password: &str) -> Result<Self> {
        match engine {
            Engine::Postgres => Self::postgres(console, password).await,
            Engine::Mysql => Self::mysql(console, password).await,
        }
    }

    async fn postgres(console: Console, password: &str) -> Result<Self> {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        // Ignore the tunnel's result: the database client notices a failure.
        let way = tokio::spawn(async move { drop(console.carry(far).await) });
        let mut config = Config::new();
        config.user(NAME).password(password).dbname(NAME);

        let (client, connection) = timeout(CONNECTED_WITHIN, config.connect_raw(near, NoTls)).await??;
        let protocol = tokio::spawn(async move { drop(connection.await) });
        Ok(Self { client: Client::Postgres(client), carried: vec![way, protocol] })
    }

    async fn mysql(console: Console, password: &str) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let way = tokio::spawn(async move {
            if let Ok((stream, _)) = listener.accept().await {
                drop(console.carry(stream).await);
            }
        });

        let options = OptsBuilder::new()
            .ip_or_hostname(Some(address.ip().to_string()))
            .tcp_port(address.port())
            .prefer_socket(false)
            .user(Some(NAME))
            .pass(Some(password))
            .db_name(Some(NAME))
            .read_timeout(Some(ANSWERS_WITHIN));
        let connect = tokio::task::spawn_blocking(move || Conn::new(options));
        let session = |client| Self { client, carried: vec![way] };
        let connection = timeout(CONNECTED_WITHIN, connect).await???;
        Ok(session(Client::Mysql(Arc::new(Mutex::new(connection)))))
    }

    /// Executes a statement and returns the numbers in its result.
    pub async fn ask(&self, statement: String) -> Result<Vec<i64>> {
        let asked = async {
            match &self.client {
                Client::Postgres(client) => {
                    let answer = client.simple_query(&statement).await?;
                    let number = |message| match message {
                        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
                        _ => None,
                    };
                    let numbers = answer.into_iter().filter_map(number);
                    numbers.map(|text| text.parse().context("an answer is no number")).collect()
                }
                Client::Mysql(connection) => {
                    let connection = connection.clone();
                    let ask = move || {
                        connection.lock().unwrap_or_else(PoisonError::into_inner).query::<i64, _>(statement)
                    };
                    Ok(tokio::task::spawn_blocking(ask).await??)
                }
            }
        };
        timeout(ANSWERS_WITHIN, asked).await?
    }
}
