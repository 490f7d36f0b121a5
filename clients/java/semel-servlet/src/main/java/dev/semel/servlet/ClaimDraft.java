package dev.semel.servlet;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.MiddlewareSupport;
import dev.semel.OnFailure;
import dev.semel.internal.stored.RouteOperations;
import dev.semel.RunRequest;
import dev.semel.exception.ConfigurationException;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;

/** Builds the claim for one request from the contract, the application's callbacks and the names of release 0.2.0. */
final class ClaimDraft {
    /** The store's limit. Only a handler's patterns, which come last, can exceed it. */
    private static final int MAX_FORMER_IDENTITIES = 32;
    private static final int MAX_LABELS = 16;
    /** Stands for the fingerprint of release 0.2.0, which takes a second pass over the body. It is never sent. */
    private static final Identity.Digest DEFERRED = new Identity.Digest(StoredNames.SCHEME, "");
    /** The answers that this fingerprint may change. A cancellation hides a record that does not match. */
    private static final Set<String> MISMATCHES = Set.of("conflict", "expired");

    private final Engine engine;
    private final Settings settings;
    private final Callbacks callbacks;
    private final HttpServletRequest request;
    private final RequestHead head;
    private final RequestBody body;
    private final String operation;
    /** As the request entered the filter, which is where release 0.2.0 and a plain filter claim. */
    private final Scope entryScope;
    private final Map<String, String> storedHeaders;
    private final ClaimDetails details;
    private final RunRequest.Builder builder;
    private Scope scope;
    /** Those of the latest claim. */
    private Overrides overrides;
    private Identity identity;

    ClaimDraft(Engine engine, HttpServletRequest request, RequestHead head, RequestBody body) throws Problem {
        this.engine = engine;
        this.settings = engine.settings();
        this.callbacks = engine.callbacks();
        this.request = request;
        this.head = head;
        this.body = body;
        this.operation = callbacks.operation().apply(request);
        this.entryScope = Scope.of(settings, operation, callbacks.tenant().apply(request), entryPrincipal());
        this.scope = entryScope;
        this.storedHeaders = engine.stored().headers(request, entryScope.bindsCredentials());
        this.details = new ClaimDetails(settings, head);
        this.builder = newRequest();
    }

    private String entryPrincipal() {
        try {
            return callbacks.principal().apply(request);
        } catch (RuntimeException e) {
            // The function may rely on authentication that has yet to run. It is called again before the claim.
            if (callbacks.defersClaim()) {
                return null;
            }
            throw e;
        }
    }

    /** Takes the principal from the request as it reaches the handler. */
    void authenticate(HttpServletRequest inner) throws Problem {
        if (settings.hasPrincipalFunction) {
            scope = Scope.of(settings, operation, scope.tenant(), callbacks.principal().apply(inner));
            if (enteredAsAnother() && !settings.hashPrincipal) {
                // The released name is then also the other user's current one. Only the fingerprint can differ.
                scope = new Scope(operation, scope.tenant(), scope.principal(), true, false);
            }
        } else if (scope.bindsCredentials() && !settings.isWebhook()) {
            String user = callbacks.authenticatedUser().apply(inner);
            if (user == null && !settings.statesCallers()) {
                throw new ConfigurationException("This request has no user with a stable id, so it could get another "
                        + "caller's response. Require a login for the handler, or add the property "
                        + "semel.http.credential-headers=NAME, with every header that identifies such a caller.");
            }
            scope = user == null ? scope : new Scope(operation, scope.tenant(), user, false, true);
        }
    }

    /** Whether the released name has a principal other than the caller's, so that its record must not be replayed. */
    private boolean enteredAsAnother() {
        return entryScope.principal() != null && !entryScope.principal().equals(scope.principal());
    }

    Scope scope() {
        return scope;
    }

    private RunRequest.Builder newRequest() {
        RunRequest.Builder run = Overrides.placeholders().tenant(scope.tenant()).maxWait(details.waitTime())
                .onFailure(settings.onFailure).resendFor(settings.resendFor).service(settings.service);
        Optional.ofNullable(settings.lease).ifPresent(run::lease);
        Optional.ofNullable(settings.replayWindow).ifPresent(run::replayWindow);
        Optional.ofNullable(settings.evidenceWindow).ifPresent(run::evidenceWindow);
        FirstSent.of(head.headers()).ifPresent(run::firstSentAt);
        details.labels().forEach(run::putLabel);
        callbacks.customizer().accept(request, run);
        return run;
    }

    MiddlewareSupport.Answer send(String key) throws IOException, ServletException, Problem {
        details.keptRequest(body.read(), scope).ifPresent(builder::keepJson);
        overrides = new Overrides(prepare(builder.build()));
        if (scope.isImplicit() && !overrides.keepsCaller()) {
            scope = entryScope;
        }
        Identity.Name chosen = overrides.applyTo(scope.operation(), scope.principal(), key);
        MiddlewareSupport.Answer answer = claim(head, chosen.key(), key);
        return overrides.fingerprint().isPresent() ? answer : followRedirects(answer, chosen);
    }

