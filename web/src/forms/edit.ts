// Forms that edit what is stored. They show the present values, and send only what the user has changed.
import { type Call, getTagged } from "../api/client";
import { t } from "../i18n";
import type { Words } from "./command";
import {
  type Action,
  type Calls,
  callsOf,
  type Field,
  type Form,
  fromUnit,
  initialValues,
  type Values,
  type Version,
  visibleFields,
} from "./model";

/** A field of an edit form. `flag` is scpctl's option, with `%` for the API's value: `--delay=%s`. */
export type Setting = Field & { flag?: string };

/** The flag of a secret names a file instead. */
export const setting = (flag: string, field: Field): Setting => ({ ...field, flag });

interface Edit<Now, Changed> extends Pick<Form, "title" | "verb" | "intro" | "manual" | "warning" | "done" | "page"> {
  /** The path that answers `Now`, or a path for each member of `Now`. */
  read: string | Record<keyof Now, string>;
  /** With the present values as their initial ones. */
  fields(now: Now): { [K in keyof Changed]?: Setting | false };
  /** The words before the changed fields' flags, or else the whole command. */
  command: Words | ((changed: Partial<Changed>, now: Now) => Words | false);
  /** `changed` has only the changed fields, as the API takes them. `all` has the others too. */
  requests(changed: Partial<Changed>, now: Now, all: Changed): Calls;
}

/** A field's text as the API takes it. An empty number is null. */
function apiValue(field: Field, text: string): unknown {
  if (field.parse) return field.parse(text);
  if (field.type === "checkbox") return text !== "";
  if (field.type !== "number") return text;
  if (text === "") return null;
  return field.unit ? fromUnit(field.unit, text) : Number(text);
}

/** A line of input would drop the line breaks of a stored value. */
const stored = (field: Setting): Setting => ({
  ...field,
  isStored: true,
  type: !field.type && field.initial?.includes("\n") ? "lines" : field.type,
});

/** Only the first request to an object, or to a part of it, can have its ETag: that request changes the ETag. */
function withTags(calls: Call[], tags: [path: string, tag?: string][]): Call[] {
  const directory = (path: string) => `${path.split("?")[0]}/`;
  const isBelow = (call: Call, path: string) => directory(call.path).startsWith(directory(path));
  return calls.map((call, at) => ({
    ...call,
    ifMatch: at === 0 ? tags.find(([path]) => isBelow(call, path))?.[1] : undefined,
  }));
}

async function load<Now, Changed>(edit: Edit<Now, Changed>): Promise<Version> {
  const paths = typeof edit.read === "string" ? { "": edit.read } : edit.read;
  const reads = await Promise.all(
    Object.entries<string>(paths).map(async ([key, path]) => ({ key, path, ...(await getTagged(path)) })),
  );
  const now = (
    typeof edit.read === "string" ? reads[0]?.body : Object.fromEntries(reads.map((it) => [it.key, it.body]))
  ) as Now;
  const declared = Object.entries(edit.fields(now) as Record<string, Setting | false>);
  const fields = Object.fromEntries(declared.map(([key, field]) => [key, field && stored(field)]));
  const present = initialValues(fields);

  const entries = (values: Values) =>
    visibleFields(fields, values).map(([key, field]) => {
      const value = apiValue(field, values[key] ?? "");
      const isChanged = JSON.stringify(value) !== JSON.stringify(apiValue(field, present[key] ?? ""));
      return { key, value, isChanged, flag: (field as Setting).flag?.replace("%", () => String(value ?? "")) };
    });
  const changes = (values: Values) => entries(values).filter((it) => it.isChanged);
  const body = (some: ReturnType<typeof entries>) =>
    Object.fromEntries(some.map((it) => [it.key, it.value])) as Changed;
  return {
    fields,
    command(values) {
      const changed = changes(values);
      if (changed.length === 0) return false;
      return Array.isArray(edit.command)
        ? [edit.command, changed.map((it) => it.flag)]
        : edit.command(body(changed), now);
    },
    requests(values) {
      const changed = changes(values);
      const calls = changed.length > 0 ? callsOf(edit.requests(body(changed), now, body(entries(values)))) : [];
      return withTags(
        calls,
        reads.map((it) => [it.path, it.tag]),
      );
    },
  };
}

/** `Now` is what `read` answers. `Changed` has a member for each field, and is usually the request's body. */
export function editing<Now, Changed>(label: string, edit: Edit<Now, Changed>): Action {
  const { read, fields, command, requests, ...texts } = edit;
  const unread = { command: () => false as const, requests: () => [] };
  return { label, edits: true, form: () => ({ verb: t("Save"), ...texts, ...unread, load: () => load(edit) }) };
}

/** For a route that takes additions and removals instead of the list. */
export const difference = (before: string[], after = before) => ({
  added: after.filter((it) => !before.includes(it)),
  removed: before.filter((it) => !after.includes(it)),
});

/** The entries that differ, with null for those that are gone. */
export const changedPairs = (before: Values, after = before): Record<string, string | null> =>
  Object.fromEntries(
    Object.keys({ ...before, ...after })
      .filter((name) => before[name] !== after[name])
      .map((name) => [name, after[name] ?? null]),
  );
