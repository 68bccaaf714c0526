// The servers word their advice for scpctl. Where the console has a page, a button or a field for it, it names that instead.
import { type Label, t } from ".";
import type { Part } from "./said";
import { word } from "./words";

/** A number is the `%` at that position in the command, from 1. */
type Value = number | ((values: string[]) => string | undefined);
/** The way to a page or a button, and the values to enter in its form. */
type Place = [path: (Label | number)[], fields?: Partial<Record<Label, Value>>];

const formatted = (format: (text: string) => string) => (at: number) => (values: string[]) => format(values[at] ?? "");
// Sizes are exact, and in the unit of their field.
const gib = formatted((mib) => `${Number(mib) / 1024} GiB`);
const mib = formatted((count) => `${count} MiB`);
const seconds = formatted((count) => `${count} s`);
const percent = formatted((count) => `${count}%`);
const protocol = formatted((name) => name.toUpperCase());
const choice = (label: Label) => () => `(${t(label)})`;

/** The verbs that mean the same for every noun that has them. */
const common = (noun: string, ...page: Label[]): Record<string, Place> => ({
  [`${noun} list|show|explain|snapshots %?`]: [[...page, 1]],
  [`${noun} log|logs %`]: [[...page, 1, "Log"]],
  [`${noun} delete %`]: [[...page, 1, "Delete"]],
  [`${noun} detach %?`]: [[...page, 1, "Detach"]],
  [`${noun} restart %`]: [[...page, 1, "Restart"]],
  [`${noun} start %`]: [[...page, 1, "Start"]],
  [`${noun} stop %`]: [[...page, 1, "Stop"]],
  [`${noun} unprotect %`]: [[...page, 1, "Allow deletion"]],
});

