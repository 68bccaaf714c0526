//! An application's hard-coded login, with real clients, the proxy, and real engines on loopback.

#![allow(clippy::unwrap_used)]

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use scp_database::{Paths, proxy};
use scp_host::process;
use scp_model::{
    Epoch, Name, NodeId, ResourceId,
    app::{
        Binding,
        logins::{ClientLogin, LoginAttempt, LoginCheck, LoginPolicy, Logins},
    },
    database::{
        Engine,
        endpoint::{Endpoint, Endpoints, NodeAddress},
    },
    encryption::secret::{self, HasSecrets},
};
use sha1::{Digest, Sha1};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

const PASSWORD: &str = "the bound password";
const ID: &str = "00000000-0000-4000-8000-000000000001";
const DEADLINE: Duration = Duration::from_secs(120);

struct Rig {
    dir: tempfile::TempDir,
    paths: Paths,
    endpoint: Endpoint,
    policy: Option<LoginPolicy>,
    port: u16,
}

fn database() -> ResourceId {
    ID.parse().unwrap()
}

fn binding() -> Binding {
    let [user, schema] = ["app", "shop"].map(|name| Name::new(name).unwrap());
    Binding {
        database: database(),
        user,
        password: PASSWORD.into(),
        schema,
        accepts_any_login: true,
        former_hosts: Vec::new(),
        scheme: None,
        logins: None,
    }
}

impl Rig {
    /// `script` starts the engine in the current directory, at `$PORT`, and `ready` succeeds once it has.
    async fn new(engine: Engine, verifier: String, script: &str, ready: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();

        let paths = Paths { data: PathBuf::new(), run: dir.path().into() };
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port();
        let me = NodeId(1);
        let place = Some(NodeAddress { node: me, address: Ipv4Addr::LOCALHOST.into() });

        let endpoint = Endpoint {
            engine,
            term: Epoch(1),
            primary: place,
            handing_over: place,
            witnesses: Vec::new(),
            users: [(binding().user, verifier)].into(),
            replicas: Vec::new(),
            follows: None,
            doors: [].into(),
            tls_only: None,
        };

        let (running, pid) = (paths.running(database()), dir.path().join("engine.pid"));
        fs::create_dir(&running).unwrap();

        let door = format!("{port} {}", pid.display());
        for (name, text) in [("door", door.as_str()), ("write", ""), ("lease-by-city", "99999999999999")] {
            fs::write(running.join(name), text).unwrap();
        }

        tokio::spawn(proxy::run(proxy::Config {
            run: paths.run.clone(),
            identity: PathBuf::new(),
            me,
            gate_port: 0,
        }));

        let rig = Self { dir, paths, endpoint, policy: None, port };
        let log = pid.with_extension("log");
        process::start(&rig.command(script), &pid, &log).unwrap();

        while rig.run(ready).await.is_err() {
            assert!(process::find(&pid).is_some(), "{}", fs::read_to_string(&log).unwrap());
            sleep(Duration::from_millis(50)).await;
        }
        rig.tell().await;
        rig
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.arg("-ec").arg(format!("cd {}; PORT={}; {script}", self.dir.path().display(), self.port));
        command
    }

