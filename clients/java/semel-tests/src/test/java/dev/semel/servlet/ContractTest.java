package dev.semel.servlet;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.MiddlewareSupport;
import dev.semel.OnFailure;
import dev.semel.Outcome;
import dev.semel.RunRequest;
import dev.semel.SemelClient;
import jakarta.servlet.http.HttpServletRequest;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Random;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;

/** Runs the shared vectors (conformance/http/vectors/README.md), and fuzzes the parsers with damaged copies. */
class ContractTest {
    private static final ObjectMapper JSON = Profiles.JSON;
    private static final Path ROOT = Path.of("../../..");
    /** It makes no calls. */
    private static final SemelClient CLIENT = SemelClient.builder().build();

    @TestFactory
    Stream<DynamicTest> vectors() {
        return Stream.of("options", "key", "operation", "fingerprint", "identity", "claim", "verdict", "outcome",
                "answer", "first_sent", "caller", "redirect", "instruction", "startup")
                .map(file -> DynamicTest.dynamicTest(file, () -> check(file)));
    }

    private static void check(String file) throws Exception {
        List<String> failures = new ArrayList<>();
        for (JsonNode vector : load(file)) {
            JsonNode expected = vector.get("expect");
            if (expected.has("refused")) {
                expected = JSON.valueToTree(Map.of("refused", Profiles.javaName(expected.get("refused").asText())));
            }
            JsonNode actual = run(vector.path("function").asText(file), vector);
            if (!actual.equals(expected)) {
                failures.add(vector.get("name") + ": " + actual + ", expected " + expected);
            }
        }
        assertThat(failures).isEmpty();
    }

    @Test
    void everyReasonToHoldAKeyHasItsAdvice() throws Exception {
        ObjectNode held = JSON.readTree(ROOT.resolve("conformance/http/rules.json").toFile()).withObject("/held");
        held.remove("about");
        for (Map.Entry<String, JsonNode> advice : held.properties()) {
            String step = advice.getKey().equals("step") ? "{value}" : "";
            JsonNode vector = JSON.valueToTree(
                    Map.of("answer", Map.of("kind", "indeterminate", "reason", advice.getKey(), "step", step)));
            assertThat(run("answer", vector).at("/json/detail").asText()).endsWith(advice.getValue().asText());
        }
    }

    @Test
    void scheme2IsUnchanged() throws Exception {
        JsonNode requests = JSON.readTree(ROOT.resolve("tests/vectors/fingerprint-v2.json").toFile()).get("requests");
        assertThat(requests).isNotEmpty();
        for (JsonNode sent : requests) {
            ObjectNode request = sent.deepCopy();
            request.set("headers", JSON.valueToTree(
                    sent.get("headers").propertyStream().map(h -> List.of(h.getKey(), h.getValue())).toList()));
            if (sent.has("body_bytes")) {
                request.put("body_base64", JSON.convertValue(sent.get("body_bytes"), byte[].class));
            }
            ObjectNode vector = JSON.createObjectNode().set("request", request);
            vector.set("options", request.deepCopy().retain("fingerprint", "fingerprint_headers"));
            assertThat(run("fingerprint", vector)).as(sent.get("name").asText()).isEqualTo(sent.get("digest"));
        }
    }

    @Test
    void aDamagedRequestGivesAResultOrAClientError() throws Exception {
        Random random = new Random(1);
        for (String file : List.of("key", "fingerprint", "identity", "claim", "caller")) {
            List<JsonNode> seeds = load(file).stream().filter(vector -> vector.toString().length() < 2000).toList();
            for (int round = 0; round < 500; round++) {
                ObjectNode vector = seeds.get(random.nextInt(seeds.size())).deepCopy();
                ObjectNode request = vector.withObject("/request");
                request.put("body_base64", Bytes.toArray(damage(random, bodyOf(request))));
                request.put("target", damage(random, request.path("target").asText("/orders")));
                for (JsonNode pair : request.path("headers")) {
                    ((ArrayNode) pair).set(1, damage(random, pair.get(1).asText()));
                }
                assertThat(run(file, vector).path("problem").asText()).as("%s", vector)
                        .isIn("", "key_invalid", "key_missing", "body_too_large", "invalid_argument");
            }
        }
    }