/** By the whole command: `%` is a value, `%?` an optional one, and `a|b` either word. The first match counts. */
export const PLACES: Record<string, Place> = {
  "alert list|show %?": [["Settings", "Alerts", 1]],
  alert: [["Settings", "Alerts"]],
  "alert add": [["Settings", "Alerts", "Add an alert address"]],
  "alert test %": [["Settings", "Alerts", 1, "Send a test message"]],

  ...common("app", "Applications"),
  "app confirm %": [["Applications", 1, "Confirm the release"]],
  "app confirm % --accept": [
    ["Applications", 1, "Confirm the release"],
    { "Open it even if it fails its checks": choice("Yes") },
  ],
  "app cron add": [["Applications", "Settings", "Cron jobs", "Add a cron job"]],
  "app login accept % %": [["Applications", 1, 2, "Accept the login"]],
  "app open %": [["Applications", 1, "Open the release"]],
  "app port publish % % --allow CIDR": [["Applications", 1, "Settings", "Addresses", "Publish a port"], { Service: 2 }],
  "app port publish % % --port % --allow CIDR": [
    ["Applications", 1, "Settings", "Addresses", "Publish a port"],
    { Service: 2, "Published port": 3 },
  ],
  "app releases %": [["Applications", 1, "Releases"]],
  "app rollback % %?": [["Applications", 1, "Releases", 2, "Roll back"]],
  "app route add % HOST --to %": [
    ["Applications", 1, "Settings", "Addresses", "Add a host name for a service"],
    { Service: 2 },
  ],
  "app runtime update": [["Settings", "Install security updates now"]],
  "app scale % --memory %MiB": [["Applications", 1, "Scale"], { "Memory of each instance": mib(2) }],
  "app scale % --memory SIZE": [["Applications", 1, "Scale", "Memory of each instance"]],
  "app scale % --memory %MiB --service %": [["Applications", 1, 3, "Resize"], { Memory: mib(2) }],
  "app set % --no-staff-only": [["Applications", 1, "Change the access"], { "Who may open it": choice("Everybody") }],
  "app source check %": [["Applications", 1, "Releases", "Source", "Look for a newer version"]],
  "app source set % --updates follow": [
    ["Applications", 1, "Releases", "Source", "Change the source"],
    { "If there is a newer version": choice("Rehearse and deploy it in the update window") },
  ],
  "app settings set --acme-name %=%": [["Settings", "Certificates", "Assign a name"], { "Host name": 1, Project: 2 }],
  "app settings set --acme-wildcard": [
    ["Settings", "Certificates", "Set the wildcard certificate"],
    { Source: () => "ACME" },
  ],
  "app settings set --mail-relay smtp://% --mail-sender %": [
    ["Settings", "Mail", "Set the mail relay"],
    { "Server and port": 1, Sender: 2 },
  ],
  "app unbind % %": [["Applications", 1, "Settings", "Data", 2, "Disconnect"]],
  "app unmount % %": [["Applications", 1, "Settings", "Data", 2, "Unmount"]],

  "approval list|show %?": [["Approvals", 1]],
  "approval approve %": [["Approvals", 1, "Approve"]],
  "approval close %": [["Approvals", 1, "Close the emergency access"]],
  "audit list": [["Audit log"]],
  "audit verify --all-nodes": [["Audit log", "Check its integrity"]],

  "backup list %?": [["Backups", 1]],
  "backup forget": [["Backups", "Delete the backups"]],
  "backup target list|show %?": [["Backups", 1]],
  "backup target add": [["Backups", "Add a backup target"]],
  "backup target add NAME URL": [["Backups", "Add a backup target"]],
  "backup target remove % --force": [["Backups", 1, "Remove"]],
  "backup target run %": [["Backups", 1, "Back up now"]],
  "backup target run % --undelete": [["Backups", 1, "Recover deleted backups"]],
  "backup target set % --keep %d": [
    ["Backups", 1, "Edit"],
    { "Daily backups": 2, "Weekly backups": () => "0", "Monthly backups": () => "0" },
  ],
  "backup target set % --resume": [["Backups", 1, "Resume"]],
  "backup target set % --url %": [["Backups", 1, "Edit"], { Address: 2 }],
  "backup target take-over": [["Backups", "Take over the backups"]],

  "certificate list|console": [["Settings", "Certificates"]],
  "certificate show %": [["Settings", "Certificates", 1]],
  "certificate console HOST --certificate FILE --key FILE": [
    ["Settings", "Certificates", "Set the console's certificate"],
  ],

  ...common("db", "Databases"),
  "db backup %": [["Databases", 1, "Back up now"]],
  "db extension % %": [["Databases", 1, "Settings", "Add an extension"], { Name: 2 }],
  "db resize % --members %": [["Databases", 1, "Resize"], { Replicas: 2 }],
  "db resize % --memory %MiB": [["Databases", 1, "Resize"], { Memory: gib(2) }],
  "db resize % --storage %MiB": [["Databases", 1, "Resize"], { Disk: gib(2) }],
  "db set % %=%": [["Databases", 1, "Settings", 2, "Edit"], { Value: 3 }],
  "db settings %": [["Databases", 1, "Settings"]],
  "db switchover %": [["Databases", 1, "Switch the primary"]],
  "db upgrade % --to %": [["Databases", 1, "Settings", "Upgrade the engine"], { Version: 2 }],
  "db user add % USER": [["Databases", 1, "Users", "Add a user"]],

  "directory list|show %?": [["Settings", "Directory", 1]],
  "directory add": [["Settings", "Directory", "Connect a directory"]],
  "directory set % --has-second-factor true": [
    ["Settings", "Directory", 1, "Edit"],
    { "The provider requires a second factor": choice("Yes") },
  ],
  "directory set % --map GROUP=auditor": [
    ["Settings", "Directory", 1, "Edit", "Add a group"],
    { Role: () => word("auditor") },
  ],
  "directory test %": [["Settings", "Directory", 1, "Test the connection"]],

  ...common("external-network", "External networks"),
  "federate list|show %?": [["Other cities", 1]],
  "federate accept FILE": [["Other cities", "Accept an agreement"]],
  "federate leave %": [["Other cities", 1, "End the agreement"]],
  ...common("floating-ip", "Floating IPs"),
  "floating-ip forward % --remove %": [["Floating IPs", 1, "Forwarded ports", 2, "Remove"]],
  ...common("image", "Images"),
  "iscsi-export delete %": [["Volumes", "iSCSI", 1, "Remove"]],
  ...common("lb", "Load balancers"),
  "maintenance end": [["Settings", "End the city's maintenance"]],

  ...common("network", "Networks"),
  "network allow": [["Networks", "Allow a destination"]],
  "network encryption on": [["Servers", "Encrypt"]],
  "network encryption off": [["Servers", "Stop encrypting"]],

  ...common("node", "Servers"),
  "node approval": [["Servers"]],
  "node approval on": [["Settings", "Approval of new servers", "Enable"]],
  "node approve %": [["Servers", 1, "Approve"]],
  "node drain %": [["Servers", 1, "Start maintenance"]],
  "node remove %": [["Servers", 1, "Remove"]],
  "node remove % --force": [["Servers", 1, "Remove"]],
  "node uncordon %": [["Servers", 1, "Return to service"]],
  "overcommit set --vcpus %": [["Settings", "Change the ratios"], { vCPUs: percent(1) }],

  ...common("project", "Projects"),
  "project erasure %": [["Records", "Data protection", "Show an erasure"], { Project: 1 }],
  "project files %": [["Projects", 1, "Files that count against the disk quota"]],
  "project policy %?": [["Projects", 1, "Data policy"]],
  "project quota % --disk %MiB": [["Projects", 1, "Change the quota"], { Disk: gib(2) }],
  "project quota % --images %": [["Projects", 1, "Change the quota"], { Images: 2 }],
  "project quota % --keypairs %": [["Projects", 1, "Change the quota"], { "SSH keys": 2 }],
  "project quota % --limit %=%": [["Projects", 1, "Change another limit", 2], { Value: 3 }],
  "project quota % --memory %MiB": [["Projects", 1, "Change the quota"], { Memory: gib(2) }],
  "project quota % --vcpus %": [["Projects", 1, "Change the quota"], { vCPUs: 2 }],
  "project quota % --vms %": [["Projects", 1, "Change the quota"], { VMs: 2 }],

  "proxy set": [["Settings", "Proxy", "Set the proxy"]],
  "proxy test %?": [["Settings", "Proxy", "Test the connection"], { URL: 1 }],

  ...common("security-group", "Security groups"),
  "security-group allow % %:% --from %": [
    ["Security groups", 1, "Add a rule"],
    { Protocol: protocol(2), Ports: 3, From: 4 },
  ],
  "security-group allow % % --from %": [["Security groups", 1, "Add a rule"], { Protocol: protocol(2), From: 3 }],
  "security-group allow % %:% --egress --to %": [
    ["Security groups", 1, "Add an outgoing rule"],
    { Protocol: protocol(2), Ports: 3, To: 4 },
  ],
  "security-group allow % % --egress --to %": [
    ["Security groups", 1, "Add an outgoing rule"],
    { Protocol: protocol(2), To: 3 },
  ],

  "settings set --evacuation-delay %s": [
    ["Settings", "Change the settings"],
    { "Restart a failed server's VMs after": seconds(1) },
  ],
  "settings set --restrict-hosts false": [
    ["Settings", "Change the settings"],
    { "Only administrators and operators add host names": choice("No") },
  ],

  ...common("share", "Shares"),
  "share resize % %MiB": [["Shares", 1, "Resize"], { Size: gib(2) }],
  "share set % --grow": [["Shares", 1, "Let it grow by itself"]],

  "space --server %": [["Servers", 1, "Disks"]],
  status: [["Overview"]],
  "storage list": [["Servers"]],
  "storage add % %?": [["Servers", 1, "Add a disk", 2]],
  "storage remove % %": [["Servers", 1, 2, "Remove"]],
  "subnet delete %": [["Networks", "Routing", "Subnets", 1, "Remove"]],

  "token create": [["Servers", "Add a server"]],
  "token create NAME": [["API tokens", "Create an API token"]],
  "token resume %": [["API tokens", 1, "Resume"]],
  "token revoke %": [["API tokens", 1, "Revoke"]],

  "trash list": [["Trash"]],
  "trash purge %": [["Trash", 1, "Delete permanently"]],
  "trash restore %": [["Trash", 1, "Restore"]],

  ...common("user", "Users"),
  "user password %": [["Users", 1, "Set the password"]],
  "user totp disable %": [["Users", 1, "Turn off two-factor login"]],
  "user totp enable": [["Account", "Turn on two-factor login"]],

  ...common("vm", "VMs"),
  "vm delete-snapshot % %": [["VMs", 1, 2, "Delete"]],
  "vm eject %": [["VMs", 1, "Change the CD"]],
  "vm hardware % --update-cas": [["VMs", 1, "Change the hardware"], { "Add Microsoft's CAs of 2023": choice("Yes") }],
  "vm import FILE": [["VMs", "Import a VM"]],

  ...common("volume", "Volumes"),
  "volume resize % %MiB": [["Volumes", 1, "Resize"], { Size: gib(2) }],
  "volume accept % %": [["Volumes", 1, "Continue with a damaged replica"], { Server: 2 }],
  "volume check %": [["Volumes", 1, "Check its integrity"]],
  "volume encrypt %": [["Volumes", 1, "Encrypt"]],
  "volume replicas % %": [["Volumes", 1, "Change the replicas"], { Replicas: 2 }],
  "volume revert % %": [["Volumes", 1, 2, "Revert"]],
  "volume snapshot % NAME": [["Volumes", 1, "Take a snapshot"]],
};

