// Actions that many kinds have.
import { send, url } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api, Named } from "../api/types";
import { t } from "../i18n";
import { duration } from "../i18n/format";
import { Secret } from "../ui/notices";
import { on, readPairs } from "./command";
import { type Action, action, checkboxField, destructive, thenOpen, thenShow } from "./model";

/** Where a kind is: `/v1/PATH`, `#/ROUTE` (its path when absent) and `scpctl NOUN`. */
export interface Place {
  path: string;
  route?: string;
  noun: string;
}

export const pathOf = (place: Place, item: Named) => `/v1/${place.path}/${item.id}`;

/** Deletion of something that does not go to the trash. */
export function deletion(place: Place, item: Named, loses: string, query = ""): Action {
  return destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name: item.name }),
    loses: () => `${loses} ${t("This cannot be undone.")}`,
    command: () => on(`${place.noun} delete`, item),
    run: () => send("DELETE", pathOf(place, item) + query).then(() => thenOpen(place.route ?? place.path)),
  }));
}

function Retention({ project }: { project?: string }) {
  const { data } = useGet<Api["TrashSettings"]>(`/v1/projects/${project}/trash-settings`);
  if (!data) return null;
  if (data.retention_s === 0) return <strong>{t("This project has no trash: the deletion is final.")}</strong>;
  return <>{t("You can restore it from the trash for {time}.", { time: duration(data.retention_s) })}</>;
}

function labelling(place: Place, item: Named): Action {
  const old = item.labels ?? {};
  /** A label that is gone from the text gets an empty value, which removes it. */
  const changes = (text: string): Record<string, string> => ({
    ...Object.fromEntries(Object.keys(old).map((name) => [name, ""])),
    ...readPairs(text),
  });
  const pairs = (labels: Record<string, string>) => Object.entries(labels).map((pair) => pair.join("="));
  return action(t("Edit the labels"), () => ({
    title: `${t("Edit the labels")}: ${item.name}`,
    verb: t("Save"),
    fields: {
      labels: {
        label: t("Labels"),
        type: "lines",
        optional: true,
        initial: pairs(old).join("\n"),
        hint: t("One on each line, such as team=water."),
      },
    },
    command: ({ labels }) =>
      on(`${place.noun} label`, item, labels || pairs(old).length > 0 ? pairs(changes(labels)) : "KEY=VALUE"),
    run: ({ labels }) => send("PATCH", pathOf(place, item), { labels: changes(labels) } satisfies Api["LabelsChange"]),
  }));
}

/** Labels, protection, and deletion by way of the trash. `final`: the trash cannot hold this object. */
export function lifecycle(place: Place, item: Named, loses: string, fate: "trash" | "final" = "trash"): Action[] {
  const path = pathOf(place, item);
  const label = item.protected ? t("Allow deletion") : t("Protect from deletion");
  const protection = action(label, () => ({
    title: `${label}: ${item.name}`,
    command: () => on(`${place.noun} ${item.protected ? "unprotect" : "protect"}`, item),
    run: () => send("PUT", `${path}/protection`, { protected: !item.protected } satisfies Api["Protection"]),
  }));
  const remove = destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name: item.name }),
    fields: { purge: fate === "trash" && checkboxField(t("Delete permanently, without the trash")) },
    loses: ({ purge }) => (
      <>
        {loses} {purge || fate === "final" ? t("This cannot be undone.") : <Retention project={item.project?.id} />}
      </>
    ),
    confirm: ({ purge }) => (purge !== "" || fate === "final") && item.name,
    command: ({ purge }) => on(`${place.noun} delete`, item, purge !== "" && "--purge"),
    run: ({ purge }) =>
      send("DELETE", url(path, { purge: purge && true })).then(() => thenOpen(place.route ?? place.path)),
  }));
  return [labelling(place, item), protection, ...(item.protected ? [] : [remove])];
}

export const showSecret = (label: string, value: string, ...route: string[]) =>
  thenShow(<Secret label={label} value={value} />, ...route);
