package dev.semel.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.semel.OnFailure;
import dev.semel.Steps;
import java.util.Map;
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
        assertThat(proxiesDataSources(WithMethod.class)).isTrue();
        assertThat(proxiesDataSources(WithoutPromise.class)).isTrue();
        assertThat(proxiesDataSources(Clinic.class)).isTrue();
    }

    @Test
    void aWrongCombinationStopsStartup() {
        IdempotentValidator validator = new IdempotentValidator(false, () -> true);
        Map.of(new WithoutPromise(), "needs steps = true", new WithMethod(), "each step has its own",
                new KeyedWithParameter(), "CurrentClaim.steps()").forEach((bean, advice) -> assertThatThrownBy(
                        () -> validator.postProcessBeforeInitialization(bean, "bean")).hasMessageContaining(advice));
    }

    static class WithoutSteps {
        @Idempotent(operation = "order", key = "#id", onFailure = OnFailure.RECEIPT)
        void order(String id) {
        }
    }

    static class WithMethod {
        @Idempotent(operation = "order", key = "#id", steps = true, onFailure = OnFailure.RETRY)
        void order(String id) {
        }
    }

    static class WithoutPromise {
        @Idempotent
        @PostMapping("/orders")
        void order(Steps steps) {
        }
    }

    static class KeyedWithParameter {
        @Idempotent(operation = "order", key = "#id", steps = true)
        void order(String id, Steps steps) {
        }
    }
}