    /** What a receipt stores, which is never scheme 3. Null stands for the claim's own fingerprint. */
    String receiptDigest() {
        return overrides.fingerprint().isPresent() ? null : identity.fingerprint().hex();
    }

    /** After a conflict, looks whether the client has only followed a redirect. */
    private MiddlewareSupport.Answer followRedirects(MiddlewareSupport.Answer first, Identity.Name chosen)
            throws IOException, ServletException, Problem {
        MiddlewareSupport.Answer answer = first;
        Identity.Name name = identity.name();
        String key = chosen.key();
        for (int hop = 0; hop < Rules.LIMIT_REDIRECTS && answer.is("conflict"); hop++) {
            JsonNode record = MiddlewareSupport.find(engine.client(), name.toJson().put("tenant", overrides.tenant()));
            String path = Bytes.utf8(record.at("/labels/path").asText());
            Redirects.Relation relation = path.isEmpty() ? null : Redirects.relation(head.path(), path);
            if (relation == Redirects.Relation.SLASHES) {
                return claimAt(path, key);
            }
            if (relation == null || chosen.operation() == null || !record.path("state").asText().equals("completed")) {
                break;
            }
            MiddlewareSupport.Answer earlier = claimAt(path, key);
            if (earlier.claim().isPresent()) {
                return earlier;
            }
            String target = earlier.is("completed") ? Redirects.target(earlier.outcome(), path).orElse(null) : null;
            if (target == null) {
                break;
            }
            key = Redirects.nextKey(key);
            name = name.withKey(key);
            if (target.equals(RouteOperations.fold(head.path()))) {
                answer = claimAt(head.path(), key);
            }
        }
        return answer;
    }

    /** Claims as if the request had been sent to this path. */
    private MiddlewareSupport.Answer claimAt(String path, String key) throws IOException, ServletException, Problem {
        RequestHead moved = head.withPath(path);
        Optional.ofNullable(new ClaimDetails(settings, moved).labels().get("path"))
                .ifPresent(label -> builder.putLabel("path", label));
        return claim(moved, key, null);
    }

    private ObjectNode prepare(RunRequest run) {
        return settings.onFailure == OnFailure.RECEIPT
                ? MiddlewareSupport.prepareWithReceipt(engine.client(), run)
                : MiddlewareSupport.prepare(engine.client(), run);
    }

    private FormTokens.Variant identify(RequestHead sent, String key, String sentKey, Body counted, int room)
            throws IOException, ServletException, Problem {
        Scope chosen = overrides.applyTo(scope);
        boolean readsOld = sentKey != null && settings.upgrade != Upgrade.DONE;
        Identity id = body.parse(
                () -> Identity.of(settings, sent, counted, key, chosen, readsOld ? released(sentKey) : List.of()));
        Stream<ObjectNode> alias = chosen.operation() == null ? handlerAlias(id.canonical()) : Stream.empty();
        List<ObjectNode> logins = overrides.fingerprint().isPresent()
                ? List.of() : Logins.formerly(settings, sent, chosen, id, usesScheme3());
        List<ObjectNode> formerly =
                Stream.concat(alias, id.formerly().stream()).limit(room - Scheme3.ADDED_NAMES - logins.size()).toList();
        List<ObjectNode> listed = usesScheme3() ? Scheme3.formerly(settings, id, formerly) : formerly;
        Identity.Digest compared = usesScheme3() ? Scheme3.digest(settings, sent, chosen, id) : id.fingerprint();
        return new FormTokens.Variant(id, compared, id.withNameWithoutPrincipal(
                Stream.concat(listed.stream(), logins.stream()).toList(),
                readsOld ? fingerprintsBeforeLogin(key, counted) : List.of()));
    }

    /** {@code sentKey} is null after a redirect, which release 0.2.0 did not follow. */
    private MiddlewareSupport.Answer claim(RequestHead sent, String key, String sentKey)
            throws IOException, ServletException, Problem {
        Body counted = body.parse(() -> FormTokens.without(settings, head.headers(), body.read()));
        int room = MAX_FORMER_IDENTITIES - (counted == null ? 0 : FormTokens.ADDED_NAMES);
        FormTokens.Variant asSent = identify(sent, key, sentKey, body.read(), room);
        if (counted == null) {
            return claim(asSent);
        }
        FormTokens.Variant stable = identify(sent, key, sentKey, counted, room);
        MiddlewareSupport.Answer answer = claim(stable.withDerived(asSent));
        // Releases up to 0.4.0 hashed the tokens too.
        return answer.is("conflict") ? claim(asSent.withDerived(stable)) : answer;
    }

