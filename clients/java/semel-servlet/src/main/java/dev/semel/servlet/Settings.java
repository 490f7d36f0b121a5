package dev.semel.servlet;

import static java.util.Objects.requireNonNullElse;

import dev.semel.OnFailure;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.stream.Stream;

/** A filter's options. Only the builder sets them, and a filter has its own {@link #validated} copy. */
final class Settings implements Cloneable {
    String fixedOperation;
    boolean hasPrincipalFunction;
    boolean hasFixedPrincipal;
    /** Whether the framework supplies the authenticated user. */
    boolean hasImplicitPrincipal;
    /** Whether that framework has a login. */
    boolean hasLogin;
    boolean shared;
    boolean hashPrincipal = true;
    Upgrade upgrade = Upgrade.READ;
    List<String> formerly = List.of();
    Rules.Preset preset;
    List<String> methods = Rules.DEFAULT_METHODS;
    /** Whether a key header also counts in the other unsafe methods, because {@code methods} was not given. */
    boolean spreads = true;
    List<KeySource> keyFrom = List.of();
    Duration duplicateWindow;
    List<String> fingerprintHeaders = List.of();
    List<String> ignore = List.of();
    List<String> credentialHeaders = List.of();
    /** Whether a listed login header counts for users and webhooks too. See {@link #countingLogins}. */
    boolean countsLogins;
    List<String> ignoreCookies = List.of();
    List<Integer> releaseOn = List.of();
    /** How many of those the starter has set for all handlers, which says nothing about one webhook. */
    int commonReleaseCount;
    List<Integer> recordStatuses = List.of();
    List<Integer> inFlightStatuses = List.of();
    List<String> recordHeaders = List.of();
    Duration lease;
    Duration evidenceWindow;
    int expiredStatus = Rules.DEFAULT_EXPIRED_STATUS;
    Duration maxWait = Duration.ofMillis(Rules.DEFAULT_WAIT_MS_MAX);
    OnFailure onFailure;
    Duration resendFor;
    String service;
    boolean keepRequest;
    List<String> keepHeaders = List.of();
    boolean keepAnonymous;
    ErrorStyle errors = ErrorStyle.PROBLEM;
    String problemBase = Rules.DEFAULT_PROBLEM_BASE;
    int maxBodyBytes = Rules.DEFAULT_BODY_BYTES_MAX;
    int maxResponseBytes = Rules.DEFAULT_OUTCOME_BYTES_MAX;

    Boolean keyRequired;
    List<String> keyHeaders;
    List<String> subscriberHeaders;
    FingerprintMode fingerprint;
    Duration replayWindow;
    Duration defaultWait;
    Long maxBufferedBytes;

    /** Where the key may be: {@code keyFrom}, or else the preset's sources, each with an optional qualifier. */
    List<List<KeySource>> alternatives = List.of();
    List<List<KeySource>> formerAlternatives = List.of();

    /** A copy with all defaults. Throws IllegalArgumentException if options contradict each other. */
    Settings validated() {
        Settings copy = copy();
        copy.applyPreset();
        copy.applyDefaults();
        copy.checkKey();
        copy.checkFingerprint();
        copy.checkResponses();
        copy.checkRecovery();
        return copy;
    }

    /** A copy that names and fingerprints a request as release 0.6.0 did. */
    Settings countingLogins() {
        Settings copy = copy();
        copy.countsLogins = true;
        return copy;
    }

    private Settings copy() {
        try {
            return (Settings) clone();
        } catch (CloneNotSupportedException e) {
            throw new AssertionError(e);
        }
    }

    /** Throws unless something tells callers apart. Only the application knows what does. */
    void requireCallers() {
        if (hasImplicitPrincipal) {
            Options.require("principal", statesCallers() || hasLogin, "without Spring Security, say how to tell "
                    + "callers apart, or one could get another's response. Add the property "
                    + "semel.http.credential-headers=Authorization, with every header that identifies a caller; or an "
                    + "IdempotencyFilterCustomizer bean with filter.principal(request -> USER_ID); or "
                    + "@Idempotent(shared = true) if all callers may get the same responses");
        } else {
            Options.require("principal", statesCallers(), "say how to tell callers apart, or one could get another's "
                    + "response. Add .principal(request -> USER_ID), with the id of the signed-in user; or "
                    + ".credentialHeaders(\"Authorization\"), with every header that identifies a caller; or "
                    + ".shared(true) if all callers may get the same responses");
        }
    }

