package dev.semel.servlet;

import dev.semel.internal.stored.RouteOperations;
import java.util.Base64;
import java.util.Comparator;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Scopes a webhook's key, because senders give one event the same id for all of its subscribers. */
final class Subscriber {
    private static final Pattern BASIC = Pattern.compile("(?i)basic +([a-z0-9+/]+)={0,2}");
    /** An address or a port names a replica, which a redelivery need not reach again. */
    private static final Pattern ADDRESS = Pattern.compile("(?s)localhost|[0-9.]+|\\[.*");

    private Subscriber() {
    }

    /** Never the bare key: that is the former name of every other subscriber, and would answer their deliveries. */
    static String scopedKey(Settings settings, RequestHead request, String key) {
        List<String> own = settings.sourceNames(KeySource.Kind.QUERY);
        List<Field> query = Form.fields(request.queryOrEmpty())
                .filter(field -> !own.contains(field.name()) && !Names.isVolatile(field.name()))
                .sorted(Comparator.comparing(Field::name))
                .toList();
        Headers headers = request.headers();
        String scope = Scheme2.values(host(headers), RouteOperations.fold(request.path()), basicUser(headers))
                + Scheme2.fields(query) + Scheme2.headerFields(headers, settings.subscriberHeaders);
        String digest = Bytes.hex(Scheme2.digest('s', scope));
        return Keys.fit(key + "@" + digest.substring(0, Rules.NAME_SUBSCRIBER_DIGEST_DIGITS));
    }

    private static String host(Headers headers) {
        String host = Bytes.withoutSuffix(Bytes.before(Bytes.lowerCase(headers.first("host")), ":"), ".");
        return ADDRESS.matcher(host).matches() ? "" : host;
    }

    private static String basicUser(Headers headers) {
        Matcher basic = BASIC.matcher(headers.first("authorization"));
        return basic.matches() && basic.group(1).length() % 4 != 1
                ? Bytes.before(Bytes.of(Base64.getDecoder().decode(basic.group(1))), ":") : "";
    }
}