    @Test
    void longValuesDoNotOverflowTheStack() throws Exception {
        String quoted = '"' + "a\\\\".repeat(30_000) + '"';
        assertThat(Multipart.boundary("multipart/mixed; x=" + quoted + "; boundary=b")).contains("b");
        Run run = new Run(JSON.valueToTree(Map.of("request", Map.of("headers",
                List.of(List.of("idempotency-key", quoted), List.of("prefer", quoted + ", wait=3"))))));
        assertThatThrownBy(run::key).hasMessage(Rules.PROBLEM_KEY_TOO_LONG.detail());
        assertThat(new ClaimDetails(run.settings, run.request).waitTime()).hasSeconds(3);
    }

    private static String damage(Random random, String bytes) {
        String alphabet = "\r\n-;=\"\\%[]{}:,&./\0\377";
        int at = random.nextInt(bytes.length() + 1);
        int end = random.nextInt(8) == 0 ? bytes.length() : at + random.nextInt(4);
        String inserted = String.valueOf(alphabet.charAt(random.nextInt(alphabet.length()))).repeat(random.nextInt(3));
        return random.nextBoolean() ? bytes : new StringBuilder(bytes).replace(at, end, inserted).toString();
    }

    private static List<JsonNode> load(String file) throws IOException {
        String text = Pattern.compile("<<(\\d+)\\*(.*?)>>")
                .matcher(Files.readString(ROOT.resolve("conformance/http/vectors/" + file + ".json")))
                .replaceAll(found -> Matcher.quoteReplacement(found.group(2).repeat(Integer.parseInt(found.group(1)))));
        List<JsonNode> vectors = JSON.readTree(text).valueStream().filter(vector -> !vector.has("untyped")).toList();
        assertThat(vectors).isNotEmpty();
        return vectors;
    }

    private static JsonNode run(String file, JsonNode vector) throws Exception {
        try {
            return JSON.readTree(JSON.writeValueAsString(new Run(vector).call(file)));
        } catch (Problem problem) {
            return JSON.valueToTree(Map.of("problem", problem.code(), "detail", problem.getMessage()));
        } catch (IllegalArgumentException e) {
            if (!vector.path("expect").has("refused")) {
                throw e;
            }
            return JSON.valueToTree(Map.of("refused", Bytes.before(e.getMessage(), ":")));
        }
    }

    private static String bodyOf(JsonNode message) throws IOException {
        return message.has("body_base64")
                ? Bytes.of(message.get("body_base64").binaryValue()) : Bytes.utf8(message.path("body").asText());
    }

    private static ObjectNode withBody(ObjectNode message, String body) {
        try {
            return body.isEmpty() ? message : message.put("body", Bytes.text(body));
        } catch (CharacterCodingException e) {
            return message.put("body_base64", Bytes.toArray(body));
        }
    }

    private static List<Field> pairs(JsonNode list) {
        return list.valueStream().map(pair -> new Field(pair.get(0).asText(), pair.get(1).asText())).toList();
    }

    private static Headers headersOf(JsonNode message) {
        Headers headers = new Headers();
        pairs(message.path("headers")).forEach(pair -> headers.add(pair.name(), pair.value()));
        return headers;
    }

    private static final class Run {
        private final JsonNode vector;
        private final Settings settings;
        private final RequestHead request;
        private final Scope scope;
        private final Body body;

        Run(JsonNode vector) throws Exception {
            this.vector = vector;
            Engine engine = Profiles.builder(CLIENT, vector.path("options")).engine();
            settings = engine.settings();
            JsonNode sent = vector.path("request");
            String[] target = sent.path("target").asText("/orders").split("\\?", 2);
            Headers headers = headersOf(sent);
            request = new RequestHead(sent.path("method").asText("POST"), target[0],
                    target.length > 1 ? target[1] : null, headers, pairs(sent.path("peer")));
            HttpServletRequest onlyHeaders = (HttpServletRequest) Proxy.newProxyInstance(getClass().getClassLoader(),
                    new Class<?>[] {HttpServletRequest.class}, (self, method, args) -> headers.first((String) args[0]));
            Callbacks given = engine.callbacks();
            scope = Scope.of(settings, given.operation().apply(onlyHeaders), given.tenant().apply(onlyHeaders),
                    given.principal().apply(onlyHeaders));
            body = Body.of(headers, bodyOf(sent), settings.maxBodyBytes);
        }

