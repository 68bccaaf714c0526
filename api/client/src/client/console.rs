//! WebSocket client for the serial console and for connections to a VM's ports: a bidirectional byte stream.

use std::pin::Pin;

use bytes::Bytes;
use futures::{SinkExt, StreamExt, stream::SplitSink, stream::SplitStream};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixStream},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{
        self, Message,
        client::IntoClientRequest,
        http::{HeaderValue, Request, header::AUTHORIZATION},
        protocol::WebSocketConfig,
    },
};

use super::{
    Client, ClientError, Door, Result,
    send::{Call, describe, problem},
};
use crate::{
    routes,
    v1::{self, ConnectQuery, Consistency},
};

/// Message size limit. Console messages are small, so a larger one does not come from a console.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

const READ_BYTES: usize = 32 << 10;

trait Stream: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

type Socket = WebSocketStream<Pin<Box<dyn Stream>>>;

/// An open console.
pub struct Console {
    pub input: ConsoleInput,
    pub output: ConsoleOutput,
}

impl Console {
    /// Copies bytes between the console and `stream`, in both directions, until one side closes.
    pub async fn carry(self, stream: impl AsyncRead + AsyncWrite) -> Result<()> {
        let Self { mut input, mut output } = self;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut buffer = vec![0u8; READ_BYTES];
        loop {
            tokio::select! {
                received = output.receive() => {
                    let Some(bytes) = received? else { return Ok(()) };
                    if writer.write_all(&bytes).await.is_err() {
                        return Ok(());
                    }
                }
                read = reader.read(&mut buffer) => match read {
                    Ok(count @ 1..) => input.send(Bytes::copy_from_slice(&buffer[..count])).await?,
                    Ok(0) | Err(_) => return input.close().await,
                },
            }
        }
    }
}

/// The half of a console that writes to the guest.
pub struct ConsoleInput(SplitSink<Socket, Message>);

/// The half of a console that reads from the guest.
pub struct ConsoleOutput(SplitStream<Socket>);

impl ConsoleInput {
    pub async fn send(&mut self, bytes: impl Into<Bytes>) -> Result<()> {
        self.0.send(Message::Binary(bytes.into())).await.map_err(lost)
    }

    pub async fn close(&mut self) -> Result<()> {
        self.0.close().await.map_err(lost)
    }
}

