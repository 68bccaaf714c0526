//! The VM that an OVF descriptor describes, with the extensions of VMware (`vmw:`) and VirtualBox (`vbox:`).

use std::collections::{BTreeMap, BTreeSet};

use scp_client::{
    input::text::{decode_lossy, unix_lines},
    v1::{
        ExportedCard as Card, ExportedDisk as Disk, ExportedFile as File, ExportedVm, Firmware, GuestClock,
        IMPORT_NAME_BYTES_MAX,
    },
};
use scp_model::{Text, texts};
use unicode_normalization::{UnicodeNormalization, char::is_combining_mark};

use super::xml::Element;

/// The values of `rasd:ResourceType`.
const PROCESSOR: &str = "3";
const MEMORY: &str = "4";
const ETHERNET: &str = "10";
const CD: &str = "15";
const DVD: &str = "16";
const DISK: &str = "17";
/// OVF 2 also uses "logical disk".
const LOGICAL_DISK: &str = "31";

/// Maximum number of devices, which bounds the work that a descriptor can cause. A VM has a few dozen.
pub const DEVICES_MAX: usize = 256;

/// Maximum length of a product's class or instance name. Longer ones are ignored, because the name is
/// repeated in the key of each property.
const QUALIFIER_BYTES_MAX: usize = 256;
/// Suffixes after "win" or "Windows" in VMware's and VirtualBox's names for versions before Vista. VMware
/// calls Server 2003 `winNet`.
const BEFORE_VISTA: [&str; 10] = ["31", "95", "98", "me", "nt", "2000", "xp", "net", "2003", "server2003"];

/// The OVF `Item` elements that describe one device. An item for the selected deployment configuration comes
/// first, and its fields override those of the general item.
struct Device<'a>(Vec<&'a Element>);

impl<'a> Device<'a> {
    fn field(&self, name: &str) -> Option<&'a str> {
        self.0.iter().copied().find_map(|item| item.field(name))
    }

    /// Whether `item` describes this device. The id alone does not decide that, because handwritten
    /// descriptors reuse ids for different devices.
    fn includes(&self, item: &Element) -> bool {
        let is_same = |name: &str| self.field(name) == item.field(name);
        let is_override = item.attribute("configuration").is_some()
            || self.0.iter().any(|own| own.attribute("configuration").is_some());
        item.field("InstanceID").is_some()
            && is_same("InstanceID")
            && is_same("ResourceType")
            && (is_override || ["HostResource", "AddressOnParent", "Connection"].into_iter().all(is_same))
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Guest {
    WindowsBeforeVista,
    Windows,
    Other,
}

/// The properties whose values are numbers, by their qualified keys.
type Properties = BTreeMap<String, u64>;

/// The text of a descriptor or a manifest. XML may be in UTF-16.
pub fn text(bytes: &[u8]) -> String {
    unix_lines(&decode_lossy(bytes))
}

/// Parses a descriptor. `configuration` selects one of an appliance's sizes.
pub fn read(text: &str, configuration: Option<&str>) -> Result<ExportedVm, Text> {
    let envelope = Element::parse(text).map_err(|why| texts::explanation(&"it is not valid XML", &why))?;
    let system = system(&envelope)?;
    let section = system.child("VirtualHardwareSection").ok_or("it has no VirtualHardwareSection")?;
    let configuration = self::configuration(&envelope, configuration)?;
    let items = items(section, configuration);
    if items.len().max(envelope.within("DiskSection", "Disk").count()) > DEVICES_MAX {
        return Err(format!("it has more than {DEVICES_MAX} devices").into());
    }

    let devices = devices(items);
    let cd_drives = of_types(&devices, &[CD, DVD]);
    let hard_drives = of_types(&devices, &[DISK, LOGICAL_DISK]);
    let cd = cd_drives.iter().find_map(|drive| medium(&envelope, drive));

    let vbox = system.child("Machine").and_then(|machine| machine.child("Hardware"));
    let vbox_type = |name| vbox?.child(name)?.attribute("type");
    let firmware = setting(section, "firmware").or(vbox_type("Firmware")).map(firmware);

    let mut properties = Properties::new();
    add_properties(&envelope, configuration, &mut properties);

    let mut disks = disks(&envelope, system, &hard_drives, &properties)?;
    // Without a CD to install from, a blank disk cannot boot, so move the first disk with data to the front.
    if cd.is_none()
        && let Some(first) = disks.iter().position(|disk| disk.file.is_some())
    {
        disks[..=first].rotate_right(1);
    }

    Ok(ExportedVm {
        name: usable_name(system.field("Name").or(system.attribute("id")).unwrap_or_default()),
        vcpus: of_types(&devices, &[PROCESSOR]).last().map_or(Ok(1), |item| quantity(item))?,
        memory_mib: memory_mib(of_types(&devices, &[MEMORY]).last().ok_or("it states no memory size")?)?,
        firmware,
        secure_boot: firmware == Some(Firmware::Uefi) && has_secure_boot(section),
        tpm: devices.iter().any(|item| item.field("ResourceSubType") == Some("vmware.vtpm"))
            || vbox_type("TrustedPlatformModule").is_some_and(|kind| kind != "None"),
        clock: clock(system, vbox),
        lacks_ahci_driver: guest(system) == Guest::WindowsBeforeVista,
        disks,
        cd_drive: !cd_drives.is_empty(),
        cd: cd.map(|id| file(&envelope, id)).transpose()?,
        cards: cards(&of_types(&devices, &[ETHERNET]), vbox)?,
        has_properties: system.within("ProductSection", "Property").next().is_some(),
        omitted_disks: omitted_disks(&envelope, &devices, &hard_drives, cd),
        configurations: configurations(&envelope)
            .filter_map(|configuration| Some(configuration.attribute("id")?.to_owned()))
            .collect(),
        configuration: configuration.map(str::to_owned),
    })
}

fn of_types<'a, 'b>(devices: &'b [Device<'a>], resource_types: &[&str]) -> Vec<&'b Device<'a>> {
    devices
        .iter()
        .filter(|device| device.field("ResourceType").is_some_and(|kind| resource_types.contains(&kind)))
        .collect()
}

