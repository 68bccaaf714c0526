// Projects, with their quotas and their people.
import { may, projectName } from "../api/access";
import { call, url } from "../api/client";
import { useAll, useItems } from "../api/hooks";
import type { Api } from "../api/types";
import { option } from "../forms/command";
import { activation, deletion, labelling, type Place, renaming } from "../forms/common";
import { editing, setting } from "../forms/edit";
import { action, destructive, nameField, numberField, objectField, sizeField, thenOpen } from "../forms/model";
import { type Label, t } from "../i18n";
import { mib } from "../i18n/format";
import { plural, word } from "../i18n/words";
import { ActionButton } from "../ui/Actions";
import { screenOf } from "../ui/kind";
import { lazy } from "../ui/lazy";
import { MonthlyUse } from "../ui/MonthlyUse";
import { Loaded } from "../ui/notices";
import { Link, Meter, Section } from "../ui/parts";
import { Table } from "../ui/Table";
import { ResourceMeters } from "./Overview";
import { grantPath, revokeGrant, roleField } from "./users";

type Project = Api["Project"];
const PROJECTS: Place = { path: "projects", noun: "project" };

const create = () =>
  may.administer() &&
  action(t("Create a project"), () => ({
    title: t("Create a project"),
    fields: { name: nameField(), department: objectField(t("Department"), "/v1/departments") },
    command: (it) => ["project", "create", it.name, option("--department", it.department)],
    requests: ({ name, department }) =>
      call("POST", "/v1/projects", { name, department } satisfies Api["ProjectCreate"]),
    done: (made: Project) => thenOpen("projects", made.id),
  }));

const setQuota = ({ id, name }: Project) =>
  editing<Project, Api["QuotaSet"]>(t("Change the quota"), {
    title: `${t("Change the quota")}: ${name}`,
    intro: t("A lower quota stops nothing that exists already."),
    read: `/v1/projects/${id}`,
    fields: ({ quota }) => ({
      vms: setting("--vms=%", numberField(t("VMs"), quota.vms, 0)),
      vcpus: setting("--vcpus=%", numberField(t("vCPUs"), quota.vcpus, 0)),
      memory_mib: setting("--memory=%MiB", sizeField(t("Memory"), quota.memory_mib)),
      disk_mib: setting("--disk=%MiB", sizeField(t("Disk"), quota.disk_mib)),
      images: setting("--images=%", numberField(t("Images"), quota.images, 0)),
      keypairs: setting("--keypairs=%", numberField(t("SSH keys"), quota.keypairs, 0)),
    }),
    command: ["project", "quota", projectName(id)],
    requests: (changed) => call("PUT", `/v1/projects/${id}/quota`, changed),
  });

const setLimits = ({ id, name }: Project) =>
  editing<Project, Record<string, number>>(t("Change another limit"), {
    title: `${t("Change another limit")}: ${name}`,
    intro: t("A lower quota stops nothing that exists already."),
    read: `/v1/projects/${id}`,
    fields: ({ resources = [] }) =>
      Object.fromEntries(
        resources.map(({ kind, limit }) => [
          kind,
          setting(`--limit=${kind.replaceAll("_", "-")}=%`, numberField(plural(kind), limit, 0)),
        ]),
      ),
    command: ["project", "quota", projectName(id)],
    requests: (changed) =>
      Object.entries(changed).map(([kind, limit]) => call("PUT", `/v1/projects/${id}/quota/${kind}`, { limit })),
  });

const grantRole = ({ id, name }: Project) =>
  action(t("Grant a role"), () => ({
    title: `${t("Grant a role")}: ${name}`,
    // A manager may not list the city's users, and types the name.
    fields: { user: may.audit() ? objectField(t("User"), "/v1/users") : { label: t("User name") }, role: roleField() },
    command: (it) => ["user", "grant", it.user, "--role", it.role, "--in", projectName(id)],
    requests: (it) => call("PUT", grantPath(it.user, id), { role: it.role }),
  }));

