// Every edit form: saved unchanged it changes nothing, and it keeps what a colleague changes while it is open.
import assert from "node:assert/strict";
import { log } from "./city.mjs";
import { crawl } from "./crawl.mjs";
import { Visitor } from "./visitor.mjs";

const valuesOf = (visitor) => visitor.dialog.locator("form[data-edits]").evaluate((it) => [...new FormData(it)]);

/** New values for the fields that can take one without knowledge of the form: numbers, and a few free texts. */
function otherValues(form) {
  const texts = { full_name: "Ana  Maria", email: "ana.maria@town.example", description: "Two  blanks" };
  return [...form.querySelectorAll(".field:not(details *, fieldset *) > input")].flatMap((it) => {
    const step = it.max !== "" && Number(it.value) + 1 > Number(it.max) ? -1 : 1;
    const value = it.type === "number" && it.value ? String(Number(it.value) + step) : texts[it.name];
    return value ? [{ name: it.name, value, old: it.value }] : [];
  });
}

/** By its place among the buttons of its label, because the header and a section can both have "Edit". */
async function open(visitor, { label, at }) {
  const buttons = visitor.main.getByRole("button", { name: label, exact: true, includeHidden: true });
  await visitor.settle();
  await visitor.click(buttons.and(visitor.main.locator("[data-edits]")).nth(at));
  await visitor.dialog.locator("form[data-edits]").waitFor();
  await visitor.settle();
}

const type = (visitor, name, value) => visitor.dialog.locator(`[name="${name}"]`).fill(value);

async function save(visitor) {
  await visitor.confirm();
  await visitor.dialog.waitFor({ state: "detached" });
  await visitor.main.locator(".menu[open]").waitFor({ state: "detached" });
}

/** Leaves the form open. What sends no request changes nothing. */
async function saveUnchanged(admin, button) {
  const { label } = button;
  const sent = [];
  const record = (it) => it.method() !== "GET" && sent.push(`${it.method()} ${it.url()}`);
  admin.page.on("request", record);
  await open(admin, button);
  // Something that is not set up yet has empty required fields. The browser refuses these, and nothing else.
  const refused = await admin.dialog
    .locator(":is(input, select, textarea):invalid")
    .evaluateAll((all) => all.map((it) => it.value));
  assert.deepEqual(refused.filter(Boolean), [], `${label} accepts the present values`);
  await admin.confirm();
  if (refused.length === 0) await admin.dialog.getByText("Nothing has changed").waitFor();
  await admin.settle();
  admin.page.off("request", record);
  assert.deepEqual(sent, [], `${label} sends nothing`);
}

/** The first two changes of the open form that the server would accept without a grave consequence. */
async function harmlessChanges(admin) {
  const candidates = await admin.dialog.locator("form").evaluate(otherValues);
  const found = [];
  for (const change of candidates.length < 2 ? [] : candidates) {
    await type(admin, change.name, change.value);
    await admin.settle();
    if ((await admin.dialog.locator("[data-refused], .danger, :invalid").count()) === 0) found.push(change);
    await type(admin, change.name, change.old);
    if (found.length === 2) break;
  }
  return found;
}

async function editTogether(admin, colleague, button, [mine, theirs]) {
  await type(admin, mine.name, mine.value);
  await colleague.go(new URL(admin.page.url()).hash);
  await open(colleague, button);
  await type(colleague, theirs.name, theirs.value);
  await save(colleague);
  await save(admin);
  await open(admin, button);
  const now = new Map(await valuesOf(admin));
  assert.deepEqual(
    [now.get(mine.name), now.get(theirs.name)],
    [mine.value, theirs.value],
    `${button.label} keeps both`,
  );
  for (const { name, old } of [mine, theirs]) await type(admin, name, old);
  await save(admin);
}

/** Returns whether the form was also edited beside the colleague. */
async function checkForm(editor, colleague, button) {
  if (new URL(editor.page.url()).hash !== button.hash) await editor.go(button.hash);
  await saveUnchanged(editor, button);
  const changes = await harmlessChanges(editor);
  if (changes.length < 2) await editor.closeForm();
  else await editTogether(editor, colleague, button, changes);
  return changes.length >= 2;
}

/** `admin` inspects each page, as `crawl` does. Meanwhile a second browser works through the forms that it has found. */
export async function checkEditForms(admin) {
  const logIn = async (name) => (await Visitor.open(admin.page.context().browser(), name)).logIn();
  const [editor, colleague] = await Promise.all([logIn("editor"), logIn("colleague")]);
  // The overview keeps reloading its data, and would slow the others down.
  await colleague.go("#/account");
  const opened = new Set();
  const shared = [];
  let queue = Promise.resolve();
  const enqueue = (button) => {
    queue = queue.then(async () => {
      const isShared = await checkForm(editor, colleague, button).catch((cause) => {
        throw new Error(`${button.label} at ${button.hash}`, { cause });
      });
      if (isShared) shared.push(button.label);
    });
    // A failure is thrown after the crawl.
    queue.catch(() => undefined);
  };
  const check = async (screen, hash) => {
    const buttons = await admin.main
      .locator("button[data-edits]")
      .evaluateAll((all) => all.map((it) => ({ label: it.textContent, isInHeader: !it.closest("section") })));
    for (const [index, { label, isInHeader }] of buttons.entries()) {
      const at = buttons.slice(0, index).filter((it) => it.label === label).length;
      // The buttons of a detail page's header are on each of its tabs.
      const key = `${isInHeader ? screen.replace(/-detail.*/, "-detail") : screen} ${label}`;
      if (opened.has(key)) continue;
      opened.add(key);
      enqueue({ label, at, hash });
    }
  };
  await crawl(admin, { check });
  await editor.step("every edit form", () => queue);
  await Promise.all([editor.close(), colleague.close()]);
  assert.ok(shared.includes("Change the quota"), `only these forms were edited together: ${shared}`);
  log(`saved ${opened.size} edit forms unchanged, and edited ${shared.length} beside a colleague`);
}
