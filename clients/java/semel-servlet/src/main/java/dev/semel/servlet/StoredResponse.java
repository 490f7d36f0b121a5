package dev.semel.servlet;

import dev.semel.Outcome;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Converts a response to an outcome and back, in the proxy's format. */
final class StoredResponse {
    static final String ALLOW_ORIGIN = "access-control-allow-origin";
    static final String EXPOSE_HEADERS = "access-control-expose-headers";
    private static final Pattern SESSION_ID = Pattern.compile("(?i)([;?&])(?:"
            + String.join("|", Rules.REPLAY_SESSION_NAMES) + ")=[^" + Pattern.quote(Rules.REPLAY_SESSION_ENDS)
            + "]*+(&?)");
    private static final Pattern HEADER_VALUE = Pattern.compile("[\\t -~\\x80-\\xff]*");

    private StoredResponse() {
    }

    /** Whether the client reads the response as it arrives, so that only its end may be held back. */
    static boolean isStream(int status, Headers headers) {
        boolean hasBody = status / 100 == 2 && !Rules.STATUS_WITHOUT_BODY.contains(status)
                && !headers.first("content-length").equals("0");
        return hasBody && (Rules.REPLAY_STREAM_TYPES.contains(headers.mediaType())
                || headers.first("x-accel-buffering").equals("no"));
    }

    /** The body is null if it outgrew the limit. */
    static Outcome capture(Settings settings, RequestHead request, int status, Headers headers, byte[] body) {
        String type = headers.joined("content-type");
        if (body == null || body.length > settings.maxResponseBytes
                || type.length() > Rules.LIMIT_CONTENT_TYPE_BYTES || !isText(type)) {
            return Outcome.notStored(status);
        }
        for (List<String> optional : List.of(Rules.REPLAY_IF_ROOM, List.<String>of())) {
            Map<String, String> kept = select(settings, request, headers, optional);
            if (isStorable(kept)) {
                Outcome outcome = Outcome.of(status, type.isEmpty() ? null : text(type), body);
                for (Map.Entry<String, String> header : kept.entrySet()) {
                    outcome = outcome.withHeader(header.getKey(), text(header.getValue()));
                }
                return outcome;
            }
        }
        return Outcome.notStored(status);
    }

    static Reply replay(RequestHead request, Outcome outcome) throws Problem {
        int status = outcome.status();
        if (outcome.headers().containsKey(Rules.OUTCOME_NOT_STORED) || status < 200 || status > 999) {
            throw new Problem(Rules.PROBLEM_NOT_STORED);
        }
        Map<String, String> headers = replayedHeaders(request, outcome);
        String body = Rules.STATUS_WITHOUT_BODY.contains(status) ? "" : Bytes.of(outcome.body());
        Headers recorded = new Headers();
        headers.forEach(recorded::add);
        boolean isNegotiated = !body.isEmpty() && !outcome.headers().containsKey(Rules.OUTCOME_FIXED_ENCODING);
        String decoded = isNegotiated && !Codings.accepts(request.headers(), recorded) ? decode(recorded, body) : null;
        if (decoded == null) {
            return new Reply(status, headers, body);
        }
        headers.keySet().removeAll(Rules.REPLAY_OF_ENCODING);
        return new Reply(status, headers, decoded);
    }

    /** Lets a page on another origin read the headers that tell it what to do. */
    static void expose(RequestHead request, Map<String, String> headers) {
        if (request.headers().has("origin")) {
            headers.merge(EXPOSE_HEADERS, Rules.REPLAY_EXPOSED, (old, own) -> old.isEmpty() ? own : old + ", " + own);
        }
    }

    /** Null if it cannot be decompressed here, in which case the recorded bytes are better than nothing. */
    private static String decode(Headers headers, String body) {
        try {
            return Body.of(headers, body, Rules.LIMIT_DECODED_REPLAY_BYTES).decoded();
        } catch (Problem tooLarge) {
            return null;
        }
    }

