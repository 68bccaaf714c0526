//! Images that a build pulls from Debian's `docker-registry`, or from a faulty one. Both run in the test's network namespace.

use std::{
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use scp_app::City;
use scp_model::app::{
    Runtime,
    order::Work,
    pull::{CA_VARIABLE, PASSWORD_VARIABLE, REFERENCE_FILE, USER_VARIABLE},
    service::Service,
    settings::Registries,
};
use serde_json::json;

use crate::{
    images::{image_files, make_persistent},
    node::{App, Node, sh, until},
    runtimes::{build, built},
    services::{GATEWAY, add_card, connect_card},
};

crate::tests!(
    a_build_pulls_an_image_which_then_needs_no_registry,
    a_failed_pull_says_why,
    a_pull_survives_a_transient_failure,
    a_pull_repeats_no_permanent_failure_and_gives_up_on_others,
    a_rate_limit_is_explained,
    a_pull_reuses_the_layers_of_the_live_release,
    a_pull_tries_the_mirror_first,
    a_pull_does_not_wait_for_a_silent_mirror,
    a_build_pulls_the_images_of_services
);

const PASSWORD: &str = "a \"long\" pass:word";
/// The registry's htpasswd entry: the user `clerk`, with the bcrypt hash of the test password.
const LOGINS: &str = "clerk:$2y$04$/LXGjNcZt5ED73tM7FdbVuLL3cwdo4Cnr4JJgnA19SBxNf/J5pf.K\n";

struct Registry {
    process: Child,
    dir: PathBuf,
    host: String,
}

impl Registry {
    async fn start(node: &Node) -> Self {
        let config = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": "blobs" } },
            "http": { "addr": ":5000", "tls": { "certificate": "ca.crt", "key": "key" } },
            "auth": { "htpasswd": { "realm": "test", "path": "logins" } },
        });

        let dir = node.files(&[("config.yml", &config.to_string()), ("logins", LOGINS)]);
        Self::run(dir, "docker-registry", &["serve", "config.yml"]).await
    }

    /// Starts `faulty-registry.py`, whose images are named after their faults.
    async fn start_faulty(node: &Node) -> Self {
        let dir = node.files(&[("registry.py", include_str!("faulty-registry.py"))]);
        Self::run(dir, "/usr/bin/python3", &["registry.py"]).await
    }

    async fn run(dir: PathBuf, program: &str, arguments: &[&str]) -> Self {
        let identity = rcgen::generate_simple_self_signed([GATEWAY.into(), "127.0.0.1".into()]).unwrap();
        std::fs::write(dir.join("ca.crt"), identity.cert.pem()).unwrap();
        std::fs::write(dir.join("key"), identity.signing_key.serialize_pem()).unwrap();

        let mut command = Command::new(program);
        command.args(arguments).current_dir(&dir).stdout(Stdio::null()).stderr(Stdio::null());

        let registry = Self { process: command.spawn().unwrap(), dir, host: format!("{GATEWAY}:5000") };
        until("the registry", async || tokio::net::TcpStream::connect("127.0.0.1:5000").await.ok()).await;
        registry
    }

    /// How often the faulty registry got a request for the layer of `image`.
    fn layer_requests(&self, image: &str) -> usize {
        std::fs::read_to_string(self.dir.join(image)).unwrap().lines().count()
    }

    /// Stores an image that serves `text` as `register:1`, and returns its digest.
    fn publish(&self, node: &Node, text: &str) -> String {
        let config = json!({
            "Cmd": ["/bin/sh", "-c", format!("echo {text} $SCP_REGISTRY_USER >/srv/index.html; exec httpd -f -p $PORT -h /srv")],
            "Healthcheck": { "Test": ["CMD", "touch", "/tmp/checked"] },
        });

        let script = format!(
            "tar -cf ../image.tar *; env -i skopeo --insecure-policy copy -q --digestfile digest --dest-cert-dir {} \
             --dest-creds 'clerk:{PASSWORD}' docker-archive:../image.tar docker://127.0.0.1:5000/register:1; cat digest",
            self.dir.display()
        );
        sh(&image_files(node, config), &script)
    }

    fn app(&self, node: &Node, reference: &str) -> App {
        let mut app = node.app(Runtime::Oci, &[(REFERENCE_FILE, &format!("{reference}\n"))]);
        (app.order.program.needs_build, app.order.program.honours_image) = (true, true);
        app.order.env.extend([
            (USER_VARIABLE.into(), format!("clerk@{}", self.host)),
            (PASSWORD_VARIABLE.into(), PASSWORD.into()),
            (CA_VARIABLE.into(), sh(&self.dir, "cat ca.crt")),
        ]);
        app
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

async fn start_pull(node: &Node, app: &App) -> App {
    start_build(node, build(node, app)).await
}

async fn start_build(node: &Node, mut pull: App) -> App {
    add_card(&mut pull);
    node.ensure(&pull).await;
    connect_card(node);
    pull
}

async fn a_build_pulls_an_image_which_then_needs_no_registry() {
    let node = Node::new();
    let registry = Registry::start(&node).await;
    let reference = format!("{}/register:1", registry.host);
    let (mut app, mut releases) = (registry.app(&node, &reference), Vec::new());
    for text in ["first", "second"] {
        let digest = registry.publish(&node, text);
        let pull = start_pull(&node, &app).await;
        releases.push((built(&node, &app, &pull).await, text, digest));
        assert!(!node.log(&pull).contains("pass:word"));
        // The city's CA is trusted too.
        if let Some(ca_pem) = app.order.env.remove(CA_VARIABLE) {
            node.driver.set_city(&City { ca_pem, ..City::default() }).unwrap();
        }
    }

    let pull = start_pull(&node, &app).await;
    let again = built(&node, &app, &pull).await;
    let archive = |web: &App| std::fs::read(&web.inputs.code).unwrap();
    assert!(archive(&again) == archive(&releases[1].0), "the same image gives the same archive");

    drop(registry);
    for (web, text, digest) in releases {
        node.start(&web).await;
        assert_eq!(web.get("/").await, format!("{text}\n 200"));
        assert!(node.log(&web).contains(&format!("image {reference}@{digest}\n")), "{digest}");
        assert!(node.run_dir(&web).join("disk/root/tmp/checked").exists());
    }
}

async fn a_failed_pull_says_why() {
    let node = Node::new();
    let registry = Registry::start(&node).await;
    let cases = [
        ("5000/register:1", Some((CA_VARIABLE, "")), "--registry-ca"),
        ("5000/register:1", Some((PASSWORD_VARIABLE, "another")), "--registry-user"),
        ("5000/register:1", Some((USER_VARIABLE, "clerk@other.example")), "--registry-user"),
        ("5000/register:1", None, "no image with that name and tag"),
        ("5001/register:1", None, ":5001; the release's status"),
    ];

    for (rest, variable, cause) in cases {
        let mut app = registry.app(&node, &format!("{GATEWAY}:{rest}"));
        app.order.env.extend(variable.map(|(name, value)| (name.into(), value.into())));
        let pull = start_pull(&node, &app).await;
        let why = node.failure(&pull).await;
        assert!(why.contains(cause), "{why}");
        node.driver.remove(pull.order.key).await.unwrap();
    }
}

async fn a_pull_survives_a_transient_failure() {
    let node = Node::new();
    let registry = Registry::start_faulty(&node).await;

    for image in ["503-1", "cut-1", "dropped-1", "second-1"] {
        let app = registry.app(&node, &format!("{}/{image}:1", registry.host));
        let pull = start_pull(&node, &app).await;
        built(&node, &app, &pull).await;
        assert_eq!(registry.layer_requests(image), 2, "{image}");
    }
}

async fn a_pull_repeats_no_permanent_failure_and_gives_up_on_others() {
    let node = Node::new();
    let registry = Registry::start_faulty(&node).await;
    let cases = [
        ("404-9", 1, "the log has skopeo's message"),
        ("damaged-9", 1, "does not match its digest"),
        ("504-9", 4, "failed in every attempt"),
    ];

    for (image, requests, cause) in cases {
        let app = registry.app(&node, &format!("{}/{image}:1", registry.host));
        let pull = start_pull(&node, &app).await;
        let why = node.failure(&pull).await;
        assert!(why.contains(cause), "{why}");
        assert_eq!(registry.layer_requests(image), requests, "{image}");
        node.driver.remove(pull.order.key).await.unwrap();
    }
}

async fn a_rate_limit_is_explained() {
    let node = Node::new();
    let registry = Registry::start_faulty(&node).await;
    let login = format!("clerk@{}", registry.host);
    let cases = [
        ("date-9", login.as_str(), 1, "the login clerk; push again after 2099-01-01 12:00 UTC"),
        ("hour-9", "", 1, " UTC, or push with a login: --registry-user USER"),
        ("second-9", "clerk@other.example", 5, "public address share; push again later"),
    ];

    for (image, user, requests, explanation) in cases {
        let mut app = registry.app(&node, &format!("{}/{image}:1", registry.host));
        app.order.env.insert(USER_VARIABLE.into(), user.into());
        let pull = start_pull(&node, &app).await;

        let why = node.failure(&pull).await;
        assert!(why.contains(&format!("{} reports a rate limit", registry.host)), "{why}");
        assert!(why.contains(explanation), "{why}");
        assert_eq!(registry.layer_requests(image), requests, "{image}");
        assert!(!node.log(&pull).contains("level=debug"));
        node.driver.remove(pull.order.key).await.unwrap();
    }
}

async fn a_pull_reuses_the_layers_of_the_live_release() {
    let node = Node::new();
    let registry = Registry::start_faulty(&node).await;
    let app = registry.app(&node, &format!("{}/503-0:1", registry.host));
    let live = built(&node, &app, &start_pull(&node, &app).await).await;

    let mut pull = build(&node, &app);
    pull.inputs.base = Some(live.inputs.code.clone());
    built(&node, &app, &start_build(&node, pull).await).await;
    assert_eq!(registry.layer_requests("503-0"), 1);
}

async fn a_pull_tries_the_mirror_first() {
    let node = Node::new();
    let registry = Registry::start_faulty(&node).await;
    let app = registry.app(&node, &format!("{}/503-0:1", registry.host));

    // The faulty registry takes the mirror's path for the image's name.
    for mirror in ["404-0", "404-9"] {
        let images = [(registry.host.clone(), format!("https://{}/{mirror}", registry.host))].into();
        let pull = node.another(&app, Work::Build(Registries { images, ..Registries::default() }));
        built(&node, &app, &start_build(&node, pull).await).await;
        assert_eq!(registry.layer_requests(mirror), 1);
    }
    assert_eq!(registry.layer_requests("503-0"), 1);
}

async fn a_pull_does_not_wait_for_a_silent_mirror() {
    let node = Node::new();
    let registry = Registry::start_faulty(&node).await;
    let app = registry.app(&node, &format!("{}/503-0:1", registry.host));
    let _silent = std::net::TcpListener::bind("0.0.0.0:5001").unwrap();

    let images = [(registry.host.clone(), format!("https://{GATEWAY}:5001"))].into();
    let pull = node.another(&app, Work::Build(Registries { images, ..Registries::default() }));
    let pull = start_build(&node, pull).await;
    built(&node, &app, &pull).await;

    let log = node.log(&pull);
    assert!(log.contains("The mirror does not answer") && !log.contains("retrying"), "{log}");
}

async fn a_build_pulls_the_images_of_services() {
    let node = Node::new();
    let registry = Registry::start(&node).await;
    let (name, mut app) = (format!("{}/register", registry.host), registry.app(&node, "unused"));
    let [old, new] = ["old", "new"].map(|text| registry.publish(&node, text));
    for (service, image, http_port) in
        [("a", format!("{name}@{old}"), Some(80)), ("b", format!("{name}:1"), None)]
    {
        let settings = Service { image: Some(image), http_port, ..Service::default() };
        app.order.program.services.insert(service.parse().unwrap(), settings);
        app.order.env.insert(format!("{service}/PORT"), "80".into());
    }

    let mut web = built(&node, &app, &start_pull(&node, &app).await).await;
    drop(registry);
    make_persistent(&node, &mut web);
    node.start(&web).await;
    assert_eq!(web.get("/").await, "old\n 200");
    assert_eq!(node.driver.services(web.order.key)[1].image, Some(format!("{name}:1@{new}")));
    sh(node.dir.path(), "umount -l run/share");
}
