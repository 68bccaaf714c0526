// The city's recovery code, in the format of api/client/src/input/recovery_code.rs. The code never leaves the browser.

const ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const RANDOM_BYTES = 20;
const CHECK_BYTES = 5;
/** PKCS #8 of an Ed25519 key, up to its seed. */
const PKCS8 = [48, 46, 2, 1, 0, 48, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];

export interface RecoveryCode {
  text: string;
  /** The public key, in hex. */
  key: string;
}

function regroup(values: number[], fromBits: number, toBits: number): number[] {
  const bits = values.map((it) => it.toString(2).padStart(fromBits, "0")).join("");
  return (bits.match(new RegExp(`.{${toBits}}`, "g")) ?? []).map((it) => Number.parseInt(it, 2));
}

async function derive(random: number[]): Promise<RecoveryCode> {
  const labelled = new Uint8Array([...new TextEncoder().encode("scp recovery code"), ...random]);
  const seed = new Uint8Array(await crypto.subtle.digest("SHA-256", labelled));
  const pair = await crypto.subtle.importKey("pkcs8", new Uint8Array([...PKCS8, ...seed]), "Ed25519", true, ["sign"]);
  const { x = "" } = await crypto.subtle.exportKey("jwk", pair);
  const key = Array.from(atob(x.replaceAll("-", "+").replaceAll("_", "/")), (it) => it.charCodeAt(0));
  const letters = regroup([...random, ...key.slice(0, CHECK_BYTES)], 8, 5).map((it) => ALPHABET[it]);
  return {
    text: letters.join("").replace(/.{5}(?!$)/g, "$&-"),
    key: key.map((it) => it.toString(16).padStart(2, "0")).join(""),
  };
}

export const generateCode = () => derive([...crypto.getRandomValues(new Uint8Array(RANDOM_BYTES))]);

/** Undefined after a typing mistake. */
export async function parseCode(typed: string): Promise<RecoveryCode | undefined> {
  const letters = typed
    .toUpperCase()
    .replace(/[\s-]/g, "")
    .replaceAll("0", "O")
    .replaceAll("1", "I")
    .replaceAll("8", "B");
  if (!/^[A-Z2-7]{40}$/.test(letters)) return undefined;
  const bytes = regroup(
    Array.from(letters, (it) => ALPHABET.indexOf(it)),
    5,
    8,
  );
  const code = await derive(bytes.slice(0, RANDOM_BYTES));
  return code.text.replaceAll("-", "") === letters ? code : undefined;
}