    async fn run(&self, script: &str) -> Result<String, String> {
        let output = timeout(DEADLINE, tokio::process::Command::from(self.command(script)).output());
        let output = output.await.unwrap().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    async fn tell(&self) {
        let policies = self.policy.iter().map(|policy| (binding().user, policy.clone())).collect();
        let endpoints = Endpoints {
            databases: [(database(), self.endpoint.clone())].into(),
            logins: [(database(), policies)].into(),
            ..Endpoints::default()
        };

        let mut stream = UnixStream::connect(self.paths.proxy_socket()).await.unwrap();
        stream
            .write_all(format!("endpoints {}\n", serde_json::to_string(&endpoints).unwrap()).as_bytes())
            .await
            .unwrap();
        stream.read_exact(&mut [0; 3]).await.unwrap();
    }

    /// Checks the policies of a binding. `client` is a command that logs in with `$U`, `$P` and `$D`, and runs `$Q`.
    async fn check_policies(&mut self, client: &str) {
        let attempt = |user: &str, password: &str| LoginAttempt {
            login: Some(ClientLogin::new(user, password.as_bytes())),
            name: None,
        };
        let name = |name: &str| LoginAttempt { login: None, name: Some(name.into()) };
        let mut accepted = Logins::default();
        [attempt("root", "stated"), attempt("open", ""), attempt("app", "former"), name("town")]
            .into_iter()
            .for_each(|part| accepted.add(part));
        let unknown = [attempt("root", "wrong"), attempt("early", "bird"), name("town_test")].into();
        let schemas = [binding().schema].into();
        let policy = LoginPolicy {
            app: database(),
            check: LoginCheck::Installer,
            accepted,
            unknown,
            is_scanned: true,
            schemas,
        };
        self.policy = Some(policy.clone());
        self.tell().await;

        let script = |login: &str, query: &str| format!("{login} Q='{query}'; {client}");
        let own = format!("U=app P='{PASSWORD}' D=town");
        let rows = [
            ("U=early P=bird D=town", "SELECT 1", true),
            ("U=blog P=typed D=blog", "CREATE TABLE t (n int)", true),
            ("U=blog P=typed D=blog", "SELECT * FROM t", true),
            ("U=root P=stated D=town", "SELECT * FROM t", true),
            ("U=app P=former D=town", "SELECT * FROM t", true),
            ("U=open P= D=shop", "SELECT * FROM t", true),
            (own.as_str(), "SELECT * FROM t", true),
            ("U=early P=bird D=town", "SELECT 1", false),
            ("U=root P=wrong D=town", "SELECT 1", false),
            ("U=root P=stated D=town_test", "SELECT 1", false),
        ];
        for (login, query, is_admitted) in rows {
            let outcome = self.run(&script(login, query)).await;
            assert_eq!(outcome.is_ok(), is_admitted, "{login}: {outcome:?}");
        }
        let seen =
            proxy::seen_logins(&self.paths, Duration::ZERO).await.unwrap().remove(&database()).unwrap();
        assert_eq!(seen.attempts, policy.unknown);
        assert_eq!(seen.installed.logins, [ClientLogin::new("blog", b"typed")].into());
        assert_eq!(seen.installed.names, ["blog".to_owned()].into());

        // A locked `scpd` cannot open the fingerprints, so the proxy keeps those that it has.
        let mut sealed = policy.clone();
        sealed.replace_secrets(&mut |_| Some(secret::PREFIX.into()));
        self.policy = Some(sealed);
        self.tell().await;
        self.run(&script("U=root P=stated D=town", "SELECT * FROM t")).await.unwrap();

        self.policy = Some(LoginPolicy { check: LoginCheck::Observed, ..policy.clone() });
        self.tell().await;
        self.run(&script("U=root P=other D=town", "SELECT * FROM t")).await.unwrap();
        let seen =
            proxy::seen_logins(&self.paths, Duration::ZERO).await.unwrap().remove(&database()).unwrap();
        assert_eq!(
            seen.attempts,
            [LoginAttempt { name: Some("town".into()), ..attempt("root", "other") }].into()
        );
        self.policy = Some(policy);
        self.tell().await;
    }

    /// Relays a Unix socket to the proxy with this binding, as an instance's supervisor does.
    fn listen(&self, name: &str, binding: &Binding) {
        let listener = UnixListener::bind(self.dir.path().join(name)).unwrap();
        let (socket, line) =
            (self.paths.proxy_socket(), format!("bound {}\n", serde_json::to_string(binding).unwrap()));
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut proxy = UnixStream::connect(&socket).await.unwrap();
                proxy.write_all(line.as_bytes()).await.unwrap();
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut proxy).await });
            }
        });
    }

    /// Repeats a switchover to the same engine until the session has moved: `query` returns
    /// `CONNECTION/USER/DATABASE`, and must show another connection.
    async fn identity_after_switchover(&mut self, client: &str, query: &str) -> String {
        let mut client = tokio::process::Command::from(self.command(client));
        let mut client =
            client.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let (mut input, mut lines) =
            (client.stdin.take().unwrap(), BufReader::new(client.stdout.take().unwrap()).lines());
        let mut ask = async || {
            input.write_all(format!("{query};\n").as_bytes()).await.unwrap();
            lines.next_line().await.unwrap().unwrap()
        };

        let before = ask().await;
        self.endpoint.term.0 += 1;
        self.tell().await;

        let moved = async {
            loop {
                sleep(Duration::from_millis(200)).await;
                let after = ask().await;
                if after != before {
                    return after.split_once('/').unwrap().1.to_owned();
                }
            }
        };
        timeout(DEADLINE, moved).await.unwrap()
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if let Some(pid) = process::find(&self.dir.path().join("engine.pid")) {
            let _ = rustix::process::kill_process_group(pid, rustix::process::Signal::KILL);
        }
    }
}

const PHP: &str = r#"
$db = new mysqli("localhost", "root", "", "market", 0, "any");
$db->select_db("other");
$db->query(" use `an other`;");
$db->change_user("admin", "secret", "third");
echo $db->query("SELECT CONCAT(CURRENT_USER(), DATABASE())")->fetch_row()[0];
$db->query("USE information_schema");
echo " ", $db->query("SELECT DATABASE()")->fetch_row()[0];
$db->query("USE market");
echo " ", $db->query("SELECT DATABASE()")->fetch_row()[0];
$pdo = new PDO("mysql:unix_socket=any", "someone", "something");
echo " ", $pdo->query("SELECT DATABASE()")->fetchColumn();
"#;

