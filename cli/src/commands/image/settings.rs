//! `scpctl image set`: who may use an image, and what it requires.

use scp_client::v1;

use crate::{app::App, error::Result, output::bytes, quantity, wait};

#[derive(Debug, clap::Args)]
pub struct Set {
    /// Name or id of the image
    #[arg(value_name = "IMAGE")]
    name: String,
    /// Every project of the city may use it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    public: Option<bool>,
    /// Refuse to delete it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protected: Option<bool>,
    /// Refuse new VMs and volumes from it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    deactivated: Option<bool>,
    /// The smallest disk that may be created from it
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    min_disk: Option<u64>,
    /// The least memory of a VM that is created from it
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    min_memory: Option<u64>,
    /// Let another project use it; give the id of a project that you do not see
    #[arg(long, value_name = "PROJECT")]
    share_with: Vec<String>,
    /// End that; the project's VMs and volumes are not affected
    #[arg(long, value_name = "PROJECT")]
    unshare_with: Vec<String>,
    /// Copy a snapshot out of its volume's replicas
    #[arg(long)]
    standalone: bool,
}

pub async fn apply(set: &Set, app: &App) -> Result<v1::Image> {
    let client = app.client().await?;
    let image = client.get_image(&set.name, app.within(&set.name).as_deref()).await?;
    let change = v1::ImageChange {
        visibility: set
            .public
            .map(|is_public| if is_public { v1::Visibility::Public } else { v1::Visibility::Private }),
        protected: set.protected,
        deactivated: set.deactivated,
        min_disk_mib: set.min_disk,
        min_memory_mib: set.min_memory,
        share_with: set.share_with.clone(),
        unshare_with: set.unshare_with.clone(),
        standalone: set.standalone,
    };

    let changed = client.change_image(&image.id, &change).await?;
    if !(app.global.wait && changed.in_replicas && (set.standalone || set.public == Some(true))) {
        return Ok(changed);
    }

    wait::until(app, "the image", "scpctl status", async || {
        let found = client.get_image(&image.id, None).await?;
        Ok(if found.in_replicas { Err("it is being copied".into()) } else { Ok(found) })
    })
    .await
}

/// The settings that differ from the default.
pub fn rows(image: &v1::Image) -> impl Iterator<Item = (&'static str, String)> {
    let mut rows = Vec::new();
    if image.protected {
        rows.push(("protected", "yes".to_owned()));
    }
    if image.min_disk_mib > 0 {
        rows.push(("min disk", bytes(image.min_disk_mib << 20)));
    }
    if image.min_memory_mib > 0 {
        rows.push(("min memory", bytes(image.min_memory_mib << 20)));
    }
    if !image.shared_with.is_empty() {
        rows.push(("shared with", image.shared_with.join(", ")));
    }
    rows.into_iter()
}