fn has_secure_boot(section: &Element) -> bool {
    let is_on = |key| setting(section, key).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    is_on("bootOptions.efiSecureBootEnabled") || is_on("uefi.secureBoot.enabled")
}

/// Converts a VM's name to a valid one: drops accents, and joins its words with hyphens.
fn usable_name(name: &str) -> String {
    let name: String = name.nfkd().filter(|c| !is_combining_mark(*c)).collect();
    let words = name.split(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c));
    let joined = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    joined[..joined.len().min(IMPORT_NAME_BYTES_MAX)].trim_matches(['-', '_', '.']).to_owned()
}

fn configurations(envelope: &Element) -> impl Iterator<Item = &Element> {
    envelope.within("DeploymentOptionSection", "Configuration")
}

/// Finds all systems, including those in nested collections.
fn systems(parent: &Element) -> Vec<&Element> {
    parent.all("VirtualSystem").chain(parent.all("VirtualSystemCollection").flat_map(systems)).collect()
}

fn system(envelope: &Element) -> Result<&Element, Text> {
    match systems(envelope)[..] {
        [system] => Ok(system),
        [] => Err("it has no VirtualSystem of OVF 1 or 2".into()),
        ref several => Err(format!("it describes {} VMs; export each one separately", several.len()).into()),
    }
}

fn configuration<'a>(envelope: &'a Element, wanted: Option<&'a str>) -> Result<Option<&'a str>, Text> {
    let all = || configurations(envelope);
    let ids: Vec<&str> = all().filter_map(|configuration| configuration.attribute("id")).collect();
    let default =
        all().find(|configuration| matches!(configuration.attribute("default"), Some("true" | "1")));
    match wanted {
        None => Ok(default.and_then(|configuration| configuration.attribute("id")).or(ids.first().copied())),
        Some(id) if ids.contains(&id) => Ok(Some(id)),
        Some(_) if ids.is_empty() => Err("it has no configurations; leave out --configuration".into()),
        Some(id) => Err(format!("it has no configuration {id}, only {}", ids.join(", ")).into()),
    }
}

