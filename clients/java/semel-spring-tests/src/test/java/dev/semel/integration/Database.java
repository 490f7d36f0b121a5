package dev.semel.integration;

import static java.util.Objects.requireNonNull;

import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Locale;
import java.util.UUID;

/** A fresh database on a server that check-long has started and will delete. */
public final class Database {
    private Database() {
    }

    /** Returns its URL for the driver {@code postgresql}, {@code mariadb} or {@code mysql}, or {@code h2} in memory. */
    public static String create(String driver) {
        return create(driver, driver);
    }

    /** The drivers of MariaDB and MySQL also work with each other's server. */
    public static String create(String driver, String server) {
        if (driver.equals("h2")) {
            return "jdbc:h2:mem:" + UUID.randomUUID();
        }
        String variable = "SEMEL_TEST_" + (server.equals("postgresql") ? "POSTGRES" : server.toUpperCase(Locale.ROOT));
        URI uri = URI.create(requireNonNull(System.getenv(variable), "run clients/java/check-long"));
        String url = "jdbc:" + driver + "://" + uri.getHost() + ":" + uri.getPort() + "%s?user=" + uri.getUserInfo();
        if (driver.equals("mariadb")) {
            // This driver requires TLS by default, and the test's MariaDB has none.
            url += "&sslMode=disable";
        }
        String name = "java_" + UUID.randomUUID().toString().replace("-", "");
        try (Connection db = DriverManager.getConnection(url.formatted(uri.getPath()))) {
            db.createStatement().execute("CREATE DATABASE " + name);
        } catch (SQLException e) {
            throw new IllegalStateException(e);
        }
        return url.formatted("/" + name);
    }
}
