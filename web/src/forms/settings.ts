// Fields for stored settings.
import { t } from "../i18n";
import { word } from "../i18n/words";
import { arePairs, readPairs, splitList } from "./command";
import { checkboxField, type Field, textFileField, type Values } from "./model";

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

/** Words between commas or blanks. */
export const listField = (label: string, initial?: string[] | null, hint?: string): Field => ({
  ...textField(label, initial?.join(", "), hint),
  parse: splitList,
});

/** Lines of NAME=VALUE. */
export const pairsField = (label: string, initial: Values = {}, hint?: string): Field => ({
  ...textField(
    label,
    Object.entries(initial)
      .map((pair) => pair.join("="))
      .join("\n"),
    hint,
  ),
  type: "lines",
  parse: readPairs,
  check: (text) => !arePairs(text) && t("Write each line as NAME=VALUE, and each name once."),
});

export async function base64(blob: Blob): Promise<string> {
  if (blob.size > 2 ** 20) throw new Error(t("The file is larger than 1 MiB."));
  return btoa(Array.from(new Uint8Array(await blob.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(""));
}
