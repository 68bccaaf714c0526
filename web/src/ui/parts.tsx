// Small building blocks of all screens.
import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef } from "preact/hooks";
import { may } from "../api/access";
import { session } from "../api/client";
import type { Reference } from "../api/types";
import { t } from "../i18n";
import { dateTime, number, relative } from "../i18n/format";
import { phase } from "../i18n/words";
import { href, manualHref, route } from "../route";
import { helpFor } from "../shell/help";

export function Phase({ of }: { of: string }) {
  const { text, tone } = phase(of);
  return <span class={`badge ${tone}`}>{text}</span>;
}

export const Ago = ({ time }: { time?: string | null }) =>
  time ? (
    <time dateTime={time} title={dateTime(time)}>
      {relative(time)}
    </time>
  ) : (
    <Nothing />
  );

export const Time = ({ time }: { time: string }) => <time dateTime={time}>{dateTime(time)}</time>;

/** The API lists servers by id. */
export const byServer = <T extends { node: Reference }>(rows: T[]) =>
  [...rows].sort((a, b) => a.node.name.localeCompare(b.node.name, "en", { numeric: true }));

export const Nothing = () => <span class="muted nothing">–</span>;

/** An SVG path in a box of 16 by 16. */
export const Icon = ({ path }: { path: string }) => (
  <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
    <path d={path} />
  </svg>
);

export function Link({ to, item }: { to: string; item?: Reference | null }) {
  if (!item) return <Nothing />;
  const isOpen = to === "servers" ? may.seeServers() : ["projects", "users"].includes(to) || may.seeWorkloads();
  return isOpen ? <a href={href(to, item.id)}>{item.name}</a> : <span>{item.name}</span>;
}

export function Links({ to, items }: { to: string; items?: Reference[] }) {
  if (!items?.length) return <Nothing />;
  return (
    <span class="inline-list">
      {items.map((item) => (
        <Link key={item.id} to={to} item={item} />
      ))}
    </span>
  );
}

export function Codes({ of }: { of: (string | null | undefined)[] | undefined }) {
  const given = of?.filter(Boolean) ?? [];
  if (given.length === 0) return <Nothing />;
  return (
    <span class="inline-list">
      {given.map((text) => (
        <code key={text}>{text}</code>
      ))}
    </span>
  );
}

/** Only http and https become links, whatever the text is. */
export function WebLink({ url }: { url?: string | null }) {
  if (!url || !/^https?:\/\//.test(url)) return <Codes of={[url]} />;
  return (
    <a href={url} target="_blank" rel="noreferrer">
      {url.replace(/^https:\/\/|\/$/g, "")}
    </a>
  );
}

/** Opens a new tab, so that an open form keeps its values. */
export const ManualLink = ({ page }: { page: string }) => (
  <a class="manual-link" href={manualHref(page)} target="scp-manual">
    <Icon path="M8 1.5a6.5 6.5 0 100 13 6.5 6.5 0 000-13zM6.2 6.3C6.2 4 9.8 4 9.8 6.3 9.8 7.7 8 7.6 8 9M8 11.2v.1" />
    {t("Manual")}
  </a>
);

interface HeaderProps {
  title: string;
  about?: ComponentChildren;
  badge?: ComponentChildren;
  parent?: { title: string; route: string };
  children?: ComponentChildren;
}

export function PageHeader({ title, about, badge, parent, children }: HeaderProps) {
  useEffect(() => {
    document.title = `${title} · Storm Cloud Platform`;
  }, [title]);
  return (
    <div class="page-header">
      <div>
        {parent && (
          <a class="parent" href={href(parent.route)}>
            {parent.title}
          </a>
        )}
        <div class="title">
          <h1>{title}</h1>
          {badge}
          {route.get()[0] !== "manual" && (
            <ManualLink page={session.get() ? helpFor(route.get()) : "operating/logins"} />
          )}
        </div>
        {about && <p class="muted">{about}</p>}
      </div>
      {children}
    </div>
  );
}

export function Section({
  title,
  aside,
  children,
}: {
  title: string;
  aside?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <section>
      <div class="section-header">
        <h2>{title}</h2>
        {aside}
      </div>
      {children}
    </section>
  );
}

export type Fact = [label: string, value: ComponentChildren] | false;

export function Facts({ of }: { of: Fact[] }) {
  return (
    <dl class="facts card">
      {of.map(
        (fact) =>
          fact && (
            <div key={fact[0]}>
              <dt>{fact[0]}</dt>
              <dd>{fact[1] ?? <Nothing />}</dd>
            </div>
          ),
      )}
    </dl>
  );
}

/** Quotas this large mean no limit. */
export const UNLIMITED = 2 ** 40;

interface MeterProps {
  label: string;
  used: number;
  total: number;
  format?(value: number): string;
  /** Without it, only a nearly full meter warns. */
  tone?: "warn";
}

export function Meter({ label, used, total, format = number, tone }: MeterProps) {
  const share = total > 0 ? Math.min(used / total, 1) : 0;
  return (
    <div class="meter">
      <span>{label}</span>
      <span class="muted">
        {t("{used} of {total}", { used: format(used), total: total >= UNLIMITED ? "∞" : format(total) })}
      </span>
      <div class="track" aria-hidden="true">
        <div class={tone || share > 0.9 ? "fill full" : "fill"} style={{ width: `${share * 100}%` }} />
      </div>
    </div>
  );
}

/** On a phone the tabs scroll. */
const reveal = (tab: HTMLElement | null) => tab?.parentElement?.scrollTo(tab.offsetLeft - innerWidth / 3, 0);

interface TabLink {
  title: string;
  href: string;
  isCurrent: boolean;
  /** The titles of the tabs below it. */
  contents?: string;
}

export function Tabs({ label, tabs, look }: { label: string; tabs: TabLink[]; look?: "lower" }) {
  const bar = useRef<HTMLElement>(null);
  useEffect(() => {
    let width = innerWidth;
    // A phone's address bar changes the height while the user scrolls.
    const onResize = () => {
      if (innerWidth !== width) reveal(bar.current?.querySelector("[aria-current]") ?? null);
      width = innerWidth;
    };
    addEventListener("resize", onResize);
    return () => removeEventListener("resize", onResize);
  }, []);
  if (tabs.length < 2) return null;
  return (
    <nav ref={bar} class={look ? `tabs ${look}` : "tabs"} aria-label={label}>
      {tabs.map((tab) => (
        <a
          key={tab.href}
          href={tab.href}
          title={tab.contents}
          ref={tab.isCurrent ? reveal : undefined}
          aria-current={tab.isCurrent ? "page" : undefined}
        >
          {tab.title}
        </a>
      ))}
    </nav>
  );
}

/** A labelled control outside a dialog. */
export function Labelled({ label, children }: { label: string; children(id: string): ComponentChildren }) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children(id)}
    </div>
  );
}
