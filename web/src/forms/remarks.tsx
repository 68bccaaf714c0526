// What a form says about its values: their consequences, their refusal, and a colleague's change.
import { ApiError } from "../api/client";
import { codeOf } from "../api/coded";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { FieldFault, Problem, Said } from "../ui/notices";
import { type Field, readRows } from "./model";
import { isGrave, type Preview } from "./preview";

export type Entry = [name: string, field: Field];
type Invalid = Api["InvalidField"];

/** `resources.disk_mib` and `allow[2].ports` belong to the fields `disk_mib` and `allow`, unless one has the whole path. */
function ownerOf({ field: path }: Invalid, fields: Entry[]): string | undefined {
  const nameOf = ([name, field]: Entry) => field.apiName ?? name;
  const dotted = `.${path.replace(/\[\w*\]/g, "")}.`;
  const matches = [
    (it: Entry) => nameOf(it) === path,
    (it: Entry) => dotted.startsWith(`.${nameOf(it)}.`),
    (it: Entry) => dotted.includes(`.${nameOf(it)}.`),
  ];
  return matches.flatMap((isOwner) => fields.filter(isOwner))[0]?.[0];
}

export const faultsOf = (name: string, fields: Entry[], error?: ApiError) =>
  error?.problem.invalid?.filter((it) => ownerOf(it, fields) === name) ?? [];

/** A range is given in the field's unit. Its ends are rounded inwards, so that each can be typed. */
export function Fault({ field, invalid }: { field: Field; invalid: Invalid }) {
  const said = codeOf(invalid.why)?.parameters;
  const [least, most] = [Number(invalid.min ?? said?.min), Number(invalid.max ?? said?.max)];
  if (field.type !== "number" || Number.isNaN(least + most)) return <FieldFault {...invalid} />;
  const { factor = 1, symbol = "" } = field.unit ?? {};
  const min = Math.ceil((least * 1000) / factor) / 1000;
  const max = `${Math.floor((most * 1000) / factor) / 1000} ${symbol}`.trim();
  return <>{t("Enter a number from {min} to {max}.", { min: String(min), max })}</>;
}

const unclaimed = (error: ApiError, fields: Entry[]) =>
  new ApiError({ ...error.problem, invalid: error.problem.invalid?.filter((it) => !ownerOf(it, fields)) });

const isAtFields = (error: ApiError, fields: Entry[]) =>
  !!error.problem.invalid?.length && error.problem.invalid.every((it) => ownerOf(it, fields));

interface RefusalProps {
  fields: Entry[];
  error: ApiError;
}

export function Refusal({ fields, error }: RefusalProps) {
  const isExplained = isAtFields(error, fields);
  const summary = isExplained ? t("Correct the marked fields.") : error.problem.code === "no_quorum" && t("No quorum");
  return (
    <div
      class="stack"
      ref={(it) =>
        (isExplained ? it?.parentElement?.querySelector(".field-error") : it)?.scrollIntoView({ block: "nearest" })
      }
    >
      {summary ? (
        <p class="notice bad" role="alert">
          {summary}
        </p>
      ) : (
        <Problem error={unclaimed(error, fields)} />
      )}
    </div>
  );
}

/** The refusal that a submission would get, unless the fields show it. */
export const ExpectedRefusal = ({ fields, error }: RefusalProps) =>
  isAtFields(error, fields) ? null : <Problem error={unclaimed(error, fields)} role="status" />;

const UNFOLDED_MAX = 6;

const lines = (of: Api["Consequence"][]) => (
  <ul>
    {of.map((it, at) => (
      <li key={at} data-effect={it.effect}>
        <Said text={it.text} />
      </li>
    ))}
  </ul>
);

export function Consequences({ of: { consequences, isUnknown } }: { of: Preview }) {
  const [only] = consequences;
  // The form itself says that its object is changed or created.
  const isPlain = !only || (consequences.length === 1 && ["changes", "creates"].includes(only.effect));
  // The fold would take as much room as a single consequence.
  const shown = consequences.length > UNFOLDED_MAX + 1 ? UNFOLDED_MAX : consequences.length;
  const folded = consequences.slice(shown);
  return (
    <>
      {!isPlain && (
        <div class={`notice consequences ${consequences.some(isGrave) ? "bad" : "idle"}`}>
          <strong>{t("Consequences")}</strong>
          {lines(consequences.slice(0, shown))}
          {folded.length > 0 && (
            <details>
              <summary>{t("Further consequences: {count}", { count: folded.length })}</summary>
              {lines(folded)}
            </details>
          )}
        </div>
      )}
      {isUnknown && <p class="hint">{t("The server could not say in advance what this will do.")}</p>}
    </>
  );
}

function presentText({ type, initial = "", choices, rows }: Field): string {
  if (type === "checkbox") return initial ? t("Yes") : t("No");
  if (rows)
    return (
      readRows(initial)
        .map((row) => Object.values(row).join(" "))
        .join("\n") || t("None")
    );
  return choices?.find((it) => it.value === initial)?.text ?? (initial || t("None"));
}

/** The field's initial value is the colleague's by now. */
export const Conflict = ({ field, onValue }: { field: Field; onValue(value: string): void }) => (
  <span class="conflict">
    {t("Save again to replace this newer value:")} <code>{presentText(field)}</code>{" "}
    <button type="button" class="small" onClick={() => onValue(field.initial ?? "")}>
      {t("Keep the newer value")}
    </button>
  </span>
);
