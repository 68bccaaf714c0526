// A failed update: its cause, what has become of the data, and the ways on.
import { may } from "../../api/access";
import { url } from "../../api/client";
import { useGet } from "../../api/hooks";
import type { Api, App } from "../../api/types";
import { action } from "../../forms/model";
import { t } from "../../i18n";
import { dateTime } from "../../i18n/format";
import { href } from "../../route";
import { ActionButton, type Offered } from "../../ui/Actions";
import { Log } from "../../ui/Log";
import { Problem, Said } from "../../ui/notices";
import { Section } from "../../ui/parts";
import { changeApp, returnToPoint, rollBackWithData, simple } from "../app-forms";
import { conflictsIn, decideConflicts } from "./conflicts";

type Release = Api["AppRelease"];

/** More than the 200 files that a merge logs. */
const MERGE_LINES = 500;
const FAILURE_LINES = 30;

const logOf = (app: App, { number }: Release, lines: number) =>
  url(`/v1/apps/${app.id}/log`, { release: number, lines });

function outcomeOf({ data, release: number }: Api["AppFailedUpdate"]): string {
  switch (data) {
    case "returning":
      return t(
        "The files and databases are returning to their state before the update. The application does not run meanwhile.",
      );
    case "returned":
      return t(
        "The files and databases have returned to their state before the update. What release {number} wrote is set aside.",
        { number },
      );
    case "kept":
      return t(
        "The application may still have data of the failed release {number}, because the city could not return it safely.",
        { number },
      );
  }
}

/** The release to which a failed rollback tried to return. */
function rolledBackTo(app: App, { digest }: Release): Release | undefined {
  const live = app.releases.find((it) => it.number === app.release);
  if (!app.persistent_share || live?.digest === digest) return undefined;
  return app.releases.findLast((it) => it.phase === "retired" && it.digest === digest);
}

function remedyOf(app: App, failed: Release): string | false {
  if (rolledBackTo(app, failed))
    return t("An older release may not run on newer data. A rollback with data also returns its data.");
  if (failed.migration_fault === "failed")
    return t("Correct the migration, or the data on which it has failed, and deploy again.");
  return (
    failed.migration_fault === "absent" &&
    t("If this version needs a migration, deploy it again with a migration command.")
  );
}

const accept = (app: App, { number, acceptable }: Release) =>
  !!acceptable &&
  !!app.release &&
  action(t("Accept the release anyway"), () => ({
    title: `${t("Accept the release anyway")}: ${app.name}`,
    intro: t("Release {number} is deployed again, and goes live even if its pages answer worse than before.", {
      number,
    }),
    // scpctl pushes the package again instead.
    command: () => false,
    requests: () => changeApp(app, { retry: number, accept: true }),
  }));

function keptDataActions(app: App): Offered[] {
  if (app.failed_update?.data !== "kept") return [];
  return [
    app.failed_update.restore_point && app.release
      ? returnToPoint(app, app.release)
      : { label: t("Backups"), href: href("apps", app.id, "backups") },
    simple(app, t("Accept the data as it is"), "restart", { restart: true }),
  ];
}

function Choices({ app, failed }: { app: App; failed?: Release }) {
  const isRefusedMerge = !!failed?.message?.includes("--conflicts");
  const log = useGet<Api["AppLog"]>(!!failed && isRefusedMerge && logOf(app, failed, MERGE_LINES), "once");
  const conflicts = conflictsIn(log.data?.lines.map((line) => line.text) ?? []);
  const earlier = failed && app.failed_update?.data !== "kept" && rolledBackTo(app, failed);
  const actions: Offered[] = [
    failed && decideConflicts(app, failed.number, conflicts),
    earlier && rollBackWithData(app, earlier),
    ...keptDataActions(app),
    failed && accept(app, failed),
  ];
  return (
    <>
      {log.error && <Problem error={log.error} />}
      {actions.some(Boolean) && (
        <div class="actions">{actions.map((it) => it && <ActionButton key={it.label} action={it} />)}</div>
      )}
    </>
  );
}

/** The data of an update can also be kept when its release was cancelled. */
export function FailedUpdate({ app, newest }: { app: App; newest: Release }) {
  const failed = newest.phase === "failed" ? newest : undefined;
  const known = app.failed_update;
  const update = known?.data === "kept" || known?.release === newest.number ? known : undefined;
  const remedy = failed && remedyOf(app, failed);
  return (
    <div class="notice bad stack" role="status">
      <p class="row">
        <strong>{t("Release {number} failed", { number: failed?.number ?? update?.release ?? newest.number })}</strong>
        {may.change(app) && <a href={href("apps", app.id, "log")}>{t("Log")}</a>}
      </p>
      {failed && (
        <p class="lines">
          <Said text={failed.message} />
        </p>
      )}
      {update && <p>{outcomeOf(update)}</p>}
      {update?.restore_point && <p>{t("Restore point: {time}", { time: dateTime(update.restore_point) })}</p>}
      {remedy && <p>{remedy}</p>}
      {may.change(app) && update?.data !== "returning" && <Choices app={app} failed={failed} />}
    </div>
  );
}

export function FailureLog({ app }: { app: App }) {
  const newest = app.releases.at(-1);
  if (newest?.phase !== "failed" || !may.change(app)) return null;
  return (
    <Section title={t("Log of release {number}", { number: newest.number })}>
      <Log path={logOf(app, newest, FAILURE_LINES)} format="lines" />
    </Section>
  );
}
