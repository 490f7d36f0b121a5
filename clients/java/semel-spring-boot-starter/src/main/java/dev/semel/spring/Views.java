package dev.semel.spring;

import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.util.Locale;
import org.springframework.util.Assert;
import org.springframework.web.servlet.ModelAndView;
import org.springframework.web.servlet.View;
import org.springframework.web.servlet.ViewResolver;
import org.springframework.web.servlet.support.RequestContextUtils;
import org.springframework.web.servlet.view.InternalResourceView;

/** Renders a redirect or a template before its handler's transaction commits, because the receipt has the response. */
final class Views {
    private Views() {
    }

    /** Does what the DispatcherServlet would do after the interceptors. */
    static void render(ModelAndView result, HttpServletRequest request, HttpServletResponse response) throws Exception {
        Locale locale = RequestContextUtils.getLocale(request);
        View view = result.isReference() ? resolve(result.getViewName(), locale, request) : result.getView();
        // A forward ends the container's response before the commit.
        Assert.state(view != null && !(view instanceof InternalResourceView), HandlerAttributes.RECEIPT_RULE);
        response.setLocale(locale);
        if (result.getStatus() != null) {
            request.setAttribute(View.RESPONSE_STATUS_ATTRIBUTE, result.getStatus());
            response.setStatus(result.getStatus().value());
        }
        view.render(result.getModel(), request, response);
    }

    private static View resolve(String name, Locale locale, HttpServletRequest request) throws Exception {
        var resolvers = RequestContextUtils.findWebApplicationContext(request).getBeanProvider(ViewResolver.class);
        for (ViewResolver resolver : resolvers.orderedStream().toList()) {
            View view = resolver.resolveViewName(name, locale);
            if (view != null) {
                return view;
            }
        }
        return null;
    }
}
