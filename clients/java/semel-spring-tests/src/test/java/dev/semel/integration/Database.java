package dev.semel.integration;

import static java.util.Objects.requireNonNull;

import java.net.URI;
import java.util.UUID;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** A fresh database on a server that scripts/with-postgres or scripts/with-mysql has started and will delete. */
final class Database {
    private Database() {
    }

    /** Returns its URL for the driver {@code postgresql}, {@code mariadb} or {@code mysql}, or {@code h2} in memory. */
    static String create(String driver) {
        if (driver.equals("h2")) {
            return "jdbc:h2:mem:" + UUID.randomUUID();
        }
        String server = System.getenv(driver.equals("postgresql") ? "SEMEL_TEST_POSTGRES" : "SEMEL_TEST_MYSQL");
        URI uri = URI.create(requireNonNull(server, "run under scripts/with-postgres and scripts/with-mysql"));
        String url = "jdbc:" + driver + "://" + uri.getHost() + ":" + uri.getPort() + "%s?user=" + uri.getUserInfo();
        String name = "java_" + UUID.randomUUID().toString().replace("-", "");
        new JdbcTemplate(new DriverManagerDataSource(url.formatted(uri.getPath()))).execute("CREATE DATABASE " + name);
        return url.formatted("/" + name);
    }
}