const PHP_AFTER_LOGIN: &str = r#"
mysqli_report(MYSQLI_REPORT_OFF);
$db = new mysqli("localhost", "root", "stated", "", 0, "strict");
echo json_encode([$db->select_db("town"), $db->select_db("town_test"), $db->query("USE town_test"),
    $db->change_user("root", "stated", "town"), $db->change_user("root", "wrong", "town")]);
"#;

#[tokio::test]
async fn admitted_logins_to_mariadb_stand_for_the_bound_one() {
    let verifier = format!("*{}", data_encoding::HEXUPPER.encode(&Sha1::digest(Sha1::digest(PASSWORD))));
    let start = r#"options="--no-defaults --datadir=$PWD/data --user=root --innodb-log-file-size=4M"
        mariadb-install-db $options --skip-test-db
        exec mariadbd $options --socket="$PWD/engine" --bind-address=127.0.0.1 --port=$PORT --skip-name-resolve"#;
    let ready = format!(
        r#"mariadb -S engine -e "CREATE DATABASE shop; GRANT ALL ON shop.* TO app IDENTIFIED BY '{PASSWORD}'""#
    );
    let mut rig = Rig::new(Engine::Mysql, verifier, start, &ready).await;
    rig.listen("any", &binding());
    rig.listen("strict", &Binding { accepts_any_login: false, ..binding() });
    rig.listen("outdated", &Binding { password: "another".into(), ..binding() });

    assert_eq!(rig.run(&format!("php -r '{PHP}'")).await.unwrap(), "app@%shop information_schema shop shop");
    for socket in ["strict", "outdated"] {
        assert!(
            rig.run(&format!("mariadb -S {socket} -u root -e ''"))
                .await
                .unwrap_err()
                .contains("Access denied")
        );
    }
    let strict = format!("mariadb -S strict -u app -p'{PASSWORD}' -N -e");
    assert_eq!(rig.run(&format!("{strict} 'SELECT DATABASE()'")).await.unwrap(), "NULL");
    assert!(rig.run(&format!("{strict} 'USE market'")).await.is_err());
    let query =
        "SELECT CONCAT_WS('/', ID, USER, DB) FROM information_schema.PROCESSLIST WHERE INFO IS NOT NULL";
    assert_eq!(
        rig.identity_after_switchover("exec mariadb -S any -u root -Nn market", query).await,
        "app/shop"
    );

    rig.check_policies(r#"MYSQL_PWD=$P mariadb -S strict -u $U -e "$Q" $D"#).await;
    assert_eq!(
        rig.run(&format!("php -r '{PHP_AFTER_LOGIN}'")).await.unwrap(),
        "[true,false,false,true,false]"
    );
}

#[tokio::test]
async fn admitted_logins_to_postgres_stand_for_the_bound_one() {
    let verifier = postgres_protocol::password::scram_sha_256(PASSWORD.as_bytes());
    let start = r#"run="setpriv --reuid=postgres --regid=postgres --clear-groups $(ls -d /usr/lib/postgresql/*/bin | tail -1)"
        $run/initdb --no-sync --auth-local=trust --auth-host=scram-sha-256 data
        exec $run/postgres -D data -k "$PWD" -h 127.0.0.1 -p $PORT"#;
    let ready = format!(
        r#"psql -h "$PWD" -p $PORT -U postgres -c "CREATE USER app PASSWORD '{}'" -c 'CREATE DATABASE shop OWNER app'"#,
        verifier.replace('$', r"\$")
    );
    let mut rig = Rig::new(Engine::Postgres, verifier, start, &ready).await;
    rig.listen(".s.PGSQL.1", &binding());
    rig.listen(".s.PGSQL.2", &Binding { accepts_any_login: false, ..binding() });
    rig.listen(".s.PGSQL.3", &Binding { password: "another".into(), ..binding() });

    let psql = r#"psql -h "$PWD" -At"#;
    for port in [2, 3] {
        let refused = rig.run(&format!("PGPASSWORD=x {psql} -p {port} -U postgres -c ''")).await;
        assert!(refused.unwrap_err().contains("password authentication failed"));
    }
    let strict = format!("PGPASSWORD='{PASSWORD}' {psql} -p 2 -U app -c 'SELECT user' shop");
    assert_eq!(rig.run(&strict).await.unwrap(), "app");
    let query = "SELECT concat_ws('/', pg_backend_pid(), user, current_database())";
    let client = format!("exec {psql} -p 1 -w -U postgres market");
    assert_eq!(rig.identity_after_switchover(&client, query).await, "app/shop");

    rig.check_policies(&format!(r#"PGPASSWORD=$P {psql} -w -p 2 -U $U -c "$Q" $D"#)).await;
}
