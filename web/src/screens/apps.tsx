// Applications: rollout, instances, releases, routes, variables and logs.
import { useState } from "preact/hooks";
import { may } from "../api/access";
import { codeOf } from "../api/coded";
import { useGet } from "../api/hooks";
import type { Api, App } from "../api/types";
import { t } from "../i18n";
import { mib } from "../i18n/format";
import { phase } from "../i18n/words";
import { href } from "../route";
import { ActionButton, Actions } from "../ui/Actions";
import { Availability } from "../ui/Availability";
import { eventsTab } from "../ui/Events";
import { Obstacle, placementTab, WhyLink } from "../ui/Explain";
import { type Screen, screenOf } from "../ui/kind";
import { lazy } from "../ui/lazy";
import { Problem, Said } from "../ui/notices";
import { Ago, Codes, Link, Links, Phase, Section, WebLink } from "../ui/parts";
import { Table } from "../ui/Table";
import { accessOf } from "./app/access";
import { AdminOnly } from "./app/admin-only";
import { CauseInSummary } from "./app/cause";
import { FailedUpdate, FailureLog } from "./app/failed-update";
import { UnknownLogins } from "./app/logins";
import { ServicePorts } from "./app/ports";
import { AppLog, Services } from "./app/services";
import { Traffic } from "./app/traffic";
import {
  APPS,
  addRoute,
  appActions,
  editVariable,
  filesKept,
  isStopped,
  removeRoute,
  removeVariable,
  restrict,
  rollBack,
  rollBackWithData,
  runtimeName,
  setVariable,
} from "./app-forms";
import { backupFact, backupsTab } from "./backup";

const Deploy = lazy(async () => (await import("./Deploy")).Deploy);
const Activity = lazy(async () => (await import("./app/activity")).Activity);
const Data = lazy(async () => (await import("./app/data")).Data);
const Files = lazy(async () => (await import("./app/files")).Files);
const Jobs = lazy(async () => (await import("./app/jobs")).Jobs);
const Shell = lazy(async () => (await import("./app/shell")).Shell);
const SourceTab = lazy(async () => (await import("./app/git")).SourceTab);

const STAGES = ["building", "preparing", "starting", "live"];

function Rollout({ item, release }: { item: App; release: Api["AppRelease"] }) {
  const reached = STAGES.indexOf(release.phase);
  return (
    <div class="notice busy" role="status">
      <p>
        <strong>{t("Release {number} is being deployed", { number: release.number })}</strong>
      </p>
      <ol class="stages">
        {STAGES.map((stage, at) => (
          <li key={stage} class={at <= reached ? "reached" : ""} aria-current={at === reached ? "step" : undefined}>
            {phase(stage).text}
          </li>
        ))}
      </ol>
      {item.message && codeOf(item.message)?.code !== "release" && (
        <p class="row">
          <Said text={item.message} />
          <WhyLink route="apps" id={item.id} />
        </p>
      )}
    </div>
  );
}

function Notice({ item }: { item: App }) {
  const next = item.releases.find((it) => it.number === item.next_release);
  const newest = item.releases.at(-1);
  if (next && isStopped(item)) {
    return (
      <p class="notice idle" role="status">
        {t("Release {number} is deployed when the application starts.", { number: next.number })}
      </p>
    );
  }
  if (next) return <Rollout item={item} release={next} />;
  if (newest && (newest.phase === "failed" || item.failed_update?.data === "kept"))
    return <FailedUpdate app={item} newest={newest} />;
  return item.message ? <Obstacle route="apps" {...item} /> : null;
}

const Summary = ({ item }: { item: App }) => (
  <>
    {item.admin_only && <AdminOnly app={item} />}
    {item.warnings?.map((text) => (
      <p key={text} class="notice warn">
        <Said text={text} />
      </p>
    ))}
    <FailureLog app={item} />
    <UnknownLogins app={item} />
    <Services app={item} />
    <Section title={t("Instances")}>
      <Table
        label={t("Instances")}
        rows={item.instances}
        columns={[
          [t("Name"), (it) => it.name],
          [
            t("Status"),
            (it) => (
              <>
                <Phase of={it.phase} /> <Said text={it.message} />
              </>
            ),
          ],
          [t("Release"), (it) => it.release],
          [t("Server"), (it) => <Link to="servers" item={it.node} />],
          [t("Status since"), (it) => <Ago time={it.since} />],
        ]}
      />
    </Section>
    <Availability kind="application" id={item.id} />
  </>
);

const Releases = ({ item }: { item: App }) => (
  <Table
    label={t("Releases")}
    rows={[...item.releases].reverse()}
    columns={[
      [t("Release"), (it) => it.number],
      [
        t("Status"),
        (it) => (
          <>
            <Phase of={it.phase} /> <Said text={it.message} />
          </>
        ),
      ],
      [t("Changes"), (it) => <Codes of={it.changes} />],
      [t("Package"), (it) => <Codes of={[it.digest.slice(0, 12)]} />],
      item.releases.some((it) => it.commit) && [t("Git commit"), (it) => <Codes of={[it.commit?.slice(0, 12)]} />],
      [t("Created"), (it) => <Ago time={it.created_at} />],
      may.change(item) && ["", (it) => <Actions of={[rollBack(item, it), rollBackWithData(item, it)]} look="small" />],
    ]}
  />
);

