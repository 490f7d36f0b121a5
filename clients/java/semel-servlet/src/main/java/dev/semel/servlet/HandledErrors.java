package dev.semel.servlet;

import dev.semel.internal.introspection.Internals;
import dev.semel.internal.Throwables;
import jakarta.servlet.RequestDispatcher;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;

/**
 * Recognizes exceptions that a framework has turned into responses. Spring's types are known by name, because the
 * filter can be in front of Spring MVC without depending on it.
 */
final class HandledErrors {
    /** The request attributes in which such an exception is noted. */
    static final Set<String> ATTRIBUTES =
            Set.of(RequestDispatcher.ERROR_EXCEPTION, "org.springframework.web.servlet.DispatcherServlet.EXCEPTION");
    private static final Set<String> DELIBERATE = Set.of(
            "org.springframework.http.converter.HttpMessageNotReadableException",
            "org.springframework.security.access.AccessDeniedException",
            "org.springframework.security.core.AuthenticationException",
            "org.springframework.web.ErrorResponse",
            "org.springframework.web.bind.annotation.ResponseStatus",
            "org.springframework.web.method.annotation.MethodArgumentTypeMismatchException");

    private HandledErrors() {
    }

    /** Whether throwing it is the framework's way to choose a status, rather than a failure. */
    static boolean isDeliberate(Class<?> type) {
        return type != null && (DELIBERATE.contains(type.getName())
                || isDeliberate(type.getSuperclass())
                || Stream.of(type.getInterfaces()).anyMatch(HandledErrors::isDeliberate)
                || Stream.of(type.getAnnotations()).anyMatch(a -> DELIBERATE.contains(a.annotationType().getName())));
    }

    /** Whether Spring Security's filters turn it into a 401 or 403. They look at causes too. */
    static boolean isDenial(Throwable error) {
        return hasCause(error, "org.springframework.security.");
    }

    /** Whether it may mean that a transaction around the handler has rolled back. */
    static boolean isRollback(Throwable error) {
        return Stream.of("java.sql.", "jakarta.persistence.", "jakarta.transaction.", "org.springframework.dao.",
                "org.springframework.transaction.").anyMatch(prefix -> hasCause(error, prefix));
    }

    private static boolean hasCause(Throwable error, String packagePrefix) {
        return Throwables.causes(error)
                .flatMap(cause -> Stream.<Class<?>>iterate(cause.getClass(), Objects::nonNull, Class::getSuperclass))
                .anyMatch(type -> type.getName().startsWith(packagePrefix));
    }

    /** Whether it comes from a PostAuthorize rule, which has no distinct exception type. */
    static boolean isDenialOfResult(Throwable error) {
        return Throwables.causes(error).anyMatch(Internals::deniesResult);
    }
}