function People({ project }: { project: Project }) {
  const roleOf = (user: Api["User"]) => user.grants.find((it) => it.project === project.id)?.role;
  return (
    <Section title={t("People")}>
      <Loaded from={useItems<Api["User"]>(url("/v1/users", { project: project.id }))}>
        {(all) => (
          <Table
            label={t("People")}
            rows={all}
            empty={t("Nobody has a role in this project yet.")}
            columns={[
              [t("User"), (it) => (may.audit() ? <Link to="users" item={it} /> : it.name)],
              [t("Role"), (it) => word(roleOf(it) ?? "")],
              may.manage(project.id) && [
                "",
                (it) => <ActionButton action={!it.directory && revokeGrant(it.name, project.id)} look="small" />,
              ],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

type StoredFile = Api["StoredFile"];
const FILE_KINDS: Record<StoredFile["kind"], Label> = {
  image: "Image",
  snapshot: "Snapshot of a disk",
  deleted_image: "Deleted image",
  package: "Package",
  build: "Result of a build",
  transfer: "Upload or dump",
};

function deleteFile(project: string, { id, kind, name }: StoredFile) {
  const isImage = kind === "image" || kind === "snapshot";
  return destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name }),
    command: () => ["project", "files", projectName(project), "--delete", id],
    requests: () => call("DELETE", isImage ? `/v1/images/${id}` : `/v1/projects/${project}/files/${id}`),
  }));
}

function Files({ project }: { project: string }) {
  const title = t("Files that count against the disk quota");
  return (
    <Section title={title}>
      <Loaded from={useAll<StoredFile>(`/v1/projects/${project}/files`)}>
        {(files) => (
          <Table
            label={title}
            rows={files}
            empty={t("This project stores no files.")}
            columns={[
              [t("Name"), (file) => file.name],
              [t("Kind"), (file) => t(FILE_KINDS[file.kind])],
              [t("Size"), (file) => mib(file.size_mib)],
              [t("Releases"), (file) => file.releases.join(", ")],
              [t("Status"), (file) => (file.is_needed ? t("In use") : t("Unused"))],
              may.write(project) && [
                "",
                (file) => <ActionButton action={!file.is_needed && deleteFile(project, file)} look="small" />,
              ],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

const SharedVcpus = ({ of: { usage } }: { of: Project }) =>
  usage.shared_vcpus ? (
    <p class="hint">
      {t("vCPUs of applications and databases outside the quota: {count}", { count: usage.shared_vcpus })}
    </p>
  ) : null;

/** A limit on a number of objects is folded away until this part of it is used. */
const NOTABLE_SHARE = 0.5;

function Quota({ project }: { project: Project }) {
  const { usage, quota, resources = [] } = project;
  const counts = [
    { label: t("VMs"), used: usage.vms, total: quota.vms },
    { label: t("Images"), used: usage.images, total: quota.images },
    { label: t("SSH keys"), used: usage.keypairs, total: quota.keypairs },
    ...resources.map(({ kind, used, limit }) => ({ label: plural(kind), used, total: limit })),
  ];
  const notable = counts.filter(({ used, total }) => used >= total * NOTABLE_SHARE);
  const others = counts.filter((count) => !notable.includes(count));
  const meters = (of: typeof counts) => of.map((count) => <Meter key={count.label} {...count} />);
  return (
    <Section title={t("Quota")}>
      <div class="card stack">
        <div class="meters">
          <ResourceMeters used={usage.resources} total={quota} />
          {meters(notable)}
        </div>
        <SharedVcpus of={project} />
        {others.length > 0 && (
          <details class="other-limits">
            <summary>{t("Other limits: {count}", { count: others.length })}</summary>
            <div class="meters">{meters(others)}</div>
          </details>
        )}
      </div>
    </Section>
  );
}

function Summary({ item }: { item: Project }) {
  return (
    <>
      <Quota project={item} />
      <MonthlyUse project={item.id} />
      {(may.audit() || may.manage(item.id)) && <People project={item} />}
      {may.seeWorkloads(item.id) && <Files project={item.id} />}
    </>
  );
}

const Policy = lazy(async () => (await import("./project-policy")).ProjectPolicy);
const Alerts = lazy(async () => (await import("./settings/alerts")).ProjectAlerts);

const erase = ({ id, name }: Project) =>
  destructive(t("Erase with all data"), () => ({
    title: `${t("Erase with all data")}: ${name}`,
    manual: "operating/erasure",
    confirm: () => projectName(id),
    command: () => ["project", "erase", projectName(id)],
    requests: () => call("POST", `/v1/projects/${id}/erase`),
    done: () => thenOpen("privacy", id),
  }));

export const projectList = screenOf<Project>({
  ...PROJECTS,
  title: "Projects",
  about: "A project owns workloads and data, and has its own people and quota.",
  owner: "city",
  create,
  actions: (it) => [
    may.manage(it.id) && grantRole(it),
    may.manage(it.id) && activation(PROJECTS, { ...it, name: projectName(it.id) }),
    may.administer() && setQuota(it),
    may.administer() && setLimits(it),
    may.administer() && renaming(PROJECTS, { ...it, name: projectName(it.id) }),
    may.administer() && labelling(PROJECTS, { ...it, name: projectName(it.id) }),
    may.administer() && deletion(PROJECTS, { ...it, name: projectName(it.id) }, "?purge=true"),
    may.administer() && erase(it),
  ],
  columns: () => [
    [t("Department"), (it) => it.department.name],
    [t("vCPUs"), (it) => <Meter label="" used={it.usage.resources.vcpus} total={it.quota.vcpus} />],
    [t("vCPUs outside the quota"), (it) => it.usage.shared_vcpus],
    [
      t("Memory"),
      (it) => <Meter label="" used={it.usage.resources.memory_mib} total={it.quota.memory_mib} format={mib} />,
    ],
  ],
  facts: (it) => [[t("Department"), it.department.name]],
  Summary,
  tabs: (it) => [
    { route: "policy", title: t("Data policy"), View: Policy },
    may.write(it.id) && { route: "alerts", title: t("Alerts"), View: Alerts },
  ],
});
