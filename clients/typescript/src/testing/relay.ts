// Stands between clients and the test node. It renames tenants and injects faults, and keeps no records of its own.
import { randomBytes } from 'node:crypto';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { peekBody } from '../introspection/runtime/peek-body.js';
import type { RecordId, StepOf } from '../values/wire.js';

const REQUEST_BYTES_MAX = 32 << 20;
/** A worker may outlive a test, and must not go on waiting for the calls of that test's tenant. */
const DUE_WAIT_MS_MAX = 500;

interface Command {
  record?: RecordId;
  fence?: string;
  tenant?: string;
  step_of?: StepOf;
  item_of?: Pick<StepOf, 'record' | 'fence'>;
  settles_after_ms?: number;
  wait_ms?: number;
  reads?: { record: RecordId }[];
  reached?: RecordId[];
  items?: Record<string, Command>[];
}

function refuse(res: ServerResponse, status: number, code: string, detail: string): void {
  res.writeHead(status, { 'content-type': 'application/json' });
  res.end(JSON.stringify({ code, detail, effect: 'none', retryable: false }));
}

/** The key space and the faults of one test. */
export class Relay {
  readonly answersToLose: string[] = [];
  crashes = 0;
  outages = 0;
  readonly #prefix = `test-${randomBytes(8).toString('hex')}-`;
  readonly #tenants: string[] = [];
  readonly #crashedFences = new Set<string | undefined>();
  /** The last grant for each downstream key. */
  readonly #grants = new Map<string, Command>();
  /** The records whose attempts have ended without a result. Some are calls that wait or back off. */
  readonly #suspended = new Set<string>();

  constructor(private readonly node: string) {}

  async handle(req: IncomingMessage, res: ServerResponse): Promise<void> {
    const bytes = await peekBody(req, (size) => size <= REQUEST_BYTES_MAX);
    const method = /^\/v1\/([a-z-]+|policy\/get)$/.exec(req.url ?? '')?.[1];
    if (!bytes || !method) return refuse(res, 400, 'invalid_argument', 'the test kit relays only the calls of an SDK');
    if (this.outages > 0) return refuse(res, 503, 'unavailable', 'storeDown() is in effect');
    const body: Command = JSON.parse(String(bytes));
    const commands = (body.items ?? [{ [method]: body }]).flatMap((item) => Object.entries(item));
    for (const [name, command] of commands) {
      const own = name === 'list' || name === 'due' ? command : (command.record ?? (name === 'wake' && command));
      const { record, link } = command.step_of ?? {};
      for (const scope of [
        own,
        record,
        command.item_of?.record,
        link?.call,
        link?.inside,
        ...(command.reads ?? []).map((read) => read.record),
        ...(command.reached ?? []),
      ]) {
        if (scope) scope.tenant = this.#rename(scope.tenant || 'default');
      }
      command.settles_after_ms &&= 1; // A test's provider has no lag.
      if (name === 'due') command.wait_ms &&= DUE_WAIT_MS_MAX;
      if (name === 'suspend') this.#suspended.add(JSON.stringify(command.record));
    }
    const completions = commands.filter(([name]) => name === 'complete').map(([, command]) => command);
    if (this.crashes > 0 && completions.length > 0) await this.#crash(completions);
    if (
      commands.some(([, { fence, step_of, item_of }]) => this.#crashedFences.has((step_of ?? item_of)?.fence ?? fence))
    ) {
      return refuse(res, 409, 'stale_fence', 'crashAfterEffect() has ended this attempt');
    }
    const answer = await this.#send(method, body);
    if (method === 'claim') {
      const grant = JSON.parse(answer.text);
      const { downstream_key, fence, record = body.record } = grant;
      // Each step's result then has a completion of its own, at which a test can crash.
      if (grant.steps) answer.text = JSON.stringify({ ...grant, test_kit: true });
      if (downstream_key && fence) this.#grants.set(downstream_key, { record, fence });
    }
    const names = commands.map(([name]) => name);
    const lost = this.answersToLose.findIndex((name) => names.includes(name));
    if (lost >= 0) {
      this.answersToLose.splice(lost, 1);
      res.destroy();
    } else {
      res.writeHead(answer.status, { 'content-type': 'application/json' });
      res.end(
        answer.text.replace(new RegExp(`"${this.#prefix}(\\d+)"`, 'g'), (_, at) => JSON.stringify(this.#tenants[at])),
      );
    }
  }

  async makeDue(): Promise<number> {
    let count = 0;
    for (const record of this.#suspended) {
      count += JSON.parse((await this.#send('wake', { record: JSON.parse(record) })).text).woken ?? 0;
      this.#suspended.delete(record);
    }
    return count;
  }

  #rename(tenant: string): string {
    if (!this.#tenants.includes(tenant)) this.#tenants.push(tenant);
    return this.#prefix + this.#tenants.indexOf(tenant);
  }

  /** Makes the records indeterminate at once, as the end of a dead owner's lease would. */
  async #crash(completions: Command[]): Promise<void> {
    this.crashes--;
    // A route dies with the step that runs under its downstream key.
    const enclosing = [...this.#grants].filter(([key]) => completions.some(({ record }) => record?.key.includes(key)));
    const owners = [...completions, ...enclosing.map(([, grant]) => grant)];
    for (const { fence } of owners) this.#crashedFences.add(fence);
    const items = owners.map(({ record, fence }) => ({
      suspend: { record, fence, reason: 'crashAfterEffect()', in_flight: true, ended: true },
    }));
    await this.#send('batch', { items });
  }

  async #send(method: string, body: object): Promise<{ status: number; text: string }> {
    const init = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) };
    const response = await fetch(`${this.node}/v1/${method}`, init);
    return { status: response.status, text: await response.text() };
  }
}
