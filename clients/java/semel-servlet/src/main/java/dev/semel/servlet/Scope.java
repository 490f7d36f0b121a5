package dev.semel.servlet;

/**
 * The operation, tenant and principal that the options give one request. An empty one counts as null.
 *
 * @param bindsCredentials whether a retry must carry the same credentials
 * @param isImplicit whether the principal is the authenticated user, whom no option chose
 */
record Scope(String operation, String tenant, String principal, boolean bindsCredentials, boolean isImplicit) {
    static Scope of(Settings settings, String operation, String tenant, String principal) throws Problem {
        if (orNull(tenant) != null && !Options.TENANT.matcher(tenant).matches()) {
            throw new Problem(Rules.PROBLEM_TENANT_INVALID);
        }
        return new Scope(operation, tenant, principal, !settings.shared && orNull(principal) == null, false);
    }

    Scope {
        operation = orNull(operation);
        tenant = orNull(tenant);
        principal = orNull(principal);
    }

    /** Whether the principal is a word such as "anonymous", which all guests may have got. */
    boolean isPlaceholder(Settings settings) {
        return principal != null && !settings.hasFixedPrincipal && !settings.shared
                && Rules.CALLER_PLACEHOLDERS.contains(Bytes.lowerCase(Bytes.utf8(principal)));
    }

    private static String orNull(String text) {
        return text == null || text.isEmpty() ? null : text;
    }
}