impl ConsoleOutput {
    /// Returns the guest's next output; `None` if the console was closed gracefully.
    pub async fn receive(&mut self) -> Result<Option<Bytes>> {
        loop {
            match self.0.next().await {
                Some(Ok(Message::Binary(bytes))) => return Ok(Some(bytes)),
                Some(Ok(Message::Close(Some(frame)))) if !frame.reason.is_empty() => {
                    return Err(ClientError::Lost { why: frame.reason.to_string(), request: None });
                }
                Some(Ok(Message::Close(_))) | None => return Ok(None),
                Some(Ok(Message::Text(_) | Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                Some(Err(error)) => return Err(lost(error)),
            }
        }
    }
}

fn lost(error: tungstenite::Error) -> ClientError {
    ClientError::Lost { why: describe(&error), request: None }
}

impl Client {
    /// Opens the serial console of a VM, through whichever node answers first.
    pub async fn console(&self, vm: &str, project: Option<&str>) -> Result<Console> {
        self.open_on_any_node(routes::open::call(vm).within(project)).await
    }

    /// Opens the screen of a VM: a connection to its VNC server.
    pub async fn screen(&self, vm: &str, project: Option<&str>) -> Result<Console> {
        self.open_on_any_node(routes::screen::call(vm).within(project)).await
    }

    /// Opens a TCP connection to a port of a VM, bypassing its security groups. Closing the input ends the connection.
    pub async fn connect(&self, vm: &str, port: u16, project: Option<&str>) -> Result<Console> {
        let query = ConnectQuery { port, project: project.map(Into::into) };
        self.open_on_any_node(routes::connect_vm::call(vm).query(&query)).await
    }

    /// Opens a connection to a database's primary, which carries the engine's wire protocol. Waits if a primary is being elected.
    pub async fn connect_database(&self, database: &str, project: Option<&str>) -> Result<Console> {
        self.open_on_any_node(routes::connect_database::call(database).within(project)).await
    }

    /// Opens a connection to a database for loading a dump. Unlike an ordinary connection, it is not audited as a data export.
    pub async fn connect_for_import(&self, database: &str) -> Result<Console> {
        let query = vec![("import".to_owned(), "true".to_owned())];
        self.open_on_any_node(routes::connect_database::call(database).pairs(query)).await
    }

    /// Attaches to the terminal of a task that is waiting for a client.
    pub async fn task_terminal(&self, app: &str, project: Option<&str>, task: u64) -> Result<Console> {
        self.open_on_any_node(routes::task_terminal::call(app, task).within(project)).await
    }

    /// Tries each node in turn, until one is reachable.
    async fn open_on_any_node(&self, call: Call) -> Result<Console> {
        let mut tried = Vec::new();
        for round in 0..self.address_count() {
            match timeout(self.deadline, self.open_socket(&call, round)).await {
                Ok(Ok(console)) => {
                    self.prefer(round);
                    return Ok(console);
                }
                Ok(Err(ClientError::Unreachable { tried: more })) => tried.extend(more),
                Ok(Err(error)) => return Err(error),
                Err(_) => tried.push(format!("{}: no answer in time", self.address(round))),
            }
        }

        Err(ClientError::Unreachable { tried })
    }

    async fn open_socket(&self, call: &Call, round: usize) -> Result<Console> {
        let address = self.address(round);
        let mut url = self.url(&address, &call.path)?;
        url.query_pairs_mut().extend_pairs(&call.query);

        let url = match &self.shared.door {
            Door::Https { .. } => url.as_str().replacen("https:", "wss:", 1),
            Door::Unix { .. } => url.as_str().replacen("http:", "ws:", 1),
        };

        let config_error = |why: String| ClientError::Config { why };
        let mut request: Request<()> =
            url.into_client_request().map_err(|error| config_error(error.to_string()))?;
        if let Some(token) = &self.token {
            let value = HeaderValue::from_str(&format!("Bearer {token}"));
            request
                .headers_mut()
                .insert(AUTHORIZATION, value.map_err(|error| config_error(error.to_string()))?);
        }
        if self.consistency == Consistency::Stale {
            request.headers_mut().insert(v1::CONSISTENCY, HeaderValue::from_static("stale"));
        }

        let stream = self.open_stream(&address).await?;
        let config = WebSocketConfig::default()
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        match client_async_with_config(request, stream, Some(config)).await {
            Ok((socket, _)) => {
                let (input, output) = socket.split();
                Ok(Console { input: ConsoleInput(input), output: ConsoleOutput(output) })
            }
            Err(tungstenite::Error::Http(response)) => {
                let body = response.body().as_deref().unwrap_or_default();
                Err(ClientError::Problem(Box::new(problem(response.status(), body))))
            }
            Err(error) => Err(lost(error)),
        }
    }

    async fn open_stream(&self, address: &str) -> Result<Pin<Box<dyn Stream>>> {
        let unreachable = |error: std::io::Error| ClientError::Unreachable {
            tried: vec![format!("{address}: {}", describe(&error))],
        };
        match &self.shared.door {
            Door::Unix { path } => Ok(Box::pin(UnixStream::connect(path).await.map_err(unreachable)?)),
            Door::Https { tls, .. } => {
                let tcp = TcpStream::connect(address).await.map_err(unreachable)?;
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
                let name = ServerName::try_from(host)
                    .map_err(|error| ClientError::Config { why: format!("{address}: {error}") })?;
                let stream = TlsConnector::from(tls.clone()).connect(name, tcp).await.map_err(unreachable)?;
                Ok(Box::pin(stream))
            }
        }
    }
}
