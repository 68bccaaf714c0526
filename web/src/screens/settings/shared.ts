// What the tabs of the settings share.
import { call } from "../../api/client";
import type { Api } from "../../api/types";

export interface SettingsProps {
  now: Api["AppSettings"];
}

export const APP_SETTINGS = ["app", "settings", "set"];
export const settingsCall = (body: Api["AppSettingsChange"]) => call("PATCH", "/v1/app-settings", body);
