/**
 * A map for values that come and go with each task or part.
 *
 * A `Map` replaces its table every so often, and V8 keeps the old ones with their values until its next full
 * collection. All that a task has touched would be copied twice and fill the old generation. Here, only empty slots do.
 */
export class TransientMap<Value> {
  readonly #slots = new Map<string, { value?: Value }>();

  get size(): number {
    return this.#slots.size;
  }

  has(key: string): boolean {
    return this.#slots.has(key);
  }

  get(key: string): Value | undefined {
    return this.#slots.get(key)?.value;
  }

  set(key: string, value: Value): void {
    const slot = this.#slots.get(key);
    if (slot) slot.value = value;
    else this.#slots.set(key, { value });
  }

  /** Removes a value, and returns it. */
  take(key: string): Value | undefined {
    const slot = this.#slots.get(key);
    if (!slot) return undefined;
    const { value } = slot;
    slot.value = undefined;
    this.#slots.delete(key);
    return value;
  }

  keys(): Iterable<string> {
    return this.#slots.keys();
  }

  values(): Iterable<Value> {
    return this.#slots.values().map(({ value }) => value as Value);
  }
}
