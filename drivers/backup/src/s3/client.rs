//! Signed requests to a bucket, with retries and error messages. A signed URL is a secret, and appears in no error.

use std::{collections::BTreeMap, error::Error as _, sync::Arc, time::Duration};

use data_encoding::BASE64;
use md5::{Digest as _, Md5};
use reqwest::{RequestBuilder, Response, StatusCode, Url, header, redirect::Policy};
use rusty_s3::{Credentials, Method, UrlStyle, signing::sign};
use scp_model::{
    Text,
    backup::target::{TargetCredentials, TargetLocation},
};
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    rest::{RepositoryFile, Result},
    texts,
    vault::{VaultError, failed},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Delays between retries. S3 servers reject requests under load, and expect a retry.
const RETRY_PAUSES_MS: [u64; 3] = [200, 1000, 4000];
/// How long a request's signature is valid. It equals the clock skew that S3 tolerates.
const SIGNATURE_VALID_S: u64 = 900;
/// Maximum size of a response body. A page of 1,000 objects with the longest keys is smaller.
const BODY_BYTES_MAX: usize = 4 << 20;
const MESSAGE_CHARACTERS_MAX: usize = 300;

/// A target's bucket and prefix.
#[derive(Clone)]
pub struct Bucket {
    http: reqwest::Client,
    credentials: Arc<Credentials>,
    pub(super) address: Arc<rusty_s3::Bucket>,
    /// Key prefix: empty, or with a trailing slash.
    pub(super) prefix: String,
}

pub(super) struct Request {
    /// The permission that the request needs, for messages.
    action: &'static str,
    method: Method,
    file: Option<RepositoryFile>,
    /// Query parameters. Like the headers they are sorted, because the S3 signature requires that.
    query: BTreeMap<&'static str, String>,
    headers: BTreeMap<&'static str, String>,
    body: String,
}

impl Request {
    pub(super) fn new(method: Method, action: &'static str) -> Self {
        Self {
            action,
            method,
            file: None,
            query: BTreeMap::new(),
            headers: BTreeMap::new(),
            body: String::new(),
        }
    }

    /// Addresses the request to one version of a file's object. An empty `version_id` selects the current version.
    pub(super) fn object(self, file: RepositoryFile, version_id: &str) -> Self {
        let request = Self { file: Some(file), ..self };
        if version_id.is_empty() { request } else { request.query("versionId", version_id) }
    }

