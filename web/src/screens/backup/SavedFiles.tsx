// The files of one restore point.
import { useState } from "preact/hooks";
import { putFile } from "../../api/app-files";
import { type FilesQuery, getSaved, listSaved } from "../../api/backup-files";
import { saveFile } from "../../api/client";
import { useGet, useLoad } from "../../api/hooks";
import type { App } from "../../api/types";
import { fileArgument, option } from "../../forms/command";
import { action, checkboxField, thenShow } from "../../forms/model";
import { report } from "../../forms/operation";
import { t } from "../../i18n";
import { bytes, dateTime } from "../../i18n/format";
import { FileBrowser } from "../../ui/FileBrowser";
import { Section } from "../../ui/parts";
import type { Saved } from ".";
import { named, type Point } from "./restore-forms";

const download = (saved: Saved, query: FilesQuery, name: string) =>
  action(t("Download"), () => ({
    title: `${t("Download")}: ${name}`,
    intro: t("A directory is saved as a tar archive."),
    manual: "operating/restores/single-files",
    command: () => [
      ["restore", "files", named(saved), fileArgument(query.path), "--from", query.from, "--to", query.to],
      [option("--disk", query.disk), option("--partition", query.partition)],
    ],
    async run(_, { onProgress }) {
      const { data, isArchive, notes } = await getSaved(query, (count) => onProgress(undefined, bytes(count)));
      saveFile(isArchive ? `${name}.tar` : name, data);
      return (
        notes.length > 0 &&
        thenShow(report(t("{name} is restored as of {time}.", { name, time: dateTime(query.to) }), notes))
      );
    },
  }));

const putBack = (app: App, query: FilesQuery) =>
  action(t("Restore the file"), () => ({
    title: `${t("Restore the file")}: ${query.path}`,
    fields: {
      path: { label: t("Path in the application"), initial: query.path },
      force: checkboxField(t("Replace an existing file")),
    },
    command: () => false,
    async run({ path, force }, { onProgress }) {
      const { data, notes } = await getSaved(query, (count) => onProgress(undefined, bytes(count)));
      await putFile(app, path, data, force ? "replace" : "refuse", onProgress);
      return thenShow(report(t("{name} is restored as of {time}.", { name: path, time: dateTime(query.to) }), notes));
    },
  }));

export function SavedFiles({ saved, point, onClose }: { saved: Saved; point: Point; onClose(): void }) {
  const isApp = saved.kind === "app" && !saved.deleted;
  const { data: app, error } = useGet<App>(isApp && `/v1/apps/${saved.id}`, "once");
  const [{ loads, ...place }, setPlace] = useState({ path: "", disk: "", partition: "", loads: 0 });
  const path = place.path || (app && app.runtime !== "oci" ? "." : "/");
  const query = { ...place, path, name: saved.id, project: saved.project.id, to: point.at, from: point.target };
  const listing = useLoad((!isApp || !!app || !!error) && `${loads} ${path}`, () => listSaved(query), "once");
  const open = (path: string, inputs?: FormData) =>
    setPlace({ ...place, ...Object.fromEntries(inputs ?? []), path, loads: loads + 1 });
  const close = (
    <button type="button" onClick={onClose}>
      {t("All restore points")}
    </button>
  );
  return (
    <Section title={`${t("Files")}: ${dateTime(point.at)}`} aside={close}>
      <FileBrowser
        path={path}
        listing={listing}
        onPath={open}
        actions={(entry, path) => [
          download(saved, { ...query, path }, entry.name),
          app && entry.kind === "file" && putBack(app, { ...query, path }),
        ]}
      >
        {saved.kind === "vm" && <input name="disk" aria-label={t("Volume")} placeholder={t("Volume")} size={12} />}
        {["vm", "volume"].includes(saved.kind) && (
          <input
            name="partition"
            inputMode="numeric"
            pattern="\d*"
            aria-label={t("Partition")}
            placeholder={t("Partition")}
            size={10}
          />
        )}
      </FileBrowser>
    </Section>
  );
}
