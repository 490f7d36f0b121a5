package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import com.fasterxml.jackson.databind.JsonNode;
import dev.semel.internal.Wire;
import dev.semel.junit.SemelExtension;
import dev.semel.spring.CurrentClaim;
import dev.semel.spring.Idempotent;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Controller;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.ui.Model;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.ResponseBody;
import org.springframework.web.server.ResponseStatusException;
import org.springframework.web.servlet.View;
import org.springframework.web.servlet.mvc.support.RedirectAttributes;
import org.springframework.web.servlet.view.AbstractView;

/** Spring handlers with RECEIPT, on H2. */
@ExtendWith(SemelExtension.class)
class ReceiptRoutesTest {
    private static final String[] FORM = {"Content-Type", "application/x-www-form-urlencoded"};
    private static ConfigurableApplicationContext context;
    private static JdbcTemplate sql;
    /** What the route /script does next. It is not in the request, which must be the same in a retry. */
    private static volatile JsonNode script;
    private static volatile String downstreamKey;

    private Caller caller;

    @BeforeAll
    static void start(@TempDir Path directory) {
        context = SpringApplication.run(Routes.class, "--server.address=127.0.0.1", "--server.port=0",
                "--server.tomcat.basedir=" + directory, "--server.shutdown=immediate",
                "--spring.autoconfigure.exclude=", "--semel.receipts.create-table=true", "--semel.http.shared=true",
                "--semel.http.release-on=401", "--semel.endpoint=" + Fixtures.KIT.endpoint(),
                "--semel.api-call-timeout=1m");
        sql = context.getBean(JdbcTemplate.class);
        sql.execute("CREATE TABLE items (name varchar(64) PRIMARY KEY)");
    }

    @AfterAll
    static void stop() {
        if (context != null) {
            context.close();
        }
    }

    @BeforeEach
    void reset() {
        sql.execute("DELETE FROM items; DELETE FROM semel_receipts");
        caller = new Caller(context.getEnvironment().getProperty("local.server.port", int.class));
    }

    @TestFactory
    Stream<DynamicTest> aRouteThatFails() throws IOException {
        return Wire.JSON.readTree(Fixtures.ROOT.resolve("conformance/receipts/routes.json").toFile()).valueStream()
                .map(one -> dynamicTest(one.get("name").asText(), () -> follow(one)));
    }

    private void follow(JsonNode test) throws Exception {
        reset();
        script = test.get("do");
        if (test.path("after_crash").asBoolean()) {
            sql.execute("ALTER TABLE semel_receipts RENAME TO hidden");
            assertThat(caller.post("/script", "").statusCode()).isEqualTo(500);
            sql.execute("ALTER TABLE hidden RENAME TO semel_receipts");
        }
        HttpResponse<String> failure = caller.post("/script", "");
        assertThat(failure.statusCode()).isEqualTo(500);
        assertThat(failure.headers().firstValue("Semel-Effect")).contains("unknown");
        List<String> rows = rows();
        String state = state("/script");
        assertThat(test.get("ends")).contains(Wire.JSON.<JsonNode>valueToTree(Map.of("state", state, "rows", rows)));
        if (state.equals("absent")) {
            assertThat(sql.queryForList("SELECT id FROM semel_receipts WHERE outcome IS NULL AND fence > 0",
                    String.class)).containsExactly(downstreamKey);
        }
        script = Wire.JSON.valueToTree(List.of(List.of("insert", "retry")));
        caller.post("/script", "");
        assertThat(rows()).isEqualTo(rows.isEmpty() ? List.of("retry") : rows);
    }

    @Test
    void afterARollbackAFailedStatusFreesTheKeyAndARefusalIsRecorded() throws Exception {
        assertThat(caller.post("/status/503", "").statusCode()).isEqualTo(503);
        assertThat(state("/status/503")).isEqualTo("absent");
        assertThat(caller.post("/status/422", "").statusCode()).isEqualTo(422);
        assertThat(state("/status/422")).isEqualTo("completed");
        assertThat(rows()).isEmpty();
    }

