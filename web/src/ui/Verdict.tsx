// The verdict of a service: whether its clients are served, whatever its own phase says.
import { city } from "../api/live";
import { phase } from "../i18n/words";
import { useStore } from "../store";
import { Said } from "./notices";
import { Phase } from "./parts";

/** A service that is starting has a phase that says so. */
const problemOf = (id: string) =>
  city.get()?.status.services?.problems.find((it) => it.id === id && it.state !== "starting");

/** An object's phase, unless that looks good although its clients are not served. */
export const shownPhase = (id: string, own: string) => (phase(own).tone === "good" && problemOf(id)?.state) || own;

export function ServicePhase({ id, of }: { id: string; of: string }) {
  useStore(city);
  return <Phase of={shownPhase(id, of)} />;
}

export function Verdict({ id }: { id: string }) {
  useStore(city);
  const problem = problemOf(id);
  if (!problem) return null;
  return (
    <div class={`notice ${["down", "degraded"].includes(problem.state) ? "bad" : "warn"}`} role="status">
      <p>
        <strong>{phase(problem.state).text}</strong>: <Said text={problem.reason} />
      </p>
      <p>
        <Said text={problem.remedy} />
      </p>
    </div>
  );
}
