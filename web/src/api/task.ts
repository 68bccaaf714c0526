// Tasks with a terminal, in an application's sandbox: a shell, or a script that transfers bytes.
import { t } from "../i18n";
import { ByteReader, interrupted } from "./bytes";
import { get, send, sleep, socketUrl } from "./client";
import type { Api, App } from "./types";

const WAIT_MS = 120_000;
const SEND_BYTES = 16 << 10;
const BUFFERED_BYTES_MAX = 1 << 20;
const READY = "scp-pipe-ready";

export const isActive = (task: Api["AppTask"]) => ["pending", "running"].includes(task.phase);

async function awaitTask<T>(app: App, number: number, check: (task: Api["AppTask"]) => Promise<T | false>) {
  for (let pause = 200, end = Date.now() + WAIT_MS; Date.now() < end; pause = Math.min(pause * 1.3, 3000)) {
    await sleep(pause);
    const task = (await get<App>(`/v1/apps/${app.id}`)).tasks.find((it) => it.number === number);
    const found = task && (await check(task));
    if (found) return found;
  }
  await send("DELETE", `/v1/apps/${app.id}/tasks/${number}`);
  throw new Error(t("The task did not respond, and is cancelled. Check the application's status and data policy."));
}

const connect = (path: string) =>
  new Promise<WebSocket | false>((resolve) => {
    const socket = new WebSocket(socketUrl(path));
    socket.binaryType = "arraybuffer";
    socket.onopen = () => resolve(socket);
    socket.onclose = () => resolve(false);
  });

/** The caller must set `onmessage` before it awaits anything else. Closing the socket ends the task. */
export async function openTerminal(app: App, command: string, service?: string) {
  const request = { command, terminal: true, service } satisfies Api["AppTaskCreate"];
  const { number } = await send<Api["AppTask"]>("POST", `/v1/apps/${app.id}/tasks`, request);
  // The connection is refused until the server has prepared the sandbox.
  const socket = await awaitTask(app, number, async (task) => {
    if (!isActive(task)) throw task.message ? new Error(task.message) : interrupted();
    return task.epoch != null && connect(`/v1/apps/${app.id}/tasks/${number}/terminal`);
  });
  return { socket, number };
}

function readerOf(socket: WebSocket): ByteReader {
  const stream = new ReadableStream<Uint8Array>({
    start(controller) {
      socket.onmessage = (event) => controller.enqueue(new Uint8Array(event.data));
      socket.onclose = () => controller.close();
    },
    cancel() {
      socket.onclose = null;
      socket.close();
    },
  });
  return new ByteReader(stream.getReader());
}

/** Starts a script on a raw terminal. */
export async function openPipe(app: App, script: string) {
  const end = `scp-pipe-end-${crypto.randomUUID()}`;
  // Unread input holds the output up, so a failed script discards input until its messages are passed on.
  const command = `stty raw -echo || exit; printf ${READY}; (${script}) 2>/tmp/errors; status=$?
    printf ${end}; tail -n 10 /tmp/errors; printf ${end}
    [ $status = 0 ] || { exec 3<&0; cat <&3 >/dev/null & sleep 1; }; exit $status`;
  const { socket, number } = await openTerminal(app, command);
  const reader = readerOf(socket);
  const succeed = async (errors: string) => {
    const task = await awaitTask(app, number, async (it) => !isActive(it) && it);
    if (task.phase !== "succeeded") throw new Error(errors.trim() || task.message || interrupted().message);
  };
  await reader.until(READY).catch(async (error) => {
    await succeed("");
    throw error;
  });
  const isOpen = () => socket.readyState === WebSocket.OPEN;
  return {
    reader,
    isOpen,
    async write(data: Blob, onShare?: (share: number) => void) {
      for (let at = 0; at < data.size && isOpen(); at += BUFFERED_BYTES_MAX) {
        const block = await data.slice(at, at + BUFFERED_BYTES_MAX).arrayBuffer();
        while (isOpen() && socket.bufferedAmount > BUFFERED_BYTES_MAX) await sleep(20);
        for (let sent = 0; sent < block.byteLength && isOpen(); sent += SEND_BYTES)
          socket.send(block.slice(sent, sent + SEND_BYTES));
        reader.activeAt = Date.now();
        onShare?.((at + block.byteLength) / data.size);
      }
    },
    /** Returns the output when the task has succeeded, and so has synced its files. */
    async finish(): Promise<Blob> {
      const output = await reader.until(end);
      await succeed(await (await reader.until(end)).text());
      return output;
    },
  };
}
