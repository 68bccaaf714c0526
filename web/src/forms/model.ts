// A form as data: its fields, its scpctl command, and its request. Dialog.tsx shows it.
import type { ComponentChildren } from "preact";
import { may, projectName, projects, scope } from "../api/access";
import { url } from "../api/client";
import type { Named } from "../api/types";
import { t } from "../i18n";
import { store } from "../store";
import type { Words } from "./command";

export type Values<K extends string = string> = Record<K, string>;

export interface Choice {
  value: string;
  text: string;
  /** Choices from the API are sorted by this, and then by their text. */
  rank?: number;
}

export interface Field {
  label: string;
  type?:
    | "text"
    | "password"
    | "number"
    | "select"
    | "checkbox"
    | "lines"
    | "file"
    | "datetime-local"
    | "date"
    | "time"
    | "rows";
  /** A checked box is "on". */
  initial?: string;
  hint?: string;
  optional?: true;
  /** The field's name in the API's errors, where it is not the field's key. */
  apiName?: string;
  min?: number | string;
  max?: number | string;
  step?: number | "any";
  autocomplete?: string;
  choices?: Choice[];
  /** More choices, from a list of the API. */
  source?: {
    path(values: Values): string;
    choice(item: never, values: Values): Choice | false;
    preferred?: string;
    empty?: string;
  };
  /** It is shown under "More options". */
  advanced?: true;
  /** The heading above it. A form with sections is a page instead of a dialog. */
  section?: string;
  /** Without this condition the field is hidden, and its value is empty. */
  when?(values: Values): boolean;
  placeholder?: string;
  /** The extensions that a file chooser offers, or "*". A field of lines with it can be loaded from a file. */
  accept?: string;
  rows?: { columns: Record<string, Field>; add: string };
}

export interface Context {
  /** The first of `files`. */
  file?: File;
  /** By the keys of their fields. */
  files: Record<string, File | undefined>;
  /** Without a share the bar is indeterminate. `status` is shown above the bar. */
  onProgress(share: number | undefined, status?: ComponentChildren): void;
}

export interface Outcome {
  /** The route to open. */
  go?: string[];
  /** What the dialog shows instead of closing, such as a secret. */
  show?: ComponentChildren;
}

export interface Form<K extends string = string> {
  title: string;
  /** The submit button; the label of the action when absent. */
  verb?: string;
  /** Its section of the manual, as `manualHref` takes it. */
  manual?: string;
  intro?: ComponentChildren;
  fields?: Record<K, Field | false>;
  /** What will be lost. It makes the form a destructive one. */
  loses?(values: Values<K>): ComponentChildren;
  /** A name to type first, for a loss that cannot be undone. */
  confirm?(values: Values<K>): string | false;
  /** Of a request that ended after its dialog was closed: the dialog shows only this. */
  outcome?: Outcome;
  command(values: Values<K>): Words | false;
  run(values: Values<K>, context: Context): Promise<unknown>;
}

export interface Action {
  label: string;
  form(): Form;
  destructive?: true;
}

export const openForm = store<Form | undefined>(undefined);

export function action<K extends string>(label: string, form: () => Form<K>): Action {
  return { label, form: () => ({ verb: label, ...form() }) as Form };
}

export const destructive = <K extends string>(label: string, form: () => Form<K>): Action => ({
  ...action(label, form),
  destructive: true,
});

/** Marks what `run` returns as instructions for the dialog; any other result only closes it. */
export class Next {
  constructor(readonly outcome: Outcome) {}
}

export const thenOpen = (...route: string[]) => new Next({ go: route });
export const thenShow = (show: ComponentChildren, ...route: string[]) =>
  new Next({ show, go: route.length > 0 ? route : undefined });

export const nameField = (initial?: string): Field => ({
  label: t("Name"),
  hint: t("Letters, digits, hyphens, underscores and dots."),
  initial,
});

export const numberField = (label: string, initial: number, min: number, max?: number): Field => ({
  label,
  type: "number",
  initial: String(initial),
  min,
  max,
});

