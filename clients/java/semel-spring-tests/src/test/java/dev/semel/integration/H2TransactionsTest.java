package dev.semel.integration;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.springframework.test.web.servlet.result.MockMvcResultMatchers.header;
import static org.springframework.test.web.servlet.result.MockMvcResultMatchers.status;

import java.util.List;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.boot.webmvc.test.autoconfigure.AutoConfigureMockMvc;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.web.servlet.MockMvc;
import org.springframework.test.web.servlet.request.AbstractMockHttpServletRequestBuilder;
import org.springframework.test.web.servlet.request.MockHttpServletRequestBuilder;
import org.springframework.test.web.servlet.request.MockMvcRequestBuilders;
import org.springframework.test.web.servlet.setup.DefaultMockMvcBuilder;
import org.springframework.test.web.servlet.setup.MockMvcBuilders;
import org.springframework.web.context.WebApplicationContext;

/** The shop as an application's own tests run it: on H2, and also through MockMvc. */
@AutoConfigureMockMvc
@TestPropertySource(properties = "test.driver=h2")
class H2TransactionsTest extends TransactionsTest {
    private static MockHttpServletRequestBuilder order() {
        return MockMvcRequestBuilders.post("/orders");
    }

    @Test
    void mockMvcReplaysARoute(@Autowired MockMvc mvc) throws Exception {
        List<Supplier<AbstractMockHttpServletRequestBuilder<?>>> requests = List.of(H2TransactionsTest::order,
                () -> order().contentType("application/json").content("{}"),
                () -> order().formField("item", "tea"),
                () -> MockMvcRequestBuilders.multipart("/orders").file("list", new byte[] {1}));
        for (var request : requests) {
            for (List<String> replayed : List.of(List.<String>of(), List.of("true"))) {
                mvc.perform(request.get().header("Idempotency-Key", requests.indexOf(request))
                                .header("Authorization", basic("ann")))
                        .andExpect(status().isCreated())
                        .andExpect(header().stringValues("Idempotent-Replayed", replayed.toArray(String[]::new)));
            }
        }
        assertThat(rows()).isEqualTo(requests.size());
    }

    @Test
    void aStandaloneControllerThatNeedsItsClaimIsToldWhyItHasNone() {
        MockMvc standalone = MockMvcBuilders.standaloneSetup(context.getBean(Shop.Routes.class)).build();
        assertThatThrownBy(() -> standalone.perform(MockMvcRequestBuilders.post("/step")))
                .hasMessageContaining("@AutoConfigureMockMvc");
    }

    @Test
    void mockMvcWithoutTheFilterIsToldHowToAddIt() throws Exception {
        DefaultMockMvcBuilder builder = MockMvcBuilders.webAppContextSetup((WebApplicationContext) context);
        assertThatThrownBy(() -> builder.build().perform(order().header("Idempotency-Key", "k")))
                .hasMessageContaining("addFilters(context.getBean(\"semelFilter\", FilterRegistrationBean.class)");
        assertThat(rows()).isZero();
        builder.addFilters(context.getBean("semelFilter", FilterRegistrationBean.class).getFilter());
        builder.build().perform(order().header("Idempotency-Key", "k")).andExpect(status().isCreated());
        builder.build().perform(order().header("Idempotency-Key", "k")).andExpect(status().isCreated());
        assertThat(rows()).isOne();
    }
}
