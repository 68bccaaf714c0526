//! cloud-init for a VM: Debian's packages, and a program that installs the application.

use scp_model::{
    app::{Runtime, serving::name_pattern},
    database::Engine,
};

use super::local_database::{self, LOGIN_FILE};
use crate::advisor::{Analysis, MigrationPath, Severity};

const HOME: &str = "/srv/app";
const INSTALL_HEAD: &str = "#!/bin/bash
# install-application VM [DUMP]: reads a tar archive with package.tar.zst and, for a managed database, database.env.
set -euo pipefail
";
const UNPACK: &str = "incoming=$(mktemp -d)
trap 'rm -r \"$incoming\"' EXIT
tar -xm -C \"$incoming\"
touch \"$incoming/database.env\"
";
const INSTALL: &str = "cat /etc/app-settings.env \"$incoming/database.env\" | install -m 640 -g www-data /dev/stdin /etc/app.env
mkdir -p /srv/app
tar --zstd -xmf \"$incoming/package.tar.zst\" -C /srv/app --no-same-owner
chown -R www-data: /srv/app
cd /srv/app
";

fn runtime(analysis: &Analysis) -> Option<Runtime> {
    analysis.settings.runtime.as_ref().map(|choice| choice.runtime)
}

pub(super) fn port(analysis: &Analysis) -> u16 {
    if matches!(runtime(analysis), Some(Runtime::Php | Runtime::Static)) { 80 } else { 8080 }
}

/// The database engine to install in the VM itself, if any.
pub(super) fn local_engine(analysis: &Analysis) -> Option<Engine> {
    if analysis.path != MigrationPath::Iaas {
        return None;
    }
    analysis.database.as_ref()?.engine
}

fn packages(analysis: &Analysis) -> Vec<&str> {
    let language = match runtime(analysis) {
        Some(Runtime::Php) => {
            "apache2 libapache2-mod-php composer php-cli php-curl php-gd php-intl php-mbstring php-mysql php-pgsql php-sqlite3 \
             php-xml php-zip"
        }
        Some(Runtime::Static) => "apache2",
        Some(Runtime::Python) => "python3-venv python3-dev build-essential",
        Some(Runtime::Node) => "nodejs npm",
        Some(Runtime::Java) => "tomcat10 unzip",
        Some(Runtime::Ruby) => "ruby-bundler ruby-dev puma build-essential",
        Some(Runtime::Oci) | None => "",
    };

    let has_postgis =
        analysis.database.as_ref().is_some_and(|database| database.extensions.contains("postgis"));
    let database = match local_engine(analysis) {
        Some(Engine::Mysql) => "mariadb-server unzip",
        Some(Engine::Postgres) if has_postgis => "postgresql postgresql-postgis unzip",
        Some(Engine::Postgres) => "postgresql unzip",
        None => "",
    };

    let own = ["cron qemu-guest-agent zstd", language, database].into_iter().flat_map(str::split_whitespace);
    own.chain(analysis.packages.iter().map(String::as_str)).collect()
}

/// Returns commands that install missing packages. cloud-init tries only once, and the VM boots even if that
/// fails.
fn missing_packages(analysis: &Analysis) -> String {
    let names: Vec<String> = packages(analysis).into_iter().map(quoted).collect();
    format!(
        r#"installed=$(dpkg-query --show --showformat '${{Package}} ${{db:Status-Status}}\n' | sed -n 's/ installed$//p')
missing=$(printf '%s\n' {} | grep -vxF "$installed" || true)
if [ -n "$missing" ] && ! (apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes $missing) </dev/null; then
    echo "warning: $1 cannot install these packages:" $missing >&2
    echo "If the application needs them, let the VM reach Debian's packages and run deploy.sh again." >&2
fi
"#,
        names.join(" ")
    )
}

/// Returns commands that start the services, which an image that already has the packages may have disabled.
fn start_services(analysis: &Analysis) -> String {
    let service = |package: &str| match package {
        "mariadb-server" => Some("systemctl enable --now mariadb\n".to_owned()),
        "postgresql" | "cron" => Some(format!("systemctl enable --now {package}\n")),
        // Enable the web servers without starting them. They are started once the application is installed.
        "apache2" | "tomcat10" => Some(format!("systemctl enable {package}\n")),
        _ => None,
    };
    packages(analysis).into_iter().filter_map(service).collect()
}

