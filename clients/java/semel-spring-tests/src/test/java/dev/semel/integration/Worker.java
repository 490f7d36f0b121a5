package dev.semel.integration;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.semel.OnFailure;
import dev.semel.spring.Idempotent;
import java.io.IOException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;

/** The process that {@link ListenersTest} kills. It configures no error handling, retries or acknowledgments. */
@AutoConfigured("DataSource|DataSourceTransactionManager|JdbcTemplate|Kafka|Rabbit")
class Worker {
    @Autowired
    private JdbcTemplate sql;

    public static void main(String[] args) throws IOException {
        new SpringApplicationBuilder(Worker.class).web(WebApplicationType.NONE).run(args);
        // Ends with the test, even if that is killed.
        System.in.read();
        Runtime.getRuntime().halt(0);
    }

    @KafkaListener(topics = "orders", groupId = "workers")
    @Idempotent(operation = "kafka", key = "#record.key()", onFailure = OnFailure.RECEIPT)
    void onRecord(ConsumerRecord<String, String> record) throws InterruptedException {
        insert("kafka", record.value());
    }

    @RabbitListener(queues = "orders")
    @Idempotent(operation = "rabbit", key = "#message.messageProperties.messageId", onFailure = OnFailure.RECEIPT)
    void onMessage(Message message) throws InterruptedException {
        insert("rabbit", new String(message.getBody(), UTF_8));
    }

    private void insert(String broker, String id) throws InterruptedException {
        sql.update("INSERT INTO effects VALUES (?, ?, ?)", broker, id, ProcessHandle.current().pid());
        Thread.sleep(50);
        if (sql.queryForList("SELECT id FROM failing", String.class).contains(id)) {
            sql.execute("SELECT nextval('failures')");
            throw new IllegalStateException("the test says so");
        }
    }
}
