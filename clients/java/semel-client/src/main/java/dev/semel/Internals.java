package dev.semel;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * Every read of stack frames, and of the private fields of values. Each method says why no public hook will do, and
 * what happens if its assumption fails. The starter's SpringInternals has the private fields of Spring.
 * Tested with Java 17, Spring 6.2 and 7.1, Spring Security 6.5 and 7.2, and Hibernate 6.6 and 7.4.
 */
final class Internals {
    private static final Pattern CONTAINER = Pattern.compile("ListenerContainer|MessageListenerAdapter");
    private static final String POST_AUTHORIZE =
            "org.springframework.security.authorization.method.AuthorizationManagerAfterMethodInterceptor";
    private static final String POST_AUTHORIZE_METHOD = "attemptAuthorization";

    private Internals() {
    }

    /** Spring's messaging projects share no hook. An unrecognized container gets the exception; its key is kept. */
    static boolean isInListenerContainer() {
        return StackWalker.getInstance()
                .walk(all -> all.map(StackWalker.StackFrame::getClassName).anyMatch(CONTAINER.asPredicate()));
    }

    /** The JVM does not tell who has called exit. If this misses that thread, the exit takes the drain timeout. */
    static boolean isExiting(Thread thread) {
        return Stream.of(thread.getStackTrace()).anyMatch(frame -> frame.getClassName().equals("java.lang.Shutdown"));
    }

    /**
     * Whether an error may come from PostAuthorize, which has no distinct exception type. If the JVM records no
     * frames, or Spring Security lacks the expected method, every denial may, and so none frees its key.
     */
    static boolean deniesResult(Throwable error) {
        StackTraceElement[] frames = error.getStackTrace();
        return Stream.of(frames).filter(frame -> frame.getClassName().equals(POST_AUTHORIZE))
                .anyMatch(frame -> frame.getMethodName().equals(POST_AUTHORIZE_METHOD))
                || error.getClass().getName().matches("org.springframework.security.*DeniedException")
                && (frames.length == 0 || !hasPostAuthorize(error.getClass().getClassLoader()));
    }

    private static boolean hasPostAuthorize(ClassLoader loader) {
        try {
            return Stream.of(loader.loadClass(POST_AUTHORIZE).getDeclaredMethods())
                    .anyMatch(method -> method.getName().equals(POST_AUTHORIZE_METHOD));
        } catch (ClassNotFoundException | LinkageError e) {
            return false;
        }
    }

    /**
     * The fields of a value, except static, transient and generated ones. Released fingerprints include those that
     * Jackson leaves out, and cannot change, so a field that its module does not open is left out with a warning.
     */
    static List<Field> fieldsOf(Class<?> type) {
        return Stream.<Class<?>>iterate(type, one -> !one.getName().startsWith("java."), Class::getSuperclass)
                .flatMap(one -> Stream.of(one.getDeclaredFields()))
                .filter(field -> (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT)) == 0)
                .filter(field -> !field.getName().contains("$") && open(field))
                .toList();
    }

    /**
     * What a lambda or an anonymous class has captured. Hibernate has no event for a change to a detached entity.
     * A function whose module is not open shows nothing, and is repeated after a rollback like one without entities.
     */
    static List<Object> capturedBy(Object function) {
        return Stream.of(function.getClass().getDeclaredFields())
                .filter(field -> !Modifier.isStatic(field.getModifiers()) && field.trySetAccessible())
                .map(field -> StateFields.read(field, function)).toList();
    }

    private static boolean open(Field field) {
        boolean isOpen = field.trySetAccessible();
        if (!isOpen && field.getDeclaringClass().getClassLoader() != null) {
            Log.warn("Values are compared without " + field + ". Open its package to the module dev.semel.");
        }
        return isOpen;
    }
}
