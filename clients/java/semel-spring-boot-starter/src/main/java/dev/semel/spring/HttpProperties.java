package dev.semel.spring;

import dev.semel.servlet.ErrorStyle;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.servlet.Upgrade;
import java.util.Optional;
import java.util.function.Consumer;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.util.unit.DataSize;

/** The {@code semel.http.*} properties: the filter's options for all handlers. An unknown one stops startup. */
@ConfigurationProperties(prefix = "semel.http", ignoreUnknownFields = false)
record HttpProperties(
        Upgrade upgrade,
        Boolean shared,
        Boolean hashPrincipal,
        String[] keyHeaders,
        String[] fingerprintHeaders,
        String[] ignore,
        String[] credentialHeaders,
        String[] ignoreCookies,
        int[] releaseOn,
        int[] recordStatuses,
        int[] inFlightStatuses,
        String[] recordHeaders,
        String lease,
        String replayWindow,
        String evidenceWindow,
        String defaultWait,
        String maxWait,
        Integer expiredStatus,
        ErrorStyle errors,
        String problemBase,
        DataSize maxBodyBytes,
        DataSize maxBufferedBytes,
        DataSize maxResponseBytes) {

    void applyTo(IdempotencyFilter.Builder filter) {
        set(upgrade, filter::upgrade);
        set(shared, filter::shared);
        set(hashPrincipal, filter::hashPrincipal);
        set(keyHeaders, filter::keyHeaders);
        set(fingerprintHeaders, filter::fingerprintHeaders);
        set(ignore, filter::ignore);
        set(credentialHeaders, filter::credentialHeaders);
        set(ignoreCookies, filter::ignoreCookies);
        set(releaseOn, filter::releaseOn);
        set(recordStatuses, filter::recordStatuses);
        set(inFlightStatuses, filter::inFlightStatuses);
        set(recordHeaders, filter::recordHeaders);
        Durations.parse("semel.http.lease", lease).ifPresent(filter::lease);
        Durations.parse("semel.http.replay-window", replayWindow).ifPresent(filter::replayWindow);
        Durations.parse("semel.http.evidence-window", evidenceWindow).ifPresent(filter::evidenceWindow);
        Durations.parse("semel.http.default-wait", defaultWait).ifPresent(filter::defaultWait);
        Durations.parse("semel.http.max-wait", maxWait).ifPresent(filter::maxWait);
        set(expiredStatus, filter::expiredStatus);
        set(errors, filter::errors);
        set(problemBase, filter::problemBase);
        set(maxBodyBytes, size -> filter.maxBodyBytes(saturated(size)));
        set(maxBufferedBytes, size -> filter.maxBufferedBytes(size.toBytes()));
        set(maxResponseBytes, size -> filter.maxResponseBytes(saturated(size)));
    }

    private static <T> void set(T value, Consumer<T> option) {
        Optional.ofNullable(value).ifPresent(option);
    }

    private static int saturated(DataSize size) {
        return (int) Math.max(Integer.MIN_VALUE, Math.min(size.toBytes(), Integer.MAX_VALUE));
    }
}
