package dev.semel.internal;

/** Which optional dependencies are on the class path. Check here before touching a class that uses one. */
public final class OptionalLibraries {
    public static final boolean SPRING_TX = has("org.springframework.transaction.support.TransactionSynchronization");
    public static final boolean SPRING_JDBC = has("org.springframework.jdbc.datasource.ConnectionHolder");
    public static final boolean SPRING_ORM = has("org.springframework.orm.jpa.EntityManagerHolder");
    /** Version 6 or later, under Spring. */
    public static final boolean HIBERNATE = SPRING_ORM && has("org.hibernate.event.spi.MergeContext");
    /** Any version, with or without Spring. */
    public static final boolean HIBERNATE_PROXIES = has("org.hibernate.proxy.HibernateProxy");
    public static final boolean JPA = has("jakarta.persistence.Entity") || has("javax.persistence.Entity");

    private OptionalLibraries() {
    }

    private static boolean has(String className) {
        try {
            Class.forName(className, false, OptionalLibraries.class.getClassLoader());
            return true;
        } catch (ClassNotFoundException e) {
            return false;
        }
    }
}