/** The options that sentences name without a command. One whose field depends on the command is reworded in en.console.json. */
const FIELDS: Record<string, Label> = {
  "--as": "Name",
  "--ca": "CA certificate",
  "--command": "Start command",
  "--conflicts": "If the application has changed the same file",
  "--container-db": "Databases that stay containers",
  "--db": "Database",
  "--env": "Variables",
  "--managed-db": "Services that become managed databases",
  "--name": "Name",
  "--no-staff-only": "Everybody",
  "--profile": "Profiles",
  "--rehearse": "Rehearse on a copy first",
  "--release": "Migration command",
  "--replace-data": "Drop all tables of the database first",
  "--runtime": "Runtime",
  "--staff-group": "Directory groups",
  "--staff-network": "Office networks",
  "--user-filter": "User filter",
  "--var": "Values in addition to .env",
  "--web": "Service and port of the site",
};

/** Options that make no difference to a page. */
const IDLE = ["--wait", "--all-projects", "-A", "--yes", "--help"];
/** A placeholder or an id, which nobody looks for in a list. */
const NO_NAME = /^([A-Z]+|[0-9a-f-]{36})$/;

/** A value is no option, and has no quotes or other syntax of the shell. */
const VALUE = String.raw`([\w/][\w@+:,./-]*)`;

