// A value outside the component tree, and a hook that renders again when it changes.
import { useLayoutEffect, useState } from "preact/hooks";

export interface Store<T> {
  get(): T;
  set(value: T): void;
  subscribe(listener: () => void): () => void;
}

export function store<T>(initial: T): Store<T> {
  let current = initial;
  const listeners = new Set<() => void>();
  return {
    get: () => current,
    set(value) {
      if (Object.is(value, current)) return;
      current = value;
      for (const listener of [...listeners]) listener();
    },
    subscribe(listener) {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
  };
}

export function useStore<T>(source: Store<T>): T {
  const [, render] = useState({});
  useLayoutEffect(() => source.subscribe(() => render({})), [source]);
  return source.get();
}

/** A text that the browser remembers. Browsers may refuse storage; the text then lasts as long as the page. */
export function preference(name: string): Store<string> {
  const key = `scp.${name}`;
  const value = store(attempt(() => localStorage.getItem(key)) ?? "");
  value.subscribe(() => attempt(() => localStorage.setItem(key, value.get())));
  return value;
}

function attempt<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch {
    return undefined;
  }
}
