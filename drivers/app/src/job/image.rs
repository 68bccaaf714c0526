//! Turns an OCI image layout, or the archive of `docker save`, into a root directory.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
};

use scp_formats::dockerfile::architecture;
use scp_host::context::Context;
use scp_model::app::{pull::REFERENCE_FILE, service::Service};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};

use super::{
    Transfer,
    archive::{Budget, Kind, enter, extract},
};
use crate::{filesystem::is_temporary, tree::Tree};

/// Maximum nesting depth of indexes, since an index can name another index.
const INDEX_DEPTH_MAX: usize = 4;
/// Maximum number of layers, all of which are open at once. Docker allows 127.
const LAYERS_MAX: usize = 256;
/// Length of an image's id, which `docker images` shows as 12 hexadecimal digits.
const ID_BYTES: usize = 6;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

/// How an image is started.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ImageConfig {
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) cmd: Option<Vec<String>>,
    pub(crate) env: Option<Vec<String>>,
    pub(crate) working_dir: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) stop_signal: Option<String>,
    pub(crate) healthcheck: Option<Healthcheck>,
    /// The reference that the image was pulled from, with its digest.
    pub(crate) reference: Option<String>,
    /// The image's id: a prefix of its configuration's digest, as in `docker images`.
    pub(crate) id: Option<String>,
    exposed_ports: Option<BTreeMap<String, serde_json::Value>>,
    volumes: Option<BTreeMap<String, serde_json::Value>>,
}

/// Docker's extension of the configuration. Times are in nanoseconds, and 0 stands for the default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Healthcheck {
    pub(crate) test: Option<Vec<String>>,
    pub(crate) interval: i64,
    pub(crate) timeout: i64,
    pub(crate) start_period: i64,
    pub(crate) retries: i64,
}

impl ImageConfig {
    /// Applies a service's settings, as Compose does.
    pub(crate) fn overridden_by(mut self, service: Service) -> Self {
        if let Some(entrypoint) = service.entrypoint {
            self.entrypoint = Some(entrypoint).filter(|words| *words != [""]);
            self.cmd = None;
        }

        self.cmd = service.command.or(self.cmd);
        self.user = service.user.or(self.user);
        self.working_dir = service.working_dir.or(self.working_dir);
        self.stop_signal = service.stop_signal.or(self.stop_signal);

        let stated = service.check;
        let own = self.healthcheck.unwrap_or_default();
        let time = |ms: u32, own_ns: i64| if ms == 0 { own_ns } else { i64::from(ms) * 1_000_000 };
        self.healthcheck = Some(Healthcheck {
            test: Some(stated.test).filter(|test| !test.is_empty()).or(own.test),
            interval: time(stated.interval_ms, own.interval),
            timeout: time(stated.timeout_ms, own.timeout),
            start_period: time(stated.start_period_ms, own.start_period),
            retries: if stated.retries == 0 { own.retries } else { stated.retries.into() },
        });
        self
    }

    /// The absolute paths of the image's data volumes, without those for sockets and temporary files.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = PathBuf> {
        let paths = self.volumes.iter().flat_map(BTreeMap::keys).map(|path| Path::new("/").join(path));
        paths.filter(|path| !path.ancestors().any(is_temporary))
    }

    pub(crate) fn tcp_ports(&self) -> Vec<u16> {
        let ports = self.exposed_ports.iter().flat_map(BTreeMap::keys);
        ports.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect()
    }
}

#[derive(Deserialize)]
struct ConfigFile {
    architecture: Option<String>,
    config: Option<ImageConfig>,
}

/// An OCI image index or manifest.
#[derive(Deserialize)]
struct Document {
    #[serde(default)]
    manifests: Vec<Descriptor>,
    config: Option<Descriptor>,
    #[serde(default)]
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    architecture: String,
}

/// The paths of an image's parts, as `docker save` lists them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Parts {
    config: String,
    layers: Vec<String>,
}

impl Descriptor {
    fn path(&self) -> String {
        format!("blobs/{}", self.digest.replace(':', "/"))
    }
}

fn parse<T: DeserializeOwned>(layout: &Tree, path: &str) -> io::Result<T> {
    serde_json::from_str(&layout.read(path).context(path)?).context(path)
}

fn find_parts(layout: &Tree) -> io::Result<Parts> {
    if !layout.has("index.json") {
        let images: Vec<Parts> = parse(layout, "manifest.json")?;
        return images.into_iter().next().ok_or_else(|| io::Error::other("manifest.json lists no image"));
    }

    let mut document: Document = parse(layout, "index.json")?;
    for _ in 0..INDEX_DEPTH_MAX {
        if let Some(config) = &document.config {
            return Ok(Parts {
                config: config.path(),
                layers: document.layers.iter().map(Descriptor::path).collect(),
            });
        }

        let fits = |descriptor: &&Descriptor| {
            descriptor.platform.as_ref().is_none_or(|platform| platform.architecture == architecture())
        };
        let Some(next) = document.manifests.iter().find(fits) else { break };
        document = parse(layout, &next.path())?;
    }

    Err(io::Error::other(format!("index.json lists no image for {}", architecture())))
}

/// Finds an image's parts and its configuration, and checks that this server can run it.
pub(crate) fn describe(layout: &Tree) -> io::Result<(Parts, ImageConfig)> {
    let parts = find_parts(layout)?;
    let ConfigFile { architecture: built_for, config } = parse(layout, &parts.config)?;
    if let Some(other) = built_for.filter(|built_for| built_for != architecture()) {
        let own = architecture();
        return Err(io::Error::other(format!("it was built for {other}; build it for linux/{own}")));
    }
    if parts.layers.len() > LAYERS_MAX {
        return Err(io::Error::other(format!("it has more than {LAYERS_MAX} layers")));
    }

    Ok((parts, config.unwrap_or_default()))
}

/// An image's whole configuration, as JSON.
pub(crate) fn configuration_text(layout: &Tree) -> io::Result<String> {
    layout.read(find_parts(layout)?.config)
}

/// Applies an image's layers to a new directory. Returns the [`ImageConfig`] as JSON.
pub(super) fn apply_layers(transfer: &Transfer, kind: Kind) -> io::Result<String> {
    let layout = Tree::rooted(&transfer.from, None)?;
    let (parts, config) = describe(&layout)?;
    let layers: io::Result<Vec<_>> =
        parts.layers.iter().map(|path| layout.file(path).context(path)).collect();
    let layers = layers?;
    let mut budget = Budget::new(transfer.mib_max);
    let reference = layout.read(REFERENCE_FILE).ok().map(|text| text.trim().to_owned());

    let id = Sha256::digest(layout.read(&parts.config)?)
        .iter()
        .take(ID_BYTES)
        .map(|byte| format!("{byte:02x}"))
        .collect();

    drop(layout);
    enter(transfer, kind)?;

    for layer in layers {
        let mut layer = BufReader::new(layer);
        let head = layer.fill_buf()?;
        if head.starts_with(GZIP_MAGIC) {
            extract(flate2::bufread::MultiGzDecoder::new(layer), kind, &mut budget)?;
        } else if head.starts_with(ZSTD_MAGIC) {
            extract(zstd::Decoder::with_buffer(layer)?, kind, &mut budget)?;
        } else {
            extract(layer, kind, &mut budget)?;
        }
    }

    Ok(serde_json::to_string(&ImageConfig { reference, id: Some(id), ..config })?)
}
