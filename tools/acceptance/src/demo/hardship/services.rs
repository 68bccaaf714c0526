//! The services under test, and the requests with which a machine outside the city writes to them and reads them back.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Result, ensure};
use scp_servers::City;

use crate::{
    demo::{
        app::{
            Browser, third_party,
            wordpress::{self, WordPress},
        },
        common::{create_guest, create_public_network, string},
    },
    progress,
};

pub const APP: &str = wordpress::NAME;
pub const DATABASE: &str = "registry";
pub const VM: &str = "ledger";
const SHARE: &str = "wordpress-files";
const CLIENT: &str = "10.77.0.201";
const CONNECT_TIMEOUT_S: u64 = 3;
const REQUEST_TIMEOUT_S: u64 = 45;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    Posts,
    Uploads,
    Rows,
    Records,
}

impl Client {
    pub const ALL: [Self; 4] = [Self::Posts, Self::Uploads, Self::Rows, Self::Records];

    pub fn name(self) -> &'static str {
        match self {
            Self::Posts => "wordpress_posts",
            Self::Uploads => "wordpress_uploads",
            Self::Rows => "postgres_rows",
            Self::Records => "vm_records",
        }
    }

    /// The names of the services that a write needs. The application and its database have the same name.
    pub fn services(self) -> &'static [&'static str] {
        match self {
            Self::Posts | Self::Uploads => &[APP, SHARE],
            Self::Rows => &[DATABASE],
            Self::Records => &[VM],
        }
    }
}

pub struct Services {
    wordpress: WordPress,
    database_address: String,
    database_password: String,
    guest: SocketAddr,
    pub vm_id: String,
}

impl Services {
    /// Creates all services with their default settings.
    pub fn create(city: &City) -> Result<Self> {
        create_public_network(city)?;
        city.write("ledger.sh", include_str!("guest.sh"))?;

        let vm = create_guest(city, VM, &["--public", "--allow", "tcp:7", "--user-data", "ledger.sh"])?;
        let database =
            city.ask("n1", &["db", "create", DATABASE, "--engine", "postgres", "--members", "3", "--wait"])?;
        let public = city.ask("n1", &["db", "public", DATABASE, "--allow", "0.0.0.0/0"])?;
        progress!("VM {VM} and the PostgreSQL database {DATABASE} run");
        third_party::install(city, APP)?;

        let browser = Browser::of_app(city, &city.servers.outsider("citizen", CLIENT)?, APP)?;
        let services = Self {
            wordpress: WordPress::new(browser)?,
            database_address: string(&public["public"]["address"])?.into(),
            database_password: string(&database["password"])?.into(),
            guest: SocketAddr::new(string(&vm["floating_ip"])?.parse()?, 7),
            vm_id: string(&vm["id"])?.into(),
        };

        services.sql("CREATE TABLE numbers (n bigint)")?;
        Ok(services)
    }

    /// Succeeds if the service has acknowledged the write.
    pub fn write(&self, client: Client, number: u64) -> Result<()> {
        match client {
            Client::Posts => self.wordpress.post(number),
            Client::Uploads => self.wordpress.upload(number),
            Client::Rows => self.sql(&format!("INSERT INTO numbers VALUES ({number})")).map(drop),
            Client::Records => self.request_guest(&format!("write {number}")).map(drop),
        }
    }

    /// The numbers of the writes that the service has, at least up to `last`.
    pub fn read(&self, client: Client, last: u64) -> Result<BTreeSet<u64>> {
        let numbers = |lines: String| lines.lines().filter_map(|line| line.parse().ok()).collect();
        match client {
            Client::Posts => self.wordpress.posts(),
            Client::Uploads => self.wordpress.uploads(last),
            Client::Rows => self.sql("SELECT n FROM numbers").map(numbers),
            Client::Records => self.request_guest(&format!("read {last}")).map(numbers),
        }
    }

    fn sql(&self, statement: &str) -> Result<String> {
        let mut psql = self.wordpress.browser.client.command("timeout");
        psql.arg(REQUEST_TIMEOUT_S.to_string()).env("PGPASSWORD", &self.database_password);
        psql.args(["psql", "-qAt", "-h", &self.database_address, "-U", DATABASE, DATABASE, "-c", statement]);
        scp_servers::output(&mut psql)
    }

    fn request_guest(&self, request: &str) -> Result<String> {
        let connect = || TcpStream::connect_timeout(&self.guest, Duration::from_secs(CONNECT_TIMEOUT_S));
        let mut stream = self.wordpress.browser.client.inside(connect)??;
        stream.set_read_timeout(Some(Duration::from_secs(REQUEST_TIMEOUT_S)))?;
        stream.write_all(format!("{request}\n").as_bytes())?;
        let response = io::read_to_string(stream)?;
        ensure!(response.ends_with("done\n"), "the guest's disk has failed the request");
        Ok(response)
    }
}