        Object call(String file) throws Exception {
            return switch (file) {
                case "options" -> onlyExpected(options());
                case "startup" -> start();
                case "key" -> Objects.equals(key(), key()) ? key() : Map.of("random", true);
                case "operation" -> Identity.operation(request, scope.operation());
                case "fingerprint" -> Identity.of(settings, request, body, "k", scope, List.of()).fingerprint().hex();
                case "identity", "caller" -> key() == null ? null : identity(file.equals("caller"));
                case "redirect" -> redirect(vector.get("first").asText());
                case "claim" -> onlyExpected(claim());
                case "first_sent" -> firstSentAt();
                case "verdict" -> verdict(decide(vector.get("response"), vector.path("attempt")));
                case "instruction" -> instructions(vector.get("response"), vector.path("attempt"));
                case "outcome" -> outcome(vector.get("response"));
                default -> answer(vector.get("answer"));
            };
        }

        ObjectNode start() {
            Profiles.builder(CLIENT, vector.path("options")).build();
            return JSON.createObjectNode();
        }

        String firstSentAt() {
            RunRequest.Builder run = Overrides.placeholders();
            FirstSent.of(request.headers()).ifPresent(run::firstSentAt);
            String sent = MiddlewareSupport.prepare(CLIENT, run.build()).path("first_sent_at").textValue();
            return sent == null || sent.contains(".") ? sent : sent.replace("Z", ".000Z");
        }

        ObjectNode onlyExpected(ObjectNode all) {
            return all.retain(vector.get("expect").propertyStream().map(Map.Entry::getKey).toList());
        }

        ObjectNode options() {
            return JSON.createObjectNode().put("key", settings.keyRequired ? "required" : "optional")
                    .putPOJO("methods", settings.methods).putPOJO("key_headers", settings.keyHeaders)
                    .put("fingerprint", Bytes.lowerCase(settings.fingerprint.name()))
                    .put("upgrade", Bytes.lowerCase(settings.upgrade.name()))
                    .put("hash_principal", settings.hashPrincipal).put("expired_status", settings.expiredStatus)
                    .put("wait_s", settings.defaultWait.toSeconds()).put("wait_ms_max", settings.maxWait.toMillis())
                    .put("body_bytes_max", settings.maxBodyBytes).put("outcome_bytes_max", settings.maxResponseBytes)
                    .put("replay_s", Optional.ofNullable(settings.replayWindow).map(Duration::toSeconds).orElse(null));
        }

        String key() throws Problem {
            return new Keys(settings, request, Keys.needsBody(settings, request) ? body : null).find();
        }

        ObjectNode identity(boolean withCaller) throws Problem {
            List<Identity.Shared> released = vector.path("stored").valueStream().map(Run::released).toList();
            Identity identity = Identity.of(settings, request, body, key(), scope, released);
            boolean isBound = withCaller && settings.takesPrincipalFromRequest();
            List<ObjectNode> formerly =
                    isBound ? Scheme3.formerly(settings, identity, identity.formerly()) : identity.formerly();
            Body stable = withCaller ? FormTokens.without(settings, request.headers(), body) : null;
            if (stable != null) {
                var asSent = isBound ? Scheme3.digest(settings, request, scope, identity) : identity.fingerprint();
                var sent = new FormTokens.Variant(identity, asSent, formerly);
                identity = Identity.of(settings, request, stable, key(), scope, released);
                var own = isBound ? Scheme3.formerly(settings, identity, identity.formerly()) : identity.formerly();
                formerly = new FormTokens.Variant(identity, null, own).withDerived(sent).formerly();
            }
            if (withCaller) {
                formerly = new ArrayList<>(formerly);
                formerly.addAll(Logins.formerly(settings, request, scope, identity, isBound));
                formerly = identity.withNameWithoutPrincipal(formerly, List.of());
            }
            for (ObjectNode former : formerly) {
                if (former.has("fingerprints")) {
                    former.putPOJO("fingerprints", former.get("fingerprints").valueStream()
                            .map(one -> one.get("scheme") + ":" + one.get("digest").asText()).toList());
                }
            }
            ObjectNode found = identity.name().toJson().put("tenant", scope.tenant()).putPOJO("formerly", formerly)
                    .put("fingerprint", identity.fingerprint().hex()).removeNulls();
            String bound = isBound ? Scheme3.digest(settings, request, scope, identity).hex() : null;
            return withCaller ? found.put("bound", bound) : found;
        }

