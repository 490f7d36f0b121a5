// What becomes of a node:http request and its response when the caller leaves.
import { ReadStream } from 'node:fs';
import type { IncomingMessage, ServerResponse } from 'node:http';
import type { Readable } from 'node:stream';
import { CUT_OFF, type Recorder } from '../../http/recorder.js';
import { Awareness, hasLeft } from './awareness.js';

/** A stream that nobody reads any more is given up after this much silence. */
const SILENCE_MS_MAX = 10_000;

/** Body parsers skip a request whose connection has closed, so the handler would run without its body. */
export function hasLostBody(req: IncomingMessage): boolean {
  return !req.readableEnded && Boolean(req.destroyed || req.socket.readableEnded);
}

/** Postpones `destroy` to the end of the attempt, if `isNeeded` says so. */
function keepReadable(stream: Readable, recorder: Recorder, isNeeded: (error?: Error) => boolean): void {
  const { destroy } = stream;
  stream.destroy = (error) => {
    if (stream.readableEnded || !isNeeded(error)) return destroy.call(stream, error);
    void recorder.ended.then(() => destroy.call(stream, error));
    return stream;
  };
}

/** Gives up a stream that may have no end. */
function limit(source: Readable, recorder: Recorder, stop: () => void): void {
  const giveUp = (): void => void recorder.abandon(CUT_OFF);
  const silence = setTimeout(giveUp, SILENCE_MS_MAX).unref();
  const onData = (): unknown => (recorder.overflowed ? giveUp() : silence.refresh());
  source.on('data', onData).once('end', () => clearTimeout(silence));
  void recorder.ended.then(() => {
    clearTimeout(silence);
    source.off('data', onData);
    stop();
  });
}

/** Reads an upload or a piped response to its end, unless that response's handler may have cut it short. */
export function watchDisconnect(res: ServerResponse, recorder: Recorder): Awareness {
  const { req } = res;
  keepReadable(req, recorder, () => hasLeft(res) && req.readableLength > 0 && !res.headersSent);

  const sources = new WeakMap<Readable, 'finite' | 'open' | 'resumed' | 'part'>();
  function checkCut(source: Readable): void {
    if (hasLeft(res) && !source.readableEnded && !res.writableEnded) void recorder.abandon(CUT_OFF);
  }
  res.on('pipe', (source) => {
    if (sources.has(source)) return;
    const hasEnd = recorder.bodyIsFixed || source instanceof ReadStream;
    // pipe() has just added this listener, unless it was told not to end the response.
    const isBody = source.listeners('end').at(-1)?.name === 'onend';
    sources.set(source, hasEnd ? 'finite' : isBody ? 'open' : 'part');
    keepReadable(source, recorder, (error) => hasLeft(res) && !error && (hasEnd || (isBody && awareness.isUnaware)));
    // A file that is the whole body is complete at its end, even without Content-Length.
    if (source instanceof ReadStream) {
      source.prependOnceListener('end', () => {
        recorder.wholeAtSize = source.bytesRead;
      });
    }
    if (source.destroyed) checkCut(source);
    source.once('close', () => checkCut(source));
  });
  res.on('unpipe', (source) => {
    const kind = sources.get(source);
    if (kind !== 'finite' && !(kind === 'open' && awareness.isUnaware)) return checkCut(source);
    if (!hasLeft(res) || !source.readable) return;
    if (kind === 'open') sources.set(source, 'resumed');
    process.nextTick(() => {
      source.pipe(res);
      if (kind === 'open') limit(source, recorder, () => source.unpipe(res));
    });
  });

  if (hasLeft(res)) recorder.disconnected();
  res.once('close', () => {
    recorder.disconnected();
    // A writer that waits for the caller to read would wait for ever.
    if (!res.writableEnded) res.emit('drain');
  });
  // Last, so that it takes none of these listeners for the handler's.
  const awareness = new Awareness(res, () => recorder.size);
  return awareness;
}
