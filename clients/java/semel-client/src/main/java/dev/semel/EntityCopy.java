package dev.semel;

import dev.semel.exception.ConfigurationException;
import java.lang.ref.WeakReference;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.WeakHashMap;
import java.util.function.Supplier;

/**
 * A JPA entity in a step's result. It was read from JSON, so it is detached and lacks the fields that JSON leaves out.
 * Reading it is harmless. This refuses a save that would erase such a field, and a change that nothing saves.
 */
final class EntityCopy implements StepProgress.Guard {
    /** Each lives as long as its request. */
    private static final Map<Identity, WeakReference<EntityCopy>> ALL =
            Collections.synchronizedMap(new WeakHashMap<>());

    private final Identity identity;
    private final String step;
    private final StateFields fields;
    private final boolean seesSaves;
    private final EntityState initial;
    private volatile EntityState saved;
    private volatile boolean isManaged;

    private EntityCopy(Object entity, String step, SemelClient client) {
        this.identity = new Identity(entity);
        this.step = step;
        this.fields = client.codec().fields();
        this.seesSaves = OptionalLibraries.HIBERNATE && HibernateSaves.watch(client.transactionManagers());
        this.initial = state();
        this.saved = initial;
        ALL.put(identity, new WeakReference<>(this));
    }

    private record Identity(Object entity) {
        @Override
        public boolean equals(Object other) {
            return other instanceof Identity that && entity == that.entity;
        }

        @Override
        public int hashCode() {
            return System.identityHashCode(entity);
        }
    }

    static List<EntityCopy> allIn(Object result, String step, SemelClient client) {
        return EntityState.entitiesIn(result, client.codec().fields())
                .map(entity -> new EntityCopy(entity, step, client)).toList();
    }

    static Optional<EntityCopy> find(Object entity) {
        return Optional.ofNullable(ALL.get(new Identity(entity))).map(WeakReference::get).filter(one -> !one.isManaged);
    }

    @Override
    public void beforeTransaction() {
        if (!seesSaves) {
            beforeMerge(() -> null);
        } else if (!isManaged) {
            saved = state();
        }
    }

    @Override
    public void beforeCommit() {
        if (!isManaged && !saved.values.equals(state().values)) {
            throw refusal("a change to it would be lost");
        }
    }

    /** {@code row} loads the entity from the database, or gives null. */
    void beforeMerge(Supplier<Object> row) {
        EntityState now = state();
        for (String path : initial.hidden) {
            if (now.at(path).equals(initial.at(path))) {
                Object stored = row.get();
                if (stored == null || !now.at(path).equals(new EntityState(stored, fields).at(path))) {
                    throw refusal("saving it would erase " + path.substring(1) + ", which JSON leaves out");
                }
            }
        }
        saved = now;
    }

    /** The copy itself is inserted or updated, so its session follows it from now on. */
    void beforeWrite() {
        beforeMerge(() -> null);
        isManaged = true;
    }

    private EntityState state() {
        return new EntityState(identity.entity(), fields);
    }

    private ConfigurationException refusal(String harm) {
        return new ConfigurationException("The step '" + step + "' has returned a copy of the entity "
                + identity.entity().getClass().getName() + ", and " + harm + ". Load it by its id in the later step.");
    }
}
