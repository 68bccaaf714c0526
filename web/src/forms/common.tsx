// Actions that many kinds have.
import { call, url } from "../api/client";
import type { Api, Named } from "../api/types";
import { t } from "../i18n";
import { Secret } from "../ui/notices";
import { on } from "./command";
import { changedPairs, editing } from "./edit";
import { type Action, action, checkboxField, destructive, nameField, thenOpen, thenShow, type Values } from "./model";
import { pairsField } from "./settings";

/** Where a kind is: `/v1/PATH`, `#/ROUTE` (its path when absent) and `scpctl NOUN`. */
export interface Place {
  path: string;
  route?: string;
  noun: string;
}

export const pathOf = (place: Place, item: Named) => `/v1/${place.path}/${item.id}`;

/** Deletion of something that does not go to the trash. */
export function deletion(place: Place, item: Named, query = ""): Action {
  return destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name: item.name }),
    command: () => on(`${place.noun} delete`, item),
    requests: () => call("DELETE", pathOf(place, item) + query),
    done: () => thenOpen(place.route ?? place.path),
  }));
}

export const labelling = (place: Place, item: Named) =>
  editing<Named, { labels: Values }>(t("Edit the labels"), {
    title: `${t("Edit the labels")}: ${item.name}`,
    read: pathOf(place, item),
    fields: (now) => ({ labels: pairsField(t("Labels"), now.labels, t("One on each line, such as team=water.")) }),
    command: ({ labels }, now) =>
      on(
        `${place.noun} label`,
        item,
        Object.entries(changedPairs(now.labels ?? {}, labels)).map((pair) => pair.join("=")),
      ),
    requests: ({ labels }, now) =>
      call("PATCH", pathOf(place, item), {
        labels: changedPairs(now.labels ?? {}, labels),
      } satisfies Api["LabelsChange"]),
  });

/** Ends the quiet of a service, or of all services of a project. The dialog's preview says what starts. */
export const activation = (place: Place, item: Named) =>
  action(t("Activate"), () => ({
    title: `${t("Activate")}: ${item.name}`,
    command: () => on(`activate ${place.noun}`, item),
    requests: () => call("POST", `${pathOf(place, item)}/activate`),
  }));

export const renaming = (place: Place, item: Named) =>
  action(t("Rename"), () => ({
    title: `${t("Rename")}: ${item.name}`,
    manual: "operating/renaming",
    fields: { name: nameField(item.name) },
    command: ({ name }) => on(`${place.noun} rename`, item, name),
    requests: ({ name }) => call("POST", `${pathOf(place, item)}/rename`, { name } satisfies Api["Rename"]),
  }));

/** Labels, protection, and deletion by way of the trash. `final`: the trash cannot hold this object. */
export function lifecycle(place: Place, item: Named, fate: "trash" | "final" = "trash"): Action[] {
  const path = pathOf(place, item);
  const label = item.protected ? t("Allow deletion") : t("Protect from deletion");
  const protection = action(label, () => ({
    title: `${label}: ${item.name}`,
    command: () => on(`${place.noun} ${item.protected ? "unprotect" : "protect"}`, item),
    requests: () => call("PUT", `${path}/protection`, { protected: !item.protected } satisfies Api["Protection"]),
  }));
  const remove = destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name: item.name }),
    fields: { purge: fate === "trash" && checkboxField(t("Delete permanently, without the trash")) },
    confirm: ({ purge }) => (purge !== "" || fate === "final") && item.name,
    command: ({ purge }) => on(`${place.noun} delete`, item, purge !== "" && "--purge"),
    requests: ({ purge }) => call("DELETE", url(path, { purge: purge && true })),
    done: () => thenOpen(place.route ?? place.path),
  }));
  const activate = item.quiet ? [activation(place, item)] : [];
  return [...activate, labelling(place, item), protection, ...(item.protected ? [] : [remove])];
}

export const showSecret = (label: string, value: string, ...route: string[]) =>
  thenShow(<Secret label={label} value={value} />, ...route);
