// The city under test. tools/acceptance/src/demo/browser.rs starts this program, and serves its requests.
import { createInterface } from "node:readline";

/** `mode`, `url`, `user`, `password`, and the directories `screenshots` and `share`. */
export const settings = JSON.parse(process.env.SCP_CONSOLE);
export const PASSWORD = "correct horse battery staple";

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

export const power = (server, state) => ask({ server, power: state });
export const shell = (line, server = "n1") => ask({ server, shell: line });
export const scpctl = async (words) => JSON.parse(await shell(`scpctl --output json ${words}`));

const start = Date.now();
export const log = (text) =>
  console.error(`  console ${((Date.now() - start) / 1000).toFixed(1).padStart(6)} s  ${text}`);

/** Generous: the machine may be busy. */
export const SOON_MS = 120_000;

export async function until(what, check) {
  for (const deadline = Date.now() + SOON_MS; Date.now() < deadline; ) {
    const found = await check();
    if (found) return found;
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
  throw new Error(`timed out: ${what}`);
}
