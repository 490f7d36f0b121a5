// Replays conformance/traces.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { it } from 'node:test';
import { type Action, mayTryAgain, Protocol } from '../src/attempt/protocol.js';
import { ROOT } from './server.js';

function textOf({ do: verb, step, what, after, reads, ending, reached }: Action): string {
  const named = Object.entries({ after, reads: reads?.join(), ending, reached: reached?.join() }).map(
    ([name, value]) => value && `${name}=${value}`,
  );
  return [verb, verb !== 'settle' && step, what, ...named].filter(Boolean).join(' ');
}

function argumentsOf(name: string, words: (string | number)[]): unknown[] {
  const flags = (...names: string[]) => [...words.slice(0, 2), ...names.map((one) => words.includes(one))];
  if (name === 'begin') return flags('optional', 'beside', 'enclosed');
  if (name === 'added') return [words[0], words.includes('in_map')];
  if (name === 'enter') return [words.includes('begin')];
  if (name === 'checked') return flags('settled', 'may_send');
  return name === 'ended' ? [...words.slice(0, 2), !words.includes('large')] : words;
}

/** Undefined for an event. */
function ask(protocol: Protocol, now: number, name: string, [subject = '', inside]: string[]): boolean | undefined {
  if (name === 'live') return protocol.isLive(now, subject);
  if (name === 'next') return protocol.takesItem(now, subject);
  if (name === 'room') return protocol.hasRoom(Number(subject));
  if (name === 'link') return protocol.takesLink(subject, inside);
  return name === 'tried' ? mayTryAgain(Number(subject)) : undefined;
}

function replay([title, grant = '', ...lines]: string[]): void {
  const has = (word: string) => grant.split(' ').includes(word);
  const list = (name: string) => new RegExp(` ${name}=(\\S+)`).exec(grant)?.[1]?.split(',');
  const terms = { takesReads: has('takes_reads'), hasResult: has('has_result'), settles: has('settles') };
  const replays = { takesReached: has('takes_reached'), results: list('results'), openReads: list('open_reads') };
  const links = Array.from({ length: Number(/links=(\d+)/.exec(grant)?.[1] ?? 0) }, (_, number) => `l${number}`);
  const plain = { isPlain: has('is_plain'), isStaged: has('is_staged') };
  const past = { order: list('order'), earlier: list('earlier'), mayLackSteps: has('may_lack_steps') };
  const protocol = new Protocol({ links, ...past, patienceMs: 15_000, ...terms, ...replays, ...plain });
  let last = 0;
  for (const line of lines) {
    const [event = '', expected = ''] = line.split(' -> ');
    const [time, name = '', ...words] = event.split(' ');
    const now = Number(time);
    const isInTime = name === 'tick' ? now === Math.max(protocol.wakeAt, last) : now < protocol.wakeAt;
    assert.ok(isInTime, `${title}: ${line}: it wakes at ${protocol.wakeAt}`);
    const answer = ask(protocol, now, name, words);
    if (answer !== undefined) {
      assert.equal(answer ? 'yes' : 'no', expected, `${title}: ${line}`);
      continue;
    }
    const method = Reflect.get(protocol, name === 'hand_over' ? 'handOver' : name);
    const details = argumentsOf(
      name,
      words.map((word) => (/^\d+$/.test(word) ? Number(word) : word)),
    );
    const actions = protocol.handle(now, () => method.apply(protocol, details));
    assert.equal(actions.map(textOf).join('; '), expected, `${title}: ${line}`);
    last = now;
  }
}

for (const file of readdirSync(`${ROOT}conformance/traces`)) {
  it(`replays the traces of ${file}`, () => {
    const traces = readFileSync(`${ROOT}conformance/traces/${file}`, 'utf8').split(/^## /m).slice(1);
    assert.ok(traces.length > 0);
    for (const trace of traces) replay(trace.split('\n').filter((line) => line && !line.startsWith('#')));
  });
}
