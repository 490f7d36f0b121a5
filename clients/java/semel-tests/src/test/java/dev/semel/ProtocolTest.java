package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.StepState.Answer;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Replays the shared traces, without a server. conformance/durable.md explains their lines. */
class ProtocolTest {
    private static final Path TRACES = Path.of(System.getProperty("traces", "../../../conformance/traces"));

    @TestFactory
    List<DynamicTest> aSharedTraceIsReplayed() throws IOException {
        List<DynamicTest> tests = new ArrayList<>();
        try (Stream<Path> files = Files.list(TRACES)) {
            for (Path file : files.toList()) {
                Stream.of(Files.readString(file).split("## ")).skip(1).map(text -> text.strip().lines().toList())
                        .forEach(lines -> tests.add(DynamicTest.dynamicTest(lines.get(0), () -> replay(lines))));
            }
        }
        assertThat(tests).isNotEmpty();
        return tests;
    }

    private static void replay(List<String> lines) {
        List<String> grant = List.of(lines.get(1).split(" "));
        Set<String> links = grant.stream().filter(word -> word.startsWith("links="))
                .flatMap(word -> IntStream.range(0, Integer.parseInt(word.substring("links=".length()))).boxed())
                .map(number -> "l" + number).collect(Collectors.toSet());
        Protocol protocol = grant.contains("is_plain")
                ? new PlainProtocol(grant.contains("is_staged"), grant.contains("has_result"))
                : new CallProtocol(new Terms(listed(grant, "order="), links, Set.copyOf(listed(grant, "earlier=")),
                        grant.contains("may_lack_steps"), Set.copyOf(listed(grant, "results=")),
                        Set.copyOf(listed(grant, "open_reads=")), grant.contains("takes_reads"),
                        grant.contains("takes_reached"), grant.contains("has_result"), grant.contains("settles"),
                        15_000));
        double before = 0;
        for (String line : lines.subList(2, lines.size())) {
            String event = line.split(" -> ")[0];
            List<String> words = List.of(event.split(" "));
            double now = Double.parseDouble(words.get(0));
            if (words.get(1).equals("tick")) {
                assertThat(Math.max(protocol.wakeAt, before)).as(line).isEqualTo(now);
            } else {
                assertThat(protocol.wakeAt).as(line).isGreaterThan(now);
            }
            if (words.get(1).matches("live|link|tried|next|room")) {
                assertThat(event + (ask(protocol, now, words) ? " -> yes" : " -> no")).as(lines.get(0)).isEqualTo(line);
                continue;
            }
            before = now;
            String actions = protocol.handle(now, () -> tell(protocol, words.get(1), words.subList(2, words.size())))
                    .stream().map(ProtocolTest::text).collect(Collectors.joining("; "));
            assertThat(actions.isEmpty() ? event : event + " -> " + actions).as(lines.get(0)).isEqualTo(line);
        }
    }

    private static List<String> listed(List<String> grant, String prefix) {
        return grant.stream().filter(word -> word.matches(prefix + ".+"))
                .flatMap(word -> Stream.of(word.substring(prefix.length()).split(","))).toList();
    }

    private static boolean ask(Protocol protocol, double now, List<String> words) {
        return switch (words.get(1)) {
            case "live" -> protocol.isLive(now, words.get(2));
            case "link" -> ((CallProtocol) protocol).takesLink(
                    words.get(2), words.size() > 3 ? words.get(3) : null);
            case "next" -> ((CallProtocol) protocol).takesItem(now, words.get(2));
            case "room" -> ((CallProtocol) protocol).hasRoom(Integer.parseInt(words.get(2)));
            default -> Protocol.mayTryAgain(Integer.parseInt(words.get(2)));
        };
    }

    private static void tell(Protocol protocol, String event, List<String> words) {
        String id = words.isEmpty() ? "" : words.get(0);
        String how = words.size() < 2 ? "" : words.get(1).toUpperCase(Locale.ROOT);
        switch (event) {
            case "start" -> protocol.start(number(words, 0), number(words, 1));
            case "answered" -> protocol.answered(id, Answer.valueOf(how), number(words, 2));
            case "renewed" -> protocol.renewed(id, Answer.valueOf(how), number(words, 2), number(words, 3));
            case "slept" -> protocol.slept(number(words, 0));
            case "enter" -> ((PlainProtocol) protocol).enter(words.contains("begin"));
            case "acted" -> ((PlainProtocol) protocol).acted();
            case "report" -> ((PlainProtocol) protocol).report(StepState.PlainEnd.valueOf(id.toUpperCase(Locale.ROOT)));
            case "tick" -> protocol.tick();
            default -> tellCall((CallProtocol) protocol, event, words, id, how);
        }
    }

    private static void tellCall(CallProtocol protocol, String event, List<String> words, String id, String how) {
        switch (event) {
            case "begin" -> protocol.begin(id, StepState.Kind.valueOf(how),
                    words.contains("optional"), words.contains("beside"), words.contains("enclosed"));
            case "added" -> protocol.added(id, words.contains("in_map"));
            case "ended" -> protocol.ended(id, StepState.Ending.valueOf(how), !words.contains("large"));
            case "checked" -> protocol.checked(
                    id, StepState.Finding.valueOf(how), words.contains("settled"), words.contains("may_send"));
            case "cancelled" -> protocol.cancelled(id);
            case "abandoned" -> protocol.abandoned(id);
            case "failed" -> protocol.failed();
            case "returned" -> protocol.returned(StepState.End.valueOf(id.toUpperCase(Locale.ROOT)));
            case "settled" -> protocol.settled();
            case "hand_over" -> protocol.handOver();
            default -> throw new IllegalArgumentException("Unknown event: " + event);
        }
    }

    private static long number(List<String> words, int index) {
        return index < words.size() ? Long.parseLong(words.get(index)) : 0;
    }

    private static String text(Action action) {
        return Stream.of(action.type().name().toLowerCase(Locale.ROOT),
                        action.type() == Action.Type.SETTLE ? "" : action.step(), action.what(),
                        action.after() == null ? "" : "after=" + action.after(),
                        action.reads().isEmpty() ? "" : "reads=" + String.join(",", action.reads()),
                        action.ending() == null ? "" : "ending=" + action.ending(),
                        action.reached().isEmpty() ? "" : "reached=" + String.join(",", action.reached()))
                .filter(word -> !word.isEmpty()).collect(Collectors.joining(" "));
    }
}
