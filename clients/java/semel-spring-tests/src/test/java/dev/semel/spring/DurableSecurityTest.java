package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.semel.ContextHook;
import dev.semel.DurableFunctions;
import dev.semel.exception.PendingException;
import dev.semel.integration.AutoConfigured;
import dev.semel.junit.SemelExtension;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.security.access.AccessDeniedException;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.concurrent.DelegatingSecurityContextRunnable;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.authority.AuthorityUtils;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.core.context.SecurityContextImpl;

/** The context hook that docs/reference/java.md links to, with Spring Security's method security. */
@SpringBootTest(classes = DurableSecurityTest.App.class, webEnvironment = SpringBootTest.WebEnvironment.NONE)
@ExtendWith(SemelExtension.class)
class DurableSecurityTest {
    @Autowired
    DurableFunctions functions;
    @Autowired
    Payments payments;

    record Login(String name, Set<String> authorities) {
    }

    static class LoginHook implements ContextHook<Login> {
        @Override
        public Login capture() {
            Authentication user = SecurityContextHolder.getContext().getAuthentication();
            return user == null ? null
                    : new Login(user.getName(), AuthorityUtils.authorityListToSet(user.getAuthorities()));
        }

        @Override
        public void run(Login login, Runnable work) {
            Authentication user = UsernamePasswordAuthenticationToken.authenticated(
                    login.name(), null, AuthorityUtils.createAuthorityList(login.authorities()));
            new DelegatingSecurityContextRunnable(work, new SecurityContextImpl(user)).run();
        }
    }

    static class Payments {
        @PreAuthorize("hasRole('BUYER')")
        public String charge() {
            return SecurityContextHolder.getContext().getAuthentication().getName();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @EnableMethodSecurity
    @AutoConfigured("Lifecycle")
    static class App {
        @Bean
        SemelClientCustomizer login() {
            return builder -> builder.context(Login.class, new LoginHook());
        }

        @Bean
        Payments payments() {
            return new Payments();
        }
    }

    private static void signIn(String name, String role) {
        SecurityContextHolder.getContext().setAuthentication(
                UsernamePasswordAuthenticationToken.authenticated(name, "", AuthorityUtils.createAuthorityList(role)));
    }

    @AfterEach
    void signOut() {
        SecurityContextHolder.clearContext();
    }

    @Test
    void everyAttemptAndEveryThreadOfMapHasTheFirstCallersLogin() {
        List<String> charged = new CopyOnWriteArrayList<>();
        AtomicInteger attempts = new AtomicInteger();
        var checkout = functions.register("checkout", Void.class, String.class, (steps, none) -> {
            steps.once("charge", () -> charged.add(payments.charge()));
            if (attempts.incrementAndGet() < 3) {
                throw new IOException();
            }
            return "" + steps.map(List.of(1, 2), id -> steps.forItem(id).once("fee", String.class, payments::charge));
        });
        signIn("ann", "ROLE_BUYER");
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "shop"));
        signIn("root", "ROLE_ADMIN");
        assertThrows(PendingException.class, () -> checkout.call(null, "k", "shop"));
        await().atMost(Duration.ofMinutes(2)).pollInSameThread().until(() -> functions.finishDue() == 1);
        assertThat(checkout.result("k", "shop")).isEqualTo("[ann, ann]");
        assertThat(charged).containsExactly("ann");
        assertThat(SecurityContextHolder.getContext().getAuthentication().getName()).isEqualTo("root");
    }

    @Test
    void aCallerWithoutTheRoleIsDenied() {
        var checkout = functions.register("denied", Void.class, String.class, (steps, none) -> payments.charge());
        signIn("bob", "ROLE_GUEST");
        assertThrows(AccessDeniedException.class, () -> checkout.call(null, "k", "bob"));
    }
}
