// Scopes a webhook's key, because senders give one event the same id for all of its subscribers.

import * as rules from '../../values/rules.js';
import { formFields, sortedByName } from './forms.js';
import { fitKey } from './keys.js';
import {
  type ByteString,
  cut,
  encodeUtf8,
  type HeaderLines,
  type HttpRequest,
  lowerAscii,
  toBuffer,
} from './message.js';
import { isVolatile } from './names.js';
import { foldPath } from './paths.js';
import { digest, fields, headerFields, values } from './scheme2.js';
import { keySources, type Settings } from './settings.js';

/** Never the bare key: that is the former name of every other subscriber, and would answer their deliveries. */
export function scopedKey(settings: Settings, { path, query, headers }: HttpRequest, key: string): string {
  const own = keySources(settings).flatMap(({ kind, name }) => (kind === 'query' ? encodeUtf8(name) : []));
  const stable = [...formFields(query)].filter(([name]) => !own.includes(name) && !isVolatile(name));
  const scope = digest(
    's',
    values(hostName(headers), foldPath(path), basicUser(headers)),
    fields(sortedByName(stable)),
    headerFields(headers, settings.subscriberHeaders),
  );
  return fitKey(`${key}@${toBuffer(scope).toString('hex').slice(0, rules.NAME_SUBSCRIBER_DIGEST_DIGITS)}`);
}

/** An address or a port names a replica, which a redelivery need not reach again. */
function hostName(headers: HeaderLines): ByteString {
  const host = cut(lowerAscii(headers.first('host')), ':')[0].replace(/\.$/, '');
  return /^(localhost|[\d.]+|\[.*)$/.test(host) ? '' : host;
}

function basicUser(headers: HeaderLines): ByteString {
  const encoded = /^basic +([a-z\d+/]+)={0,2}$/i.exec(headers.first('authorization'))?.[1] ?? '';
  return encoded.length % 4 === 1 ? '' : cut(Buffer.from(encoded, 'base64').toString('latin1'), ':')[0];
}
