package dev.semel.servlet;

import java.util.List;

/** An error as an HTML page, for a person who has submitted a form. */
final class Page {
    private Page() {
    }

    static boolean isBrowserForm(Headers request) {
        return List.of(Form.MEDIA_TYPE, Multipart.FORM_DATA).contains(request.mediaType())
                && request.joined("accept").contains("text/html");
    }

    static boolean isWanted(Headers request) {
        return isBrowserForm(request)
                && Rules.PAGE_UNLESS_ACCEPTED.stream().noneMatch(request.joined("accept")::contains);
    }

    static String of(String code, String detail, boolean retryable, String effect) {
        return Rules.PAGE_HTML.replace("{advice}", advice(code, retryable, effect))
                .replace("{detail}", (code + ": " + detail).replace("&", "&amp;").replace("<", "&lt;"));
    }

    private static String advice(String code, boolean retryable, String effect) {
        if (retryable) {
            return Rules.PAGE_RETRY;
        }
        if (code.equals("declined")) {
            return Rules.PAGE_DECLINED;
        }
        boolean wasSent = effect.equals("unknown") || code.equals(Rules.PROBLEM_REUSED.code());
        return wasSent ? Rules.PAGE_SENT : Rules.PAGE_REFUSED;
    }
}
