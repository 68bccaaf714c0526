// Runs and counts the named tasks of `demo console`. Each file of tasks/ exports `tasks`, a list of:
//
//   name     lower case with hyphens; SCP_CONSOLE_TASKS selects by it, and it names the screenshot
//   run      async (admin, browser); the administrator is logged in, on the page Account, which loads the least
//   needs    the names of tasks whose objects it uses; they run first, once for each city
//   stage    one of STAGES; "main" when absent
//   isCheck  it has to pass, but is no administrator's task and is not counted as one
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { log, memory, remember, settings } from "./city.mjs";
import { findings, Visitor } from "./visitor.mjs";

/** `empty` sees a new city, `sweep` inspects all objects, and `failures` cuts the power of servers. */
const STAGES = ["empty", "basics", "main", "sweep", "failures", "last"];

export async function loadTasks() {
  const all = [];
  for (const file of readdirSync(new URL("tasks", import.meta.url)).sort())
    all.push(...(await import(`./tasks/${file}`)).tasks);
  const rank = (task) => STAGES.indexOf(task.stage ?? "main");
  const tasks = new Map(all.sort((a, b) => rank(a) - rank(b)).map((task) => [task.name, task]));
  for (const task of all) {
    assert.ok(tasks.get(task.name) === task, `two tasks are named ${task.name}`);
    assert.ok(rank(task) >= 0, `${task.name} has an unknown stage`);
    for (const name of task.needs ?? []) assert.ok(tasks.has(name), `${task.name} needs the unknown task ${name}`);
  }
  return tasks;
}

/** Each task has its own tab in one session, so that it inherits no open form. */
async function attempt(session, task) {
  const browser = session.browser();
  const admin = new Visitor("tasks", await session.newPage());
  try {
    await admin.page.goto(`${settings.url}#/account`);
    await admin.page.locator(".shell h1").waitFor();
    await task.run(admin, browser);
    await admin.screenshot(task.name);
    remember(`passed ${task.name}`, true);
    return true;
  } catch (error) {
    console.error(error);
    await admin.screenshot(`FAILED-${task.name}`).catch(() => undefined);
    return false;
  } finally {
    for (const it of [...session.pages(), ...browser.contexts()]) if (it !== session) await it.close();
  }
}

export async function runTasks(browser) {
  const tasks = await loadTasks();
  const selection = new RegExp(settings.tasks ?? "");
  const { page } = await (await Visitor.open(browser, "tasks")).logIn();
  await page.close();
  const passed = new Map();
  async function run(name) {
    if (passed.has(name)) return passed.get(name);
    if (!selection.test(name) && memory[`passed ${name}`]) return true;
    passed.set(name, false);
    const missing = [];
    for (const need of tasks.get(name).needs ?? []) if (!(await run(need))) missing.push(need);
    passed.set(name, missing.length === 0 && (await attempt(page.context(), tasks.get(name))));
    const line = `${passed.get(name) ? "passed" : "FAILED"} ${name}${missing.length ? `: it needs ${missing}` : ""}`;
    log(line);
    if (!passed.get(name)) findings.failures.push(line);
    return passed.get(name);
  }
  for (const name of tasks.keys()) if (selection.test(name)) await run(name);
  assert.ok(passed.size > 0, `no task matches ${selection}; there are: ${[...tasks.keys()].join(" ")}`);
  findings.figures.console_tasks = [...passed].filter(([name, it]) => it && !tasks.get(name).isCheck).length;
  findings.figures.console_tasks_failed = findings.failures.length;
}
