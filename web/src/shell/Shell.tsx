// The frame around all screens: navigation, the choice of project, and the banner for outdated data.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { loadViewer, logOut, projectName, projects, scope, viewer } from "../api/access";
import { asApiError } from "../api/client";
import { type CityState, city, failedLoads, follow, loadStatus, onEveryChange, pulse } from "../api/live";
import { FormDialog, FormPage } from "../forms/Dialog";
import { isPage, openForm } from "../forms/model";
import { t } from "../i18n";
import { clock, roughly } from "../i18n/format";
import { HEALTH } from "../i18n/health";
import { href, route } from "../route";
import { useStore } from "../store";
import { announce, Empty, Said, Toast } from "../ui/notices";
import { PageHeader, Tabs } from "../ui/parts";
import { Operations } from "./Operations";
import { Brand } from "./Preferences";
import { Search } from "./Search";
import { type Entry, visibleSections } from "./sections";

function useLiveData() {
  useEffect(() => {
    // The login has just loaded both.
    const stops = [follow(), ...[loadStatus, loadViewer].map((load) => onEveryChange(load, pulse, "later"))];
    return () => {
      for (const stop of stops) stop();
    };
  }, []);
}

export function Shell() {
  useLiveData();
  useStore(viewer);
  useStore(scope);
  const form = useStore(openForm);
  const [first = "", ...rest] = useStore(route);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const page = `${first}/${rest[0]}`;
  const shownPage = useRef(page);
  useLayoutEffect(() => {
    if (shownPage.current === page) return;
    shownPage.current = page;
    setMenuOpen(false);
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [page]);
  const onNavigate = () => {
    setMenuOpen(false);
    openForm.set(undefined);
  };
  const entry = visibleSections()
    .flatMap((it) => it.entries)
    .find((it) => it.screens.some((screen) => screen.route === first));
  return (
    <div class={isMenuOpen ? "shell menu-open" : "shell"}>
      <button type="button" class="skip" onClick={() => main.current?.focus()}>
        {t("Skip to the content")}
      </button>
      <TopBar isMenuOpen={isMenuOpen} onMenu={() => setMenuOpen(!isMenuOpen)} />
      <Sidebar current={entry} onNavigate={onNavigate} />
      <main ref={main} tabIndex={-1}>
        <Outdated />
        {form && isPage(form) && <FormPage key={form.title} form={form} />}
        <div class="screen-content" hidden={isPage(form)}>
          <Content entry={entry} first={first} rest={rest} />
        </div>
      </main>
      <FormDialog />
      <Toast />
    </div>
  );
}

function Content({ entry, first, rest }: { entry?: Entry; first: string; rest: string[] }) {
  const screen = entry?.screens.find((it) => it.route === first);
  if (!entry || !screen) {
    return (
      <>
        <PageHeader title={t("Not found")} />
        <Empty title={t("This page does not exist, or your roles do not allow it.")}>
          <a href={href()}>{t("Overview")}</a>
        </Empty>
      </>
    );
  }
  const tabs = entry.screens.map((it) => ({ title: t(it.title), href: href(it.route), isCurrent: it === screen }));
  return <screen.View key={first} rest={rest} siblings={<Tabs label={t(entry.title)} tabs={tabs} />} />;
}

function TopBar({ isMenuOpen, onMenu }: { isMenuOpen: boolean; onMenu(): void }) {
  const state = useStore(city);
  const unknown = { label: state?.answers ? "Not current" : "Unreachable", tone: "bad" } as const;
  const isKnown = state && !state.error && (!state.isOld || state.status.health === "unavailable");
  const health = isKnown ? HEALTH[state.status.health] : unknown;
  return (
    <header class="top">
      <button type="button" class="menu-button" aria-expanded={isMenuOpen} aria-controls="sidebar" onClick={onMenu}>
        {t("Menu")}
      </button>
      <a href={href()} class="home">
        <Brand name={state?.status.city ?? ""} />
      </a>
      {projects().length > 1 && (
        <select aria-label={t("Project")} value={scope.get()} onChange={(it) => scope.set(it.currentTarget.value)}>
          <option value="">{t("All projects")}</option>
          {projects().map(({ id }) => (
            <option key={id} value={id}>
              {projectName(id)}
            </option>
          ))}
        </select>
      )}
      <Search />
      <Operations />
      <span class="health" role="status">
        <a href={href()} class={`badge ${health.tone}`}>
          {t(health.label)}
        </a>
      </span>
    </header>
  );
}

function Sidebar({ current, onNavigate }: { current?: Entry; onNavigate(): void }) {
  const link = (entry: Entry) => (
    <li key={entry.title}>
      <a
        href={href(entry.screens[0]?.route ?? "")}
        aria-current={entry.title === current?.title ? "page" : undefined}
        onClick={onNavigate}
      >
        <svg viewBox="0 0 16 16" aria-hidden="true">
          <path d={entry.icon} />
        </svg>
        {entry.title === "Account" ? viewer.get()?.me.name : t(entry.title)}
      </a>
    </li>
  );
  return (
    <nav id="sidebar" class="sidebar" aria-label={t("Menu")}>
      {visibleSections().map(({ title, entries }) => (
        <div key={entries[0]?.title} class={entries[0]?.title === "Account" ? "account" : undefined}>
          {title && <p class="group">{t(title)}</p>}
          <ul>{entries.map(link)}</ul>
        </div>
      ))}
      <button
        type="button"
        class="small"
        onClick={() => logOut().catch((error) => announce(asApiError(error).message))}
      >
        {t("Log out")}
      </button>
    </nav>
  );
}

function OtherServers({ status }: Pick<CityState, "status">) {
  useStore(route);
  const others = status.nodes.filter((node) => node.id !== status.answered_by && node.phase !== "down");
  others.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  if (status.nodes_total === 1)
    return <p>{t("It is the city's only server. Check its power and cables. This page reconnects by itself.")}</p>;
  if (others.length === 0)
    return <p>{t("If the city has another server, open its address. Your administrator knows it.")}</p>;
  return (
    <>
      <p>
        {t("Every server has this console.")} {t("You log in again there. This page reconnects by itself.")}
      </p>
      <p class="actions">
        {others.slice(0, 5).map(({ id, name, api_address }) => (
          <a key={id} class="button" href={`https://${api_address}/${location.hash}`} target="_blank" rel="noreferrer">
            {t("Continue on {name}", { name })} <code>{api_address}</code>
          </a>
        ))}
      </p>
    </>
  );
}

/** An ordinary election is over sooner, and needs no banner. */
const ELECTION_MS = 5000;

function Outdated() {
  useStore(pulse);
  const state = useStore(city);
  const [failed] = useStore(failedLoads);
  if (!state) return null;
  const lacksQuorum = state.status.health === "unavailable" && Date.now() - state.currentAt >= ELECTION_MS;
  const isCityOld = lacksQuorum || state.isOld || !!state.error;
  if (!isCityOld && !failed) return null;
  const since = isCityOld ? state.currentAt : failed?.loadedAt;
  const error = state.error ?? failed?.error;
  const cause = state.answers
    ? lacksQuorum && t("The city has no quorum, so nothing can be changed.")
    : t("This server does not answer.");
  return (
    <div class="notice bad outdated">
      <p role="alert">
        <strong>{cause || t("This page could not be refreshed.")}</strong> {!cause && <Said text={error?.message} />}
      </p>
      {since !== undefined && (
        <p>
          {t("You see the last known state, from {time} ({age} old).", {
            time: clock(since),
            age: roughly((Date.now() - since) / 1000),
          })}
        </p>
      )}
      {!state.answers && <OtherServers status={state.status} />}
    </div>
  );
}
