// Who is logged in, and what to offer them. The API decides; api/tests/api/permissions.txt is the table behind this.
import { preference, store } from "../store";
import { get, send, session } from "./client";
import { scan } from "./hooks";
import { loadStatus } from "./live";
import type { Api, Named } from "./types";

export const viewer = store<{ me: Api["Whoami"]; projects: Api["Project"][] } | undefined>(undefined);
const chosenProject = preference("project");
/** Lets a new page skip a request that could only fail: scripts cannot see the cookie. */
const sessionExpiry = preference("session-expiry");

export async function loadViewer(): Promise<void> {
  const me = await get<Api["Whoami"]>("/v1/whoami");
  // The city can begin to require a second factor during a session, and then refuses all else.
  if (me.needs_second_factor) return enrolling.set(me.user ?? undefined);
  const projects = await scan<Api["Project"]>("/v1/projects", Number.POSITIVE_INFINITY, () => true);
  const next = { me, projects: projects.sort((a, b) => a.name.localeCompare(b.name)) };
  if (JSON.stringify(next) !== JSON.stringify(viewer.get())) viewer.set(next);
}

/** The id of the user, while the city requires a second factor that the login lacks. */
export const enrolling = store<string | undefined>(undefined);

async function enter(opened: Api["Session"]): Promise<void> {
  sessionExpiry.set(opened.expires_at);
  isLogoutPending.set(false);
  const me = await get<Api["Whoami"]>("/v1/whoami");
  enrolling.set(me.needs_second_factor ? (me.user ?? undefined) : undefined);
  if (!enrolling.get()) await Promise.all([loadStatus(), loadViewer()]);
  session.set(opened);
}

export async function logIn(login: Api["SessionCreate"]): Promise<void> {
  await enter(await send("POST", "/v1/session", login));
}

export async function resumeSession(): Promise<void> {
  // An OpenID login returns with this query.
  if (location.search === "?logged-in") history.replaceState(null, "", `/${location.hash}`);
  else if (!(Date.parse(sessionExpiry.get()) > Date.now())) return;
  await enter(await get("/v1/session"));
}

/** Without a quorum only this server knows of the last logout. */
export const isLogoutPending = store(false);

export async function logOut(): Promise<void> {
  isLogoutPending.set((await send<Api["LogoutPending"] | undefined>("DELETE", "/v1/session")) !== undefined);
  session.set(undefined);
}

session.subscribe(() => {
  if (!session.get()) sessionExpiry.set("");
});

export const projects = () => viewer.get()?.projects ?? [];

/** The id of the project that lists are limited to; empty for all. */
export const scope = {
  ...chosenProject,
  get: () => (projects().some((project) => project.id === chosenProject.get()) ? chosenProject.get() : ""),
};

/** As `--project` takes it: with the department only where the name alone is ambiguous. */
export function projectName(id: string): string {
  const project = projects().find((it) => it.id === id);
  if (!project) return id;
  const isAmbiguous = projects().some((it) => it.name === project.name && it.id !== id);
  return isAmbiguous ? `${project.department.name}/${project.name}` : project.name;
}

/** How a page names a project that an object refers to, which may be deleted or hidden. */
export function projectLabel(project: Api["Reference"] | null | undefined): string {
  if (!project) return "";
  return projects().some((it) => it.id === project.id) ? projectName(project.id) : project.name;
}

const hasCityRole = (...roles: Api["CityRole"][]) =>
  viewer.get()?.me.city_roles.some((role) => role === "admin" || roles.includes(role)) ?? false;

function hasProjectRole(project: string | undefined, ...roles: Api["ProjectRole"][]): boolean {
  const grants = viewer.get()?.me.grants ?? [];
  const applies = (grant: Api["Grant"]) => project === undefined || grant.project === project;
  return hasCityRole() || grants.some((grant) => applies(grant) && roles.includes(grant.role));
}

/** Without a project: in any project. */
export const may = {
  administer: () => hasCityRole(),
  operate: () => hasCityRole("operator"),
  audit: () => hasCityRole("auditor"),
  seeServers: () => hasCityRole("operator", "auditor"),
  seeWorkloads: (project?: string) => hasProjectRole(project, "reader", "member", "manager"),
  seeRecords: () => hasCityRole("auditor") || may.seeWorkloads(),
  write: (project?: string) => hasProjectRole(project, "member", "manager"),
  manage: (project?: string) => hasProjectRole(project, "manager"),
  change: (item: Named) => may.write(item.project?.id ?? ""),
};
