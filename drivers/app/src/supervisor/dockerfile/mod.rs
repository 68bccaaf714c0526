//! Builds the images of a release from their Dockerfiles, after its build has pulled the other images and the bases.
//!
//! ```text
//!  for each step:  key = digest of (the key before, the action, its inputs)
//!                  not in the cache? overlay of the layers so far ─▶ RUN in a sandbox | COPY by two jobs ─▶ a new layer
//!  last stage ─▶ one tar layer and its configuration ─▶ an OCI layout beside those of the pulled images
//! ```
//! # Guarantees
//! - A `RUN` has the sandbox of any image, and none of the application's variables. No process of it outlives its step.
//! - The node's root opens a stage's files only through a [`Tree`], and only while no process of the tenant runs.
//! - The pull's sandbox still exists and can rename the build's files, so their directories are reached by descriptor.
//! - A layer enters the cache only when its step has succeeded.

mod copy;
mod run;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use scp_formats::dockerfile::{Action, Config, Files, Line, Origin, Plan, Recipe, State, architecture};
use scp_host::context::Context;
use scp_model::app::{
    CODE_DIR, Program,
    dockerfile::{CONTEXT_DIR, RECIPE_FILE, SOURCES_DIR, sources_of},
    pull::REFERENCE_FILE,
};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::Instance;
use crate::{
    filesystem::{
        self,
        build_cache::{BuildCache, has_recent_base, key_of},
        image_dir,
    },
    job::{Job, Transfer, image::configuration_text},
    layout::{Paths, Spec},
    runtime::Launch,
    texts,
    tree::{Tree, relative, remove_any},
};

/// Names on the instance's disk: the root of the current step, that of the stage which it reads, and its temporary files.
const STAGE: &str = "stage";
const SOURCE: &str = "source";
const TEMPORARY: &str = "step";

/// An image to build.
struct Source {
    image: String,
    /// The context's path in the package.
    context: String,
    recipe: Recipe,
    plan: Plan,
}

/// The keys of a root directory's layers, the lowest first. The last one stands for all.
type Layers = Vec<String>;

/// What the steps of one image read.
struct Inputs {
    context: PathBuf,
    /// The finished stages and the base images.
    roots: BTreeMap<Origin, Layers>,
}

impl Inputs {
    fn layers(&self, origin: &Origin) -> &[String] {
        self.roots.get(origin).map(Vec::as_slice).unwrap_or_default()
    }
}

struct Builder<'a> {
    instance: &'a Arc<Instance>,
    /// The process that has pulled the images. Steps get its way to the network.
    pull: &'a Launch,
    cache: BuildCache,
    /// The package with the pulled images, which becomes the build's result.
    code: PathBuf,
}

fn sources(package: &Path, program: &Program) -> io::Result<Vec<Source>> {
    let package = Tree::without_links(package, None)?;
    let mut sources = Vec::new();
    for image in program.images() {
        let Some(dir) = sources_of(image) else { continue };
        let text =
            package.read(format!("{dir}/{RECIPE_FILE}")).context(texts::package_lacks_sources(&image))?;
        let recipe: Recipe = serde_json::from_str(&text)?;
        let plan = recipe.plan().map_err(|faults| {
            let fault = &faults[0];
            io::Error::other(scp_model::texts::explanation(
                &format!("{}:{}", recipe.file, fault.line),
                &fault.message,
            ))
        })?;
        sources.push(Source {
            image: image.to_owned(),
            context: format!("{dir}/{CONTEXT_DIR}"),
            recipe,
            plan,
        });
    }
    Ok(sources)
}

/// The path by which a job reaches an open directory. No link can redirect it.
fn path_for_job(dir: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), dir.as_raw_fd()).into()
}

/// The services' images that are not built, and the base images that the cache does not provide.
pub(crate) fn images_to_pull(spec: &Spec, package: &Path) -> io::Result<BTreeSet<String>> {
    let program = &spec.order.program;
    let pulled = program.images().into_iter().filter(|image| sources_of(image).is_none());
    let mut images: BTreeSet<String> = pulled.map(str::to_owned).collect();

    let sources = sources(package, program)?;
    let ignores_cache = sources.iter().any(|source| source.recipe.ignores_cache);
    for source in sources {
        let is_due =
            |base: &&String| ignores_cache || source.recipe.pulls_bases || !has_recent_base(spec, base);
        images.extend(source.plan.images.iter().filter(is_due).cloned());
    }
    Ok(images)
}

