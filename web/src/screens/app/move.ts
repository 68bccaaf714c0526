// Moves an application to another project.
import type { Api, App } from "../../api/types";
import { on } from "../../forms/command";
import { action, projectField, thenOpen } from "../../forms/model";
import { operation } from "../../forms/operation";
import { t } from "../../i18n";

export const moveToProject = (app: App) =>
  action(t("Move to another project"), () => ({
    title: `${t("Move to another project")}: ${app.name}`,
    manual: "operating/renaming/another-project",
    fields: { project: projectField() },
    command: ({ project }) => on("app move", app, "--to", project),
    requests: ({ project }) => operation(`/v1/apps/${app.id}/move`, { project } satisfies Api["AppMove"]),
    done: (ended: Api["Operation"]) => thenOpen("apps", (ended.report.result as unknown as { id: string }).id),
  }));
