// The city under test. tools/acceptance/src/demo/browser.rs starts this program, and serves its requests.
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

/** `mode`, `url`, `user`, `password`, and the directories `screenshots` and `share`. */
export const settings = JSON.parse(process.env.SCP_CONSOLE);
export const PASSWORD = "correct horse battery staple";

const memoryFile = `${settings.share}/console-tasks.json`;
/** Values that tasks leave for later tasks. They last as long as the city. */
export const memory = existsSync(memoryFile) ? JSON.parse(readFileSync(memoryFile, "utf8")) : {};

export function remember(name, value) {
  memory[name] = value;
  writeFileSync(memoryFile, JSON.stringify(memory));
}

const waiting = [];
createInterface({ input: process.stdin }).on("line", (line) => waiting.shift()(JSON.parse(line)));

async function ask(request) {
  const reply = await new Promise((resolve) => {
    waiting.push(resolve);
    console.log(JSON.stringify(request));
  });
  if (reply.error) throw new Error(reply.error);
  return reply.output;
}

const off = new Set();

/** Does nothing if the server is already in this state. */
export async function power(server, state) {
  if (off.has(server) === (state === "off")) return;
  await ask({ server, power: state });
  if (!off.delete(server)) off.add(server);
}

export const shell = (line, server = "n1") => ask({ server, shell: line });
export const scpctl = async (words) => JSON.parse(await shell(`scpctl --output json ${words}`));

const start = Date.now();
export const log = (text) =>
  console.error(`  console ${((Date.now() - start) / 1000).toFixed(1).padStart(6)} s  ${text}`);

/** Generous: the machine may be busy. */
export const SOON_MS = 1000 * Number(process.env.SCP_CONSOLE_TIMEOUT_S ?? 120);

export async function until(what, check) {
  for (const deadline = Date.now() + SOON_MS; Date.now() < deadline;) {
    const found = await check();
    if (found) return found;
    await setTimeout(500);
  }
  throw new Error(`timed out: ${what}`);
}