    /** See "Records of release 0.2.0" in conformance/http/NAMES.md. */
    private MiddlewareSupport.Answer claim(FormTokens.Variant variant) throws IOException, ServletException, Problem {
        if (variant.formerly().stream().noneMatch(ClaimDraft::isDeferred)) {
            return claim(variant, variant.formerly(), Set.of());
        }
        MiddlewareSupport.Answer answer = claim(variant, resolved(variant.formerly(), null), MISMATCHES);
        if (MISMATCHES.stream().noneMatch(answer::is)) {
            return answer;
        }
        Identity.Digest released = body.parse(() -> engine.stored().fingerprint(request, storedHeaders, body));
        return claim(variant, resolved(variant.formerly(), released), Set.of());
    }

    private static boolean isDeferred(ObjectNode former) {
        return former.at("/fingerprints/0").equals(DEFERRED.toJson());
    }

    /** Puts this fingerprint in the place of the deferred one. With null, those names have none. */
    private static List<ObjectNode> resolved(List<ObjectNode> formerly, Identity.Digest released) {
        return formerly.stream().map(former -> {
            if (!isDeferred(former)) {
                return former;
            }
            ObjectNode copy = former.deepCopy().without("fingerprints");
            Optional.ofNullable(released).ifPresent(digest -> copy.putArray("fingerprints").add(digest.toJson()));
            return copy;
        }).toList();
    }

    private MiddlewareSupport.Answer claim(
            FormTokens.Variant variant, List<ObjectNode> formerly, Set<String> provisional) {
        identity = variant.identity();
        RunRequest run = builder.build();
        ObjectNode claim = prepare(run);
        if (claim.path("labels").size() > MAX_LABELS) {
            // The application's own labels come first.
            claim.withObject("/labels").remove(ClaimDetails.REQUEST_ID);
        }
        details.within().ifPresent(attempt -> claim.put("within", attempt));
        claim.withObject("/record").putNull("principal").setAll(identity.name().toJson());
        if (settings.hashPrincipal && identity.name().principal() != null) {
            claim.put("hashed_principal", true);
        }
        if (overrides.fingerprint().isEmpty()) {
            claim.putArray("fingerprints").add(variant.compared().toJson());
        }
        claim.putArray("formerly").addAll(formerly);
        return MiddlewareSupport.claim(engine.client(), run, claim,
                Objects.requireNonNullElse(settings.fixedOperation, head.method()), details.trace(), provisional);
    }

    private boolean usesScheme3() {
        return settings.takesPrincipalFromRequest() && overrides.fingerprint().isEmpty();
    }

    /** Those that a proxy or a plain filter gives the request, if its user is known only to the starter. */
    private List<Identity.Digest> fingerprintsBeforeLogin(String key, Body counted)
            throws IOException, ServletException, Problem {
        Scope guest = overrides.applyTo(entryScope);
        if (scope.equals(entryScope) || enteredAsAnother() || guest.principal() != null) {
            return List.of();
        }
        Identity outer = body.parse(() -> Identity.of(settings, head, counted, key, guest, List.of()));
        return List.of(outer.fingerprint(), Scheme3.digest(settings, head, guest, outer));
    }

    /** One more name for a handler with several patterns, so that a key cannot run once under each of them. */
    private Stream<ObjectNode> handlerAlias(Identity.Name canonical) {
        // Where the path is not in the fingerprint, another path's request would get a replay instead of a conflict.
        if (callbacks.patterns().size() < 2 || settings.fingerprint == FingerprintMode.NONE) {
            return Stream.empty();
        }
        String handler = StoredNames.operations(head.method(), callbacks.patterns()).get(0);
        String variables = RouteOperations.fold(Bytes.utf8(callbacks.pathVariables().apply(request)));
        String alias = Identity.operation(head, handler + " " + variables);
        return Stream.of(canonical.withOperation(alias).toJson().put("optional", true));
    }

    private List<Identity.Shared> released(String key) {
        List<Identity.Digest> fingerprints =
                enteredAsAnother() ? List.of() : List.of(overrides.fingerprint().orElse(DEFERRED));
        List<Identity.Name> names =
                StoredNames.names(request, operation, entryScope.principal(), callbacks.patterns(), key)
                .stream().map(one -> overrides.applyTo(one.operation(), one.principal(), key)).toList();
        List<Identity.Name> renamed = settings.formerly.stream().map(names.get(0)::withOperation).toList();
        // The name that 0.2.0 most likely used comes first: the store prefers the first one that has a policy.
        return Stream.of(names.subList(0, 1), renamed, names)
                .flatMap(List::stream)
                .distinct()
                .map(name -> new Identity.Shared(name, fingerprints, false))
                .toList();
    }
}
