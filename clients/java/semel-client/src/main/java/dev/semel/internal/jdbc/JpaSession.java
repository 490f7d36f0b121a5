package dev.semel.internal.jdbc;

import dev.semel.internal.OptionalLibraries;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A JPA session that Spring has bound to this thread. JPA tells little about it, so this assumes the worst. */
public class JpaSession {
    public static List<JpaSession> all() {
        return !OptionalLibraries.SPRING_ORM ? List.of() : TransactionSynchronizationManager.getResourceMap().values()
                .stream().flatMap(JpaSession::of).toList();
    }

    private static Stream<JpaSession> of(Object resource) {
        return resource instanceof EntityManagerHolder holder
                ? Stream.of(OptionalLibraries.HIBERNATE ? HibernateSession.wrap(holder) : new JpaSession())
                : Stream.empty();
    }

    public boolean hasEntities() {
        return true;
    }

    /** From now on, an id generator gets a connection of its own, also in a transaction step. */
    public void letIdGeneratorsCommit() {
    }

    /** Callers that wait for durable functions could otherwise hold all the connections that those need. */
    public void releaseConnection() {
    }
}
