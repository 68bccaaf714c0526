// Drives Debian's Firefox over WebDriver BiDi. Playwright needs its own build of Firefox.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SOON_MS, settings, until } from "./city.mjs";
import { DESKTOP, findings } from "./visitor.mjs";

class Firefox {
  calls = [];

  constructor(socket) {
    this.socket = socket;
    socket.addEventListener("message", ({ data }) => {
      const { id, params, ...reply } = JSON.parse(data);
      this.calls[id]?.(reply);
      if (params?.level === "error") findings.errors.push(`firefox: ${params.text}`);
    });
  }

  async call(method, params) {
    const reply = await new Promise((resolve) => {
      setTimeout(resolve, SOON_MS, { error: "timed out" }).unref();
      this.socket.send(
        JSON.stringify({ id: this.calls.push(resolve) - 1, method, params: { context: this.context, ...params } }),
      );
    });
    if (reply.error) throw new Error(`${method}: ${reply.error}: ${reply.message}`);
    return reply.result;
  }

  async start() {
    await this.call("session.new", { capabilities: { alwaysMatch: { acceptInsecureCerts: true } } });
    await this.call("session.subscribe", { events: ["log.entryAdded"] });
    this.context = (await this.call("browsingContext.create", { type: "tab" })).context;
    await this.call("browsingContext.setViewport", { viewport: DESKTOP });
    await this.call("browsingContext.navigate", { url: settings.url, wait: "complete" });
  }

  /** Returns BiDi's description of the result. */
  async evaluate(code, ...values) {
    const expression = `(${code})(...${JSON.stringify(values)})`;
    const reply = await this.call("script.evaluate", {
      expression,
      target: { context: this.context },
      awaitPromise: true,
    });
    if (reply.exceptionDetails) throw new Error(reply.exceptionDetails.text);
    return reply.result;
  }

  /** Waits for an element that contains the text. */
  find(selector, text = "") {
    const locate = (selector, text) => {
      const found = [...document.querySelectorAll(selector)].find((it) => it.textContent.includes(text));
      found?.scrollIntoView({ block: "center" });
      return found;
    };
    return until(
      `Firefox shows ${selector} ${text}`,
      async () => (await this.evaluate(locate, selector, text)).sharedId,
    );
  }

  perform = (type, actions) => this.call("input.performActions", { actions: [{ type, id: type, actions }] });
  settle = () => this.find("body:has(h1):not(:has([aria-busy=true]))");

  async click(selector, text) {
    await this.settle();
    const origin = { type: "element", element: { sharedId: await this.find(selector, text) } };
    await this.perform("pointer", [
      { type: "pointerMove", x: 0, y: 0, origin },
      { type: "pointerDown", button: 0 },
      { type: "pointerUp", button: 0 },
    ]);
  }

  type(text) {
    const keys = [...text].map((it) => ({ "\t": "\uE004", "\n": "\uE006" })[it] ?? it);
    return this.perform(
      "key",
      keys.flatMap((value) => ["keyDown", "keyUp"].map((type) => ({ type, value }))),
    );
  }

  async screenshot(name) {
    await this.evaluate(() => scrollTo(0, 0));
    const { data } = await this.call("browsingContext.captureScreenshot");
    mkdirSync(join(settings.screenshots, "firefox"), { recursive: true });
    writeFileSync(join(settings.screenshots, "firefox", `${name}.png`), data, "base64");
  }
}

/** Opens the console in a new profile. */
export async function inFirefox(run) {
  const profile = mkdtempSync(join(tmpdir(), "scp-firefox-"));
  // This proxy drops Firefox's requests to its vendor. The loopback bypasses proxies.
  const proxy = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  const { port } = proxy.address();
  const options = {
    type: 1,
    http: "127.0.0.1",
    http_port: port,
    ssl: "127.0.0.1",
    ssl_port: port,
    failover_direct: false,
    allow_bypass: false,
  };
  const lines = Object.entries(options).map(
    ([name, value]) => `user_pref("network.proxy.${name}", ${JSON.stringify(value)});\n`,
  );
  writeFileSync(join(profile, "user.js"), lines.join(""));
  const words = ["--headless", "--no-remote", "--profile", profile, "--remote-debugging-port", "0", "about:blank"];
  const child = spawn("firefox-esr", words, {
    env: { ...process.env, HOME: profile },
    stdio: ["ignore", "ignore", "pipe"],
  });
  let output = "";
  let firefox;
  child.stderr.on("data", (data) => {
    output += data;
  });
  try {
    await once(child, "spawn");
    const socket = new WebSocket(`${await until("Firefox listens", () => /ws:\/\/\S+/.exec(output)?.[0])}/session`);
    await once(socket, "open", { signal: AbortSignal.timeout(SOON_MS) });
    firefox = new Firefox(socket);
    await firefox.start();
    await run(firefox);
  } catch (error) {
    await firefox?.screenshot("FAILED").catch(() => undefined);
    throw error;
  } finally {
    firefox?.socket.close();
    if (child.pid && child.kill("SIGKILL")) await once(child, "exit");
    proxy.close();
    rmSync(profile, { recursive: true, force: true, maxRetries: 5 });
  }
}
