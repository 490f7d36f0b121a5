import { HeaderLines, type HttpResponse } from './contract/message.js';
import { isStream } from './contract/outcomes.js';
import type { Recorder } from './recorder.js';

/**
 * Records a Fetch API response, and returns it or the error that replaces it. Streams and large bodies pass as they come,
 * and end once the outcome is durable. `mayBeCut` says whether the handler may know that its caller has left.
 */
export async function record(
  response: Response,
  recorder: Recorder,
  mayBeCut: () => boolean,
): Promise<Response | HttpResponse> {
  // @hono/node-server adds the default Content-Type only once the body is accessed.
  const source = response.body;
  const headers = new HeaderLines(response.headers);
  const init = { status: response.status, statusText: response.statusText, headers: response.headers };
  const streaming = headers.has('transfer-encoding') || isStream(response.status, headers);
  let finished: Promise<HttpResponse | undefined> | undefined;
  const finish = (): Promise<HttpResponse | undefined> => (finished ??= recorder.finish(response.status, headers));
  if (!source) return (await finish()) ?? response;
  const reader = source.getReader();

  async function read(): Promise<Uint8Array | undefined> {
    try {
      const { done, value } = await reader.read();
      const chunk = typeof value === 'string' ? Buffer.from(value) : value;
      if (!done) recorder.write(chunk);
      else if ((streaming || !headers.has('content-type')) && mayBeCut()) recorder.cutOff();
      if (done || recorder.size >= Number(headers.lines('content-length')[0])) await finish();
      return chunk;
    } catch (error) {
      await recorder.fail(error);
      throw error;
    }
  }

  const buffered: Uint8Array[] = [];
  while (!streaming && !recorder.overflowed) {
    const chunk = await read();
    if (!chunk) return (await finished) ?? new Response(Buffer.concat(buffered), init);
    buffered.push(chunk);
  }

  const body = new ReadableStream<Uint8Array>({
    async pull(controller) {
      const chunk = buffered.shift() ?? (await read());
      if (await finished) controller.error(new Error('The response could not be recorded.'));
      else if (chunk) controller.enqueue(chunk);
      else controller.close();
    },
    // The caller has gone. Read on, so that its retry gets the whole response.
    async cancel() {
      recorder.disconnected();
      try {
        while (!recorder.overflowed && !recorder.claim.signal.aborted) {
          if (!(await read())) return;
        }
        finished ??= recorder.abandon('the connection closed before the response ended');
        await reader.cancel();
      } catch {
        // read() has reported the failure, and no caller is left to tell.
      }
    },
  });
  return new Response(body, init);
}
