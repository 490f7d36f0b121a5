// Sends and records responses of node:http, which Express and Fastify are built on.

import { EventEmitter } from 'node:events';
import { type OutgoingHttpHeaders, ServerResponse } from 'node:http';
import { decodeUtf8, encodeUtf8, HeaderLines, type HttpResponse, toBuffer } from '../../http/contract/message.js';
import { isStream, mergeHeader } from '../../http/contract/outcomes.js';
import { allowsBody, isCorsHeader, type Recorder } from '../../http/recorder.js';
import { hasLeft } from './awareness.js';
import { watchDisconnect } from './disconnect.js';

export function send(res: ServerResponse, { status, headers, body }: HttpResponse): void {
  for (const [name, value] of Object.entries(headers))
    res.setHeader(name, mergeHeader(name, value, res.getHeader(name)));
  // With the length last and a Buffer for a body, each character of a header is sent as one byte: see `onWire`.
  if (allowsBody(status)) res.setHeader('content-length', body.length);
  res.writeHead(status);
  res.end(allowsBody(status) ? body : undefined);
}

/** Calls back, possibly twice, when the response has ended or its connection has closed. */
export function whenDone(res: ServerResponse, callback: () => void): void {
  if (res.destroyed || res.writableFinished) callback();
  else res.once('finish', callback).once('close', callback);
}

/** writeHead() takes an object, a list of pairs, or a flat list of names and values. */
function headerEntries(headers: unknown): [string, unknown][] {
  if (!Array.isArray(headers)) return Object.entries(headers ?? {});
  if (Array.isArray(headers[0])) return headers;
  return headers.flatMap((name, at): [string, unknown][] => (at % 2 ? [] : [[name, headers[at + 1]]]));
}

function chunkOf([chunk, encoding]: unknown[]): Uint8Array {
  if (chunk instanceof Uint8Array) return chunk;
  if (!chunk || typeof chunk === 'function') return Buffer.alloc(0);
  return Buffer.from(chunk as string, typeof encoding === 'string' ? (encoding as BufferEncoding) : 'utf8');
}

/**
 * The bytes that node:http sends for these headers. It sends `é` as Latin-1, but as UTF-8 if the head goes out alone or in
 * one piece with a string (`isText`). It also decodes a Content-Disposition as UTF-8 if that follows a Content-Length.
 */
function onWire(headers: HeaderLines, isText: boolean): HeaderLines {
  let hasLength = false;
  return new HeaderLines(
    [...headers.byName].map(([name, lines]) => {
      hasLength ||= name === 'content-length' && Number(lines[0]) > 0;
      const texts = hasLength && name === 'content-disposition' ? lines.map(decodeUtf8) : lines;
      return [name, texts.map((text) => (isText ? encodeUtf8(text) : toBuffer(text).toString('latin1')))];
    }),
  );
}

function isUtf8Text([chunk, encoding]: unknown[]): boolean {
  return typeof chunk === 'string' && chunk !== '' && (typeof encoding !== 'string' || encoding === 'utf8');
}

function resetHeaders(res: ServerResponse, headers: OutgoingHttpHeaders): void {
  for (const name of res.getHeaderNames()) if (!(name in headers) && !isCorsHeader(name)) res.removeHeader(name);
  for (const [name, value] of Object.entries(headers)) {
    if (value !== undefined && value !== res.getHeader(name)) res.setHeader(name, value);
  }
}

/** Returns a function that sends a response past all headers and wrappers that are added from now on. */
export function bypass(res: ServerResponse): (response: HttpResponse) => void {
  const { writeHead, write, end } = res;
  const headers = res.getHeaders();
  return (response) => {
    Object.assign(res, { writeHead, write, end });
    resetHeaders(res, headers);
    send(res, response);
  };
}

/**
 * Holds back a response of known length until its outcome is durable, so that an error can still replace it. Any other
 * passes as it is written, except for its end.
 */
