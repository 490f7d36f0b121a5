// Reads an HTTP body up to a limit. The result is undefined for a body that exceeds it.

/** A size in bytes, or a function that says whether a body may grow to a size. */
export type Limit = number | ((size: number) => boolean);

export function fits(size: number, limit: Limit): boolean {
  return typeof limit === 'number' ? size <= limit : limit(size);
}

export async function readBody(stream: ReadableStream<Uint8Array> | null, limit: Limit): Promise<Buffer | undefined> {
  if (!stream) return Buffer.alloc(0);
  const reader = stream.getReader();
  const chunks: Uint8Array[] = [];
  for (let size = 0; fits(size, limit); ) {
    const { done, value } = await reader.read();
    if (done) return Buffer.concat(chunks);
    chunks.push(value);
    size += value.length;
  }
  // Cancelling a request's body would close the connection before the error response is sent.
  reader.releaseLock();
  return undefined;
}