/// Returns the hardware items that apply to a deployment configuration. Items whose `bound` is a minimum or
/// maximum are skipped, because they give limits, not actual values.
fn items<'a>(section: &'a Element, configuration: Option<&str>) -> Vec<&'a Element> {
    let applies = |item: &&Element| {
        ["Item", "StorageItem", "EthernetPortItem"].contains(&item.name.as_str())
            && item.attribute("bound").is_none_or(|bound| bound == "normal")
            && applies_to(item, configuration)
    };
    section.children.iter().filter(applies).collect()
}

fn applies_to(element: &Element, configuration: Option<&str>) -> bool {
    element
        .attribute("configuration")
        .is_none_or(|ids| ids.split_whitespace().any(|id| Some(id) == configuration))
}

fn devices(items: Vec<&Element>) -> Vec<Device<'_>> {
    let mut devices: Vec<Device<'_>> = Vec::new();
    for item in items {
        match devices.iter().position(|device| device.includes(item)) {
            Some(at) => {
                devices[at].0.insert(0, item);
                devices[at].0.sort_by_key(|item| item.attribute("configuration").is_none());
            }
            None => devices.push(Device(vec![item])),
        }
    }
    devices
}

/// Collects properties from the outermost element inwards, because a property can refer to a property of the
/// enclosing collection.
fn add_properties(parent: &Element, configuration: Option<&str>, properties: &mut Properties) {
    for product in parent.all("ProductSection") {
        let [class, instance] = ["class", "instance"].map(|name| {
            product.attribute(name).filter(|text| (1..=QUALIFIER_BYTES_MAX).contains(&text.len()))
        });
        for property in product.all("Property") {
            let selected = property.all("Value").filter(|value| applies_to(value, configuration)).last();
            let text = selected.unwrap_or(property).attribute("value").unwrap_or_default();
            if let Some(value) = number(text, properties) {
                let key: Vec<&str> =
                    [class, property.attribute("key"), instance].into_iter().flatten().collect();
                properties.insert(key.join("."), value);
            }
        }
    }

    for child in parent.all("VirtualSystemCollection").chain(parent.all("VirtualSystem")) {
        add_properties(child, configuration, properties);
    }
}

/// Parses digits, or resolves `${KEY}`.
fn number(text: &str, properties: &Properties) -> Option<u64> {
    match text.strip_prefix("${") {
        Some(rest) => properties.get(rest.strip_suffix('}')?).copied(),
        None => text.parse().ok(),
    }
}

/// Reads a setting from VMware's `Config` and `ExtraConfig`.
fn setting<'a>(section: &'a Element, key: &str) -> Option<&'a str> {
    section.children.iter().find(|child| child.attribute("key") == Some(key))?.attribute("value")
}

fn firmware(name: &str) -> Firmware {
    if name.to_ascii_lowercase().contains("efi") { Firmware::Uefi } else { Firmware::Bios }
}

fn guest(system: &Element) -> Guest {
    let Some(os) = system.child("OperatingSystemSection") else { return Guest::Other };
    let names = [os.attribute("osType"), os.field("OSType"), os.field("Description")];
    for name in names.into_iter().flatten() {
        let name = name.to_ascii_lowercase().replace(' ', "");
        let after_windows = name.split_once("windows").map(|(_, version)| version);
        if let Some(version) = after_windows.or(name.strip_prefix("win")) {
            let is_old = BEFORE_VISTA.into_iter().any(|old| version.starts_with(old));
            return if is_old { Guest::WindowsBeforeVista } else { Guest::Windows };
        }
    }

    // Use the numeric OS id (`CIM_OperatingSystem.OSType`) only if there is no OS name, which is more reliable.
    if names.iter().any(Option::is_some) {
        return Guest::Other;
    }
    match os.attribute("id").and_then(|id| id.parse::<u16>().ok()) {
        Some(15..=18 | 58 | 63 | 67 | 69..=72 | 75) => Guest::WindowsBeforeVista,
        Some(73 | 74 | 76 | 77 | 103 | 105 | 113..=116) => Guest::Windows,
        _ => Guest::Other,
    }
}

