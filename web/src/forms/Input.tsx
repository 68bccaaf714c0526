// One field of a form, with its label, hint and error.
import type { JSX } from "preact";
import { useId, useLayoutEffect } from "preact/hooks";
import { useItems } from "../api/hooks";
import type { Field, Values } from "./model";

interface Props {
  name: string;
  field: Field;
  values: Values;
  error?: string;
  onValue(value: string, file?: File): void;
}

type Shared = Pick<JSX.InputHTMLAttributes, "id" | "name" | "required" | "aria-invalid" | "aria-describedby">;

export function Input(props: Props) {
  const { name, field, error } = props;
  const id = useId();
  const shared: Shared = {
    id,
    name,
    required: !field.optional,
    "aria-invalid": error ? true : undefined,
    "aria-describedby": `${id}-notes`,
  };
  const Control = field.type === "select" ? Select : Box;
  return (
    <div class={`field ${field.type ?? "text"}-field`}>
      <label for={id}>{field.label}</label>
      <Control {...props} shared={shared} />
      <div id={`${id}-notes`} class="notes">
        {field.hint && <p class="hint">{field.hint}</p>}
        {error && (
          <p class="field-error" lang="en">
            {error}
          </p>
        )}
      </div>
    </div>
  );
}

function Box({ name, field, values, onValue, shared }: Props & { shared: Shared }) {
  const value = values[name] ?? "";
  if (field.type === "lines") {
    return (
      <textarea
        {...shared}
        rows={4}
        spellcheck={false}
        value={value}
        onInput={(it) => onValue(it.currentTarget.value)}
      />
    );
  }
  if (field.type === "checkbox") {
    return (
      <input
        {...shared}
        type="checkbox"
        checked={value === "on"}
        onChange={(it) => onValue(it.currentTarget.checked ? "on" : "")}
      />
    );
  }
  if (field.type === "file") {
    const choose = (file?: File) => onValue(file?.name ?? "", file);
    return <input {...shared} type="file" onChange={(it) => choose(it.currentTarget.files?.[0])} />;
  }
  return (
    <input
      {...shared}
      type={field.type ?? "text"}
      min={field.min}
      max={field.max}
      step={field.step}
      autocomplete={field.autocomplete ?? "off"}
      autocapitalize="none"
      spellcheck={false}
      value={value}
      onInput={(it) => onValue(it.currentTarget.value)}
    />
  );
}

function Select({ name, field, values, onValue, shared }: Props & { shared: Shared }) {
  const { source } = field;
  const { data } = useItems<never>(source ? source.path(values) : false);
  const loaded = (data ?? []).flatMap((item) => source?.choice(item, values) || []);
  loaded.sort((a, b) => (a.rank ?? 0) - (b.rank ?? 0) || a.text.localeCompare(b.text, "en", { numeric: true }));
  const choices = [...(field.choices ?? []), ...loaded];
  const value = values[name] ?? "";
  const isSettled = !source || data !== undefined;
  const wanted = [value, source?.preferred].map((it) => choices.find((choice) => choice.value === it));
  const valid = (wanted.find(Boolean) ?? choices[0])?.value ?? "";
  useLayoutEffect(() => {
    if (isSettled && valid !== value) onValue(valid);
  });
  return (
    <>
      <select {...shared} value={value} aria-busy={!isSettled} onChange={(it) => onValue(it.currentTarget.value)}>
        {choices.map((choice) => (
          <option key={choice.value} value={choice.value}>
            {choice.text}
          </option>
        ))}
      </select>
      {isSettled && choices.length === 0 && <p class="field-error">{source?.empty}</p>}
    </>
  );
}
