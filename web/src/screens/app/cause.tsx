// The sentence that names why an application is slow or fails.
import type { ComponentChildren } from "preact";
import { useGet } from "../../api/hooks";
import type { Api, App } from "../../api/types";
import { t } from "../../i18n";
import { href } from "../../route";
import { Said } from "../../ui/notices";

export function Cause({ of, children }: { of?: Api["LikelyCause"] | null; children?: ComponentChildren }) {
  if (!of) return null;
  return (
    <div class="notice warn cause">
      <p>
        <strong>{t("Likely cause")}</strong>: <Said text={of.message} />
      </p>
      {of.remedy && (
        <p>
          <Said text={of.remedy} />
        </p>
      )}
      {children}
    </div>
  );
}

/** The memory kills and exhausted connections of the chosen range. */
export const LimitsReached = ({ of }: { of: { limits_reached: string[] }[] }) => (
  <>
    {of
      .flatMap((owner) => owner.limits_reached)
      .map((sentence) => (
        <p key={sentence} class="hint">
          <Said text={sentence} />.
        </p>
      ))}
  </>
);

export function CauseInSummary({ item: app }: { item: App }) {
  const { data } = useGet<Api["AppDiagnosis"]>(`/v1/apps/${app.id}/diagnosis`);
  return (
    <Cause of={data?.cause}>
      <p>
        <a href={href("apps", app.id, "activity")}>{t("See the evidence")}</a>
      </p>
    </Cause>
  );
}
