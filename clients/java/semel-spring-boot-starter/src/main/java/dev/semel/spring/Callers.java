package dev.semel.spring;

import dev.semel.MiddlewareSupport;
import dev.semel.RunRequest;
import jakarta.servlet.http.HttpServletRequest;
import java.security.Principal;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.security.authentication.AnonymousAuthenticationToken;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.core.userdetails.UserDetails;
import org.springframework.util.Assert;
import org.springframework.util.StringUtils;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;
import org.springframework.web.servlet.support.RequestContextUtils;

/** Tells the callers of a web application apart. */
final class Callers {
    private static final List<Class<?>> ID_TYPES = List.of(String.class, Number.class, UUID.class, Principal.class);

    private Callers() {
    }

    /** A stable id of the authenticated user, or null. */
    static String user(HttpServletRequest request) {
        Object user = request.getUserPrincipal();
        if (user == null && Libraries.SECURITY) {
            user = SecurityContextHolder.getContext().getAuthentication();
        }
        String id = idOf(user);
        return StringUtils.hasText(id) ? id : null;
    }

    /** The principal of this login's requests, which is empty for a guest. Null if the object is not a login. */
    static String idOf(Object user) {
        if (!(user instanceof Principal login)) {
            return null;
        }
        String id = Libraries.SECURITY && login instanceof Authentication authentication
                ? stableId(authentication) : login.getName();
        return StringUtils.hasText(id) ? id : "";
    }

    /**
     * Keeps a method that has no {@code principal} from replaying one caller's result to another. A key that the caller
     * made up is their own. Any other may name a shared thing, such as an order, and must not run once for each user.
     */
    static void isolate(RunRequest.Builder run, String key, boolean isHandler, boolean isCallersKey) {
        if (!(RequestContextHolder.getRequestAttributes() instanceof ServletRequestAttributes attributes)) {
            return;
        }
        HttpServletRequest request = attributes.getRequest();
        String header = Optional.ofNullable(request.getHeader("Idempotency-Key"))
                .orElseGet(() -> request.getHeader("Original-Idempotency-Key"));
        if (!isHandler && !key.equals(header)) {
            return;
        }
        String user = user(request);
        String credentials = Optional.ofNullable(request.getHeader("Authorization"))
                .orElseGet(request::getRequestedSessionId);
        if (user == null && (isCallersKey || key.equals(header))) {
            String named = namedCredentials(request);
            credentials = named.isEmpty() ? credentials : Objects.toString(credentials, "") + named;
        }
        if (user != null || credentials != null) {
            MiddlewareSupport.bindCaller(run, user == null ? "\n" + credentials : user, user != null && isCallersKey);
        } else {
            Assert.state(request.getUserPrincipal() == null, "The user has no stable id. Set @Idempotent's principal.");
        }
    }

    /** The lines of {@code semel.http.credential-headers} except Authorization, which always counts. */
    private static String namedCredentials(HttpServletRequest request) {
        String[] names = Optional.ofNullable(RequestContextUtils.findWebApplicationContext(request))
                .map(context -> context.getBeanProvider(HttpProperties.class).getIfAvailable())
                .map(HttpProperties::credentialHeaders).orElse(new String[0]);
        Assert.state(names.length > 0, "This request has no user with a stable id, so it could get another caller's "
                + "result. Add the property semel.http.credential-headers=NAME, with every header that identifies such "
                + "a caller, or @Idempotent(shared = true) if all callers may get the same results.");
        return Stream.of(names).map(name -> name.strip().toLowerCase(Locale.ROOT)).distinct().sorted()
                .filter(name -> !name.equals("authorization"))
                .flatMap(name -> Collections.list(request.getHeaders(name)).stream().map(line -> name + ": " + line))
                .map(line -> "\n" + line).collect(Collectors.joining());
    }

    private static String stableId(Authentication authentication) {
        if (!authentication.isAuthenticated() || authentication instanceof AnonymousAuthenticationToken) {
            return null;
        }
        Object principal = authentication.getPrincipal();
        String name = authentication.getName();
        // For a principal that it does not know, Spring Security falls back on toString.
        boolean isKnown = principal instanceof UserDetails || ID_TYPES.stream().anyMatch(t -> t.isInstance(principal));
        if (!StringUtils.hasText(name) || !isKnown && name.equals(String.valueOf(principal))) {
            return null;
        }
        // A name from OAuth 2 is unique only at its provider.
        BeanWrapper token = new BeanWrapperImpl(authentication);
        return Stream.of("tokenAttributes[iss]", "authorizedClientRegistrationId")
                .filter(token::isReadableProperty).map(token::getPropertyValue).filter(Objects::nonNull)
                .findFirst().map(provider -> provider + " " + name).orElse(name);
    }
}
