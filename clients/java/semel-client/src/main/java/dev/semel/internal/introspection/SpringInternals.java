package dev.semel.internal.introspection;

import java.lang.reflect.Modifier;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Every access to Spring's private fields. A missing one stops start-up. README.md says what each prevents. */
public final class SpringInternals {
    private SpringInternals() {
    }

    /** An inaccessible field stops start-up. */
    public static void copyFields(Object original, Object copy) {
        ReflectionUtils.doWithFields(original.getClass(), field -> {
            field.setAccessible(true);
            field.set(copy, field.get(original));
        }, field -> !Modifier.isStatic(field.getModifiers()));
    }

    public static boolean has(Object owner, String field) {
        return new DirectFieldAccessor(owner).isReadableProperty(field);
    }

    /** Null if the owner is. */
    public static Object get(Object owner, String field) {
        Assert.state(owner == null || has(owner, field), () -> "Semel cannot keep messages from being dropped, because "
                + owner.getClass().getName() + " has no field " + field + ". Upgrade Semel, or use Spring Boot 4.2.");
        return owner == null ? null : new DirectFieldAccessor(owner).getPropertyValue(field);
    }

    public static void set(Object owner, String field, Object value) {
        new DirectFieldAccessor(owner).setPropertyValue(field, value);
    }
}
