// Sources whose next read changes the row before it.
export interface Group {
  id: number;
  numbers: Iterable<number>;
}

/** The `numbers` that the rows of each source have when they are read. */
export const GROUPS = Array.from({ length: 10 }, (_, id) => [id]);

export const CHANGING_SOURCES: Record<string, () => Iterable<Group> | AsyncIterable<Group>> = {
  *'a reused object'() {
    const row: Group = { id: 0, numbers: [] };
    for (const [id, numbers] of GROUPS.entries()) yield Object.assign(row, { id, numbers });
  },
  async *'a shared buffer'() {
    const numbers: number[] = [];
    for (const id of GROUPS.keys()) {
      numbers[0] = id;
      yield { id, numbers };
    }
  },
  *'lazy groups'() {
    for (const [id, group] of GROUPS.entries()) {
      const rest = [...group];
      yield { id, numbers: rest.values() };
      rest.length = 0;
    }
  },
};
