// Actions on several objects. Each submits the objects' own forms in turn, with their default values.
import { asApiError, isUncertain, needsTab } from "../api/client";
import type { Named } from "../api/types";
import { type Label, t } from "../i18n";
import type { Offered } from "../ui/Actions";
import { Problem } from "../ui/notices";
import { type Action, type Context, type Form, initialValues, thenShow, type Values } from "./model";
import { submitForm } from "./submission";

/** The actions that need no decision for each object, and show no secret. */
const LABELS: Label[] = ["Start", "Stop", "Restart", "Protect from deletion", "Allow deletion", "Delete"];
const NAMES_SHOWN = 10;

interface Step {
  item: Named;
  form: Form;
  values: Values;
}

export const isBulk = (it: Offered): it is Action =>
  !!it && "form" in it && LABELS.some((label) => t(label) === it.label);

/** None for a form that needs input, such as the name that confirms a permanent loss. */
function stepOf(item: Named, action: Action): Step[] {
  const form = action.form();
  const values = initialValues(form.fields ?? {});
  const needsInput = Object.values(form.fields ?? {}).some((it) => it && !it.optional) || form.confirm?.(values);
  return needsInput ? [] : [{ item, form, values }];
}

const names = (items: Named[]) =>
  items
    .slice(0, NAMES_SHOWN)
    .map((it) => it.name)
    .join(", ") + (items.length > NAMES_SHOWN ? ` (+${items.length - NAMES_SHOWN})` : "");

/** A refusal does not stop the other steps. An uncertain outcome does, and the next submission continues with that step. */
function runner(steps: Step[]) {
  const refused: { item: Named; error: ReturnType<typeof asApiError> }[] = [];
  let next = 0;
  return async (_: Values, { onProgress }: Context) => {
    for (const { item, form, values } of steps.slice(next)) {
      onProgress(next / steps.length, `${t("Keep this tab open.")} ${item.name}`);
      try {
        await submitForm(form, values);
      } catch (thrown) {
        const error = asApiError(thrown);
        if (isUncertain(error) || error.problem.status === 401) throw error;
        refused.push({ item, error });
      }
      next += 1;
    }
    return (
      refused.length > 0 &&
      thenShow(
        <>
          <p>{t("Refused: {count} of {total}.", { count: refused.length, total: steps.length })}</p>
          {refused.map(({ item, error }) => (
            <div key={item.id}>
              <strong>{item.name}</strong>
              <Problem error={error} />
            </div>
          ))}
        </>,
      )
    );
  };
}

function formOf(label: string, items: Named[], steps: Step[]): Form {
  const included = new Set(steps.map((it) => it.item));
  const skipped = items.filter((it) => !included.has(it));
  const isDestructive = steps.some((it) => it.form.destructive);
  const intro = (
    <div class="stack">
      <strong>{names([...included])}</strong>
      {steps[0]?.form.intro}
      {skipped.length > 0 && (
        <p class="notice warn">
          {t("Skipped, because the action does not apply or needs its own confirmation: {names}", {
            names: names(skipped),
          })}
        </p>
      )}
    </div>
  );
  const run = runner(steps);
  return {
    title: `${label} (${steps.length})`,
    verb: label,
    intro,
    outcome: steps.length === 0 ? { show: intro } : undefined,
    destructive: isDestructive || undefined,
    independent: true,
    warning: () => steps[0]?.form.warning?.(steps[0].values),
    preview: () => steps.map(({ form, values }) => (form.requests ?? form.preview)?.(values)),
    confirm: () => isDestructive && String(steps.length),
    command: () => false,
    run: (values, context) => needsTab(run(values, context)),
  };
}

export function bulkActions<T extends Named>(items: T[], actionsOf: (item: T) => Offered[]): Action[] {
  const offers = items.flatMap((item) =>
    actionsOf(item)
      .filter(isBulk)
      .map((action) => ({ item, action })),
  );
  return LABELS.flatMap((label) => {
    const matching = offers.filter((it) => it.action.label === t(label));
    const form = () =>
      formOf(
        t(label),
        items,
        matching.flatMap((it) => stepOf(it.item, it.action)),
      );
    return matching[0] ? { ...matching[0].action, form } : [];
  });
}
