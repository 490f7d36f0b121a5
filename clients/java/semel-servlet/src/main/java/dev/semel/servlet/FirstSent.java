package dev.semel.servlet;

import java.time.DateTimeException;
import java.time.Instant;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.ZoneOffset;
import java.util.Objects;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** When the client says that it first sent a request. One from before the evidence window is refused. */
final class FirstSent {
    private static final Pattern HTTP_DATE = Pattern.compile(Rules.FIRST_SENT_HTTP_DATE);
    private static final Pattern RFC_3339 = Pattern.compile(Rules.FIRST_SENT_RFC3339);
    private static final Instant YEAR_10000 = Instant.parse("+10000-01-01T00:00:00Z");

    private FirstSent() {
    }

    /** The first of the headers that is present decides, even if it is malformed. */
    static Optional<Instant> of(Headers headers) {
        return Rules.FIRST_SENT_HEADERS.stream().filter(headers::has).findFirst()
                .flatMap(name -> parse(headers.joined(name)))
                .filter(time -> !time.isBefore(Instant.EPOCH) && time.isBefore(YEAR_10000));
    }

    private static Optional<Instant> parse(String text) {
        Matcher date = HTTP_DATE.matcher(text);
        if (date.matches()) {
            int month = Rules.FIRST_SENT_MONTHS.indexOf(date.group(2)) + 1;
            return parse(date.replaceFirst("$3-" + (month < 10 ? "0" : "") + month + "-$1T$4Z"));
        }
        Matcher time = RFC_3339.matcher(text);
        if (!time.matches()) {
            return Optional.empty();
        }
        String local = time.group(1) + "T" + time.group(2) + "." + Objects.toString(time.group(3), "0");
        // ZoneOffset ends at 18 hours, and RFC 3339 does not.
        String offset = Objects.toString(time.group(4), "+00:00");
        int seconds = LocalTime.parse(offset.substring(1)).toSecondOfDay() * (offset.startsWith("-") ? -1 : 1);
        try {
            return Optional.of(LocalDateTime.parse(local).toInstant(ZoneOffset.UTC).minusSeconds(seconds));
        } catch (DateTimeException e) {
            return Optional.empty();
        }
    }
}
