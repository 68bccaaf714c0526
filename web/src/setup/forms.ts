// The three forms of the browser setup: their fields and their requests.
import { advanced, checkboxField, type Field, nameField, type Values } from "../forms/model";
import { t } from "../i18n";
import { fromLocalInput, mib } from "../i18n/format";
import { addressOf, loginFields, placeFields, urlOf } from "../screens/backup/target-forms";
import type { Offer } from "./api";

export interface SetupForm {
  title: string;
  intro: string;
  fields: Record<string, Field>;
  action(values: Values): unknown;
}

const names = ({ node_name, zone }: Values) => ({ node_name: node_name?.trim(), zone: zone?.trim() || null });
const password = (label: string): Field => ({ label, type: "password", autocomplete: "new-password" });

const create = (): SetupForm => ({
  title: t("Create a city"),
  intro: t(
    "Write the recovery code on paper, and store it away from the servers. A lost city cannot be restored without it.",
  ),
  fields: {
    recovery_code: { label: t("Type the recovery code from your paper") },
    city: { ...nameField(), label: t("City") },
    country: { label: t("Country"), hint: t("Two letters, such as PT.") },
    admin_password: password(t("Password of the user admin")),
    repeated: password(t("Repeat the password")),
  },
  action({ city, country, admin_password, repeated, recovery_code, ...rest }) {
    if (admin_password !== repeated) throw new Error(t("The passwords differ."));
    const place = { city: city?.trim(), country: country?.trim().toUpperCase() };
    return { create: { city: { ...place, admin_password, ...names(rest) }, recovery_code } };
  },
});

const join = (): SetupForm => ({
  title: t("Join a city"),
  intro: t("In the city's console, choose Servers, then Add a server. Paste the whole command here."),
  fields: { command: { label: t("Join command"), type: "lines" } },
  action({ command = "", ...rest }) {
    const [, address, token] = /.*(?:^|\s)(\S+)\s+(SCP(?:-\s*\w+)+)/is.exec(command.replace(/['"`\\]/g, "")) ?? [];
    if (!token) throw new Error(join().intro);
    return { join: { address, token, ...names(rest) } };
  },
});

function restore(): SetupForm {
  const place = placeFields();
  const moment = (label: string) =>
    advanced({ label, type: "datetime-local", optional: true, hint: t("Empty: the last moment that was saved.") });
  return {
    title: t("Restore a city"),
    intro: t("If all servers of a city are lost, this restores it from its backup target."),
    fields: {
      ...place,
      // A server without a city has no treaty.
      kind: { ...place.kind, choices: place.kind.choices?.filter((it) => it.value !== "partner") },
      ...loginFields(),
      recovery_code: { label: t("The city's recovery code") },
      rehearsal: checkboxField(
        t("Rehearsal: the original city still runs"),
        t("The copy writes no backups, but its services run. Keep it off the original's networks."),
      ),
      to: moment(t("Moment, in your time zone")),
      latest_databases: checkboxField(
        t("Restore the databases' latest rows"),
        t("They may lack their files. Otherwise databases return to the last backup of their application's files."),
      ),
      as_of: { ...moment(t("After a break-in: ignore what was stored after")), when: (it) => it.kind === "s3" },
      line: advanced({
        label: t("If several cities have used the target: the id of the one to restore"),
        optional: true,
      }),
    },
    action: (it) => ({
      restore: {
        address: addressOf(urlOf(it as Parameters<typeof urlOf>[0]), it as Parameters<typeof addressOf>[1]),
        recovery_code: it.recovery_code,
        is_rehearsal: !!it.rehearsal,
        line: it.line || null,
        to: fromLocalInput(it.to ?? "") || null,
        as_of: fromLocalInput(it.as_of ?? "") || null,
        latest_databases: !!it.latest_databases,
        ...names(it),
      },
    }),
  };
}

export const FORMS = { create, join, restore };

/** The fields of every form. A disk's key is its path. */
export const serverFields = ({ node_name, disks }: Offer): Record<string, Field> => ({
  node_name: { ...nameField(node_name ?? ""), label: t("Name of this server") },
  zone: advanced({ label: t("Zone"), optional: true, placeholder: "rack-1" }),
  ...Object.fromEntries(
    disks.map((it) => [
      it.path,
      checkboxField(
        `${t("Add a disk")}: ${it.path} ${it.model} (${mib(it.size_mib)})`,
        t("The disk is formatted. Everything on it is lost."),
      ),
    ]),
  ),
});
