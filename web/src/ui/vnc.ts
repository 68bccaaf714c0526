// noVNC on a WebSocket. It is a chunk of its own, loaded when a screen is opened.
import RFB from "@novnc/novnc";
import { socketUrl } from "../api/client";

export interface Options {
  path: string;
  label: string;
  /** `refused`: it was never open. A browser does not reveal the API's reason. */
  onState(state: "open" | "closed" | "refused"): void;
  /** The guest takes every key, so Ctrl+Alt+Shift moves the focus out of the screen. */
  onLeave(): void;
}

export interface Viewer {
  scale(isScaled: boolean): void;
  sendCtrlAltDel(): void;
  focus(): void;
  close(): void;
}

/** Only after the three keys are released: the guest must not be left with one of them down. */
function onLeavingKeys(element: HTMLElement, leave: () => void, signal: AbortSignal): void {
  let isLeaving = false;
  const down = (it: KeyboardEvent) => {
    isLeaving = it.ctrlKey && it.altKey && it.shiftKey && /^(Control|Alt|Shift)/.test(it.code);
  };
  const up = (it: KeyboardEvent) => {
    if (isLeaving && !it.ctrlKey && !it.altKey && !it.shiftKey) leave();
  };
  element.addEventListener("keydown", down, { capture: true, signal });
  element.addEventListener("keyup", up, { capture: true, signal });
}

export function attach(element: HTMLElement, options: Options): Viewer {
  const rfb = new RFB(element, socketUrl(options.path));
  rfb.background = "transparent";
  const canvas = element.querySelector("canvas");
  canvas?.setAttribute("role", "application");
  canvas?.setAttribute("aria-label", options.label);
  canvas?.setAttribute("tabindex", "0");
  const listeners = new AbortController();
  const { signal } = listeners;
  const focus = () => rfb.focus({ preventScroll: true });
  let state: "connecting" | "open" | "closed" | "refused" = "connecting";
  const opened = () => {
    state = "open";
    options.onState(state);
    focus();
  };
  const closed = () => {
    state = state === "open" ? "closed" : "refused";
    options.onState(state);
  };
  rfb.addEventListener("connect", opened, { signal });
  rfb.addEventListener("disconnect", closed, { signal });
  onLeavingKeys(element, options.onLeave, signal);
  return {
    scale: (isScaled) => {
      rfb.scaleViewport = isScaled;
    },
    sendCtrlAltDel: () => rfb.sendCtrlAltDel(),
    focus,
    close: () => {
      listeners.abort();
      // noVNC reports an error for a connection that has ended already, and for one that is still opening.
      if (state === "open") rfb.disconnect();
      if (state === "connecting") rfb.addEventListener("connect", () => rfb.disconnect());
      canvas?.parentElement?.style.setProperty("display", "none");
    },
  };
}