fn clock(system: &Element, vbox: Option<&Element>) -> GuestClock {
    let is_local = match vbox.and_then(|hardware| hardware.child("RTC")?.attribute("localOrUTC")) {
        Some(stated) => stated == "local",
        None => guest(system) != Guest::Other,
    };
    if is_local { GuestClock::Local } else { GuestClock::Utc }
}

fn quantity(item: &Device<'_>) -> Result<u64, Text> {
    let text = item.field("VirtualQuantity").unwrap_or_default();
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| format!("{text:?} is not a number of processors or a memory size").into())
}

fn memory_mib(item: &Device<'_>) -> Result<u64, Text> {
    mib(quantity(item)?, item.field("AllocationUnits").unwrap_or("MegaBytes"))
}

/// Converts an amount to MiB. Units are `byte * 2^20`, or words as VirtualBox writes them.
fn mib(amount: u64, unit: &str) -> Result<u64, Text> {
    let plain = unit.replace(' ', "").to_ascii_lowercase();
    let power = |text: &str| {
        let (base, exponent) = text.split_once('^').unwrap_or((text, "1"));
        base.parse::<u64>().ok()?.checked_pow(exponent.parse().ok()?)
    };

    let factor = match plain.as_str() {
        "byte" | "bytes" => Some(1),
        "kilobytes" | "kb" => Some(1 << 10),
        "megabytes" | "mb" => Some(1 << 20),
        "gigabytes" | "gb" => Some(1 << 30),
        other => other.strip_prefix("byte*").and_then(power),
    };

    let bytes = factor.and_then(|factor| amount.checked_mul(factor));
    bytes
        .map(|bytes| bytes.div_ceil(1 << 20))
        .ok_or_else(|| format!("{amount} of {unit:?} is not a size").into())
}

fn file(envelope: &Element, id: &str) -> Result<File, Text> {
    let found = envelope.within("References", "File").find(|file| file.attribute("id") == Some(id));
    let found = found.ok_or_else(|| format!("it uses the file {id}, which is not among its References"))?;
    let name = found.attribute("href").unwrap_or_default().to_owned();
    let is_gzip = match found.attribute("compression") {
        None | Some("" | "identity") => false,
        Some("gzip") => true,
        Some(other) => {
            return Err(format!("{name} is compressed with {other}, and OVF allows only gzip").into());
        }
    };

    let size_bytes = found.attribute("size").and_then(|size| size.parse().ok());
    Ok(File { name, size_bytes, is_gzip, is_chunked: found.attribute("chunkSize").is_some() })
}