    /** Throws unless the status lists cover the refusals that nothing else shows to have come before any effect. */
    void requireRefusals() {
        if (isWebhook()) {
            String line = hasImplicitPrincipal ? "@Idempotent:\n    releaseOn = {400, 404}"
                    : "the filter's builder:\n    .releaseOn(400, 404)";
            Options.require("releaseOn", releaseOn.size() > commonReleaseCount, Rules.QUESTION_WEBHOOK
                    + " Add them to " + line + "  // if a wrong signature gets 400, and an unknown path 404");
            return;
        }
        // With credential headers, the login may know none of the users, who would then all be guests.
        boolean identifiesUsers = hasPrincipalFunction || hasLogin && !statesCallers();
        boolean isListed = Stream.of(releaseOn, recordStatuses, inFlightStatuses)
                .anyMatch(statuses -> statuses.contains(Rules.STATUS_UNAUTHENTICATED));
        Options.require("releaseOn", identifiesUsers || isListed, Rules.QUESTION_LOGIN + (hasImplicitPrincipal ? """
                 Add one of these to @Idempotent:
                    releaseOn = 401         // yes: a 401 frees the key, so the retry after a new login runs
                    inFlightStatuses = 401  // no: a 401 holds the key until a person settles it
                For all handlers, set semel.http.release-on=401 or semel.http.in-flight-statuses=401. Or name the \
                signed-in user in an IdempotencyFilterCustomizer bean, with filter.principal(request -> USER_ID).
                """ : """
                 Add one of these to the filter's builder:
                    .releaseOn(401)         // yes: a 401 frees the key, so the retry after a new login runs
                    .inFlightStatuses(401)  // no: a 401 holds the key until a person settles it
                Or put your login before the filter, and name its user with .principal(request -> USER_ID).
                """).stripTrailing());
    }

    /** A webhook's keys are scoped by their subscriber. */
    boolean statesCallers() {
        return hasPrincipalFunction || hasFixedPrincipal || shared || !credentialHeaders.isEmpty() || isWebhook();
    }

    /** Whether a key may be required, come from {@code keyFrom}, or be made up for a duplicate window. */
    boolean protects(String method) {
        return methods.contains(method.toUpperCase(Locale.ROOT));
    }

    boolean takesKeyHeader(String method) {
        return protects(method) || spreads && !Rules.DEFAULT_SAFE_METHODS.contains(method.toUpperCase(Locale.ROOT));
    }

    boolean isWebhook() {
        return preset != null;
    }

    boolean takesPrincipalFromRequest() {
        return hasPrincipalFunction || hasImplicitPrincipal && !hasFixedPrincipal && !shared && !isWebhook();
    }

    /** Every place besides the key headers that may hold the key. */
    Stream<KeySource> sources() {
        return alternatives.stream().flatMap(List::stream);
    }

    /** As {@link Bytes byte strings}. */
    List<String> sourceNames(KeySource.Kind kind) {
        return sources().filter(source -> source.kind() == kind).map(source -> Bytes.utf8(source.name())).toList();
    }

    /** The names that the fingerprint leaves out, because a duplicate has another key there. */
    List<String> uncounted(KeySource.Kind kind) {
        return duplicateWindow == null ? List.of() : sourceNames(kind);
    }

    String[] ignoredPointers() {
        return Stream.concat(ignore.stream(), uncounted(KeySource.Kind.JSON).stream().map(Bytes::lossyText))
                .toArray(String[]::new);
    }

    private void applyPreset() {
        if (!isWebhook()) {
            return;
        }
        alternatives = parse(preset.keyFrom());
        formerAlternatives = parse(preset.formerKeyFrom());
        keyRequired = requireNonNullElse(keyRequired, preset.key().equals("required"));
        subscriberHeaders = requireNonNullElse(subscriberHeaders, preset.subscriberHeaders());
        fingerprint = requireNonNullElse(fingerprint, FingerprintMode.NONE);
        defaultWait = requireNonNullElse(defaultWait, Duration.ofSeconds(Rules.DEFAULT_WEBHOOK_WAIT_S));
        Duration usual = Duration.ofSeconds(Rules.DEFAULT_WEBHOOK_REPLAY_S);
        replayWindow = requireNonNullElse(replayWindow, Options.min(usual, requireNonNullElse(evidenceWindow, usual)));
    }

    private static List<List<KeySource>> parse(List<List<String>> listed) {
        return listed.stream().map(sources -> sources.stream().map(KeySource::parse).toList()).toList();
    }