/// Quotes a word with apostrophes only. systemd and cron read these files too, and would misread shlex's mixed quotes.
fn quoted(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "._/:-".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Wraps a command to run as the web server's user, with the application's variables.
fn as_application(command: &str) -> String {
    format!("run-application {}\n", quoted(command))
}

/// Returns the part of the script `install-application` that sets up the application's server, and the files that it relies on.
fn server(analysis: &Analysis) -> (String, Vec<(&'static str, String)>) {
    let settings = &analysis.settings;
    let variables = "[Service]\nEnvironmentFile=/etc/app.env\n".to_owned();

    let mut script = match runtime(analysis) {
        Some(Runtime::Php) => {
            as_application("[ ! -e composer.json ] || [ -e vendor ] || composer install --no-dev")
        }
        Some(Runtime::Python) => as_application(
            "python3 -m venv .venv && if [ -e requirements.txt ]; then pip install -r requirements.txt; else pip install .; fi \
             && pip install gunicorn uvicorn",
        ),
        Some(Runtime::Node) => {
            as_application("[ -e node_modules ] || { npm install && npm run build --if-present; }")
        }
        _ => String::new(),
    };

    for command in [&settings.build, &settings.release].into_iter().flatten() {
        if !command.is_empty() {
            script += &as_application(command);
        }
    }

    let service = |command: &str| {
        let command = serde_json::Value::from(command.replace('%', "%%").replace('$', "$$"));
        format!(
            "[Unit]\nAfter=network-online.target\n[Service]\nExecStart=/usr/local/sbin/run-application {command}\n\
             Restart=always\nRestartSec=5\n[Install]\nWantedBy=multi-user.target\n"
        )
    };

    let start = "systemctl daemon-reload\nsystemctl enable app\nsystemctl restart app\n";
    let files = match (runtime(analysis), settings.command.as_deref().filter(|command| !command.is_empty())) {
        (Some(Runtime::Php | Runtime::Static), _) => {
            script += "a2enmod -q rewrite headers\na2dissite -q 000-default\na2ensite -q app\n";
            script += "systemctl daemon-reload\nsystemctl restart apache2\n";
            vec![
                ("/etc/apache2/sites-available/app.conf", apache(analysis)),
                ("/etc/systemd/system/apache2.service.d/app.conf", variables),
            ]
        }
        (_, Some(command)) => {
            script += start;
            vec![("/etc/systemd/system/app.service", service(command))]
        }
        (Some(Runtime::Java), None) => {
            script += "if [ -e app.jar ]; then\nsystemctl disable --now tomcat10\n";
            script += start;
            script += "elif [ -e app.war ]; then\nsystemctl daemon-reload\nsystemctl stop tomcat10\n\
                       rm -rf /var/lib/tomcat10/webapps/ROOT\ninstall -m 644 app.war /var/lib/tomcat10/webapps/ROOT.war\n\
                       systemctl start tomcat10\nelse\necho 'The package has sources: analyse the built WAR instead.' >&2\nexit 1\nfi\n";
            vec![
                ("/etc/systemd/system/app.service", service("java -jar app.jar")),
                ("/etc/systemd/system/tomcat10.service.d/app.conf", variables),
            ]
        }
        (_, None) => {
            script += "echo 'The files are in /srv/app. Start the application yourself, at port 8080.' >&2\n";
            Vec::new()
        }
    };

    (script, files)
}

fn apache(analysis: &Analysis) -> String {
    let settings = &analysis.settings;
    let text = |text: &str| text.replace(|c: char| c.is_control() || c == '"', "");
    let root = text(&format!("{HOME}/{}", settings.document_root.as_deref().unwrap_or_default()));
    let root = root.trim_end_matches('/');
    let prefix = settings.prefix.as_deref().filter(|prefix| !prefix.is_empty());
    let alias =
        prefix.map(|prefix| format!("    Alias \"{}\" \"{root}\"\n", text(prefix))).unwrap_or_default();
    let private = name_pattern();

    format!(
        "<VirtualHost *:80>\n    DocumentRoot \"{root}\"\n{alias}    SetEnvIf X-Forwarded-Proto https HTTPS=on\n    \
         <Directory \"{root}\">\n        Options FollowSymLinks\n        AllowOverride All\n        Require all granted\n    \
         </Directory>\n    <If \"%{{REQUEST_URI}} =~ m#^/{private}$# && -f %{{REQUEST_FILENAME}}\">\n        \
         Redirect 403\n    </If>\n</VirtualHost>\n"
    )
}

pub(super) fn cloud_init(analysis: &Analysis) -> String {
    let settings = &analysis.settings;
    let (script, mut files) = server(analysis);
    let missing = missing_packages(analysis);
    let start = start_services(analysis);
    let mut load = String::new();
    if let Some(engine) = local_engine(analysis) {
        files.push(("/usr/local/sbin/load-database", local_database::program(&analysis.name, engine)));
        load = format!("load-database \"${{2:-}}\"\ncp {LOGIN_FILE} \"$incoming/database.env\"\n");
    }

    let mut install = format!("{INSTALL_HEAD}{missing}{UNPACK}{start}{load}{INSTALL}{script}");
    if let Some(jobs) = settings.cron.as_ref().filter(|jobs| !jobs.is_empty()) {
        let head = "# run-application runs each job as www-data. Remove it from a job that needs root.\n";
        files.push(("/etc/app.cron", head.to_owned() + &jobs.iter().map(crontab_line).collect::<String>()));
        install += "# Only the first VM runs the jobs.\nif [[ $1 == *-1 ]]; then install -m 644 /etc/app.cron /etc/cron.d/app; fi\n";
    }

    let run = format!(
        "#!/bin/bash\nset -a\n. /etc/app.env\nHOME={HOME} PORT=8080 PATH={HOME}/.venv/bin:/usr/local/bin:/usr/bin:/bin\n\
         cd {HOME}\nexec setpriv --reuid www-data --regid www-data --init-groups sh -c \"$1\"\n"
    );

    let variables = settings.env.iter().map(|(name, value)| format!("{name}={}\n", quoted(value)));
    files.extend([
        ("/etc/app-settings.env", variables.collect()),
        ("/usr/local/sbin/run-application", run),
        ("/usr/local/sbin/install-application", install + "sync\n"),
    ]);

    cloud_config(analysis, files)
}

fn crontab_line(job: &crate::CronJob) -> String {
    let (zone, fields) = scp_model::app::cron::split_zone(&job.schedule);
    let note =
        zone.map(|zone| format!("# This job expects: timedatectl set-timezone {zone}\n")).unwrap_or_default();
    let command = as_application(&job.command).replace('%', "\\%");
    format!("{note}{fields} root /usr/local/sbin/{command}")
}

fn cloud_config(analysis: &Analysis, files: Vec<(&str, String)>) -> String {
    let mut yaml = "#cloud-config\n# Written by the advisor, for Debian 12. Check that it provides for these findings:\n".to_owned();
    for blocker in analysis.with_severity(Severity::Blocker) {
        let line = format!("# - {}: {}", blocker.place(), blocker.message);
        let printable =
            line.chars().map(|c| if c.is_ascii_graphic() || c.is_alphanumeric() { c } else { ' ' });
        yaml.extend(printable);
        yaml.push('\n');
    }

    // Write the values as JSON, which is valid YAML and takes care of quoting.
    yaml += &format!(
        "package_update: true\npackages: {}\nwrite_files:\n",
        serde_json::Value::from(packages(analysis))
    );

    for (path, content) in files {
        let mode = match path {
            _ if path.contains("/sbin/") => "0755",
            "/etc/app-settings.env" => "0600",
            _ => "0644",
        };

        yaml += &format!("  - path: {path}\n    permissions: \"{mode}\"\n    content: |\n");
        for line in content.split(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']) {
            if !line.is_empty() {
                yaml += &format!("      {line}\n");
            }
        }
    }

    yaml
}
