//! The three applications: their packages, and the requests with which clients outside the city write and read back.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Command,
    sync::{Mutex, MutexGuard},
};

use anyhow::{Context, Result, ensure};
use scp_servers::City;

use crate::{
    background::lock,
    demo::{
        app::{
            Browser, third_party,
            wordpress::{self, WordPress, intact_uploads, upload},
        },
        common::create_public_network,
    },
    progress,
};

const CLIENT: &str = "10.77.0.201";
/// Marker text in every private file.
const SECRET: &str = "confidential";
const PRIVATE_IN_PACKAGE: [&str; 6] =
    ["town.sql", "backup/town.sql.gz", "server.key", "index.php~", "settings.php.bak", ".passwords"];
/// A public file with the same marker text as the private files. It is a positive control: the check must be able to download it.
const PUBLIC: &str = ".well-known/security.txt";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum App {
    WordPress,
    Sqlite,
    Image,
}

impl App {
    pub const ALL: [Self; 3] = [Self::WordPress, Self::Sqlite, Self::Image];

    pub fn name(self) -> &'static str {
        match self {
            Self::WordPress => wordpress::NAME,
            Self::Sqlite => "sqlite",
            Self::Image => "image",
        }
    }

    /// Writes the package of a release, and pushes it with no flag but `--db`.
    pub fn push(self, city: &City, release: u32) -> Result<()> {
        let dir = city.share().join(self.name());
        fs::create_dir_all(&dir)?;

        let package = if self == Self::Image {
            let script = ["-c", include_str!("image.sh"), "image.sh", &release.to_string()];
            scp_servers::run(Command::new("sh").args(script).current_dir(&dir))?;
            dir.join("image.tar")
        } else {
            let mut files = vec![("release.php", format!("<?php echo {release};"))];
            files.extend(PRIVATE_IN_PACKAGE.into_iter().chain([PUBLIC]).map(|path| (path, SECRET.into())));
            files.extend((self == Self::Sqlite).then(|| ("index.php", include_str!("register.php").into())));
            for (path, content) in files {
                let path = dir.join("site").join(path);
                fs::create_dir_all(path.parent().expect("the file is in the package"))?;
                fs::write(path, content)?;
            }
            dir.join("site")
        };

        let database: &[&str] =
            if self == Self::WordPress && release == 1 { &["--db", "mysql"] } else { &[] };
        let push = ["app", "push", &package.to_string_lossy(), "--name", self.name()];
        city.scpctl("n1", &[&push, database].concat())?;
        progress!("{}: release {release} is pushed", self.name());
        Ok(())
    }

    /// Path of a private file that the application writes at run time. `None` if the application has its own
    /// web server, which decides what is served.
    fn own_private_file(self) -> Option<&'static str> {
        match self {
            Self::WordPress => Some("wp-content/uploads/tides.sql"),
            Self::Sqlite => Some("register.sqlite"),
            Self::Image => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    WordPressPages,
    WordPressPosts,
    WordPressUploads,
    SqliteRows,
    SqliteLogins,
    ImageFiles,
}

/// The kinds of data whose loss is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    File,
    Row,
    Login,
}

impl Client {
    const ALL: [(Self, App, &str, Option<Kind>); 6] = [
        (Self::WordPressPages, App::WordPress, "wordpress_pages", None),
        (Self::WordPressPosts, App::WordPress, "wordpress_posts", Some(Kind::Row)),
        (Self::WordPressUploads, App::WordPress, "wordpress_uploads", Some(Kind::File)),
        (Self::SqliteRows, App::Sqlite, "sqlite_rows", Some(Kind::Row)),
        (Self::SqliteLogins, App::Sqlite, "sqlite_logins", Some(Kind::Login)),
        (Self::ImageFiles, App::Image, "image_files", Some(Kind::File)),
    ];

    pub fn app(self) -> App {
        Self::ALL[self as usize].1
    }

    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].2
    }

    /// The kind of data that the client writes; `None` if it only reads.
    pub fn writes(self) -> Option<Kind> {
        Self::ALL[self as usize].3
    }
}

pub struct Apps {
    browsers: BTreeMap<App, Browser>,
    wordpress: Option<WordPress>,
    /// The session id that each login to the SQLite application has received.
    sessions: Mutex<BTreeMap<u64, String>>,
}

impl Apps {
    pub fn create(city: &City, selected: &[App]) -> Result<Self> {
        create_public_network(city)?;
        let client = city.servers.outsider("citizen", CLIENT)?;
        let mut apps = Self { browsers: BTreeMap::new(), wordpress: None, sessions: Mutex::default() };
        for &app in selected {
            if app == App::WordPress {
                third_party::fetch(city, app.name())?;
            }
            app.push(city, 1)?;

            let browser = Browser::of_app(city, &client, app.name())?;
            if app == App::WordPress {
                third_party::set_up(&browser, app.name())?;
                apps.wordpress = Some(WordPress::new(browser.clone())?);
            }
            apps.browsers.insert(app, browser);
        }

        Ok(apps)
    }

    pub fn all(&self) -> impl Iterator<Item = App> {
        self.browsers.keys().copied()
    }

