// A development server: `node dev.mjs https://localhost:PORT`, with the console's URL that `cargo xtask demo --keep` prints.
// It bundles the console for each page load, serves it on the loopback with the node's own content security policy, and
// forwards everything else to the node.
import { once } from "node:events";
import { mkdtempDisposableSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { extname, join } from "node:path";
import { gzipSync } from "node:zlib";
import { bundle } from "./build.mjs";

let node;
let bundling;
let directory;
const TYPES = { ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml", ".png": "image/png" };

function forward(incoming) {
  const headers = { ...incoming.headers, host: node.host, ...(incoming.headers.origin && { origin: node.origin }) };
  // A demo city's CA is in no trust store.
  return request(new URL(incoming.url, node), { method: incoming.method, headers, rejectUnauthorized: false });
}

async function page(incoming, outgoing) {
  if (bundling !== "once") await bundle(directory);
  const original = await new Promise((resolve, reject) =>
    forward(incoming).on("response", resolve).on("error", reject).end(),
  );
  const policy = original.resume().headers["content-security-policy"] ?? "";
  const html = await readFile(join(directory, "index.html"), "utf8");
  outgoing.writeHead(200, { "content-type": "text/html", "content-security-policy": policy });
  outgoing.end(html.replaceAll("{{nonce}}", /'nonce-(.*?)'/.exec(policy)?.[1] ?? ""));
}

async function serve(incoming, outgoing) {
  if (incoming.url.split("?")[0] === "/") return page(incoming, outgoing);
  if (/^\/assets\/[\w.-]+$/.test(incoming.url)) {
    const body = await readFile(join(directory, incoming.url));
    const headers = { "content-type": TYPES[extname(incoming.url)], "content-encoding": "gzip" };
    return outgoing.writeHead(200, headers).end(gzipSync(body));
  }
  const call = forward(incoming).on("error", () => outgoing.destroy());
  call.on("response", (response) => response.pipe(outgoing.writeHead(response.statusCode, response.headers)));
  outgoing.on("close", () => call.destroy());
  incoming.pipe(call);
}

function upgrade(incoming, client) {
  const call = forward(incoming)
    .on("error", () => client.destroy())
    .on("response", () => client.destroy());
  call.on("upgrade", (response, socket, head) => {
    const headers = Object.entries(response.headers).map(([name, value]) => `${name}: ${value}\r\n`);
    client.write(`HTTP/1.1 101 Switching Protocols\r\n${headers.join("")}\r\n`);
    client.write(head);
    socket.on("error", () => client.destroy()).pipe(client);
    client.on("error", () => socket.destroy()).pipe(socket);
  });
  call.end();
}

/** Returns the server's URL. `when` is "once" or "each load". */
export async function develop(url, when) {
  [node, bundling] = [new URL(url), when];
  const temporary = mkdtempDisposableSync(join(tmpdir(), "scp-console-"));
  directory = temporary.path;
  process.on("exit", () => temporary.remove());
  await bundle(directory);
  const server = createServer((incoming, outgoing) =>
    serve(incoming, outgoing).catch((error) => outgoing.writeHead(500).end(String(error))),
  );
  await once(server.on("upgrade", upgrade).listen(0, "127.0.0.1"), "listening");
  return `http://localhost:${server.address().port}/`;
}

if (import.meta.main) console.log(await develop(process.argv[2], "each load"));
