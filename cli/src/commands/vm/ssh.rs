//! `scpctl vm ssh`: the user's own ssh client, connected through a node of the city.
//!
//! ```text
//!   ssh ── ProxyCommand: scpctl vm ssh --proxy ── any node ── the VM's node ── port 22 of the VM
//! ```

use std::{os::unix::process::CommandExt, process::Command, time::Duration};

use bytes::Bytes;
use scp_client::{client::Console, v1::Vm};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use crate::{
    app::App,
    contexts,
    error::{CliError, Exit, Result},
};

/// Default users by distribution. Images are mostly named after their distribution, whose cloud images have a
/// user of that name.
const USERS: [(&str, &str); 12] = [
    ("debian", "debian"),
    ("ubuntu", "ubuntu"),
    ("fedora", "fedora"),
    ("alma", "almalinux"),
    ("rocky", "rocky"),
    ("centos", "cloud-user"),
    ("rhel", "cloud-user"),
    ("opensuse", "opensuse"),
    ("sles", "ec2-user"),
    ("alpine", "alpine"),
    ("arch", "arch"),
    ("freebsd", "freebsd"),
];

/// How long to wait for a booting guest to accept connections.
const BOOT_WITHIN: Duration = Duration::from_secs(60);
/// Deadline for connecting to the guest. The node spends seconds on each address of an unresponsive guest, so
/// with the usual deadline the node itself would appear unreachable.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the VM; the user is that of the image unless you say another
    #[arg(value_name = "[USER@]VM")]
    pub vm: String,
    /// Private key to log in with [default: what ssh finds]
    #[arg(long, short, value_name = "FILE")]
    pub identity: Option<std::path::PathBuf>,
    /// Port of its SSH server
    #[arg(long, default_value_t = 22, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Carry stdin and stdout, for an ssh client
    #[arg(long, hide = true)]
    pub proxy: bool,
    /// Run this and end, instead of a shell
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let (user, name) = match args.vm.rsplit_once('@') {
        Some((user, name)) => (Some(user), name),
        None => (None, args.vm.as_str()),
    };
    let client = app.client().await?;
    if args.proxy {
        return relay(connect_with_retries(name, args.port, app).await?).await;
    }

    let vm = client.get_vm(name, app.within(name).as_deref()).await?;
    let program = std::env::current_exe()
        .map_err(|error| CliError::failed(format!("the path of scpctl cannot be determined: {error}")))?;
    let mut ssh = Command::new("ssh");
    ssh.arg("-o")
        .arg(format!("ProxyCommand={}", proxy_command(&program.to_string_lossy(), app, &vm, args.port)));
    // Remember host keys by ID, because a name may be reused for another VM with another key.
    ssh.arg("-o").arg(format!("HostKeyAlias={}", vm.id)).args(["-o", "StrictHostKeyChecking=accept-new"]);

    let known_keys = contexts::path()?.with_file_name("known_hosts");
    ssh.arg("-o").arg(format!("UserKnownHostsFile=\"{}\"", known_keys.display()));

    if let Some(user) = user.or_else(|| image_user(&vm)) {
        ssh.args(["-l", user]);
    }
    if let Some(identity) = &args.identity {
        ssh.arg("-i").arg(identity);
    }

    ssh.arg(&vm.name).args(&args.command);
    app.out.detail(format!("{ssh:?}"));

    let error = ssh.exec();
    Err(match error.kind() {
        std::io::ErrorKind::NotFound => CliError::failed("there is no ssh client on this machine")
            .remedy("install one: apt install openssh-client"),
        _ => CliError::failed(format!("ssh cannot be started: {error}")),
    })
}

/// Connects with retries, because a guest that was just started takes some time to listen.
async fn connect_with_retries(vm: &str, port: u16, app: &App) -> Result<Console> {
    let client = app.client().await?;
    let vm = client.get_vm(vm, app.within(vm).as_deref()).await?;
    let patient = client.clone().with_deadline(ANSWER_WITHIN);

    let patience = BOOT_WITHIN.min(Duration::from_secs(app.global.timeout));
    let started = Instant::now();
    loop {
        match patient.connect(&vm.id, port, None).await.map_err(CliError::from) {
            Err(error) if error.exit == Exit::NotFound => app.out.detail(&error.what),
            other => return other,
        }

        if started.elapsed() >= patience {
            let what = format!("VM {} does not answer at port {port}", vm.name);
            return Err(CliError::not_found(what)
                .because("it is still booting, or its SSH server is not running")
                .remedy(format!("see how far it is: scpctl vm log {}", vm.name)));
        }

        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn image_user(vm: &Vm) -> Option<&'static str> {
    let image = vm.image.name.to_lowercase();
    USERS.iter().find(|(distribution, _)| image.starts_with(distribution)).map(|(_, user)| *user)
}

/// Builds ssh's `ProxyCommand`, which runs `scpctl` again with the options of this invocation.
fn proxy_command(program: &str, app: &App, vm: &Vm, port: u16) -> String {
    let global = &app.global;
    let mut words = vec![program.to_owned(), "--quiet".into(), format!("--timeout={}", global.timeout)];
    let socket = global.socket.as_ref().map(|path| path.display().to_string());
    for (option, value) in [("--node", &global.node), ("--context", &global.context), ("--socket", &socket)] {
        if let Some(value) = value {
            words.extend([option.to_owned(), value.clone()]);
        }
    }

    words.extend(["vm", "ssh", "--proxy", "--port"].map(str::to_owned));
    words.extend([port.to_string(), vm.id.clone()]);
    words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell, and escapes ssh's own `%`.
fn quoted(word: &str) -> String {
    scp_client::shell::quoted(word).replace('%', "%%")
}

/// Relays bytes in both directions until one side ends.
async fn relay(connection: Console) -> Result<()> {
    let Console { mut input, mut output } = connection;
    let mut stdin = tokio::io::stdin();
    let mut stdout = tokio::io::stdout();
    let mut buffer = vec![0u8; 32 << 10];
    loop {
        tokio::select! {
            received = output.receive() => match received? {
                Some(bytes) => {
                    let written = async { stdout.write_all(&bytes).await?; stdout.flush().await };
                    written.await.map_err(|error| crate::error::stdout_failed(&error))?;
                }
                None => return Ok(()),
            },
            read = stdin.read(&mut buffer) => match read {
                Ok(count @ 1..) => input.send(Bytes::copy_from_slice(&buffer[..count])).await?,
                Ok(0) | Err(_) => {
                    let _ = input.close().await;
                    return Ok(());
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_word_stays_one_word_in_the_shell_that_ssh_starts() {
        assert_eq!(quoted("/usr/bin/scpctl"), "/usr/bin/scpctl");
        assert_eq!(quoted("it's; rm %h"), r#""it's; rm %%h""#);
    }

    #[test]
    fn the_user_is_that_of_the_image() {
        let mut vm = testing::vm("web", scp_client::v1::VmPhase::Running);
        for (image, user) in [("debian-12", Some("debian")), ("Ubuntu 24.04", Some("ubuntu")), ("ours", None)]
        {
            vm.image.name = image.into();
            assert_eq!(image_user(&vm), user);
        }
    }
}
