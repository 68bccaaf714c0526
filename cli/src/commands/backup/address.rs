//! The options with which a server logs in to a backup target.

use std::path::{Path, PathBuf};

use scp_client::v1::BackupTargetAddress;
use scp_model::backup::target::TargetLocation;

use crate::{
    app::App,
    error::{CliError, Result},
    files, terminal,
};

const FILE_BYTES_MAX: usize = 32 << 10;
const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";

#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub struct TargetLogin {
    /// SFTP: the user's password, from this file (- for stdin)
    #[arg(long, value_name = "FILE", conflicts_with = "ssh_key")]
    password_file: Option<PathBuf>,
    /// SFTP: a private key without a passphrase
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<PathBuf>,
    /// SFTP: the host's public key, as ssh-keyscan prints it [default: the one of the first connection]
    #[arg(long, value_name = "KEY")]
    host_key: Vec<String>,
    /// S3: a file with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=… (- for stdin)
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// S3: the certificate of a private CA, in PEM or DER
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// S3: the bucket's region [default: from the host name, or us-east-1]
    #[arg(long)]
    region: Option<String>,
}

/// Parses a target's URL. This is not a clap value parser, because clap's errors would print a password in
/// the URL.
pub fn location(url: &str) -> Result<TargetLocation> {
    TargetLocation::from_url(url).map_err(|why| CliError::usage(format!("the target's URL: {why}")))
}

impl TargetLogin {
    /// Builds a backup target's address from the command-line options alone, without prompting for missing credentials.
    pub fn given(&self, url: Option<&str>, app: &App) -> Result<BackupTargetAddress> {
        let text = |file: Option<&Path>| file.map(|file| files::text(file, FILE_BYTES_MAX)).transpose();
        let url = url.map(location).transpose()?.map(|location| location.url());
        let keys = text(self.credentials_file.as_deref())?;
        let password =
            self.password_file.as_deref().map(|path| terminal::password("Password", Some(path), app.out));
        let host_keys =
            self.host_key.iter().flat_map(|keys| keys.split('\n')).filter(|line| !line.starts_with('#'));

        Ok(BackupTargetAddress {
            url,
            host_keys: host_keys.map(str::to_owned).collect(),
            password: password.transpose()?,
            ssh_key: text(self.ssh_key.as_deref())?,
            ca: self.ca.as_deref().map(|path| files::certificates(path, FILE_BYTES_MAX)).transpose()?,
            region: self.region.clone(),
            access_key: keys.as_deref().map(|credentials| variable(credentials, ACCESS_KEY)).transpose()?,
            secret_key: keys.as_deref().map(|credentials| variable(credentials, SECRET_KEY)).transpose()?,
        })
    }

    /// Completes the address. Credentials that no option gives come from the environment or a prompt.
    pub fn complete(&self, url: &str, app: &App) -> Result<BackupTargetAddress> {
        let mut address = self.given(Some(url), app)?;
        let key = |name: &str, prompt: &str| match std::env::var(name) {
            Ok(value) if !value.is_empty() => Ok(value),
            Ok(_) | Err(_) => terminal::secret(prompt, "--credentials-file FILE"),
        };

        match location(url)? {
            _ if address.has_credentials() => {}
            TargetLocation::Sftp { user, host, .. } => {
                address.password =
                    Some(terminal::password(&format!("Password of {user}@{host}"), None, app.out)?);
            }
            TargetLocation::S3 { .. } => {
                address.access_key = Some(key(ACCESS_KEY, "Access key")?);
                address.secret_key = Some(key(SECRET_KEY, "Secret key")?);
            }
            TargetLocation::Folder { .. } | TargetLocation::Partner { .. } => {}
        }
        Ok(address)
    }
}

/// Finds a variable's value in `text`, which holds shell assignments or an AWS credentials file with one profile.
fn variable(text: &str, name: &str) -> Result<String> {
    let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let values: Vec<&str> =
        pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value).collect();
    match values[..] {
        [value] => Ok(value.trim().trim_matches(['"', '\'']).to_owned()),
        _ => Err(CliError::usage(format!("--credentials-file needs exactly one line {name}=VALUE"))),
    }
}