const patternOf = (command: string) =>
  new RegExp(
    `^scpctl ${command
      .replace(/\S+\|\S+/, "(?:$&)")
      .replaceAll(" %?", "(?: %)?")
      .replaceAll("%", VALUE)}$`,
  );

function describe([path, fields = {}]: Place, values: string[]): string {
  const steps = path.flatMap((step) => {
    if (typeof step === "string") return t(step);
    const name = values[step];
    return name && !NO_NAME.test(name) ? name : [];
  });
  const entries = Object.entries(fields).flatMap(([label, value]) => {
    const text = typeof value === "number" ? values[value] : value(values);
    return text ? t("{field} set to {value}", { field: t(label as Label), value: text }) : [];
  });

  const place = steps.join(" › ");
  return entries.length > 0 ? t("{place}, with {values}", { place, values: entries.join(", ") }) : place;
}

const PATTERNS = Object.entries(PLACES).map(([command, place]) => ({ pattern: patternOf(command), place }));

/** Such as "VMs › web › Stop". Nothing if the console cannot do all that the command says. */
function placeOf(command: string): string | undefined {
  const words = command.split(" ").filter((it) => !IDLE.includes(it));
  for (const { pattern, place } of PATTERNS) {
    const values = pattern.exec(words.join(" "));
    if (values) return describe(place, values);
  }
  return undefined;
}

function withPlaces(part: Part): Part {
  const places = part.text.split(/ && |; /).map(placeOf);
  return places.every(Boolean) ? { text: places.join("; "), kind: "place" } : part;
}

const withFields = ({ text }: Part): Part[] =>
  text.split(/(?<![\w-])(--[a-z-]+)(?![\w=])/).map((piece) => {
    const label = piece.startsWith("--") && FIELDS[piece];
    return label ? { text: t(label), kind: "place" } : { text: piece };
  });

/** Prose without a translation keeps its options: it may be another program's output. */
export const inConsole = (parts: Part[]): Part[] =>
  parts.flatMap((part) => (part.kind === "code" ? withPlaces(part) : part.kind ? part : withFields(part)));
