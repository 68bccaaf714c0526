//! Moves the data of an imported VM from its images into its volumes.

use scp_client::v1::{self, EncryptionState, Resource, Volume, VolumeChange};

use crate::{
    app::App,
    error::{CliError, Result},
    wait,
};

/// Reverts the blank boot disk of a new VM to its image. Returns all volumes of the VM.
pub async fn fill_boot_disk(vm: &v1::Vm, image: Option<&str>, app: &App) -> Result<Vec<Resource<Volume>>> {
    let client = app.client().await?;
    let fill = async || {
        let mut volumes = Vec::new();
        for volume in &vm.volumes {
            let mut volume = client.get_resource::<Volume>(&volume.id, None).await?;
            if let Some(image) = image.filter(|_| volume.spec.boots) {
                let change = VolumeChange { image: Some(image.into()), ..VolumeChange::default() };
                let revert = async || match client.change_resource::<Volume>(&volume.id, None, &change).await
                {
                    // A new VM counts as running from its placement until its node reports it as stopped.
                    Err(error) if error.code() == "in_use" => Ok(Err("waits for its server".to_owned())),
                    answer => answer.map(Ok),
                };
                let (name, show) = (format!("VM {}", vm.name), format!("scpctl vm show {}", vm.name));
                volume = wait::until(app, &name, &show, revert).await?;
            }
            volumes.push(volume);
        }
        Ok(volumes)
    };
    fill().await.map_err(|error: CliError| {
        error
            .because(format!("VM {} was created, and its boot disk may still be blank", vm.name))
            .remedy(format!("delete it, and repeat the import: scpctl vm delete {} --wait", vm.name))
    })
}

/// Flattens the encrypted volumes, and deletes their images. The VM works without this, so a failure is only a warning.
pub async fn release_images(volumes: &[Resource<Volume>], app: &App) {
    for volume in volumes.iter().filter(|it| it.spec.encryption != EncryptionState::Unencrypted) {
        let (name, Some(image)) = (&volume.name, &volume.spec.image) else { continue };
        app.out.talk(match release(volume, &image.id, app).await {
            Ok(()) => format!(
                "Volume {name} copies its data from an unencrypted image, which is then removed. To wait for that: \
                 scpctl volume encrypt {name} --wait"
            ),
            Err(error) => format!(
                "warning: image {0} remains, and is not encrypted at rest ({1}). To remove it: \
                 scpctl volume encrypt {name} && scpctl image delete {0}",
                image.name, error.what
            ),
        });
    }
}

/// The city keeps a deleted image until the volume has all of its data.
async fn release(volume: &Resource<Volume>, image: &str, app: &App) -> Result<()> {
    let client = app.client().await?;
    let change = VolumeChange { encrypt: true, ..VolumeChange::default() };
    client.change_resource::<Volume>(&volume.id, None, &change).await?;
    client.delete_image(image, None).await?;
    Ok(())
}
