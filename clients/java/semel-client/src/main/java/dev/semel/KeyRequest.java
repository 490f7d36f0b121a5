package dev.semel;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.internal.Wire;
import dev.semel.internal.stored.MessageKeys;
import java.util.List;
import java.util.UUID;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * Names a key for {@link SemelClient#status} and {@link SemelClient#cancel}. Operation and key are required. Give the
 * names that the request has: a cancel under any other name does not stop it.
 */
public final class KeyRequest {
    private String operation;
    private String key;
    private Object principal;
    private String tenant;
    private List<String> formerly = List.of();
    private String reason;

    KeyRequest() {
    }

    /**
     * For a route that sets no operation, the request's method and whole path, such as {@code POST /orders/7/pay}. The
     * path includes the servlet context path.
     */
    public KeyRequest operation(String operation) {
        this.operation = operation;
        return this;
    }

    /** The idempotency key, or the id of a message or row as in {@link RunRequest.Builder#messageId}. */
    public KeyRequest key(Object key) {
        this.key = MessageKeys.of(key);
        return this;
    }

    /**
     * The user's id, not hashed: text, a number or a UUID. An empty one names a guest, and null leaves it out. Where
     * the Spring starter takes the principal from the login, pass the {@code Authentication} or {@code Principal}.
     */
    public KeyRequest principal(Object principal) {
        this.principal = principal;
        return this;
    }

    /** Overrides the client's tenant. */
    public KeyRequest tenant(String tenant) {
        this.tenant = tenant;
        return this;
    }

    /** Up to 4 other names under which the request may run, such as the operation's earlier ones. */
    public KeyRequest formerly(String... operations) {
        this.formerly = List.of(operations);
        return this;
    }

    /** For a cancel: why, for the history and the audit log. */
    public KeyRequest reason(String reason) {
        this.reason = reason;
        return this;
    }

    List<String> operations() {
        return Stream.concat(Stream.of(operation), formerly.stream()).toList();
    }

    /** {@code userIds} gives the id of a user object, or null if it has no rule for it. */
    ObjectNode toJson(String defaultTenant, Function<Object, String> userIds, boolean withReason) {
        if (operation == null || key == null) {
            throw new IllegalArgumentException("Set operation and key");
        }
        String ownTenant = tenant == null || tenant.isEmpty() ? defaultTenant : tenant;
        ObjectNode body = new RecordId(ownTenant, principalText(userIds), operation, key).command();
        formerly.forEach(body.putArray("formerly")::add);
        return withReason && reason != null && !reason.isBlank() ? body.put("reason", Wire.statement(reason)) : body;
    }

    /** An arbitrary toString would name no request, and the cancel would seem to succeed. */
    String principalText(Function<Object, String> userIds) {
        if (principal == null) {
            return null;
        }
        boolean isId = principal instanceof CharSequence || principal instanceof Number || principal instanceof UUID;
        String text = isId ? principal.toString() : userIds.apply(principal);
        if (text == null) {
            throw new IllegalArgumentException("principal must be the id that the request's own principal has: text, "
                    + "a number or a UUID, and not a " + principal.getClass().getName());
        }
        return text;
    }
}