/// Replaces the sources in the build's directory with the images. The build's own sandbox must be idle.
pub(super) async fn build(instance: &Arc<Instance>, pull: &Launch) -> io::Result<()> {
    let code = instance.paths.root().join(relative(CODE_DIR)?);
    let sources = sources(&code, &instance.spec.order.program)?;
    if sources.is_empty() {
        return Ok(());
    }

    let cache = BuildCache::open(&instance.spec).await.context("cannot open the cache of builds")?;
    if sources.iter().any(|source| source.recipe.ignores_cache) {
        cache.prune().await?;
    }

    let mut builder = Builder { instance, pull, cache, code };
    for source in &sources {
        if let Err(error) = builder.build_image(source).await {
            // The step's error matters more than one of the cleanup, which the next build repeats.
            if builder.end_step().await.is_ok() {
                let _ = builder.cache.prune_if_crowded().await;
            }
            return Err(error);
        }
    }

    builder.cache.prune().await?;
    builder.remove_from_result(SOURCES_DIR).await?;
    let services = instance.spec.order.program.images();
    for base in sources.iter().flat_map(|source| &source.plan.images) {
        if !services.contains(base.as_str()) {
            builder.remove_from_result(&image_dir(base)).await?;
        }
    }
    Ok(())
}

impl Builder<'_> {
    fn on_disk(&self, name: &str) -> PathBuf {
        self.instance.paths.disk().join(name)
    }

    /// The steps' sandbox counts as a service, so that whatever ends the instance ends it too.
    fn sandbox_paths(&self) -> Paths {
        self.instance.paths.service("dockerfile")
    }

    async fn build_image(&mut self, source: &Source) -> io::Result<()> {
        let Source { recipe, plan, .. } = source;
        let context = Tree::without_links(&self.code, None)?.dir(&source.context).context(&source.context)?;
        let mut inputs = Inputs { context: path_for_job(&context), roots: BTreeMap::new() };

        let mut bases = BTreeMap::new();
        for reference in &plan.images {
            let (config, key) = self.base(reference).await.context(reference)?;
            inputs.roots.insert(Origin::Image(reference.clone()), vec![key]);
            bases.insert(reference, config);
        }

        let mut states: BTreeMap<usize, State> = BTreeMap::new();
        for (&position, stage) in &plan.stages {
            let place = |line: usize| format!("{}:{line}", recipe.file);
            let mut state = match &stage.base {
                Origin::Scratch => State::new(Config::default(), position),
                Origin::Stage(parent) => states[parent].inherited_by(position),
                Origin::Image(reference) => State::new(bases[&reference].clone(), position),
            };
            if state.config.has_triggers() {
                return Err(io::Error::other(texts::base_has_triggers())).context(place(stage.line));
            }

            let mut layers = inputs.layers(&stage.base).to_vec();
            for line in &stage.steps {
                let place = place(line.number);
                let action = state.apply(line, &plan.scope).map_err(io::Error::other).context(&place)?;
                if let Some(action) = action {
                    let step =
                        Step { place: &place, line, action: &action, layers: &layers, inputs: &inputs };
                    let key = self.ensure_layer(&step).await.context(&place)?;
                    layers.push(key);
                }
            }
            inputs.roots.insert(Origin::Stage(position), layers);
            states.insert(position, state);
        }

        let (target, state) = states.pop_last().expect("a plan has its target");
        let layers = inputs.layers(&Origin::Stage(target));
        self.write_image(&source.image, layers, &state.config).await.context("cannot pack the image")
    }

    /// A base image's configuration and layer. If this build has pulled the image, the cache gets it.
    async fn base(&mut self, reference: &str) -> io::Result<(Config, String)> {
        let spec = &self.instance.spec;
        if let Ok(layout) = Tree::without_links(&self.code, None)?.dir(image_dir(reference)) {
            let from = path_for_job(&layout);
            let text = configuration_text(&Tree::rooted(&from, None)?)?;
            let key = key_of(&[&text]);
            if !self.cache.claim(&key) {
                let scratch = self.cache.scratch()?;
                let mib_max = spec.config.limits.unpacked_mib;
                let transfer = Transfer { from, to: scratch.upper(), owner: spec.first_id, mib_max };
                Job::ApplyOwnedLayers(transfer).run(&spec.config).await?;
                self.cache.commit(scratch, &key).await?;
            }
            self.cache.record_base(reference, &text)?;
        }

        let (text, key) = self.cache.base(reference)?;
        let file: Value = serde_json::from_str(&text)?;
        let config: Option<Config> = serde_json::from_value(file["config"].clone())?;
        Ok((config.unwrap_or_default(), key))
    }

    /// Executes a step unless the cache has its layer, and returns the layer's key.
    async fn ensure_layer(&mut self, step: &Step<'_>) -> io::Result<String> {
        let mut parts =
            vec![step.layers.last().cloned().unwrap_or_default(), serde_json::to_string(step.action)?];
        for files in step.action.inputs() {
            parts.push(self.version_of(files, step.inputs).await?);
        }
        let key = key_of(&parts.iter().map(String::as_str).collect::<Vec<_>>());

        let is_cached = self.cache.claim(&key);
        let remark = if is_cached { " (cached)" } else { "" };
        self.instance.log.note(&format!("{}{remark}: {:.200}", step.place, step.line.text));
        if is_cached {
            return Ok(key);
        }

        fs::create_dir(self.on_disk(TEMPORARY))?;
        let mut layers = self.cache.layers(step.layers);
        if matches!(step.action, Action::Run(_)) {
            layers.insert(0, self.write_scaffold(&layers)?);
        }
        let stage = self.on_disk(STAGE);
        let scratch = self.cache.mount(&layers, &stage)?;

        match step.action {
            Action::Run(run) => self.run(run, step.inputs).await?,
            Action::Copy(copy) => self.copy(copy, step.inputs).await?,
            Action::MakeDirectory(directory) => self.make_directory(directory).await?,
        }

        self.end_step().await?;
        self.cache.commit(scratch, &key).await?;
        Ok(key)
    }

    /// A text that changes whenever the files do.
    async fn version_of(&self, files: &Files, inputs: &Inputs) -> io::Result<String> {
        match &files.from {
            Some(origin) => Ok(inputs.layers(origin).last().cloned().unwrap_or_default()),
            None => Ok(self.gather(&inputs.context, &files.paths, None).await?.digest),
        }
    }

    /// Removes a step's sandbox, mounts and temporary files, as far as they exist.
    async fn end_step(&self) -> io::Result<()> {
        let paths = self.sandbox_paths();
        paths.sandboxes.remove(&paths.sandbox).await?;
        filesystem::unmount(self.on_disk(STAGE)).await?;
        filesystem::unmount(self.on_disk(SOURCE)).await?;

        let temporary = self.on_disk(TEMPORARY);
        spawn_blocking(move || remove_any(&temporary)).await?
    }

    /// Writes an OCI layout where a pull of `image` would have put it.
    async fn write_image(&mut self, image: &str, layers: &[String], config: &Config) -> io::Result<()> {
        let dir = image_dir(image);
        self.remove_from_result(&dir).await?;
        let code = Tree::without_links(&self.code, None)?;
        let write = |name: &str, content: &str| code.write(format!("{dir}/{name}"), content, 0o644);
        let blobs_dir = code.make_dirs(format!("{dir}/blobs/sha256"))?;
        let blobs = path_for_job(&blobs_dir);

        let root = self.on_disk(SOURCE);
        let layers = self.cache.layers(layers);
        self.cache.mount(&layers, &root)?;
        let archive = blobs.join("layer");
        let digest = self.gather(&root, &[String::new()], Some(archive.clone())).await?.digest;
        self.end_step().await?;
        let layer = describe("layer.v1.tar", &digest, archive.symlink_metadata()?.len());
        fs::rename(archive, blobs.join(&digest))?;

        let write_blob = |kind: &str, content: Value| -> io::Result<Value> {
            let text = content.to_string();
            let digest = key_of(&[&text]);
            write(&format!("blobs/sha256/{digest}"), &text)?;
            Ok(describe(kind, &digest, text.len() as u64))
        };
        let rootfs = json!({ "type": "layers", "diff_ids": [layer["digest"]] });
        let config =
            json!({ "architecture": architecture(), "os": "linux", "config": config, "rootfs": rootfs });
        let config = write_blob("config.v1+json", config)?;
        let manifest = write_blob(
            "manifest.v1+json",
            json!({ "schemaVersion": 2, "config": config, "layers": [layer] }),
        )?;

        let reference = format!("{image}@{}", manifest["digest"].as_str().unwrap_or_default());
        write("index.json", &json!({ "schemaVersion": 2, "manifests": [manifest] }).to_string())?;
        write("oci-layout", r#"{"imageLayoutVersion": "1.0.0"}"#)?;
        write(REFERENCE_FILE, &format!("{reference}\n"))?;
        self.instance.log.note(&format!("built {reference}"));
        Ok(())
    }

    async fn remove_from_result(&self, path: &str) -> io::Result<()> {
        let (_parent, entry) = Tree::without_links(&self.code, None)?.entry(path)?;
        spawn_blocking(move || remove_any(&entry)).await?
    }
}

struct Step<'a> {
    /// The file and the line, for the log.
    place: &'a str,
    line: &'a Line,
    action: &'a Action,
    /// The stage before this step.
    layers: &'a [String],
    inputs: &'a Inputs,
}

/// The descriptor of a blob in an OCI layout.
fn describe(kind: &str, digest: &str, bytes: u64) -> Value {
    json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": format!("sha256:{digest}"), "size": bytes })
}
