import { useLayoutEffect, useState } from "preact/hooks";

/** A value that is shared between components. */
export class Store<T> {
  private readonly listeners = new Set<() => void>();

  constructor(private value: T) {}

  get(): T {
    return this.value;
  }

  set(value: T): void {
    this.value = value;
    for (const listener of this.listeners) listener();
  }

  /** A hook that returns the value, and renders the component again when it changes. */
  use(): T {
    const [, setVersion] = useState(0);
    useLayoutEffect(() => {
      const listener = () => setVersion((version) => version + 1);
      this.listeners.add(listener);
      return () => void this.listeners.delete(listener);
    }, []);
    return this.value;
  }
}
