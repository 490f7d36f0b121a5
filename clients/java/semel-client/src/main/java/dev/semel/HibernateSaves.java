package dev.semel;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import org.hibernate.Hibernate;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeContext;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.metamodel.model.domain.JpaMetamodel;
import org.springframework.transaction.support.ResourceTransactionManager;

/** Event listeners that tell an {@link EntityCopy} when Hibernate is about to save it. */
final class HibernateSaves implements MergeEventListener {
    private static final Set<Object> WATCHED = Collections.newSetFromMap(new WeakHashMap<>());

    /** Returns whether one of these transaction managers uses Hibernate. */
    static synchronized boolean watch(List<?> managers) {
        boolean isFound = false;
        for (Object one : managers) {
            if (one instanceof ResourceTransactionManager manager
                    && manager.getResourceFactory() instanceof EntityManagerFactory factory
                    && factory.getMetamodel() instanceof JpaMetamodel) {
                register(factory.unwrap(SessionFactoryImplementor.class).getEventEngine().getListenerRegistry());
                isFound = true;
            }
        }
        return isFound;
    }

    private static void register(EventListenerRegistry registry) {
        if (!WATCHED.contains(registry)) {
            registry.getEventListenerGroup(EventType.MERGE).prependListener(new HibernateSaves());
            registry.getEventListenerGroup(EventType.PRE_INSERT).appendListener(event -> onWrite(event.getEntity()));
            registry.getEventListenerGroup(EventType.PRE_UPDATE).appendListener(event -> onWrite(event.getEntity()));
            WATCHED.add(registry);
        }
    }

    /** Returns false, which lets the write go ahead. */
    private static boolean onWrite(Object entity) {
        EntityCopy.find(entity).ifPresent(EntityCopy::beforeWrite);
        return false;
    }

    @Override
    public void onMerge(MergeEvent event) {
        Object entity = event.getOriginal();
        EntityCopy.find(entity).ifPresent(copy -> copy.beforeMerge(() -> {
            EntityManager session = event.getSession();
            Object id = session.getEntityManagerFactory().getPersistenceUnitUtil().getIdentifier(entity);
            return id == null ? null : Hibernate.unproxy(session.find(entity.getClass(), id));
        }));
    }

    @Override
    public void onMerge(MergeEvent event, MergeContext cascade) {
        onMerge(event);
    }
}
