// The section of the manual that each page links to. test/sources.mjs checks that the sections exist.

/** By `route/tab`, by `/tab` for a tab of any kind, or by `route`. */
const SECTIONS = new Map(
  Object.entries({
    "": "operating/monitoring",
    "/backups": "operating/restores",
    "/load": "operating/monitoring/history-of-load",
    "/snapshots": "operating/volumes/snapshots",
    account: "operating/logins",
    apps: "operating/applications",
    "apps/routes": "operating/routes",
    audit: "operating/audit",
    cities: "operating/federation",
    databases: "operating/databases",
    "databases/backups": "operating/database-backups",
    events: "operating/monitoring",
    "external-networks": "operating/networks",
    flavors: "operating/vms",
    "floating-ips": "operating/networks",
    images: "operating/vms",
    keypairs: "operating/vms",
    "load-balancers": "operating/load-balancers",
    networks: "operating/networks",
    projects: "operating/users",
    "security-groups": "operating/networks",
    servers: "operating/server-health",
    approvals: "operating/two-people",
    departments: "operating/users",
    privacy: "operating/residency/the-record-of-processing",
    "projects/policy": "operating/residency",
    settings: "operating/node-lost",
    "settings/alerts": "operating/alerts",
    "settings/certificates": "operating/app-settings/acme",
    "settings/directory": "operating/directories",
    "settings/domain": "operating/app-settings",
    "settings/mail": "operating/mail",
    "settings/proxy": "operating/outbound-proxy",
    "vms/disks": "operating/volumes",
    "vms/network": "operating/networks/security-groups",
    shares: "operating/shares",
    tokens: "operating/tokens",
    trash: "operating/trash",
    users: "operating/users",
    vms: "operating/vms",
    "vms/import": "operating/importing/in-the-console",
    "vms/screen": "operating/screen",
    volumes: "operating/volumes",
    where: "operating/residency",
  }),
);

export function helpFor([first = "", ...rest]: string[]): string {
  const keys = [`${first}/${rest.at(-1)}`, `/${rest.at(-1)}`, first];
  return keys.map((key) => SECTIONS.get(key)).find(Boolean) ?? "operating/console";
}
