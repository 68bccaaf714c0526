// The hardware profile of a VM: its fields, its options for scpctl, and its summary.
import type { Api } from "../api/types";
import { option, type Words } from "../forms/command";
import { advanced, type Field, orNone, selectField, type Values } from "../forms/model";
import { switchField } from "../forms/settings";
import { t } from "../i18n";

type Hardware = Api["Hardware"];
type Change = Api["HardwareChange"];

const NAMES: Record<string, string> = { bios: "BIOS", uefi: "UEFI", virtio: "virtio", sata: "SATA", e1000e: "e1000e" };
const named = (...values: string[]) => values.map((value) => ({ value, text: NAMES[value] ?? value }));

/** The part of the hardware that forms edit. An empty firmware is that of the image. */
export type Profile = typeof DEFAULTS;
type Zoned = Profile & Pick<Hardware, "time_zone">;

/** Without `now`, for a new VM. */
export function hardwareFields(now?: Zoned) {
  const firmware = selectField(t("Firmware"), named("bios", "uefi"), now?.firmware);
  const withoutDrivers = t("For a guest without virtio drivers: SATA and e1000e.");
  const zones = new Set([...(now?.time_zone ? [now.time_zone] : []), ...Intl.supportedValuesOf("timeZone")]);
  const clocks = [{ value: "utc", text: "UTC" }, { value: "local", text: t("Local time") }, ...named(...zones)];
  return {
    firmware: now?.firmware ? firmware : orNone(firmware, t("Default")),
    disk_bus: { ...selectField(t("Disk bus"), named("virtio", "sata"), now?.disk_bus), hint: withoutDrivers },
    nic_model: selectField(t("Network card"), named("virtio", "e1000e"), now?.nic_model),
    clock: selectField(t("Hardware clock"), clocks, now?.time_zone ?? now?.clock),
    secure_boot: switchField("Secure Boot", now?.secure_boot),
    tpm: switchField("TPM 2.0", now?.tpm),
  };
}

export const caFields = (now?: Hardware): Record<string, Field> =>
  now?.secure_boot_warning ? { update_cas: switchField(t("Add Microsoft's CAs of 2023"), false) } : {};

export function advancedHardware(now?: Profile) {
  const fields = Object.entries(hardwareFields(now)).map(([key, field]) => [key, advanced(field)]);
  return Object.fromEntries(fields) as Record<keyof Profile, Field>;
}

const DEFAULTS = {
  firmware: "",
  disk_bus: "virtio",
  nic_model: "virtio",
  clock: "utc",
  secure_boot: false,
  tpm: false,
};

/** Forms and scpctl take a time zone as the clock, but the API has a field for it. */
export function withZone(change: Change): Change {
  const { clock, ...others } = change;
  return !clock || ["utc", "local"].includes(clock) ? change : { ...others, time_zone: clock };
}

/** What differs from the hardware that the VM has now, or from the defaults. */
export function hardwareChange(values: Values<keyof Profile>, now?: Profile): Change {
  const before = now ?? DEFAULTS;
  const keys = Object.keys(DEFAULTS) as (keyof Profile)[];
  const wanted = keys.map((key) => [key, typeof before[key] === "boolean" ? values[key] !== "" : values[key]] as const);
  return withZone(Object.fromEntries(wanted.filter(([key, value]) => value !== before[key])));
}

export const hardwareOptions = (change: Change): Words =>
  Object.entries(change).map(([key, value]) => {
    const name = key === "time_zone" ? "--clock" : `--${key.replace("_", "-")}`;
    if (key === "update_cas") return name;
    return typeof value === "boolean" ? `${name}=${value ? "on" : "off"}` : option(name, value);
  });

export const cdFields = (project: string, now?: Hardware) => ({
  cdrom: {
    ...orNone({ label: t("ISO image"), type: "select" }),
    initial: now?.cdrom?.name ?? "",
    source: {
      path: () => "/v1/images",
      choice: (it: Api["Image"]) =>
        it.is_iso === true &&
        (it.visibility === "public" || it.project.id === project) && { value: it.name, text: it.name },
    },
  },
  boot: {
    ...switchField(t("Boot from the CD first"), now?.boot === "cdrom"),
    parse: (text: string) => (text ? "cdrom" : "disk"),
  },
});

export const hardwareSummary = (it: Zoned) =>
  [
    NAMES[it.firmware],
    it.secure_boot && "Secure Boot",
    it.tpm && "TPM 2.0",
    ...new Set([NAMES[it.disk_bus], NAMES[it.nic_model]]),
    it.clock === "local" && (it.time_zone ?? t("Local time")),
  ]
    .filter(Boolean)
    .join(" · ");
