//! Runs git. The repository is bare, so no hook, filter or configuration of its own takes effect.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::Command,
};

use scp_model::{
    Text,
    app::source::{GitAddress, GitSource, is_commit},
};

use super::{NewestVersion, Place, directory_and_file, local_failure, output_of};
use crate::{Error, Result, job::Context, texts};

/// Answers git's request for a login. `printf` is built in, so the token is on no command line.
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$SOURCE_USER" "$SOURCE_TOKEN"; }; f"#;
/// Most servers take any name with a token.
const DEFAULT_USER: &str = "git";
/// The name under which `ssh` knows the server, whose address it never sees.
const HOST_ALIAS: &str = "source";
/// Makes the archive equal to a working tree, whatever the repository's attributes say.
const ATTRIBUTES: &str = "* -export-ignore -export-subst\n";
const SHA256_CHARS: usize = 64;

pub(super) struct Git<'a> {
    source: &'a GitSource,
    address: GitAddress<'a>,
    place: Place<'a>,
    bundle: PathBuf,
    known_hosts: PathBuf,
    ssh_command: String,
}

impl<'a> Git<'a> {
    pub(super) fn new(source: &'a GitSource, place: Place<'a>) -> Result<Self> {
        let address = GitAddress::parse(&source.url).ok_or_else(|| Error::usage(texts::git_url_forms()))?;
        let bundle = place.write_bundle(&source.authority)?;

        // ssh refuses a key without its last line break, and one that others can read.
        let key = place.write("key", &format!("{}\n", source.deploy_key.trim()))?;
        fs::set_permissions(&key, Permissions::from_mode(0o600)).map_err(local_failure)?;
        let pinned: Vec<String> =
            source.host_key.lines().map(|line| format!("{HOST_ALIAS} {line}\n")).collect();
        let known_hosts = place.write("known_hosts", &pinned.concat())?;

        let checking = if pinned.is_empty() { "accept-new" } else { "yes" };
        let settings = format!(
            "HostName 127.0.0.1\nHostKeyAlias {HOST_ALIAS}\nUserKnownHostsFile {}\nGlobalKnownHostsFile /dev/null\n\
             StrictHostKeyChecking {checking}\nUpdateHostKeys no\nCheckHostIP no\nIdentityFile {}\nIdentitiesOnly yes\n\
             User {DEFAULT_USER}\nBatchMode yes\nConnectTimeout 30\nServerAliveInterval 30\nLogLevel ERROR\n",
            known_hosts.display(),
            key.display(),
        );
        let settings = place.write("ssh_config", &settings)?;
        // git appends the URL's port, but ssh takes the first one.
        let ssh_command = format!("ssh -F {} -p {}", settings.display(), place.port);

        Ok(Self { source, address, place, bundle, known_hosts, ssh_command })
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.place.command("git");
        command.envs([
            ("GIT_DIR", "repository"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_ALLOW_PROTOCOL", "https:ssh"),
            ("GIT_HTTP_LOW_SPEED_LIMIT", "1"),
            ("GIT_HTTP_LOW_SPEED_TIME", "120"),
            ("GIT_SSH_COMMAND", self.ssh_command.as_str()),
        ]);
        command.env("GIT_SSL_CAINFO", &self.bundle);

        // The helper is only for this server, so a redirect to another one gets no token.
        let GitSource { user, token, .. } = self.source;
        if !token.is_empty() {
            let GitAddress { host, port, .. } = self.address;
            command.arg("-c").arg(format!("credential.https://{host}:{port}.helper={CREDENTIAL_HELPER}"));
            command.env("SOURCE_USER", if user.is_empty() { DEFAULT_USER } else { user.as_str() });
            command.env("SOURCE_TOKEN", token);
        }
        command.args(arguments);
        command
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = output_of(&mut self.command(arguments), &self.source.token);
        Ok(String::from_utf8_lossy(&output.map_err(|error| self.explained(error))?).into_owned())
    }

    /// Adds the likely remedy to a failure of git.
    fn explained(&self, error: Error) -> Error {
        if error.remedy.is_some() {
            return error;
        }

        let remedy = remedy_for(&error.why.join("\n").to_lowercase());
        Error { what: texts::repository_cannot_be_read(&self.source.url).into(), ..error }.remedy(remedy)
    }

    pub(super) fn find_commit(&self) -> Result<NewestVersion> {
        let GitSource { url, branch, .. } = self.source;
        let wanted = if branch.is_empty() { "HEAD".to_owned() } else { format!("refs/heads/{branch}") };
        let listed = self.run(&["ls-remote", "--symref", "--", url, &wanted])?;

        let Some((commit, target)) = read_reference(&listed, &wanted) else {
            let shown = if branch.is_empty() { "HEAD" } else { branch.as_str() };
            return Err(Error::not_found(texts::repository_has_no_branch(url, &shown))
                .remedy(texts::name_branch_or_path().colon(&"--branch NAME")));
        };
        let branch = if branch.is_empty() { target.unwrap_or_default() } else { branch.as_str() };

        let known = fs::read_to_string(&self.known_hosts).map_err(local_failure)?;
        let keys: Vec<&str> = known.lines().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
        Ok(NewestVersion { id: commit.into(), branch: branch.into(), host_key: keys.join("\n") })
    }

    pub(super) fn archive(&self, commit: &str, context: &dyn Context) -> Result<()> {
        let hash = if commit.len() == SHA256_CHARS { "sha256" } else { "sha1" };
        self.run(&["init", "--quiet", "--bare", "--template=", "--object-format", hash])?;
        self.run(&["fetch", "--quiet", "--depth=1", "--no-tags", "--", &self.source.url, commit])?;

        let (directory, _) = directory_and_file(&self.source.path);
        let tree = if directory.is_empty() { commit.to_owned() } else { format!("{commit}:{directory}") };
        let Ok(entries) = self.run(&["ls-tree", "-r", &tree]) else {
            return Err(Error::usage(texts::commit_has_no_directory(&directory))
                .remedy(texts::name_branch_or_path().colon(&"--path PATH")));
        };
        self.check_completeness(&tree, &entries)?;

        fs::create_dir_all(self.place.home.join("repository/info")).map_err(local_failure)?;
        self.place.write("repository/info/attributes", ATTRIBUTES)?;
        let mut command = self.command(&["archive", "--format=tar.gz", "--prefix=source/", &tree]);
        command.stdout(context.output().map_err(local_failure)?);
        output_of(&mut command, "").map(drop).map_err(|error| self.explained(error))
    }

    /// Refuses a tree whose archive would silently lack files.
    fn check_completeness(&self, tree: &str, entries: &str) -> Result<()> {
        let submodule =
            entries.lines().find_map(|line| Some(line.strip_prefix("160000 ")?.split_once('\t')?.1));
        // These are two lines of Git LFS's pointers. git grep fails if it finds nothing.
        let search =
            ["grep", "-lIE", "--all-match", "-e", "^oid sha256:[0-9a-f]{64}$", "-e", "^size [0-9]+$", tree];
        let pointers = self.run(&search).unwrap_or_default();
        let large_file = pointers.lines().find_map(|line| line.strip_prefix(tree)?.strip_prefix(':'));

        match submodule.or(large_file) {
            Some(path) => {
                Err(Error::usage(texts::path_is_outside_repository(&path)).remedy(texts::push_working_tree()))
            }
            None => Ok(()),
        }
    }
}

/// Finds a reference in the output of `git ls-remote --symref`. Returns its commit, and the branch that it points to.
fn read_reference<'a>(listed: &'a str, wanted: &str) -> Option<(&'a str, Option<&'a str>)> {
    let values = || listed.lines().filter_map(|line| line.strip_suffix(wanted)?.strip_suffix('\t'));
    let commit = values().find(|value| is_commit(value))?;
    Some((commit, values().find_map(|value| value.strip_prefix("ref: refs/heads/"))))
}

/// `messages` are those of git, in lower case.
fn remedy_for(messages: &str) -> Text {
    let has = |parts: &[&str]| parts.iter().any(|part| messages.contains(part));
    if has(&["host key verification failed"]) {
        texts::host_key_has_changed().colon(&"--host-key FILE")
    } else if has(&["permission denied", "load key"]) {
        texts::give_deploy_key().colon(&"--deploy-key FILE")
    } else if has(&["authentication failed", "could not read username", "error: 401", "error: 403"]) {
        texts::give_git_token().colon(&"--git-user USER --git-token-file FILE")
    } else if has(&["certificate"]) {
        texts::give_git_authority().colon(&"--git-ca FILE")
    } else {
        texts::check_git_url()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_name_of_a_reference_counts() {
        let (one, other) = ("1".repeat(40), "2".repeat(40));
        let listed = format!("{other}\trefs/remotes/origin/HEAD\nref: refs/heads/main\tHEAD\n{one}\tHEAD\n");
        assert_eq!(read_reference(&listed, "HEAD"), Some((one.as_str(), Some("main"))));
        assert_eq!(read_reference(&listed, "refs/heads/main"), None);
    }
}