    private void applyDefaults() {
        if (!keyFrom.isEmpty()) {
            alternatives = List.of(keyFrom);
            formerAlternatives = List.of();
        }
        keyHeaders = requireNonNullElse(keyHeaders, alternatives.isEmpty() ? Rules.DEFAULT_KEY_HEADERS : List.of());
        keyRequired = requireNonNullElse(keyRequired, false);
        subscriberHeaders = requireNonNullElse(subscriberHeaders, List.of());
        fingerprint = requireNonNullElse(fingerprint, FingerprintMode.REQUEST);
        defaultWait = requireNonNullElse(defaultWait, Duration.ZERO);
        long usualBuffer = Math.max(Rules.DEFAULT_BUFFER_BYTES_MAX, maxBodyBytes);
        maxBufferedBytes = requireNonNullElse(maxBufferedBytes, usualBuffer);
    }

    private void checkKey() {
        Options.require("keyFrom", !isWebhook() || !alternatives.isEmpty(),
                "this preset needs the place of the event's id, such as KeySource.json(\"/id\")");
        Options.require("keyHeaders", !keyHeaders.isEmpty() || !alternatives.isEmpty(),
                "is empty; name a header, or set keyFrom");
        Options.require("subscriberHeaders", subscriberHeaders.isEmpty() || isWebhook(),
                "needs a webhook preset; set both, or remove it");
        Options.require("formerly", fixedOperation == null || !formerly.contains(fixedOperation),
                "has the current operation; list only its earlier names");
        if (duplicateWindow != null) {
            Options.require("duplicateWindow", fingerprint != FingerprintMode.NONE && !isWebhook(),
                    "compares the content of requests; remove it, or the fingerprint and preset options");
            Options.require("duplicateWindow", keyFrom.size() <= 1,
                    "would take requests that differ in any part of the key for duplicates; use one source");
        }
    }

    private void checkFingerprint() {
        if (fingerprint == FingerprintMode.NONE) {
            String reason = "has no effect where the key alone counts; set fingerprint to REQUEST";
            Options.require("fingerprintHeaders", fingerprintHeaders.isEmpty(), reason);
            Options.require("ignore", ignore.isEmpty(), reason);
        }
        Options.require("ignore", ignoredPointers().length <= Rules.LIMIT_POINTERS,
                "takes at most " + Rules.LIMIT_POINTERS + " pointers, including that of keyFrom");
        if (shared || hasFixedPrincipal) {
            String reason = "has no effect with a shared or fixed principal; remove one of them";
            Options.require("credentialHeaders", credentialHeaders.isEmpty(), reason);
            Options.require("ignoreCookies", ignoreCookies.isEmpty(), reason);
        }
        Options.require("maxBodyBytes", maxBodyBytes <= maxBufferedBytes, "must not exceed maxBufferedBytes");
    }

    private void checkResponses() {
        String twice = " is in another status list too; remove one";
        for (int status : recordStatuses) {
            Options.require("recordStatuses", !releaseOn.contains(status), status + twice);
        }
        for (int status : inFlightStatuses) {
            Options.require("inFlightStatuses", !releaseOn.contains(status) && !recordStatuses.contains(status),
                    status + twice);
        }
        Options.require("evidenceWindow",
                evidenceWindow == null || replayWindow == null || evidenceWindow.compareTo(replayWindow) >= 0,
                "must not be shorter than replayWindow");
    }

    private void checkRecovery() {
        Options.require("onFailure", onFailure != OnFailure.RESEND || resendFor != null,
                "RESEND needs resendFor, such as 23h if the provider remembers keys for 24 hours");
        Options.require("resendFor", resendFor == null || onFailure == null || onFailure == OnFailure.RESEND,
                "needs onFailure RESEND; set both, or remove it");
        for (String name : keepHeaders) {
            Options.require("keepHeaders",
                    !Names.isCredential(name) && !Names.isAddedCredential(name) && !credentialHeaders.contains(name),
                    name + " is a credential, which is never kept; remove it");
        }
        String reason = "needs keepRequest; set both, or remove it";
        Options.require("keepHeaders", keepRequest || keepHeaders.isEmpty(), reason);
        Options.require("keepAnonymous", keepRequest || !keepAnonymous, reason);
        Options.require("keepRequest", !keepRequest || hasPrincipalFunction || keepAnonymous,
                "keeps only the requests of known callers; set a principal function, or keepAnonymous");
    }
}
