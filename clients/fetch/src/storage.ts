// Stored intents: one JSON document for each user, read and written atomically. See FORMAT.md.

/** The part of React Native's AsyncStorage that is used. Only one process may write to it. */
export interface KeyValueStorage {
  getItem(key: string): Promise<string | null | undefined> | string | null | undefined;
  /** Must not finish before the value is durable. */
  setItem(key: string, value: string): unknown;
}

export interface Intent {
  name: string;
  key: string;
  firstSent: string;
  state: 'done' | 'refused' | 'pending';
  /** The arguments of `fetch` as JSON. A finished intent keeps only their checksum. */
  request?: string;
  checksum: number;
  /** Attempts that may have had an effect. Each is counted before it is sent, so a crash leaves it counted. */
  unknown: number;
  /** The key is never sent again: it has expired or was cancelled, or the server replays a refusal for it. */
  spent?: boolean;
  /** A response has shown that the key was used, so a cancellation does not prove that nothing happened. */
  used?: boolean;
  /** The request is invalid but an earlier attempt is unknown. A correction keeps the key. */
  invalid?: boolean;
  /** How many of the `unknown` attempts got a 401. If all did, a correction keeps the key. */
  unauthorized?: number;
  /** The server took `firstSent` of the first attempt for too old, so it is no longer sent. */
  undated?: boolean;
  /** It ended with a response that the server has recorded, so another call can ask for the replay. */
  replayable?: boolean;
}

/** Runs `edit` on the user's intents, and resolves once its changes are durable. */
export type Update = <T>(edit: (intents: Intent[]) => T) => Promise<T>;
type Swap = (item: string, edit: (text: string | null | undefined) => string) => Promise<void>;

const memory = new Map<string, string>();
let queue: Promise<unknown> = Promise.resolve();

export function openStorage(user: string, storage?: KeyValueStorage | 'memory'): Update {
  const item = `semel-fetch:${user}`;
  const swap = chooseSwap(storage);
  return async <T>(edit: (intents: Intent[]) => T) => {
    let result: T | undefined;
    await swap(item, (text) => {
      const intents = text == null ? [] : decode(item, text);
      result = edit(intents);
      return JSON.stringify({ version: 1, intents });
    });
    return result as T;
  };
}

function decode(item: string, text: string): Intent[] {
  const isValid = (one: Intent) =>
    [one.name, one.key, one.firstSent].every((field) => typeof field === 'string') &&
    Number.isInteger(one.unknown) &&
    (one.state === 'pending' ? typeof one.request === 'string' : ['done', 'refused'].includes(one.state));
  try {
    const { version, intents } = JSON.parse(text);
    if (version === 1 && intents.every(isValid)) return intents;
  } catch {}
  throw new Error(`the stored item ${item} is damaged or from a later release; it may hold pending intents`);
}

function chooseSwap(storage?: KeyValueStorage | 'memory'): Swap {
  if (storage === 'memory') return inTurn({ getItem: (item) => memory.get(item), setItem: memory.set.bind(memory) });
  if (typeof indexedDB !== 'undefined') {
    if (storage) throw new TypeError('omit `storage` in a browser: only IndexedDB is atomic across tabs');
    return inIndexedDb;
  }
  if (typeof storage?.getItem === 'function' && typeof storage.setItem === 'function') return inTurn(storage);
  throw new TypeError("there is no IndexedDB; set `storage` to an object with getItem and setItem, or to 'memory'");
}

function inTurn(storage: KeyValueStorage): Swap {
  return async (item, edit) => {
    const turn = queue.then(async () => {
      const before = await storage.getItem(item);
      const after = edit(before);
      if (after !== before) await storage.setItem(item, after);
    });
    queue = turn.catch(() => {});
    await turn;
  };
}

// A read-write transaction excludes those of other tabs and, unlike a Web Lock, needs no secure context.
const inIndexedDb: Swap = (item, edit) =>
  new Promise((resolve, reject) => {
    const open = indexedDB.open('semel-fetch', 1);
    const orReject = (step: () => void) => () => {
      try {
        step();
      } catch (error) {
        reject(error);
      }
    };
    open.onupgradeneeded = () => open.result.createObjectStore('intents');
    open.onerror = () => reject(open.error);
    open.onsuccess = orReject(() => {
      const transaction = open.result.transaction('intents', 'readwrite', { durability: 'strict' });
      open.result.close(); // Takes effect when the transaction ends.
      transaction.oncomplete = () => resolve();
      transaction.onabort = () => reject(transaction.error ?? new Error('IndexedDB aborted the write'));
      const store = transaction.objectStore('intents');
      const read = store.get(item);
      read.onsuccess = orReject(() => {
        const after = edit(read.result);
        if (after !== read.result) store.put(after, item);
      });
    });
  });
