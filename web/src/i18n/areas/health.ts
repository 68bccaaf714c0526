// Health and servers: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {} satisfies Texts;