export function record(res: ServerResponse, recorder: Recorder): void {
  const { writeHead, write, end, flushHeaders, removeHeader } = res;
  const sendInstead = bypass(res);
  let status = res.statusCode;
  let headers = new HeaderLines();
  let state: 'open' | 'reporting' | 'done' = 'open';
  let heldHead: { args: unknown[]; headers: OutgoingHttpHeaders } | undefined;
  const heldChunks: Buffer[] = [];
  let streamed = false;
  let isHeadText = false;

  function sendHeld(): void {
    const head = heldHead;
    heldHead = undefined;
    if (head) {
      Reflect.deleteProperty(res, 'headersSent');
      resetHeaders(res, head.headers);
      Reflect.apply(writeHead, res, head.args);
    }
    for (const chunk of heldChunks.splice(0)) if (!hasLeft(res)) Reflect.apply(write, res, [chunk]);
  }

  /** NaN if there is none. */
  const declaredLength = (): number => Number(headers.lines('content-length')[0]);

  function mayBeCut(): boolean {
    if (!allowsBody(status) || recorder.size >= declaredLength()) return false;
    if (recorder.size < declaredLength()) return true;
    if (recorder.bodyIsFixed || recorder.size === recorder.wholeAtSize) return false;
    return hasLeft(res) && (streamed || isStream(status, headers)) && !awareness.wentOn;
  }

  function checkTimeout(): void {
    // Set by Express's connect-timeout.
    if ('timedout' in res.req && res.req.timedout) recorder.timedOut();
  }

  res.writeHead = (code: number, ...rest: unknown[]) => {
    if (heldHead) return res;
    if (res.headersSent) return Reflect.apply(writeHead, res, [code, ...rest]);
    const given = headerEntries(rest.find((argument) => argument && typeof argument === 'object'));
    for (const [name] of given) if (res.hasHeader(name)) res.removeHeader(name);
    for (const [name, value] of given) {
      res.setHeader(name, (res.hasHeader(name) ? [res.getHeader(name), value].flat() : value) as string | string[]);
    }
    // Read them now: outer middleware, such as compression, adds headers that do not describe the bytes seen here.
    headers = new HeaderLines(Object.entries(res.getHeaders()));
    status = Number(code);
    checkTimeout();
    for (const [name, value] of recorder.headerChanges(status, headers)) {
      if (value === undefined) res.removeHeader(name);
      else res.setHeader(name, value);
    }
    heldHead = { args: [code, ...rest.filter((argument) => typeof argument === 'string')], headers: res.getHeaders() };
    Object.defineProperty(res, 'headersSent', { value: true, configurable: true });
    // Node.js throws for an invalid status, which must not be recorded first.
    if (!(status >= 200 && status <= 999)) sendHeld();
    return res;
  };

  res.flushHeaders = () => {
    if (state === 'reporting') return;
    if (!res.headersSent) res.writeHead(res.statusCode);
    streamed = true;
    isHeadText ||= Boolean(heldHead);
    sendHeld();
    flushHeaders.call(res);
  };

  res.removeHeader = (name) => {
    // Compression middleware further in removes the length of the body that it was given.
    if (/^content-length$/i.test(name) && res.hasHeader(name) && res.hasHeader('content-encoding'))
      recorder.bodyIsFixed = true;
    removeHeader.call(res, name);
  };

  res.write = (...args: unknown[]) => {
    if (state === 'done') return Reflect.apply(write, res, args);
    if (state === 'reporting') return false;
    if (!res.headersSent) res.writeHead(res.statusCode);
    const chunk = chunkOf(args);
    recorder.write(chunk);
    streamed = true;
    const hasEnd = recorder.bodyIsFixed || declaredLength() >= 0;
    if (recorder.size >= declaredLength()) {
      // The chunk that reaches Content-Length ends the response for the caller.
      if (recorder.size - chunk.length < declaredLength()) heldChunks.push(Buffer.from(chunk));
    } else if (heldHead && hasEnd && !recorder.overflowed && !isStream(status, headers)) {
      heldChunks.push(Buffer.from(chunk));
    } else if (!hasLeft(res)) {
      sendHeld();
      return Reflect.apply(write, res, args);
    }
    const callback = args.at(-1);
    if (typeof callback === 'function') process.nextTick(callback);
    return true;
  };

  res.end = (...args: unknown[]) => {
    if (state === 'done') return Reflect.apply(end, res, args);
    if (state === 'reporting') return res;
    const chunk = chunkOf(args);
    if (!res.headersSent) {
      const framed = ['content-length', 'transfer-encoding', 'trailer'].some((name) => res.hasHeader(name));
      if (!framed && allowsBody(res.statusCode)) res.setHeader('content-length', chunk.length);
      res.writeHead(res.statusCode);
    }
    state = 'reporting';
    recorder.write(chunk);
    // Frameworks read this to decide whether they still have to respond.
    Object.defineProperty(res, 'writableEnded', { value: true, configurable: true });
    // A body parser fails once the connection has closed. Its error is no answer to the request, so it is not replayed.
    const bodyLost = status >= 400 && res.destroyed && res.req.readableLength > 0;
    checkTimeout();
    if (mayBeCut()) recorder.cutOff();
    isHeadText ||= !streamed && allowsBody(status) && headers.has('content-length') && isUtf8Text(args);
    const report = bodyLost
      ? recorder.abandon('the connection closed before the body was parsed')
      : recorder.finish(status, res instanceof ServerResponse ? onWire(headers, isHeadText) : headers);
    report
      .then((problem) => {
        state = 'done';
        Reflect.deleteProperty(res, 'writableEnded');
        if (!problem) {
          sendHeld();
          Reflect.apply(end, res, args);
        } else if (heldHead) {
          heldHead = undefined;
          Reflect.deleteProperty(res, 'headersSent');
          const callback = args.at(-1);
          if (typeof callback === 'function') res.once('finish', () => callback());
          sendInstead(problem);
        } else res.destroy();
      })
      .catch((error) => res.destroy(error));
    return res;
  };

  // A callback of res.setTimeout() may answer while the handler runs on.
  const { socket } = res.req;
  if (socket instanceof EventEmitter) {
    const timedOut = (): void => recorder.timedOut();
    socket.prependListener('timeout', timedOut);
    res.once('close', () => socket.off('timeout', timedOut));
  }

  const awareness = watchDisconnect(res, recorder);
}