/** In GiB, with fractions. */
export const sizeField = (label: string, initialMib: number, apiName: string): Field => ({
  ...numberField(`${label} (GiB)`, initialMib / 1024, 0),
  step: "any",
  apiName,
});

export const selectField = (label: string, choices: Choice[], initial?: string): Field => ({
  label,
  type: "select",
  choices,
  initial: initial ?? choices[0]?.value,
});

export const checkboxField = (label: string, hint?: string): Field => ({
  label,
  type: "checkbox",
  hint,
  optional: true,
});

/** The projects in which the user may create something. */
export function projectField(): Field {
  const choices = projects().filter((it) => may.write(it.id));
  const initial = choices.find((it) => it.id === scope.get()) ?? choices.find((it) => it.name === "default");
  return selectField(
    t("Project"),
    choices.map((it) => ({ value: it.id, text: projectName(it.id) })),
    initial?.id,
  );
}

/** One of the objects at `path`, by name, in the given project or else in the form's. */
export function objectField(label: string, path: string, project?: string): Field {
  return {
    label,
    type: "select",
    source: {
      path: (values) => url(path, { project: project ?? values.project }),
      choice: (item: Named) => ({ value: item.name, text: item.name }),
    },
  };
}

export const orNone = (field: Field, text = t("None")): Field => ({
  ...field,
  optional: true,
  initial: "",
  choices: [{ value: "", text }, ...(field.choices ?? [])],
});

export const advanced = (field: Field): Field => ({ ...field, advanced: true });

/** Puts fields under a heading: `fields: { name, ...section(t("Network"), { address, port }) }`. */
export function section<K extends string>(title: string, fields: Record<K, Field | false>): Record<K, Field | false> {
  const entries = Object.entries<Field | false>(fields);
  return Object.fromEntries(
    entries.map(([key, field]) => [key, field && { ...field, section: title }]),
  ) as typeof fields;
}

export const isPage = (form: Form | undefined) =>
  !form?.outcome && Object.values(form?.fields ?? {}).some((field) => field && field.section !== undefined);

export const fileField = (label: string, accept?: string): Field => ({ label, type: "file", accept });

/** A text that is pasted or loaded from a file, such as a certificate. */
export const textFileField = (label: string, accept = "*"): Field => ({ label, type: "lines", accept });

/** Any number of rows of the same fields. `add` labels the button. `readRows` decodes the value. */
export function rowsField(label: string, add: string, columns: Record<string, Field>, initial: Values[] = []): Field {
  const rows = initial.map((row) => ({ ...initialValues(columns), ...row }));
  return { label, type: "rows", optional: true, rows: { columns, add }, initial: JSON.stringify(rows) };
}

export const readRows = <K extends string>(value: string): Values<K>[] => JSON.parse(value || "[]");

type Fields = Record<string, Field | false>;

export const initialValues = (fields: Fields): Values =>
  Object.fromEntries(Object.entries(fields).map(([name, field]) => [name, field ? (field.initial ?? "") : ""]));

export const visibleFields = (fields: Fields, values: Values) =>
  Object.entries(fields).filter((it): it is [string, Field] => it[1] !== false && (it[1].when?.(values) ?? true));

/** The values without what was typed into fields that are now hidden. `outer` has the form's values, for a row. */
export function effectiveValues(fields: Fields, typed: Values, outer: Values = {}): Values {
  const values = { ...typed };
  for (const [name, field] of Object.entries(fields)) {
    if (!field) continue;
    const columns = field.rows?.columns;
    if (field.when?.({ ...outer, ...typed }) === false) values[name] = "";
    else if (columns)
      values[name] = JSON.stringify(readRows(typed[name] ?? "").map((row) => effectiveValues(columns, row, typed)));
  }
  return values;
}

let password: string | undefined;
openForm.subscribe(() => {
  password = undefined;
});

/** A random password. It is the same for each submission of the open form, so that a repeat is the same request. */
export function formPassword(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  password ??= Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return password;
}
