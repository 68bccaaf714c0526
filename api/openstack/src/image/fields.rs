//! The writable fields of an image, as a creation or a JSON patch sets them.

use axum::http::{HeaderMap, header};
use scp_client::problem::shown;
use scp_model::{
    Subject,
    command::ImageChange,
    image::{Image, ImageFormat, Pending, Visibility},
    resource::annotation::AnnotationChange,
};
use serde_json::{Map, Value};

use super::{CONTAINER_FORMAT, DISK_FORMAT, HIDDEN, VISIBILITY, schemas::FIELDS, view};
use crate::{Fault, Os, Result, input::typed};

/// The property that decides how VMs boot. It can be set until the data arrives.
pub(super) const FIRMWARE: &str = "hw_firmware_type";
/// Properties with these prefixes configure a VM in OpenStack.
const EFFECTIVE: [&str; 4] = ["hw_", "img_", "trait:", "os_secure_boot"];
/// The VM-configuring image properties that the platform supports, as pairs of key and value.
const FULFILLED: [(&str, &str); 12] = [
    ("hw_cdrom_bus", "sata"),
    ("hw_disk_bus", "sata"),
    ("hw_disk_bus", "virtio"),
    ("hw_machine_type", "q35"),
    ("hw_qemu_guest_agent", "yes"),
    ("hw_tpm_model", "tpm-crb"),
    ("hw_tpm_version", "2.0"),
    ("hw_vif_model", "e1000e"),
    ("hw_vif_model", "virtio"),
    ("os_secure_boot", "disabled"),
    ("os_secure_boot", "optional"),
    ("os_secure_boot", "required"),
];

#[derive(Default)]
pub(super) struct Edit {
    pub(super) changes: Vec<ImageChange>,
    pub(super) annotations: AnnotationChange,
    pub(super) visibility: Option<Visibility>,
}

fn read_only(key: &str) -> Fault {
    Fault::forbidden(format!("Attribute {} is read-only.", shown(key)))
}

fn is_field(key: &str) -> bool {
    key.starts_with("os_glance") || key == "locations" || FIELDS.iter().any(|(name, _)| *name == key)
}

impl Edit {
    /// Sets a field. `image` is `None` during a creation.
    pub(super) fn set(&mut self, os: &Os, image: Option<&Image>, key: &str, value: Value) -> Result<()> {
        match key {
            "name" => {
                self.annotations.display_name = Some(typed::<Option<_>>(key, value)?.unwrap_or_default())
            }
            "tags" => {
                let tags: Vec<String> = typed(key, value)?;
                self.annotations = std::mem::take(&mut self.annotations).replace_tags(tags);
            }
            "protected" => self.changes.push(ImageChange::Protected(typed(key, value)?)),
            "min_disk" => {
                self.changes.push(ImageChange::MinDiskMib(u64::from(typed::<u32>(key, value)?) << 10))
            }
            "min_ram" => self.changes.push(ImageChange::MinMemoryMib(typed(key, value)?)),
            HIDDEN => self.set_attribute(key, Some(typed::<bool>(key, value)?.to_string())),
            VISIBILITY => self.set_visibility(image, typed(key, value)?)?,
            DISK_FORMAT | CONTAINER_FORMAT => self.set_format(os, image, key, typed(key, value)?)?,
            "kernel_id" if !value.is_null() => {
                return Err(Fault::unsupported("An image with a separate kernel"));
            }
            _ if is_field(key) => return Err(read_only(key)),
            _ => self.set_property(os, image, key, typed(key, value)?)?,
        }
        Ok(())
    }

    /// Sets a free-form property, or removes it if `value` is `None`.
    fn set_property(
        &mut self,
        os: &Os,
        image: Option<&Image>,
        key: &str,
        value: Option<String>,
    ) -> Result<()> {
        if let Some(value) = &value {
            let is_firmware = key == FIRMWARE && is_possible_firmware(os, image, value);
            if !is_firmware {
                check_property(key, value)?;
            }
        }
        self.annotations.metadata.insert(key.to_owned(), value);
        Ok(())
    }

    fn set_attribute(&mut self, key: &str, value: Option<String>) {
        self.annotations.attributes.insert(key.to_owned(), value);
    }

    fn set_visibility(&mut self, image: Option<&Image>, name: String) -> Result<()> {
        self.visibility = Some(match name.as_str() {
            "public" => Visibility::Public,
            "private" | "shared" => Visibility::Private,
            _ => return Err(Fault::unsupported(&format!("The visibility {}", shown(&name)))),
        });

        if name != "shared"
            && let Some(image) = image
        {
            let members = image.settings.members.keys();
            self.changes.extend(members.map(|member| ImageChange::Member(*member, None)));
        }
        self.set_attribute(VISIBILITY, Some(name));
        Ok(())
    }

