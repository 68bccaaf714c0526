//! Requests to `scpd`, and the cache of verified sessions, which lets most HTTP requests proceed without waiting for `scpd`.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use scp_host::lock;
use scp_model::site::staff::{Login, Refusal, Reply, Request};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use crate::staff;

/// A session that has not been verified for this long is not used. This limits a departed user's access to
/// less than five minutes.
const VERIFIED_FOR: Duration = Duration::from_secs(200);
const CACHED_MAX: usize = 10_000;
/// Maximum number of concurrent requests to `scpd`, for logins and for session checks each.
const REQUESTS_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Pass {
    pub text: String,
    pub audience: String,
}

pub(in crate::serve) struct Sessions {
    run: PathBuf,
    recheck_interval: Duration,
    cache: Mutex<HashMap<Pass, Cached>>,
    /// A separate limit for logins, so that a flood of guessed passwords does not delay existing sessions.
    login_turns: Semaphore,
    pass_turns: Semaphore,
}

struct Cached {
    login: Arc<Login>,
    verified_at: Instant,
    attempted_at: Instant,
}

impl Cached {
    fn is_valid(&self) -> bool {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        self.verified_at.elapsed() < VERIFIED_FOR && now_ms < u128::from(self.login.expires_at.0)
    }
}

impl Sessions {
    pub fn new(run: PathBuf, recheck_interval: Duration) -> Arc<Self> {
        let login_turns = Semaphore::new(REQUESTS_MAX);
        let pass_turns = Semaphore::new(REQUESTS_MAX);
        Arc::new(Self { run, recheck_interval, cache: Mutex::default(), login_turns, pass_turns })
    }

    pub(super) async fn request(&self, request: Request) -> Result<Reply, Refusal> {
        let is_about_pass = matches!(request, Request::Sign { .. } | Request::Verify { .. });
        let turns = if is_about_pass { &self.pass_turns } else { &self.login_turns };
        let exchange = async {
            let _turn = turns.acquire().await;
            staff::request(&self.run, &request).await
        };

        match timeout(staff::REPLY_TIMEOUT, exchange).await {
            Ok(Ok(Reply::Refused(refusal))) => Err(refusal),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => Err(Refusal::Unavailable),
        }
    }

    pub(super) async fn log_in(&self, request: Request) -> Result<Login, Refusal> {
        let Reply::Login(login) = self.request(request).await? else { return Err(Refusal::Unavailable) };
        Ok(login)
    }

    pub(super) async fn sign(
        &self,
        login: &Login,
        audience: String,
        lifetime_s: Option<u32>,
    ) -> Result<Pass, Refusal> {
        let request = Request::Sign { login: login.clone(), audience: audience.clone(), lifetime_s };
        let Reply::Pass(text) = self.request(request).await? else { return Err(Refusal::Unavailable) };
        Ok(Pass { text, audience })
    }

    /// Verifies a session's signed token (pass), and returns its login. A cached login is rechecked in the background.
    pub(super) async fn check(self: &Arc<Self>, pass: &Pass) -> Result<Arc<Login>, Refusal> {
        match self.cached(pass) {
            Some(login) => Ok(login),
            None => self.clone().refresh(pass.clone()).await,
        }
    }

    fn cached(self: &Arc<Self>, pass: &Pass) -> Option<Arc<Login>> {
        let mut cache = lock(&self.cache);
        let cached = cache.get_mut(pass).filter(|cached| cached.is_valid())?;
        if cached.attempted_at.elapsed() >= self.recheck_interval {
            cached.attempted_at = Instant::now();
            tokio::spawn(self.clone().refresh(pass.clone()));
        }
        Some(cached.login.clone())
    }

    async fn refresh(self: Arc<Self>, pass: Pass) -> Result<Arc<Login>, Refusal> {
        let request = Request::Verify { pass: pass.text.clone(), audience: pass.audience.clone() };
        let verified = self.log_in(request).await.map(Arc::new);
        match &verified {
            Ok(login) => self.remember(pass, login.clone()),
            Err(
                Refusal::Denied
                | Refusal::PasswordMustChange
                | Refusal::WrongCode
                | Refusal::NoAuthenticator
                | Refusal::SingleFactorProvider,
            ) => drop(lock(&self.cache).remove(&pass)),
            Err(Refusal::Throttled | Refusal::Unavailable) => {}
        }

        verified
    }

    pub(super) fn remember(&self, pass: Pass, login: Arc<Login>) {
        let mut cache = lock(&self.cache);
        let now = Instant::now();

        // Drop invalid sessions only when the map would have to grow, so that most calls need no scan.
        if cache.len() >= cache.capacity().min(CACHED_MAX) {
            cache.retain(|_, cached| cached.is_valid());
        }
        if cache.len() < CACHED_MAX || cache.contains_key(&pass) {
            cache.insert(pass, Cached { login, verified_at: now, attempted_at: now });
        }
    }
}
