// Confirms that an administrator has the city's recovery code, or creates a new one.
import { viewer } from "../api/access";
import { getConfirmed, send } from "../api/client";
import { useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { action, thenShow } from "../forms/model";
import { t } from "../i18n";
import { Loaded, Secret } from "../ui/notices";
import { generateCode, parseCode, type RecoveryCode } from "./recovery-code";

/** In a user's metadata: the public key of the code that this user has typed. */
export const CONFIRMED = "confirmed-recovery-key";
const MANUAL = "operating/encryption/the-recovery-code";

const latestKey = (it: Api["Encryption"]) => it.pending_recovery_key ?? it.recovery_key;
const codeField = () => ({ label: t("The city's recovery code"), autocomplete: "off" });
const record = (key: string) =>
  send("PATCH", `/v1/annotations/user/${viewer.get()?.me.user}`, { metadata: { [CONFIRMED]: key } });

function unsupported(): never {
  throw new Error(t("This browser cannot compute recovery codes. Use a current version."));
}

async function typedKey(typed: string): Promise<string> {
  const code = await parseCode(typed).catch(unsupported);
  if (!code) throw new Error(t("The code has a typing mistake."));
  return code.key;
}

export const confirmCode = () =>
  action(t("Confirm the code"), () => ({
    title: t("Confirm the code"),
    intro: t("Type the code from your paper copy. It is checked in this browser, and is not sent."),
    manual: MANUAL,
    fields: { code: codeField() },
    command: () => ["encryption", "check-code"],
    async run({ code }) {
      const key = await typedKey(code);
      if (key !== latestKey(await getConfirmed("/v1/encryption")))
        throw new Error(t("This is a different recovery code."));
      await record(key);
    },
  }));

function NewCode({ code, isReplacement }: { code: Promise<RecoveryCode>; isReplacement: boolean }) {
  return (
    <div class="stack">
      <p>
        {t(
          "Write the code on paper, store it away from the servers, and type it below. Older backups still need the old code.",
        )}
      </p>
      {isReplacement && (
        <p>
          {t(
            "Backups continue with a new key and password, and the next run sends everything again. The old code still opens existing data, and new data gets new keys.",
          )}
        </p>
      )}
      <Loaded from={useLoad("code", () => code, "once")}>
        {(it) => <Secret label={t("New code")} value={it.text} />}
      </Loaded>
    </div>
  );
}

export const createCode = (encryption: Api["Encryption"]) =>
  action(t("Create a new code"), () => {
    const created = generateCode().catch(unsupported);
    const replaces = latestKey(encryption);
    return {
      title: t("Create a new code"),
      intro: <NewCode code={created} isReplacement={encryption.enabled} />,
      manual: MANUAL,
      fields: { code: codeField() },
      command: () => ["encryption", replaces ? "replace-code" : "enable"],
      async run({ code }) {
        const key = await typedKey(code);
        if (key !== (await created).key) throw new Error(t("This is a different recovery code."));
        // A repeat after a failure of the second request finds the key set.
        if (key !== latestKey(await getConfirmed("/v1/encryption")))
          await send("PUT", "/v1/encryption/recovery-key", {
            recovery_key: key,
            replaces,
          } satisfies Api["RecoveryKeySet"]);
        await record(key);
        return thenShow(
          t("The new code applies as soon as enough servers are up. The checklist then shows it as done."),
        );
      },
    };
  });