function Routes({ item }: { item: App }) {
  const isDefault = (route: string) => item.default_route && route === item.routes.at(-1);
  const port = /^https:\/\/[^/]*(:\d+)/.exec(item.url ?? "")?.[1] ?? "";
  const urlOf = (route: string) => `https://${route.replace(/^[^/]*/, `$&${port}`)}`;
  return (
    <>
      <Section title={t("Host names")} aside={<Actions of={[addRoute(item), restrict(item)]} />}>
        <Table
          label={t("Host names")}
          rows={item.routes}
          columns={[
            [t("Address"), (route) => <WebLink url={urlOf(route)} />],
            [t("Who may open it"), () => accessOf(item.staff_only)],
            [t("Has to resolve to"), () => <Codes of={item.router_addresses} />],
            may.change(item) && [
              "",
              (route) => !isDefault(route) && <ActionButton action={removeRoute(item, route)} look="small" />,
            ],
          ]}
        />
      </Section>
      <ServicePorts app={item} urlOf={urlOf} />
    </>
  );
}

function Variables({ item }: { item: App }) {
  const [showsValues, setShowsValues] = useState(false);
  const { data, error } = useGet<Api["AppEnv"]>(showsValues && `/v1/apps/${item.id}/env`, "once");
  const aside = (
    <div class="actions">
      {may.change(item) && item.env.length > 0 && (
        <button type="button" aria-pressed={showsValues} onClick={() => setShowsValues(!showsValues)}>
          {t("Show the values")}
        </button>
      )}
      <ActionButton action={setVariable(item)} />
    </div>
  );
  return (
    <Section title={t("Variables")} aside={aside}>
      {error && <Problem error={error} />}
      <Table
        label={t("Variables")}
        rows={item.env}
        empty={t("No variables are set. Those of databases are added automatically.")}
        columns={[
          [t("Name"), (key) => <code>{key}</code>],
          [t("Value"), (key) => <code>{data?.env[key] ?? "••••••"}</code>],
          may.change(item) && [
            "",
            (key) => <Actions of={[editVariable(item, key), removeVariable(item, key)]} look="small" />,
          ],
        ]}
      />
    </Section>
  );
}

/** A change of the variables hides their values again, instead of showing outdated ones. */
const VariablesTab = ({ item }: { item: App }) => <Variables key={item.generation} item={item} />;
const placement = placementTab("apps");
const instances = (app: App) =>
  t("{used} of {total}", {
    used: app.instances.filter((it) => it.phase === "healthy").length,
    total: app.wanted_instances,
  });

const Pages = screenOf<App>({
  ...APPS,
  title: "Applications",
  about: "Drop a ZIP with PHP, Python, Node or Java code, and get an HTTPS address.",
  owner: "project",
  phase: (it) => it.phase,
  create: () => may.write() && { label: t("Deploy an application"), href: href("apps", "deploy") },
  actions: appActions,
  columns: () => [
    [t("Address"), (it) => <WebLink url={it.url} />],
    [t("Last hour"), (it) => <Traffic id={it.id} />],
    [t("Instances"), instances],
  ],
  Notice,
  Lead: CauseInSummary,
  essentials: (it) => [
    [t("Address"), <WebLink url={it.url} />],
    [t("Who may open it"), accessOf(it.staff_only)],
    backupFact(it),
  ],
  facts: (it) => [
    !!it.staff_only?.groups?.length && [t("Directory groups"), <Codes of={it.staff_only.groups} />],
    !!it.staff_only?.networks?.length && [t("Office networks"), <Codes of={it.staff_only.networks} />],
    [t("Runtime"), runtimeName(it.runtime)],
    [t("Release"), it.release],
    [t("Instances"), `${instances(it)} · ${it.vcpus} vCPU · ${mib(it.memory_mib)}`],
    [t("Databases"), <Links to="databases" items={it.databases.map((bound) => bound.database)} />],
    !!it.security_groups?.length && [t("Security groups"), <Links to="security-groups" items={it.security_groups} />],
    [t("Time zone"), it.time_zone ?? "UTC"],
    [t("Files that it writes"), filesKept(!!it.persistent_share)],
    [t("Shared directories"), <Codes of={it.mounts.map((mount) => `${mount.path} → ${mount.share}`)} />],
  ],
  Summary,
  tabs: (it) => [
    { route: "activity", title: t("Activity"), View: Activity },
    may.change(it) && { route: "log", title: t("Log"), View: AppLog },
    { route: "releases", title: t("Releases"), View: Releases },
    { route: "source", title: t("Source"), View: SourceTab },
    backupsTab(),
    { route: "routes", title: t("Addresses"), View: Routes },
    { route: "variables", title: t("Variables"), View: VariablesTab },
    { route: "data", title: t("Data"), View: Data },
    may.change(it) && !!it.release && { route: "files", title: t("Files"), View: Files },
    { route: "jobs", title: t("Cron jobs"), View: Jobs },
    may.change(it) && !!it.release && { route: "shell", title: t("Shell"), View: Shell },
    placement(),
    eventsTab(),
  ],
  // At most seven tabs stay on the upper level, with the summary.
  groups: [
    ["Releases", ["releases", "source"]],
    ["Settings", ["routes", "variables", "data", "jobs"]],
    ["Tools", ["files", "shell", "events", "placement"]],
  ],
});

export const apps: Screen = {
  ...Pages,
  View: (props) =>
    props.rest[0] === "deploy" && may.write() ? (
      <Deploy key={props.rest[1]} appId={props.rest[1]} />
    ) : (
      <Pages.View {...props} />
    ),
};
