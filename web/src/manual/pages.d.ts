// manual.mjs generates this module from docs/.
declare module "scp:manual" {
  export interface Section {
    title: string;
    anchor: string;
    depth: number;
    html: string;
  }
  /** By their paths below docs/, without `.md`. The first section has the page's title. */
  export const pages: Map<string, Section[]>;
}
