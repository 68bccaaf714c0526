// Screens for the city's administration, whose code is loaded on demand.
import type { Screen } from "../ui/kind";
import { lazy } from "../ui/lazy";

export const citySettings: Screen = {
  route: "settings",
  title: "Settings",
  View: lazy(async () => (await import("./settings")).Settings),
};
export const departments: Screen = {
  route: "departments",
  title: "Departments",
  View: lazy(async () => (await import("./departments")).Departments),
};
export const approvals: Screen = {
  route: "approvals",
  title: "Approvals",
  View: lazy(async () => (await import("./approvals")).Approvals),
};
export const privacy: Screen = {
  route: "privacy",
  title: "Data protection",
  View: lazy(async () => (await import("./privacy")).Privacy),
};
