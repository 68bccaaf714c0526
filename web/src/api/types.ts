// generated/schema.d.ts is generated from docs/reference/openapi.json by `npm run check`. The bundle does not need it.
import type { components } from "../../generated/schema";

export type Api = components["schemas"];
export type App = Api["AppResource"];
export type Database = Api["DatabaseResource"];
export type Network = Api["NetworkResource"];
export type Volume = Api["VolumeResource"];
export type Reference = Api["Reference"];

/** What lists and detail pages need of any object. */
export interface Named {
  id: string;
  name: string;
  project?: Reference | null;
  protected?: boolean;
  quiet?: boolean;
  labels?: Record<string, string>;
  annotations?: { display_name?: string | null; description?: string | null; metadata?: Record<string, string> } | null;
  created_at?: string;
  verdict?: Api["ServiceVerdict"] | null;
}

export interface Page<T> {
  items: T[];
  next_page_token?: string | null;
}
