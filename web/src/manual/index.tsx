// The manual's screen. Its text is loaded on demand.
import type { Screen } from "../ui/kind";
import { lazy } from "../ui/lazy";

export const Manual = lazy(async () => (await import("./Manual")).Manual);
export const manual: Screen = { route: "manual", title: "Manual", View: (props) => <Manual rest={props.rest} /> };