        ObjectNode redirect(String first) {
            Outcome outcome = !vector.has("outcome") ? Outcome.notStored(0)
                    : new MiddlewareSupport.Answer(vector, Optional.empty()).outcome();
            Redirects.Relation relation = Redirects.relation(request.path(), first);
            return JSON.createObjectNode().put("relation", relation == null ? null : Bytes.lowerCase(relation.name()))
                    .put("target", Redirects.target(outcome, first).orElse(null))
                    .put("next_key", Redirects.nextKey(vector.path("key").asText("k")));
        }

        static Identity.Shared released(JsonNode old) {
            Identity.Name name = new Identity.Name(
                    old.get("operation").asText(), old.path("principal").textValue(), old.get("key").asText());
            List<Identity.Digest> digests = old.get("fingerprints").valueStream().map(text -> text.asText().split(":"))
                    .map(pair -> new Identity.Digest(Integer.parseInt(pair[0]), pair[1])).toList();
            return new Identity.Shared(name, digests, false);
        }

        ObjectNode claim() throws Exception {
            ClaimDetails details = new ClaimDetails(settings, request);
            return JSON.createObjectNode().putPOJO("labels", details.labels())
                    .put("within", details.within().orElse(null)).put("wait_ms", details.waitTime().toMillis())
                    .set("kept", JSON.readTree(details.keptRequest(body, scope).orElse("null")));
        }

        StatusRules.Decision decide(JsonNode response, JsonNode given) {
            StatusRules.Attempt attempt = new StatusRules.Attempt(
                    OnFailure.valueOf(given.path("on_failure").asText("hold").toUpperCase(Locale.ROOT)),
                    given.path("recovering").asBoolean(), given.path("raised").asBoolean(),
                    given.path("is_guest").asBoolean());
            return new StatusRules(settings, request)
                    .decide(response.get("status").asInt(), headersOf(response), attempt);
        }

        Map<String, String> instructions(JsonNode response, JsonNode given) {
            return new StatusRules(settings, request).instructions(decide(response, given),
                    response.get("status").asInt(), headersOf(response), given.path("is_nested").asBoolean());
        }

        ObjectNode verdict(StatusRules.Decision decision) {
            return JSON.createObjectNode().put("verdict", Bytes.lowerCase(decision.meaning().name()))
                    .put("invites_retry", decision.invitesRetry());
        }

        ObjectNode outcome(JsonNode response) throws IOException {
            int status = response.get("status").asInt();
            Outcome stored = StoredResponse.capture(
                    settings, request, status, headersOf(response), Bytes.toArray(bodyOf(response)));
            return withBody(JSON.createObjectNode(), Bytes.of(stored.body())).put("status", stored.status())
                    .put("content_type", stored.contentType().orElse(null)).putPOJO("headers", stored.headers())
                    .put("stream", StoredResponse.isStream(status, headersOf(response))).removeNulls();
        }

        ObjectNode answer(JsonNode given) throws IOException {
            StoreAnswer.Completed completed = null;
            if (given.get("outcome") instanceof ObjectNode stored) {
                ObjectNode wire = stored.deepCopy().retain("not_stored");
                wire.set("outcome", stored.deepCopy().put("body", Bytes.toArray(bodyOf(stored))));
                Outcome outcome = new MiddlewareSupport.Answer(wire, Optional.empty()).outcome();
                completed = new StoreAnswer.Completed(
                        outcome, stored.path("completed_at").textValue(), stored.path("stale").asBoolean());
            }
            Reply reply = new StoreAnswer(given.get("kind").asText(), given.path("reason").asText(),
                    given.path("step").asText(), given.path("retry_after_ms").asLong(), given.path("age_ms").asLong(),
                    completed).toReply(settings, request, scope);
            ObjectNode head = JSON.createObjectNode().put("status", reply.status()).putPOJO("headers", reply.headers());
            return reply.headers().containsKey(Rules.HEADER_ERROR) && !reply.headers().containsValue(Rules.PAGE_TYPE)
                    ? head.set("json", JSON.readTree(Bytes.toArray(reply.body()))) : withBody(head, reply.body());
        }
    }
}