    private static Map<String, String> select(
            Settings settings, RequestHead request, Headers headers, List<String> optional) {
        // A recorded "true" would make SDKs fetch the same replay again and again.
        List<String> noRetry =
                Rules.HEADER_SHOULD_RETRY.stream().filter(name -> headers.first(name).equals("false")).toList();
        Map<String, String> kept = new HashMap<>();
        Stream.of(Rules.REPLAY_ALWAYS, Rules.REPLAY_SAME_ORIGIN, noRetry, settings.recordHeaders, optional)
                .flatMap(List::stream)
                .filter(headers::has)
                .forEach(name -> keep(name, withoutSessionIds(headers.joined(name).replace('\t', ' ')), kept));
        if (!Codings.accepts(request.headers(), headers)) {
            kept.put(Rules.OUTCOME_FIXED_ENCODING, "true");
        }
        if (request.headers().has("origin")) {
            kept.put(Rules.OUTCOME_ORIGIN, request.headers().first("origin"));
        }
        return kept;
    }

    private static void keep(String name, String value, Map<String, String> kept) {
        if (isText(value)) {
            kept.put(name, value);
        } else {
            kept.put(Rules.RAW_HEADER_PREFIX + name, Base64.getEncoder().encodeToString(Bytes.toArray(value)));
        }
    }

    /**
     * Removes the session ids that containers write into URLs for a visitor without a cookie, as in
     * {@code /done;jsessionid=1A}. Whoever got one in a replay could use that session.
     */
    private static String withoutSessionIds(String value) {
        String rest = value;
        for (Matcher id = SESSION_ID.matcher(rest); id.find(); id.reset(rest)) {
            rest = id.replaceFirst(id.group(1).equals("?") && id.group(2).equals("&") ? "?" : "$2");
        }
        return rest;
    }

    private static boolean isStorable(Map<String, String> headers) {
        int bytes = headers.entrySet().stream().mapToInt(h -> h.getKey().length() + h.getValue().length()).sum();
        return headers.size() <= Rules.LIMIT_OUTCOME_HEADERS && bytes <= Rules.LIMIT_OUTCOME_HEADER_BYTES
                && headers.values().stream().allMatch(StoredResponse::isText);
    }

    private static boolean isText(String value) {
        return Bytes.utf8(Bytes.lossyText(value)).equals(value)
                && text(value).chars().noneMatch(Character::isISOControl);
    }

    private static String text(String value) {
        return Bytes.lossyText(value).replace('\t', ' ');
    }

    private static Map<String, String> recordedBytes(Outcome outcome) throws Problem {
        Map<String, String> headers = new HashMap<>();
        try {
            outcome.headers().forEach((name, value) -> {
                if (name.startsWith(Rules.RAW_HEADER_PREFIX)) {
                    byte[] bytes = Base64.getDecoder().decode(value);
                    headers.put(Bytes.after(name, Rules.RAW_HEADER_PREFIX), Bytes.of(bytes));
                } else {
                    headers.put(name, Bytes.utf8(value));
                }
            });
        } catch (IllegalArgumentException notBase64) {
            throw new Problem(Rules.PROBLEM_NOT_STORED);
        }
        return headers;
    }

    private static Map<String, String> replayedHeaders(RequestHead request, Outcome outcome) throws Problem {
        Map<String, String> headers = recordedBytes(outcome);
        String origin = request.headers().has("origin") ? request.headers().first("origin") : null;
        if (!Objects.equals(headers.get(Rules.OUTCOME_ORIGIN), origin) && !"*".equals(headers.get(ALLOW_ORIGIN))) {
            headers.keySet().removeAll(Rules.REPLAY_SAME_ORIGIN);
        }
        // A resolver or an operator may have supplied the outcome, so its headers are filtered again.
        headers.keySet().removeIf(name -> !Names.isRecordable(name));
        if (outcome.status() / 100 == 4) {
            // A retry would only get the same refusal.
            headers.keySet().removeAll(Rules.REPLAY_NOT_WITH_4XX);
        }
        // Release 0.7.0 recorded session ids.
        headers.replaceAll((name, value) -> withoutSessionIds(value));
        if (!headers.values().stream().allMatch(HEADER_VALUE.asMatchPredicate())) {
            throw new Problem(Rules.PROBLEM_NOT_STORED);
        }
        expose(request, headers);
        outcome.contentType().ifPresent(type -> headers.put("content-type", Bytes.utf8(type)));
        headers.put(Rules.HEADER_REPLAYED, "true");
        return headers;
    }
}