/// Returns the disks in the order of the `DiskSection`, as the exporting hypervisor had them, unless VMware
/// names a boot disk. If several drives refer to the same disk, each gets a separate disk.
fn disks(
    envelope: &Element,
    system: &Element,
    items: &[&Device<'_>],
    properties: &Properties,
) -> Result<Vec<Disk>, Text> {
    let listed: Vec<&Element> = envelope.within("DiskSection", "Disk").collect();
    let boot = system.all("BootOrderSection").find(|section| section.attribute("type") == Some("disk"));
    let boot = boot.and_then(|section| section.attribute("instanceId"));
    let mut disks = Vec::new();
    for item in items {
        let Some(resource) = item.field("HostResource") else { continue };
        let id = resource.rsplit('/').next().unwrap_or(resource);
        let position = listed.iter().position(|disk| disk.attribute("diskId") == Some(id));
        let disk = match position {
            _ if resource.contains("/file/") => Disk { size_mib: 0, file: Some(file(envelope, id)?) },
            Some(position) => disk(envelope, listed[position], id, properties)?,
            None => return Err(format!("it uses the disk {id}, which is not in its DiskSection").into()),
        };

        let is_boot = boot.is_some() && item.field("InstanceID") == boot;
        let rank = (!is_boot, position.unwrap_or(usize::MAX));
        disks.push((rank, disk));
    }

    disks.sort_by_key(|(rank, _)| *rank);
    if disks.is_empty() {
        return Err("its VM has no disk".into());
    }

    Ok(disks.into_iter().map(|(_, disk)| disk).collect())
}

/// The id of the file in a drive. VirtualBox lists the images of CDs in the `DiskSection`.
fn medium<'a>(envelope: &'a Element, drive: &Device<'a>) -> Option<&'a str> {
    let resource = drive.field("HostResource")?;
    let id = resource.rsplit('/').next()?;
    if resource.contains("/file/") {
        return Some(id);
    }
    let disk = envelope.within("DiskSection", "Disk").find(|disk| disk.attribute("diskId") == Some(id))?;
    disk.attribute("fileRef").filter(|id| !id.is_empty())
}

/// Hard drives without a disk in the export, and media that the VM does not get: NVDIMMs, floppies and further CDs.
fn omitted_disks<'a>(
    envelope: &'a Element,
    devices: &[Device<'a>],
    drives: &[&Device<'a>],
    cd: Option<&'a str>,
) -> Vec<String> {
    let mut omitted = Vec::new();
    for drive in drives {
        if drive.field("HostResource").is_none() {
            omitted.push(drive.field("ElementName").unwrap_or("a drive without a name").to_owned());
        }
    }

    let mut seen: BTreeSet<&str> =
        drives.iter().filter_map(|drive| medium(envelope, drive)).chain(cd).collect();
    let listed = envelope.within("DiskSection", "Disk").filter_map(|disk| disk.attribute("fileRef"));
    let inserted = devices.iter().filter_map(|device| medium(envelope, device));
    for id in listed.chain(inserted) {
        if seen.insert(id)
            && let Ok(unused) = file(envelope, id)
        {
            omitted.push(unused.name);
        }
    }
    omitted
}

fn disk(envelope: &Element, disk: &Element, id: &str, properties: &Properties) -> Result<Disk, Text> {
    if disk.attribute("parentRef").is_some_and(|parent| !parent.is_empty()) {
        return Err(format!(
            "disk {id} holds only the changes to a parent disk; export the VM without snapshots"
        )
        .into());
    }

    let file =
        disk.attribute("fileRef").filter(|id| !id.is_empty()).map(|id| file(envelope, id)).transpose()?;
    let capacity = disk.attribute("capacity").unwrap_or_default();
    let size_mib = match number(capacity, properties) {
        Some(amount) => mib(amount, disk.attribute("capacityAllocationUnits").unwrap_or("byte"))?,
        None if file.is_some() => 0,
        None => {
            return Err(
                format!("the blank disk {id} has the capacity {capacity:?}; write a number there").into()
            );
        }
    };
    Ok(Disk { size_mib, file })
}

/// Reads the NICs. VirtualBox has their addresses in its own section, with an item for each enabled adapter.
fn cards(items: &[&Device<'_>], vbox: Option<&Element>) -> Result<Vec<Card>, Text> {
    let adapters = vbox.into_iter().flat_map(|hardware| hardware.within("Network", "Adapter"));
    let mut adapters = adapters.filter(|adapter| adapter.attribute("enabled") == Some("true"));
    let mut items = items.to_vec();
    items.sort_by_key(|item| item.field("AddressOnParent").and_then(|slot| slot.parse::<u64>().ok()));

    let mut cards = Vec::new();
    for item in items {
        let adapter = adapters.next();
        let is_unplugged = matches!(item.field("AutomaticAllocation"), Some("false" | "0"))
            || adapter.is_some_and(|adapter| adapter.attribute("cable") == Some("false"));
        let of_vbox = adapter.and_then(|adapter| adapter.attribute("MACAddress"));
        let address = item.field("Address").or(of_vbox).filter(|text| !text.is_empty());
        let network = item.field("Connection").unwrap_or_default().to_owned();
        cards.push(Card { network, mac: address.map(mac).transpose()?, is_unplugged });
    }
    Ok(cards)
}

fn mac(text: &str) -> Result<String, Text> {
    let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(text.replace([':', '-'], "").as_bytes());
    let bytes = bytes.ok().filter(|bytes| bytes.len() == 6);
    let bytes = bytes.ok_or_else(|| format!("{text:?} is not a MAC address"))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":"))
}
