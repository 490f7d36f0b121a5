// A handler that knows that its caller has left may end its stream early, and the bytes don't show whether it did.
import { type IncomingMessage, ServerResponse } from 'node:http';
import type { Socket } from 'node:net';

const EVENTS = ['close', 'aborted'];
const PROPERTIES = ['aborted', 'closed', 'destroyed', 'readable', 'readyState', 'writable'];

/** The listeners that Node.js adds for a pipe. Under other names, a piped response would only count as cut off. */
const OF_PIPE = ['onclose', 'onlegacyfinish'];

const closed = new WeakSet<ServerResponse>();

export function hasLeft(res: ServerResponse): boolean {
  return closed.has(res) || Boolean(res.destroyed || res.req.socket?.destroyed || Object(res).stream?.destroyed);
}

/** Watches whether the code that runs from now on listens for the end of the connection, or asks about it afterwards. */
export class Awareness {
  /** True from the end of the connection until something shows that the handler may know of it. */
  isUnaware = false;
  readonly #size: () => number;
  #sizeAtClose = Number.POSITIVE_INFINITY;

  /** `size` returns the bytes of the body so far. */
  constructor(res: ServerResponse, size: () => number) {
    this.#size = size;
    // HTTP/2 has further objects to ask, so its handlers always count as aware.
    if (!(res instanceof ServerResponse) || !res.socket) return;
    const objects = [res, res.req, res.socket];
    const listeners = () => objects.flatMap((object) => EVENTS.flatMap((event) => object.listeners(event)));
    const earlier = new Set(listeners());
    let isPiped = false;
    const onClose = (): void => {
      if (res.writableEnded) return;
      closed.add(res);
      this.isUnaware = listeners().every((one) => earlier.has(one) || (isPiped && OF_PIPE.includes(one.name)));
      // Node.js reads the properties itself while it closes the connection, in this turn and its ticks.
      queueMicrotask(() => this.#watchReads(objects));
    };
    res.once('pipe', () => {
      isPiped = true;
      this.isUnaware = false; // Setting up a pipe asks about the connection.
    });
    if (res.destroyed) onClose();
    else res.prependOnceListener('close', onClose);
  }

  /** Outer middleware may have told the handler in ways that can't be seen, so it must also have written more. */
  get wentOn(): boolean {
    return this.isUnaware && this.#size() > this.#sizeAtClose;
  }

  #watchReads(objects: (ServerResponse | IncomingMessage | Socket)[]): void {
    this.#sizeAtClose = this.#size();
    for (const object of objects) {
      for (const name of PROPERTIES.filter((one) => one in object)) {
        const own = Object.getOwnPropertyDescriptor(object, name);
        const restore = (): boolean =>
          own ? Reflect.defineProperty(object, name, own) : Reflect.deleteProperty(object, name);
        const get = (): unknown => {
          this.isUnaware = false;
          return restore() && Reflect.get(object, name);
        };
        const set = (value: unknown): boolean => {
          this.isUnaware = false;
          return restore() && Reflect.set(object, name, value);
        };
        Reflect.defineProperty(object, name, { get, set, configurable: true });
      }
    }
  }
}
