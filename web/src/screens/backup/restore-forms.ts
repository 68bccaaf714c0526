// Restores of whole services, their tests, and the deletion of backups.
import { may, projects } from "../../api/access";
import { call } from "../../api/client";
import type { Api } from "../../api/types";
import { inProject, option, type Words } from "../../forms/command";
import { action, destructive, nameField, selectField, thenOpen, thenShow } from "../../forms/model";
import { operation, report } from "../../forms/operation";
import { t } from "../../i18n";
import { dateTime, fromLocalInput, localInput, timeZone } from "../../i18n/format";
import type { Saved } from ".";

export type Point = Api["RestorePoint"];

const subject = ({ kind, id, project }: Saved) => ({ kind, name: id, project: project.id });
/** A deleted object's name may be another's by now. */
export const named = (saved: Saved): Words => [saved.deleted ? saved.id : saved.name, inProject(saved.project.id)];
export const hasFiles = (saved: Saved) =>
  !["database", "project"].includes(saved.kind) &&
  may.write(saved.project.id) &&
  projects().some((it) => it.id === saved.project.id);

export function restore(saved: Saved, point: Point) {
  // Only without a time does a deleted service return to the data that has outlived it.
  const isNewest = point.at === saved.last_backup?.at;
  const moment = (it: Record<"at" | "mode", string>) =>
    fromLocalInput(it.at) || (isNewest && it.mode === "original" && !saved.in_trash ? undefined : point.at);
  const mayGoBack = !saved.deleted && saved.kind !== "project";
  const modes = [
    ...(saved.in_trash ? [{ value: "trash", text: t("From the trash, which has newer data") }] : []),
    { value: "copy", text: t("A copy beside the original") },
    ...(mayGoBack ? [{ value: "replace", text: t("In place. The present state stays in the trash") }] : []),
    { value: "original", text: t("The original, if it is deleted or its data is lost") },
  ];
  return action(t("Restore"), () => ({
    title: `${t("Restore")}: ${saved.name}, ${dateTime(point.at)}`,
    manual: "operating/restores/a-service",
    fields: {
      mode: selectField(t("Restore as"), modes, saved.in_trash ? "trash" : saved.deleted ? "original" : "copy"),
      name: { ...nameField(`${saved.name}-restored`), apiName: "as", when: (it) => it.mode === "copy" },
      at: saved.kind === "database" &&
        !!point.from && {
          label: `${t("Moment, in your time zone")} (${timeZone()})`,
          type: "datetime-local",
          step: 1,
          min: localInput(Date.parse(point.from) + 999),
          max: localInput(Date.parse(point.at)),
          optional: true,
          hint: t("Empty: the last moment that was saved."),
          when: (it) => it.mode !== "trash",
        },
    },
    command: (it) =>
      it.mode === "trash"
        ? ["trash", "restore", named(saved)]
        : [
            "restore",
            saved.kind,
            named(saved),
            "--from",
            point.target,
            option("--to", moment(it)),
            option("--as", it.name),
          ],
    requests: (it) =>
      it.mode === "trash"
        ? call("POST", `/v1/trash/${saved.id}/restore`, {} satisfies Api["TrashRestore"])
        : operation("/v1/backups/restore", {
            ...subject(saved),
            from: point.target,
            to: moment(it),
            as: it.name || undefined,
            replace: it.mode === "replace" || undefined,
          } satisfies Api["BackupRestore"]),
    done(response: Api["Operation"], { mode }, notes) {
      if (mode === "trash") return thenOpen(`${saved.kind}s`, saved.id);
      const { id, name, at, latest_at } = response.report.result as unknown as Record<
        "id" | "name" | "at" | "latest_at",
        string
      >;
      const time = [...new Set([at, latest_at ?? at].map(dateTime))].join(" – ");
      return thenShow(report(t("{name} is restored as of {time}.", { name, time }), notes), `${saved.kind}s`, id);
    },
  }));
}

export const prove = (saved: Saved) =>
  may.write(saved.project.id) &&
  !!saved.last_backup &&
  !saved.deleted &&
  saved.kind !== "project" &&
  action(t("Test the restore"), () => ({
    title: `${t("Test the restore")}: ${saved.name}`,
    manual: "operating/backups/checking-it",
    command: () => ["backup", "prove", saved.kind, named(saved)],
    requests: () => operation("/v1/backups/prove", subject(saved)),
    done: (_answer, _values, notes) => thenShow(report(t("The backup can be restored."), notes)),
  }));

export const forget = (saved: Saved) =>
  may.administer() &&
  saved.deleted &&
  destructive(t("Delete the backups"), () => ({
    title: `${t("Delete the backups")}: ${saved.name}`,
    confirm: () => saved.name,
    command: () => ["backup", "forget", saved.kind, named(saved)],
    requests: () => call("POST", "/v1/backups/forget", subject(saved)),
    done: () => thenOpen("backups"),
  }));
