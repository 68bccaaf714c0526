// Buttons that open forms. Those beyond the first few are in a menu.
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Action, isPage, openForm } from "../forms/model";
import { t } from "../i18n";
import { Icon } from "./parts";

/** An action that needs a page of its own. */
export interface Shortcut {
  label: string;
  href: string;
}

export type Offered = Action | Shortcut | false | undefined;

export function ActionButton({ action, look }: { action: Offered; look?: "primary" | "small" }) {
  if (!action) return null;
  if ("href" in action)
    return (
      <a class={`button ${look ?? ""}`} href={action.href}>
        {action.label}
      </a>
    );
  const classes = [look, action.destructive && "destructive"].filter(Boolean).join(" ");
  return (
    <button
      type="button"
      class={classes}
      aria-haspopup="dialog"
      data-edits={action.edits}
      onClick={() => openForm.set(action.form())}
    >
      {action.label}
    </button>
  );
}

const BUTTONS_MAX = 2;

export function Actions({ of, look }: { of: Offered[]; look?: "small" }) {
  const all = of.filter((action): action is Action | Shortcut => Boolean(action));
  const shown = all.length <= BUTTONS_MAX + 1 ? all : all.slice(0, BUTTONS_MAX);
  return (
    <div class="actions">
      {shown.map((action) => (
        <ActionButton key={action.label} action={action} look={look} />
      ))}
      {all.length > shown.length && <Popover summary={t("More")}>{() => buttons(all.slice(shown.length))}</Popover>}
    </div>
  );
}

const buttons = (actions: Offered[]) => actions.map((it) => it && <ActionButton key={it.label} action={it} />);

export function RowMenu({ name, of }: { name: string; of: Offered[] }) {
  if (!of.some(Boolean)) return null;
  return (
    <Popover look="row-menu" label={`${t("Actions")}: ${name}`} summary={<Icon path="M8 3v.1M8 8v.1M8 13v.1" />}>
      {(isOpen) => isOpen && buttons(of)}
    </Popover>
  );
}

interface PopoverProps {
  summary: ComponentChildren;
  label?: string;
  look?: string;
  children(isOpen: boolean): ComponentChildren;
}

export function Popover({ summary, label, look = "", children }: PopoverProps) {
  const [isOpen, setOpen] = useState(false);
  const menu = useRef<HTMLDetailsElement>(null);
  useEffect(() => {
    // It stays open behind a dialog, so that the focus can return to the button.
    const dismiss = (event: Event) => {
      const details = menu.current;
      const isBehindForm = isPage(openForm.get()) ? details?.closest("main") : openForm.get();
      if (!details?.open || isBehindForm) return;
      const isEscape = event instanceof KeyboardEvent && event.key === "Escape";
      if (isEscape) details.querySelector("summary")?.focus();
      if (isEscape || !details.contains(event.target as Node)) details.open = false;
    };
    const afterDialog = openForm.subscribe(() => {
      if (openForm.get() || !menu.current?.open) return;
      menu.current.open = false;
      menu.current.querySelector("summary")?.focus();
    });
    const names = ["click", "keydown", "focusin"];
    for (const name of names) document.addEventListener(name, dismiss);
    return () => {
      afterDialog();
      for (const name of names) document.removeEventListener(name, dismiss);
    };
  }, []);
  return (
    <details class={`menu ${look}`} ref={menu} onToggle={(it) => setOpen(it.currentTarget.open)}>
      <summary class="button" aria-label={label}>
        {summary}
      </summary>
      <div>{children(isOpen)}</div>
    </details>
  );
}
