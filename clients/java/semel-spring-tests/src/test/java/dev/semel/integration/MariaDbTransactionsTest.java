package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.JdbcReceipts;
import java.sql.SQLException;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.test.context.TestPropertySource;

@TestPropertySource(properties = "test.driver=mariadb")
class MariaDbTransactionsTest extends TransactionsTest {
    @ParameterizedTest
    @ValueSource(strings = {"mariadb", "mysql"})
    void needsInnoDb(String driver) throws SQLException {
        JdbcTemplate db = new JdbcTemplate(new DriverManagerDataSource(Database.create(driver)));
        JdbcReceipts own = JdbcReceipts.create(semel.client(), db.getDataSource());
        db.execute("CREATE TABLE semel_receipts (id int) ENGINE=MyISAM");
        assertThatThrownBy(() -> own.runOnce(REQUEST, int.class, connection -> 1)).hasMessageContaining("InnoDB");
        db.execute("DROP TABLE semel_receipts");
        own.createTable();
        assertThat(own.runOnce(REQUEST, int.class, connection -> 3).value()).isEqualTo(3);
    }
}
