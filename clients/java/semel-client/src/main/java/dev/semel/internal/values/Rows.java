package dev.semel.internal.values;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.internal.OptionalLibraries;
import dev.semel.internal.introspection.Internals;
import dev.semel.internal.stored.Digests;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.Currency;
import java.util.Date;
import java.util.Enumeration;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.Spliterator;
import java.util.concurrent.atomic.AtomicReference;
import java.util.regex.Pattern;
import java.util.stream.BaseStream;
import java.util.stream.Stream;
import org.hibernate.proxy.HibernateProxy;

/**
 * Tells whether two rows of an application's list are the same, and whether a row outlasts the reading of the next.
 * It reads fields and calls no getter, so it loads no lazy relation, and gives the same answer once one is loaded.
 */
public final class Rows {
    /** How many of a row's values are compared, the outermost first. An entity may reach its whole database. */
    private static final int MAX_VALUES = 256;
    /** The elements of a set are sorted by a digest that has this many times fewer values. */
    private static final int SORT_SHARE = 16;
    private static final Pattern JDK_MODULE = Pattern.compile("(java|jdk)\\..*");
    private static final Pattern ORM_CLASS = Pattern.compile(
            "(org\\.(hibernate|eclipse\\.persistence|apache\\.(openjpa|ibatis)|datanucleus)|io\\.ebean)\\..*");
    /** The containers that are no view of another, which could be a lazy one. */
    private static final Pattern OWN_ELEMENTS = Pattern.compile("java\\.util\\.(concurrent\\.)?\\w+"
            + "|java\\.util\\.(ImmutableCollections\\$|Arrays\\$|Collections\\$(Singleton|Empty|Copies)).*"
            + "|com\\.google\\.common\\.collect\\.\\w*Immutable.*");
    private static final ClassValue<Shape> SHAPES = new ClassValue<>() {
        @Override
        protected Shape computeValue(Class<?> type) {
            Kind kind = kindOf(type);
            boolean hidesValues = kind != Kind.ELEMENTS && isAny(type, Collection.class, Map.class, Proxy.class)
                    && !ORM_CLASS.matcher(type.getName()).matches();
            return new Shape(kind, kind == Kind.FIELDS ? Internals.fieldsOf(type) : List.of(), hidesValues);
        }
    };

    /** What makes up the value of a class's objects. */
    private enum Kind { TEXT, ELEMENTS, FIELDS, NOTHING }

    /** A container that is not read hides its values, unless it is an entity's relation. So does a dynamic proxy. */
    private record Shape(Kind kind, List<Field> fields, boolean hidesValues) {
    }

    private Rows() {
    }

    /**
     * A hash of a row's values, which is valid in this process only. It is negative if it does not cover them all. Two
     * rows with such a hash may still differ.
     */
    public static long digest(Object row) {
        return digest(row, MAX_VALUES);
    }

    /** Whether the row or one of its fields is single-use, such as an iterator or a stream. */
    public static boolean isReadOnce(Object row) {
        boolean isTuple = row instanceof Record || row instanceof Collection || row instanceof Map
                || row instanceof Map.Entry || row instanceof Object[];
        return Stream.concat(Stream.of(row), isTuple ? partsOf(row, MAX_VALUES, 0).stream() : Stream.empty())
                .anyMatch(part -> part instanceof Iterator || part instanceof BaseStream
                        || part instanceof Spliterator || part instanceof Enumeration);
    }

    private static long digest(Object row, int maxValues) {
        MessageDigest hash = Digests.sha256();
        List<Object> values = new ArrayList<>();
        values.add(row);
        boolean isPartial = false;
        for (int at = 0; at < values.size(); at++) {
            Object value = values.get(at);
            List<?> parts = partsOf(value, maxValues - values.size(), maxValues / SORT_SHARE);
            byte[] own = value instanceof byte[] bytes ? bytes : textOf(value).getBytes(UTF_8);
            hash.update(ByteBuffer.allocate(2 * Integer.BYTES).putInt(own.length).putInt(parts.size()).flip());
            hash.update(own);
            values.addAll(parts);
            isPartial |= value != null && SHAPES.get(value.getClass()).hidesValues();
        }
        long number = ByteBuffer.wrap(hash.digest()).getLong() >>> 1;
        // A map's entry needs room for two values.
        return isPartial || values.size() >= maxValues - 1 ? ~number : number;
    }

