package dev.semel.internal.values;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.ElementCollection;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.PersistenceConfiguration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.Test;

/** How {@code steps.each} compares items that are Hibernate's entities. */
class LazyItemsTest {
    @Entity(name = "subscriber")
    static class Subscriber {
        @Id
        long id;
        @ManyToOne(fetch = FetchType.LAZY)
        Subscriber sponsor;
        @ElementCollection
        List<String> topics = new ArrayList<>(List.of("news"));
    }

    record Mail(Subscriber to, List<String> topics) {
    }

    @Test
    void comparingLoadsNoLazyRelationAndIsNotChangedByALoad() {
        try (EntityManagerFactory factory = new PersistenceConfiguration("items").managedClass(Subscriber.class)
                .property(PersistenceConfiguration.JDBC_URL, "jdbc:h2:mem:items")
                .property(PersistenceConfiguration.SCHEMAGEN_DATABASE_ACTION, "create").createEntityManagerFactory();
                EntityManager entities = factory.createEntityManager()) {
            factory.runInTransaction(saving -> {
                Subscriber first = new Subscriber();
                Subscriber second = new Subscriber();
                second.id = 1;
                second.sponsor = first;
                saving.persist(first);
                saving.persist(second);
            });
            Subscriber found = entities.find(Subscriber.class, 1L);
            Mail mail = new Mail(found, Collections.unmodifiableList(found.topics));
            long digest = Rows.digest(mail);
            assertThat(digest).as("a view is not compared").isNegative();
            assertThat(Rows.digest(found)).isNotNegative();
            assertThat(Rows.isReadOnce(found.topics)).isFalse();
            assertThat(Rows.digest(found.sponsor))
                    .isNotEqualTo(Rows.digest(entities.getReference(Subscriber.class, 7L)));
            assertThat(Hibernate.isInitialized(found.sponsor)).isFalse();
            assertThat(Hibernate.isInitialized(found.topics)).isFalse();
            Hibernate.initialize(found.sponsor);
            Hibernate.initialize(found.topics);
            assertThat(Rows.digest(mail)).isEqualTo(digest);
        }
    }
}