    fn set_format(&mut self, os: &Os, image: Option<&Image>, key: &str, name: Option<String>) -> Result<()> {
        let disk_formats = super::declared::FORMATS.map(|format| format.name);
        let known: &[&str] = if key == DISK_FORMAT { &disk_formats } else { &["bare"] };
        if let Some(name) = name.as_deref().filter(|name| !known.contains(name)) {
            let name = shown(name);
            let known = known.join(" or ");
            return Err(Fault::bad_request(format!(
                "The {key} {name} is not supported by this cloud; use {known}."
            )));
        }

        let is_fixed = |image: &Image| {
            super::status(os, image) != "queued" && view(os, image)[key].as_str() != name.as_deref()
        };
        if image.is_some_and(is_fixed) {
            return Err(Fault::forbidden(format!("The {key} can change only while the image is queued.")));
        }

        self.set_attribute(key, name);
        Ok(())
    }
}

/// Whether VMs from the image can start with this firmware.
fn is_possible_firmware(os: &Os, image: Option<&Image>, value: &str) -> bool {
    let is_decided = |image: &&Image| {
        !matches!(image.pending, Some(Pending::Queued)) && image.content.format != ImageFormat::Iso
    };
    match image.filter(is_decided) {
        Some(image) => {
            value == if os.state.compute.uefi_images.contains(&image.id) { "uefi" } else { "bios" }
        }
        None => matches!(value, "bios" | "uefi"),
    }
}

/// Refuses a property that would configure VMs in OpenStack, unless a VM here can have that value.
pub(crate) fn check_property(key: &str, value: &str) -> Result<()> {
    let is_fulfilled =
        FULFILLED.contains(&(key, value)) || !EFFECTIVE.iter().any(|prefix| key.starts_with(prefix));
    let what = || format!("The value {} of the property {}", shown(value), shown(key));
    if is_fulfilled { Ok(()) } else { Err(Fault::unsupported(&what())) }
}

/// Reads a JSON patch in either of Glance's two media types.
pub(super) fn patch(os: &Os, image: &Image, headers: &HeaderMap, body: &[u8]) -> Result<Edit> {
    let media_type =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let parse_step = match media_type.split(';').next().unwrap_or_default().trim() {
        "application/openstack-images-v2.1-json-patch" => named_operation,
        "application/openstack-images-v2.0-json-patch" => keyed_operation,
        _ => {
            return Err(Fault::new(
                415,
                "A patch has the type application/openstack-images-v2.1-json-patch.",
            ));
        }
    };

    let steps: Vec<Map<String, Value>> = serde_json::from_slice(body)
        .map_err(|_| Fault::bad_request("The body has to be an array of patch operations."))?;
    let mut edit = Edit::default();

    let before = os.state.annotations(Subject::Image(image.id));
    let mut tags: Vec<Value> = before.tags.iter().map(|tag| tag.as_str().into()).collect();
    for mut step in steps {
        let value = step.remove("value");
        let malformed =
            || Fault::bad_request("A patch operation is add, replace or remove, with a path and a value.");
        let (operation, path) = parse_step(&step).ok_or_else(malformed)?;
        let path = path.strip_prefix('/').ok_or_else(malformed)?;
        if let Some(at) = path.strip_prefix("tags/") {
            patch_tags(&mut tags, operation, at, value).ok_or_else(malformed)?;
            edit.set(os, Some(image), "tags", tags.clone().into())?;
            continue;
        }

        if path.contains('/') {
            return Err(Fault::unsupported(&format!("The path {}", shown(path))));
        }

        // A JSON pointer escapes `/` and `~` like this (RFC 6901).
        let key = path.replace("~1", "/").replace("~0", "~");
        let exists =
            edit.annotations.metadata.get(&key).map_or(before.metadata.contains_key(&key), Option::is_some);
        match operation {
            "remove" if is_field(&key) => return Err(read_only(&key)),
            "remove" | "replace" if !exists && !is_field(&key) => {
                return Err(Fault::conflict(format!("Property {} does not exist.", shown(&key))));
            }
            "remove" => edit.set(os, Some(image), &key, Value::Null)?,
            "add" | "replace" => edit.set(os, Some(image), &key, value.ok_or_else(malformed)?)?,
            _ => return Err(malformed()),
        }
    }

    Ok(edit)
}

/// Parses a step of the form `{"op": "add", "path": "/key"}`.
fn named_operation(step: &Map<String, Value>) -> Option<(&str, &str)> {
    let operation = step.get("op")?.as_str()?;
    let path = step.get("path")?.as_str()?;
    Some((operation, path))
}

/// Parses a step of the form `{"add": "/key"}`.
fn keyed_operation(step: &Map<String, Value>) -> Option<(&str, &str)> {
    if step.len() != 1 {
        return None;
    }
    let (operation, path) = step.iter().next()?;
    Some((operation, path.as_str()?))
}

/// Applies a patch to a single tag, because openstacksdk computes its patches item by item.
fn patch_tags(tags: &mut Vec<Value>, operation: &str, at: &str, value: Option<Value>) -> Option<()> {
    let at = if at == "-" { tags.len() } else { at.parse().ok()? };
    match operation {
        "add" if at <= tags.len() => tags.insert(at, value?),
        "replace" => *tags.get_mut(at)? = value?,
        "remove" if at < tags.len() => drop(tags.remove(at)),
        _ => return None,
    }

    Some(())
}
