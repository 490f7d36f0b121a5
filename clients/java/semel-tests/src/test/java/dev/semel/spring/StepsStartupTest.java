package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.OnFailure;
import dev.semel.Steps;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.samples.Clinic;
import org.springframework.web.bind.annotation.PostMapping;

/** What the starter concludes from a bean's methods before the application runs. */
class StepsStartupTest {
    private static boolean proxiesDataSources(Class<?> bean) {
        DefaultListableBeanFactory beans = new DefaultListableBeanFactory();
        beans.registerBeanDefinition("bean", new RootBeanDefinition(bean));
        JoiningDataSources.registerIfNeeded(beans);
        return !beans.getBeansOfType(JoiningDataSources.class).isEmpty();
    }

    @Test
    void onlyAnApplicationWithStepsHasItsDataSourcesProxied() {
        assertThat(proxiesDataSources(WithoutSteps.class)).isFalse();
        assertThat(proxiesDataSources(WithParameter.class)).isTrue();
        assertThat(proxiesDataSources(Clinic.class)).isTrue();
    }

    @Test
    void aHandlerThatTakesStepsStopsStartup() {
        IdempotentValidator validator = new IdempotentValidator(false, () -> true);
        assertThatThrownBy(() -> validator.postProcessBeforeInitialization(new WithParameter(), "bean"))
                .isInstanceOf(IllegalStateException.class).hasMessageContaining("DurableFunctions");
    }

    static class WithoutSteps {
        @Idempotent(operation = "order", key = "#id", onFailure = OnFailure.RECEIPT)
        void order(String id) {
        }
    }

    static class WithParameter {
        @Idempotent
        @PostMapping("/orders")
        void order(Steps steps) {
        }
    }
}
