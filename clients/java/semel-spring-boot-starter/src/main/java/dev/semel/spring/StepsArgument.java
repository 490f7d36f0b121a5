package dev.semel.spring;

import dev.semel.Steps;
import dev.semel.servlet.ClaimGate;
import java.util.List;
import org.springframework.core.MethodParameter;
import org.springframework.web.bind.support.WebDataBinderFactory;
import org.springframework.web.context.request.NativeWebRequest;
import org.springframework.web.context.request.RequestAttributes;
import org.springframework.web.method.support.HandlerMethodArgumentResolver;
import org.springframework.web.method.support.ModelAndViewContainer;
import org.springframework.web.servlet.config.annotation.WebMvcConfigurer;

/** Fills a handler's {@link Steps} parameter. */
final class StepsArgument implements HandlerMethodArgumentResolver, WebMvcConfigurer {
    @Override
    public void addArgumentResolvers(List<HandlerMethodArgumentResolver> resolvers) {
        resolvers.add(this);
    }

    @Override
    public boolean supportsParameter(MethodParameter parameter) {
        return parameter.getParameterType() == Steps.class;
    }

    @Override
    public Steps resolveArgument(MethodParameter parameter, ModelAndViewContainer view, NativeWebRequest request,
            WebDataBinderFactory binders) {
        if (request.getAttribute(ClaimGate.ATTRIBUTE, RequestAttributes.SCOPE_REQUEST) instanceof ClaimGate gate) {
            return gate.steps();
        }
        throw new IllegalStateException(parameter.getMethod() + " takes Steps, so it needs @Idempotent(steps = true)");
    }
}
