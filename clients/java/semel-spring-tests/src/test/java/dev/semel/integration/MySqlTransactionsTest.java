package dev.semel.integration;

import org.springframework.test.context.TestPropertySource;

@TestPropertySource(properties = "test.driver=mysql")
class MySqlTransactionsTest extends TransactionsTest {
}
