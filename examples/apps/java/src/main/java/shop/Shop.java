package shop;

import dev.semel.DurableFunctions;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.http.HttpStatus;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.core.userdetails.UsernameNotFoundException;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.authentication.HttpStatusEntryPoint;

/** The application and its login. */
@EnableMethodSecurity
@SpringBootApplication
public class Shop {
    public static void main(String[] args) {
        SpringApplication.run(Shop.class, args);
    }

    /** Finishes the checkouts that nobody retries. */
    @EventListener
    void startWorker(ApplicationReadyEvent ready) {
        ready.getApplicationContext().getBean(DurableFunctions.class).startWorker();
    }

    @Bean
    SecurityFilterChain security(HttpSecurity http) {
        // Orders are JSON and the session cookie is SameSite=Strict, so another site cannot place one.
        return http.csrf(csrf -> csrf.disable())
                .authorizeHttpRequests(requests -> requests.anyRequest().authenticated())
                .formLogin(login -> login.successHandler((request, response, user) -> response.setStatus(204)))
                .exceptionHandling(
                        errors -> errors.authenticationEntryPoint(new HttpStatusEntryPoint(HttpStatus.UNAUTHORIZED)))
                .build();
    }

    @Bean
    UserDetailsService users(Customers customers) {
        return name -> customers.findById(name)
                .map(customer -> User.withUsername(customer.name).password(customer.password).roles("BUYER").build())
                .orElseThrow(() -> new UsernameNotFoundException(name));
    }
}
