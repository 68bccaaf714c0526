// The manual, at `#/manual/PATH/ANCHOR`. It needs no login and no quorum.
import { pages, type Section } from "scp:manual";
import { useEffect, useState } from "preact/hooks";
import { isEnglish, t } from "../i18n";
import { href, manualHref } from "../route";
import { Empty } from "../ui/notices";
import { PageHeader } from "../ui/parts";
import { findSections } from "./find";

const CONTENTS = "operating/README";

export function Manual({ rest }: { rest: string[] }) {
  const address = rest.join("/") || CONTENTS;
  const [path, anchor] = pages.has(address) ? [address] : [rest.slice(0, -1).join("/"), rest.at(-1)];
  const sections = pages.get(path);
  const [query, setQuery] = useState("");
  const title = path === CONTENTS ? t("Manual") : (sections?.[0]?.title ?? t("Not found"));
  return (
    <>
      <PageHeader
        title={title}
        parent={path === CONTENTS ? undefined : { title: t("Manual"), route: "manual" }}
        about={!isEnglish() && t("The manual is in English.")}
      >
        <input
          type="search"
          class="search"
          aria-label={t("Search the manual")}
          placeholder={t("Search the manual")}
          value={query}
          onInput={(it) => setQuery(it.currentTarget.value)}
        />
      </PageHeader>
      {query.trim() ? (
        <Results query={query} onOpen={() => setQuery("")} />
      ) : sections ? (
        <Page key={path} path={path} anchor={anchor} sections={sections} />
      ) : (
        <Empty title={t("Not found")}>
          <a href={href("manual")}>{t("Manual")}</a>
        </Empty>
      )}
    </>
  );
}

function Results({ query, onOpen }: { query: string; onOpen(): void }) {
  const found = findSections(query, 30);
  if (found.length === 0)
    return (
      <p class="card muted" role="status">
        {t("Nothing matches.")}
      </p>
    );
  return (
    <ol class="stack manual-results" lang="en">
      {found.map((it) => (
        <li key={it.href} class="card">
          <a href={it.href} onClick={onOpen}>
            {it.page === it.title ? it.title : `${it.page} › ${it.title}`}
          </a>
          <p class="muted">{it.excerpt}</p>
        </li>
      ))}
    </ol>
  );
}

function Page({ path, anchor, sections }: { path: string; anchor?: string; sections: Section[] }) {
  useEffect(() => {
    const heading = document.getElementById(`manual-${anchor}`);
    heading?.focus({ preventScroll: true });
    if (heading) heading.scrollIntoView();
    else scrollTo(0, 0);
  }, [anchor]);
  const chapters = sections.filter((it) => it.depth === 2);
  return (
    <div class="manual">
      <article lang="en">
        {sections.map((it, at) => {
          const Heading = it.depth > 2 ? "h3" : "h2";
          return (
            <div key={it.anchor}>
              {at > 0 && (
                <Heading id={`manual-${it.anchor}`} tabIndex={-1}>
                  {it.title}
                </Heading>
              )}
              <div dangerouslySetInnerHTML={{ __html: it.html }} />
            </div>
          );
        })}
      </article>
      {chapters.length > 1 && (
        <nav aria-label={t("On this page")}>
          <p class="caption">{t("On this page")}</p>
          {chapters.map((it) => (
            <a key={it.anchor} lang="en" href={manualHref(`${path}/${it.anchor}`)}>
              {it.title}
            </a>
          ))}
        </nav>
      )}
    </div>
  );
}
