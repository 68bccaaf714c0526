// Shows a form, as a dialog or as a page: fields, what will be lost, the equivalent command, and the API's refusal.
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type ApiError, asApiError, isUncertain, session, unanswered } from "../api/client";
import { city, isPaused, refresh } from "../api/live";
import { t } from "../i18n";
import { go, route } from "../route";
import { helpFor } from "../shell/help";
import { useStore } from "../store";
import { announce, Command, FieldFault, Problem } from "../ui/notices";
import { ManualLink } from "../ui/parts";
import { commandLine } from "./command";
import { Input } from "./Input";
import {
  effectiveValues,
  type Field,
  type Form,
  initialValues,
  isPage,
  Next,
  type Outcome,
  openForm,
  visibleFields,
} from "./model";

export function FormDialog() {
  const form = useStore(openForm);
  return form && !isPage(form) ? <Dialog key={`${form.title} ${!!form.outcome}`} form={form} /> : null;
}

/** Takes the place of the screen that opened it. Any navigation closes it, also the browser's Back button. */
export function FormPage({ form }: { form: Form }) {
  const page = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const opener = document.activeElement;
    const leave = () => dismiss(form);
    unanswered.clear();
    if (history.state !== "form") history.pushState("form", "");
    addEventListener("popstate", leave);
    scrollTo(0, 0);
    page.current?.querySelector<HTMLElement>("input, select, textarea")?.focus();
    return () => {
      removeEventListener("popstate", leave);
      isPaused.set(false);
      setTimeout(() => opener instanceof HTMLElement && opener.focus());
    };
  }, [form]);
  const finish = (result: Outcome) => {
    if (result.go && openForm.get() === form) go(...result.go);
    dismiss(form);
    setTimeout(refresh);
    if (result.show) reopen(form, result);
    else announce(`${form.title}\n${t("Your request was accepted.")}`);
  };
  return (
    <div class="form-page" ref={page}>
      <h1>{form.title}</h1>
      <Editor form={form} onDone={finish} onCancel={() => dismiss(form)} />
    </div>
  );
}

function dismiss(form: Form): void {
  if (openForm.get() === form) openForm.set(undefined);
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
    announce(`${form.title}\n${t("Your request was accepted.")}`);
    close();
  };
  return (
    <dialog ref={dialog} aria-labelledby={title} onClose={() => dismiss(form)}>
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

function useSubmission(form: Form, onDone: (outcome: Outcome) => void) {
  const [typed, setValues] = useState(() => initialValues(form.fields ?? {}));
  const values = effectiveValues(form.fields ?? {}, typed);
  const [state, setState] = useState<{ busy?: true; progress?: number; status?: ComponentChildren; error?: ApiError }>(
    {},
  );
  const chosenFiles = useRef<Record<string, File | undefined>>({});
  const set = (name: string) => (value: string, chosen?: File) => {
    chosenFiles.current[name] = chosen;
    setValues((old) => ({ ...old, [name]: value }));
  };
  const submit = async (event: Event) => {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    isPaused.set(form.loses !== undefined);
    try {
      const onProgress = (progress?: number, status?: ComponentChildren) => setState({ busy: true, progress, status });
      const files = Object.fromEntries(
        Object.entries(chosenFiles.current).filter(([name, file]) => file && values[name]),
      );
      const result = await form.run(values, { file: Object.values(files)[0], files, onProgress });
      onDone(result instanceof Next ? result.outcome : {});
    } catch (thrown) {
      const error = asApiError(thrown);
      if (openForm.get() === form) setState({ error });
      else reopen(form, { show: <Problem error={error} /> });
    }
    isPaused.set(false);
  };
  return { typed, values, set, submit, ...state };
}

type Entry = [name: string, field: Field];

const invalidIn = (error: ApiError | undefined, [name, field]: [string, Field]) =>
  error?.problem.invalid?.find((it) => it.field === (field.apiName ?? name));

export function Refusal({ fields, error }: { fields: Entry[]; error: ApiError }) {
  const marked = fields.filter((field) => invalidIn(error, field));
  const isExplained = marked.length === error.problem.invalid?.length && marked.length > 0;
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

export function Fields({
  of,
  error,
  input,
}: {
  of: Entry[];
  error?: ApiError;
  input(entry: Entry): ComponentChildren;
}) {
  const more = of.filter(([, field]) => field.advanced);
  return (
    <>
      {of.filter(([, field]) => !field.advanced).map(input)}
      {more.length > 0 && (
        <details class="more" open={more.some((field) => invalidIn(error, field)) || undefined}>
          <summary>{t("More options")}</summary>
          {more.map(input)}
        </details>
      )}
    </>
  );
}

const Sections: typeof Fields = ({ of, ...props }) => {
  const titleOf = ([, field]: Entry) => field.section ?? t("General");
  return (
    <>
      {[...new Set(of.map(titleOf))].map((title) => (
        <section key={title} class="form-section">
          <h2>{title}</h2>
          <div class="stack">
            <Fields of={of.filter((it) => titleOf(it) === title)} {...props} />
          </div>
        </section>
      ))}
    </>
  );
};

function Editor({ form, onDone, onCancel }: { form: Form; onDone(outcome: Outcome): void; onCancel(): void }) {
  const { typed, values, set, submit, busy, progress, status, error } = useSubmission(form, onDone);
  const input = ([name, field]: [string, Field]) => {
    const invalid = invalidIn(error, [name, field]);
    const why = invalid && <FieldFault {...invalid} />;
    return <Input key={name} name={name} field={field} values={typed} error={why} onValue={set(name)} />;
  };
  const fields = visibleFields(form.fields ?? {}, typed);
  const Layout = isPage(form) ? Sections : Fields;
  const name = form.confirm?.(values);
  // An empty field stands in the command as its name in capitals.
  const missing = fields.filter(([key, field]) => !field.optional && !values[key]);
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
        <Layout of={fields} error={error} input={input} />
        {name && input(["confirmation", { label: t("Type {name} to confirm", { name }) }])}
        {command && <Command label={t("The same on the command line")} line={commandLine(command)} />}
        {error && <Refusal fields={fields} error={error} />}
      </div>
      <div class="dialog-buttons">
        {status && (
          <div class="dialog-status" role="status">
            {status}
          </div>
        )}
        {busy && <Waiting />}
        {(form.manual || isPage(form)) && <ManualLink page={form.manual ?? helpFor(route.get())} />}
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
