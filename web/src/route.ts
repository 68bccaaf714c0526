// Hash routes: `#/vms/ID/console` is ["vms", ID, "console"].
import { store } from "./store";

const read = () => location.hash.split("/").slice(1).filter(Boolean).map(decode);

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

export const route = store(read());
addEventListener("hashchange", () => route.set(read()));

export const href = (...segments: string[]) => `#/${segments.map(encodeURIComponent).join("/")}`;

export function go(...segments: string[]): void {
  location.hash = href(...segments);
  route.set(segments);
}

/** `page` is a path below docs/ without `.md`, and optionally an anchor: `operating/backups/restore`. */
export const manualHref = (page: string) => href("manual", ...page.split(/[/#]/));