    pub fn clients(&self) -> impl Iterator<Item = Client> {
        Client::ALL.into_iter().map(|row| row.0).filter(|client| self.browsers.contains_key(&client.app()))
    }

    fn wordpress(&self) -> &WordPress {
        self.wordpress.as_ref().expect("only selected applications have clients")
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        lock(&self.sessions)
    }

    /// Succeeds if the application has acknowledged the request.
    pub fn send(&self, client: Client, number: u64) -> Result<()> {
        let browser = &self.browsers[&client.app()];
        let request = |options: &[&str], path: &str, expected: &str| {
            let body = browser.request(options, path)?;
            let rest = body.split_once(expected).map(|(_, rest)| rest.to_owned());
            rest.with_context(|| format!("the response lacks {expected:?}: {body:.200}"))
        };

        match client {
            Client::WordPressPages => request(&[], "/", "Câmara de Águeda").map(drop),
            Client::WordPressPosts => self.wordpress().post(number),
            Client::WordPressUploads => self.wordpress().upload(number),
            Client::SqliteRows => request(&["--data", &format!("number={number}")], "/", "stored").map(drop),
            // The login is a GET request, so only the cookie in its response shows that it wrote a session.
            Client::SqliteLogins => {
                let session = request(&[], &format!("/?login={number}"), "session ")?;
                self.sessions().insert(number, session);
                Ok(())
            }
            Client::ImageFiles => {
                request(&["--data-binary", &upload(number)], &format!("/cgi-bin/store?{number}"), "stored")
                    .map(drop)
            }
        }
    }

    /// The numbers of the writes that the application has, at least up to `last`.
    pub fn read(&self, client: Client, last: u64) -> Result<BTreeSet<u64>> {
        let browser = &self.browsers[&client.app()];
        match client {
            Client::WordPressPages => Ok(BTreeSet::new()),
            Client::WordPressPosts => self.wordpress().posts(),
            Client::WordPressUploads => self.wordpress().uploads(last),
            Client::SqliteRows => {
                Ok(browser.get("/?rows")?.lines().filter_map(|line| line.parse().ok()).collect())
            }
            Client::SqliteLogins => {
                let paths: Vec<_> = self.sessions().values().map(|id| format!("/?session={id}")).collect();
                Ok(browser.download(&paths)?.iter().filter_map(|visitor| visitor.parse().ok()).collect())
            }
            Client::ImageFiles => {
                let paths: Vec<_> = (1..=last).map(|number| format!("/files/{number}")).collect();
                Ok(intact_uploads(&browser.download(&paths)?, last))
            }
        }
    }

    /// Lists the lost parts of WordPress's set-up. The login's cookie is valid only with the keys in `wp-config.php`.
    pub fn lost_set_up(&self) -> Result<Vec<(Kind, &'static str)>> {
        let Some(WordPress { browser, .. }) = &self.wordpress else { return Ok(Vec::new()) };
        let (plugin, picture) = (browser.get("/?tides")?, fs::read(browser.dir.join("before.png"))?);
        let described: serde_json::Value =
            serde_json::from_slice(&fs::read(browser.dir.join("before.json"))?)?;
        let path =
            described["media_details"]["file"].as_str().context("WordPress has not named the picture")?;
        let served = browser.download(&[format!("/wp-content/uploads/{path}")])?;
        let checks = [
            (Kind::File, "wp-config.php", !browser.get("/")?.is_empty()),
            (Kind::File, "the plugin", plugin == "high water at noon"),
            (Kind::File, "the picture", served == [String::from_utf8_lossy(&picture)]),
            (
                Kind::Login,
                "the clerk's login",
                browser.request(&["--cookie", "cookies"], "/wp-admin/profile.php")?.contains("clerk"),
            ),
        ];
        Ok(checks.into_iter().filter(|check| !check.2).map(|(kind, name, _)| (kind, name)).collect())
    }

    pub fn check_release(&self, app: App, release: u32) -> Result<()> {
        let served =
            self.browsers[&app].get(if app == App::Image { "/release.txt" } else { "/release.php" })?;
        ensure!(served == release.to_string(), "{} is not at release {release}: {served:.200}", app.name());
        Ok(())
    }

    /// Lists the private files that a visitor can download. `None` if no selected application uses the platform's web server.
    pub fn served_private_files(&self) -> Result<Option<Vec<String>>> {
        let mut served = None;
        for (app, browser) in &self.browsers {
            let Some(own) = app.own_private_file() else { continue };
            ensure!(browser.get(&format!("/{PUBLIC}"))? == SECRET, "{} does not serve {PUBLIC}", app.name());
            let paths: Vec<_> =
                PRIVATE_IN_PACKAGE.into_iter().chain([own]).map(|path| format!("/{path}")).collect();
            let exposed =
                browser.download(&paths)?.into_iter().zip(&paths).filter(|(body, _)| body.contains(SECRET));
            served
                .get_or_insert_with(Vec::new)
                .extend(exposed.map(|(_, path)| format!("{}{path}", app.name())));
        }
        Ok(served)
    }
}
