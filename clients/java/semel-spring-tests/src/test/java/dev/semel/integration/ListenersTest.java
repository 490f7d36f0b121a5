package dev.semel.integration;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import dev.semel.Claim;
import dev.semel.ClaimResult;
import dev.semel.RunRequest;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Date;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.awaitility.core.ConditionFactory;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.kafka.test.EmbeddedKafkaKraftBroker;

/** Two workers on real brokers. Every message is sent twice, and must have one effect. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class ListenersTest {
    @RegisterExtension
    static SemelExtension semel = new SemelExtension();
    private static final int KILLS = Integer.getInteger("kills", 6);
    private static final Path LOG = Path.of("target/workers.log");
    private static final int PARTITIONS = 4;
    private static final ConditionFactory PATIENTLY =
            await().atMost(Duration.ofMinutes(4)).pollInterval(Duration.ofMillis(250));

    private final String url = Database.create("postgresql");
    private final JdbcTemplate sql = new JdbcTemplate(new SingleConnectionDataSource(url, true));
    private final Deque<AutoCloseable> resources = new ArrayDeque<>();
    private final List<Process> workers = new ArrayList<>();
    private final List<String> sent = new ArrayList<>();
    private EmbeddedKafkaKraftBroker kafka;
    private RabbitBroker rabbit;
    private KafkaProducer<String, String> producer;

    @BeforeAll
    void start(@TempDir Path directory) throws IOException {
        sql.execute("CREATE TABLE effects (broker text, id text, pid bigint); CREATE TABLE failing (id text);"
                + " CREATE SEQUENCE failures");
        Files.deleteIfExists(LOG);
        rabbit = new RabbitBroker(directory);
        resources.push(rabbit);
        kafka = new EmbeddedKafkaKraftBroker(1, PARTITIONS, "orders");
        kafka.adminTimeout(120).afterPropertiesSet();
        resources.push(kafka::destroy);
        producer = new KafkaProducer<>(Map.of("bootstrap.servers", kafka.getBrokersAsString()),
                new StringSerializer(), new StringSerializer());
        resources.push(producer);
        rabbit.declare("orders", Map.of());
        resources.push(() -> workers.forEach(worker -> worker.destroyForcibly().onExit().join()));
    }

    @AfterAll
    void stop() throws Exception {
        for (AutoCloseable resource : resources) {
            resource.close();
        }
    }

    @Test
    void eachMessageHasOneEffect() throws Exception {
        startWorker();
        startWorker();
        send("first");
        awaitEffects();
        waitsForAKeyThatAnotherConsumerHolds();
        backsOffWhileTheListenerFails();
        semel.storeDown(() -> {
            send("outage");
            Thread.sleep(10_000);
        });
        assertThat(LOG).content().contains("waits for Semel").doesNotContain("Consumer raised exception");
        survivesKills();
        // These come after every duplicate.
        for (int partition = 0; partition < PARTITIONS; partition++) {
            send("last-" + partition);
        }
        awaitEffects();
    }

    private void waitsForAKeyThatAnotherConsumerHolds() throws Exception {
        RunRequest.Builder held = RunRequest.builder().key("held");
        List<ClaimResult> claims = List.of(semel.client().claim(held.operation("kafka").payload("held").build()),
                semel.client().claim(held.operation("rabbit").payload("held".getBytes(UTF_8)).build()));
        send("held");
        // Longer than Spring's ten deliveries of a record, and than a quorum queue's twenty at one a second.
        Thread.sleep(25_000);
        claims.forEach(claim -> ((Claim) claim).close());
        awaitEffects();
    }

    private void backsOffWhileTheListenerFails() throws Exception {
        sql.update("INSERT INTO failing VALUES ('failing')");
        long start = System.nanoTime();
        send("failing");
        Thread.sleep(15_000);
        sql.update("DELETE FROM failing");
        long failures = sql.queryForObject("SELECT last_value FROM failures", long.class);
        assertThat(failures).isBetween(2L, 4 * TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - start));
        awaitEffects();
    }

    private void survivesKills() throws Exception {
        Random random = new Random();
        for (int kill = 0; kill < KILLS; kill++) {
            Process victim = workers.get(random.nextInt(workers.size()));
            String count = "SELECT count(*) FROM effects WHERE broker = 'kafka' AND pid = " + victim.pid();
            int before = sql.queryForObject(count, int.class);
            PATIENTLY.pollInterval(Duration.ofSeconds(1)).until(() -> {
                send("Köln-" + sent.size());
                return sql.queryForObject(count, int.class) > before;
            });
            for (int burst = 0; burst < 20; burst++) {
                send("Köln-" + sent.size());
            }
            Thread.sleep(100 + random.nextInt(600));
            victim.destroyForcibly().waitFor();
            workers.remove(victim);
            startWorker();
        }
    }

    private void send(String id) throws Exception {
        sent.add(id);
        for (int copy = 0; copy < 2; copy++) {
            producer.send(new ProducerRecord<>("orders", (sent.size() + 2 * copy) % PARTITIONS, id, id)).get();
            rabbit.template.send("orders",
                    MessageBuilder.withBody(id.getBytes(UTF_8)).setMessageId(id).setTimestamp(new Date()).build());
        }
    }

    private void awaitEffects() {
        for (String broker : List.of("kafka", "rabbit")) {
            PATIENTLY.untilAsserted(() -> assertThat(
                    sql.queryForList("SELECT id FROM effects WHERE broker = ?", String.class, broker))
                    .as(broker).containsExactlyInAnyOrderElementsOf(sent));
        }
        System.out.println(sent.size() + " messages have one effect on each broker");
    }

    private void startWorker() throws IOException {
        workers.add(new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC", "-cp", System.getProperty("java.class.path"), Worker.class.getName(),
                "--semel.endpoint=" + semel.endpoint(), "--semel.receipts.create-table=true",
                "--spring.datasource.url=" + url, "--spring.datasource.hikari.maximum-pool-size=2",
                "--spring.rabbitmq.addresses=127.0.0.1:" + rabbit.port,
                "--spring.kafka.bootstrap-servers=" + kafka.getBrokersAsString(),
                "--spring.kafka.consumer.auto-offset-reset=earliest",
                // Only to shorten the rebalance after a kill.
                "--spring.kafka.consumer.properties.session.timeout.ms=10000")
                .redirectErrorStream(true)
                .redirectOutput(ProcessBuilder.Redirect.appendTo(LOG.toFile()))
                .start());
    }
}
