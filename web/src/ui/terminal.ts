// xterm.js on a WebSocket. It is a chunk of its own, loaded when a console is opened.
import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { socketUrl } from "../api/client";

export interface Options {
  /** Or a function that opens the connection for a terminal of this size. */
  path: string | ((rows: number, columns: number) => Promise<WebSocket>);
  screenReaderMode: boolean;
  label: string;
  onState(state: "open" | "closed"): void;
  /** The terminal takes Tab, so Ctrl+] moves the focus out of it. */
  onLeave(): void;
}

/**
 * The content security policy admits xterm.js's style elements only with the page's nonce. It creates all of them in `open`,
 * and that of the scroll bar with the real document, whatever its option `documentOverride` says.
 */
function openWithNonce(terminal: Terminal, parent: HTMLElement): void {
  const { createElement } = document;
  document.createElement = (tag: string) => {
    const element = createElement.call(document, tag);
    if (tag === "style") element.nonce = document.querySelector<HTMLElement>("meta[name=style-nonce]")?.nonce;
    return element;
  };

  try {
    terminal.open(parent);
  } finally {
    document.createElement = createElement;
  }
}

/** Returns the function that disconnects it. */
function connect(terminal: Terminal, { path, onState }: Options): () => void {
  let isDetached = false;
  const relay = (socket: WebSocket) => {
    const onOpen = () => {
      onState("open");
      terminal.focus();
    };
    if (isDetached) return socket;
    socket.binaryType = "arraybuffer";
    socket.onopen = onOpen;
    if (socket.readyState === WebSocket.OPEN) onOpen();
    socket.onclose = () => isDetached || onState("closed");
    socket.onmessage = (event) => terminal.write(new Uint8Array(event.data));
    terminal.onData((text) => socket.readyState === WebSocket.OPEN && socket.send(new TextEncoder().encode(text)));
    return socket;
  };
  const opening =
    typeof path === "string" ? Promise.resolve(new WebSocket(socketUrl(path))) : path(terminal.rows, terminal.cols);
  const relayed = opening.then(relay, () => void onState("closed"));
  return () => {
    isDetached = true;
    relayed.then((socket) => socket?.close());
  };
}

/** Returns the function that closes it. */
export function attach(element: HTMLElement, options: Options): () => void {
  Terminal.strings.promptLabel = options.label;
  const terminal = new Terminal({
    screenReaderMode: options.screenReaderMode,
    fontFamily: getComputedStyle(element).fontFamily,
    fontSize: 14,
    theme: {
      background: "#0c1113",
      foreground: "#dde5e7",
      scrollbarSliderBackground: "#8fa1a7",
      scrollbarSliderHoverBackground: "#dde5e7",
      scrollbarSliderActiveBackground: "#dde5e7",
    },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  openWithNonce(terminal, element);
  const resizing = new ResizeObserver(() => fit.fit());
  resizing.observe(element);
  terminal.attachCustomKeyEventHandler((event) => {
    const leaves = (event.ctrlKey && event.key === "]") || (event.shiftKey && event.key === "Tab");
    if (leaves && event.type === "keydown") {
      event.preventDefault();
      options.onLeave();
    }
    return !leaves;
  });
  fit.fit();
  const disconnect = connect(terminal, options);
  return () => {
    disconnect();
    resizing.disconnect();
    // xterm.js has timers pending that fail on a disposed terminal.
    setTimeout(() => terminal.dispose(), 1000);
    element.replaceChildren();
  };
}
