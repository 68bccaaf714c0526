// The limits that keep the console calm.
import assert from "node:assert/strict";

const MENU_ENTRIES_MAX = 9;
const APP_TABS_MAX = 7;
const LAPTOP = { width: 1366, height: 768 };

/** For somebody without a role in the city. */
export async function checkMenu(clerk) {
  const entries = await clerk.page.locator(".sidebar a").allTextContents();
  assert.ok(entries.includes("Applications") && entries.length <= MENU_ENTRIES_MAX, `the menu is ${entries}`);
}

/** On an application's page. */
export async function checkAppTabs(visitor) {
  const tabs = await visitor.main.locator(".tabs:not(.lower) a").allTextContents();
  assert.ok(tabs.length > 0 && tabs.length <= APP_TABS_MAX, `an application has the tabs ${tabs}`);
}

/** A test's city always has warnings, so this leaves out what appears only while something is wrong or undone. */
function heightWhenAllIsWell() {
  const parts = ":is(ul:has(> .incident), section:has(> .checklist), .hero .affected, .services .why)";
  const hidden = [...document.querySelectorAll(`main ${parts}`)];
  for (const part of hidden) part.style.display = "none";
  const height = document.documentElement.scrollHeight;
  for (const part of hidden) part.style.display = "";
  return height;
}

/** Needs a city with services, and all its servers up. */
export async function checkOverview(visitor) {
  const before = visitor.page.viewportSize();
  await visitor.page.setViewportSize(LAPTOP);
  await visitor.go("#/");
  await visitor.main.locator(".services li").first().waitFor();
  await visitor.settle();

  const links = await visitor.main.locator(".services a").evaluateAll((all) => all.map((it) => it.hash));
  assert.deepEqual(links, [...new Set(links)], "the overview lists each service once");
  const height = await visitor.page.evaluate(heightWhenAllIsWell);
  assert.ok(height <= LAPTOP.height, `the overview is ${height} pixels high`);
  await visitor.page.setViewportSize(before);
}