    pub(super) fn query(mut self, name: &'static str, value: &str) -> Self {
        self.query.insert(name, value.into());
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    pub(super) fn body(self, body: String) -> Self {
        let checksum = BASE64.encode(&Md5::digest(body.as_bytes()));
        Self { body, ..self }.header("content-md5", &checksum)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorResponse {
    code: String,
    message: String,
}

impl Bucket {
    /// Creates a client without sending a request. Only these credentials are used, never those of the
    /// environment.
    pub fn new(location: &TargetLocation, credentials: &TargetCredentials) -> Result<Self> {
        let (
            TargetLocation::S3 { endpoint, region, bucket, prefix, authority },
            TargetCredentials::S3 { access_key, secret_key },
        ) = (location, credentials)
        else {
            return Err(failed(texts::s3_target_needs_bucket_access()));
        };

        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        if !is_valid_path(bucket, &prefix) {
            return Err(failed(texts::not_valid_bucket_prefix(&format!("{bucket}/{prefix}"))));
        }

        let address = Url::parse(endpoint)
            .ok()
            .and_then(|url| rusty_s3::Bucket::new(url, UrlStyle::Path, bucket.clone(), region.clone()).ok());
        let address = address.ok_or_else(|| failed(format!("{endpoint} is not an HTTP or HTTPS address")))?;

        let http = scp_host::outbound::http_client(authority.as_deref())
            .map_err(failed)?
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(SILENCE_MAX)
            .build()
            .map_err(transport_error)?;

        Ok(Self {
            http,
            credentials: Arc::new(Credentials::new(access_key, secret_key)),
            address: Arc::new(address),
            prefix,
        })
    }

    pub(super) fn url(&self, file: RepositoryFile) -> Url {
        self.address.object_url(&format!("{}{file}", self.prefix))
    }

    pub(super) async fn send(&self, request: Request) -> Result<Response> {
        Ok(self.send_unless(request, &[]).await?.expect("no error code is expected"))
    }

    /// Sends a request. Returns `None` instead of an error if the server responds with one of the `expected` error codes.
    pub(super) async fn send_unless(&self, request: Request, expected: &[&str]) -> Result<Option<Response>> {
        for pause_ms in RETRY_PAUSES_MS {
            match self.attempt(&request, expected).await {
                Err(VaultError::Unreachable(_)) => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
                result => return result,
            }
        }
        self.attempt(&request, expected).await
    }

    async fn attempt(&self, request: &Request, expected: &[&str]) -> Result<Option<Response>> {
        let response = self.signed(request)?.send().await.map_err(transport_error)?;
        let status = response.status();
        if status.is_success() {
            return Ok(Some(response));
        }

        let ErrorResponse { code, message } = xml::<ErrorResponse>(response).await.unwrap_or_default();
        if expected.contains(&code.as_str()) {
            return Ok(None);
        }

        let cause = format!("{status} {code} {message}");
        let cause: String = cause.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARACTERS_MAX).collect();
        let text = texts::s3_failed_in_bucket(&request.action, &self.address.name(), &cause.trim_end());

        let is_transient = status == StatusCode::TOO_MANY_REQUESTS
            || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
        if is_transient {
            return Err(VaultError::Unreachable(text.into()));
        }

        Err(failed(text.then(&remedy(&code))))
    }

    fn signed(&self, request: &Request) -> Result<RequestBuilder> {
        let url = match request.file {
            Some(file) => self.url(file),
            None => self.address.base_url().clone(),
        };
        let query = request.query.iter().map(|(name, value)| (*name, value.as_str()));
        let headers = request.headers.iter().map(|(name, value)| (*name, value.as_str()));
        let key = self.credentials.key();
        let secret = self.credentials.secret();
        let region = self.address.region();

        let now = jiff::Timestamp::now();
        let method = request.method;
        let url =
            sign(&now, method, url, key, secret, None, region, SIGNATURE_VALID_S, query, headers.clone());
        let mut signed = self.http.request(method.to_str().parse::<reqwest::Method>().map_err(failed)?, url);
        if method == Method::Put {
            signed = signed.header(header::CONTENT_LENGTH, request.body.len()).body(request.body.clone());
        }

        for (name, value) in headers {
            signed = signed.header(name, value);
        }
        Ok(signed)
    }
}

/// Whether the bucket's name needs no escaping, and a URL keeps every segment of the path.
fn is_valid_path(bucket: &str, prefix: &str) -> bool {
    let is_plain = bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let path = format!("{bucket}/{prefix}");
    is_plain && !path.split_terminator('/').any(|segment| matches!(segment, "" | "." | ".."))
}

fn remedy(code: &str) -> Text {
    match code {
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => texts::check_access_key_secret_key(),
        "AccessDenied" => texts::grant_permission_access_key_check(),
        "RequestTimeTooSkewed" => texts::check_server_clock(),
        "PermanentRedirect" | "AuthorizationQueryParametersError" | "IllegalLocationConstraintException" => {
            texts::use_bucket_region_region_endpoint()
        }
        "BucketAlreadyExists" | "InvalidBucketName" => texts::choose_another_name_for_bucket(),
        _ => texts::check_endpoint_bucket_settings(),
    }
}

pub(super) fn transport_error(error: reqwest::Error) -> VaultError {
    let error = error.without_url();
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    let text = texts::connection_s3_server_failed(&error);
    VaultError::Unreachable(causes.fold(text, |text, cause| text.colon(&cause)).into())
}

pub(super) async fn small_body(mut response: Response) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(transport_error)? {
        body.extend_from_slice(&chunk);
        if body.len() > BODY_BYTES_MAX {
            return Err(failed("the S3 server's response is too long. Check the endpoint"));
        }
    }
    Ok(body)
}

pub(super) async fn xml<T: DeserializeOwned>(response: Response) -> Result<T> {
    let body = small_body(response).await?;
    quick_xml::de::from_reader(body.as_slice()).map_err(|error| {
        let cause = error.source().unwrap_or(&error);
        failed(format!("the S3 server's response cannot be read ({cause}). Check the endpoint"))
    })
}
