// The modal dialog that shows a form: fields, what will be lost, the equivalent command, and the API's refusal.
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type ApiError, asApiError, isUncertain, session, unanswered } from "../api/client";
import { city, isPaused, refresh } from "../api/live";
import { t } from "../i18n";
import { go } from "../route";
import { useStore } from "../store";
import { announce, Command, Problem } from "../ui/notices";
import { commandLine } from "./command";
import { Input } from "./Input";
import { type Field, type Form, Next, type Outcome, openForm, type Values } from "./model";

export function FormDialog() {
  const form = useStore(openForm);
  return form ? <Dialog key={`${form.title} ${!!form.outcome}`} form={form} /> : null;
}

function Dialog({ form }: { form: Form }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const title = useId();
  const [outcome, setOutcome] = useState(form.outcome);
  useLayoutEffect(() => {
    unanswered.clear();
    dialog.current?.showModal();
    // The first field; without one, the button that Enter may safely press.
    const first = (selector: string) => dialog.current?.querySelector<HTMLElement>(selector);
    (
      first("input:not([type=checkbox]), select, textarea") ??
      first(".primary") ??
      first(".dialog-buttons button")
    )?.focus();
    return () => isPaused.set(false);
  }, []);
  const close = () => dialog.current?.close();
  const finish = (result: Outcome) => {
    const isOpen = openForm.get() === form;
    if (result.go && isOpen) go(...result.go);
    // After the old page is gone.
    setTimeout(refresh);
    if (result.show) return isOpen ? setOutcome(result) : reopen(form, result);
    announce(t("Accepted: {action}", { action: form.title }));
    close();
  };
  return (
    <dialog ref={dialog} aria-labelledby={title} onClose={() => openForm.set(undefined)}>
      <h2 id={title}>{form.title}</h2>
      {outcome ? (
        <div class="dialog-content">
          <div class="dialog-body" role="status">
            {outcome.show}
          </div>
          <div class="dialog-buttons">
            <button type="button" class="primary" ref={(it) => it?.focus()} onClick={close}>
              {t("Close")}
            </button>
          </div>
        </div>
      ) : (
        <Editor form={form} onDone={finish} onCancel={close} />
      )}
    </dialog>
  );
}

/** Closing a dialog does not stop its request. A password or a refusal that arrives afterwards must still be seen. */
function reopen(form: Form, outcome: Outcome): void {
  const stop = openForm.subscribe(showWhenFree);
  function showWhenFree() {
    if (openForm.get()) return;
    stop();
    if (session.get()) openForm.set({ ...form, outcome });
  }
  showWhenFree();
}

function fieldsOf(form: Form): [string, Field][] {
  return Object.entries(form.fields ?? {}).filter((entry): entry is [string, Field] => entry[1] !== false);
}

function useSubmission(form: Form, onDone: (outcome: Outcome) => void) {
  const initial = Object.entries(form.fields ?? {}).map(([name, field]) => [name, field ? (field.initial ?? "") : ""]);
  const [values, setValues] = useState<Values>(Object.fromEntries(initial));
  const [state, setState] = useState<{ busy?: true; progress?: number; status?: ComponentChildren; error?: ApiError }>(
    {},
  );
  const file = useRef<File>();
  const set = (name: string) => (value: string, chosen?: File) => {
    file.current = chosen ?? file.current;
    setValues((old) => ({ ...old, [name]: value }));
  };
  const submit = async (event: Event) => {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    isPaused.set(form.loses !== undefined);
    try {
      const onProgress = (progress?: number, status?: ComponentChildren) => setState({ busy: true, progress, status });
      const result = await form.run(values, { file: file.current, onProgress });
      onDone(result instanceof Next ? result.outcome : {});
    } catch (thrown) {
      const error = asApiError(thrown);
      if (openForm.get() === form) setState({ error });
      else reopen(form, { show: <Problem error={error} /> });
    }
    isPaused.set(false);
  };
  return { values, set, submit, ...state };
}

const invalidIn = (error: ApiError | undefined, [name, field]: [string, Field]) =>
  error?.problem.invalid?.find((it) => it.field === (field.apiName ?? name));

function Refusal({ form, error }: { form: Form; error: ApiError }) {
  const marked = fieldsOf(form).filter((field) => invalidIn(error, field));
  const isExplained = marked.length === error.problem.invalid?.length && marked.length > 0;
  const summary = isExplained ? t("Correct the marked fields.") : error.problem.code === "no_quorum" && t("No quorum");
  return (
    <div
      class="stack"
      ref={(it) =>
        (isExplained ? it?.parentElement?.querySelector("[aria-invalid]") : it)?.scrollIntoView({ block: "nearest" })
      }
    >
      {summary ? (
        <p class="notice bad" role="alert">
          {summary}
        </p>
      ) : (
        <Problem error={error} />
      )}
      {isUncertain(error) && (
        <p class="notice warn">{t("The change may have been made. You can submit this form again, unchanged.")}</p>
      )}
    </div>
  );
}

function Waiting() {
  const answers = useStore(city)?.answers;
  return (
    <p class={answers ? "hint" : "field-error"} role="status">
      {!answers && t("This server does not answer.")} {t("Closing this form does not stop the request.")}
    </p>
  );
}

function Editor({ form, onDone, onCancel }: { form: Form; onDone(outcome: Outcome): void; onCancel(): void }) {
  const { values, set, submit, busy, progress, status, error } = useSubmission(form, onDone);
  const input = ([name, field]: [string, Field]) => {
    const invalid = invalidIn(error, [name, field]);
    const why = invalid && [invalid.why, invalid.remedy].filter(Boolean).join(". ");
    return <Input key={name} name={name} field={field} values={values} error={why} onValue={set(name)} />;
  };
  const more = fieldsOf(form).filter(([, field]) => field.advanced);
  const name = form.confirm?.(values);
  // An empty field stands in the command as its name in capitals.
  const missing = fieldsOf(form).filter(([key, field]) => !field.optional && !values[key]);
  const command = form.command({ ...values, ...Object.fromEntries(missing.map(([key]) => [key, key.toUpperCase()])) });
  return (
    <form class="dialog-content" onSubmit={submit}>
      <div class="dialog-body">
        {form.intro && <div class="intro">{form.intro}</div>}
        {form.loses && (
          <div class="notice bad" aria-live="polite">
            {form.loses(values)}
          </div>
        )}
        {fieldsOf(form)
          .filter(([, field]) => !field.advanced)
          .map(input)}
        {more.length > 0 && (
          <details class="more" open={more.some((field) => invalidIn(error, field)) || undefined}>
            <summary>{t("More options")}</summary>
            {more.map(input)}
          </details>
        )}
        {name && input(["confirmation", { label: t("Type {name} to confirm", { name }) }])}
        {command && <Command label={t("The same on the command line")} line={commandLine(command)} />}
        {error && <Refusal form={form} error={error} />}
      </div>
      <div class="dialog-buttons">
        {status && (
          <div class="dialog-status" role="status">
            {status}
          </div>
        )}
        {busy && <Waiting />}
        {busy && <progress value={progress} aria-label={t("Working…")} />}
        <button type="button" onClick={onCancel}>
          {busy ? t("Close") : t("Cancel")}
        </button>
        <button
          type="submit"
          class={form.loses ? "danger" : "primary"}
          aria-disabled={busy}
          disabled={!!name && values.confirmation !== name}
        >
          {form.verb}
        </button>
      </div>
    </form>
  );
}