    @Test
    void aFormThatRedirectsIsSavedOnceAndItsSessionIsNotRecorded() throws Exception {
        HttpResponse<String> first = caller.post("/form", "name=tea", FORM);
        assertThat(first.statusCode()).isEqualTo(302);
        assertThat(first.headers().firstValue("Location").orElseThrow()).contains("/done;jsessionid=");
        HttpResponse<String> retry = caller.post("/form", "name=tea", FORM);
        Caller.assertReplay(first, retry);
        assertThat(retry.headers().firstValue("Location").orElseThrow()).endsWith("/done?item=tea");
        assertThat(rows()).containsExactly("tea");
        String receipt = new String(
                sql.queryForObject("SELECT outcome FROM semel_receipts", byte[].class), StandardCharsets.UTF_8);
        assertThat(List.of(receipt, Fixtures.get("POST /form", caller.key()).toString()))
                .allMatch(stored -> stored.contains("/done?item=tea") && !stored.contains("jsessionid"));
    }

    @Test
    void aFormIsShownAgainFromItsTemplate() throws Exception {
        HttpResponse<String> first = caller.post("/form", "name=", FORM);
        assertThat(first.body()).isEqualTo("enter a name");
        Caller.assertReplay(first, caller.post("/form", "name=", FORM));
    }

    @Test
    void aForwardIsRolledBack() throws Exception {
        assertThat(caller.post("/forward", "").statusCode()).isEqualTo(500);
        assertThat(rows()).isEmpty();
    }

    private String state(String path) {
        return Fixtures.client().find(new RecordId(null, null, "POST " + path, caller.key()))
                .path("state").asText("absent");
    }

    private static List<String> rows() {
        return sql.queryForList("SELECT name FROM items ORDER BY name", String.class);
    }

    private static void insert(String name) {
        sql.update("INSERT INTO items VALUES (?)", name);
    }

    @Controller
    @EnableAutoConfiguration
    static class Routes {
        @ResponseBody
        @PostMapping("/script")
        @Idempotent(onFailure = OnFailure.RECEIPT)
        void perform() {
            downstreamKey = CurrentClaim.get().downstreamKey();
            for (JsonNode action : script) {
                switch (action.get(0).asText()) {
                    case "insert" -> insert(action.get(1).asText());
                    case "sql" -> sql.execute(action.get(1).asText());
                    case "fail" -> throw new ArithmeticException("planned");
                    default -> throw new AssertionError("unknown action " + action);
                }
            }
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    throw new ArithmeticException("planned after the commit");
                }
            });
        }

        @PostMapping("/status/{status}")
        @Idempotent(onFailure = OnFailure.RECEIPT)
        String refuse(@PathVariable int status) {
            insert("undone");
            throw new ResponseStatusException(HttpStatus.valueOf(status));
        }

        @PostMapping("/form")
        @Idempotent(onFailure = OnFailure.RECEIPT)
        String save(@RequestParam String name, Model model, RedirectAttributes next) {
            if (name.isEmpty()) {
                model.addAttribute("error", "enter a name");
                return "template";
            }
            insert(name);
            // A flash attribute starts a session.
            next.addAttribute("item", name).addFlashAttribute("notice", "saved");
            return "redirect:/done";
        }

        @Bean
        View template() {
            return new AbstractView() {
                @Override
                protected void renderMergedOutputModel(Map<String, Object> model, HttpServletRequest request,
                        HttpServletResponse response) throws IOException {
                    response.getWriter().print(model.get("error"));
                }
            };
        }

        @PostMapping("/forward")
        @Idempotent(onFailure = OnFailure.RECEIPT)
        String forward() {
            insert("undone");
            return "forward:/done";
        }
    }
}
