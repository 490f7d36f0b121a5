package dev.semel.internal.introspection;

import dev.semel.internal.Log;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Every read of stack frames, and of the private fields of values. README.md says what each prevents. */
public final class Internals {
    private static final Pattern CONTAINER = Pattern.compile("ListenerContainer|MessageListenerAdapter");
    private static final String POST_AUTHORIZE =
            "org.springframework.security.authorization.method.AuthorizationManagerAfterMethodInterceptor";
    private static final String POST_AUTHORIZE_METHOD = "attemptAuthorization";

    private Internals() {
    }

    /** Spring's messaging projects share no hook. An unrecognized container gets the exception; its key is kept. */
    public static boolean isInListenerContainer() {
        return StackWalker.getInstance()
                .walk(all -> all.map(StackWalker.StackFrame::getClassName).anyMatch(CONTAINER.asPredicate()));
    }

    /**
     * Whether an error may come from PostAuthorize, which has no distinct exception type. If the JVM records no
     * frames, or Spring Security lacks the expected method, every denial may, and so none frees its key.
     */
    public static boolean deniesResult(Throwable error) {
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
    public static List<Field> fieldsOf(Class<?> type) {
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
    public static List<Object> capturedBy(Object function) {
        return Stream.of(function.getClass().getDeclaredFields())
                .filter(field -> !Modifier.isStatic(field.getModifiers()) && field.trySetAccessible())
                .map(field -> read(field, function)).toList();
    }

    public static Object read(Field field, Object owner) {
        try {
            return field.get(owner);
        } catch (IllegalAccessException e) {
            throw new IllegalStateException(field + " was made accessible", e);
        }
    }

    private static boolean open(Field field) {
        boolean isOpen = field.trySetAccessible();
        if (!isOpen && field.getDeclaringClass().getClassLoader() != null) {
            Log.warn("Values are compared without " + field + ". Open its package to the module dev.semel.");
        }
        return isOpen;
    }
}