    /** What a value has apart from its parts. Which List, Set or Map implementation holds those does not count. */
    private static String textOf(Object value) {
        if (value == null) {
            return "";
        }
        Class<?> type = value.getClass();
        Kind kind = SHAPES.get(type).kind();
        return switch (value) {
            case Collection<?> all when kind == Kind.ELEMENTS -> (all instanceof Set ? "set " : "list ") + all.size();
            case Map<?, ?> all when kind == Kind.ELEMENTS -> "map " + all.size();
            case Map.Entry<?, ?> _ when kind == Kind.ELEMENTS -> "entry";
            case Object[] all -> "array " + all.length;
            case Date date -> "date " + date.getTime();
            case ByteBuffer bytes -> "buffer " + bytes.hashCode();
            case Enum<?> constant -> type.getName() + " " + constant.name();
            default -> type.isArray() ? Arrays.deepToString(new Object[] {value})
                    : kind == Kind.TEXT ? type.getName() + " " + value : type.getName();
        };
    }

    /** Up to {@code room} parts. Those of a set or a map are sorted by digests of {@code sortValues} values. */
    private static List<?> partsOf(Object value, int room, int sortValues) {
        if (value == null || room <= 0) {
            return List.of();
        }
        if (OptionalLibraries.HIBERNATE_PROXIES && Proxies.isOne(value)) {
            return Stream.ofNullable(Proxies.idOf(value)).toList();
        }
        Shape shape = SHAPES.get(value.getClass());
        if (shape.kind() != Kind.ELEMENTS) {
            return shape.fields().stream().limit(room).map(field -> Internals.read(field, value)).toList();
        }
        try {
            return switch (value) {
                case Map<?, ?> all -> sorted(all.entrySet().stream().limit(room / 2).map(Rows::pairOf), sortValues);
                case Set<?> all -> sorted(all.stream().limit(room).map(one -> Stream.of(one).toList()), sortValues);
                case Collection<?> all -> all.stream().limit(room).toList();
                case Object[] all -> Stream.of(all).limit(room).toList();
                case Map.Entry<?, ?> entry -> pairOf(entry);
                case Optional<?> optional -> optional.stream().toList();
                default -> Stream.ofNullable(((AtomicReference<?>) value).get()).toList();
            };
        } catch (RuntimeException e) {
            // A running item is changing a container that it shares with this one.
            return List.of();
        }
    }

    private static List<?> pairOf(Map.Entry<?, ?> entry) {
        return Arrays.asList(entry.getKey(), entry.getValue());
    }

    /** The members of these groups, in an order that depends only on the first of each. */
    private static List<?> sorted(Stream<List<?>> groups, int sortValues) {
        record Ranked(long rank, List<?> group) {
        }

        return groups.map(group -> new Ranked(sortValues == 0 ? 0 : digest(group.getFirst(), sortValues), group))
                .sorted(Comparator.comparingLong(Ranked::rank)).flatMap(one -> one.group().stream()).toList();
    }

    private static Kind kindOf(Class<?> type) {
        if (ORM_CLASS.matcher(type.getName()).matches() || Enum.class.isAssignableFrom(type)) {
            return Kind.NOTHING;
        }
        if (type.isArray()) {
            return type.componentType().isPrimitive() ? Kind.NOTHING : Kind.ELEMENTS;
        }
        if (isAny(type, Collection.class, Map.class)) {
            boolean hasOwnElements = Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass)
                    .filter(one -> one != Object.class && !Modifier.isAbstract(one.getModifiers()))
                    .anyMatch(one -> OWN_ELEMENTS.matcher(one.getName()).matches());
            boolean mayBeLazy = OptionalLibraries.JPA || OptionalLibraries.HIBERNATE_PROXIES;
            // Another library's container may be remote.
            return hasOwnElements || isOfJdk(type) && !mayBeLazy ? Kind.ELEMENTS
                    : isOfJdk(type) ? Kind.NOTHING : Kind.FIELDS;
        }
        if (!isOfJdk(type)) {
            return Kind.FIELDS;
        }
        return isAny(type, Map.Entry.class, Optional.class, AtomicReference.class) ? Kind.ELEMENTS
                : isAny(type, Number.class, CharSequence.class, Currency.class, Class.class) || hasEquals(type)
                        ? Kind.TEXT : Kind.NOTHING;
    }

    private static boolean isAny(Class<?> type, Class<?>... bases) {
        return Stream.of(bases).anyMatch(base -> base.isAssignableFrom(type));
    }

    /** The JDK's fields cannot be read. The module of a dynamic proxy has no layer. */
    private static boolean isOfJdk(Class<?> type) {
        Module module = type.getModule();
        return module.getLayer() != null && JDK_MODULE.matcher(module.getName()).matches();
    }

    private static boolean hasEquals(Class<?> type) {
        return Stream.of(type.getMethods())
                .anyMatch(method -> method.getName().equals("equals") && method.getDeclaringClass() != Object.class);
    }

    /** Keeps Hibernate's classes out of the outer one. A proxy counts as its id, whether or not it is loaded. */
    private static final class Proxies {
        static boolean isOne(Object value) {
            return value instanceof HibernateProxy;
        }

        static Object idOf(Object proxy) {
            return ((HibernateProxy) proxy).getHibernateLazyInitializer().getInternalIdentifier();
        }
    }
}
