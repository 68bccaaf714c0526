//! One health check of a web process, as the router would send a request.

use std::{io, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use scp_model::app::{HealthKind, PORT, Runtime, persistence::FRONT_PORT};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Instance, Prepared,
    net::{self, TcpState},
    relay,
};
use crate::runtime::url_path;

/// How long a worker must run to count as started.
pub(super) const PROCESS_SETTLES_AFTER: Duration = Duration::from_secs(2);

const FRAMES_MAX: usize = 64;
const NEXT_FRAME_WITHIN: Duration = Duration::from_millis(100);

/// The result of a health check, with a sentence that gives the reason.
pub(super) enum Verdict {
    Good,
    /// The instance responded with an error. That shows that it is alive, but is not enough for a new instance to become healthy.
    Bad(String),
    /// The check returned status 500. Unlike 502 or 503, that suggests a broken application rather than one
    /// that is still starting.
    Broken(String),
    Silent(String),
}

struct Answer {
    status: StatusCode,
    is_empty: bool,
}

/// Runs one health check, without a timeout.
pub(super) async fn check(instance: &Instance, prepared: &Prepared) -> Verdict {
    let program = &instance.spec.order.program;
    if program.health.kind == HealthKind::Process {
        tokio::time::sleep(PROCESS_SETTLES_AFTER).await;
        return Verdict::Good;
    }
    if let Some(check) = prepared.entry_point.as_ref().and_then(|it| it.check.as_ref()) {
        if instance.network.connect(prepared.launch.port).await.is_err() {
            return not_listening(prepared);
        }
        return check.run(&prepared.launch.process).await;
    }
    // Check the process's own port, because the front server would accept the connection even if the process
    // is down.
    if (program.health.kind == HealthKind::Port || prepared.launch.front.is_some())
        && instance.network.connect(prepared.launch.port).await.is_err()
    {
        return not_listening(prepared);
    }
    let prefix = url_path(&program.prefix).unwrap_or_default();
    if let Some(path) = prepared.launch.ready_path {
        match get(instance, prepared, &format!("{prefix}{path}")).await {
            Ok(answer) if answer.status == StatusCode::OK => {}
            Ok(_) => return Verdict::Bad("the server runs, but could not load the application".into()),
            Err(verdict) => return verdict,
        }
    }
    let path = match &program.health.kind {
        HealthKind::Port | HealthKind::Process => return Verdict::Good,
        HealthKind::Automatic => format!("{prefix}/"),
        HealthKind::Http { path } if path.starts_with(&format!("{prefix}/")) => path.clone(),
        HealthKind::Http { path } => format!("{prefix}/{}", path.trim_start_matches('/')),
    };
    let Answer { status, is_empty } = match get(instance, prepared, &path).await {
        Ok(answer) => answer,
        Err(verdict) => return verdict,
    };
    let is_automatic = program.health.kind == HealthKind::Automatic;
    if status == StatusCode::INTERNAL_SERVER_ERROR {
        Verdict::Broken(format!("GET {path} returned {status}"))
    } else if status.is_server_error() || status.is_client_error() && !is_automatic {
        Verdict::Bad(format!("GET {path} returned {status}"))
    } else if is_automatic && program.runtime == Runtime::Php && status == StatusCode::OK && is_empty {
        Verdict::Bad(format!("GET {path} returned an empty page, as code for an older PHP often does"))
    } else {
        Verdict::Good
    }
}

fn not_listening(prepared: &Prepared) -> Verdict {
    let mut others = net::ports(prepared.sandbox.first(), TcpState::Listening);
    others.retain(|port| {
        !relay::is_own_port(*port)
            && !crate::neighbours::SIDE_LISTENERS.contains(port)
            && ![PORT, FRONT_PORT, crate::neighbours::NEIGHBOUR_PORT, prepared.launch.port].contains(port)
    });
    let instead = others
        .first()
        .map(|port| format!(", but at port {port}; make it listen on 0.0.0.0:$PORT"))
        .unwrap_or_default();
    let port = prepared.launch.port;
    Verdict::Silent(format!("the process does not listen at port {port} (the variable PORT){instead}"))
}

async fn get(instance: &Instance, prepared: &Prepared, path: &str) -> Result<Answer, Verdict> {
    let stream = instance.network.connect_to_front().await.map_err(|_| not_listening(prepared))?;
    let host = instance.spec.order.hosts.first().map_or("localhost".into(), |host| host.replace('*', "www"));
    let answer = async {
        match &prepared.tls {
            Some(identity) => request(identity.connect(stream).await?, &host, path).await,
            None => request(stream, &host, path).await,
        }
    };
    answer.await.map_err(|error| Verdict::Silent(format!("GET {path} got no response: {error}")))
}

async fn request(stream: impl AsyncRead + AsyncWrite + Unpin, host: &str, path: &str) -> io::Result<Answer> {
    let request = Request::get(path.replace(' ', "%20"))
        .header(header::HOST, host)
        .header(header::USER_AGENT, "scp-health-check")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close")
        .header("x-forwarded-proto", "https")
        .header("x-forwarded-for", "127.0.0.1")
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        let (status, mut body) = (response.status(), response.into_body());
        let mut is_empty = true;
        // Read all of an ordinary page, so that the server logs no broken connection, but not all of an
        // endless stream.
        let mut patience = Duration::MAX;
        for _ in 0..FRAMES_MAX {
            let Ok(Some(Ok(frame))) = tokio::time::timeout(patience, body.frame()).await else { break };
            is_empty &= frame.data_ref().is_none_or(|data| data.trim_ascii().is_empty());
            patience = if is_empty { patience } else { NEXT_FRAME_WITHIN };
        }
        Ok(Answer { status, is_empty })
    };
    let drive = async {
        // Errors of the connection surface through the response.
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        answer = answer => answer,
        never = drive => never,
    }
}
