// Forms that edit stored settings, and send only what the user has changed.
import { t } from "../i18n";
import { word } from "../i18n/words";
import type { Words } from "./command";
import { checkboxField, type Field, type Form, textFileField, type Values } from "./model";

type Setting = Field & { flag: string };

export const textField = (label: string, initial?: string | null, hint?: string): Field => ({
  label,
  initial: initial ?? "",
  hint,
  optional: true,
});

export const secretField = (label: string, hint?: string): Field => ({
  ...textField(label, "", hint),
  type: "password",
  autocomplete: "new-password",
});

export const switchField = (label: string, isOn?: boolean | null, hint?: string): Field => ({
  ...checkboxField(label, hint),
  initial: isOn ? "on" : "",
});

export const authorityField = (): Field => ({
  ...textFileField(t("CA certificate")),
  optional: true,
  hint: t("In PEM, for a private CA. Empty: unchanged."),
});

export const wordChoices = (...keywords: string[]) => keywords.map((value) => ({ value, text: word(value) }));

export const yesOrNo = (isSo?: boolean | null) => (isSo ? t("Yes") : t("No"));

/** `flag` is scpctl's option, with `%` for the value: `--delay=%s`. That of a secret names a file instead. */
export const setting = (flag: string, field: Field): Setting => ({ ...field, flag });

/** The `fields`, `command` and `run` of a form. The keys of `fields` are those of the request's body. */
export function editing<Body>(
  words: Words,
  fields: { [K in keyof Body]?: Setting | false },
  save: (body: Body) => Promise<unknown>,
): Pick<Form, "fields" | "command" | "run" | "verb"> {
  const all = fields as Record<string, Setting | false>;
  const changes = (values: Values) =>
    Object.entries(all).flatMap(([key, field]) => {
      const text = values[key] ?? "";
      if (!field || text === (field.initial ?? "")) return [];
      const value = field.type === "checkbox" ? text !== "" : field.type === "number" ? Number(text) : text;
      return [{ key, value, flag: field.flag.replace("%", () => String(value)) }];
    });
  return {
    verb: t("Save"),
    fields: all,
    command: (values) => changes(values).length > 0 && [words, changes(values).map((it) => it.flag)],
    run: async (values) =>
      changes(values).length > 0 && save(Object.fromEntries(changes(values).map((it) => [it.key, it.value])) as Body),
  };
}

export async function base64(blob: Blob): Promise<string> {
  if (blob.size > 2 ** 20) throw new Error(t("The file is larger than 1 MiB."));
  return btoa(Array.from(new Uint8Array(await blob.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(""));
}
